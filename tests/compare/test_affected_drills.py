"""A plan names the drills that its changes can affect."""

import json
import shlex
from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from typer.testing import CliRunner

from chaos import affected, commands
from clients.local_state import State
from environments.roles import Role
from haproof import build
from haproof.commands.main import app
from provisioning.bringup import create_actions
from provisioning.build import BuildResult
from tests.support.drill_records import load

GRACE = {"control plane configured": ("node-monitor-grace-period",), "target recorded": ("the file",), "MetalLB": ()}


@pytest.mark.parametrize(
    ("env", "changes", "drills"),
    [
        ("lab", {}, ""),
        ("lab", {"title and administrator": ["title"]}, ""),
        ("lab", {"first control plane": ["init"], **GRACE}, ""),
        ("lab", GRACE, "worker-power announcer-power other-master-power"),
        ("lab", {"machines configured": ["srv-nfs01: cores 2 to 4"]}, "file-server-power"),
        ("lab", {"NDB cluster started": ["restart"]}, "data-node-power sql-power"),
        ("lab", {"a new action": ["a change"]}, " ".join(affected.ALL[:-1])),
        ("cluster", {"machines placed": ["migrate"]}, "hypervisor-lost"),
    ],
)
def test_changes_select_drills(env, changes, drills):
    assert affected.list_affected_drills(load(env), changes) == drills.split()


def test_tables_have_the_names_of_real_actions_and_all_roles(tmp_path, monkeypatch):
    for client in ("ProxmoxClient", "Account", "PublicHost"):
        monkeypatch.setattr(f"provisioning.bringup.{client}", MagicMock())
    names = {action.name for env in ("lab", "cluster") for action in create_actions(load(env), State(tmp_path))}
    listed = {*affected.FIRST_BUILD, *(name for actions in affected.ACTIONS.values() for name in actions)}
    assert listed - names == set()
    assert set(affected.BY_ROLE) == set(Role)


def test_plan_prints_a_command_that_runs(monkeypatch):
    session = SimpleNamespace(
        environment=load("lab"), locked=lambda *_, **__: nullcontext(), build=lambda *_, **__: BuildResult(GRACE)
    )
    monkeypatch.setattr(build, "open_session", lambda *_, **__: session)
    plan, started = CliRunner().invoke(app, ["plan"]), []
    (command,) = [line for line in plan.stderr.splitlines() if " chaos run " in line]
    monkeypatch.setattr(commands, "run", lambda name, *_, more, runs, **__: started.append(([name, *more], runs)))
    assert (plan.exit_code, CliRunner().invoke(app, shlex.split(command)[1:]).exit_code) == (7, 0)
    assert started == [(json.loads(CliRunner().invoke(app, ["plan", "--json"]).stdout)["drills"], 3)]
    assert started[0][0] == list(affected.KUBERNETES)
