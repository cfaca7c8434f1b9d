"""The expiry of apt keys, at fixed dates. GnuPG 2.2 has made the keys."""

from contextlib import nullcontext
from datetime import UTC, datetime
from functools import partial
from unittest import mock

import pytest

from clients.local_state import State
from common.errors import ActionFailed
from provisioning.action import BuildFailed
from provisioning.actions.package_keys import PackageKeysChecked, UsedSource, list_sources, require_valid_key
from provisioning.openpgp import read_expiry
from provisioning.remote.apt import Repository
from provisioning.remote.findings import Problem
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
# Until 2026-12-29, then renewed on 2026-12-20: without the first self-signature, and with it.
RENEWED = """\
-----BEGIN PGP PUBLIC KEY BLOCK-----

mDMEZxTwwBYJKwYBBAHaRw8BAQdAU9YgvJzwah8qTSQjsWtInDlTcUwgR1urP15U
Y+rCMyy0DWRAZXhhbXBsZS5vcmeIlgQTFggAPgIbAwULCQgHAgYVCgkICwIEFgID
AQIeAQIXgBYhBCZWilb0AI7YidOomV3gwyIAA3/yBQJrJ8NABQmL3qQAAAoJEF3g
wyIAA3/ykNsBAJr8moNgiO5gEOki8QKsRUb8MZF2CfVzL9dg2dvKsYvaAQDhxFTU
QFXhZcbR68CiP1v8gLvt4XmDHAMKYOmWpaRsBQ==
=ZeMY
-----END PGP PUBLIC KEY BLOCK-----
"""
RENEWED_WITH_HISTORY = """\
-----BEGIN PGP PUBLIC KEY BLOCK-----

mDMEZxTwwBYJKwYBBAHaRw8BAQdAU9YgvJzwah8qTSQjsWtInDlTcUwgR1urP15U
Y+rCMyy0DWRAZXhhbXBsZS5vcmeIlgQTFggAPhYhBCZWilb0AI7YidOomV3gwyIA
A3/yBQJnFPDAAhsDBQkEHrAABQsJCAcCBhUKCQgLAgQWAgMBAh4BAheAAAoJEF3g
wyIAA3/yVM4BAO3wwk5vdkkfNvBbdSbza74/6NuM/6I1n/4gS57UgB9BAQCCt1RB
wmBFPw+CZRQ9IRYV4o64cW3CrOwtN1jbsuhnDoiWBBMWCAA+AhsDBQsJCAcCBhUK
CQgLAgQWAgMBAh4BAheAFiEEJlaKVvQAjtiJ06iZXeDDIgADf/IFAmsnw0AFCYve
pAAACgkQXeDDIgADf/KQ2wEAmvyag2CI7mAQ6SLxAqxFRvwxkXYJ9XMv12DZ28qx
i9oBAOHEVNRAVeFlxtHrwKI/W/yAu+3heYMcAwpg6ZalpGwF
=AW/m
-----END PGP PUBLIC KEY BLOCK-----
"""
SIGNED_BEFORE_RENEWAL = """\
-----BEGIN PGP SIGNED MESSAGE-----
Hash: SHA256

SHA256:
 00 0 Packages
-----BEGIN PGP SIGNATURE-----

iIQEARYIACwWIQQmVopW9ACO2InTqJld4MMiAAN/8gUCaxlCwA4cZEBleGFtcGxl
Lm9yZwAKCRBd4MMiAAN/8rhVAP9nLpziaNgLgIIf3yJ6KxvEE3SjfmcgajEk6CzF
gMrizgD/cj2s+ZAZ5g0zT8fKYdRA02K7vY4Yz/JhNQUM7GWvsAk=
=rUNN
-----END PGP SIGNATURE-----
"""
SIGNED_AFTER_RENEWAL = """\
-----BEGIN PGP SIGNED MESSAGE-----
Hash: SHA256

SHA256:
 00 0 Packages
-----BEGIN PGP SIGNATURE-----

iIQEARYIACwWIQQmVopW9ACO2InTqJld4MMiAAN/8gUCaykUwA4cZEBleGFtcGxl
Lm9yZwAKCRBd4MMiAAN/8oOhAP49hPffTFqnW6G5Yh0EmBkXyfM6OnhT04w1FwLF
wAW5wQEA98qqYc1nMotWQlCR330rUV5VjnRw7NR6PxqammTSmQc=
=udI1
-----END PGP SIGNATURE-----
"""
CERTIFIED_WITH_SHA1 = """\
-----BEGIN PGP PUBLIC KEY BLOCK-----

mQENBGcU8MABCADcOx7IOG49w7mMm5VjkAc3Y8LzlEiSO4ebg8uOy2CE5HuLRPne
JnR7HA2DffkkEyG6Ir0CFRh0zFlDjK1tGTKektyAFRgLfHg31Mwgqg38rz5X3KLn
HL2uqdAnGCh60FQamUS25UXB4iNp+41iF0pCKEw0xfngjbzwyF0WJotk2sD3oH92
OmLwtFCxhFovLhfeVwDWnigXbaS6g1/JumrByZ8fFSpRSoynH1gW5LNxAltgiyHJ
B7jVKPnnrrfTDKUaZIQPSSLv2XOVuMmVMVGlUyscUebijwgqRjM/ZCSV0Jhu9Ud3
A1Xw6whtfT+d6RE3gEXnRYw2kL+yjEAW8N0lABEBAAG0DWVAZXhhbXBsZS5vcmeJ
AU4EEwECADgWIQS9YwLwziC+hyYMY2R+BtKkqVZUHgUCZxTwwAIbAwULCQgHAgYV
CgkICwIEFgIDAQIeAQIXgAAKCRB+BtKkqVZUHjvXCACBA31+zffqykvSTqWWx3gH
e8rK9INcrQ+odTwNTORGqBq9BTuUnlar2kVohbsGFgxttYWz96k9zbsYYoVcjII8
QF7m9Pw8gcX/R4t8ANRu9QWEAG/kH+3TvnHAMpOHsDxvhfYZ8DFaKRlmyFYMlNHp
nnBcB6InaPpolTWgFRKstqR/df6WrD0ZMsKKNfT5RB2l9Z4wbKBbrKz3tFjUqqel
oB7G3cypZE6qghfA/shXt8xaWkEWpqfJhqvigsYlFPNDxADpx6EyDyyzknsXIck1
TGrDB2zmrKv52yDuKETtCXPgfAG+NiI87KeOO2kMyt0O0gvhuAtkln/iuY4Fphsu
=0X3E
-----END PGP PUBLIC KEY BLOCK-----
"""
SIGNED_BY_THAT_KEY = """\
-----BEGIN PGP SIGNED MESSAGE-----
Hash: SHA512

SHA256:
 00 0 Packages
-----BEGIN PGP SIGNATURE-----

iQFCBAEBCgAsFiEEvWMC8M4gvocmDGNkfgbSpKlWVB4FAmsZQsAOHGVAZXhhbXBs
ZS5vcmcACgkQfgbSpKlWVB6pOwgAk5IAbPapfBje73OMZqyaGJBxRPIDudG3gwm8
xLVvqpI5gyH54lrviHME/Lt77d16Z9KzX9tjVR35um64UO+18w+dY2TzxIXf7Pg7
1k9+EILdne3XnLzPhe6fF8F0XkGkAUJYeQS3QxAqpPRMLPHYH48BPo9r9yyUK14O
L39cu1lR2xIp1y1RlSn+eplajMATf8lH+6Od9+87ZOe6vEQXC7CLkSG3zVj7CVdG
BdPcnkQ4EgeoAuaAMJRsw7Ws9uQYk/r72d76k9NE3H9J9PIpBShBhY+i3UrGmfNy
ldXbtbf4pJkfYvFzP7Ds9vZZuMeQizJavuGqDc2j2wSGTE3d9A==
=MYAP
-----END PGP SIGNATURE-----
"""
SIGNED_BY_BOTH = """\
-----BEGIN PGP SIGNED MESSAGE-----
Hash: SHA512,SHA256

SHA256:
 00 0 Packages
-----BEGIN PGP SIGNATURE-----

iQFCBAEBCgAsFiEEvWMC8M4gvocmDGNkfgbSpKlWVB4FAmspFMAOHGVAZXhhbXBs
ZS5vcmcACgkQfgbSpKlWVB6oyQf/VHZX0d3xi++AQonYg23TL8Mq8A90AxzaW5Jo
Gsc26PSXZlY/jMnQuRx2L7i9nBswwVyq8OlRfJWrv5eRS00rVf5zG7ItOODig+qH
Z+KHqM0Y5DmXm0H/Llv9aF+00jZem2QC1Wrf4ak4VdjIakXMSVj8PXED7fFb/FY0
PJX8VMqQCnQGXHK8EBPE3mvn02n6a2DeylxRWo2l0ODkUnGC/Iu4I+Ng8yi1sH1W
JNrAicE+IiA+Slq1Ten4rQ+xxrAIP3cMN+ktApHMwPHL8M/Mf5NHdbqSHt+4aSt3
Msaem+anY70vfzQcmV3s8+5DX+NIkLWSJurTxYfwcgsc3arQN4iEBAEWCAAsFiEE
JlaKVvQAjtiJ06iZXeDDIgADf/IFAmspFMAOHGRAZXhhbXBsZS5vcmcACgkQXeDD
IgADf/KDoQD+PYT330xap1uhuWIdBJgZF8nzOjp4U9OMNRcCxcAFucEBAPfKqmHN
ZzKLVkJQkd99K1FeVY50cOzUej8amppk0pkH
=8Bv7
-----END PGP SIGNATURE-----
"""
# One packet: version 3, a time, the id of a key, RSA with SHA-256, and a number of one bit.
SIGNED_IN_VERSION_3 = "-----BEGIN PGP SIGNATURE-----\n\niBYDBQFrAAAAAAECAwQFBgcBCAAAAAEB\n-----END PGP SIGNATURE-----\n"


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


def check(environment, now, *, existing=(), plan=(), source="kubernetes", key=EXTENDED):
    keys = dict.fromkeys(("kubernetes", "mysql", "helm", "cloudflared"), UNLIMITED) | {source: key}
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
        for used in list_sources(environment):
            vars(used.source).update(url=f"{url}/deb", suite=suite)
        if is_refused:
            with pytest.raises(ActionFailed, match="expired on 2026-12-29"):
                check(environment, "2027-01-01")
        else:
            assert check(environment, "2027-01-01") == []
            assert "Debian 13 still installs what was signed before" in caplog.text
            assert "key_url" not in caplog.text, "a renewed key can break the source"


@pytest.mark.parametrize(
    ("debian", "key", "index", "reason"),
    [
        (13, RENEWED, SIGNED_BEFORE_RENEWAL, "signed on 2026-12-09, before this copy .* renewed on 2026-12-20"),
        (13, CERTIFIED_WITH_SHA1, SIGNED_BY_THAT_KEY, "its key is certified with SHA-1"),
        (13, RENEWED, SIGNED_IN_VERSION_3, "the outdated version 3"),
        (13, RENEWED, SIGNED_AFTER_RENEWAL, ""),
        (13, RENEWED_WITH_HISTORY, SIGNED_BEFORE_RENEWAL, ""),
        (13, CERTIFIED_WITH_SHA1 + RENEWED, SIGNED_BY_BOTH, ""),
        (13, RENEWED, 503, ""),
        (12, RENEWED, SIGNED_BEFORE_RENEWAL, ""),
    ],
    ids=["renewed too late", "SHA-1", "version 3", "renewed in time", "history", "one of two", "unknown", "12"],
)
def test_valid_key_is_refused_where_sqv_refuses_it(environment, tmp_path, caplog, debian, key, index, reason):
    with serve_files({"/InRelease": index, "/key": key}) as url:
        environment = environment.model_copy(deep=True)
        vars(environment.hypervisor.template).update(debian=debian)
        for used in list_sources(environment):
            vars(used.source).update(url=f"{url}/other", key_url=f"{url}/key", key_sha256=None)
        vars(environment.kubernetes.packages).update(url=url)
        source = next(list_sources(environment))
        assert check(environment, "2027-01-01", existing=environment.machines, key=key) == []
        assert ("Debian 13 refuses" in caplog.text) is bool(reason)
        checks = [
            partial(check, environment, "2027-01-01", key=key),
            partial(require_valid_key, source, key, environment.machines[0]),
            *([partial(Repository(source).check_key, State(tmp_path))] if isinstance(index, str) else []),
        ]
        for each in checks:
            with pytest.raises((ActionFailed, Problem), match=reason) if reason else nullcontext():
                each()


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
