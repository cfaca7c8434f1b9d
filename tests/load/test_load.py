"""Load tests: arrivals, records, reports and the search for the capacity."""

import csv
import errno
import json
import math
import re
from collections.abc import Callable
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hdrh.histogram import HdrHistogram
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError
from typer.testing import CliRunner

from environments.load import find_environment, load_environment
from environments.model import Objective, Visit
from haproof.commands.load import app
from load.capacity import report as capacity_report
from load.capacity import search as capacity
from load.capacity import usl
from load.capacity.result import CapacityResult, CapacitySearch, TrialRecord
from load.capacity.sizing import estimate_sizes, find_saturation_point, fit_law
from load.capacity.steadiness import summarize_machine_load
from load.plan import Plan
from load.results import report
from load.results.machine_load import MachineLoad, describe_bottleneck
from load.results.objective import LoadSummary, compute_percentiles_ms, summarize_record
from load.results.record import (
    LINE,
    VISIT,
    End,
    EventMark,
    LoadCounters,
    RecordError,
    RecordHeader,
    Sample,
    Second,
    histogram,
    name_local_error,
    read,
    write,
)
from load.results.samples import Sampler
from load.run import insert_lines
from load.subject import create_subject
from load.workers.arrivals import Shape, build_segments, compute_arrivals, duration_s
from provisioning.session import Session

LAB = load_environment(find_environment("lab"))
LAB_SUBJECT = create_subject(Session(LAB, None))
RATES = st.floats(0.5, 50)


# Arrivals


@given(RATES, st.floats(1, 30), st.sampled_from(Shape))
def test_arrivals_match_the_shape_and_are_sorted(rate: float, duration: float, shape: Shape) -> None:
    segments = build_segments(shape, rate, duration)
    arrivals_s = list(compute_arrivals(segments))
    assert abs(len(arrivals_s) - sum(segment.arrivals for segment in segments)) <= 0.5 + 1e-6
    assert arrivals_s == sorted(arrivals_s)
    assert all(0 <= at_s <= duration + 1e-6 for at_s in arrivals_s)
    assert duration_s(segments) == pytest.approx(duration)


def test_arrivals_are_even_at_a_constant_rate_and_denser_in_a_ramp() -> None:
    assert list(compute_arrivals(build_segments(Shape.CONSTANT, 2, 3))) == pytest.approx(
        [0.25, 0.75, 1.25, 1.75, 2.25, 2.75]
    )
    ramp_s = list(compute_arrivals(build_segments(Shape.RAMP, 20, 10)))
    assert len(ramp_s) == 100
    # The integral of 2 t is t squared.
    assert ramp_s[49] == pytest.approx(math.sqrt(49.5))


def test_poisson_arrivals_depend_on_the_seed_and_match_the_rate_on_average() -> None:
    segments = build_segments(Shape.CONSTANT, 50, 200)
    arrivals_s, repeated, other_seed = (list(compute_arrivals(segments, seed)) for seed in (1, 1, 2))
    assert arrivals_s == repeated != other_seed
    assert len(arrivals_s) == pytest.approx(10_000, abs=4 * math.sqrt(10_000))
    gaps_s = [later_s - earlier_s for earlier_s, later_s in pairwise(arrivals_s)]
    # The standard deviation of an exponential distribution equals its mean.
    mean_s = sum(gaps_s) / len(gaps_s)
    assert math.sqrt(sum((gap_s - mean_s) ** 2 for gap_s in gaps_s) / len(gaps_s)) == pytest.approx(mean_s, rel=0.1)


@pytest.mark.parametrize(("rate", "duration"), [(0, 10), (-1, 10), (math.nan, 10), (10, 0), (10, math.inf)])
def test_invalid_rate_or_duration_is_rejected(rate: float, duration: float) -> None:
    with pytest.raises(ValueError, match="expected a rate and a duration above 0"):
        build_segments(Shape.CONSTANT, rate, duration)


def create_plan(url: str, **changes: Any) -> Plan:
    fields = {"url": url, "segments": build_segments(Shape.CONSTANT, 20, 3), "weights": {Visit.PAGE: 1.0}, **changes}
    return Plan.model_validate(fields)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"weights": {Visit.PAGE: 0}}, "a weight above 0"),
        ({"weights": {Visit.PUBLISH: 1}}, "need an editor's account"),
        ({"segments": ()}, "at least 1 item"),
    ],
)
def test_invalid_plan_is_rejected(changes: dict[str, Any], message: str) -> None:
    with pytest.raises(ValidationError, match=message):
        create_plan("http://127.0.0.1/", **changes)


# Counters and records


@pytest.mark.slow
@given(st.lists(st.tuples(st.floats(0, 30), st.floats(0, 20), st.booleans()), max_size=60), st.integers(1, 4))
def test_sum_of_worker_counters_equals_one_counter(requests: list[tuple[float, float, bool]], workers: int) -> None:
    single, merged = LoadCounters(), LoadCounters()
    by_worker = [LoadCounters() for _ in range(workers)]
    for number, (intended_s, latency_s, failed) in enumerate(requests):
        for counters in (single, by_worker[number % workers]):
            counters.count_request("page", intended_s, intended_s + latency_s, "HTTP 500" if failed else "")
    for counters in by_worker:
        merged.add(counters.drain())
        assert counters.drain()["seconds"] == {}
    single_lines, merged_lines = list(single.lines()), list(merged.lines())
    assert [line.model_copy(update={"latencies": ""}) for line in single_lines] == [
        line.model_copy(update={"latencies": ""}) for line in merged_lines
    ]
    assert single.overall.equals(merged.overall)


HEADER = RecordHeader(
    environment="lab",
    url="http://172.31.0.100/",
    command="python -m load run",
    began=datetime(2026, 11, 23, tzinfo=UTC),
    segments=((10, 20, 20),),
    workers=1,
    weights={"page": 1},
    objective={"p95_ms": 500, "failed_max": 0.01},
)


def write_record(folder: Path, counters: LoadCounters, *more: Any, end: End | None = End()) -> list[Any]:  # noqa: B008 - frozen
    folder.mkdir(exist_ok=True)
    write(folder / "record.jsonl", [HEADER, *counters.lines(), *more, *([end] if end else ())])
    return list(read(folder))


def count_one_minute(slow_s: float = 0.05, failed: int = 0, late: int = 0, requests_each: int = 1) -> LoadCounters:
    counters = LoadCounters()
    for number in range(1200):
        at_s = number / 20
        if number % requests_each == 0:
            counters.count_visitor(at_s)
        counters.count_request(
            "page", at_s, at_s + (slow_s if number % 10 == 0 else 0.02), "HTTP 503" if number < failed else ""
        )
    for number in range(late):
        counters.count_late(number)
    return counters


@pytest.mark.slow
@given(
    st.lists(st.integers(1, 3_600_000_000), max_size=50),
    st.lists(st.sampled_from([0, 50, 90.0, 99.9, 100]) | st.floats(0, 100), min_size=1),
)
def test_percentiles_equal_those_of_hdrhistogram(latencies_us: list[int], percentiles: list[float]) -> None:
    original = histogram()
    for latency_us in latencies_us:
        original.record_value(latency_us)
    for latencies in (original, HdrHistogram.decode(original.encode())):
        assert compute_percentiles_ms(latencies, percentiles) == [
            latencies.get_value_at_percentile(p) / 1000 for p in percentiles
        ]


@pytest.mark.parametrize(
    ("failed", "objective", "expected"),
    [
        (55, Objective(p95_ms=2000), "1.01% of requests failed, limit 1.00%"),
        (1, Objective(p95_ms=2000, failed_max=0), "0.02% of requests failed, limit 0.00%"),
        (55, Objective(p95_ms=2000, failed_max=0.0005), "1.01% of requests failed, limit 0.05%"),
        (55, Objective(p95_ms=2000, failed_max=0.007), "1.0% of requests failed, limit 0.7%"),
        (0, Objective(p95_ms=1000), "p95 is 1000.4 ms, limit 1000.0 ms"),
        (0, Objective(p95_ms=2.5), "p95 is 1000.4 ms, limit 2.5 ms"),
    ],
)
def test_rounding_does_not_hide_a_missed_objective(failed, objective, expected):
    summary = SimpleNamespace(failed_share=failed / 5432, percentiles_ms={95.0: 1000.447}, failure="")
    assert LoadSummary.misses(summary, objective) == expected


@pytest.mark.parametrize(
    ("counters", "end", "result"),
    [
        (count_one_minute(), End(), "objective met"),
        (count_one_minute(slow_s=2), End(), "objective missed: p95 is 2001 ms, limit 500 ms"),
        (count_one_minute(failed=60), End(), "objective missed: 5.0% of requests failed, limit 1.0%"),
        (count_one_minute(late=12), End(), "objective met"),
        (count_one_minute(late=13), End(), "invalid: the generator could not send 0 visitors and sent 13 too late"),
        # Ten requests for each of 120 visitors: two late visitors are more than 1%.
        (
            count_one_minute(late=2, requests_each=10),
            End(),
            "invalid: the generator could not send 0 visitors and sent 2 too",
        ),
        (count_one_minute(), End(incomplete="interrupted"), "invalid: the run is incomplete: interrupted"),
        (count_one_minute(), None, "invalid: the run is incomplete: its record has no end"),
        (LoadCounters(), End(), "invalid: nothing was sent"),
    ],
)
def test_run_meets_or_misses_its_objective_or_is_invalid(
    tmp_path: Path, counters: LoadCounters, end: End | None, result: str
) -> None:
    lines = write_record(tmp_path, counters, end=end)
    assert report.describe_result(HEADER, summarize_record(lines)).startswith(result)


def test_throughput_is_successful_responses_per_second_of_arrivals(tmp_path: Path) -> None:
    counters = LoadCounters()
    for number in range(200):
        at_s = number / 20
        counters.count_request("page", at_s, at_s + 0.1, "HTTP 503" if number % 4 == 0 else "")
        counters.count_request(VISIT, at_s, at_s + 10, "no response: site overloaded")  # no request was sent
    counters.count_request("post", 14.5, 14.6)  # after the last arrival
    summary = summarize_record(write_record(tmp_path, counters))
    assert summary.throughput == 148 / 10  # without three responses that arrive later
    assert summary.under_way == pytest.approx(201 * 0.1 / 10, rel=1e-3)
    incomplete_run = LoadCounters()
    for number in range(80):
        incomplete_run.count_request("page", number / 20, number / 20 + 0.01)
    assert summarize_record(write_record(tmp_path, incomplete_run, end=End(incomplete="interrupted"))).throughput == 20


def test_run_without_sent_visitors_reports_the_reason(tmp_path: Path) -> None:
    counters = LoadCounters()
    counters.count_visitor(0.5)
    counters.count_unsent(0.5, "EADDRNOTAVAIL")
    summary = summarize_record(write_record(tmp_path, counters, end=End(lost=counters.lost)))
    assert "could not send 1 visitors (EADDRNOTAVAIL 1)" in summary.invalid_reason


def test_old_record_without_visitor_counts_is_invalid_after_one_late_visitor(tmp_path: Path) -> None:
    lines = write_record(tmp_path, count_one_minute(late=1))
    old_lines = [line.model_copy(update={"visitors": 0}) if isinstance(line, Second) else line for line in lines]
    assert summarize_record(old_lines).invalid_reason
    text = '{"kind":"second","at_s":0,"latencies":"","failed":0,"undelivered":0,"late":0}'
    assert LINE.validate_json(text).visitors == 0  # type: ignore[union-attr]


@pytest.mark.parametrize(
    ("error", "name"),
    [
        (OSError(errno.EMFILE, "Too many open files"), "EMFILE"),
        (OSError(errno.ENFILE, "Too many open files in system"), "ENFILE"),
        (OSError(errno.EADDRNOTAVAIL, "Cannot assign requested address"), "EADDRNOTAVAIL"),
        (ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused"), ""),
        (TimeoutError("timed out"), ""),
        (None, ""),
    ],
)
def test_local_errors_are_distinguished_from_errors_of_the_site(error: object, name: str) -> None:
    assert name_local_error(error) == name


def test_marks_and_samples_are_inserted_before_the_end_line(tmp_path: Path) -> None:
    write_record(tmp_path, count_one_minute())
    insert_lines(
        tmp_path,
        [EventMark(what="rolling update", began_s=10, ended_s=20), Sample(at_s=2, machine="srv-nfs01", cpu=0.4)],
    )
    lines = read(tmp_path)
    assert lines[-1] == End()
    assert isinstance(lines[-2], Sample)
    insert_lines(tmp_path, [], "the rolling update failed: no replica came back")
    assert (
        summarize_record(read(tmp_path)).invalid_reason
        == "the run is incomplete: the rolling update failed: no replica came back"
    )


@pytest.mark.parametrize(
    ("text", "message"), [("", "expected a header"), ('{"kind":"end"}\n', "expected a header"), ("{}\n", "line 1: ")]
)
def test_invalid_record_is_one_clear_message(tmp_path: Path, text: str, message: str) -> None:
    (tmp_path / "record.jsonl").write_text(text)
    with pytest.raises(RecordError, match=message):
        read(tmp_path)
    result = CliRunner().invoke(app, ["report", str(tmp_path)])
    assert (result.exit_code, message in result.output) == (2, True)


# Reports and capacity


def test_report_is_one_page_with_diagrams_and_has_the_same_data_as_json_and_csv(tmp_path: Path) -> None:
    mark = EventMark(what="rolling update", began_s=10, ended_s=20)
    samples = [Sample(at_s=at, machine="srvk8s-worker01", cpu=0.5) for at in range(10)]
    write_record(tmp_path, count_one_minute(failed=3), mark, *samples)
    summary = report.write(tmp_path)
    page = (tmp_path / report.PAGE).read_text()
    assert page.count("<svg") == 4
    assert "rolling update" in page
    assert re.findall(r'(?:src|href)="(?!data:|#)', page) == []
    data = json.loads((tmp_path / report.DATA).read_text())
    assert data["summary"]["requests"] == summary.requests == 1200
    assert data["requests"][0]["errors"] == "HTTP 503 3"
    rows = list(csv.DictReader((tmp_path / report.TABLE).open()))
    assert sum(int(row["requests"]) for row in rows) == 1200


@pytest.mark.slow
def test_report_of_one_hour_is_smaller_than_two_megabytes(tmp_path: Path) -> None:
    counters = LoadCounters()
    for second in range(3600):
        for number in range(5):  # the size of a histogram does not depend on its counts
            counters.count_request("page", second, second + 0.01 * (1 + number) * (1 + second % 7))
    write_record(tmp_path, counters)
    report.write(tmp_path)
    assert (tmp_path / report.PAGE).stat().st_size < 2_000_000


def search_rate(measure: Callable[[float], str], first: float) -> capacity.Capacity:
    """A search whose `measure` only returns how a rate misses the objective, or an empty string."""
    return capacity.RateSearch(lambda rate, phase: capacity.Trial(rate, measure(rate), phase)).run(first)


def test_capacity_is_between_highest_passing_and_lowest_failing_rate() -> None:
    tried_rates: list[float] = []

    def measure(rate: float) -> str:
        tried_rates.append(rate)
        return "" if rate <= 21 else "p95 is 900 ms, limit 500 ms"

    result = search_rate(measure, 4)
    assert result.highest_passing_rate <= 21 < result.lowest_failing_rate
    assert result.lowest_failing_rate / result.highest_passing_rate <= capacity.NARROW
    assert result.limit.startswith("p95")
    assert tried_rates[-1] == result.highest_passing_rate


@pytest.mark.parametrize("accident", [1, 2, 3, 4])
def test_capacity_search_revisits_an_accidental_miss(accident: int) -> None:
    count = 0

    def measure(rate: float) -> str:
        nonlocal count
        count += 1
        return "p95" if count == accident or rate > 21 else ""

    assert search_rate(measure, 4).highest_passing_rate > 18


@pytest.mark.parametrize(("limit", "highest_passing", "lowest_failing"), [(0.0, 0.0, 0.5), (1e9, 10_000.0, math.inf)])
def test_capacity_search_stops_when_all_rates_fail_or_all_pass(
    limit: float, highest_passing: float, lowest_failing: float
) -> None:
    result = search_rate(lambda rate: "" if rate <= limit else "p95", 4)
    assert (result.highest_passing_rate, result.lowest_failing_rate) == (highest_passing, lowest_failing)


def test_old_trial_computes_requests_in_progress_by_littles_law() -> None:
    fields = create_search().trials[0].model_dump(exclude={"under_way"})
    assert TrialRecord.model_validate(fields).at_once == pytest.approx(1)
    assert TrialRecord.model_validate({**fields, "under_way": 3.0}).at_once == 3


def test_fit_recovers_the_scalability_law_from_its_own_points() -> None:
    law = usl.ScalabilityLaw(30.0, 0.08, 0.002)
    fitted = usl.fit([(n, law.throughput(n)) for n in (1, 2, 4, 8, 12, 16, 24, 32)])
    assert fitted is not None
    assert (fitted.gain, fitted.contention, fitted.coherency) == pytest.approx((30.0, 0.08, 0.002), rel=1e-3)
    assert fitted.peak_at == pytest.approx(math.sqrt(0.92 / 0.002), rel=1e-2)
    assert usl.fit([(1, 30), (2, 58)]) is None
    assert usl.fit([(n, 0) for n in (1, 2, 4, 8)]) is None  # without successful requests there is no law


LAW = usl.ScalabilityLaw(30.0, 0.08, 0.002, 0.5, 0.01, 0.0005)
MACHINE_LOADS = (
    MachineLoad("srvk8s-worker01", "worker", 0.97, "PHP", 3.4, 6.0),
    MachineLoad("srvdbm-sql01", "ndb-sql", 0.2, "SQL", 0.5, 2.0),
    MachineLoad("srv-tunnel01", "tunnel", 0.01),
)


def create_search(
    condition: str = "all is well", passing_rate: float = 25.0, failing_rate: float = 28.0
) -> CapacitySearch:
    """Return a search whose trials match LAW; they fail from `failing_rate` on."""
    at_once = {4.0: 1.0, 8.0: 2.0, 16.0: 4.0, passing_rate: 8.0, failing_rate: 16.0}
    trials = [
        TrialRecord(
            rate=rate,
            requests_rate=LAW.throughput(n),
            mean_ms=n / LAW.throughput(n) * 1000,
            p95_ms=3 * n,
            misses="p95 is 1200 ms, limit 1000 ms" if rate >= failing_rate else "",
            folder="01",
        )
        for rate, n in at_once.items()
    ]
    return CapacitySearch(condition=condition, trials=tuple(trials * 2), machines=MACHINE_LOADS)


def write_capacity_result(folder: Path, *conditions: CapacitySearch, incomplete: str = "") -> Path:
    folder.mkdir(exist_ok=True)
    CapacityResult(header=HEADER, searched=conditions, incomplete=incomplete).keep(folder)
    return folder


def test_capacity_page_shows_conditions_and_busy_machines(tmp_path: Path) -> None:
    capacity_report.write(
        write_capacity_result(tmp_path, create_search(), create_search("a worker is down", 17.0, 19.0))
    )
    page = (tmp_path / report.PAGE).read_text()
    assert page.count("<svg") == 2
    for text in (
        "a worker is down",
        "97 %",
        "PHP",
        "90,000 visitors an hour",
        "An earlier version found 25.0 a second",
    ):
        assert text in page


def test_capacity_page_names_the_rate_at_which_cpu_use_was_sampled(tmp_path: Path) -> None:
    without_limit = CapacitySearch(
        condition="no rate failed", trials=create_search().trials[:3] * 2, machines=MACHINE_LOADS
    )
    capacity_report.write(write_capacity_result(tmp_path, create_search(), without_limit))
    headings = re.findall("CPU use, (.*)</h2>", (tmp_path / report.PAGE).read_text())
    assert headings == [
        "all is well: at the lowest rate that missed the objective",
        "no rate failed: at the highest rate, which met the objective",
    ]
    assert find_saturation_point(without_limit, None) is None


def test_json_report_contains_law_sizes_and_all_trials(tmp_path: Path) -> None:
    unbounded = CapacitySearch(condition="no rate failed", trials=create_search().trials[:3] * 2)
    capacity_report.write(write_capacity_result(tmp_path, create_search(), unbounded))
    text = (tmp_path / report.DATA).read_text()
    assert "Infinity" not in text
    data = json.loads(text)
    healthy, without_limit = data["conditions"]
    assert (healthy["holds"], healthy["fails"], without_limit["fails"]) == (25.0, 28.0, None)
    assert healthy["law"]["contention"]["low"] <= 0.08 <= healthy["law"]["contention"]["high"]
    assert [machine["machine"] for machine in healthy["machines"]] == [load.machine for load in MACHINE_LOADS]
    assert data["sizing"][1]["linear"] == 2
    rows = list(csv.DictReader((tmp_path / capacity_report.TABLE).open()))
    assert len(rows) == 16
    assert rows[4]["misses"] == "p95 is 1200 ms, limit 1000 ms"


@pytest.mark.parametrize(
    ("conditions", "incomplete", "code", "message"),
    [
        (
            [create_search()],
            "",
            0,
            "all is well: 25.0 visitors per second meet the objective, 28.0 do not (p95 is 1200 ms, limit 1000 ms)",
        ),
        ([create_search("all is well", 2.0, 1.0)], "", 1, "0.0 visitors per second meet the objective, 1.0 do not"),
        ([create_search()], "interrupted", 3, "25.0 visitors per second meet the objective"),
    ],
)
def test_capacity_report_is_written_again_from_stored_results(
    tmp_path: Path, conditions: list[CapacitySearch], incomplete: str, code: int, message: str
) -> None:
    result = CliRunner().invoke(
        app, ["report", str(write_capacity_result(tmp_path, *conditions, incomplete=incomplete))]
    )
    assert (result.exit_code, message in result.output) == (code, True)
    assert ("Incomplete: interrupted" in (tmp_path / report.PAGE).read_text()) is bool(incomplete)


@pytest.mark.parametrize(
    ("misses", "ending"), [([""], "held\n"), (["slow"] * 2, "held; 4.0 visitors per second miss it (slow)\n")]
)
def test_search_that_stops_before_a_rate_is_confirmed_reports_no_capacity_of_zero(tmp_path, misses, ending):
    trial = create_search().trials[0]
    trials = tuple(trial.model_copy(update={"rate": 4.0, "misses": text}) for text in misses)
    search = CapacitySearch(condition="all is well", trials=trials, whole=False)
    result = CliRunner().invoke(app, ["report", str(write_capacity_result(tmp_path, search, incomplete="interrupted"))])
    assert result.exit_code == 3
    assert f"(incomplete): the capacity is unknown, because no rate was {ending}" in result.output
    page = (tmp_path / report.PAGE).read_text()
    assert "interrupted; so far no results" in page
    assert "(incomplete)</td><td>unknown</td>" in page


def test_invalid_capacity_file_is_one_clear_message(tmp_path: Path) -> None:
    (tmp_path / "capacity.json").write_text('{"header": 3}')
    result = CliRunner().invoke(app, ["report", str(tmp_path)])
    assert (result.exit_code, "capacity.json: header: " in result.output) == (2, True)


def test_saturation_point_is_the_laws_maximum_only_within_tested_rates() -> None:
    by_objective = find_saturation_point(create_search(), LAW)
    assert by_objective is not None
    assert by_objective.rate == pytest.approx(LAW.throughput(8))
    assert by_objective.why == "higher rates miss the objective"
    early_law = usl.ScalabilityLaw(30.0, 0.08, 0.02)
    by_law = find_saturation_point(create_search(), early_law)
    assert by_law is not None
    assert by_law.at_once == pytest.approx(early_law.peak_at)
    assert find_saturation_point(CapacitySearch(condition="none", trials=()), None) is None


def test_sizes_are_multiples_of_the_lowest_capacity_and_ignore_the_law() -> None:
    rows = estimate_sizes([create_search("a worker is down", 17.0, 19.0), create_search()])
    assert [row.rate for row in rows] == [17.0, 34.0, 85.0, 170.0]
    assert [row.linear for row in rows] == [1, 2, 5, 10]
    assert [(row.by_law, row.fitted) for row in rows] == [(None, False)] * 4
    assert estimate_sizes([]) == []
    incomplete_search = create_search("a worker is down", 17.0, 19.0).model_copy(update={"whole": False})
    assert estimate_sizes([incomplete_search]) == []
    assert estimate_sizes([incomplete_search, create_search()]) == estimate_sizes([create_search()])
    assert fit_law(create_search()) is not None


def test_bottleneck_is_described_by_machine_role_and_service() -> None:
    samples = [
        Sample(at_s=1, machine="srv-nfs01", cpu=0.1, busy={"NFS": 1}),
        Sample(at_s=1, machine="srvdbm-sql01", cpu=0.95, busy={"SQL": 2}),
        Sample(at_s=3, machine="srvdbm-sql01", cpu=0.75, busy={"SQL": 6}),
    ]
    first, second = summarize_machine_load(samples, LAB)
    assert first == MachineLoad("srvdbm-sql01", "ndb-sql", 0.85, "SQL", 4.0, 6.0, LAB.machine("srvdbm-sql01").cores)
    assert describe_bottleneck((first, second)) == (
        "saturated: srvdbm-sql01 (ndb-sql): 85%; busy threads: SQL 4.0, NFS 1.0"
    )
    assert describe_bottleneck((second,)).startswith("no machine was saturated: the busiest is srv-nfs01")
    assert describe_bottleneck(()) == "no machine could be sampled"


def test_sample_times_are_relative_to_the_first_second_of_load() -> None:
    sampler = Sampler([Sample(at_s=at_s, machine="srv-nfs01", cpu=0.1) for at_s in (99.0, 101.5)])
    assert [sample.at_s for sample in sampler.since(100.0)] == [1.5]
