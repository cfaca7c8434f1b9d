"""`haproof report` has what a maintainer needs, also of a broken target, and no secret."""

import base64
import sys
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
from typer.testing import CliRunner

from clients.local_state import State
from clients.proxmox import Vm
from clients.ssh import CommandResult
from common.errors import ActionFailed
from environments.load import load_environment
from haproof.commands.main import app
from provisioning.session import Session
from tests.leaks import find_leaks

PASSWORD, IN_COMMENT, JOIN_TOKEN = "pass/word&of the site", "a former password", "abcdef.0123456789abcdef"
TUNNEL_TOKEN = base64.b64encode(b'{"a":"account","t":"tunnel","s":"its secret"}').decode()
SECRETS = (PASSWORD, IN_COMMENT, JOIN_TOKEN, TUNNEL_TOKEN)
LEAK = f"{PASSWORD} {base64.b64encode(PASSWORD.encode()).decode()} {JOIN_TOKEN} {TUNNEL_TOKEN}"


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("SITE_PASSWORD", PASSWORD)
    Path("a.toml").write_text(f'extends = ["lab"]\nwordpress.admin_password = "env:SITE_PASSWORD"  # {IN_COMMENT}\n')
    monkeypatch.setattr("haproof.report.open_session", mock.Mock(side_effect=ActionFailed("no hypervisor")))


def write_report():
    result = CliRunner().invoke(app, ["report", "--env", "a.toml"], catch_exceptions=False)
    (file,) = Path().glob("haproof-report-*.txt")
    assert (result.exit_code, file.stat().st_mode & 0o777, find_leaks(file, SECRETS)) == (0, 0o600, [])
    parts = dict(part.strip().split("\n", 1) for part in file.read_text().split("===== ")[1:])
    assert result.stdout.startswith(parts["content"])
    return parts


@pytest.mark.parametrize("error", [ActionFailed, RuntimeError])
def test_failed_build_is_reported_also_after_a_plan(monkeypatch, error):
    def fail(*_, **__):
        sys.stderr.write("an early warning\n")
        raise error(f"{command} broke: {LEAK}")

    monkeypatch.setattr("haproof.build.open_session", fail)
    for command in ("build", "plan"):
        result = CliRunner().invoke(app, [command, "--env", "a.toml"])
        assert (result.exit_code, "an early warning" in result.stderr) == (1, True)
    parts = write_report()
    assert "an early warning" in parts["last build"]
    assert "build broke: (hidden)" in parts["last build"]
    assert "env:SITE_PASSWORD" in parts["settings of a.toml"]
    assert parts["why the target cannot be read"] == "no hypervisor"
    assert find_leaks(Path("state"), SECRETS) == []


def test_half_built_target_and_its_last_drill_are_reported(monkeypatch, tmp_path):
    environment = load_environment(Path("a.toml")).identified("0123456789ab")
    first, second, *_ = environment.machines
    own = Vm(first.vmid, first.name, "running", frozenset({environment.tag}), template=False)
    vms = {first.vmid: own, second.vmid: replace(own, tags=frozenset())}
    for day in (1, 2):
        (drill := Path(f"out/lab/2026120{day}T000000Z-sql-power")).mkdir(parents=True)
        (drill / "verdict.json").write_text(f"day {day}")
    monkeypatch.setattr("haproof.report.open_session", lambda *_, **__: Session(environment, State(tmp_path)))
    with mock.patch.multiple(
        Session,
        hypervisor=mock.Mock(vms=lambda: vms, version=lambda: "9.1"),
        shell=mock.Mock(run=lambda *_: CommandResult(0, f"kubelet failed: {LEAK}", "")),
        locked=mock.MagicMock(),
        build=mock.Mock(side_effect=KeyError("a bug")),
    ):
        parts = write_report()
    assert [text for title, text in parts.items() if "verdict" in title] == ["day 2"]
    assert [title for title in parts if "errors" in title] == [f"recent errors of {first.name}"]
    assert parts[f"recent errors of {first.name}"].startswith("kubelet failed")
    assert parts["plan"].endswith("KeyError: 'a bug'")
    assert parts["versions of the target"] == "Proxmox VE API: 9.1"


def test_no_file_is_replaced():
    result = CliRunner().invoke(app, ["report", "--env", "a.toml", "--out", "a.toml"])
    assert (result.exit_code, IN_COMMENT in Path("a.toml").read_text()) == (1, True)
