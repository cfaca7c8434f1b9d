"""Killed drills leave no faults behind.

`make faults` kills thirty drills, `make test` two: one before its fault and one after. If the healer is killed as well,
the next run undoes the faults, or timers on the machines do. These tests run late, because a process cannot leave the
lab's network.
"""

import os
import random
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.drills import DRILLS as CATALOGUE
from chaos.faults.healer import HEAL_TIMEOUT_S
from chaos.faults.journal import Journal
from chaos.faults.kinds import KINDS, PendingHeal
from chaos.planning import EXPIRES_AFTER_S
from chaos.record.ledger import PREFIX, TABLE_PREFIX
from common.poll import NotYet, poll
from provisioning.session import Session
from tests.support.live_lab import ROOT, wait_until_healthy
from tests.support.processes import list_children

pytestmark = pytest.mark.lab
# One drill for each kind of fault: by the hypervisor, by a script with a timer, on two machines, of a network card.
DRILLS = ("data-node-power", "kubelet-stopped", "data-node-partition", "announcer-network", "connector-power")
SHELL_DRILLS = ("kubelet-stopped", "data-node-partition")  # timers on the machines undo their faults
KILL_AFTER_MAX_S = 45.0  # the slowest of these drills has healed its fault by then
SHORT_RUNS = (1, 9)  # killed after 10 s, before the fault, and after 24 s, during the fault
FAULT_TIMEOUT_S = 90
OUTPUT_FILE = "output.txt"


@pytest.fixture(scope="module")
def target(lab_target: Session) -> Session:
    """The lab's target, healthy."""
    wait_until_healthy(lab_target)
    return lab_target


@pytest.mark.parametrize(
    "number", [pytest.param(number, marks=() if number in SHORT_RUNS else pytest.mark.faults) for number in range(30)]
)
def test_killed_drill_leaves_no_fault(number: int, target: Session, tmp_path: Path) -> None:
    name, kill_after_s = DRILLS[number % len(DRILLS)], random.Random(number).uniform(5.0, KILL_AFTER_MAX_S)
    pending: list[PendingHeal] = []
    healers: list[int] = []
    drill = start_drill(name, number, tmp_path)
    try:
        drill.wait(kill_after_s)
    except subprocess.TimeoutExpired:
        healers = list_healers(drill.pid)
        os.kill(drill.pid, signal.SIGKILL)
        drill.wait()
        pending = Journal(target.state.journal_file).list_pending()
    assert drill.returncode in (-signal.SIGKILL, 0, 1), (tmp_path / OUTPUT_FILE).read_text()
    wait_until_healthy(target)
    # The healer still has to delete the drill's data, for which it locks the target. Then it writes its report.
    poll("the healer's exit", lambda: not any(map(is_healer, healers)), timeout_s=HEAL_TIMEOUT_S)
    report = run_heal().stdout
    assert [heal for heal in pending if f"healed: {heal.fault} of " not in report] == [], report
    wait_for_recorders(tmp_path)


@pytest.mark.faults
@pytest.mark.parametrize("name", DRILLS)
def test_command_heals_after_drill_and_healer_are_killed(name: str, target: Session, tmp_path: Path) -> None:
    kill_drill_and_healer(start_drill(name, 1, tmp_path), target)
    assert Journal(target.state.journal_file).list_pending()
    result = run_heal()
    assert result.returncode == 0, result.stderr
    assert "healed: " in result.stdout
    wait_until_healthy(target)
    wait_for_recorders(tmp_path)


@pytest.mark.faults
@pytest.mark.parametrize("name", SHELL_DRILLS)
def test_timer_on_machine_undoes_fault_of_killed_drill(name: str, target: Session, tmp_path: Path) -> None:
    """Drill and healer are killed, and no other run starts."""
    kill_drill_and_healer(start_drill(name, 1, tmp_path), target)
    pending_heals = Journal(target.state.journal_file).list_pending()
    assert list_active_faults(target), "the fault was healed before drill and healer were killed"

    def has_expired() -> bool:
        if active_faults := list_active_faults(target):
            raise NotYet("; ".join(active_faults))
        return True

    timeout_s = CATALOGUE[name].hold_s + EXPIRES_AFTER_S + 30
    poll("the end of the fault", has_expired, timeout_s=timeout_s, interval_s=2)
    assert Journal(target.state.journal_file).list_pending() == pending_heals, "another process healed the fault"
    assert run_heal().returncode == 0
    wait_until_healthy(target)
    wait_for_recorders(tmp_path)


def start_drill(name: str, seed: int, folder: Path) -> "subprocess.Popen[bytes]":
    """Start a drill as a process that writes its output to `folder`."""
    options = ["--chaos", "lab", "--seed", str(seed), "--out", str(folder)]
    command = [sys.executable, "-m", "chaos", "run", name, *options]
    with (folder / OUTPUT_FILE).open("w") as output:
        return subprocess.Popen(command, cwd=ROOT, stdout=output, stderr=output)


def kill_drill_and_healer(drill: "subprocess.Popen[bytes]", target: Session) -> None:
    """Wait for an active fault, then kill the healer and the drill.

    The healer must be killed first: it undoes the faults when its drill dies.
    """

    def has_fault() -> bool:
        assert drill.poll() is None, "the drill exited before it injected a fault"
        return bool(list_active_faults(target))

    try:
        poll("an active fault", has_fault, timeout_s=FAULT_TIMEOUT_S, interval_s=0.5)
        healers = list_healers(drill.pid)
        assert len(healers) == 1, f"expected one healer, found {healers}"
        os.kill(healers[0], signal.SIGKILL)
    finally:
        drill.kill()
        drill.wait()


def list_healers(drill_pid: int) -> list[int]:
    return [pid for pid in list_children(drill_pid) if is_healer(pid)]


def is_healer(pid: int) -> bool:
    """Return False, too, for a healer that has exited."""
    try:
        return b"chaos.faults.healer" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return False


def list_active_faults(target: Session) -> list[str]:
    """Return the faults of the journal that are still active, as one line each."""
    by_id = {machine.vmid: machine for machine in target.environment.machines}
    pending_heals = Journal(target.state.journal_file).list_pending()
    return [
        description
        for pending in pending_heals
        if (description := KINDS[pending.fault].find_leftover(target, by_id[pending.vmid]))
    ]


def run_heal() -> "subprocess.CompletedProcess[str]":
    command = [sys.executable, "-m", "chaos", "heal"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False)


def wait_for_recorders(folder: Path) -> None:
    """Wait until no prober or workload writes results."""
    files = [*folder.rglob("probes.jsonl"), *folder.rglob("writes.jsonl")]
    sizes = dict.fromkeys(files, -1)

    def is_unchanged() -> bool:
        before = dict(sizes)
        sizes.update({file: file.stat().st_size for file in files})
        return before == sizes

    poll("the end of probes and workload", is_unchanged, timeout_s=30, interval_s=2)


def count_drill_data(target: Session) -> dict[str, int]:
    schema = target.environment.wordpress.database
    return {
        "tables": len(target.database.query(f"SHOW TABLES FROM {schema} LIKE '{TABLE_PREFIX}%'")),
        "posts": len(target.database.query(f"SELECT ID FROM {schema}.wp_posts WHERE post_title LIKE '{PREFIX}%'")),
    }


@pytest.mark.faults
def test_next_drill_deletes_data_of_killed_drills(target: Session, tmp_path: Path) -> None:
    """A drill undoes their faults and deletes their data before it starts."""
    kill_drill_and_healer(start_drill("connector-power", 1, tmp_path), target)
    wait_for_recorders(tmp_path)
    assert 0 not in count_drill_data(target).values()
    command = [sys.executable, "-m", "chaos", "run", "replica-deleted", "--chaos", "lab", "--seed", "1"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode in (0, 1), result.stderr
    assert not Journal(target.state.journal_file).list_pending()
    assert count_drill_data(target) == {"tables": 0, "posts": 0}
