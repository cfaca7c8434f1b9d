"""The charts of a load test's report."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import cycle
from math import inf, log10, nan

from hdrh.histogram import HdrHistogram
from markupsafe import Markup

from load.results.names import clean_text
from load.results.objective import PERCENTILES, compute_percentiles_ms
from load.results.record import AnyLine, EventMark, RecordHeader, RequestTotals, Sample, Second
from load.results.rendering import BAD, FAULT, FIRST, SECOND, Axis, Series, draw_chart

COLOURS = ("#1f77b4", "#ff7f0e", "#2ca02c", "#d62728", "#9467bd", "#8c564b", "#e377c2", "#7f7f7f", "#bcbd22", "#17becf")
LABEL_MAX = 20  # characters


@dataclass(frozen=True)
class Point:
    """Requests and failures per second, and PERCENTILES in milliseconds; a point covers one second or more."""

    at_s: float
    requests: float
    failed: float
    percentiles_ms: tuple[float, ...]


@dataclass(frozen=True)
class Timeline:
    """The run by the second in which requests were scheduled, and the same with fewer points for the chart."""

    seconds: tuple[tuple[Second, Point], ...]
    curve: tuple[Point, ...]


def draw_latency_over_time(timeline: Timeline, marks: Sequence[EventMark], header: RecordHeader) -> Markup:
    """Latency by scheduled second, with failures and marks."""
    upper: list[Series] = []
    lower: list[Series] = []
    for mark in marks:
        corners = [(mark.began_s, inf), (mark.ended_s, inf), (mark.ended_s, -inf), (mark.began_s, -inf)]
        upper.append(Series(mark.what, FAULT, corners, "band"))
        lower.append(Series("", FAULT, corners, "band"))
    for p, colour, style in ((50.0, FIRST, "line"), (95.0, SECOND, "line"), (99.0, SECOND, "dotted")):
        index = PERCENTILES.index(p)
        curve = [(one.at_s, one.percentiles_ms[index] if one.percentiles_ms else nan) for one in timeline.curve]
        upper.append(Series(f"p{p:g}", colour, curve, style))
    upper += mark_objective(header, "objective (p95)")
    lower.append(Series("requests", FIRST, [(one.at_s, one.requests) for one in timeline.curve]))
    lower.append(Series("failed", BAD, [(one.at_s, one.failed) for one in timeline.curve]))
    latencies = draw_chart(Axis(), Axis("ms from the scheduled start", is_logarithmic=True), upper, height=230)
    return latencies + draw_chart(Axis("seconds"), Axis("per second"), lower, height=80)


def mark_objective(header: RecordHeader, label: str) -> list[Series]:
    """A horizontal line at the limit of the p95, if the run has an objective."""
    limit_ms = header.objective.get("p95_ms")
    return [Series(label, BAD, [(-inf, limit_ms), (inf, limit_ms)], "dashed")] if limit_ms else []


def draw_latency_distribution(lines: Sequence[AnyLine], header: RecordHeader) -> Markup:
    """The latency distribution of the most frequent requests, stretched at its slow end."""
    requests = {line.name: HdrHistogram.decode(line.latencies) for line in lines if isinstance(line, RequestTotals)}
    names = sorted(sorted(requests, key=lambda name: -requests[name].get_total_count())[: len(COLOURS)])
    shares, series = [*range(99), *(99 + i / 10 for i in range(10)), 99.95, 99.99], []
    for name, colour in zip(names, COLOURS, strict=False):
        points = zip(map(_stretch, shares), compute_percentiles_ms(requests[name], shares), strict=True)
        series.append(Series(clean_text(name, LABEL_MAX), colour, list(points)))
    ticks = {_stretch(tick): f"{tick:g} %" for tick in (0, 50, 90, 99, 99.9, 99.99)}
    x, y = Axis(names=ticks, includes=list(ticks)), Axis("latency, ms", is_logarithmic=True)
    return draw_chart(x, y, series + mark_objective(header, ""))


def _stretch(share: float) -> float:
    """The position on an axis where each further nine (90, 99, 99.9 %) takes the same width."""
    return -log10(1 - share / 100)


def draw_cpu_use(samples: Sequence[Sample]) -> Markup:
    """CPU use of each machine."""
    series = [
        Series(machine, colour, [(one.at_s, one.cpu * 100) for one in samples if one.machine == machine])
        for machine, colour in zip(sorted({sample.machine for sample in samples}), cycle(COLOURS))
    ]
    return draw_chart(Axis("seconds"), Axis("% of all processors", includes=[0]), series)
