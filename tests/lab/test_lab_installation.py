"""`haproof certify` installs what the lab lacks, with consent. The programs on PATH are mocks."""

from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from haproof.commands.main import app
from lab import installation, provider
from lab.daemon import capacity
from lab.daemon.doctor import PACKAGES


@pytest.fixture
def computer(tmp_path, monkeypatch):
    """Returns a function that sets the missing packages, and returns the log of calls."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(installation.os, "geteuid", lambda: 0)
    monkeypatch.setattr(pytest, "main", Mock(return_value=0))
    monkeypatch.setattr(capacity, "measure_processors", lambda: capacity.Processors(2, 1.0))
    log = tmp_path / "log"
    log.touch()

    def lack(*missing, apt="true"):
        installed = " ".join(set(PACKAGES.read_text().split()) - set(missing))
        for name, script in {
            "go": "true",
            "dpkg-query": f"printf 'installed %s\\n' {installed}",
            "apt-get": f'echo "apt-get $*" >> {log}; {apt}',
            "systemctl": f'[ "$1" = is-active ] && exit 3; echo "systemctl $*" >> {log}',
        }.items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / name).chmod(0o755)
        return log

    return lack


def test_yes_installs_the_missing_packages_and_stops_their_servers(computer):
    log = computer("umoci", "docker-registry")
    assert CliRunner().invoke(app, ["certify", "--yes"]).exit_code == 0
    _, install, disable = log.read_text().splitlines()
    assert install.endswith("=300 docker-registry umoci")
    assert disable == "systemctl disable --now docker-registry.service"
    pytest.main.assert_called_once()


@pytest.mark.parametrize("words", [["certify"], ["certify", "--yes", "--plan"], ["check", "--yes"]])
def test_nothing_is_installed_without_a_terminal_or_by_a_command_that_only_reads(computer, words):
    log = computer("umoci")
    assert (CliRunner().invoke(app, words, input="y\n").exit_code, log.read_text()) == (0, "")


def test_complete_computer_gets_no_question(computer):
    log, confirm = computer(), Mock()
    provider.offer_installation(confirm)
    assert (confirm.called, log.read_text()) == (False, "")


def test_failed_installation_ends_the_run_with_its_cause(computer):
    computer("umoci", apt="echo 'E: no space' >&2; exit 100")
    result = CliRunner().invoke(app, ["certify", "--yes"])
    assert (result.exit_code, result.output.splitlines()[-2]) == (2, "E: no space")
    pytest.main.assert_not_called()
