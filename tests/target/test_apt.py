"""What haproof expects of apt holds on a machine of the lab's target in `--env`, with Debian 12 or 13."""

import re
from functools import partial

import pytest

from common.errors import ActionFailed
from environments.roles import Role
from provisioning.actions.package_keys import UsedSource, require_valid_key
from provisioning.session import open_session
from tests.support.web_files import serve_files

pytestmark = [pytest.mark.lab, pytest.mark.faults]
FOLDER, SOURCE = "/var/tmp/haproof-apt", "/etc/apt/sources.list.d/haproof-test.list"
# A source of security updates with a new version of each of $packages. Its key signed it in 2025, and ends at $expiry.
PUBLISH = f"""
    export GNUPGHOME=$PWD/keys; mkdir -m 700 keys; mkdir -p tree/DEBIAN; : > Packages
    for name in $packages; do
        printf 'Package: %s\\nVersion: 99:1\\nArchitecture: all\\n' $name | tee tree/DEBIAN/control >> Packages
        dpkg-deb --build tree $name.deb
        printf 'Filename: ./%s.deb\\nSize: %s\\nSHA256: %.64s\\n\\n' \\
            $name $(stat -c %s $name.deb) "$(sha256sum $name.deb)" >> Packages
    done
    . /etc/os-release
    printf 'Origin: Debian\\nLabel: Debian-Security\\nCodename: %s-security\\n' $VERSION_CODENAME > Release
    printf 'Date: Sat, 01 Feb 2025 00:00:00 UTC\\nSHA256:\\n %.64s %s Packages\\n' \\
        "$(sha256sum Packages)" $(stat -c %s Packages) >> Release
    gpg --batch --faked-system-time 20250101T000000 --passphrase '' --quick-generate-key test ed25519 sign $expiry
    gpg --batch --faked-system-time 20250201T000000 --output InRelease --clearsign Release
    gpg --armor --export > key.asc; gpgconf --kill all
    echo "deb [signed-by=$PWD/key.asc] file:$PWD ./" > {SOURCE}
"""
ONLY_SOURCE = f"-o Dir::Etc::SourceList={SOURCE} -o Dir::Etc::SourceParts=- -o APT::Get::List-Cleanup=false"


@pytest.fixture(scope="module")
def session(pytestconfig):
    session = open_session(pytestconfig.option.env)
    assert session.environment.hypervisor.provider == "lab"
    return session


@pytest.fixture
def machine(session):
    return session.environment.with_role(Role.TUNNEL)[0]


@pytest.fixture
def run(session, machine):
    """Returns a function that runs a script in an empty folder of the machine."""
    check = partial(session.shell.check, machine, timeout_s=300)
    yield lambda script: check(f"set -e; umask 022; mkdir -p {FOLDER}; cd {FOLDER}\n{script}")
    check(f"rm -rf {FOLDER} {SOURCE} /var/lib/apt/lists/*haproof-apt*")


def test_key_that_expired_after_it_signed_is_refused_only_if_apt_refuses_it(session, machine, run):
    environment = session.environment
    debian = environment.hypervisor.template.debian
    run(f"packages= expiry=2025-03-01\n{PUBLISH}")
    said = run(f"apt-get update --error-on=any {ONLY_SOURCE} 2>&1 && echo accepted || true")
    with serve_files({"/InRelease": run("cat InRelease")}) as url:
        source = environment.kubernetes.packages.model_copy(update={"url": url, "suite": "/"})
        require = partial(require_valid_key, UsedSource("Test", "test", source, debian=debian), run("cat key.asc"))
        if debian == 12:
            assert "EXPKEYSIG" in said
            assert "accepted" not in said
            with pytest.raises(ActionFailed, match="expired on 2025-03-01"):
                require(machine)
        else:
            assert "accepted" in said
            require(machine)


def test_unattended_upgrades_leave_the_page_cache_alone(session, run):
    if not session.environment.page_cache:
        pytest.skip("needs a target with a page cache")

    def list_upgrades(prefix=""):
        said = run(f"{prefix} unattended-upgrade --dry-run --verbose 2>&1")
        return {*re.search(r"Packages that will be upgraded: (.*)", said)[1].split()} & offered

    offered = {"less", "varnish", "keepalived"}
    try:
        run("DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends unattended-upgrades")
        run(f"packages='{' '.join(offered)}' expiry=never\n{PUBLISH}\napt-get update {ONLY_SOURCE}")
        assert list_upgrades() == {"less"}
        run("cp -r /etc/apt/apt.conf.d parts; rm parts/*haproof-unattended")
        run(f"echo 'Dir::Etc::Parts \"{FOLDER}/parts\";' > apt.conf")
        assert list_upgrades("APT_CONFIG=apt.conf") == offered
    finally:
        run("DEBIAN_FRONTEND=noninteractive apt-get purge -y unattended-upgrades")
