"""Faults and their journal: each fault can be undone, and the next run undoes those of a killed run."""

import os
import re
import subprocess
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from unittest.mock import Mock

import pytest

from chaos.budgets import BudgetContext
from chaos.drills import DRILLS, Drill
from chaos.faults import scripts
from chaos.faults.journal import HealFailed, Journal
from chaos.faults.kinds import KINDS, FaultTarget, HypervisorFault, PendingHeal, ShellFault
from chaos.faults.selection import TargetUnavailable
from chaos.limits import build_time_limit, outlast_takeovers
from chaos.planning import count_machines_down, list_targets, select_targets
from clients.ssh import CommandResult
from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from environments.model import Machine
from environments.placement import place_machines
from environments.roles import Role
from health.built import TargetState
from health.roles import RoleSnapshot
from provisioning.session import Session
from results.timers import Budget, Timers, longest
from tests.support import powers

ENVIRONMENT = load_environment(find_environment("lab"))
MACHINES = ENVIRONMENT.machines
WORKERS = ("srvk8s-worker01", "srvk8s-worker02", "srvk8s-worker03")
FACTS = RoleSnapshot(
    MACHINES,
    endpoint=ENVIRONMENT.kubernetes.control_plane_endpoint,
    announcer="srvk8s-worker02",
    arbitrator="srvdbm-mgm01",
    etcd_leader="srvk8s-master01",
    replicas=dict.fromkeys(WORKERS, 1),
)


def create_target(**parts: object) -> TargetState:
    """Return the lab's target with these fake attributes of its session."""
    target = TargetState(cast(Session, SimpleNamespace(**{"environment": ENVIRONMENT, **parts})))
    if "ndb" in parts:
        vars(target)["ndb"] = parts["ndb"]  # in place of the client that it would create
    return target


class Powers(powers.Powers):
    """A fake hypervisor with power states and one network card for each machine."""

    description = ENVIRONMENT.hypervisor

    def __init__(self) -> None:
        super().__init__({machine.vmid: "running" for machine in MACHINES})
        self.pending_states: dict[int, str] = {}  # the states that running tasks will cause
        self.network_cards = {vmid: f"virtio=BC:24:11:00:00:{vmid % 100:02},bridge=vmbr1" for vmid in self.states}

    def vms(self):
        return {}  # so none can have a mark

    def time_s(self):
        return 0

    def wait_for_power_tasks(self, vmid: int) -> None:
        self.states[vmid] = self.pending_states.pop(vmid, self.states[vmid])

    def stop(self, vmid: int) -> None:
        self.states[vmid] = "stopped"

    def shutdown(self, vmid: int, *, force: bool) -> None:
        assert force, "a guest that powers off later would stay off"
        self.stop(vmid)

    def suspend(self, vmid: int) -> None:
        self.states[vmid] = "paused"

    def reboot(self, vmid: int) -> None:
        assert self.states[vmid] == "running"

    def config(self, vmid: int) -> dict[str, str]:
        return {"net0": self.network_cards[vmid]}

    def call(self, method: str, path: str, net0: str) -> None:
        assert method == "put"
        self.network_cards[int(path.split("/")[1])] = net0


class RecordingShell:
    """A fake shell that records commands; they fail on `unreachable` machines."""

    def __init__(self) -> None:
        self.commands: list[tuple[str, str, str]] = []
        self.unreachable: set[str] = set()
        self.outputs: dict[str, str] = {}

    def check(self, machine: Machine, script: str, *, stdin: str = "", timeout_s: float = 0) -> str:
        if machine.name in self.unreachable:
            raise ActionFailed("no connection", machine=machine.name)
        self.commands.append((machine.name, script, stdin))
        return ""

    def run(self, machine: Machine, script: str, *, timeout_s: float = 0) -> CommandResult:
        return CommandResult(0, self.outputs.get(machine.name, ""), "")


class Fakes:
    """A session with a fake hypervisor and a fake shell."""

    def __init__(self) -> None:
        self.powers, self.shell = Powers(), RecordingShell()
        fake = SimpleNamespace(environment=ENVIRONMENT, hypervisor=self.powers, shell=self.shell)
        self.session = cast(Session, fake)


@pytest.fixture
def fakes() -> Fakes:
    return Fakes()


@pytest.mark.parametrize("name", [name for name, kind in KINDS.items() if isinstance(kind, HypervisorFault)])
def test_hypervisor_fault_can_be_undone_twice(name: str, fakes: Fakes) -> None:
    kind, machine = KINDS[name], MACHINES[0]
    before = dict(fakes.powers.network_cards)
    kind.inject(fakes.session, FaultTarget(machine))
    assert name == "reboot" or fakes.powers.states[machine.vmid] != "running" or fakes.powers.network_cards != before
    assert name == "reboot" or kind.find_leftover(fakes.session, machine)
    kind.heal(fakes.session, machine)
    kind.heal(fakes.session, machine)
    assert kind.find_leftover(fakes.session, machine) == ""
    assert set(fakes.powers.states.values()) == {"running"}
    assert fakes.powers.network_cards == before


def test_machine_that_hung_sets_its_clock(fakes: Fakes) -> None:
    """QEMU stops the clock of a paused VM (hw/i386/kvm/clock.c), and Proxmox VE does not set it afterwards."""
    KINDS["hang"].inject(fakes.session, FaultTarget(MACHINES[0]))
    KINDS["hang"].heal(fakes.session, MACHINES[0])
    assert [(name, "restart systemd-timesyncd" in script) for name, script, _ in fakes.shell.commands] == [
        (MACHINES[0].name, True)
    ]


@pytest.mark.parametrize("name", [name for name, kind in KINDS.items() if isinstance(kind, ShellFault)])
def test_shell_fault_sets_heal_timer_and_has_valid_scripts(name: str, fakes: Fakes) -> None:
    kind, (machine, peer) = KINDS[name], MACHINES[:2]
    kind.inject(fakes.session, FaultTarget(machine, (peer,), 42))
    kind.heal(fakes.session, machine)
    (_, inject_command, heal_script), *_ = fakes.shell.commands
    assert inject_command.index("cat >") < inject_command.index("--on-active=42s") < inject_command.rindex(";")
    _, heal_command, _ = fakes.shell.commands[-1]
    assert heal_script in heal_command
    # Before it undoes a fault, the healer waits for scripts of a killed process.
    assert inject_command.startswith(scripts.run_exclusively(""))
    assert heal_command.startswith(scripts.run_exclusively(""))
    assert isinstance(kind, ShellFault)
    for script in (inject_command, heal_script, heal_command, kind.precheck, kind.leftover_check):
        subprocess.run(["sh", "-n", "-c", script], check=True)


def test_partition_blocks_packets_in_both_directions(fakes: Fakes) -> None:
    first, second = MACHINES[:2]
    KINDS["partition"].inject(fakes.session, FaultTarget(first, (second,)))
    blocked_addresses = {
        name: re.findall(r"ether saddr \{ (\S+) \}", script) for name, script, _ in fakes.shell.commands
    }
    assert blocked_addresses == {
        first.name: [fakes.powers.network_cards[second.vmid][7:24].lower()],
        second.name: [fakes.powers.network_cards[first.vmid][7:24].lower()],
    }
    assert KINDS["partition"].affected_machines(FaultTarget(first, (second,))) == (first, second)
    assert KINDS["one-way partition"].affected_machines(FaultTarget(first, (second,))) == (first,)


def test_next_run_undoes_faults_of_killed_drill(tmp_path: Path, fakes: Fakes) -> None:
    """The journal is written first: if the drill was killed before the fault, there is nothing to undo and no error."""
    journal = Journal(tmp_path / "broken.json")
    journal.add([PendingHeal("power cut", machine.vmid) for machine in MACHINES[:2]])
    journal.add([PendingHeal("hang", MACHINES[2].vmid)])
    fakes.powers.stop(MACHINES[0].vmid)
    fakes.powers.suspend(MACHINES[2].vmid)
    fakes.powers.stop(MACHINES[5].vmid)
    healed = Journal(tmp_path / "broken.json").heal(fakes.session)
    assert len(healed) == 3
    assert [state for state in fakes.powers.states.values() if state != "running"] == ["stopped"]
    assert Journal(tmp_path / "broken.json").heal(fakes.session) == []


def test_journal_and_its_folder_are_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A file's name is stored in its folder: without this sync, a power failure of the runner may lose the entry."""
    journal, synced = Journal(tmp_path / "broken.json"), list[tuple[str, int]]()

    def sync(descriptor: int) -> None:
        synced.append((os.readlink(f"/proc/self/fd/{descriptor}"), len(journal.list_pending())))

    monkeypatch.setattr(os, "fsync", sync)
    journal.add([PendingHeal("power cut", MACHINES[0].vmid)])
    assert synced == [(str(tmp_path / ".broken.json.new"), 0), (str(tmp_path), 1)]


def test_heal_waits_for_running_power_task(tmp_path: Path, fakes: Fakes) -> None:
    """A drill was killed after it requested a power cut: the machine still runs, but will be off soon."""
    journal, machine = Journal(tmp_path / "broken.json"), MACHINES[0]
    journal.add([PendingHeal("power cut", machine.vmid)])
    fakes.powers.pending_states = {machine.vmid: "stopped"}
    journal.heal(fakes.session)
    assert (fakes.powers.states[machine.vmid], fakes.powers.pending_states) == ("running", {})


def test_pending_heal_of_undeclared_machine_is_reported_and_kept(tmp_path: Path, fakes: Fakes) -> None:
    journal = Journal(tmp_path / "broken.json")
    journal.add([PendingHeal("power cut", 9999), PendingHeal("power cut", MACHINES[0].vmid)])
    fakes.powers.stop(MACHINES[0].vmid)
    with pytest.raises(HealFailed, match=r"(?s)power cut of VM 9999 is NOT undone: .*manual fix"):
        journal.heal(fakes.session)
    assert journal.list_pending() == [PendingHeal("power cut", 9999)]
    assert fakes.powers.states[MACHINES[0].vmid] == "running"


def test_heal_of_one_fault_keeps_other_in_journal(tmp_path: Path, fakes: Fakes) -> None:
    journal = Journal(tmp_path / "broken.json")
    first, second = PendingHeal("power cut", MACHINES[0].vmid), PendingHeal("power cut", MACHINES[1].vmid)
    journal.add([first])
    journal.add([second])
    fakes.powers.stop(MACHINES[0].vmid)
    fakes.powers.stop(MACHINES[1].vmid)
    journal.heal(fakes.session, [first])
    assert journal.list_pending() == [second]
    assert fakes.powers.states[MACHINES[1].vmid] == "stopped"


def test_failed_heal_is_reported_with_manual_fix_and_kept(tmp_path: Path, fakes: Fakes) -> None:
    journal = Journal(tmp_path / "broken.json")
    pending_heals = [PendingHeal("kubelet stopped", MACHINES[0].vmid), PendingHeal("kubelet stopped", MACHINES[1].vmid)]
    journal.add(pending_heals)
    fakes.shell.unreachable = {MACHINES[0].name}
    message = f"kubelet stopped of {MACHINES[0].name} is NOT undone: no connection\n  manual fix: on {MACHINES[0].name}"
    with pytest.raises(HealFailed, match=re.escape(message)):
        journal.heal(fakes.session)
    assert journal.list_pending() == pending_heals[:1]


@pytest.mark.parametrize("fault", ["kubelet stopped", "power cut"])
def test_heal_without_effect_is_reported_and_kept(
    fault: str, tmp_path: Path, fakes: Fakes, monkeypatch: pytest.MonkeyPatch
) -> None:
    journal, machine = Journal(tmp_path / "broken.json"), MACHINES[0]
    pending_heals = [PendingHeal(fault, machine.vmid)]
    journal.add(pending_heals)
    fakes.shell.outputs[machine.name] = "kubelet is inactive\n"
    fakes.powers.stop(machine.vmid)
    monkeypatch.setattr(type(KINDS[fault]), "heal", lambda *_: None)
    with pytest.raises(
        HealFailed, match=rf"{fault} of {machine.name} is NOT undone: (kubelet is inactive|it is stopped)"
    ):
        journal.heal(fakes.session)
    assert journal.list_pending() == pending_heals


def test_heal_that_stays_in_unwritable_journal_is_reported(
    tmp_path: Path, fakes: Fakes, monkeypatch: pytest.MonkeyPatch
) -> None:
    journal = Journal(tmp_path / "broken.json")
    journal.add([PendingHeal("power cut", MACHINES[0].vmid)])
    monkeypatch.setattr(Journal, "_write", Mock(side_effect=OSError(28, "No space left on device")))
    with pytest.raises(HealFailed, match=r"broken.json: No space left on device; the journal still lists"):
        journal.heal(fakes.session)


def create_programs(folder: Path, **programs: str) -> dict[str, str]:
    """Write shell scripts with these names, and return an environment whose PATH finds them first."""
    for name, script in programs.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o755)
    return {"PATH": f"{folder}:/usr/bin:/bin"}


@pytest.mark.parametrize(
    ("script", "systemctl", "output"),
    [
        (scripts.stop_unit("kubelet").leftover_check, "echo active", ""),
        (scripts.stop_unit("kubelet").leftover_check, "echo activating; exit 3", ""),
        (
            scripts.stop_unit("kubelet").leftover_check,
            "test $1 = cat || { echo inactive; exit 3; }",
            "kubelet is inactive\n",
        ),
        (scripts.check_timer("x"), "exit 3", ""),
        (scripts.check_timer("x"), "test $3 = haproof-x.timer", "the timer that heals it is still set\n"),
        (scripts.BUSY_PROCESSORS.leftover_check, "exit 0", "its processors are still busy\n"),
        (scripts.BUSY_PROCESSORS.leftover_check, "exit 3", ""),
    ],
)
def test_fault_leftovers_are_reported(tmp_path: Path, script: str, systemctl: str, output: str) -> None:
    env = create_programs(tmp_path, systemctl=systemctl)
    result = subprocess.run(["sh", "-c", script], env=env, capture_output=True, text=True, check=False)
    assert result.stdout == output


@pytest.mark.parametrize(
    ("systemctl", "reason"),
    [
        ("test $1 = cat || echo 812", ""),
        ("test $1 = cat || echo 0", "nfs-server has no main process to kill"),
        ("exit 1", "it has no unit nfs-server nfs-ganesha"),
    ],
)
def test_kernel_nfs_server_cannot_be_killed(tmp_path: Path, systemctl: str, reason: str) -> None:
    kind, env = KINDS["NFS server killed"], create_programs(tmp_path, systemctl=systemctl)
    assert isinstance(kind, ShellFault)
    result = subprocess.run(["sh", "-c", kind.precheck], env=env, capture_output=True, text=True, check=False)
    assert result.stdout.partition(";")[0].strip() == reason


@pytest.mark.parametrize(("nft", "output"), [("exit 1", ""), ("exit 0", "packets are still dropped\n")])
def test_remaining_packet_filter_is_reported(tmp_path: Path, nft: str, output: str) -> None:
    env = create_programs(tmp_path, nft=nft)
    result = subprocess.run(["sh", "-c", scripts.STILL_FILTERED], env=env, capture_output=True, text=True, check=False)
    assert result.stdout == output


def test_count_of_dropped_packets_outlasts_the_filter_and_a_second_repair(tmp_path: Path) -> None:
    rule = "numgen random mod 100 < 20 counter packets 41 bytes 1312 drop"
    env = create_programs(tmp_path, nft=f'echo "{rule}"')
    kind = KINDS["packet loss"]
    assert isinstance(kind, ShellFault)
    script = "\n".join([kind.heal_script, "nft() { false; }", kind.heal_script, scripts.READ_DROPPED])
    script = script.replace(scripts.STATE_DIRECTORY, str(tmp_path))
    result = subprocess.run(["sh", "-ec", script], env=env, capture_output=True, text=True, check=True)
    assert result.stdout.splitlines()[-1] == "41"


@pytest.mark.parametrize("check", [scripts.BUSY_PROCESSORS.precheck, scripts.FULL_MEMORY.precheck])
@pytest.mark.parametrize(("detect_virt_exit", "grep_exit", "unsuitable"), [(1, 0, False), (0, 0, False), (0, 1, True)])
def test_container_without_own_limit_is_unsuitable(
    tmp_path: Path, check: str, detect_virt_exit: int, grep_exit: int, unsuitable: bool
) -> None:
    """Exit code 0 means yes. In the last case, the machine is a container whose limit is “max”: it has none."""
    env = create_programs(tmp_path, **{"systemd-detect-virt": f"exit {detect_virt_exit}", "grep": f"exit {grep_exit}"})
    result = subprocess.run(["sh", "-c", check], env=env, capture_output=True, text=True, check=False)
    assert ("so its host would be" in result.stdout) is unsuitable


@pytest.mark.parametrize("name", DRILLS)
def test_every_drill_has_valid_faults_targets_and_budgets(name: str) -> None:
    drill = DRILLS[name]
    for round_number in range(drill.rounds):
        plan = select_targets(drill, choose_roles(drill), seed=7, round_number=round_number)
        assert 0 <= count_machines_down(plan) <= len(MACHINES)
        machines = [machine for fault in plan for machine in fault.machines]
        assert all(
            budget.total_s >= 0 for budget in drill.budgets(BudgetContext(Timers(), FACTS, machines, 9)).values()
        )


def choose_roles(drill: Drill) -> RoleSnapshot:
    """Return a target on which the drill can run."""
    if drill.splits:
        cluster = load_environment(find_environment("cluster"))
        holders = {role: cluster.with_role(role)[0].name for role in (Role.CONTROL_PLANE, Role.NDB_SQL)}
        return replace(FACTS, machines=cluster.machines, holders=holders).placed(cluster, place_machines(cluster))
    return replace(FACTS, announcer=FACTS.endpoint) if drill.name == "endpoint-announcer-power" else FACTS


def compute_budgets(drill: Drill) -> Mapping[str, Budget]:
    """Return the drill's budgets for the environment's timers, with NDB's as the environment sets them."""
    timers = Timers(ndb_heartbeat_s=ENVIRONMENT.ndb.heartbeat_interval_ms / 1000)
    longest_budgets: dict[str, Budget] = {}
    for number in range(1 if drill.rounds else len(MACHINES)):
        targets = [
            machine for fault in select_targets(drill, choose_roles(drill), 7, number) for machine in fault.machines
        ]
        context = BudgetContext(timers, choose_roles(drill), targets, drill.hold_s)
        for service, budget in drill.compute_budgets(context).items():
            longest_budgets[service] = longest(longest_budgets.get(service, budget), budget)
    return longest_budgets


@pytest.mark.parametrize("ndb_heartbeat_s", [1.5, 5.0])
@pytest.mark.parametrize("name", [name for name, drill in DRILLS.items() if drill.rounds])
def test_failover_must_finish_before_heal(name: str, ndb_heartbeat_s: float) -> None:
    """Otherwise a target without failover would recover in time, too, and the drill could not fail."""
    roles = choose_roles(DRILLS[name])
    targets = list_targets([select_targets(DRILLS[name], roles, 7)])
    context = BudgetContext(Timers(ndb_heartbeat_s=ndb_heartbeat_s), roles, targets, DRILLS[name].hold_s)
    drill = outlast_takeovers(DRILLS[name], context)
    for service, budget in drill.compute_budgets(context).items():
        limit = build_time_limit(service, budget)
        # Pages and editors are judged by the requests that they send after the takeover.
        if limit.takeover and not limit.during_fault_s and not limit.pending_s:
            assert min(step.hold_s for step in drill.steps) > limit.down_max_s, f"{service}: {budget}"
    assert not drill.core or ndb_heartbeat_s == 5.0 or drill is DRILLS[name], "the lab's timers need no longer fault"


def test_partition_needs_second_machine() -> None:
    roles = replace(FACTS, machines=tuple(machine for machine in MACHINES if machine.name != "srvdbm02"))
    with pytest.raises(TargetUnavailable, match="no machine to cut it off from"):
        select_targets(DRILLS["data-node-partition"], roles, seed=1)


@pytest.mark.parametrize(("name", "down"), [("arbitrator-trap", 2), ("everything-off", 11), ("kubelet-stopped", 0)])
def test_machines_down_at_once_are_counted(name: str, down: int) -> None:
    assert count_machines_down(select_targets(DRILLS[name], FACTS, seed=1)) == down


@pytest.mark.parametrize(
    ("names", "seconds"),
    [(("srvk8s-worker01",), 47), (("srvk8s-worker02",), 47), (("srvdbm01",), 0), (("srvk8s-master01",), 0)],
)
def test_site_budget_depends_on_targets(names: tuple[str, ...], seconds: float) -> None:
    machines = [machine for machine in MACHINES if machine.name in names]
    assert BudgetContext(Timers(), FACTS, machines, 60).site_budget().total_s == pytest.approx(seconds)


@pytest.mark.parametrize(
    ("disk", "reason"),
    [
        ("ext4 /", ""),
        ("xfs /", ""),
        ("overlay /", "is on a disk of its host"),
        ("ext4 /var/lib/lab/disks/240/mnt", "is on a disk of its host"),
        ("", "cannot find the disk"),
    ],
)
def test_only_own_disk_of_machine_is_filled(tmp_path: Path, disk: str, reason: str) -> None:
    env = create_programs(tmp_path, findmnt=f"test -z '{disk}' || echo '{disk}'")
    script = scripts.check_local_disk("/mnt/shared")
    result = subprocess.run(["sh", "-c", script], env=env, capture_output=True, text=True, check=True)
    assert reason in result.stdout
    assert bool(result.stdout) == bool(reason)


def test_disk_is_filled_completely_and_freed(tmp_path: Path) -> None:
    """The disk's size is replaced by one that is small enough for this test."""
    env = create_programs(tmp_path, stat="case $* in *%f*) echo 12 ;; *) echo 4096 ;; esac", dd="")
    subprocess.run(["sh", "-ec", scripts.fill_disk(str(tmp_path)).inject], env=env, check=True)
    assert (tmp_path / scripts.FILLER).stat().st_size == 12 * 4096
    subprocess.run(["sh", "-ec", scripts.fill_disk(str(tmp_path)).heal], check=True)
    assert not (tmp_path / scripts.FILLER).exists()
