"""Reads a load test or a capacity search for a comparison."""

import json
import math
from collections.abc import Mapping
from pathlib import Path

from hdrh.histogram import HdrHistogram

from certificate.history.noise import (
    MILLISECONDS,
    ORDER_RATE,
    PERCENT,
    RATE,
    estimate_failed_error,
    estimate_time_error,
)
from common.digests import FILES, find_damaged
from haproof.compare.runs import Gap, Run
from load.capacity import result as capacity_result
from load.capacity.answers import answer_questions
from load.capacity.result import CapacityResult, CapacitySearch
from load.capacity.search import Phase, compute_stretch
from load.capacity.traffic import Traffic
from load.results import record
from load.results.objective import HOUR_S, PERCENTILES, KindSummary, summarize_record
from load.results.record import VISIT, EventMark, RecordHeader, Second
from load.results.report import DATA, MISSED, PAGE, RequestRow, describe_result, summarize_requests

MEDIAN, P95 = f"median response time, {MILLISECONDS}", f"p95 of response times, {MILLISECONDS}"
FAILED_SHARE = f"failed requests, {PERCENT}"


def read_load_test(folder: Path) -> Run:
    """The figures of all requests together, and those of each kind."""
    lines, header = record.read(folder), record.read_header(folder)
    run, summary = Run(folder, "load test", header.environment), summarize_record(lines)
    _check_files(run, folder)
    if summary.invalid_reason:
        run.gaps.append(Gap(f"the load test in {folder} is invalid: {summary.invalid_reason}", run.kind))
        return run
    seconds = [line for line in lines if isinstance(line, Second)]
    if sum(HdrHistogram.decode(second.latencies).get_total_count() for second in seconds) != summary.requests:
        run.gaps.append(Gap(f"{folder / record.FILE} is damaged: its seconds and its totals differ", record.FILE))
    if (result := describe_result(header, summary)).startswith(MISSED):
        run.failures.append(f"the load test in {folder}: {result}")
    events = sorted({line.what for line in lines if isinstance(line, EventMark)})
    conditions = {**_describe_traffic(header), "rate or duration": header.segments, "events": events}
    overall = {MEDIAN: summary.percentiles_ms[50.0], P95: summary.percentiles_ms[95.0]}
    overall[FAILED_SHARE] = 100 * summary.failed_share
    run.add({f"{run.kind}: {name}": value for name, value in overall.items()}, conditions)
    for row in (row for row in summarize_requests(lines) if row.name != VISIT):
        _add_kind(run, row, conditions)
    if (hourly := summary.orders_per_hour) is not None:
        error = hourly / math.sqrt(summary.orders) if summary.orders and header.order_share < 1 else 0.0
        run.add({f"{run.kind}: confirmed, {ORDER_RATE}": hourly}, conditions, error=error)
    visits = summary.kinds.get(VISIT, KindSummary(summary.visitors, 0, 0.0))  # absent if none broke off
    broken = {f"{run.kind}: visits that broke off, {PERCENT}": 100 * visits.failed / max(1, visits.requests)}
    run.add(broken, conditions, error=estimate_failed_error(visits.requests))
    return run


def _add_kind(run: Run, row: RequestRow, conditions: Mapping[str, object]) -> None:
    median_ms, p95_ms = (row.percentiles_ms[PERCENTILES.index(one)] for one in (50.0, 95.0))
    share = estimate_time_error(median_ms, p95_ms, row.count)
    for name, value, error in (
        (MEDIAN, median_ms, share * median_ms),
        (P95, p95_ms, share * p95_ms),
        (FAILED_SHARE, 100 * row.failed / row.count, estimate_failed_error(row.count)),
    ):
        run.add({f"{run.kind}, {row.name}: {name}": value}, conditions, error=error, requests=row.count)


def read_capacity(folder: Path) -> Run:
    """The capacity under each condition. A search that the generator or a highest rate has ended gives a bound."""
    result = CapacityResult.read(folder)
    run = Run(folder, "capacity test", result.header.environment)
    for one in (folder, *sorted(file.parent for file in folder.glob(f"*/{PAGE}"))):
        _check_files(run, one)
    for search in result.searched:
        name = f"{search.condition}{f' ({search.traffic})' if search.traffic else ''}"
        if not search.has_result or (not search.whole and search.undelivered_rate is None):
            run.gaps.append(Gap(f"the search in {folder} has no result when {name}", run.kind))
            continue
        rate, conditions = search.capacity.highest_passing_rate, _describe_search(result.header, search)
        if result.header.order_share < 1:
            run.add({f"capacity: {name}, {RATE}": rate}, conditions, is_bound=search.is_lower_bound)
        if result.header.order_share and search.traffic is not Traffic.STORED:
            _add_orders(run, name, search, conditions)
        if not rate:
            run.failures.append(f"the search in {folder}: no rate meets the objective when {name}")
    if not run.failures:
        bad = (answer for answer in answer_questions(result) if answer.is_bad)
        run.failures += [f"the search in {folder}: {answer.question} {answer.text}" for answer in bad]
    has_bound = any(one.undelivered_rate is not None and one.traffic is not Traffic.STORED for one in result.searched)
    if not run.gaps and (not result.searched or (result.incomplete and not has_bound)):
        run.gaps.append(Gap(f"the search in {folder} is incomplete: {result.incomplete or 'no trial'}", run.kind))
    return run


def _add_orders(run: Run, name: str, search: CapacitySearch, conditions: Mapping[str, object]) -> None:
    """Customers arrive at random, so a figure from few orders has a large error."""
    if search.held and not search.held.orders:
        run.gaps.append(Gap(f"the search in {run.folder} has no confirmed order when {name}", run.kind))
        return
    hourly = HOUR_S * (search.order_rate or 0.0)
    error = hourly / math.sqrt(search.held.orders or 1) if search.held else 0.0
    run.add({f"capacity: {name}, {ORDER_RATE}": hourly}, conditions, is_bound=search.is_lower_bound, error=error)


def _describe_traffic(header: RecordHeader) -> dict[str, object]:
    locustfile = header.locustfile and header.locustfile.model_dump(exclude={"name"})
    return {
        "URL": header.url,
        "visits": (dict(header.weights), locustfile, header.notes),
        "access log": header.access_log,
    }


def _describe_search(header: RecordHeader, search: CapacitySearch) -> dict[str, object]:
    """A search that holds each rate for longer finds a lower one. Those of earlier versions held none."""
    holds = (one for one in search.trials if one.phase is Phase.HOLD)
    hold_s = next((round(one.duration_s / compute_stretch(one.rate)) for one in holds), None)
    method = {"objective": dict(header.objective), "method of the search": search.capacity.has_phases}
    return _describe_traffic(header) | method | ({} if hold_s is None else {"--hold": hold_s})


def _check_files(run: Run, folder: Path) -> None:
    """Against the digests in the report of the run, or of one of its trials."""
    if not any((folder / name).exists() for name in (DATA, PAGE)):
        return
    try:
        names = find_damaged(folder, json.loads((folder / DATA).read_bytes()).get(FILES, {}))
    except (FileNotFoundError, ValueError, AttributeError):
        names = [DATA]
    run.add_damage((str((folder / name).relative_to(run.folder)) for name in names), record.FILE, capacity_result.FILE)
