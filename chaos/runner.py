"""Runs a drill: wait for a steady target, inject faults under load, undo them, wait for recovery; record everything."""

import gc
import shlex
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Generic, Protocol, TypeVar

from kubernetes.client.exceptions import ApiException

from chaos.backups import explain_running_backup
from chaos.budgets import BudgetContext
from chaos.drills import Drill
from chaos.evaluation.drill import evaluate_record
from chaos.evaluation.effect import SILENCING_FAULTS
from chaos.evaluation.injected import label_fault
from chaos.evaluation.outages import explain_unsteady, group_by_service
from chaos.evaluation.pressure import is_target_local
from chaos.evaluation.recovery import compute_slow_s, list_unrecovered
from chaos.faults.journal import HealFailed, Journal
from chaos.faults.kinds import FilterFault
from chaos.faults.marks import heal_marked, leave_mark, read_drains, read_marks
from chaos.limits import (
    compute_time_limits,
    outlast_takeovers,
    read_promised_limits,
)
from chaos.monitor import DrillStopped, SafetyMonitor, WallClock
from chaos.placement import spread_replicas
from chaos.planning import (
    REFUSED,
    DrillNotStarted,
    PlannedFault,
    describe_plan,
    list_targets,
    plan_rounds,
    select_targets,
    stops_database,
)
from chaos.progress import follow_record
from chaos.record.help import FRESH_PORTS, HELP, record_later_help
from chaos.record.history import (
    CLOUDFLARE,
    DROPPED,
    EMULATED,
    FILE,
    FIRST_ATTEMPT,
    RATES,
    Aborted,
    DrillHeader,
    Event,
    EventWriter,
    FaultEvent,
    FaultEventStep,
    History,
    HistoryError,
    Phase,
    Pressure,
    ProbeResult,
    StateChange,
    StoredItem,
    WriteResult,
)
from chaos.record.ledger import DrillData, delete_leftovers
from chaos.record.logs import Events, save_logs
from chaos.record.probe import ProbePlan
from chaos.record.rates import Rates, choose_rates
from chaos.record.recorder import RecorderProcess, start_recorder
from chaos.record.scenario import SCENARIO
from chaos.record.services import (
    CONFIG_MAP,
    CONFIG_MAPS,
    describe_config_map,
    plan_probes,
    plan_writes,
    plan_writes_at_sql_nodes,
)
from chaos.record.shoppers import Shoppers
from chaos.record.tail import Tail
from chaos.record.workload import WritePlan
from clients.kubernetes import REQUEST_TIMEOUT_S
from common.command import spell
from common.exits import note_start
from common.interrupts import noticing_interrupts
from common.poll import DeadlineExceeded, NotYet, poll
from common.statusline import LINE
from common.verdict import NotTested, Verdict
from environments.model import Machine
from environments.roles import Role
from existing.cluster.session import AnySession
from health.built import UNREACHABLE_ERRORS, HealthUnknown, StateReader, TargetState, list_items
from health.part_state import NO_RESPONSE
from health.roles import RoleSnapshot
from provisioning.actions.site import create_private_route
from provisioning.session import Session
from results.names import WATCHED, name_service
from results.timers import EDITOR_TIMEOUT_S, NO_OUTAGE, TIMERS, Budget, Timers, after_host_boot, full_recovery
from results.tolerances import STEADY_S

STEADY_TIMEOUT_S = 180.0
STEADY_CHECK_INTERVAL_S = 0.5
WRITTEN_WITHIN_S = 0.2  # a result is in its file by then, on a busy machine too
AFTERWARDS_S = STEADY_S  # so long without a failure ends a round
AFTERWARDS_MAX_S = 1.5 * EDITOR_TIMEOUT_S  # a write that hangs may time out first; then the next one must succeed
HEALTHY_TIMEOUT_S, CHECK_INTERVAL_S = 60.0, 2.0
RECENT_S = 45.0  # no check of a running drill looks at older results, except at failures
FIRST_RESULTS_TIMEOUT_S = 120.0
Observer = Callable[[Sequence[Machine]], None]


def build_command(*words: str, env: str, chaos: str, seed: int) -> str:
    """The command line that repeats a run with the same seed."""
    return spell(shlex.join(["haproof", "chaos", *words, "--env", env, "--chaos", chaos, "--seed", str(seed)]))


class TargetFailed(Exception):
    """A drill stops early because the target failed; the message is the drill's result."""


class WrittenData(Protocol):
    """What a drill writes to the site."""

    def read(self) -> list[StoredItem]:
        """What exists now."""

    def delete(self) -> None:
        """Delete all of it."""


Data = TypeVar("Data", bound=WrittenData)


def plan_drill(
    session: Session, drill: Drill, roles: RoleSnapshot, timers: Timers, seed: int
) -> tuple[Drill, Sequence[Sequence[PlannedFault]]]:
    """The drill as it runs on this target, and the faults of each round; raises NotTested."""
    rounds = plan_rounds(session, drill, roles, seed)
    if not drill.rounds:  # one machine or host after another, each for longer than its takeover
        contexts = (BudgetContext(timers, roles, list_targets([faults]), drill.hold_s) for faults in rounds)
        drills = (outlast_takeovers(drill, context) for context in contexts)
        return drill, [select_targets(longer, roles, seed, number) for number, longer in enumerate(drills)]
    longer = outlast_takeovers(drill, BudgetContext(timers, roles, list_targets(rounds), drill.hold_s))
    return (drill, rounds) if longer is drill else (longer, plan_rounds(session, longer, roles, seed))


def _explain_stop(error: BaseException) -> str:
    if isinstance(error, KeyboardInterrupt):
        return "it was interrupted"
    is_expected = isinstance(error, TargetFailed | DrillStopped | DeadlineExceeded)
    return str(error) if is_expected else f"{type(error).__name__}: {error}"


def _compute_recovery(timers: Timers, rounds: Sequence[Sequence[PlannedFault]]) -> Budget:
    """How long the target may take to be healthy after a round."""
    boots_host = any(fault.kind.hits_host and fault.kind.takes_down for faults in rounds for fault in faults)
    return after_host_boot(timers, full_recovery(timers)) if boots_host else full_recovery(timers)


@dataclass
class DrillEngine(ABC, Generic[Data]):
    """One run of a drill against a target; `healer` is the process that undoes faults if this one dies.

    `clock_s` is the wall clock. `observe` is called with the machines of each fault as soon as it is injected, and must
    return before the fault is due to end. `interrupted` says afterwards that Ctrl-C was pressed: no other drill should
    start. `healthy_timeout_s` lengthens the wait for a healthy target.
    """

    session: AnySession
    healer: "subprocess.Popen[str]"
    drill: Drill
    seed: int
    folder: Path
    command: str
    say: Callable[[str], None]
    clock_s: Callable[[], float] = time.time
    observe: Observer | None = None
    healthy_timeout_s: float = 0.0
    interrupted: bool = field(default=False, init=False)
    _target: StateReader = field(init=False)
    _monitor: SafetyMonitor = field(init=False)
    _first_fault_at_s: float = field(default=0.0, init=False)
    _steady_until_s: float | None = field(default=None, init=False)
    _slow_s: Mapping[str, float] = field(default_factory=dict, init=False)
    _shoppers: Shoppers | None = field(default=None, init=False)
    _silencing: list[PlannedFault] = field(default_factory=list, init=False)
    _unhealed: list[PlannedFault] = field(default_factory=list, init=False)
    _has_aborted: bool = field(default=False, init=False)
    _healing: bool = field(default=False, init=False)
    _recovery: Budget = field(default=NO_OUTAGE, init=False)
    _local_doubt: str = field(default="", init=False)

    def __post_init__(self) -> None:
        self._began_s = time.monotonic()
        self._clock = WallClock(self.clock_s)
        self._journal = Journal(self.session.state.journal_file)
        self._marks = ExitStack()
        self._tails = [Tail(self.folder / name) for name in ("probes.jsonl", "writes.jsonl")]
        self._results: list[ProbeResult | WriteResult] = []

    def run(self) -> None:
        """Run the drill. Whatever happens, its faults are undone and the record can be evaluated.

        Raises DrillNotStarted and NotTested before anything is changed, and HistoryError and HealFailed.
        """
        with (
            noticing_interrupts(self._note_interrupt),
            ExitStack() as exit_stack,
            LINE.showing(follow_record(self.folder)),
        ):
            gc.freeze()  # else each large response of the API makes the collector visit all objects of this process
            exit_stack.callback(gc.unfreeze)
            processes = {
                "writes": exit_stack.enter_context(
                    start_recorder("chaos.record.workload", self.folder / "writes.jsonl")
                ),
                "probes": exit_stack.enter_context(start_recorder("chaos.record.probe", self.folder / "probes.jsonl")),
            }
            with self._marks:
                self._run(processes, exit_stack)  # at the same time, the recorders import their modules
        if not self.interrupted:
            self._review_record()
        try:
            if not (self.interrupted or self._has_aborted):
                self._restore_placement()
        except KeyboardInterrupt:
            self.interrupted = True

    def _note_interrupt(self, _: KeyboardInterrupt) -> None:
        self.interrupted = True

    def _run(self, processes: Mapping[str, RecorderProcess], exit_stack: ExitStack) -> None:
        """The recording `processes` stop when `exit_stack` is closed."""
        roles, timers = self._prepare_target()
        rounds = self._plan(roles, timers)
        self._recovery = _compute_recovery(timers, rounds)
        for line in self._describe(rounds):
            self.say(line)
        targets = list_targets(rounds)
        drill_data = self._create_data()
        # With 0 rounds, no worker is untouched: files are then probed on one that is not lost with the file server.
        with_files = [faults for faults in rounds if any(m.role is Role.NFS for m in list_targets([faults]))]
        probe_plan = self._plan_probes(roles, targets if self.drill.rounds else list_targets(with_files))
        context = BudgetContext(timers, roles, targets, self.drill.hold_s)
        budgets = self.drill.budgets(context) if self.drill.rounds else {}
        write_plan = self._plan_writes(drill_data, budgets.get("write/upload", NO_OUTAGE).total_s, rounds)
        writers = write_plan.writers if write_plan else ()
        intervals_s = probe_plan.intervals_s | {f"write/{writer.kind}": writer.interval_s for writer in writers}
        promised_s = self._read_promised_limits(intervals_s)
        event_writer = EventWriter.into(self.folder / FILE)
        event_writer.record(
            DrillHeader(
                drill=self.drill.name,
                environment=self.session.environment.name,
                seed=self.seed,
                command=self.command,
                at_s=self._began_s,
                intervals_s=intervals_s,
                roles={machine.name: machine.role for machine in self.session.environment.machines},
            )
        )
        if self.drill.scenario:
            event_writer.record(StateChange(subject=SCENARIO, state=self.drill.scenario, at_s=self._began_s))
        for subject, state in self._describe_target(roles).items():
            event_writer.record(StateChange(subject=subject, state=state, at_s=self._began_s))
        for text in filter(None, (self.drill.avoids, FRESH_PORTS)):
            event_writer.record(StateChange(subject=HELP, state=text, at_s=self._began_s))
        if self.drill.rounds:
            self._record_time_limits(event_writer, context, promised_s)
        else:
            for faults in rounds:
                one_round = replace(context, targets=list_targets([faults]), hold_s=max(f.end_s for f in faults))
                self._record_time_limits(event_writer, one_round, promised_s, one_round.targets[0].name)
        probes = Tail(self.folder / "probes.jsonl")
        self._monitor = SafetyMonitor(
            self._target,
            event_writer,
            processes,
            self.healer,
            probes,
            self._clock,
            self._get_faulty_since_s,
            self._list_silenced,
            lambda: self.interrupted,
            self._read_owners,
        )
        try:
            self._create_write_targets(drill_data)
            # Takes over the recording processes from `exit_stack`: they stop at the end of this block.
            with self._monitor.recording_pressure(), exit_stack.pop_all() as running:
                if write_plan:
                    processes["writes"].send_plan(self._add_shoppers(write_plan, drill_data))
                processes["probes"].send_plan(probe_plan)
                running.enter_context(self._monitor.running())
                running.callback(self._heal, event_writer)  # on exit, faults are undone before the recorders stop
                self._await_first_results(intervals_s)
                judged_s = {name: value for name, value in intervals_s.items() if not name.startswith(WATCHED)}
                self._run_rounds(event_writer, rounds, judged_s)
                self._start_phase(event_writer, "verification", self._steady_until_s)
            for item in self._read_written_data(drill_data):
                event_writer.record(item)
            self._start_phase(event_writer, "end")
        except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001 - it is in the record, which is evaluated anyway
            self.interrupted |= isinstance(error, KeyboardInterrupt)
            self._abort(event_writer, _explain_stop(error), failed=isinstance(error, TargetFailed))
        finally:
            self._heal(event_writer)  # a second attempt, if the first one failed or was interrupted
            event_writer.close()
        self._delete_written_data(drill_data)

    # Upgrades and updates have their own version of the next two methods (`chaos.maintenance`).

    def _describe(self, rounds: Sequence[Sequence[PlannedFault]]) -> Sequence[str]:
        return describe_plan(self.session.environment, rounds)

    def _run_rounds(
        self, event_writer: EventWriter, rounds: Sequence[Sequence[PlannedFault]], intervals_s: Mapping[str, float]
    ) -> None:
        self._steady_until_s = self._await_steady(event_writer, intervals_s)
        for faults in rounds:
            if backup := explain_running_backup(self.session):
                raise DrillStopped(backup)
            self._start_phase(event_writer, "fault", self._steady_until_s)
            pending = [one for fault in faults for one in fault.pending_heals]
            self._marks.enter_context(leave_mark(self.session, pending, self.say))
            self._inject_and_heal(event_writer, faults)
            self._marks.close()
            self._await_recovery(event_writer, intervals_s)

    # The next methods depend on what the target consists of.

    @abstractmethod
    def _plan(self, roles: RoleSnapshot, timers: Timers) -> Sequence[Sequence[PlannedFault]]:
        """The faults of each round; raises NotTested."""

    @abstractmethod
    def _create_data(self) -> Data:
        """Reads and deletes what this run writes."""

    @abstractmethod
    def _plan_probes(self, roles: RoleSnapshot, targets: Sequence[Machine]) -> ProbePlan:
        """For faults that hit `targets`."""

    @abstractmethod
    def _plan_writes(
        self, drill_data: Data, uploads_wait_s: float, rounds: Sequence[Sequence[PlannedFault]]
    ) -> WritePlan | None:
        """None if nothing may be written."""

    @abstractmethod
    def _list_events(self, selector: str) -> Events:
        """The events of Kubernetes that match this field selector."""

    def _describe_target(self, roles: RoleSnapshot) -> Mapping[str, str]:
        """States that are recorded before the first fault, by their subjects."""
        return {}

    def _read_owners(self) -> Mapping[str, str]:
        """States that are recorded throughout, by their subjects."""
        return {}

    def _delete_leftovers(self) -> None:
        """Delete what earlier drills wrote; repeated until the target is healthy."""

    def _create_write_targets(self, drill_data: Data) -> None:
        """Create what writers and probes need."""

    def _add_shoppers(self, plan: WritePlan, drill_data: Data) -> WritePlan:
        """The plan with the shoppers of a test shop, whose products this creates."""
        return plan

    def _delete_write_targets(self) -> None:
        """Delete that again."""

    def _restore_placement(self) -> None:
        """Move back what the faults have displaced."""

    def _read_promised_limits(self, services: Collection[str]) -> Mapping[str, float]:
        return read_promised_limits(self.session.environment, self.drill, services)

    def _read_written_data(self, drill_data: WrittenData) -> Sequence[StoredItem]:
        return drill_data.read()

    def _hold(self, began_s: float, until_s: float) -> None:
        """Wait for the end of a fault."""
        self._monitor.wait(until_s - time.monotonic())

    def _prepare_target(self) -> tuple[RoleSnapshot, Timers]:
        """Undo what an earlier run left, and check that the target is healthy; raises DrillNotStarted, NotTested."""
        for line in self._journal.heal(self.session):
            self.say(f"undid a fault of an earlier run: {line}")
        with suppress(*UNREACHABLE_ERRORS):  # a fault that stays fails the check of its health
            for line in heal_marked(self.session, [*read_marks(self.session), *read_drains(self.session)]):
                self.say(f"of an earlier run, {line}")

        def read_target() -> tuple[RoleSnapshot, Timers]:
            """Run all in parallel. If the target is not healthy, that error is raised before any other."""
            with ThreadPoolExecutor() as pool:
                roles, timers = pool.submit(self._target.roles), pool.submit(self._target.timers)
                # A scenario with its own step has content on the site, which is marked like a leftover.
                cleanup = None if self.drill.own_step else pool.submit(self._delete_leftovers)
                self._target.check_healthy()
            if cleanup:
                cleanup.result()
            return roles.result(), timers.result()

        timeout_s = max(HEALTHY_TIMEOUT_S, self.healthy_timeout_s)
        try:
            prepared = poll("a healthy target", read_target, timeout_s=timeout_s, interval_s=CHECK_INTERVAL_S)
        except UNREACHABLE_ERRORS as error:
            problem = "could not be checked" if isinstance(error.__cause__, HealthUnknown) else "is not healthy"
            raise DrillNotStarted(f"the target {problem}, so no fault is injected: {error}") from error
        if backup := explain_running_backup(self.session):
            raise NotTested(f"{REFUSED}{backup}; run the drill after the backup")
        return prepared

    def _heal(self, event_writer: EventWriter) -> None:
        """Undo all faults that are left; if that fails, say how to do it manually."""
        began_s = time.monotonic()
        self._silencing.clear()
        for fault in self._unhealed:
            self._instruct(fault, healing=True)
        try:
            self._journal.heal(self.session)
        except (HealFailed, OSError, ValueError) as error:
            self._abort(event_writer, f"healing failed: {error}")
            return
        # Recorded afterwards: a full disk is no reason to leave a fault in place.
        with suppress(HistoryError):
            while self._unhealed:
                fault = self._unhealed.pop()
                record_fault(event_writer, fault, "heal", began_s)
                record_fault(event_writer, fault, "healed")

    def _abort(self, event_writer: EventWriter, why: str, *, failed: bool = False) -> None:
        self._has_aborted = True
        self.say(f"stopping early: {why}")
        # On a full disk the record stays valid, and shows by itself that it is incomplete.
        with suppress(HistoryError):
            event_writer.record(Aborted(reason=why, at_s=time.monotonic(), failed=failed), durable=True)

    def _record_time_limits(
        self, event_writer: EventWriter, context: BudgetContext, promised_s: Mapping[str, float], machine: str = ""
    ) -> None:
        event_writer.record(StateChange(subject=TIMERS, state=str(context.timers), at_s=time.monotonic()))
        for limit in compute_time_limits(self.session.environment, self.drill, context, promised_s):
            event_writer.record(limit.model_copy(update={"machine": machine}))

    def _review_record(self) -> None:
        """Note a doubt, and save logs after a broken rule. The result needs neither, so no error ends the run."""
        try:
            result = evaluate_record(history := History.read(self.folder))
            if result.finding.verdict is Verdict.INCONCLUSIVE and is_target_local(history.select(Pressure)):
                self._local_doubt = result.finding.reason
            if span := result.broken_s:
                began_s, ended_s = (at_s + self._clock.offset_s for at_s in span)
                save_logs(self.session, self._list_events, (began_s, ended_s), self.folder)
        except (HistoryError, OSError, KeyboardInterrupt) as error:
            self.interrupted = isinstance(error, KeyboardInterrupt)
            self.say(f"the target's logs were not saved: {str(error) or 'interrupted'}")

    def _delete_written_data(self, drill_data: WrittenData) -> None:
        """Delete all that the drill has written: visitors see its posts. After an early stop, machines may still boot.

        Ctrl-C ends the wait.
        """
        waiting = False

        def delete() -> bool:
            nonlocal waiting
            try:
                drill_data.delete()
                self._delete_write_targets()
            except UNREACHABLE_ERRORS as error:
                if not waiting:
                    self.say("waiting until the target responds, to delete what the drill wrote")
                waiting = True
                raise NotYet(str(error)) from error
            return True

        try:
            poll("deletion", delete, timeout_s=self._recovery.total_s, interval_s=CHECK_INTERVAL_S)
        except (DeadlineExceeded, KeyboardInterrupt) as error:
            self.interrupted = self.interrupted or isinstance(error, KeyboardInterrupt)
            why = str(error) or "interrupted"
            self.say(f"what the drill wrote could not be deleted; the next drill deletes it: {why}")

    def _await_first_results(self, services: Collection[str]) -> None:
        """Wait for the first result of each probe and each writer; raises DeadlineExceeded."""
        missing = set(services)

        def has_all_results() -> bool:
            self._monitor.wait()
            missing.difference_update(group_by_service(self._read_results(), missing))
            if missing:
                raise NotYet(f"no result yet: {'; '.join(map(name_service, sorted(missing)))}")
            return True

        poll("probes and writers running", has_all_results, timeout_s=FIRST_RESULTS_TIMEOUT_S, interval_s=0.2)

    def _await_steady(self, event_writer: EventWriter, intervals_s: Mapping[str, float]) -> float:
        """Wait until no probe has failed for `STEADY_S`; this is the steady phase. Returns the time at which it ended.

        The baseline is measured in exactly this time. Raises DeadlineExceeded with the service that failed.
        """
        first_s, last_reason = self._start_phase(event_writer, "steady"), ""
        self._monitor.wait(STEADY_S + WRITTEN_WITHIN_S)

        def steady() -> tuple[float, float]:
            nonlocal last_reason
            # The first fault meets an order that has just begun, however seldom shoppers come.
            self._monitor.wait(self._shoppers.get_time_to_order_s() if self._shoppers else 0.0)
            ended_s = time.monotonic() - WRITTEN_WITHIN_S
            began_s = ended_s - STEADY_S if last_reason else first_s
            if why := explain_unsteady(self._read_results(), (began_s, ended_s), intervals_s):
                if why.partition(":")[0] != last_reason.partition(":")[0]:  # one line for a service
                    self.say(f"not steady yet: {why}")
                last_reason = why
                raise NotYet(why)
            return began_s, ended_s

        began_s, ended_s = poll(
            "a steady target", steady, timeout_s=STEADY_TIMEOUT_S, interval_s=STEADY_CHECK_INTERVAL_S
        )
        if last_reason:  # the phase was recorded too early; the record's last one of this name counts
            self._start_phase(event_writer, "steady", began_s)
        probes = group_by_service(self._results, intervals_s)
        self._slow_s = {service: compute_slow_s(own, (began_s, ended_s)) for service, own in probes.items()}
        return ended_s

    def _read_results(self) -> Sequence[Event]:
        """The results of probes and writers in the last RECENT_S, and all earlier failures."""
        since_s = time.monotonic() - RECENT_S
        new = [one for tail in self._tails for one in tail.read() if isinstance(one, ProbeResult | WriteResult)]
        self._results = [result for result in (*self._results, *new) if result.ended_s >= since_s or result.error]
        return self._results

    def _inject_and_heal(self, event_writer: EventWriter, faults: Sequence[PlannedFault]) -> None:
        """Inject each fault and undo it, both on time."""
        began_s = time.monotonic()
        self._first_fault_at_s = self._first_fault_at_s or began_s
        changes = [
            *((fault.step.after_s, False, at) for at, fault in enumerate(faults)),
            *((fault.end_s, True, at) for at, fault in enumerate(faults)),
        ]
        for due_s, healing, at in sorted(changes):
            if healing:
                self._hold(began_s, began_s + due_s)
                self._undo(event_writer, faults[at])
                continue
            self._monitor.wait(began_s + due_s - time.monotonic())
            if (started_s := self._inject(event_writer, faults[at])) is not None:
                began_s = started_s - due_s  # the wait for its start does not shorten the fault

    def _inject(self, event_writer: EventWriter, fault: PlannedFault) -> float | None:
        """Returns when the fault started, if the drill had to wait for that."""
        self._journal.add(fault.pending_heals)
        self._instruct(fault, healing=False)
        started_s = fault.kind.await_start(self.session, fault.targets)
        record_fault(event_writer, fault, "inject", started_s or 0.0)
        self._unhealed.append(fault)
        fault.kind.inject_all(self.session, fault.targets)
        record_fault(event_writer, fault, "injected")
        self.say(f"injected {fault.kind.name} of {fault.label} for {fault.step.hold_s:g} s")
        if fault.kind.name in SILENCING_FAULTS:
            self._silencing.append(fault)
            self._monitor.check_effect()
        if self.observe:
            self.observe(fault.machines)
        return started_s

    def _instruct(self, fault: PlannedFault, *, healing: bool) -> None:
        if instruction := fault.kind.instruct(self.session.environment, healing=healing):
            self.say(f">>> {instruction}")

    def _undo(self, event_writer: EventWriter, fault: PlannedFault) -> None:
        self._healing = True
        self._silencing = [other for other in self._silencing if other is not fault]
        self._instruct(fault, healing=True)
        record_fault(event_writer, fault, "heal")
        self._journal.heal(self.session, fault.pending_heals)
        record_fault(event_writer, fault, "healed")
        self._unhealed.remove(fault)
        self._healing = False
        if isinstance(fault.kind, FilterFault):
            try:
                count = str(fault.kind.count_dropped(self.session, fault.targets))
            except (*UNREACHABLE_ERRORS, ValueError) as error:
                count = f"{NO_RESPONSE}{type(error).__name__}"
            label = label_fault(fault.kind.name, [machine.name for machine in fault.machines])
            event_writer.record(StateChange(subject=f"{DROPPED}{label}", state=count, at_s=time.monotonic()))

    def _list_silenced(self) -> list[Machine]:
        return [machine for fault in self._silencing for machine in fault.machines]

    def _get_faulty_since_s(self) -> float | None:
        """When the first fault was injected; None unless a fault is waiting to be undone."""
        return self._first_fault_at_s if len(self._unhealed) > self._healing else None

    def _await_recovery(self, event_writer: EventWriter, services: Collection[str]) -> None:
        """Wait until the target is healthy, then until all has worked for AFTERWARDS_S; raises TargetFailed."""
        repaired_s = self._start_phase(event_writer, "redundancy")
        self._await_healthy()
        self._start_phase(event_writer, "afterwards")
        self._monitor.wait(AFTERWARDS_S + WRITTEN_WITHIN_S)

        def recovered() -> bool:
            self._monitor.wait()
            self._steady_until_s = time.monotonic() - WRITTEN_WITHIN_S  # the next phase starts where this check ends
            since_s = self._steady_until_s - AFTERWARDS_S
            return not list_unrecovered(self._read_results(), services, since_s, self._slow_s, repaired_s)

        with suppress(DeadlineExceeded):  # the record shows which service did not recover
            poll("every service", recovered, timeout_s=AFTERWARDS_MAX_S, interval_s=STEADY_CHECK_INTERVAL_S)

    def _await_healthy(self) -> None:
        healthy = self._monitor.check_healthy
        try:
            poll("a healthy target", healthy, timeout_s=self._recovery.total_s, interval_s=CHECK_INTERVAL_S)
        except DeadlineExceeded as error:
            if isinstance(error.__cause__, HealthUnknown):
                raise DrillStopped(f"the target's health could not be checked: {error.last_state}") from error
            raise TargetFailed(
                f"expected a healthy target within {self._recovery.total_s:.0f} s ({self._recovery}), "
                f"found {error.last_state}"
            ) from error

    def _start_phase(self, event_writer: EventWriter, name: str, at_s: float | None = None) -> float:
        """Start a phase, now or at a moment that has just passed; returns that moment."""
        note_start()
        self._clock.record_step(event_writer)
        values = {"name": name, "at_s": at_s or time.monotonic(), "clock_offset_s": self._clock.offset_s}
        phase = Phase.model_validate(values)
        event_writer.record(phase, durable=True)
        self.say(f"{phase.at_s - self._began_s:6.1f} s  {name}")
        return phase.at_s


@dataclass
class DrillRun(DrillEngine[DrillData]):
    """A drill on a target that haproof has built; `chaos.existing.runner` has that of other sites.

    `first_doubt` is why the attempt before this one was inconclusive (`chaos.attempts`).
    """

    session: Session
    first_doubt: str = ""
    _target: TargetState = field(init=False)
    _rates: Rates = field(init=False)

    def __post_init__(self) -> None:
        super().__post_init__()
        self._target = TargetState(self.session)

    @property
    def recovery_s(self) -> float:
        """After the run: how long the target may take to be healthy."""
        return self._recovery.total_s

    def explain_repetition(self) -> str:
        """After the run: why it was inconclusive, if this computer also runs the target; otherwise empty."""
        return "" if self.interrupted else self._local_doubt

    def _describe_target(self, roles: RoleSnapshot) -> Mapping[str, str]:
        is_emulated = roles.caches and (edge := self.session.environment.edge) and edge.api_url
        states = {
            CLOUDFLARE: EMULATED if is_emulated else "",
            RATES: self._rates.reason,
            FIRST_ATTEMPT: self.first_doubt,
        }
        return {subject: state for subject, state in states.items() if state}

    def _plan(self, roles: RoleSnapshot, timers: Timers) -> Sequence[Sequence[PlannedFault]]:
        self.drill, rounds = plan_drill(self.session, self.drill, roles, timers, self.seed)
        return rounds

    def _create_data(self) -> DrillData:
        return DrillData(self.session, f"{int(time.time()) % 10**8:08d}")

    def _plan_probes(self, roles: RoleSnapshot, targets: Sequence[Machine]) -> ProbePlan:
        self._rates = choose_rates(self.session, lowest=bool(self.first_doubt))
        return plan_probes(self._target, roles, targets, self._rates)

    def _plan_writes(
        self, drill_data: DrillData, uploads_wait_s: float, rounds: Sequence[Sequence[PlannedFault]]
    ) -> WritePlan | None:
        plan = plan_writes(self.session.environment, drill_data, uploads_wait_s, self._rates)
        awaits_disk = any(stops_database(self.session.environment, faults) for faults in rounds)
        plan = plan.with_route(create_private_route(self.session.shell)).model_copy(update={"awaits_disk": awaits_disk})
        if not self.drill.splits:
            return plan
        return plan.model_copy(update={"at_sql_nodes": plan_writes_at_sql_nodes(self.session.environment, drill_data)})

    def _read_owners(self) -> Mapping[str, str]:
        return self._target.owners() if self.drill.splits else {}

    def _delete_leftovers(self) -> None:
        delete_leftovers(self.session)

    def _create_write_targets(self, drill_data: DrillData) -> None:
        """Create what the writers and the API probes write to."""
        drill_data.create_table()
        for body in map(describe_config_map, CONFIG_MAPS):
            try:
                self._target.cluster.core.create_namespaced_config_map(
                    "default", body, _request_timeout=REQUEST_TIMEOUT_S
                )
            except ApiException as error:
                if error.status != 409:  # exists already
                    raise

    def _add_shoppers(self, plan: WritePlan, drill_data: DrillData) -> WritePlan:
        if not self.session.environment.wordpress.test_shop:
            return plan
        self.say("warming up the test shop")
        self._shoppers = drill_data.shop.open().model_copy(update={"interval_s": self._rates.order_interval_s})
        return plan.model_copy(update={"shoppers": self._shoppers})

    def _delete_write_targets(self) -> None:
        # Unlike a deletion by name, this is no error if there is none.
        self._target.cluster.core.delete_collection_namespaced_config_map(
            "default", label_selector=CONFIG_MAP, _request_timeout=REQUEST_TIMEOUT_S
        )

    def _restore_placement(self) -> None:
        if done := spread_replicas(self._target.cluster, self.say):
            record_later_help(self.folder, done, self._began_s)

    def _list_events(self, selector: str) -> Events:
        events = self._target.cluster.core.list_event_for_all_namespaces
        return list_items(partial(events, field_selector=selector))


def record_fault(event_writer: EventWriter, fault: PlannedFault, step: FaultEventStep, at_s: float = 0.0) -> None:
    """Record that a change to machines has started or finished, at `at_s` or now. A failed change never finishes."""
    event = FaultEvent(
        step=step,
        name=fault.kind.name,
        targets=tuple(machine.name for machine in fault.machines),
        at_s=at_s or time.monotonic(),
        host=fault.kind.host,
    )
    event_writer.record(event, durable=True)
