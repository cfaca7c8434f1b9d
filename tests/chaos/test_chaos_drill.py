"""Complete drills against a fake target: when they start, when they stop, and that they always undo their faults."""

import re
import subprocess
import threading
import time
import tomllib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from itertools import cycle
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import pytest

from chaos import monitor, runner, traffic
from chaos.budgets import BudgetContext
from chaos.drills import DRILLS, Drill, FaultStep
from chaos.evaluation.drill import DrillResult, evaluate_record
from chaos.evaluation.outages import explain_unsteady
from chaos.evaluation.report import format_result
from chaos.faults.journal import Journal
from chaos.faults.kinds import FilterFault, PendingHeal
from chaos.faults.scripts import READ_DROPPED
from chaos.planning import DrillNotStarted, describe_plan, select_targets
from chaos.record import pressure, services, silence
from chaos.record.help import FRESH_PORTS, read_help
from chaos.record.history import (
    FILE,
    Event,
    EventWriter,
    FaultEvent,
    History,
    HistoryError,
    Phase,
    Pressure,
    ProbeResult,
    StateChange,
    StoredItem,
    TimeLimit,
    WriteResult,
)
from chaos.record.ledger import DrillData
from chaos.record.rates import Rates
from chaos.runner import DrillRun
from chaos.schedule import create_drill
from clients.proxmox_transport import HypervisorError
from common.errors import ActionFailed
from common.poll import poll
from common.verdict import Finding, NotApplicable, NotTested, Verdict
from environments.load import find_environment, load_environment
from environments.model import Chaos, Edge, Environment
from health import built as state
from health.part_state import DOWN_PREFIX, HEALTHY_STATE, NO_TUNNEL, PartState
from provisioning.session import Session
from results.services import PUBLIC, VISITORS
from results.timers import Budget, Timers
from steps.drills import DrillRunner, check_downtime
from tests.chaos.test_chaos_fault import ENVIRONMENT, FACTS, MACHINES, Powers, compute_budgets
from tests.common.test_interrupts import discard_interrupt, replace_interrupt

pytestmark = pytest.mark.slow
TUNNEL_CLIENT = ENVIRONMENT.machine("srv-tunnel01")
INTERVAL_S = 0.02
TIMES = ("intended_s", "started_s", "ended_s")
DRILL = Drill(
    "connector-power",
    "the connector loses its power",
    (FaultStep("power cut", "connector", 0.3),),
    lambda _: {"vip": Budget({"margin for a busy computer": 30.0})},
)


class FakeProcess:
    """A recorder or healer process, as a drill sees it."""

    def __init__(self, work: Callable[[], None] = lambda: None) -> None:
        self.exit_code: int | None = None
        self.process = self
        self.stop_requested = threading.Event()
        self._thread = threading.Thread(target=work)

    def send_plan(self, _: object) -> None:
        self._thread.start()

    def poll(self) -> int | None:
        return self.exit_code

    def request_stop(self) -> None:
        self.stop_requested.set()

    def wait(self) -> None:
        if self._thread.ident is not None:
            self._thread.join()


@dataclass
class FakeSession:
    environment: object
    state: object
    hypervisor: object
    cluster: object
    limit_s: float | None = None
    shell: object = None
    list_drainable_nodes = Session.list_drainable_nodes
    require_built = Session.require_built


@dataclass
class FakeTarget:
    """A fake target, and the messages and the record of a drill against it."""

    folder: Path
    powers: Powers = field(default_factory=Powers)
    states: dict[str, PartState] = field(default_factory=lambda: {"site": HEALTHY_STATE})
    public_host: PartState = HEALTHY_STATE
    machines_down: Callable[[], list[str]] | None = None  # in place of the powers' states
    announcer_and_leader: Callable[[], Mapping[str, str]] = dict
    recorders: dict[str, FakeProcess] = field(default_factory=dict)
    healer: FakeProcess = field(default_factory=FakeProcess)
    messages: list[str] = field(default_factory=list)
    pending_at_recorder_exit: list[PendingHeal] = field(default_factory=list)
    on_fault: Callable[[], None] = lambda: None
    get_probe_error: Callable[[], str] = str
    delete_data: Callable[[], None] = lambda: None
    chaos: dict[str, Any] = field(default_factory=dict)
    edge: Edge | None = ENVIRONMENT.edge
    clock_s: Callable[[], float] = time.time
    save_logs: Mock = field(default_factory=Mock)
    site_running: Mock = field(default_factory=lambda: Mock(pending=list))

    @property
    def journal(self) -> Journal:
        return Journal(self.folder / "broken.json")

    @property
    def history(self) -> History:
        return History.read(self.folder / "drill")

    def add_message(self, line: str) -> None:
        self.messages.append(line)
        if line.startswith("injected "):
            self.on_fault()

    @property
    def session(self) -> Session:
        chaos = ENVIRONMENT.chaos.model_copy(update=self.chaos)
        core = SimpleNamespace(
            create_namespaced_config_map=do_nothing, delete_collection_namespaced_config_map=do_nothing
        )
        fake = FakeSession(
            environment=ENVIRONMENT.model_copy(update={"chaos": chaos, "edge": self.edge}),
            state=SimpleNamespace(journal_file=self.journal.file),
            hypervisor=self.powers,
            cluster=SimpleNamespace(core=core),
        )
        return cast(Session, fake)

    def run(self, drill: Drill = DRILL) -> DrillResult:
        healer = cast("subprocess.Popen[str]", self.healer)
        DrillRun(self.session, healer, drill, 1, self.folder / "drill", "again", self.add_message, self.clock_s).run()
        return evaluate_record(self.history)

    def read_states(self, timeout_s: float | None = None) -> Mapping[str, PartState]:
        return dict(self.states)

    def read_machines_down(self) -> list[str]:
        if self.machines_down:
            return self.machines_down()
        return [machine.name for machine in MACHINES if self.powers.states[machine.vmid] != "running"]

    def is_responding(self, address: str, _: int) -> bool:
        (machine,) = (machine for machine in MACHINES if str(ENVIRONMENT.address(machine)) == address)
        return self.powers.states[machine.vmid] == "running"

    def read_announcer_and_leader(self) -> Mapping[str, str]:
        return self.announcer_and_leader()

    def assert_healed(self) -> None:
        """Assert that no fault is active or in the journal."""
        assert set(self.powers.states.values()) == {"running"}
        assert self.journal.list_pending() == []


def do_nothing(*_: object, **__: object) -> None:
    """Accept any arguments."""


def create_write(probe: ProbeResult) -> WriteResult:
    """Return a write with the times of a probe."""
    return WriteResult(item_type="row", name=f"{probe.intended_s}", digest="d", **probe.model_dump(include={*TIMES}))


@pytest.fixture
def fake_target(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeTarget:
    """Let drills use a fake target, and wait a tenth of the usual times."""
    fake_target = FakeTarget(tmp_path)
    monkeypatch.setattr("chaos.placement.SiteRunning", lambda *_: fake_target.site_running)

    class LiveState(state.TargetState):
        roles = staticmethod(lambda: FACTS)
        timers = staticmethod(Timers)
        states = staticmethod(fake_target.read_states)
        list_machines_down = staticmethod(fake_target.read_machines_down)
        public_host = staticmethod(lambda timeout_s=0.0: fake_target.public_host)
        announcer_and_leader = staticmethod(fake_target.read_announcer_and_leader)

    class DrillData:
        def __init__(self, *_: object) -> None: ...

        create_table = do_nothing

        def delete(self) -> None:
            fake_target.delete_data()

        def read(self) -> list[StoredItem]:
            return [
                StoredItem(item_type=write.item_type, name=write.name, digest=write.digest)
                for write in fake_target.history.select(WriteResult)
            ]

    @contextmanager
    def start_fake_recorder(module: str, file: Path) -> Iterator[FakeProcess]:
        def record_events() -> None:
            due_s, event_writer = time.monotonic(), EventWriter.into(file)
            while not process.stop_requested.wait(INTERVAL_S) and process.exit_code is None:
                while time.monotonic() >= due_s:
                    # Records the planned time: on a busy computer, the actual time would change the measured outages.
                    event = ProbeResult(
                        service="vip",
                        intended_s=due_s,
                        started_s=due_s,
                        ended_s=due_s,
                        error=fake_target.get_probe_error(),
                    )
                    event_writer.record(create_write(event) if module == "chaos.record.workload" else event)
                    due_s += INTERVAL_S
            event_writer.close()

        process = fake_target.recorders[module] = FakeProcess(record_events)
        try:
            yield process
        finally:
            fake_target.pending_at_recorder_exit += fake_target.journal.list_pending()
            process.request_stop()
            process.wait()

    probe_plan = SimpleNamespace(probes=[SimpleNamespace(service="vip", interval_s=INTERVAL_S)])
    probe_plan.intervals_s = {"vip": INTERVAL_S}
    write_plan = SimpleNamespace(writers=[SimpleNamespace(kind="row", interval_s=INTERVAL_S)])
    monkeypatch.setattr(runner, "TargetState", LiveState)
    monkeypatch.setattr(monitor, "build_commands", lambda _: {})
    monkeypatch.setattr(silence, "is_responding", fake_target.is_responding)
    monkeypatch.setattr(runner, "save_logs", fake_target.save_logs)
    monkeypatch.setattr(runner, "DrillData", DrillData)
    monkeypatch.setattr(runner, "start_recorder", start_fake_recorder)
    monkeypatch.setattr(runner, "delete_leftovers", do_nothing)
    monkeypatch.setattr(runner, "choose_rates", lambda _, lowest: Rates.on_shared_computer(2, lowest=lowest))
    monkeypatch.setattr(runner, "plan_probes", lambda *_: probe_plan)
    write_plan.with_route = write_plan.model_copy = lambda *_, **__: write_plan
    monkeypatch.setattr(runner, "plan_writes", lambda *_: write_plan)
    monkeypatch.setattr(runner, "create_private_route", do_nothing)
    monkeypatch.setattr(runner, "full_recovery", lambda _: Budget({"boot": 2.0}))
    durations_s = {"STEADY_S": 0.6, "STEADY_CHECK_INTERVAL_S": 0.05, "WRITTEN_WITHIN_S": 0.1, "AFTERWARDS_S": 0.3}
    durations_s |= {"CHECK_INTERVAL_S": 0.05, "AFTERWARDS_MAX_S": 1.0}
    durations_s |= {"HEALTHY_TIMEOUT_S": 0.2, "STEADY_TIMEOUT_S": 2.0}
    for name, duration_s in durations_s.items():
        monkeypatch.setattr(runner if hasattr(runner, name) else traffic, name, duration_s)
    for name in ("CHECK_INTERVAL_S", "ROLES_CHECK_INTERVAL_S", "VISITORS_CHECK_INTERVAL_S"):
        monkeypatch.setattr(monitor, name, 0.05)
    return fake_target


def test_drill_injects_faults_heals_and_evaluates(fake_target: FakeTarget) -> None:
    result = fake_target.run()
    assert result.finding.verdict is Verdict.PROVEN, result.finding.reason
    assert [fault.step for fault in fake_target.history.select(FaultEvent)] == ["inject", "injected", "heal", "healed"]
    assert [phase.name for phase in fake_target.history.select(Phase)] == [
        "steady", "fault", "redundancy", "afterwards", "verification", "end",
    ]  # fmt: skip
    assert all(phase.clock_offset_s for phase in fake_target.history.select(Phase))
    fake_target.assert_healed()


def test_pressure_is_recorded_until_the_recorders_have_exited(fake_target: FakeTarget, monkeypatch) -> None:
    exited_s = []

    def wait(process, wait=FakeProcess.wait):
        wait(process)
        exited_s.append(time.monotonic())

    monkeypatch.setattr(FakeProcess, "wait", wait)
    fake_target.run()
    assert max(sample.at_s for sample in fake_target.history.select(Pressure)) >= max(exited_s)


@pytest.mark.parametrize(("allowed_s", "timeout_s"), [(180, 180), (20, 60)])
def test_upload_waits_as_long_as_file_server_may_be_down(
    fake_target: FakeTarget, monkeypatch: pytest.MonkeyPatch, allowed_s: float, timeout_s: float
) -> None:
    """A virtual machine boots for up to a minute: with a shorter timeout, an upload fails that only has to wait."""
    plans, fake_plan = [], vars(runner)["plan_writes"]
    drill_data = cast(DrillData, SimpleNamespace(table="rows", prefix="p-"))

    def plan_writes(environment: Environment, _: object, uploads_wait_s: float, rates: Rates) -> object:
        plans.append(services.plan_writes(environment, drill_data, uploads_wait_s, rates))
        return fake_plan(environment, drill_data, uploads_wait_s)

    monkeypatch.setattr(runner, "plan_writes", plan_writes)
    monkeypatch.setattr("environments.secret.SecretRef.reveal", lambda _: "secret")  # only a lab has its passwords
    fake_target.run(replace(DRILL, budgets=lambda _: {"write/upload": Budget({"boot": allowed_s})}))
    assert [writer.timeout_s for writer in plans[0].writers if writer.kind == "upload"] == [timeout_s]


def test_result_states_why_the_rates_were_chosen(fake_target: FakeTarget) -> None:
    result = fake_target.run()
    assert "Rates: 5 probes a second, and slower editors" in format_result(fake_target.history, result)


def test_drill_needs_no_public_host(fake_target: FakeTarget) -> None:
    fake_target.edge = None
    budget = Budget({"margin for a busy computer": 30.0})
    result = fake_target.run(replace(DRILL, budgets=lambda _: dict.fromkeys(("vip", *PUBLIC), budget)))
    assert result.finding.verdict is Verdict.PROVEN, result.finding.reason
    check_downtime(result, ("vip", "public"))
    with pytest.raises(NotApplicable):
        check_downtime(result, ("public",))


def test_drill_does_not_start_on_unhealthy_target(fake_target: FakeTarget) -> None:
    fake_target.states["site"] = PartState("HTTP 500")
    with pytest.raises(DrillNotStarted, match=r"not healthy.*site: HTTP 500"):
        fake_target.run()
    assert not (fake_target.folder / "drill").exists()
    fake_target.assert_healed()


def test_drill_fails_when_public_host_stays_unreachable(fake_target: FakeTarget) -> None:
    fake_target.on_fault = lambda: setattr(fake_target, "public_host", NO_TUNNEL)
    result = fake_target.run()
    assert result.finding.verdict is Verdict.REFUTED
    assert "found public host: no connection to the tunnel" in result.finding.reason
    fake_target.assert_healed()


def test_drill_waits_for_steady_phase_without_failures(fake_target: FakeTarget) -> None:
    fake_target.get_probe_error = lambda: (
        "" if any("not steady" in line for line in fake_target.messages) else "OSError: HTTP 530"
    )
    result = fake_target.run()
    assert result.finding.verdict is Verdict.PROVEN, result.finding.reason
    phases = [phase.name for phase in fake_target.history.select(Phase)]
    assert phases[:3] == ["steady", "steady", "fault"]
    steady = fake_target.history.phase("steady")
    assert steady
    assert steady[0] > max(probe.ended_s for probe in fake_target.history.select(ProbeResult) if not probe.ok)
    assert "not steady yet: site, LAN: failed before the first fault: OSError: HTTP 530" in fake_target.messages


def test_failure_during_steady_check_does_not_count(fake_target: FakeTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    check_done, probe_failed = threading.Event(), threading.Event()

    def fail_once() -> str:
        if check_done.is_set() and not probe_failed.is_set():
            probe_failed.set()
            return "OSError: HTTP 530"
        return ""

    def explain_slowly(*args: Any) -> str:
        reason = explain_unsteady(*args)
        check_done.set()
        assert probe_failed.wait(5)
        return reason

    fake_target.get_probe_error = fail_once
    monkeypatch.setattr(traffic, "explain_unsteady", explain_slowly)
    result = fake_target.run()
    assert result.finding.verdict is Verdict.PROVEN, result.finding.reason


def test_drill_without_steady_phase_is_inconclusive(fake_target: FakeTarget) -> None:
    fake_target.get_probe_error = lambda: "OSError: HTTP 530"
    finding = fake_target.run().finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert "early: a steady target: timed out after 2 s; last seen: site, LAN: failed" in finding.reason
    assert fake_target.history.select(FaultEvent) == ()
    fake_target.assert_healed()


def test_drill_names_writer_without_any_result(fake_target, monkeypatch):
    runner.plan_writes().writers.append(SimpleNamespace(kind="upload", interval_s=INTERVAL_S))
    monkeypatch.setattr(traffic, "FIRST_RESULTS_TIMEOUT_S", 2.0)
    finding = fake_target.run().finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert "last seen: no result yet: uploads by editors" in finding.reason
    assert fake_target.history.select(FaultEvent) == ()


def test_drill_first_undoes_faults_of_earlier_run(fake_target: FakeTarget) -> None:
    fake_target.journal.add([PendingHeal("power cut", MACHINES[0].vmid)])
    fake_target.powers.stop(MACHINES[0].vmid)
    assert fake_target.run().finding.verdict is Verdict.PROVEN
    assert f"undid a fault of an earlier run: power cut of {MACHINES[0].name}" in fake_target.messages


def test_drill_that_exceeds_machine_limit_is_not_tested(fake_target: FakeTarget) -> None:
    fake_target.chaos = {"machines_down_max": 0}
    with pytest.raises(NotTested, match=r"takes down 1 machines at once, and chaos.machines_down_max is 0"):
        fake_target.run()
    fake_target.assert_healed()


def test_machine_limit_error_lists_excluded_drills(fake_target: FakeTarget) -> None:
    """With the default limits, which `seed.toml` keeps."""
    assert tomllib.loads(find_environment("seed").read_text())["chaos"] == {"allowed": False}
    fake_target.chaos = {"machines_down_max": Chaos().machines_down_max}
    with pytest.raises(NotTested) as error:
        fake_target.run(DRILLS["everything-off"])
    assert f"takes down {len(MACHINES)} machines at once" in str(error.value)
    excluded = "two-workers-power, arbitrator-trap, kubernetes-off, database-off, everything-off"
    assert f"excludes {excluded}" in str(error.value)


def test_drill_first_prints_machines_and_duration(fake_target: FakeTarget) -> None:
    fake_target.chaos = {"stop_after_s": 45}
    fake_target.run()
    assert fake_target.messages[:3] == [
        "This drill breaks machines of lab on purpose:",
        f"  power cut: {TUNNEL_CLIENT.name}, for 0.3 s",
        "It stops early when visitors have been without the site for 45 s (chaos.stop_after_s).",
    ]


def test_plan_describes_every_step() -> None:
    def describe_steps(name: str) -> list[str]:
        return describe_plan(
            ENVIRONMENT,
            [select_targets(DRILLS[name], FACTS, 1, round_number) for round_number in range(DRILLS[name].rounds)],
        )

    assert "  power cut: srvdbm-mgm01, for 40 s" in describe_steps("arbitrator-trap")
    assert describe_steps("arbitrator-trap")[2].endswith(", for 25 s, 15 s after the start")
    first, second = describe_steps("data-node-partition")[1:3]
    names = re.fullmatch(r"  partition: (srvdbm0[12]) from (srvdbm0[12]), for 20 s", first)
    assert names
    assert second == f"  then partition: {names[2]} from {names[1]}, for 20 s"


@pytest.mark.parametrize(
    ("allowed_s", "verdict", "reason"),
    [
        (300, Verdict.INCONCLUSIVE, r"the drill stopped early: .*without the site \(site, LAN\) for \d+ s: .*"),
        (0.1, Verdict.REFUTED, r"site, LAN: back after .*, 0\.1 s allowed"),
    ],
)
def test_drill_stops_when_site_is_down_too_long(
    fake_target: FakeTarget, allowed_s: float, verdict: Verdict, reason: str
) -> None:
    """It fails only if the target's own timers allow less: a machine that boots may need more."""
    fake_target.chaos = {"stop_after_s": 0.5}
    fake_target.on_fault = lambda: setattr(fake_target, "get_probe_error", lambda: "OSError: HTTP 500")
    started_s = time.monotonic()
    steps = (FaultStep("power cut", "connector", 60),)
    drill = replace(DRILL, steps=steps, budgets=lambda _: {"vip": Budget({"boot": allowed_s})})
    finding = fake_target.run(drill).finding
    assert time.monotonic() - started_s < 50, "the drill did not stop early"
    assert (finding.verdict, re.fullmatch(reason, finding.reason) is not None) == (verdict, True), finding.reason
    fake_target.assert_healed()


def test_drill_waits_for_site_after_faults_are_undone(fake_target: FakeTarget) -> None:
    """A virtual machine may boot for longer than `stop_after_s`."""
    fake_target.chaos = {"stop_after_s": 0.8}

    def recover() -> None:
        fake_target.get_probe_error = str
        fake_target.states["site"] = HEALTHY_STATE

    def fail() -> None:
        fake_target.get_probe_error = lambda: "OSError: HTTP 500"
        fake_target.states["site"] = PartState("HTTP 500")
        threading.Timer(1.8, recover).start()

    fake_target.on_fault = fail
    finding = fake_target.run().finding
    assert finding.verdict is Verdict.PROVEN, finding.reason


def test_drill_stops_after_computer_slept(fake_target: FakeTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    """The monotonic clock stops during sleep: without this check, the fault would last too long."""
    fake_target.on_fault = lambda: monkeypatch.setattr(monitor, "get_suspended_s", lambda: 1e9)
    finding = fake_target.run(replace(DRILL, steps=(FaultStep("power cut", "connector", 60),))).finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert "this computer slept for" in finding.reason
    fake_target.assert_healed()


def test_lab_allows_longer_outage_than_any_drill_budget() -> None:
    stop_s = load_environment(find_environment("lab")).chaos.stop_after_s
    storm = create_drill([FaultStep("power cut", "srv-nfs01", 30, after_s=60)], 1)  # the default length of `storm`
    budgets_s = {
        each.name: max(budget.total_s for service, budget in compute_budgets(each).items() if service in VISITORS)
        for each in (*DRILLS.values(), storm)
    }
    assert {name: seconds for name, seconds in budgets_s.items() if seconds >= stop_s} == {}


@pytest.mark.parametrize(
    ("fail", "reason"),
    [
        (
            lambda target: setattr(target, "machines_down", lambda: ["srv-tunnel01", "srv-nfs01"]),
            "more machines are down than chaos.machines_down_max allows (down: srv-tunnel01, srv-nfs01)",
        ),
        (
            lambda target: setattr(target, "machines_down", Mock(side_effect=HypervisorError("timed out"))),
            "the hypervisor no longer reports which machines are down: HypervisorError",
        ),
        (
            lambda target: setattr(target, "announcer_and_leader", Mock(side_effect=RuntimeError("no such pod"))),
            "monitoring the target failed: RuntimeError: no such pod",
        ),
        (
            lambda target: setattr(target.recorders["chaos.record.probe"], "exit_code", -9),
            "the recorder of probes has exited (exit code -9)",
        ),
        (
            lambda target: setattr(target.recorders["chaos.record.workload"], "exit_code", -9),
            "the recorder of writes has exited (exit code -9)",
        ),
        # Without a healer, a drill that is killed later would leave its faults.
        (lambda target: setattr(target.healer, "exit_code", -9), "the healer has exited (exit code -9)"),
    ],
)
def test_drill_that_is_no_longer_safe_stops_and_heals(
    fake_target: FakeTarget, fail: Callable[[FakeTarget], None], reason: str
) -> None:
    fake_target.chaos = {"machines_down_max": 1}
    fake_target.on_fault = lambda: fail(fake_target)
    finding = fake_target.run().finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert reason in finding.reason
    fake_target.assert_healed()


def test_only_the_monitor_asks_a_target_that_is_recovering(
    fake_target: FakeTarget, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second reader would take CPU time from the target, when it is shortest of it."""
    asked, check_healthy = [], state.TargetState.check_healthy

    def count(target: state.TargetState) -> bool:
        asked.append(fake_target.states["site"])
        return check_healthy(target)

    def break_site() -> None:
        fake_target.states["site"] = PartState("HTTP 500")
        record = fake_target.folder / "drill" / FILE
        poll("the monitor's check", lambda: "HTTP 500" in record.read_text(), timeout_s=10, interval_s=0.05)

    monkeypatch.setattr(state.TargetState, "check_healthy", count)
    fake_target.on_fault = break_site
    assert "found site: HTTP 500" in fake_target.run().finding.reason
    assert asked == [HEALTHY_STATE]  # before the fault


def test_drill_fails_when_target_does_not_recover(fake_target: FakeTarget) -> None:
    fake_target.on_fault = lambda: fake_target.states.update(nodes=PartState("srvk8s-worker01 NotReady"))
    finding = fake_target.run().finding
    assert finding == Finding(
        Verdict.REFUTED, "expected a healthy target within 2 s (boot 2 s), found nodes: srvk8s-worker01 NotReady"
    )
    fake_target.assert_healed()


@pytest.mark.parametrize(("error", "said"), [(None, "move Pod a"), (OSError("late"), "until the next build: late")])
def test_displaced_replica_is_moved_back_after_the_record_has_ended(fake_target, error, said):
    fake_target.site_running = Mock(pending=lambda: ["move Pod a"], apply=Mock(side_effect=error))
    fake_target.run()
    assert fake_target.history.phase("end")
    assert (fake_target.site_running.apply.call_count, fake_target.messages[-1].endswith(said)) == (1, True)
    assert read_help(fake_target.history)[-1].endswith("haproof stepped in: move Pod a")
    assert fake_target.history.ended_s == fake_target.history.select(Phase)[-1].at_s


@pytest.mark.parametrize(
    ("printed", "reason"), [("17", ""), ("0", "no packet was dropped"), ("", "packets could not be counted")]
)
def test_network_fault_must_show_its_dropped_packets(fake_target, monkeypatch, printed, reason):
    for method in ("inject", "heal"):
        monkeypatch.setattr(FilterFault, method, do_nothing)
    monkeypatch.setattr(FilterFault, "_read_line", lambda *given: printed if given[-1] == READ_DROPPED else "")
    finding = fake_target.run(replace(DRILL, steps=(FaultStep("packet loss", "connector", 0.3),))).finding
    assert finding.verdict is (Verdict.INCONCLUSIVE if reason else Verdict.PROVEN), finding.reason
    assert reason in finding.reason


def test_result_says_which_failures_the_drill_avoids(fake_target):
    result = fake_target.run(replace(DRILL, avoids=DRILLS["endpoint-api-frozen"].avoids))
    text = " ".join(format_result(fake_target.history, result).split())
    assert "Help: haproof stopped kubelet at first" in text
    assert f"Help: {FRESH_PORTS}" in text
    assert "stepped in" not in text


@pytest.mark.parametrize("error", [KeyboardInterrupt, OSError])
def test_drill_that_stopped_early_moves_no_replica(fake_target, error):
    fake_target.site_running, fake_target.on_fault = Mock(), Mock(side_effect=error)
    fake_target.run()
    assert fake_target.site_running.mock_calls == []


def test_ctrl_c_heals_and_evaluates(fake_target: FakeTarget) -> None:
    fake_target.on_fault = Mock(side_effect=KeyboardInterrupt)
    finding = fake_target.run().finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert "the drill stopped early: it was interrupted" in finding.reason
    assert "never undone" not in finding.reason
    assert [fault.step for fault in fake_target.history.select(FaultEvent)] == ["inject", "injected", "heal", "healed"]
    assert fake_target.pending_at_recorder_exit == [], "the drill healed only after the recorders had exited"
    fake_target.assert_healed()


@pytest.mark.usefixtures("_default_handler")
def test_discarded_ctrl_c_prevents_the_fault(fake_target, monkeypatch):
    monkeypatch.setattr(DrillRun, "_describe", lambda *_: discard_interrupt())
    assert "the drill stopped early: it was interrupted" in fake_target.run().finding.reason
    assert not list(fake_target.history.select(FaultEvent))


@pytest.mark.usefixtures("_default_handler")
def test_discarded_ctrl_c_ends_the_fault(fake_target):
    fake_target.on_fault = discard_interrupt
    assert "the drill stopped early: it was interrupted" in fake_target.run().finding.reason
    assert not fake_target.history.phase("redundancy")
    fake_target.assert_healed()


def test_stopped_drill_deletes_its_posts_when_machines_have_booted(fake_target: FakeTarget) -> None:
    """After an early stop, the SQL node or the file server may still boot."""
    unreachable = ActionFailed("no connection", machine="srvdbm-sql01")
    fake_target.delete_data = delete = Mock(side_effect=[unreachable, unreachable, None])
    fake_target.on_fault = lambda: setattr(fake_target.healer, "exit_code", -9)
    fake_target.run()
    assert delete.call_count == 3
    assert not [line for line in fake_target.messages if "could not be deleted" in line]


@pytest.mark.usefixtures("_default_handler")
@pytest.mark.parametrize("interrupt", [Mock(side_effect=KeyboardInterrupt), discard_interrupt, replace_interrupt])
def test_ctrl_c_prevents_next_drill(fake_target, monkeypatch, interrupt):
    fake_target.on_fault = interrupt
    monkeypatch.setattr("steps.drills.start_healer", lambda *_: nullcontext(fake_target.healer))
    drill_runner = DrillRunner(fake_target.session, "lab", 1, fake_target.folder, fake_target.add_message)
    with pytest.raises(KeyboardInterrupt, match="connector-power"):
        drill_runner.run(DRILL)
    assert any("inconclusive: the drill stopped early" in line for line in fake_target.messages), (
        "the drill was not evaluated"
    )
    fake_target.assert_healed()


def test_failed_heal_is_reported_and_stays_in_journal(fake_target: FakeTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fake_target.powers, "start", Mock(side_effect=HypervisorError("the storage is locked")))
    assert fake_target.run().finding.verdict is Verdict.INCONCLUSIVE
    output = "\n".join(fake_target.messages)
    assert f"power cut of {TUNNEL_CLIENT.name} is NOT undone: the storage is locked" in output
    assert f"manual fix: qm start {TUNNEL_CLIENT.vmid}" in output
    assert fake_target.journal.list_pending() == [PendingHeal("power cut", TUNNEL_CLIENT.vmid)]


def test_unwritable_journal_is_reported(fake_target: FakeTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    disk_full = Mock(side_effect=OSError(28, "No space left on device"))
    fake_target.on_fault = lambda: monkeypatch.setattr(Journal, "_write", disk_full)
    finding = fake_target.run().finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert "No space left on device" in finding.reason
    assert set(fake_target.powers.states.values()) == {"running"}


def test_full_disk_keeps_recorded_probes(fake_target: FakeTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    original_record = EventWriter.record

    def record_probes_only(event_writer: EventWriter, event: Event, *, durable: bool = False) -> None:
        if not isinstance(event, ProbeResult | WriteResult):
            raise HistoryError("history.jsonl: No space left on device")
        original_record(event_writer, event, durable=durable)

    fake_target.on_fault = lambda: monkeypatch.setattr(EventWriter, "record", record_probes_only)
    finding = fake_target.run().finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert any("No space left on device" in line for line in fake_target.messages)
    assert [fault.step for fault in fake_target.history.select(FaultEvent)] == ["inject", "injected"]
    assert len(fake_target.history.select(ProbeResult)) > 20
    fake_target.assert_healed()


def test_clock_step_is_reported_and_ignored(fake_target: FakeTarget) -> None:
    clock_step_s = [0.0]
    fake_target.clock_s = lambda: time.time() + clock_step_s[0]
    fake_target.on_fault = lambda: clock_step_s.__setitem__(0, -3600.0)
    result = fake_target.run()
    assert result.finding.verdict is Verdict.PROVEN, result.finding.reason
    assert [change.state for change in fake_target.history.select(StateChange) if change.subject == "clock"] == [
        "stepped by -3600.0 s"
    ]
    offsets = [phase.clock_offset_s or 0.0 for phase in fake_target.history.select(Phase)]
    assert offsets[-1] - offsets[0] == pytest.approx(-3600, abs=1)
    assert result.detected_s is None


def test_pressure_on_this_computer_is_recorded(fake_target, monkeypatch):
    monkeypatch.setattr(pressure, "INTERVAL_S", 0.1)
    fake_target.run()
    samples = fake_target.history.select(Pressure)
    assert {sample.machine for sample in samples} == {""}
    assert any(sample.steal_percent is not None for sample in samples)
    fake_target.save_logs.assert_not_called()


def test_machine_that_answers_without_power_makes_the_drill_inconclusive(fake_target, monkeypatch):
    monkeypatch.setattr(silence, "is_responding", lambda *_: True)
    reason = "the fault (power cut) did not take effect: srv-tunnel01 was not seen to go down"
    assert fake_target.run().finding == Finding(Verdict.INCONCLUSIVE, reason)


def test_fault_between_two_checks_is_seen_on_a_machine_that_cannot_be_asked(fake_target, monkeypatch):
    monkeypatch.setattr(monitor, "ask_machines", lambda *_: [])  # as for machines that share an address
    monkeypatch.setattr(monitor, "CHECK_INTERVAL_S", 600)
    assert fake_target.run().finding.verdict is Verdict.PROVEN
    states = [change.state for change in fake_target.history.select(StateChange) if change.subject == monitor.MACHINES]
    assert states == [f"{DOWN_PREFIX}srv-tunnel01"]


def test_check_that_does_not_finish_is_no_failure_of_the_target(fake_target):
    fake_target.on_fault = lambda: fake_target.states.update(nodes=state.TIMED_OUT)
    finding = fake_target.run().finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert "the target's health could not be checked: nodes" in finding.reason


def test_errors_that_never_end_fail_the_drill_and_its_logs_are_saved(fake_target):
    errors = cycle(["", "", "OSError: HTTP 503"])
    fake_target.on_fault = lambda: setattr(fake_target, "get_probe_error", lambda: next(errors))
    began_s = time.time()
    result = fake_target.run()
    assert result.finding.verdict is Verdict.REFUTED
    assert "failures did not end" in result.finding.reason
    since_s, until_s = fake_target.save_logs.call_args.args[2]
    assert began_s < since_s < until_s < time.time() + 1


@pytest.mark.parametrize(
    ("promises_s", "message"),
    [
        ({"connector-power": {"vipp": 3}}, "this drill probes no service “vipp”; did you mean vip"),
        ({"connector-pwer": {"vip": 3}}, "no drill is called “connector-pwer”; did you mean connector-power"),
    ],
)
def test_promise_for_unknown_drill_or_service_is_rejected(
    fake_target: FakeTarget, promises_s: dict[str, dict[str, float]], message: str
) -> None:
    fake_target.chaos = {"promises_s": promises_s}
    with pytest.raises(DrillNotStarted, match=message):
        fake_target.run()
    assert not (fake_target.folder / "drill" / FILE).exists()


def test_promised_time_replaces_longer_budget(fake_target: FakeTarget) -> None:
    fake_target.chaos = {"promises_s": {"connector-power": {"vip": 3, "write/row": 5}}}

    def create_budgets(_: BudgetContext) -> Mapping[str, Budget]:
        full_outage = Budget({"takeover": 9.0})
        return {
            "vip": Budget({"duration of the fault": 4.0, "boot": 6.0}, full_outage),
            "write/row": Budget({"takeover": 2.0}, full_outage),
        }

    fake_target.run(Drill("connector-power", DRILL.description, DRILL.steps, create_budgets))
    limits = {limit.service: limit for limit in fake_target.history.select(TimeLimit)}
    assert limits["vip"].formula == "promised by the environment: 3 s"
    assert (limits["vip"].seconds, limits["vip"].full_outage_s, limits["vip"].during_fault_s) == (3, 3, 3)
    assert limits["write/row"].formula == "takeover 2 s; full outage: takeover 9 s; promised by the environment: 5 s"
    assert limits["page/vip"].seconds == 3, "what is promised for the site binds its pages"


def test_drill_without_matching_machine_is_not_tested(fake_target: FakeTarget) -> None:
    selector = "API endpoint that announces"
    with pytest.raises(NotTested, match=rf"need \d of “{selector}”, found none"):
        fake_target.run(Drill("x", "x", (FaultStep("power cut", selector),), DRILL.budgets))
    fake_target.assert_healed()


def test_unsupported_fault_is_not_tested(fake_target: FakeTarget) -> None:
    with pytest.raises(NotTested, match=r"hypervisor lost of srv\S+: the target has one hypervisor"):
        fake_target.run(Drill("x", "x", (FaultStep("hypervisor lost", "everything"),), DRILL.budgets))
    fake_target.assert_healed()


def test_backup_that_starts_after_the_plan_stops_the_drill_before_its_fault(fake_target, monkeypatch):
    monkeypatch.setattr(runner, "explain_running_backup", Mock(side_effect=["", "vzdump runs on pve"]))
    fake_target.on_fault = lambda: pytest.fail("a fault was injected")
    finding = fake_target.run().finding
    assert (finding.verdict, "vzdump runs on pve" in finding.reason) == (Verdict.INCONCLUSIVE, True)
