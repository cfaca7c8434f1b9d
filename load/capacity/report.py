"""The report of a capacity search: a page, JSON and CSV."""

import math
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from markupsafe import Markup

from load.capacity import usl
from load.capacity.answers import answer_questions, format_hourly, list_losses, name_role
from load.capacity.demand import fit_demand
from load.capacity.result import FILE, CapacityResult, CapacitySearch
from load.capacity.search import HOLDS, Phase, format_rate
from load.capacity.sizing import SaturationPoint, estimate_sizes, find_saturation_point, fit_law
from load.capacity.traffic import Traffic
from load.results.charts import mark_objective
from load.results.machine_load import MachineLoad, describe_bottleneck
from load.results.objective import HOUR_S
from load.results.record import RecordHeader, write_whole
from load.results.rendering import FAULT, FIRST, SECOND, TEMPLATES, Axis, Series, draw_chart
from load.results.report import PAGE, write_data, write_table

TABLE = "trials.csv"


@dataclass(frozen=True)
class ConditionRow:
    """The result under one condition; `whole` is false if its search stopped early.

    `holds` is the highest rate that met the objective, and `fails` the lowest that missed it (None: no rate did), both
    in arrivals per second. `limit` says how it was missed, `saturated` which machines were the bottleneck.
    With `at_least`, the generator or the search reached its limit first; `undelivered` is a rate that was not sent.
    With a page cache, `traffic` is what was sent, and `hit_ratio` the share of stored responses at the rate `holds`.
    `held_s` is how long that rate, or one with a margin above it, was held; 0 in results of earlier versions.
    `orders_per_hour` are the confirmed ones at the rate `holds`; None unless it was held with orders.
    """

    condition: str
    whole: bool
    holds: float
    fails: float | None
    limit: str
    saturated: str
    machines: tuple[MachineLoad, ...]
    knee: SaturationPoint | None
    law: usl.ScalabilityLaw | None
    at_least: bool = False
    undelivered: float | None = None
    traffic: Traffic | None = None
    hit_ratio: float | None = None
    held_s: float = 0.0
    core_speed: float | None = None
    orders_per_hour: float | None = None

    @property
    def orders(self) -> str:
        """`orders_per_hour` as text; empty if it is None."""
        if self.orders_per_hour is None:
            return ""
        return f"{'at least ' if self.at_least else ''}{format_hourly(self.orders_per_hour / HOUR_S)}"

    @property
    def is_known(self) -> bool:
        """False if the search stopped before any rate was held; `holds` is then 0, but not measured."""
        return self.whole or bool(self.holds)

    @property
    def capacity(self) -> str:
        """The rate `holds` as text."""
        return f"{'at least ' if self.at_least else ''}{format_rate(self.holds)}" if self.is_known else "unknown"

    @property
    def name(self) -> str:
        """The condition, marked if its search is incomplete."""
        name = f"{self.traffic}, {self.condition}" if self.traffic else self.condition
        is_expected = self.traffic is Traffic.STORED and self.at_least  # a cache is faster than the generator
        return name if self.whole or is_expected else f"{name} (incomplete)"


def write(folder: Path) -> CapacityResult:
    """Write page, JSON and CSV next to the results of a search; raises RecordError and OSError."""
    result = CapacityResult.read(folder)
    write_table(folder / TABLE, _list_trials(result))
    write_whole(folder / PAGE, render_page(result))
    write_data(folder, result.header, convert_to_json(result), (FILE, TABLE, PAGE))
    return result


def summarize_conditions(result: CapacityResult) -> list[ConditionRow]:
    """One row per condition."""
    rows = []
    for search in result.searched:
        capacity, law = search.capacity, fit_law(search)
        fails = capacity.lowest_failing_rate if math.isfinite(capacity.lowest_failing_rate) else None
        rates = capacity.highest_passing_rate, fails, capacity.limit
        bottleneck, point = describe_bottleneck(search.machines), find_saturation_point(search, law)
        row = ConditionRow(search.condition, search.whole, *rates, bottleneck, search.machines, point, law)
        row = replace(row, traffic=search.traffic, hit_ratio=search.hit_ratio, core_speed=search.core_speed)
        row = replace(row, held_s=search.held.duration_s if search.held else 0.0)
        row = replace(row, orders_per_hour=search.order_rate and HOUR_S * search.order_rate)
        rows.append(replace(row, at_least=search.is_lower_bound, undelivered=search.undelivered_rate))
    return rows


def describe_capacity(row: ConditionRow) -> str:
    """One condition's result in a sentence."""
    if row.is_known:
        text = f"{row.capacity} visitors per second meet the objective"
        text += f" for {row.held_s:g} s, " if row.held_s else ", "
        text += "no tested rate missed it" if row.fails is None else f"{format_rate(row.fails)} do not ({row.limit})"
    else:
        text = "the capacity is unknown, because no rate was held"
        text += "" if row.fails is None else f"; {format_rate(row.fails)} visitors per second miss it ({row.limit})"
    if row.undelivered is not None:
        text += f"; the generator could not send {format_rate(row.undelivered)}"
    if row.traffic is Traffic.MIX and row.hit_ratio is not None:
        text += f"; {row.hit_ratio:.0%} of the requests got a stored response"
    return f"{row.name}: {text}" + (f"\n  {row.orders} confirmed orders an hour" if row.orders else "")


def describe_unfinished(result: CapacityResult) -> str:
    """A warning if trials that met the objective sent only a part of some visits; else empty."""
    trials = [trial for search in result.searched for trial in search.trials if trial.phase in (None, *HOLDS)]
    count = sum(trial.unfinished for trial in trials if not trial.misses)
    advice = "so the capacity may be lower: use a longer --hold, or shorter pauses"
    return f"{count} visits were cut short by the end of their trials, {advice}" if count else ""


def convert_to_json(result: CapacityResult) -> dict[str, Any]:
    """The results for the JSON file; infinite values become null."""
    demand = result.healthy and fit_demand(result.healthy)
    conditions = [
        {**asdict(row), "law": _convert_law(row.law), "trials": [trial.model_dump() for trial in search.trials]}
        for row, search in zip(summarize_conditions(result), result.searched, strict=True)
    ]
    return {
        "incomplete": result.incomplete,
        "peak_rate": result.peak_rate,
        "orders_per_hour": HOUR_S * rate if result.healthy and (rate := result.healthy.order_rate) else None,
        "answers": [asdict(answer) for answer in answer_questions(result)],
        "losses": [
            {"role": loss.role, "measured": loss.rate if loss.measured else None, "predicted": loss.predicted}
            for loss in list_losses(result)
        ],
        "cpu_ms_per_visit": {one.role: one.cpu_ms for one in demand.roles} if demand else {},
        "conditions": conditions,
        "sizing": [asdict(size) for size in estimate_sizes(result.searched)],
    }


def _convert_law(law: usl.ScalabilityLaw | None) -> dict[str, Any] | None:
    if law is None:
        return None
    parameters = {
        "gain": (law.gain, law.gain_half),
        "contention": (law.contention, law.contention_half),
        "coherency": (law.coherency, law.coherency_half),
    }
    intervals = {
        name: {"value": value, "low": value - half, "high": value + half} for name, (value, half) in parameters.items()
    }
    peak_at = law.peak_at if math.isfinite(law.peak_at) else None
    return {**intervals, "confidence": usl.CONFIDENCE, "peak_at_once": peak_at}


def _list_trials(result: CapacityResult) -> Iterator[list[object]]:
    columns = ["condition", "arrivals_per_s", "answered_per_s", "mean_ms", "p95_ms", "at_once", "misses", "record"]
    columns += ["traffic", "hit_ratio"] if any(one.traffic for one in result.searched) else []
    has_orders = bool(result.header.order_share)
    yield [*columns, "phase", "duration_s", *["orders"] * has_orders]
    for search in result.searched:
        for trial in search.trials:
            figures = (trial.rate, trial.requests_rate, trial.mean_ms, trial.p95_ms, trial.at_once)
            row = [search.condition, *(round(value, 3) for value in figures), trial.misses, trial.folder]
            row += [search.traffic, round(trial.hit_ratio or 0, 3)] if search.traffic else []
            yield [*row, trial.phase, trial.duration_s or "", *[trial.orders] * has_orders]


def render_page(result: CapacityResult) -> str:
    """The report as an HTML page."""
    conditions = summarize_conditions(result)
    so_far = f"{conditions[0].capacity} arrivals per second" if conditions and conditions[0].is_known else "no results"
    if conditions and conditions[0].traffic:
        first = [row for row in conditions if row.condition == conditions[0].condition]
        so_far = f"Arrivals per second: {', '.join(f'{row.capacity} for {row.traffic}' for row in first)}"
    if conditions and conditions[0].orders and result.header.order_share == 1:
        so_far = f"{conditions[0].orders} confirmed orders an hour"
    verdict = f"Incomplete: {result.incomplete}; so far {so_far}" if result.incomplete else so_far
    pictures = {}
    for traffic in dict.fromkeys(row.traffic for row in conditions):  # their scales differ a hundredfold
        searches = [search for search in result.searched if search.traffic is traffic]
        rows, suffix = [row for row in conditions if row.traffic is traffic], f": {traffic}" if traffic else ""
        pictures[f"Latency by rate{suffix}"] = draw_curves(searches, rows, result.header)
        if len(rows) > 1:
            pictures[f"Capacity with a machine down{suffix}"] = draw_capacity(rows)
    return TEMPLATES.get_template("capacity.html.j2").render(
        title=f"{result.header.url}: {verdict}",
        header=result.header,
        verdict=verdict,
        incomplete=result.incomplete,
        unfinished=describe_unfinished(result),
        pictures=pictures,
        rows=conditions,
        has_cache=any(row.traffic for row in conditions),
        sizing=[size for size in estimate_sizes(result.searched) if size.machines and size.times > 1],
        answers=answer_questions(result),
        demand=result.healthy and fit_demand(result.healthy),
        name_role=name_role,
        format_rate=format_rate,
        searched=result.searched,
    )


def draw_curves(searches: Sequence[CapacitySearch], rows: Sequence[ConditionRow], header: RecordHeader) -> Markup:
    """The p95 of each trial by its rate, with the objective's limit and each capacity."""
    series = []
    for search, row, colour in zip(searches, rows, (FIRST, SECOND, FAULT), strict=False):
        for label, style, missed in ((search.condition, "dots", False), ("", "crosses", True)):
            trials = [one for one in search.trials if one.phase is not Phase.WARM_UP and bool(one.misses) is missed]
            points = [(one.rate, one.slowest_p95_ms or one.p95_ms) for one in trials]
            series.append(Series(label, colour, points, style))
        if row.holds:
            series.append(Series("", colour, [(row.holds, -math.inf), (row.holds, math.inf)], "dotted"))
    x = Axis("visitors per second (crosses: objective missed; dotted: capacity)")
    y = Axis("p95 of the slowest request, ms", is_logarithmic=True)
    return draw_chart(x, y, series + mark_objective(header, "objective"))


def draw_capacity(rows: Sequence[ConditionRow]) -> Markup:
    """The capacity under each condition."""
    placed = {-float(number): row for number, row in enumerate(rows)}
    names = {y: f"{row.condition} (at least)" if row.at_least else row.name for y, row in placed.items()}
    bars = [[(0, y + 0.25), (row.holds, y + 0.25), (row.holds, y - 0.25), (0, y - 0.25)] for y, row in placed.items()]
    return draw_chart(Axis("visitors per second"), Axis(names=names), [Series("", FIRST, bar, "bar") for bar in bars])
