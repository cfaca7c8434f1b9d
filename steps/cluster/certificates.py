"""Certificates of the Kubernetes cluster: how long they are valid, and whether the control plane has loaded them."""

import re
import ssl
import time
from datetime import UTC, datetime

from pytest_bdd import then

from common.scripts import read_script
from environments.model import Machine
from steps.assertions import assert_no_failures
from steps.guests import Guests

# kubelet renews its own certificate at least 36 days before it expires, and the timer haproof-certificates renews those
# of kubeadm every quarter.
DAYS_MIN = 30
END_DATES, OUTDATED = read_script(__file__, "end_dates.sh"), read_script(__file__, "outdated.sh")


def check_expiry(end_dates: str, now_s: float) -> list[str]:
    """Failures for certificates in the output of END_DATES that expire soon; `now_s` in seconds since 1970."""
    found = []
    for name, _, date in (line.partition(": ") for line in end_dates.splitlines()):
        if not (match := re.fullmatch(r"notAfter=(.+ GMT)", date)):
            found.append(f"expected {name} to be a certificate, found {date}")
            continue
        end_s = ssl.cert_time_to_seconds(match[1])
        if end_s < now_s + DAYS_MIN * 86400:
            day = datetime.fromtimestamp(end_s, UTC).date()
            found.append(f"expected {name} valid for {DAYS_MIN} more days, found that it expires on {day}")
    return found


@then("every certificate on them is valid for a month more")
def certificates_last(machines: tuple[Machine, ...], guests: Guests) -> None:
    """Reads the certificate files."""
    dates = guests.run_on_each(machines, lambda host: str(host.check_output(END_DATES)))
    assert_no_failures(
        {
            name: check_expiry(text, time.time()) if text else ["expected certificates, found none"]
            for name, text in dates.items()
        }
    )


@then("no part of a control plane still uses a certificate from before its renewal")
def certificates_in_use(machines: tuple[Machine, ...], guests: Guests) -> None:
    """Compares the start of each process with the age of its certificate."""
    files = guests.run_on_each(machines, lambda host: str(host.check_output(OUTDATED)).split())
    assert_no_failures(
        {
            name: [f"expected a process started after {path} was written, found an older one" for path in paths]
            for name, paths in files.items()
        }
    )
