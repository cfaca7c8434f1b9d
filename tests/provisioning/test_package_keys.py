"""The expiry of apt keys, at fixed dates. GnuPG 2.2 has made the keys."""

from datetime import UTC, datetime
from unittest import mock

import pytest

from provisioning.action import ActionFailed, BuildFailed
from provisioning.actions.package_keys import PackageKeysChecked, UsedSource, require_valid_key
from provisioning.nodes.key_expiry import read_expiry
from tests.support.memory_target import MemoryTarget, build
from tests.support.web_files import serve_files

# Until 2024-11-02, then extended to 2026-12-29, then certified by another key. It has all three signatures.
EXTENDED = """\
-----BEGIN PGP PUBLIC KEY BLOCK-----

mDMEYwa7gBYJKwYBBAHaRw8BAQdAFGlhB66fyhPSSAgcOANy5ux7inPC8r+cpQYQ
LGqPN760DWFAZXhhbXBsZS5vcmeIlgQTFggAPgIbAwULCQgHAgYVCgkICwIEFgID
AQIeAQIXgBYhBH9kz43eFTxtuxr4NENLo+/oFzM4BQJnFEgABQkILDyAAAoJEENL
o+/oFzM4Lf4BAMx/DDRd1aac/e2I+FoaoJvtbB9R4Xr3ZEzVvuCh8usEAQC0p3kV
vqBIussvp7Jg61AXPs3XtYiUJQmzpiEGttOgA4iWBBMWCAA+FiEEf2TPjd4VPG27
Gvg0Q0uj7+gXMzgFAmMGu4ACGwMFCQQesAAFCwkIBwIGFQoJCAsCBBYCAwECHgEC
F4AACgkQQ0uj7+gXMzjiwwEA4ZcmSkjEq/FhEvNO7UWanbE5cWQpxAM5pgoy7MJw
y8YA/1wUjdKO4XJEog1gXjBPVkNyCkgpa0Jg2LXnlZ2y5T8KiHUEEBYIAB0WIQTC
vEhiwT3jH7WrURtyVr8SjwetXgUCZ3SFgAAKCRByVr8SjwetXqFmAQD4YvU8vOEV
qmkSy1CTzkLELw9gijkRh9KU6hXBnG8mUQD/QYjsFM93MfcmYZIu+qgKO4rOoTXz
Hr12RvMV1SC8WQQ=
=Gn4B
-----END PGP PUBLIC KEY BLOCK-----
"""
# The primary key never expires, and cannot sign. One subkey signs until 2025-01-01, one encrypts for ever.
WITH_SUBKEYS = """\
-----BEGIN PGP PUBLIC KEY BLOCK-----

mDMEY7DNABYJKwYBBAHaRw8BAQdACaxnanuAr7gz3IIYfycD7p/bo1Nj/MGrkDCW
ExVs6zq0DWJAZXhhbXBsZS5vcmeIkAQTFggAOBYhBLkgCROI0OCsGlkglqztPWzL
BQh0BQJjsM0AAhsBBQsJCAcCBhUKCQgLAgQWAgMBAh4BAheAAAoJEKztPWzLBQh0
5tMBAIfFzx4s1CVBWwrQ+KTeuXbTqX2S/jL6SUon44VIZw4cAQDnQEKtkQpHwYV+
x/O+X1XaI8HbvTYsMrGaUPvSJXwHA7gzBGOwzQAWCSsGAQQB2kcPAQEHQOsZdRLG
JJUqtSa974GaHdNq0p5yv4wQDld+XnQBOcn/iPUEGBYIACYWIQS5IAkTiNDgrBpZ
IJas7T1sywUIdAUCY7DNAAIbAgUJA8O4gACBCRCs7T1sywUIdHYgBBkWCAAdFiEE
ALB1ePP/7MqFA1Qoj3TjHd6c8WQFAmOwzQAACgkQj3TjHd6c8WSdKwEAtFDyiM/2
Qm8LhbgacAX0ulP4dlufbwdkARuXZT23CxoBAOvhPXxq3wCzXOEqyZG6BrOVjlhX
Q6rivAlHVD6KbF0NaEkBAOr4DZ82bySwvRYYnPgNjHJdtPMSAUAmxrmIEvGsMjfC
AQCfIIc+t9hgqY0TkfyZrNNbkuZvarjOAqqqdTxLtNTwB7g4BGOwzQASCisGAQQB
l1UBBQEBB0C7MHvNCMp0xZmWR4GOOwOZU5HQLZP99ZxVy4vwcl8ZfgMBCAeIeAQY
FggAIBYhBLkgCROI0OCsGlkglqztPWzLBQh0BQJjsM0AAhsMAAoJEKztPWzLBQh0
RwsBAOVrQSFwdlnbVey2aymgQdpcELQPINpx7mJPzHxPQ9TpAQDzSBbixZ6JabPI
4pVwddMXiKPzMwAREruJdaGaIIl8AQ==
=iuYG
-----END PGP PUBLIC KEY BLOCK-----
"""
UNLIMITED = """\
-----BEGIN PGP PUBLIC KEY BLOCK-----

mDMEY7DNABYJKwYBBAHaRw8BAQdAlke5ljzZkK2UQRWEGfuSNJSHiSffqCRDkhD+
XREKA720DWNAZXhhbXBsZS5vcmeIkAQTFggAOBYhBMK8SGLBPeMftatRG3JWvxKP
B61eBQJjsM0AAhsDBQsJCAcCBhUKCQgLAgQWAgMBAh4BAheAAAoJEHJWvxKPB61e
QGQBAMYFs69+8fjZ37UehtwAPwnGRkSqYGQzCzN3jC9nd6iuAP9NrrVkLGDvxxyG
d3ATtzdEoY+d7Jfl59yFVhkX3wdoCw==
=YIeQ
-----END PGP PUBLIC KEY BLOCK-----
"""
SIGNED_ON_DECEMBER_1 = """\
-----BEGIN PGP SIGNED MESSAGE-----
Hash: SHA256

Suite: stable
-----BEGIN PGP SIGNATURE-----

iHUEARYIAB0WIQRQKziILTN7SNsxk3VbVyTmgjaKQAUCaw4OAAAKCRBbVyTmgjaK
QBAAAQD4tAwvIsdupe2GWb+sYPpvHdYz16njLkqLtpsY5tX9hwD+Nh4nnaxQYB7a
VxVdM9n3QB88fp57wIwxQovOJx+Vhg0=
=suc8
-----END PGP SIGNATURE-----
"""
SIGNED_ON_DECEMBER_30 = """\
-----BEGIN PGP SIGNED MESSAGE-----
Hash: SHA256

Suite: stable
-----BEGIN PGP SIGNATURE-----

iHUEARYIAB0WIQRQKziILTN7SNsxk3VbVyTmgjaKQAUCazRJgAAKCRBbVyTmgjaK
QFw8AQDr9YGsWEgIUW8F7Er++kTuPJ3v1yfiQLQvVjkfGEjFFAEAy+i+iL5W/m5O
5F/IbgjOnxLmUVZMc5dWHNavqp2UwAA=
=aNjk
-----END PGP SIGNATURE-----
"""


def parse_time(text):
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


@pytest.mark.parametrize(
    ("key", "expiry"),
    [
        (EXTENDED, "2026-12-29"),
        (EXTENDED.replace("\n", "\r\n"), "2026-12-29"),
        (EXTENDED.replace("\n\n", "\nVersion: GnuPG v1.4.5 (GNU/Linux)\n\n"), "2026-12-29"),
        (WITH_SUBKEYS, "2025-01-01"),
        (EXTENDED + WITH_SUBKEYS, "2026-12-29"),
        (UNLIMITED, None),
        (WITH_SUBKEYS + UNLIMITED, None),
        (EXTENDED[:150] + EXTENDED[-36:], None),
        ("<html>", None),
    ],
    ids=range(9),
)
def test_expiry_is_that_of_the_last_key_that_can_sign(key, expiry):
    assert read_expiry(key) == (expiry and parse_time(expiry))


def check(environment, now, *, existing=(), plan=(), source="kubernetes"):
    keys = dict.fromkeys(("kubernetes", "mysql", "helm", "cloudflared"), UNLIMITED) | {source: EXTENDED}
    prepared = mock.Mock(environment=environment, machines=environment.machines, package_keys=keys)
    prepared.survey.vms = {machine.vmid: None for machine in existing}
    prepared.pending.return_value = plan
    return PackageKeysChecked(prepared, lambda: parse_time(now)).pending()


@pytest.mark.parametrize(("now", "warns"), [("2026-11-28T23:59", 0), ("2026-11-29", 1), ("2026-12-28T23:59", 1)])
def test_warning_begins_30_days_before(environment, caplog, now, warns):
    assert check(environment, now) == []
    assert caplog.text.count("the apt key of Kubernetes expires on 2026-12-29") == warns
    assert caplog.text.count("set kubernetes.packages.key_url") == warns


@pytest.mark.parametrize(
    ("source", "section", "machine"),
    [
        ("kubernetes", "kubernetes", "srvk8s-worker01"),
        ("mysql", "ndb", "srv-nfs01"),
        ("helm", "helm", "srvk8s-master01"),
        ("cloudflared", "edge", "srv-tunnel01"),
    ],
)
def test_expired_key_stops_only_a_new_machine_that_needs_it(environment, caplog, source, section, machine):
    others = [other for other in environment.machines if other.name != machine]
    expected = rf"expired on 2026-12-29.*\n.*needed on {machine}\n  set {section}.packages.key_url.*key_sha256"
    with pytest.raises(ActionFailed, match=expected):
        check(environment, "2026-12-29", existing=others, source=source)
    plan = [f"{machine}: write /etc/hosts"]
    assert check(environment, "2026-12-29", existing=environment.machines, plan=plan, source=source) == []
    assert "expired on 2026-12-29" in caplog.text


@pytest.mark.parametrize(("suite", "folder"), [("/", ""), ("./", ""), ("trixie", "/dists/trixie")])
@pytest.mark.parametrize(
    ("debian", "index", "is_refused"),
    [
        (12, SIGNED_ON_DECEMBER_1, True),
        (13, SIGNED_ON_DECEMBER_1, False),
        (13, SIGNED_ON_DECEMBER_30, True),
        (13, 503, False),
    ],
    ids=["12", "13, signed in time", "13, signed too late", "13, unknown"],
)
def test_expired_key_is_refused_only_where_apt_refuses_it(
    environment, caplog, suite, folder, debian, index, is_refused
):
    with serve_files({f"/deb{folder}/InRelease": index}) as url:
        environment = environment.model_copy(deep=True)
        vars(environment.hypervisor.template).update(debian=debian)
        vars(environment.kubernetes.packages).update(url=f"{url}/deb", suite=suite)
        if is_refused:
            with pytest.raises(ActionFailed, match="expired on 2026-12-29"):
                check(environment, "2027-01-01")
        else:
            assert check(environment, "2027-01-01") == []
            assert "Debian 13 still installs what was signed before" in caplog.text


def test_expired_key_of_another_role_stops_no_new_machine(environment):
    assert check(environment, "2027-01-01", existing=environment.cluster_machines) == []


def test_expired_key_stops_a_machine_that_lacks_the_package_list(environment):
    plan = ["srvk8s-worker01: update the package list of Kubernetes"]
    with pytest.raises(ActionFailed, match="needed on srvk8s-worker01\n"):
        check(environment, "2027-01-01", existing=environment.machines, plan=plan)


@pytest.mark.parametrize("plan", [False, True])
def test_build_with_an_expired_key_creates_nothing(environment, plan):
    target = MemoryTarget()
    with (
        mock.patch("provisioning.actions.package_keys.read_expiry", return_value=read_expiry(WITH_SUBKEYS)),
        pytest.raises(BuildFailed, match="expired on 2025-01-01"),
    ):
        build(target, environment, plan=plan)
    assert target == MemoryTarget()


def test_spare_machine_needs_a_valid_key(environment):
    source = UsedSource("MySQL", "ndb", environment.ndb.packages)
    require_valid_key(source, UNLIMITED, environment.machines[0])
    with pytest.raises(ActionFailed, match="the apt key of MySQL expired on 2025-01-01"):
        require_valid_key(source, WITH_SUBKEYS, environment.machines[0])
