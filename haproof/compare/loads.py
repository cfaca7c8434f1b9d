"""Reads a load test or a capacity search for a comparison."""

import json
from pathlib import Path

from hdrh.histogram import HdrHistogram

from certificate.history.noise import MILLISECONDS, PERCENT, RATE
from common.digests import FILES, find_damaged
from haproof.compare.runs import Gap, Run
from load.capacity import result as capacity_result
from load.capacity.answers import answer_questions
from load.capacity.result import CapacityResult, CapacitySearch
from load.capacity.search import Phase
from load.capacity.traffic import Traffic
from load.results import record
from load.results.objective import PERCENTILES, summarize_record
from load.results.record import VISIT, EventMark, RecordHeader, Second
from load.results.report import DATA, MISSED, PAGE, describe_result, summarize_requests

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

    def add(name: str, percentiles_ms: dict[float, float], failed_share: float, requests: int = 0) -> None:
        times_ms = {MEDIAN: percentiles_ms[50.0], P95: percentiles_ms[95.0]} if percentiles_ms else {}
        values = {**times_ms, FAILED_SHARE: 100 * failed_share}
        run.add({f"{name}: {what}": value for what, value in values.items()}, conditions, requests=requests)

    add(run.kind, dict(summary.percentiles_ms), summary.failed_share)
    for row in summarize_requests(lines):
        if row.name != VISIT:
            percentiles_ms = dict(zip(PERCENTILES, row.percentiles_ms, strict=True))
            add(f"{run.kind}, {row.name}", percentiles_ms, row.failed / row.count, row.count)
    # Only visits that broke off are in the record.
    visits = summary.kinds.get(VISIT)
    share, count = (visits.failed / visits.requests, visits.requests) if visits else (0.0, summary.visitors)
    add(f"{run.kind}, whole visits", {}, share, count)
    return run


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
        run.add({f"capacity: {name}, {RATE}": rate}, conditions, is_bound=search.is_lower_bound)
        if not rate:
            run.failures.append(f"the search in {folder}: no rate meets the objective when {name}")
    if not run.failures:
        bad = (answer for answer in answer_questions(result) if answer.is_bad)
        run.failures += [f"the search in {folder}: {answer.question} {answer.text}" for answer in bad]
    has_bound = any(one.undelivered_rate is not None and one.traffic is not Traffic.STORED for one in result.searched)
    if not run.gaps and (not result.searched or (result.incomplete and not has_bound)):
        run.gaps.append(Gap(f"the search in {folder} is incomplete: {result.incomplete or 'no trial'}", run.kind))
    return run


def _describe_traffic(header: RecordHeader) -> dict[str, object]:
    locustfile = header.locustfile and header.locustfile.model_dump(exclude={"name"})
    return {
        "URL": header.url,
        "visits": (dict(header.weights), locustfile, header.notes),
        "access log": header.access_log,
    }


def _describe_search(header: RecordHeader, search: CapacitySearch) -> dict[str, object]:
    """A search that holds each rate for longer finds a lower one. Those of earlier versions held none."""
    hold_s = next((one.duration_s for one in search.trials if one.phase is Phase.HOLD), None)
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
