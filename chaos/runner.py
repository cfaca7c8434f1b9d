"""Runs a drill: wait for a steady target, inject faults under load, undo them, wait for recovery; record everything."""

import gc
import shlex
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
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
from chaos.evaluation.pressure import is_target_local
from chaos.faults.journal import Journal
from chaos.faults.marks import heal_marked, leave_mark, read_drains, read_marks
from chaos.injector import Injector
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
    EMULATED,
    FILE,
    FIRST_ATTEMPT,
    RATES,
    DrillHeader,
    EventWriter,
    History,
    HistoryError,
    Pressure,
    StoredItem,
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
from chaos.record.writer import DrillRecord
from chaos.traffic import Traffic
from clients.kubernetes import REQUEST_TIMEOUT_S
from common.command import spell
from common.interrupts import noticing_interrupts
from common.poll import DeadlineExceeded, NotYet, poll
from common.statusline import LINE
from common.verdict import NotTested, Verdict
from environments.model import Machine
from environments.roles import Role
from health.built import UNREACHABLE_ERRORS, HealthUnknown, StateReader, TargetState, list_items
from health.roles import RoleSnapshot
from provisioning.actions.site import create_private_route
from provisioning.any_session import AnySession
from provisioning.session import Session
from results.names import WATCHED
from results.timers import NO_OUTAGE, TIMERS, Budget, Timers, after_host_boot, full_recovery

HEALTHY_TIMEOUT_S, CHECK_INTERVAL_S = 60.0, 2.0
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
    _record: DrillRecord = field(init=False)
    _injector: Injector = field(init=False)
    _traffic: Traffic = field(init=False)
    _shopping: RecorderProcess | None = field(default=None, init=False)  # the process with shoppers
    _recovery: Budget = field(default=NO_OUTAGE, init=False)
    _local_doubt: str = field(default="", init=False)

    def __post_init__(self) -> None:
        self._began_s = time.monotonic()
        self._clock = WallClock(self.clock_s)
        self._journal = Journal(self.session.state.journal_file)
        self._marks = ExitStack()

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
            if not (self.interrupted or self._record.has_aborted):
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
        record = self._record = DrillRecord(EventWriter.into(self.folder / FILE), self._clock, self._began_s, self.say)
        self._record_plan(roles, intervals_s)
        if self.drill.rounds:
            self._record_time_limits(context, promised_s)
        else:
            for faults in rounds:
                one_round = replace(context, targets=list_targets([faults]), hold_s=max(f.end_s for f in faults))
                self._record_time_limits(one_round, promised_s, one_round.targets[0].name)
        self._injector = Injector(self.session, self._journal, record)
        self._monitor = SafetyMonitor(
            self._target,
            record.events,
            processes,
            self.healer,
            Tail(self.folder / "probes.jsonl"),
            self._clock,
            self._get_faulty_since_s,
            self._injector.list_silenced,
            lambda: self.interrupted,
            self._read_owners,
        )
        tails = [Tail(self.folder / f"{name}.jsonl") for name in ("probes", "writes")]
        judged_s = {name: value for name, value in intervals_s.items() if not name.startswith(WATCHED)}
        try:
            self._create_write_targets(drill_data)
            # Takes over the recording processes from `exit_stack`: they stop at the end of this block.
            with self._monitor.recording_pressure(), exit_stack.pop_all() as running:
                if write_plan:
                    self._start_writes(processes["writes"], write_plan, drill_data)
                processes["probes"].send_plan(probe_plan)
                running.enter_context(self._monitor.running())
                running.callback(self._heal)  # on exit, faults are undone before the recorders stop
                self._traffic = Traffic(tails, record, judged_s, self._monitor.wait)
                self._traffic.await_first_results(intervals_s)
                self._traffic.await_steady()
                self._run_rounds(rounds)
                record.start_phase("verification", self._traffic.steady_until_s)
            for item in self._read_written_data(drill_data):
                record.events.record(item)
            record.start_phase("end")
        except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001 - it is in the record, which is evaluated anyway
            self.interrupted |= isinstance(error, KeyboardInterrupt)
            record.abort(_explain_stop(error), failed=isinstance(error, TargetFailed))
        finally:
            self._heal()  # a second attempt, if the first one failed or was interrupted
            record.events.close()
        self._delete_written_data(drill_data)

    def _start_writes(self, process: RecorderProcess, plan: WritePlan, drill_data: Data) -> None:
        shoppers = self._open_shop(drill_data)
        process.send_plan(plan.model_copy(update={"shoppers": shoppers}))
        self._shopping = process if shoppers else None

    def _record_plan(self, roles: RoleSnapshot, intervals_s: dict[str, float]) -> None:
        self._record.events.record(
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
        states = [(SCENARIO, self.drill.scenario), *self._describe_target(roles).items()]
        for subject, state in [*states, (HELP, self.drill.avoids), (HELP, FRESH_PORTS)]:
            if state:
                self._record.note(subject, state, self._began_s)

    # Upgrades and updates have their own version of the next two methods (`chaos.maintenance`).

    def _describe(self, rounds: Sequence[Sequence[PlannedFault]]) -> Sequence[str]:
        return describe_plan(self.session.environment, rounds)

    def _run_rounds(self, rounds: Sequence[Sequence[PlannedFault]]) -> None:
        for faults in rounds:
            if backup := explain_running_backup(self.session):
                raise DrillStopped(backup)
            self._record.start_phase("fault", self._traffic.steady_until_s)
            pending = [one for fault in faults for one in fault.pending_heals]
            self._marks.enter_context(leave_mark(self.session, pending, self.say))
            self._inject_and_heal(faults)
            self._marks.close()
            self._await_recovery()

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
        """States that are recorded before the first fault, by their subjects; empty states are left out."""
        return {}

    def _read_owners(self) -> Mapping[str, str]:
        """States that are recorded throughout, by their subjects."""
        return {}

    def _delete_leftovers(self) -> None:
        """Delete what earlier drills wrote; repeated until the target is healthy."""

    def _create_write_targets(self, drill_data: Data) -> None:
        """Create what writers and probes need."""

    def _open_shop(self, drill_data: Data) -> Shoppers | None:
        """The shoppers of a test shop, whose products this method creates."""
        return None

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

    def _heal(self) -> None:
        self._injector.undo_all()

    def _record_time_limits(self, context: BudgetContext, promised_s: Mapping[str, float], machine: str = "") -> None:
        self._record.note(TIMERS, str(context.timers))
        for limit in compute_time_limits(self.session.environment, self.drill, context, promised_s):
            self._record.events.record(limit.model_copy(update={"machine": machine}))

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

    def _inject_and_heal(self, faults: Sequence[PlannedFault]) -> None:
        """Inject each fault and undo it, both on time."""
        began_s = time.monotonic()
        self._injector.first_fault_at_s = self._injector.first_fault_at_s or began_s
        changes = [
            *((fault.step.after_s, False, at) for at, fault in enumerate(faults)),
            *((fault.end_s, True, at) for at, fault in enumerate(faults)),
        ]
        for due_s, healing, at in sorted(changes):
            if healing:
                self._hold(began_s, began_s + due_s)
                self._injector.undo(faults[at])
                continue
            self._monitor.wait(began_s + due_s - time.monotonic())
            if (started_s := self._inject(faults[at])) is not None:
                began_s = started_s - due_s  # the wait for its start does not shorten the fault

    def _inject(self, fault: PlannedFault) -> float | None:
        """Returns when the fault started, if the drill had to wait for the start."""
        with self._shopping.announce_injection() if self._shopping else nullcontext():
            started_s = self._injector.inject(fault)
        if fault.kind.name in SILENCING_FAULTS:
            self._monitor.check_effect()
        if self.observe:
            self.observe(fault.machines)
        return started_s

    def _get_faulty_since_s(self) -> float | None:
        return self._injector.get_faulty_since_s()

    def _await_recovery(self) -> None:
        """Wait until the target is healthy, and then until every service works; raises TargetFailed."""
        repaired_s = self._record.start_phase("redundancy")
        self._await_healthy()
        self._traffic.await_recovered(repaired_s)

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
        return {CLOUDFLARE: EMULATED if is_emulated else "", RATES: self._rates.reason, FIRST_ATTEMPT: self.first_doubt}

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

    def _open_shop(self, drill_data: DrillData) -> Shoppers | None:
        if not self.session.environment.wordpress.test_shop:
            return None
        self.say("warming up the test shop")
        return drill_data.shop.open().model_copy(update={"interval_s": self._rates.order_interval_s})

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
