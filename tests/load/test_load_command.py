"""`python -m load`: error messages, permissions, exit codes, and the reports of complete and incomplete runs."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from kubernetes.client.exceptions import ApiException
from typer.testing import CliRunner, Result

from clients.local_state import State
from common.errors import ActionFailed
from common.poll import DeadlineExceeded
from environments.model import Objective
from haproof.commands import load as command
from health.built import UnreadableResponse
from load import campaign, disruptions
from load.capacity.result import CapacityResult
from load.capacity.trials import InvalidTrial, Trials
from load.disruptions import RollingUpdate
from load.plan import Editor, Plan
from load.results import report
from load.results.objective import summarize_record
from load.results.record import End, EventMark, LoadCounters, RecordError, RecordHeader, Sample, read
from load.results.samples import Sampler
from load.run import LoadIncomplete, LoadNotStarted
from tests.leaks import find_leaks, find_secrets
from tests.load.test_load import HEADER, LAB, LAB_SUBJECT, count_one_minute, write_record
from tests.load.test_load_generator import site, url

CAPACITY = 20.0  # visitors per second that the simulated site can serve
UNLOCKED = SimpleNamespace(locked=lambda _: nullcontext())


def create_session(**changes: Any) -> Any:
    session = SimpleNamespace(
        require_built=lambda: session,
        environment=LAB.model_copy(update=changes),
        shell=None,
        state=UNLOCKED,
        cluster=None,
        locked=UNLOCKED.locked,
    )
    return session


@pytest.fixture
def session(monkeypatch: pytest.MonkeyPatch) -> Any:
    """The lab's environment with this machine as the virtual address, and without access to the lab's machines."""
    fake_session = create_session(wordpress=LAB.wordpress.model_copy(update={"vip": IPv4Address("127.0.0.1")}))
    monkeypatch.setattr(campaign, "open_session", lambda *_, **__: fake_session)
    monkeypatch.setattr(campaign, "create_editor", lambda *_: Editor(user="editor", password="word"))
    monkeypatch.setattr("load.subject.sample_by_ssh", lambda _: create_sampler())
    monkeypatch.setattr(campaign, "delete_written_content", lambda _: None)
    return fake_session


@contextmanager
def create_sampler() -> Iterator[Sampler]:
    yield Sampler()


def run_command(*arguments: str) -> Result:
    return CliRunner().invoke(command.app, list(arguments))


# Errors


@pytest.mark.parametrize(
    "arguments", [["run", "--rate", "0"], ["capacity", "--start", "0"], ["run", "--duration", "-1"]]
)
def test_invalid_rate_or_duration_is_one_clear_message(arguments: list[str], session: Any, tmp_path: Path) -> None:
    result = run_command(*arguments, "--out", str(tmp_path / "run"))
    assert (result.exit_code, "expected a rate and a duration above 0" in result.output) == (2, True)
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("start", ["0.4", "10001"])
def test_start_rate_outside_the_limits_is_one_clear_message(start: str, session: Any, tmp_path: Path) -> None:
    with site() as server:
        result = run_command(
            "capacity", "--chaos", "lab", "--start", start, "--to", url(server), "--out", str(tmp_path / "run")
        )
    assert (result.exit_code, result.output) == (2, f"expected a --start from 0.5/s to 10000/s, got {start}/s\n")
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("command_name", ["run", "capacity"])
def test_unreachable_site_is_one_clear_message(command_name: str, session: Any, tmp_path: Path) -> None:
    result = run_command(command_name, "--chaos", "lab", "--to", "http://127.0.0.1:9/", "--out", str(tmp_path / "run"))
    assert (result.exit_code, "does not respond" in result.output) == (2, True)
    assert not (tmp_path / "run").exists()


def test_capacity_without_an_objective_is_one_clear_message(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    session = create_session(load=LAB.load.model_copy(update={"objective": None}))
    monkeypatch.setattr(campaign, "open_session", lambda *_, **__: session)
    result = run_command("capacity", "--out", str(tmp_path / "run"))
    assert (result.exit_code, "has no load.objective" in result.output) == (2, True)


def test_unknown_visits_are_rejected_with_a_list_of_known_ones(session: Any) -> None:
    with site() as server:
        result = run_command("run", "--to", url(server), "--visits", "read,steal")
    assert (result.exit_code, "'steal' is not a valid Visit; expected some of " in result.output) == (2, True)


# Permissions


@pytest.fixture
def captured_plans(session: Any, monkeypatch: pytest.MonkeyPatch) -> list[Plan]:
    """The plans of all load that would be sent; the site counts as reachable."""
    plans: list[Plan] = []

    def capture_plan(plan: Plan, *_: Any) -> None:
        plans.append(plan)
        raise LoadNotStarted("this test sends nothing")

    monkeypatch.setattr(campaign, "check_site", lambda *_: None)
    monkeypatch.setattr(campaign, "list_pages", lambda *_: ("/about/",))
    monkeypatch.setattr(campaign, "run", capture_plan)
    return plans


@pytest.mark.parametrize(
    ("chaos", "allowed", "message"),
    [
        ("lab", False, "chaos.allowed is false in the environment lab"),
        ("", True, "--chaos lab"),
        ("seed", True, "--chaos lab"),
    ],
)
@pytest.mark.parametrize(
    ("arguments", "effect"),
    [
        ("run", "writes on the site (comment, edit, publish, upload)"),
        ("run --visits read,comment", "writes on the site (comment)"),
        ("run --visits read --rolling-update", "replaces every replica"),
        ("run --visits read --rate 11", "may overload the site (11 visitors per second)"),
        ("capacity --visits read", "raises the rate until the site fails"),
        ("capacity --visits read --degraded", "powers off a worker, then a data node"),
    ],
)
def test_writing_or_overloading_needs_permission_and_the_environments_name(
    arguments: str, effect: str, chaos: str, *, allowed: bool, message: str, session: Any, captured_plans: list[Plan]
) -> None:
    session.environment = session.environment.model_copy(
        update={"chaos": LAB.chaos.model_copy(update={"allowed": allowed})}
    )
    result = run_command(*arguments.split(), "--chaos", chaos)
    assert (result.exit_code, captured_plans) == (2, [])
    assert effect in result.output
    assert message in result.output


def test_reading_needs_neither_permission_nor_password(captured_plans: list[Plan]) -> None:
    run_command("run", "--visits", "read,search")
    assert [plan.editor for plan in captured_plans] == [None]


def test_visitors_get_the_own_pages_of_the_target_and_of_no_other_site(captured_plans: list[Plan]) -> None:
    run_command("run", "--visits", "read")
    run_command("run", "--visits", "read", *OTHER_SITE.split())
    assert [plan.pages for plan in captured_plans] == [("/about/",), ()]


def test_administrators_password_is_sent_only_to_the_target(captured_plans: list[Plan]) -> None:
    run_command("run", "--visits", "edit", "--chaos", "lab")
    assert [plan.editor.password for plan in captured_plans if plan.editor] == ["word"]
    captured_plans.clear()
    for other_url in ("http://www.example.net/", "http://127.0.0.1:8080/"):
        result = run_command("run", "--to", other_url, "--visits", "edit", "--chaos", "lab")
        assert (result.exit_code, captured_plans) == (2, [])
        assert "--to vip or --to public" in result.output


OTHER_SITE = "--to http://www.example.net/ --confirm-host www.example.net --contact me@example.org"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("run --to http://www.example.net/ --contact me@example.org", "--confirm-host www.example.net"),
        (f"run {OTHER_SITE} --confirm-host example.net", "--confirm-host www.example.net"),
        # URL parsers disagree about the host of this URL; the name must match the host that gets the requests.
        ("run --to http://www.example.net\\@127.0.0.1/ --contact me@example.org", "--confirm-host www.example.net"),
        ("run --to http://www.example.net/ --confirm-host www.example.net", "--contact"),
        (f"run {OTHER_SITE} --rate 11", "at most 10 visitors per second"),
        (f"run {OTHER_SITE} --rate 3 --shape spike", "at most 10 visitors per second"),
        (f"run {OTHER_SITE} --visits comment --chaos lab", "load may only read there"),
        ("capacity --to http://www.example.net/ --chaos lab", "load may only read there"),
    ],
)
def test_load_on_another_site_needs_its_name_a_contact_and_a_low_rate(
    arguments: str, message: str, captured_plans: list[Plan]
) -> None:
    result = run_command(*arguments.split())
    assert (result.exit_code, captured_plans) == (2, [])
    assert message in result.output


def test_user_agent_on_another_site_contains_the_contact(captured_plans: list[Plan]) -> None:
    run_command("run", *OTHER_SITE.split())
    assert [(str(plan.url), plan.user_agent) for plan in captured_plans] == [
        ("http://www.example.net/", "haproof-load (+me@example.org)")
    ]


@pytest.mark.slow
def test_user_agent_on_the_target_contains_the_administrators_address(session: Any, tmp_path: Path) -> None:
    with site() as server:
        run_command("run", "--to", url(server), "--duration", "1", "--out", str(tmp_path / "run"))
    assert (tmp_path / "run" / report.PAGE).exists()  # on a busy machine the run may be invalid
    assert server.agents == {f"haproof-load (+{LAB.wordpress.admin_email})"}


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (
            "run --duration 90",
            ["http://127.0.0.1/", "10 visitors per second (constant) for 1.5 min", "writes on the site"],
        ),
        ("run --visits read --duration 10", ["(constant) for 10 s to"]),
        ("run --visits read", ["http://127.0.0.1/", "only reads"]),
        ("capacity --start 2", ["http://127.0.0.1/", "from 2 visitors per second", "min", "until the site fails"]),
    ],
)
def test_dry_run_describes_the_load_and_sends_nothing(
    arguments: str, expected: list[str], captured_plans: list[Plan]
) -> None:
    result = run_command(*arguments.split(), "--dry-run", "--chaos", "lab")
    assert (result.exit_code, captured_plans) == (0, [])
    assert [part for part in expected if part not in result.output] == []


@pytest.mark.parametrize("command_name", ["run", "capacity"])
def test_locked_target_gets_no_load(command_name: str, session: Any, tmp_path: Path) -> None:
    """The clean-up after a load test would delete what a running drill writes: both use the same mark."""
    session.locked = State(tmp_path).locked
    with site() as server, State(tmp_path).locked("a drill"):
        result = run_command(command_name, "--chaos", "lab", "--to", url(server), "--out", str(tmp_path / "run"))
    assert (result.exit_code, "in use by" in result.output) == (2, True)
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("address", ["nowhere", "host:port", ":5557"])
def test_invalid_coordinator_address_is_one_clear_message(address: str) -> None:
    result = run_command("work", address)
    assert (result.exit_code, "expected HOST:PORT" in result.output) == (2, True)


def test_remote_workers_need_the_runs_secret(session: Any) -> None:
    for arguments in ("work 127.0.0.1:9", "run --visits read --remote-workers 1"):
        result = run_command(*arguments.split())
        assert (result.exit_code, "expected the run's secret on standard input" in result.output) == (2, True)


# Runs


@dataclass
class FakeGenerator:
    """Replaces Locust's processes: writes the record that `create_record` returns, and raises `error`."""

    create_record: Callable[[Plan], tuple[Any, End]]
    error: Exception | None = None

    def __call__(self, plan: Plan, header: RecordHeader, folder: Path, *_: Any) -> None:
        if isinstance(self.error, LoadNotStarted):
            raise self.error
        counters, end = self.create_record(plan)
        folder.mkdir(parents=True)
        write_record(folder, counters, end=end)
        if self.error:
            raise self.error


def test_report_is_written_even_if_the_cleanup_fails(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fail(_: Any) -> None:
        raise ActionFailed("the SQL node does not answer", machine="srvdbm-sql01")

    monkeypatch.setattr(campaign, "delete_written_content", fail)
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (count_one_minute(), End())))
    with site() as server:
        result = run_command(
            "run", "--to", url(server), "--visits", "comment", "--chaos", "lab", "--out", str(tmp_path / "run")
        )
    assert (result.exit_code, "could not remove this run's posts" in result.output) == (0, True)
    assert (tmp_path / "run" / report.PAGE).exists()


def test_run_cleans_up_also_if_its_record_is_lost(session, monkeypatch, tmp_path):
    def fail(*_):
        raise RecordError("not saved")

    cleaned = []
    monkeypatch.setattr(campaign, "delete_written_content", cleaned.append)
    monkeypatch.setattr(campaign, "run", fail)
    with site() as server:
        run_command("run", "--to", url(server), "--visits", "comment", "--chaos", "lab", "--out", str(tmp_path / "run"))
    assert cleaned == [session]


def test_last_line_has_the_p95_of_slow_pages_behind_fast_assets(tmp_path):
    counters = LoadCounters()
    counters.count_request("page", 0, 4)
    for _ in range(30):
        counters.count_request("asset", 0, 0.004)
    write_record(tmp_path, counters)
    line = "page: p95 is 4002 ms, limit 500 ms; highest p95 4002 ms (page), 31 requests"
    assert line in run_command("report", str(tmp_path)).output


@pytest.mark.parametrize(
    ("counters", "end", "code"),
    [
        (count_one_minute(), End(), 0),
        (count_one_minute(slow_s=3), End(), 1),
        (count_one_minute(late=20), End(), 3),
        (count_one_minute(), End(incomplete="interrupted"), 3),
    ],
)
def test_run_and_its_report_have_the_same_exit_code(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, counters: Any, end: End, code: int
) -> None:
    error = LoadIncomplete(end.incomplete) if end.incomplete else None
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (counters, end), error))
    with site() as server:
        assert run_command("run", "--to", url(server), "--out", str(tmp_path / "run")).exit_code == code
    assert run_command("report", str(tmp_path / "run")).exit_code == code


def test_load_that_did_not_start_leaves_no_report(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    error = LoadNotStarted("nothing was sent: 0 of 1 workers connected within 60 s")
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (count_one_minute(), End()), error))
    with site() as server:
        for command_name in ("run", "capacity"):
            result = run_command(
                command_name, "--chaos", "lab", "--to", url(server), "--out", str(tmp_path / command_name)
            )
            assert (result.exit_code, "nothing was sent: 0 of 1 workers connected" in result.output) == (2, True)
            assert not (tmp_path / command_name).exists()


# Rolling updates


def test_failed_rolling_update_makes_the_run_invalid(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def fail(*_: Any) -> None:
        raise ConnectionResetError("the API does not answer")

    monkeypatch.setattr(disruptions, "KINDS", {"rolling restart": SimpleNamespace(inject=fail)})

    class StartingGenerator(FakeGenerator):
        def __call__(self, plan: Plan, header: RecordHeader, folder: Path, *callbacks: Any) -> None:
            on_start = callbacks[-1]
            on_start()
            super().__call__(plan, header, folder)

    monkeypatch.setattr(campaign, "run", StartingGenerator(lambda _: (count_one_minute(), End())))
    with site() as server:
        arguments = ["--duration", "0.1", "--rolling-update", "--chaos", "lab", "--out", str(tmp_path / "run")]
        update = RollingUpdate(session, 0)
        monkeypatch.setattr(campaign, "RollingUpdate", lambda *_, **__: update)
        monkeypatch.setattr(update, "_load_ended", SimpleNamespace(wait=lambda _: False, set=lambda: None))
        result = run_command("run", "--to", url(server), *arguments)
    assert result.exit_code == 3
    assert "the rolling update failed: the API does not answer" in result.output
    assert (tmp_path / "run" / report.PAGE).exists()


def test_rolling_update_that_did_not_start_has_no_mark() -> None:
    update = RollingUpdate(create_session(), after_s=60)
    with update.during():
        update.begin()
    assert update.failure == "it had not started when the run ended"
    assert update.marks(0.0) == []


def test_time_of_a_rolling_update_is_relative_to_the_first_second_of_load(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(disruptions, "KINDS", {"rolling restart": SimpleNamespace(inject=lambda *_: None)})
    monkeypatch.setattr(disruptions, "unready_replicas", lambda _: [])
    update = RollingUpdate(create_session(), after_s=0)
    monkeypatch.setattr(update, "_load_ended", SimpleNamespace(wait=lambda _: False, set=lambda: None))
    with update.during():
        update.begin()
    assert update.failure == ""
    assert update.began_s is not None
    (mark,) = update.marks(update.began_s - 7)
    assert mark.began_s == pytest.approx(7)


# Searches for the capacity


def simulate_site(plan: Plan) -> tuple[Any, End]:
    return count_one_minute(slow_s=3 if plan.segments[0].first_rate > CAPACITY else 0.05), End()


def test_capacity_is_measured_and_stored(session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(campaign, "run", FakeGenerator(simulate_site))
    with site() as server:
        result = run_command("capacity", "--chaos", "lab", "--to", url(server), "--out", str(tmp_path / "run"))
    assert result.exit_code == 0
    (search,) = CapacityResult.read(tmp_path / "run").searched
    assert search.capacity.highest_passing_rate <= CAPACITY < search.capacity.lowest_failing_rate
    assert (tmp_path / "run" / report.PAGE).exists()


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["ctrl-c in a trial", "ctrl-c between trials", "invalid trial"])
def test_interrupted_search_is_reported_as_incomplete_with_its_trials(
    cause: str, session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    end_by_cause = {
        "invalid trial": End(incomplete="a worker is gone"),
        "ctrl-c in a trial": End(incomplete="interrupted"),
    }
    count = 0

    def create_record(plan: Plan) -> tuple[Any, End]:
        nonlocal count
        count += 1
        if count < 4:
            return simulate_site(plan)
        if cause == "ctrl-c between trials":
            raise KeyboardInterrupt
        return count_one_minute(), end_by_cause[cause]

    monkeypatch.setattr(campaign, "run", FakeGenerator(create_record))
    with site() as server:
        result = run_command("capacity", "--chaos", "lab", "--to", url(server), "--out", str(tmp_path / "run"))
    assert result.exit_code == 3
    capacity_result = CapacityResult.read(tmp_path / "run")
    assert len(capacity_result.searched[0].trials) == 3
    assert not capacity_result.searched[0].whole
    assert capacity_result.searched[0].capacity.highest_passing_rate == 0
    assert ("a worker is gone" if cause == "invalid trial" else "interrupted") in capacity_result.incomplete
    assert "Incomplete: " in (tmp_path / "run" / report.PAGE).read_text()
    assert "all is well (incomplete): the capacity is unknown, because no rate was held" in result.output
    assert json.loads((tmp_path / "run" / report.DATA).read_text())["sizing"] == []


def test_search_that_is_interrupted_in_its_first_trial_has_a_page(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (count_one_minute(), End(incomplete="interrupted"))))
    with site() as server:
        result = run_command("capacity", "--chaos", "lab", "--to", url(server), "--out", str(tmp_path / "run"))
    assert (result.exit_code, str(tmp_path / "run" / report.PAGE) in result.output) == (3, True)
    (tmp_path / "run" / report.PAGE).unlink()
    assert run_command("report", str(tmp_path / "run")).exit_code == 3
    assert "interrupted; so far no results" in (tmp_path / "run" / report.PAGE).read_text()


def test_report_of_a_degraded_trial_names_the_condition(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(campaign, "keep_outage", lambda *_: nullcontext())
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (count_one_minute(slow_s=3), End())))
    with site() as server:
        arguments = ["--start", "0.5", "--duration", "30", "--to", url(server), "--out", str(tmp_path / "run")]
        assert run_command("capacity", "--degraded", "--chaos", "lab", *arguments).exit_code == 1
    for search in CapacityResult.read(tmp_path / "run").searched:
        folder = tmp_path / "run" / search.trials[-1].folder
        marks = [line for line in read(folder) if isinstance(line, EventMark)]
        degraded = search.condition != "all is well"
        assert marks == ([EventMark(what=search.condition, began_s=0, ended_s=30)] if degraded else [])
        assert (f"{search.condition}: from 0.0 s to 30.0 s" in (folder / report.PAGE).read_text()) is degraded


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (DeadlineExceeded("a healthy target", 600, "nodes: srvk8s-worker01 NotReady"), "srvk8s-worker01 NotReady"),
        (ApiException(503, "Service Unavailable"), "the Kubernetes API returned 503 Service Unavailable"),
        (UnreadableResponse("unreadable response: KeyError"), "unreadable response: KeyError"),
    ],
)
def test_results_are_kept_if_the_target_stays_unhealthy_after_a_power_cut(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, error: Exception, message: str
) -> None:
    @contextmanager
    def keep_outage(*_: Any) -> Iterator[None]:
        yield
        raise error

    monkeypatch.setattr(campaign, "keep_outage", keep_outage)
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (count_one_minute(slow_s=3), End())))
    monkeypatch.setattr(report, "write", lambda folder: summarize_record(read(folder)))
    with site() as server:
        arguments = ["--start", "0.5", "--to", url(server), "--out", str(tmp_path / "run")]
        result = run_command("capacity", "--degraded", "--chaos", "lab", *arguments)
    assert (result.exit_code, message in result.output) == (3, True)
    assert [search.condition for search in CapacityResult.read(tmp_path / "run").searched] == [
        "all is well",
        "a worker is down",
    ]


def test_search_waits_until_the_site_responds_after_an_overload(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """While all replicas are overloaded, none is Ready, and the virtual address refuses connections."""
    checks = 0

    def check_site(*_: Any) -> None:
        nonlocal checks
        checks += 1
        if checks == 3:  # twice before the search, and after its first trial
            raise LoadNotStarted("the site does not respond")

    monkeypatch.setattr(campaign, "check_site", check_site)
    monkeypatch.setattr(campaign, "list_pages", lambda *_: ())
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (count_one_minute(slow_s=3), End())))
    monkeypatch.setattr(report, "write", lambda folder: summarize_record(read(folder)))
    result = run_command("capacity", "--start", "0.5", "--chaos", "lab", "--out", str(tmp_path / "run"))
    (search,) = CapacityResult.read(tmp_path / "run").searched
    assert (result.exit_code, search.whole, len(search.trials)) == (1, True, 2)


def test_machine_load_is_that_of_the_lowest_failing_rate(tmp_path: Path) -> None:
    def run_trial(condition: str, rate: float, number: int, folder: Path) -> Any:
        sample = Sample(at_s=5, machine="srvk8s-worker01", cpu=rate / 100)
        lines = write_record(folder, count_one_minute(slow_s=3 if rate > CAPACITY else 0.05), sample)
        return summarize_record(lines)

    trials = Trials(LAB_SUBJECT, Objective(p95_ms=1000), tmp_path, run_trial, lambda _: None)
    trials.search("all is well", 4)
    (search,) = trials.searched
    assert max(trial.rate for trial in search.trials) > search.capacity.lowest_failing_rate
    assert search.machines[0].cpu == pytest.approx(search.capacity.lowest_failing_rate / 100)


def test_trial_stores_throughput_and_requests_in_progress(tmp_path: Path) -> None:
    def run_trial(condition: str, rate: float, number: int, folder: Path) -> Any:
        return summarize_record(write_record(folder, count_one_minute(failed=600)))

    trials = Trials(LAB_SUBJECT, Objective(p95_ms=1000), tmp_path, run_trial, lambda _: None)
    trials.search("all is well", 0.5)
    (search,) = trials.searched
    summary = summarize_record(read(tmp_path / "01"))
    assert (search.trials[0].requests_rate, search.trials[0].at_once) == (summary.throughput, summary.under_way)


def test_search_stops_after_three_invalid_trials(tmp_path: Path) -> None:
    def run_trial(condition: str, rate: float, number: int, folder: Path) -> Any:
        return summarize_record(write_record(folder, count_one_minute(late=100)))

    trials = Trials(LAB_SUBJECT, Objective(p95_ms=1000), tmp_path, run_trial, lambda _: None)
    with pytest.raises(InvalidTrial, match="trial 01 is invalid: the generator could not send"):
        trials.search("all is well", 4)
    assert trials.searched == []
    assert read(tmp_path / "01")[0] == HEADER
    assert (tmp_path / "03").exists()
    assert not (tmp_path / "04").exists()


def test_invalid_trial_is_repeated(tmp_path: Path) -> None:
    def run_trial(condition: str, rate: float, number: int, folder: Path) -> Any:
        slow_s = 3 if rate > CAPACITY else 0.05
        return summarize_record(write_record(folder, count_one_minute(late=100 if number % 3 else 0, slow_s=slow_s)))

    messages: list[str] = []
    trials = Trials(LAB_SUBJECT, Objective(p95_ms=1000), tmp_path, run_trial, messages.append)
    trials.search("all is well", 4)
    (search,) = trials.searched
    assert search.whole
    assert [int(trial.folder) for trial in search.trials] == [3 * (n + 1) for n in range(len(search.trials))]
    assert sum("trying again, trial" in line for line in messages) == 2 * len(search.trials)


def test_incomplete_trial_is_not_repeated(tmp_path: Path) -> None:
    def run_trial(condition: str, rate: float, number: int, folder: Path) -> Any:
        return summarize_record(write_record(folder, count_one_minute(), end=End(incomplete="a worker is gone")))

    trials = Trials(LAB_SUBJECT, Objective(p95_ms=1000), tmp_path, run_trial, lambda _: None)
    with pytest.raises(InvalidTrial, match="trial 01 is invalid: the run is incomplete: a worker is gone"):
        trials.search("all is well", 4)
    assert not (tmp_path / "02").exists()


def test_capacity_is_at_least_the_last_rate_where_the_generator_is_the_limit(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def create_record(plan: Plan) -> tuple[Any, End]:
        return count_one_minute(late=100 if plan.segments[0].first_rate > 4 else 0), End()

    monkeypatch.setattr(campaign, "keep_outage", lambda *_: nullcontext())
    monkeypatch.setattr(campaign, "run", FakeGenerator(create_record))
    monkeypatch.setattr(report, "write", lambda folder: summarize_record(read(folder)))
    with site() as server:
        result = run_command(
            "capacity", "--degraded", "--chaos", "lab", "--to", url(server), "--out", str(tmp_path / "run")
        )
    sentence = "visitors per second meet the objective for 120 s, no tested rate missed it; the generator could not"
    assert (result.exit_code, result.output.count(sentence)) == (3, 1), "degraded searches end at the healthy result"
    assert result.output.count("at least 4.0 visitors per second meet") == len(disruptions.CONDITIONS), result.output
    assert "<td>at least 4.0/s</td>" in (tmp_path / "run" / report.PAGE).read_text()
    first = json.loads((tmp_path / "run" / report.DATA).read_text())["conditions"][0]
    assert (first["holds"], first["at_least"], first["undelivered"]) == (4, True, 8)


def test_capacity_is_at_least_the_highest_rate_of_the_search_if_the_site_serves_it(
    session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (count_one_minute(), End())))
    with site() as server:
        arguments = ["--start", "8000", "--to", url(server), "--out", str(tmp_path / "run")]
        result = run_command("capacity", "--chaos", "lab", *arguments)
    assert (result.exit_code, "all is well: at least 10000.0 visitors per second" in result.output) == (0, True)


def test_run_prints_its_report_as_json(session: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(campaign, "run", FakeGenerator(lambda _: (count_one_minute(), End())))
    with site() as server:
        result = run_command("run", "--to", url(server), "--out", str(tmp_path / "run"), "--json")
    assert result.stdout == (tmp_path / "run/report.json").read_text(), result.output


def test_estimate_of_a_search_includes_the_time_between_trials_and_after_power_cuts():
    conditions = list(campaign.CONDITIONS)
    minutes = [round(campaign.estimate_search_s(5, chosen, 3) / 60) for chosen in (conditions[:1], conditions)]
    assert minutes == [20, 35]


@pytest.mark.slow
def test_results_have_no_login_or_query_value(session: Any, tmp_path: Path, monkeypatch: Any) -> None:
    secrets = ["password-of-the-site", "value-of-the-query"]
    with site() as server:
        to = url(server).replace("//", f"//me:{secrets[0]}@") + f"?token={secrets[1]}"
        arguments = ["run", "--to", to, "--rate", "4", "--duration", "1", "--out", str(tmp_path / "run")]
        monkeypatch.setattr("sys.argv", ["load", *arguments])
        output = run_command(*arguments).output
    assert "(hidden)@127.0.0.1" in (tmp_path / "run" / report.PAGE).read_text()
    assert find_secrets(output.encode(), secrets) + find_leaks(tmp_path, secrets) == []
