"""Plans a drill: which machines each round hits, and whether the environment permits that. Changes nothing."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, cycle, islice

from chaos.budgets import BudgetContext
from chaos.drills import DRILLS, Drill, FaultStep
from chaos.faults.kinds import FaultKind, FaultTarget, PendingHeal, get_kind
from chaos.faults.selection import HOST, TargetUnavailable, select_machines
from common.errors import CommandError
from common.verdict import NotTested
from environments.model import Environment, Machine
from environments.placement import place_machines, select_arbitrators
from environments.roles import Role
from environments.target import Target
from health.roles import RoleSnapshot
from provisioning.any_session import AnySession
from results.impact import MOMENTARY
from results.services import VISITORS
from results.timers import Timers

# Seconds after the planned end of a fault injected over SSH: if it is still there, a timer on the machine undoes it.
EXPIRES_AFTER_S = 60.0
INJECTION_S = 10.0  # by so much a hypervisor that stops many machines may prolong a fault
SPARING_FAULTS = ("/var/log full", "/var/log out of inodes", "hypervisor emptied")  # no member of NDB stops
REFUSED = "refused: "  # starts the reason why a drill that could do harm is not tested


class DrillNotStarted(CommandError):
    """A drill cannot start; the message says why, and what to change."""


@dataclass(frozen=True)
class PlannedFault:
    """A step of a drill, and the machines that it targets."""

    step: FaultStep
    kind: FaultKind
    targets: tuple[FaultTarget, ...]

    @property
    def affected_machines(self) -> tuple[Machine, ...]:
        """All machines that are changed: the targets, and those that they are cut off from."""
        affected = [machine for target in self.targets for machine in self.kind.affected_machines(target)]
        return tuple(dict.fromkeys((*self.machines, *affected)))

    @property
    def machines(self) -> tuple[Machine, ...]:
        """The targeted machines."""
        return tuple(target.machine for target in self.targets)

    @property
    def end_s(self) -> float:
        """Seconds from the start of its round until it is undone."""
        return self.step.after_s + self.step.hold_s

    @property
    def pending_heals(self) -> list[PendingHeal]:
        """What must be undone afterwards."""
        machines = self.kind.list_machines_to_heal(self.targets)
        return [PendingHeal(self.kind.name, m.vmid, self.kind.host, "" if m.vmid else m.name) for m in machines]

    @property
    def label(self) -> str:
        """What it hits, for messages."""
        names = ", ".join(machine.name for machine in self.machines)
        return f"{self.kind.host} ({names})" if self.kind.host else names


def select_targets(drill: Drill, roles: RoleSnapshot, seed: int, round_number: int = 0) -> tuple[PlannedFault, ...]:
    """Select the machines for each step of a drill; raises TargetUnavailable, NoSuchTarget and NoSuchFault."""
    faults = []
    for step in drill.steps:
        machines = select_machines(step.selector, roles, seed, step.count, round_number)
        kind = get_kind(step.fault)
        if kind.hits_host and (host := roles.host_of(machines[0])):
            kind, machines = kind.on(host), roles.hosts[host]
        peers = (
            tuple(m for m in select_machines(step.peers, roles, seed, -1) if m not in machines) if step.peers else ()
        )
        if step.peers and step.selector == HOST and not roles.hosts:
            raise TargetUnavailable("the target has one hypervisor")
        if step.peers and not peers:
            raise TargetUnavailable(
                f"{machines[0].name} is the only “{step.peers}”: there is no machine to cut it off from"
            )
        expires_s = step.hold_s + EXPIRES_AFTER_S
        faults.append(PlannedFault(step, kind, tuple(FaultTarget(machine, peers, expires_s) for machine in machines)))
    return tuple(faults)


def count_machines_down(faults: Sequence[PlannedFault]) -> int:
    """The largest number of machines that are down at the same time."""

    def count_at(at_s: float) -> int:
        return sum(len(f.targets) for f in faults if f.kind.takes_down and f.step.after_s <= at_s < f.end_s)

    return max((count_at(fault.step.after_s) for fault in faults), default=0)


def count_rounds(drill: Drill, roles: RoleSnapshot) -> int:
    """The number of rounds; a drill that declares 0 has one for each host, or else for each machine."""
    if drill.rounds:
        return drill.rounds
    return max(1, len(roles.hosts)) if drill.steps[0].selector == HOST else len(roles.machines)


def plan_rounds(session: AnySession, drill: Drill, roles: RoleSnapshot, seed: int) -> Sequence[Sequence[PlannedFault]]:
    """What each round of a drill does to which machines; raises NotTested if that is impossible or not permitted."""
    try:
        rounds = [select_targets(drill, roles, seed, number) for number in range(count_rounds(drill, roles))]
    except TargetUnavailable as error:
        raise NotTested(str(error)) from error
    for fault in chain.from_iterable(rounds):
        for machine in fault.machines[:1] if fault.kind.hits_host else fault.affected_machines:
            if reason := fault.kind.unsupported_reason(session, machine):
                raise NotTested(f"{fault.kind.name} of {fault.kind.host or machine.name}: {reason}")
    down, down_max = max(map(count_machines_down, rounds)), session.environment.chaos.machines_down_max
    if down > down_max:
        raise NotTested(
            f"it takes down {down} machines at once, and chaos.machines_down_max is {down_max}; that excludes "
            f"{', '.join(list_excluded_drills(down_max, roles))}. To permit them, raise it in the environment file"
        )
    return rounds


def list_excluded_drills(down_max: int, roles: RoleSnapshot) -> list[str]:
    """The drills that take down more than `down_max` machines at the same time."""
    names = []
    for drill in DRILLS.values():
        with suppress(TargetUnavailable):
            if count_machines_down(select_targets(drill, roles, 0)) > down_max:
                names.append(drill.name)
    return names


def describe_plan(environment: Target, rounds: Sequence[Sequence[PlannedFault]]) -> list[str]:
    """Which machines a drill will hit and for how long, one line each."""
    lines = [f"This drill breaks machines of {environment.name} on purpose:"]
    for number, faults in enumerate(rounds):
        for fault in faults:
            name, step = fault.kind.name, fault.step
            peers = dict.fromkeys(peer.name for target in fault.targets for peer in target.peers)
            lines.append(
                f"  {'then ' if number else ''}{name}: {fault.label}"
                + (f" from {', '.join(peers)}" if peers else "")
                + ("" if name.endswith(MOMENTARY) else f", for {step.hold_s:g} s")
                + (f", {step.after_s:g} s after the start" if step.after_s else "")
            )
    stop_s = environment.chaos.stop_after_s
    lines.append(f"It stops early when visitors have been without the site for {stop_s:g} s (chaos.stop_after_s).")
    return lines


def list_targets(rounds: Sequence[Sequence[PlannedFault]]) -> tuple[Machine, ...]:
    """The machines that any round hits, in the order of the rounds."""
    return tuple(dict.fromkeys(machine for fault in chain.from_iterable(rounds) for machine in fault.machines))


@dataclass(frozen=True)
class DrillGap:
    """Why a drill cannot show a result on an environment; `line` of its file changes that, or is empty if none does."""

    drill: str
    reason: str
    line: str = ""


def forecast_gaps(environment: Environment, drills: Collection[Drill] = ()) -> list[DrillGap]:
    """Those of `drills`, by default the core ones, that the file prevents if drills are allowed; needs no target."""
    gaps: dict[DrillGap, None] = {}  # an ordered set: several rounds may have the same gap
    for drill in drills or [drill for drill in DRILLS.values() if drill.core]:
        try:
            gaps |= dict.fromkeys(_list_gaps(environment, drill))
        except TargetUnavailable as error:
            gaps[DrillGap(drill.name, str(error))] = None
    return list(gaps)


def _list_gaps(environment: Environment, drill: Drill) -> Iterator[DrillGap]:
    """Raises TargetUnavailable."""
    roles, chaos = _assume_roles(environment), environment.chaos
    for step in drill.steps:
        if why := get_kind(step.fault).explain_absence(environment):
            raise TargetUnavailable(why)
    hits_host = any(get_kind(step.fault).hits_host for step in drill.steps)
    if hits_host and not roles.hosts:
        raise TargetUnavailable("the target has one hypervisor")
    for number in range(count_rounds(drill, roles) if hits_host else 1):
        faults = select_targets(drill, roles, 0, number)
        if (down := count_machines_down(faults)) > chaos.machines_down_max:
            reason = f"it takes down {down} machine{'s' * (down > 1)} at once"
            yield DrillGap(drill.name, reason, f"machines_down_max = {down}")
        for host in (fault.kind.host for fault in faults if fault.kind.host and fault.kind.takes_down):
            if not (environment.hypervisor.hosts[host].bmc or chaos.manual_power):
                yield DrillGap(drill.name, f"{host} has no bmc, so a person must pull its plug", "manual_power = true")
        budgets = drill.budgets(BudgetContext(Timers(), roles, list_targets([faults]), drill.hold_s))
        visitors = [budgets[service] for service in VISITORS if service in budgets]
        down_s = max((budget.during_fault_s for budget in visitors), default=0)
        reason = f"the site is down for the {down_s:g} s that its fault lasts"
        if hits_host and not roles.has_nas and any(machine in roles.managed for machine in list_targets([faults])):
            down_s = max(budget.total_s for budget in visitors)
            reason = f"the site may be down for {down_s:g} s, until Proxmox HA has restarted the file server"
        if down_s and down_s + INJECTION_S > chaos.stop_after_s:
            yield DrillGap(drill.name, reason, f"stop_after_s = {down_s + INJECTION_S:g}")


def estimate_fault_times_s(environment: Environment, drill: Drill) -> list[float]:
    """How long the faults of each round last at most, by default timers; needs no target. Raises TargetUnavailable."""
    roles, times_s = _assume_roles(environment), []
    for number in range(count_rounds(drill, roles)):
        targets = list_targets([select_targets(drill, roles, 0, number)])
        budgets = drill.budgets(BudgetContext(Timers(), roles, targets, drill.hold_s)).values()
        times_s.append(max([drill.hold_s, *(one.total_s for one in budgets if one.takeover and not one.pending_s)]))
    return times_s


def stops_database(environment: Environment, faults: Sequence[PlannedFault]) -> bool:
    """Whether NDB may have to restart from its disks after these faults.

    Some faults bring that about in every design. Others do if one host or machine has too much of the database.
    """
    lost = {machine for fault in faults if fault.kind.name not in SPARING_FAULTS for machine in fault.machines}
    data_nodes = lost.intersection(environment.with_role(Role.NDB_DATA))
    return (
        any(fault.step.may_lose_data for fault in faults)
        or len(data_nodes) >= environment.ndb.replicas
        or bool(data_nodes and lost.intersection(select_arbitrators(environment)))
    )


def may_stop_database(environment: Environment, drill: Drill) -> bool:
    """Whether any round of a drill `stops_database`; needs no target. Raises TargetUnavailable."""
    roles = _assume_roles(environment)
    rounds = (select_targets(drill, roles, 0, number) for number in range(count_rounds(drill, roles)))
    return any(stops_database(environment, faults) for faults in rounds)


def _assume_roles(environment: Environment) -> RoleSnapshot:
    """The roles of a healthy target on which the first machine of each role has that role's virtual address."""
    first = environment.first_control_plane.name
    workers = [machine.name for machine in environment.with_role(Role.WORKER)]
    return RoleSnapshot(
        environment.machines,
        endpoint=first,
        holders={role: environment.with_role(role)[0].name for role in environment.virtual_addresses},
        announcer=first,
        arbitrator=environment.with_role(Role.NDB_MANAGEMENT)[0].name,
        etcd_leader=first,
        replicas=Counter(islice(cycle(workers), environment.wordpress.replicas)),
        caches=environment.cache_machines,
        has_nas=environment.nfs.server is not None,
    ).placed(environment, place_machines(environment))
