"""The report of a load test: a page, JSON and CSV."""

import csv
import io
import json
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, TypeVar

from hdrh.histogram import HdrHistogram

from common.digests import FILES, list_digests
from common.formats import FORMAT
from environments.sections.load import Objective
from load.results import record
from load.results.charts import Point, Timeline, draw_cpu_use, draw_latency_distribution, draw_latency_over_time
from load.results.objective import PERCENTILES, LoadSummary, compute_percentiles_ms, summarize_record
from load.results.record import (
    REFUSED_COMMENT,
    AnyLine,
    EventMark,
    RecordHeader,
    RequestTotals,
    Sample,
    Second,
    read,
    write_whole,
)
from load.results.rendering import TEMPLATES

PAGE, DATA, TABLE = "report.html", "report.json", "seconds.csv"
MET, MISSED = "objective met", "objective missed"
COLUMNS_MAX = 600  # points of a curve; more would not be visible
Kind = TypeVar("Kind")


@dataclass(frozen=True)
class RequestRow:
    """The totals of all requests with one name."""

    name: str
    count: int
    failed: int
    percentiles_ms: tuple[float, ...]
    errors: str


def write(folder: Path) -> LoadSummary:
    """Evaluate the record in a folder, and write page, JSON and CSV next to it; raises RecordError and OSError."""
    lines = read(folder)
    summary, timeline = summarize_record(lines), build_timeline(_select_lines(lines, Second))
    write_table(folder / TABLE, _list_seconds(timeline))
    write_whole(folder / PAGE, render_page(lines, summary, timeline))
    write_data(folder, _header(lines), convert_to_json(lines, summary), (record.FILE, TABLE, PAGE))
    return summary


def write_table(file: Path, rows: Iterable[Iterable[object]]) -> None:
    """Write the rows as CSV; raises OSError."""
    text = io.StringIO()
    csv.writer(text).writerows(rows)
    write_whole(file, text.getvalue())


def write_data(folder: Path, header: RecordHeader, results: Mapping[str, Any], files: Sequence[str]) -> None:
    """Write the options of a run, its `results` and the digests of its other `files` as JSON; raises OSError."""
    options = header.model_dump(include={"environment", "url", "command", "locustfile", "access_log", "objective"})
    digests = list_digests(folder / name for name in files)
    data = {"format": FORMAT, **options, "began": header.began.isoformat(), **results, FILES: digests}
    write_whole(folder / DATA, json.dumps(data, indent=2, allow_nan=False) + "\n")


def build_timeline(seconds: Sequence[Second]) -> Timeline:
    """Decode each histogram once, because they are large, and add them up for the curve."""
    width = max(1, math.ceil(len(seconds) / COLUMNS_MAX))
    per_second, curve = [], []
    for begin in range(0, len(seconds), width):
        group = seconds[begin : begin + width]
        histograms = [HdrHistogram.decode(second.latencies) for second in group]
        per_second += [
            (second, _point(second.at_s, latencies, second.failed, 1))
            for second, latencies in zip(group, histograms, strict=True)
        ]
        for latencies in histograms[1:]:
            histograms[0].add(latencies)
        failed = sum(second.failed for second in group)
        curve.append(_point(group[0].at_s + len(group) / 2, histograms[0], failed, len(group)))
    return Timeline(tuple(per_second), tuple(curve))


def _point(at_s: float, latencies: HdrHistogram, failed: int, width_s: int) -> Point:
    count = latencies.get_total_count()
    return Point(
        at_s, count / width_s, failed / width_s, tuple(compute_percentiles_ms(latencies, PERCENTILES)) if count else ()
    )


def convert_to_json(lines: Sequence[AnyLine], summary: LoadSummary) -> dict[str, Any]:
    """The results for the JSON file."""
    header = _header(lines)
    return {
        "summary": {
            **asdict(summary),
            "rate": summary.rate,
            "throughput": summary.throughput,
            "under_way": summary.under_way,
            "failed_share": summary.failed_share,
            "orders_per_hour": summary.orders_per_hour,
            "void": summary.invalid_reason,
        },
        "verdict": describe_result(header, summary),
        "warnings": list_warnings(header, summary),
        "requests": [asdict(row) for row in summarize_requests(lines)],
    }


def describe_result(header: RecordHeader, summary: LoadSummary) -> str:
    """The result in a sentence."""
    if summary.invalid_reason:
        return f"invalid: {summary.invalid_reason}"
    if summary.failure:
        return f"{MISSED}: {summary.failure}"
    if not header.objective:
        return "not evaluated: the environment has no load.objective"
    reason = summary.misses(Objective.model_validate(header.objective))
    return f"{MISSED}: {reason}" if reason else MET


def describe_p95(summary: LoadSummary) -> str:
    """The p95 that the objective depends on; that of all requests would be the p95 of the many fast assets."""
    name, p95_ms = summary.slowest_kind
    return f"highest p95 {p95_ms:.0f} ms ({name})" if name else "no p95"


def describe_orders(summary: LoadSummary) -> str:
    """The confirmed orders in a sentence; empty if no visit orders."""
    if summary.orders is None:
        return ""
    hourly = int(summary.orders_per_hour or 0)
    return f"orders that the shop confirmed: {summary.orders} in {summary.arrivals_s:g} s, which is {hourly:,} an hour"


def list_warnings(header: RecordHeader, summary: LoadSummary) -> list[str]:
    """How the site got less load than its visits consist of, a sentence each."""
    warnings = [*header.notes]
    if summary.unfinished:
        warnings.append(
            f"{summary.unfinished} of {summary.visitors} visits were cut short by the end of the run: "
            "use a longer --duration, or shorter pauses"
        )
    if refused := summary.kinds.get(REFUSED_COMMENT):
        sent = refused.requests + (summary.kinds["comment"].requests if "comment" in summary.kinds else 0)
        warnings.append(
            f"{refused.requests} of {sent} comments were refused with HTTP 429, and not written: WordPress accepts one "
            "from an address every 15 s"
        )
    return warnings


def _list_seconds(timeline: Timeline) -> Iterator[list[object]]:
    yield ["at_s", "visitors", "requests", "failed", "undelivered", "late", *(f"p{p:g}_ms" for p in PERCENTILES)]
    for second, point in timeline.seconds:
        counts = [second.visitors, int(point.requests), second.failed, second.undelivered, second.late]
        yield [second.at_s, *counts, *(point.percentiles_ms or [""] * len(PERCENTILES))]


def summarize_requests(lines: Sequence[AnyLine]) -> list[RequestRow]:
    """The totals of each request, the most frequent first."""
    rows = []
    for request in _select_lines(lines, RequestTotals):
        decoded = HdrHistogram.decode(request.latencies)
        count, failed = decoded.get_total_count(), sum(request.errors.values())
        percentiles_ms = tuple(compute_percentiles_ms(decoded, PERCENTILES))
        errors = ", ".join(f"{kind} {number}" for kind, number in sorted(request.errors.items()))
        rows.append(RequestRow(request.name, count, failed, percentiles_ms, errors))
    return sorted(rows, key=lambda row: -row.count)


def render_page(lines: Sequence[AnyLine], summary: LoadSummary, timeline: Timeline) -> str:
    """The report as an HTML page."""
    header = _header(lines)
    pictures = {
        "Latency over time": draw_latency_over_time(timeline, _select_lines(lines, EventMark), header),
        "Latency distribution": draw_latency_distribution(lines, header),
    }
    if samples := _select_lines(lines, Sample):
        pictures["CPU use"] = draw_cpu_use(samples)
    return TEMPLATES.get_template("report.html.j2").render(
        percentiles=PERCENTILES,
        title=f"{header.url}: {describe_result(header, summary)}",
        header=header,
        met=MET,
        verdict=describe_result(header, summary),
        summary=summary,
        warnings=list_warnings(header, summary),
        pictures=pictures,
        rows=summarize_requests(lines),
        marks=_select_lines(lines, EventMark),
    )


def _header(lines: Sequence[AnyLine]) -> RecordHeader:
    assert isinstance(lines[0], RecordHeader)
    return lines[0]


def _select_lines(lines: Sequence[AnyLine], kind: type[Kind]) -> list[Kind]:
    return [line for line in lines if isinstance(line, kind)]
