"""Faults that wait: the next start of a service, settings of the database, and the day on which something is full."""

import re
import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
import requests

from certificate.history.archive import Archive
from certificate.history.growth import warn_of_shortage
from certificate.outlook import Outlook
from certificate.record import Record, Usage
from certificate.verdict import classify_error
from clients.mysql_settings import ChangedSetting, list_changed
from clients.wordpress import create_error
from common.verdict import Verdict
from steps.latent_faults import backups, restart
from steps.latent_faults.restart import build_check_script
from steps.latent_faults.units import Unit, parse_units

NOW = datetime(2026, 12, 17, 3, tzinfo=UTC)
KUBELET = """
=== unit kubelet
# /lib/systemd/system/kubelet.service
[Service]
ExecStart=/usr/bin/kubelet

# /etc/systemd/system/kubelet.service.d/10-kubeadm.conf
[Service]
Environment="CONFIG=--config=/var/lib/kubelet/config.yaml --v=1" NODE=a
EnvironmentFile=-/etc/default/kubelet
EnvironmentFile=/etc/default/required
ExecStart=
ExecStart=/usr/bin/kubelet $CONFIG \\
    $EXTRA $UNSET --hostname-override=${NODE}

=== file /etc/default/kubelet
#EXTRA=--commented
EXTRA="--container-runtime=remote --v=2"
"""


def test_command_of_the_next_start_has_drop_ins_and_variables():
    (unit,) = parse_units(KUBELET)
    assert " ".join(unit.command) == (
        "/usr/bin/kubelet --config=/var/lib/kubelet/config.yaml --v=1 --container-runtime=remote --v=2 "
        "--hostname-override=a"
    )
    assert (unit.files[-1], unit.required) == ("/etc/default/kubelet", ("/etc/default/required",))


@pytest.mark.parametrize(
    ("program", "said", "output"),
    [
        ("kubelet", "unable to acquire file lock", ""),
        ("kubelet", "unknown flag", "unit unknown flag\n"),
        ("wrapper", "it was started", ""),
    ],
)
def test_only_known_programs_are_run_and_judged_by_what_they_say(program, said, output, tmp_path):
    for name, script in {program: f"echo {said}; exit 1", "systemd-analyze": "", "setpriv": 'shift; "$@"'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o700)
    script = build_check_script(Unit("unit", (str(tmp_path / program), "a; echo b"), "root", (), ()))
    done = subprocess.run(["sh", "-c", f"PATH={tmp_path}:$PATH; {script}"], capture_output=True, text=True, check=True)
    assert done.stdout == output


def test_dry_run_that_takes_too_long_is_inconclusive(environment, tmp_path):
    for name, script in {"timeout": "exit 124", "systemd-analyze": ""}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o700)

    def run(_, script):
        if "systemd-analyze" not in script:
            return KUBELET.replace("EnvironmentFile=/etc/default/required", "")
        return subprocess.check_output(["sh", "-c", f"PATH={tmp_path}:$PATH; {script}"], text=True)

    target = SimpleNamespace(environment=environment, shell=SimpleNamespace(check=run))
    with pytest.raises(TimeoutError, match="the dry run of kubelet on srvk8s-master01") as raised:
        restart.services_would_start(environment.machines[:1], target, Outlook())
    assert classify_error(raised.value, during_steps=True).verdict is Verdict.INCONCLUSIVE


def test_setting_that_was_changed_back_is_no_failure():
    configured = "Usage\n------ ----\nread-only      FALSE\nmax-connections   1000\nlong-query-time 10\n"
    rows = [("now", "read_only", "OFF"), ("now", "long_query_time", "10.000000"), ("now", "time_zone", "SYSTEM")]
    assert list(
        list_changed([*rows, ("persisted", "read_only", "ON"), ("now", "max_connections", "20")], configured)
    ) == [
        ChangedSetting("read_only", "ON", "FALSE", is_persisted=True),
        ChangedSetting("max_connections", "20", "1000", is_persisted=False),
    ]


@pytest.mark.parametrize(
    ("shares", "text"),
    [
        ({0: 0.5}, None),
        ({2: 0.50, 1: 0.501, 0: 0.502}, None),
        ({0.01: 0.2, 0.005: 0.2, 0: 0.6}, None),  # an import
        ({2: 0.5, 1: 0.55, 0: 0.6}, "is 60 % full, and at the present growth it is full on 2026-12-24"),
        ({1: 0.91, 0: 0.92}, "is 92 % full, and at the present growth it is full on 2026-12-20"),
        ({40: 0.1, 1: 0.92, 0: 0.92}, "is 92 % full, and it has not grown since 2026-12-16"),
        ({0: 0.95}, "is 95 % full, and has run out"),
        ({0: 0.92}, "is 92 % full, and the next run shows its growth"),
    ],
)
def test_warning_has_the_day_on_which_it_is_full(shares, text):
    *earlier, (_, share) = [(NOW - timedelta(days=days), share) for days, share in shares.items()]
    notice = warn_of_shortage(Usage(name="memory", share=share, limit=0.95, remedy="raise it"), NOW, earlier)
    assert (notice and notice.text) == (text and f"memory {text}; raise it")


def test_growth_comes_from_the_history_and_changes_no_verdict(tmp_path):
    sample = Record.read(Path(__file__).parents[1] / "samples/certificate-2")
    with Archive.at(tmp_path / "history") as archive:
        for days, share in enumerate((0.88, 0.9)):
            changes = {"began": NOW + timedelta(days=days), "usage": (Usage(name="a disk", share=share),)}
            record = archive.compare_with_earlier(sample.model_copy(update=changes))
            archive.add(tmp_path / str(days), record)
    assert ("full on 2026-12-23" in record.warnings[0].text, record.outcome) == (True, sample.outcome)


def test_backup_of_a_machine_that_has_stopped_fails_and_a_missing_one_is_a_warning(environment):
    first, second, *_ = environment.machines
    rows = [{"vmid": first.vmid, "ctime": int(datetime.now(UTC).timestamp()) - 3 * 86400}]
    vms = {second.vmid: SimpleNamespace(tags={environment.tag}, uptime_s=3 * 86400, template=False)}
    target = SimpleNamespace(
        environment=environment, hypervisor=SimpleNamespace(call=lambda *_, **__: rows, vms=vms.copy)
    )
    outlook = Outlook()
    with pytest.raises(AssertionError, match=f"^{first.name}: expected a backup of the last 2 days, .* is 72 h old"):
        backups.machine_backups_are_recent(target, environment.machine_backups, outlook)
    assert [notice.subject for notice in outlook.warnings] == [f"the backup of {second.name}"]


@pytest.mark.parametrize(
    ("status", "body", "verdict"),
    [(500, b"error", Verdict.REFUTED), (200, b"", Verdict.REFUTED), (200, b"wrong password", Verdict.INCONCLUSIVE)],
)
def test_error_that_the_site_responds_with_is_a_failure(status, body, verdict):
    reply = requests.Response()
    reply.status_code, reply._content = status, body
    assert classify_error(create_error("the login", reply), during_steps=True).verdict is verdict


def test_no_drop_in_of_a_build_is_taken_for_the_owners():
    sources = (Path(__file__).parents[2] / "provisioning").rglob("*.py")
    written = {name for file in sources for name in re.findall(r"\.service\.d/([\w-]+\.conf)", file.read_text())}
    assert "haproof.conf" in written
    assert written <= set(restart.BUILD_DROP_INS)
