"""The report of a load test: a page, JSON and CSV."""

import csv
import io
import json
import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, TypeVar

from hdrh.histogram import HdrHistogram
from jinja2 import Environment, PackageLoader, StrictUndefined

from common.digests import FILES, list_digests
from common.formats import FORMAT
from environments.model import Objective
from load.results import record
from load.results.charts import Point, Timeline, draw_cpu_use, draw_latency_distribution, draw_latency_over_time
from load.results.files import write_whole
from load.results.objective import PERCENTILES, LoadSummary, compute_percentiles_ms, summarize_record
from load.results.record import REFUSED_COMMENT, AnyLine, EventMark, RecordHeader, RequestTotals, Sample, Second, read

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
    write_whole(folder / TABLE, convert_to_csv(timeline))
    write_whole(folder / PAGE, render_page(lines, summary, timeline))
    digests = {FILES: list_digests(folder / name for name in (record.FILE, TABLE, PAGE))}
    write_whole(folder / DATA, json.dumps(convert_to_json(lines, summary) | digests, indent=2) + "\n")
    return summary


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
    """The report as JSON."""
    header = _header(lines)
    return {
        "format": FORMAT,
        "environment": header.environment,
        "url": header.url,
        "command": header.command,
        "locustfile": header.locustfile and header.locustfile.model_dump(),
        "access_log": header.access_log,
        "began": header.began.isoformat(),
        "summary": {
            **asdict(summary),
            "rate": summary.rate,
            "throughput": summary.throughput,
            "under_way": summary.under_way,
            "failed_share": summary.failed_share,
            "orders_per_hour": summary.orders_per_hour,
            "void": summary.invalid_reason,
        },
        "objective": dict(header.objective),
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


def describe_unfinished(summary: LoadSummary) -> str:
    """A warning that the site got fewer requests than the visits consist of."""
    return (
        f"{summary.unfinished} of {summary.visitors} visits were cut short by the end of the run: "
        "use a longer --duration, or shorter pauses"
    )


def list_warnings(header: RecordHeader, summary: LoadSummary) -> list[str]:
    """How the site got less load than its visits consist of, a sentence each."""
    warnings = [*header.notes, *([describe_unfinished(summary)] if summary.unfinished else [])]
    if refused := summary.kinds.get(REFUSED_COMMENT):
        sent = refused.requests + (summary.kinds["comment"].requests if "comment" in summary.kinds else 0)
        warnings.append(
            f"{refused.requests} of {sent} comments were refused with HTTP 429, and not written: WordPress accepts one "
            "from an address every 15 s"
        )
    return warnings


def convert_to_csv(timeline: Timeline) -> str:
    """The timeline as CSV, one line per second."""
    text = io.StringIO()
    table = csv.writer(text)
    counts = ["visitors", "requests", "failed", "undelivered", "late"]
    table.writerow(["at_s", *counts, *(f"p{p:g}_ms" for p in PERCENTILES)])
    for second, point in timeline.seconds:
        row = [second.visitors, int(point.requests), second.failed, second.undelivered, second.late]
        table.writerow([second.at_s, *row, *(point.percentiles_ms or [""] * len(PERCENTILES))])
    return text.getvalue()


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
    return render_template(
        "report.html.j2",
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


def render_template(template: str, **values: Any) -> str:
    """Render one of the pages in `templates/`."""
    templates = Environment(loader=PackageLoader("load"), autoescape=True, undefined=StrictUndefined, trim_blocks=True)
    return templates.get_template(template).render(percentiles=PERCENTILES, **values)


def _header(lines: Sequence[AnyLine]) -> RecordHeader:
    assert isinstance(lines[0], RecordHeader)
    return lines[0]


def _select_lines(lines: Sequence[AnyLine], kind: type[Kind]) -> list[Kind]:
    return [line for line in lines if isinstance(line, kind)]
