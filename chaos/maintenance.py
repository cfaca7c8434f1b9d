"""Upgrades and updates as drills: a build does the work while visitors and editors use the site.

Each step on a machine is a round of the record. These drills are not in DRILLS, because they change the target for
good: they run only by their names.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from chaos.drills import DRILLS, Drill, FaultStep
from chaos.faults.kinds import FaultKind, FaultTarget
from chaos.injector import record_fault
from chaos.planning import DrillNotStarted, PlannedFault
from chaos.record.history import EventWriter
from chaos.runner import DrillRun, TargetFailed
from environments.model import Machine
from health.roles import RoleSnapshot
from provisioning.action import Action, BuildFailed, Interruption
from provisioning.actions.rolling import UNWATCHED, Watch, restart_order
from provisioning.actions.system_updates import MachinesUpdated
from provisioning.actions.upgrade import KubernetesUpgraded
from provisioning.bringup import create_actions
from provisioning.build import run_actions
from provisioning.consent import PlanCollector
from provisioning.session import Session
from results.names import RESTART
from results.services import DATA, VISITORS, WRITES
from results.timers import NO_OUTAGE, Timers

SHUTDOWN_S = 30.0  # the fault that limits are computed for; a control-plane node can take 90 s to stop
UPGRADE = Drill(
    "upgrade",
    "Kubernetes is upgraded to the version in the file",
    (FaultStep("upgrade", "machine", 0),),
    lambda _: dict.fromkeys((*VISITORS, *DATA, *WRITES), NO_OUTAGE),
    rounds=0,
    limits_api=False,
)
# A restart may cost no more than a power cut of the same machine that lasts as long as its shutdown.
UPDATE = replace(
    DRILLS["each-machine"],
    name="update",
    description="each machine gets its updates, and restarts",
    steps=(FaultStep(RESTART, "machine", SHUTDOWN_S),),
)
MAINTENANCE = {drill.name: drill for drill in (UPGRADE, UPDATE)}
NOTHING_TO_DO = {
    KubernetesUpgraded.name: "all nodes have the version of Kubernetes in the file",
    MachinesUpdated.name: "no machine has updates",
}


def split_build(session: Session, drill: Drill, watch: Watch = UNWATCHED) -> tuple[list[Action], list[Action]]:
    """The actions of a build before the drill's work, and those from it on."""
    is_update = drill.name == UPDATE.name
    actions = create_actions(session.environment, session.state, update=is_update, watch=watch)
    at = [action.name for action in actions].index((MachinesUpdated if is_update else KubernetesUpgraded).name)
    return actions[:at], actions[at:]


def prepare_maintenance(session: Session, before: Sequence[Action], work: Action, *, plan: bool = False) -> list[str]:
    """Run the actions `before` the drill's `work`, or only `plan` them; returns what the work will change.

    Raises DrillNotStarted if there is no work, or if another step would interrupt visitors.
    """

    def refuse_interruptions(pending: Sequence[str]) -> None:
        if steps := [line for line in pending if isinstance(line, Interruption)]:
            raise DrillNotStarted(f"the file has another edit, which needs a build of its own: {steps[0]}")

    try:
        run_actions(before, PlanCollector([]), plan=plan, check=refuse_interruptions)
        steps = run_actions([work], PlanCollector([]), plan=True).changes[work.name]
    except BuildFailed as error:
        raise DrillNotStarted(str(error)) from error
    if not steps:
        raise DrillNotStarted(f"{NOTHING_TO_DO[work.name]}, so there is nothing to measure")
    return [f"This drill changes {session.environment.name} for good:", *(f"  {step}" for step in steps)]


def plan_maintenance(session: Session, drill: Drill) -> list[str]:
    """What the drill would change, a line each; raises DrillNotStarted."""
    before, work = split_build(session, drill)
    return prepare_maintenance(session, before, work[0], plan=True)


def plan_step(name: str, machine: Machine, hold_s: float = 0.0) -> PlannedFault:
    """A step on a machine as a fault, for the record and the time limits; it has nothing to undo."""
    return PlannedFault(FaultStep(name, machine.name, hold_s), FaultKind(name), (FaultTarget(machine),))


@dataclass
class RecordedSteps(Watch):
    """Writes each step into a drill's record. The fields with a default are set when the record begins.

    `await_recovery` ends a round. `check_guards` raises DrillStopped if no further step may start.
    """

    say: Callable[[str], None]
    event_writer: EventWriter | None = None
    await_recovery: Callable[[], None] = lambda: None
    check_guards: Callable[[], None] = lambda: None

    @contextmanager
    def during(self, step: str, machine: Machine) -> Iterator[None]:
        """A step that fails stays in the record as a fault that was never undone."""
        assert self.event_writer, "no action before the drill's work has steps"
        self.check_guards()
        fault = plan_step(step, machine)
        self.say(f"{step}: {machine.name}")
        record_fault(self.event_writer, fault, "inject")
        record_fault(self.event_writer, fault, "injected")
        yield
        record_fault(self.event_writer, fault, "heal")
        record_fault(self.event_writer, fault, "healed")

    def settle(self) -> None:
        """Raises TargetFailed and DrillStopped, which stop the build before the next machine."""
        self.await_recovery()


@dataclass
class MaintenanceRun(DrillRun):
    """Runs one of MAINTENANCE. If it stops early, the next run or build goes on with the work."""

    _lines: Sequence[str] = field(default=(), init=False)
    _work: Sequence[Action] = field(default=(), init=False)
    _watch: RecordedSteps = field(init=False)
    _working_since_s: float | None = field(default=None, init=False)

    def explain_repetition(self) -> str:
        """Its work is done after one attempt."""
        return ""

    def _prepare_target(self) -> tuple[RoleSnapshot, Timers]:
        """The rest of the build comes before the probes. It also finishes what a run that was killed has left."""
        self._watch = RecordedSteps(self.say)
        before, self._work = split_build(self.session, self.drill, self._watch)
        self._lines = prepare_maintenance(self.session, before, self._work[0])
        return super()._prepare_target()

    def _plan(self, roles: RoleSnapshot, timers: Timers) -> Sequence[Sequence[PlannedFault]]:
        (step,) = self.drill.steps
        return [[plan_step(step.fault, machine, step.hold_s)] for machine in sorted(roles.machines, key=restart_order)]

    def _describe(self, rounds: Sequence[Sequence[PlannedFault]]) -> Sequence[str]:
        return self._lines

    def _get_faulty_since_s(self) -> float | None:
        """All of the work counts: `chaos.stop_after_s` ends it before the next step."""
        return self._working_since_s

    def _run_rounds(self, rounds: Sequence[Sequence[PlannedFault]]) -> None:
        self._working_since_s = self._record.start_phase("fault", self._traffic.steady_until_s)

        def settle() -> None:
            self._await_recovery()
            self._record.start_phase("fault", self._traffic.steady_until_s)

        self._watch.event_writer, self._watch.await_recovery = self._record.events, settle
        self._watch.check_guards = self._monitor.wait
        try:
            run_actions(self._work, PlanCollector([]))
        except BuildFailed as error:
            raise TargetFailed(str(error)) from error
        self._traffic.steady_until_s = None  # the rest of the build came after the last round
