"""Compares two sets of runs: what differs between their targets, and each figure."""

import math
import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from certificate.history.noise import Noise, get_noise
from certificate.history.setup import UNKNOWN
from certificate.history.trend import DOUBTS, Result, Series, compare_series
from haproof.compare.runs import FAILED, FAILS_BY_DESIGN, OUTAGE, Figure, Run

RARE_REQUESTS = 10  # in a run; with fewer, chance can leave a kind of request out of another run
NOT_SET = "not set"
PARTS: Mapping[str, Callable[[Run], Mapping[str, str]]] = {
    "file": lambda run: run.setup.settings,
    "versions": lambda run: run.setup.versions,
    "timers": lambda run: run.timers,
}


@dataclass(frozen=True)
class Change:
    """A setting, version or timer that differs; a side has several values if its runs differ among themselves."""

    name: str
    before: tuple[str, ...]
    after: tuple[str, ...]


@dataclass(frozen=True)
class Row:
    """A figure with its values. It has a `series` if its sides were compared; a `reason` says what limits that."""

    name: str
    before: Sequence[Figure]
    after: Sequence[Figure]
    result: Result
    series: Series | None = None
    reason: str = ""


@dataclass(frozen=True)
class Comparison:
    """`changes` are by the names of PARTS, and None if the runs of a side have not kept that part."""

    before: Sequence[Run]
    after: Sequence[Run]
    changes: Mapping[str, Sequence[Change] | None]
    rows: Sequence[Row]

    def select(self, *results: Result) -> list[Row]:
        """The figures with one of these results."""
        return [row for row in self.rows if row.result in results]

    @cached_property
    def failures(self) -> list[str]:
        """The failed tests, lost writes and missed objectives of the later runs."""
        return list(dict.fromkeys(failure for run in self.after for failure in run.failures))

    @cached_property
    def doubts(self) -> list[str]:
        """What the runs have left unknown, so that something may be worse unnoticed."""
        measured = {"", *(test for run in self.before for test in run.tests)}
        earlier = [gap for run in self.before for gap in run.gaps if gap.test not in measured]
        return list(dict.fromkeys(gap.text for gap in (*(gap for run in self.after for gap in run.gaps), *earlier)))

    @cached_property
    def result(self) -> Result:
        """The result of all runs together. Figures that only vary too much for so few runs do not change it."""
        measured = [row for row in self.select(Result.SAME) if not row.name.endswith((FAILED, FAILS_BY_DESIGN))]
        is_incomplete = self.doubts or self.select(Result.NOT_COMPARABLE) or not any(row.series for row in self.rows)
        applies = {
            Result.WORSE: self.select(Result.WORSE),
            Result.FAILED: self.failures,
            Result.MAY_BE_WORSE: self.select(Result.MAY_BE_WORSE),
            Result.NOT_COMPARABLE: is_incomplete,
            Result.BETTER: self.select(Result.BETTER),
            Result.UNDECIDED: self.select(Result.UNDECIDED) and not measured,
        }
        return next((result for result, reasons in applies.items() if reasons), Result.SAME)

    @property
    def more_runs(self) -> int | None:
        """The runs on each side that would settle the noise, the serious doubts first; None if too many are needed."""
        rows = self.select(Result.MAY_BE_WORSE) or self.select(*DOUBTS)
        needed = [row.series.more_runs for row in rows if row.series]
        return max(filter(None, needed), default=None if needed else 0)

    @property
    def notes(self) -> Iterator[str]:
        """What limits the comparison, and changes no result."""
        for side, runs in (("before", self.before), ("after", self.after)):
            if len({run.setup.sha256 for run in runs} - {""}) > 1:
                yield f"The runs {side} have different files, and count as one set."
        gaps = dict.fromkeys(gap.text for run in self.before for gap in run.gaps)
        yield from (f"Before: {text}" for text in gaps if text not in self.doubts)
        if len(names := sorted({run.environment for run in (*self.before, *self.after)} - {""})) > 1:
            yield f"These are different environments: {', '.join(names)}."


def compare_runs(before: Sequence[Run], after: Sequence[Run]) -> Comparison:
    """Compare all figures. One that a side lacks, or has measured under other conditions, is not comparable."""
    earlier, later = _collect_figures(before), _collect_figures(after)
    rows = {
        name: Row(name, earlier.get(name, ()), later.get(name, ()), Result.NOT_COMPARABLE)
        for name in (*earlier, *later)
        if name in earlier or not _is_spared(name, later[name], before)
    }
    reasons = {name: _explain_difference(row) for name, row in rows.items()}
    compared = compare_series(
        {name: list_values(row.before) for name, row in rows.items()},
        {name: list_values(row.after) for name, row in rows.items() if not reasons[name]},
        lambda name: _find_noise(rows[name]),
    )
    tests = [(run, run.tests) for run in after]
    decided = [
        _decide(replace(row, series=compared.get(name), reason=reasons[name]), tests) for name, row in rows.items()
    ]
    return Comparison(before, after, {part: _list_changes(part, before, after) for part in PARTS}, decided)


def list_values(figures: Sequence[Figure]) -> list[float]:
    """A bound is a value like any other."""
    return [figure.value for figure in figures]


def _collect_figures(runs: Sequence[Run]) -> dict[str, list[Figure]]:
    figures: dict[str, list[Figure]] = {}
    for run in runs:
        for name, figure in run.figures.items():
            figures.setdefault(name, []).append(figure)
    return figures


def _is_spared(name: str, later: Sequence[Figure], before: Sequence[Run]) -> bool:
    """Whether it is about a service without an outage, which the earlier runs have probed without a limit."""
    return name.endswith(OUTAGE) and not any(list_values(later)) and any(name in run.exempt for run in before)


def _find_noise(row: Row) -> Noise:
    noise, error = get_noise(row.name), statistics.fmean(figure.error for figure in row.before)
    return replace(noise, fixed=math.hypot(noise.fixed, error))


def _explain_difference(row: Row) -> str:
    """Why the sides of a figure cannot be compared; empty if they can."""
    if not (row.before and row.after):
        return f"not measured {'after' if row.before else 'before'}"
    first: dict[str, object] = {}
    conditions = (condition for figure in (*row.before, *row.after) for condition in figure.conditions.items())
    differing = {key for key, value in conditions if first.setdefault(key, value) != value}
    return f"the runs differ in: {', '.join(sorted(differing))}" if differing else ""


def _decide(row: Row, after: Sequence[tuple[Run, set[str]]]) -> Row:
    """The row with its result; `after` has the later runs with their tests."""
    figures = (*row.before, *row.after)
    is_rare = 0 < statistics.fmean(figure.requests for figure in figures) < RARE_REQUESTS
    if row.series is None:
        is_chance = is_rare and not (row.before and row.after)
        return replace(row, result=Result.UNDECIDED, reason=f"too rare: {row.reason}") if is_chance else row
    is_loss = row.series.result in (Result.WORSE, Result.MAY_BE_WORSE)
    if is_loss and any(figure.is_bound for figure in row.after):
        return replace(row, reason="the search after has ended below the site's limit")
    due = [run for run, tests in after if row.after[0].test in tests and row.name not in run.exempt]
    if (missing := sum(row.name not in run.figures for run in due)) and not (is_loss or is_rare):
        return replace(row, reason=f"not measured in {missing} of {len(due)} runs after")
    return replace(row, result=row.series.result)


def _list_changes(part: str, before: Sequence[Run], after: Sequence[Run]) -> list[Change] | None:
    """A setting may be absent. A version or a timer that a run lacks is unknown, and no change."""
    sides = [[known for run in runs if (known := PARTS[part](run))] for runs in (before, after)]
    if not all(sides):
        return None
    absent, changes = NOT_SET if part == "file" else UNKNOWN, []
    for name in sorted({name for side in sides for known in side for name in known}):
        values = [dict.fromkeys(known.get(name, absent) for known in side) for side in sides]
        earlier, later = (tuple(one for one in side if not one.startswith(UNKNOWN)) for side in values)
        if earlier and later and len({*earlier, *later}) > 1:
            changes.append(Change(name, earlier, later))
    return changes
