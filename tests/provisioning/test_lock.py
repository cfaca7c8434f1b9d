"""The lock of a target is stored in its Proxmox VE: it is valid for all users and computers."""

import os
import re
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner

from chaos import commands
from clients.local_state import EnvironmentLocked
from common.poll import poll
from common.verdict import Verdict
from haproof.commands.chaos import app
from lab.pve.hypervisor import POOL
from provisioning.actions.machines import config_changes
from provisioning.session import Session
from provisioning.target import lock
from provisioning.target.identity import format_identity, identify_target, parse_identity
from provisioning.target.lock import EXPIRY_S, PREFIX, read_holder
from tests.provisioning.test_first_build import Site, site

pytestmark = pytest.mark.slow
__all__ = ["site"]  # a fixture
OpenAs = Callable[[str], Session]
NOTE = "Ask Ann before you switch this off."


def clone_machine(site: Site, number: int) -> int:
    """Clone the template for one of the target's machines; returns its VM id."""
    machine, environment = site.environment.machines[number], site.environment
    parameters = {"newid": machine.vmid, "name": machine.name, "full": 1, "pool": POOL}
    description = f"{format_identity(environment.identity)}\n{NOTE}"
    assert site.lab.task("POST", "/nodes/pve/qemu/9000/clone", **parameters, description=description) == "OK"
    site.lab.call("PUT", f"/nodes/pve/qemu/{machine.vmid}/config", tags=environment.tag)
    return machine.vmid


@pytest.fixture
def open_as(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> OpenAs:
    """Return a function that opens the target as another user. Only the target's second machine exists."""
    site.lab.make_template()
    clone_machine(site, 1)

    def open_session(name: str) -> Session:
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / name))
        return Session(*identify_target(site.environment))

    return open_session


def read_description(site: Site, number: int = 1) -> str:
    return str(site.lab.config(site.environment.machines[number].vmid)["description"])


def test_second_drill_from_another_account_is_rejected(open_as: OpenAs, monkeypatch: pytest.MonkeyPatch) -> None:
    sessions = {name: open_as(name) for name in ("laptop", "ci")}
    started, second = list[Session](), list[tuple[int, str]]()

    def run_drill(env: str, name: str) -> tuple[int, str]:
        result = CliRunner().invoke(app, ["run", name, "--env", env, "--chaos", "lab"])
        return result.exit_code, re.sub(r"\s+", " ", result.output)

    def record_session(session: Session, *_: Any, **__: Any) -> SimpleNamespace:
        started.append(session)
        if session is sessions["laptop"]:
            second.append(run_drill("ci", "sql-power"))
        return SimpleNamespace(finding=SimpleNamespace(verdict=Verdict.PROVEN))

    monkeypatch.setattr(commands, "open_session", sessions.__getitem__)
    monkeypatch.setattr(commands, "start_healer", lambda *_: nullcontext())
    monkeypatch.setattr(commands, "_run_drill", record_session)
    first = run_drill("laptop", "worker-power")
    assert started == [sessions["laptop"]], "both drills ran"
    assert first[0] == 0, first
    ((code, output),) = second
    assert code == commands.ERROR_EXIT
    assert f"in use by the drill worker-power (process {os.getpid()} of " in output
    assert run_drill("ci", "sql-power")[0] == 0, "the lock outlived the drill"


def test_lock_causes_no_drift_and_keeps_vm_notes(site: Site, open_as: OpenAs) -> None:
    session, before = open_as("laptop"), read_description(site)
    with session.locked("a drill"):
        assert PREFIX in read_description(site)
        config = site.lab.config(site.environment.machines[1].vmid)
        assert parse_identity(config) == session.environment.identity
        assert config_changes(dict(config), {"description": format_identity(session.environment.identity)}) == {}
        holder = read_holder(session.environment, session.hypervisor)
        assert holder
        assert (holder.pid, holder.doing) == (os.getpid(), "a drill")
        with pytest.raises(EnvironmentLocked, match="a drill"), open_as("ci").locked("planning", writes=False):
            pass
    assert read_description(site) == before
    with session.locked("planning", writes=False):
        assert read_description(site) == before


def test_lock_of_killed_run_expires_and_its_user_can_continue(
    site: Site, open_as: OpenAs, monkeypatch: pytest.MonkeyPatch
) -> None:
    killed, other, before = open_as("laptop"), open_as("ci"), read_description(site)
    with killed.locked("a drill"):
        remaining = read_description(site)
    vm = f"/nodes/pve/qemu/{site.environment.machines[1].vmid}/config"
    site.lab.call("PUT", vm, description=remaining)
    with pytest.raises(EnvironmentLocked, match="a drill"), other.locked("a build"):
        pass
    with other.locked("healing", force=True) as locked:
        assert not locked
    with killed.locked("healing"):
        pass
    assert read_description(site) == before
    site.lab.call("PUT", vm, description=remaining)
    later_s = time.time() + EXPIRY_S + 1
    monkeypatch.setattr("lab.api.node.time", SimpleNamespace(time=lambda: later_s))
    with other.locked("a build"):
        assert "a build" in read_description(site)
        assert "a drill" not in read_description(site)


def test_lock_stays_visible_after_another_machine_is_added(site: Site, open_as: OpenAs) -> None:
    """The lock is in the notes of the first machine, and a build may create or delete that machine."""
    first, second = open_as("laptop"), open_as("ci")
    with first.locked("building"):
        clone_machine(site, 0)
        with pytest.raises(EnvironmentLocked, match="building"), second.locked("a drill"):
            pass
    assert PREFIX not in read_description(site) + read_description(site, 0)


def test_lock_keeps_concurrent_change_of_description(
    site: Site, open_as: OpenAs, monkeypatch: pytest.MonkeyPatch
) -> None:
    session, read_configs, edits = open_as("laptop"), lock.read_configs, ["Ann is away."]

    def read_and_edit(*arguments: Any) -> lock.Configs:
        configs = read_configs(*arguments)
        for edit in edits:
            site.lab.call(
                "PUT", f"/nodes/pve/qemu/{min(configs)}/config", description=f"{read_description(site)}\n{edit}"
            )
        edits.clear()
        return configs

    monkeypatch.setattr(lock, "read_configs", read_and_edit)
    with session.locked("a drill"):
        assert "Ann is away." in read_description(site)
        assert PREFIX in read_description(site)


def test_lock_is_renewed_and_run_stops_after_losing_it(
    site: Site, open_as: OpenAs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A run loses its lock, for example, if its computer is suspended until the lock expires."""
    monkeypatch.setattr(lock, "RENEWAL_S", 0.05)
    first, vm = open_as("laptop"), f"/nodes/pve/qemu/{site.environment.machines[1].vmid}/config"
    with first.locked("a drill"):
        other_lock = re.sub(r'("lock_file": ")\w+', r"\1another", read_description(site)).replace("a drill", "a build")

    def run_drill() -> None:
        with first.locked("a drill"):
            initial = read_description(site)
            later_s = time.time() + 10
            monkeypatch.setattr("lab.api.node.time", SimpleNamespace(time=lambda: later_s))
            poll("the lock renewed", lambda: read_description(site) != initial, timeout_s=60)
            while True:  # a concurrent renewal may overwrite the description
                site.lab.call("PUT", vm, description=other_lock)
                threading.Event().wait(1)

    with pytest.raises(KeyboardInterrupt):
        run_drill()
    assert "a build" in read_description(site), "the lock of the other run was removed"
