"""The lab on other systems than Debian 12, and in other places than its default ones."""

import os
import re
import shutil
import ssl
import subprocess
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
import typer
import urllib3

from common.exits import reporting_errors
from environments.load import find_environment, read_settings, validate_settings
from lab import installation
from lab.commands.daemon import connect_to_api
from lab.daemon import certificates, doctor, namespace
from lab.edge import imap
from lab.paths import Paths
from tests.lab.test_lab_doctor import SUITABLE_HOST
from tests.support.lab_client import SECRET, LabClient

ROOT = Path(__file__).parents[2]
FEDORA = 'ID=fedora\nVERSION_CODENAME=""\nPRETTY_NAME="Fedora Linux 43 (Workstation Edition)"'


def check_system(tmp_path, release, processor="x86_64"):
    if release:
        (tmp_path / "os-release").write_text(release)
    argv = ["sh", doctor.SYSTEM_CHECK, tmp_path / "os-release", processor]
    return subprocess.run(argv, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "release",
    [
        "ID=debian\nVERSION_CODENAME=bookworm",
        "ID=debian\nVERSION_CODENAME=trixie",
        "ID=ubuntu\nVERSION_CODENAME=noble\nUBUNTU_CODENAME=noble",
        "ID=linuxmint\nVERSION_CODENAME=faye\nDEBIAN_CODENAME=bookworm",
        "ID=linuxmint\nVERSION_CODENAME=wilma\nUBUNTU_CODENAME=noble",
    ],
)
def test_suitable_system_gets_no_message(tmp_path, release):
    done = check_system(tmp_path, release)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


@pytest.mark.parametrize(
    ("release", "name"),
    [
        (FEDORA, "Fedora Linux 43"),
        ('ID=ubuntu\nVERSION_CODENAME=jammy\nPRETTY_NAME="Ubuntu 22.04.5 LTS"', "Ubuntu 22.04.5"),
        ('ID=debian\nVERSION_CODENAME=forky\nPRETTY_NAME="Debian GNU/Linux forky/sid"', "forky"),
        (None, os.uname().sysname),  # as on macOS
    ],
)
def test_other_system_gets_a_command_for_a_virtual_machine(tmp_path, release, name):
    done = check_system(tmp_path, release)
    lines = done.stdout.splitlines()
    assert (done.returncode, name in lines[0], lines[-1].split()[:2]) == (1, True, ["limactl", "start"])
    assert max(map(len, lines)) <= 80


def test_other_processor_is_named(tmp_path):
    done = check_system(tmp_path, "VERSION_CODENAME=trixie", "aarch64")
    assert (done.returncode, "this one is aarch64" in done.stdout) == (1, True)


def test_other_system_gets_no_advice_on_packages():
    facts = replace(SUITABLE_HOST, commands=frozenset(), unsuitable_system="This is Fedora.")
    assert doctor.find_problems(facts) == ["This is Fedora."]


def test_certify_installs_nothing_on_another_system(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(doctor, "list_missing_packages", lambda: {"lxc"})
    monkeypatch.setattr(doctor, "explain_unsuitable_system", lambda: "This is Ubuntu 22.04.")
    confirm = Mock(return_value=False)
    installation.offer_installation(confirm)
    confirm.assert_not_called()


@pytest.fixture
def make(tmp_path):
    """Runs a target of a clone on a computer without any package; apt-get only prints its arguments, and fails."""
    (tmp_path / "lab").mkdir()
    for name in ("Makefile", "requirements.lock", "lab/packages.txt"):
        shutil.copy(ROOT / name, tmp_path / name)
    for name, script in {"dpkg-query": "exit 1", "apt-get": 'echo "apt-get $*" >&2; exit 100'}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    def run(target, release):
        (tmp_path / "os-release").write_text(release)
        (tmp_path / "lab/system.sh").write_text(f"sh {doctor.SYSTEM_CHECK} os-release x86_64")
        variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
        argv = ["make", "SUDO=", target]
        return subprocess.run(argv, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)

    return run


@pytest.mark.parametrize("target", ["certify", "test"])
def test_make_stops_on_another_system_before_it_installs_anything(make, target):
    done = make(target, FEDORA)
    assert (done.returncode, "limactl" in done.stderr, "apt-get" in done.stderr) == (2, True, False)


def test_make_certify_needs_no_package_of_the_tests_and_stops_if_apt_fails(make, tmp_path):
    done = make("certify", "VERSION_CODENAME=noble")
    (packages,) = [line.split() for line in done.stderr.splitlines() if " install " in line]
    assert "lxc" in packages
    assert "chromium" not in packages  # Ubuntu has it only as a snap
    assert (done.returncode, (tmp_path / ".venv").exists()) == (2, False)


@pytest.mark.parametrize(
    ("version", "first", "absent"),
    [
        ("2.3.19.1 (9b53102964)", "ssl_cert", "mail_driver"),
        ("2.4.1-4 (7d8c0e5759)", "dovecot_config_version", "mail_location"),
    ],
)
def test_dovecot_gets_the_settings_of_its_version(tmp_path, monkeypatch, version, first, absent):
    monkeypatch.setattr(imap, "run", lambda *_: version)
    imap.ImapServer(tmp_path).prepare("127.0.0.1", 993, "password", tmp_path / "pem", tmp_path / "key")
    config = (tmp_path / "dovecot.conf").read_text()
    assert (config.split()[0], absent in config) == (first, False)


def test_doctor_finds_programs_of_sbin_without_it_in_the_path(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    assert "mke2fs" in doctor.examine(Paths(tmp_path, tmp_path, tmp_path), True).commands
    assert shutil.which("mke2fs"), "the lab's daemon must find it, too"


@pytest.mark.parametrize("design", ["lab", "supported", "cluster"])
@pytest.mark.parametrize("folder", ["/disk/lab", "/var/lib/haproof-lab/second", "relative"])
def test_token_and_certificates_follow_the_folder_of_the_lab(monkeypatch, design, folder):
    monkeypatch.setenv("HAPROOF_LAB_STATE", folder)
    file, state = find_environment(design), Paths.default().state
    settings = read_settings(file)
    hypervisor = validate_settings(settings, file).hypervisor
    assert (state, hypervisor.token.path.parent, Path(hypervisor.ca).parent) == (Path(folder).absolute(), state, state)
    assert "/var/lib/haproof-lab/" not in str(settings).replace(str(state), "")


def test_only_paths_into_the_default_folder_are_moved(tmp_path, monkeypatch):
    monkeypatch.setenv("HAPROOF_LAB_STATE", "/var/lib/haproof-lab/second")
    kept = {
        "a": "/var/lib/haproof-lab-2/ca",
        "b": "file:/var/lib/haproof-lab/second/token",
        "c": "in /var/lib/haproof-lab/",
    }
    (tmp_path / "own.toml").write_text("".join(f'{key} = "{value}"\n' for key, value in kept.items()))
    assert read_settings(tmp_path / "own.toml") == kept


def test_missing_extra_names_the_forgotten_option(capsys):
    with pytest.raises(typer.Exit), reporting_errors():
        raise ModuleNotFoundError(name="pyroute2")
    assert re.search(r"(?s)lacks pyroute2.*add --env FILE.*haproof\[lab\]", capsys.readouterr().err)


@pytest.mark.parametrize("error", [None, PermissionError])
def test_personality_of_init_is_masked_for_lxcfs_only_if_it_is_unreadable(tmp_path, monkeypatch, error):
    monkeypatch.setattr(Path, "read_bytes", Mock(side_effect=error))
    monkeypatch.setattr(namespace, "mount", mount := Mock())
    namespace.mask_init_personality(placeholder := tmp_path / "personality")
    mounts = [(Path(source).read_text(), str(target)) for (source, target), _ in mount.call_args_list]
    assert (mounts, placeholder.exists()) == ([("00000000\n", "/proc/1/personality")] * bool(error), bool(error))


def test_commands_of_the_lab_trust_its_ca_under_the_strict_rules_of_python_3_13(tmp_path, monkeypatch):
    def create_strict_context(create=urllib3.connection.create_urllib3_context, **options):
        return create(**options, verify_flags=ssl.VERIFY_X509_STRICT)

    monkeypatch.setattr(urllib3.connection, "create_urllib3_context", create_strict_context)
    monkeypatch.setattr(namespace, "join_network_of", Mock())
    client = LabClient(tmp_path)
    certificates.ensure_certificate(client.paths.state, ["pve"], as_pve=True)
    with client.served() as (port, authority):
        (authority.parent / "api-token").write_text(SECRET)
        monkeypatch.setattr(
            "lab.commands.daemon.list_hosts", lambda _: [{"address": f"127.0.0.1:{port}", "power": "on"}]
        )
        assert connect_to_api(Mock(state=authority.parent)).nodes.get()[0]["node"] == "pve"
