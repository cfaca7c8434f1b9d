"""Compares two overviews of a cluster by the worst loss of each application, on whichever node that is."""

import json
import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from pydantic import ValidationError

from certificate.history.trend import Result
from certificate.output.junit import Case, render_cases
from common.formats import FORMAT
from common.verdict import Finding
from existing.advice.overview_record import LossRecord, OverviewRecord
from haproof.compare.output import HEADLINES, SUITE, VERDICTS, quote_code, wrap_line
from haproof.compare.runs import RunsUnreadable
from results.prediction import RIGHT_WITHIN_S, RIGHT_WITHIN_SHARE, PredictedLoss

SIZE_MAX = 2**28
ORDER = (Result.WORSE, Result.MAY_BE_WORSE, Result.NOT_COMPARABLE, Result.BETTER, Result.SAME)
Times = tuple[float, float]  # in which all requests fail, and in which any do


@dataclass(frozen=True)
class Worst:
    """The worst of an application's losses: what is `certain`, and what is `possible`. `doubt` is 2 if one may last."""

    text: str
    certain: Times = (0, 0)
    possible: Times = (0, 0)
    doubt: int = 0


@dataclass(frozen=True)
class Difference:
    """Of an application's loss of one node, or of one group of nodes."""

    name: str
    before: str
    after: str
    result: Result


@dataclass(frozen=True)
class OverviewComparison:
    """`doubts` say why the overviews may hide a difference."""

    differences: Sequence[Difference]
    doubts: Sequence[str]

    @property
    def result(self) -> Result:
        """Of all applications together."""
        results = {one.result for one in self.differences} | ({Result.NOT_COMPARABLE} if self.doubts else set())
        return next((result for result in ORDER if result in results), Result.SAME)

    def format_text(self, *, show_all: bool) -> str:
        """For a terminal."""
        lines = [f"{HEADLINES[self.result]}.", *map(wrap_line, self.doubts)]
        for one in self._list_shown(show_all):
            lines += ["", wrap_line(f"{one.name}: {one.result}")]
            lines += [wrap_line(f"before: {one.before}", "  "), wrap_line(f"after:  {one.after}", "  ")]
        return "\n".join(lines)

    def format_markdown(self, *, show_all: bool) -> str:
        """All that comes from a cluster is code, in which no text is markup."""
        lines = [f"## haproof: {HEADLINES[self.result]}.", *(f"- {quote_code(text)}" for text in self.doubts)]
        if shown := self._list_shown(show_all):
            lines += ["", "| application | before | after | result |", "|---|---|---|---|"]
        for one in shown:
            cells = (quote_code(text).replace("|", r"\|") for text in (one.name, one.before, one.after))
            lines.append(f"| {' | '.join(cells)} | {one.result} |")
        return "\n".join(lines)

    def format_json(self) -> str:
        """With all applications."""
        applications = list(map(vars, self.differences))
        return json.dumps(
            {"format": FORMAT, "result": self.result, "doubts": self.doubts, "applications": applications}
        )

    def format_junit(self) -> str:
        """A test case for the answer, and one for each difference."""
        cases = [Case(SUITE, "result", Finding(VERDICTS[self.result], "; ".join([self.result, *self.doubts])))]
        for one in self.differences:
            finding = Finding(VERDICTS[one.result], f"{one.result}: {one.before} -> {one.after}")
            cases.append(Case(one.name.partition("/")[0], one.name, finding))
        return render_cases(SUITE, datetime.now(UTC), cases).decode()

    def _list_shown(self, show_all: bool) -> list[Difference]:
        shown = [one for one in self.differences if show_all or one.result is not Result.SAME]
        return sorted(shown, key=lambda one: ORDER.index(one.result))


def compare_overviews(before_file: Path, after_file: Path) -> OverviewComparison:
    """Raises RunsUnreadable."""
    if before_file.resolve() == after_file.resolve():
        raise RunsUnreadable(f"{before_file} is BEFORE and AFTER; expected two different overviews")
    before, after = _read(before_file), _read(after_file)
    earlier, later = dict(_iterate_worst(before)), dict(_iterate_worst(after))
    differences = [_compare(name, earlier.get(name), later.get(name)) for name in sorted({*earlier, *later})]
    doubts = []
    for side, record in (("before", before), ("after", after)):
        if record.inconclusive or not record.applications:
            doubts.append(f"The overview {side} {'is inconclusive' if record.inconclusive else 'has no application'}.")
        if record.down:
            doubts.append(f"In the overview {side}, {', '.join(record.down)} was down.")
    return OverviewComparison(differences, doubts)


def _read(file: Path) -> OverviewRecord:
    try:
        if file.stat().st_size > SIZE_MAX:
            raise RunsUnreadable(f"{file} is too large for an overview")
        return OverviewRecord.model_validate(json.loads(file.read_bytes()))
    except OSError as error:
        raise RunsUnreadable(f"{file} cannot be read ({error.strerror})") from error
    except ValidationError as error:
        first = error.errors()[0]
        problem = f"{'.'.join(map(str, first['loc']))}: {first['msg']}".removeprefix(": ")
        raise RunsUnreadable(f"{file} is no overview of check --kubeconfig ({problem})") from error
    except (ValueError, RecursionError) as error:
        raise RunsUnreadable(f"{file} is no JSON ({error})") from error


def _iterate_worst(record: OverviewRecord) -> Iterator[tuple[str, Worst]]:
    """For each application: of all nodes, and of all groups of nodes."""
    for one in record.applications:
        for suffix, is_group in (("", False), (", without a group of nodes", True)):
            if losses := {name: loss for name, loss in one.without.items() if (name in record.groups) == is_group}:
                yield f"{one.workload or one.service}{suffix}", _find_worst(losses)


def _find_worst(losses: dict[str, LossRecord]) -> Worst:
    certain = {name: _get_times(loss.down_s, loss.failing_s, loss.election_s) for name, loss in losses.items()}
    name = max(losses, key=lambda name: (certain[name], losses[name].may_be_worse))
    text = (
        f"{_describe(losses[name].down_s, losses[name].failing_s)} without {name}"
        if any(certain[name])
        else "no certain loss"
    )
    needs = [one for loss in losses.values() for one in loss.possible]
    if need := max(needs, key=lambda one: _get_times(one.down_s, one.failing_s), default=None):
        text += f"; {_describe(need.down_s, need.failing_s)}, if it needs {need.name}"
    doubt = max(2 if loss.may_last else int(loss.may_be_worse and not loss.possible) for loss in losses.values())
    possible = _get_longest(
        [*certain.values(), *(_get_times(one.down_s, one.failing_s, one.election_s) for one in needs)]
    )
    return Worst(text + "; it may be worse" * bool(doubt), _get_longest(certain.values()), possible, doubt)


def _describe(down_s: float | None, failing_s: float | None) -> str:
    lasting = ", then errors until back" * (failing_s is None and bool(down_s))
    return PredictedLoss(down_s, failing_s).brief + lasting


def _get_times(down_s: float | None, failing_s: float | None, election_s: float = 0.0) -> Times:
    """Without a new election of the controllers' leader, which is on another node each day."""
    down, failing = (
        math.inf if one is None else one - election_s if one > election_s else one for one in (down_s, failing_s)
    )
    return down, failing


def _get_longest(times: Iterable[Times]) -> Times:
    down_s, failing_s = map(max, zip(*times, strict=True))
    return down_s, failing_s


def _is_longer(later: Times, earlier: Times) -> bool:
    """By more than the time that a Pod needs to start varies."""
    pairs = zip(later, earlier, strict=True)
    return any(
        new > old and (not old or new - old > max(RIGHT_WITHIN_S, RIGHT_WITHIN_SHARE * old)) for new, old in pairs
    )


def _compare(name: str, before: Worst | None, after: Worst | None) -> Difference:
    """A new application is worse if it goes down, or if its errors last. One that has vanished was not compared."""
    if not after:
        return Difference(name, before.text if before else "", "not in the overview", Result.NOT_COMPARABLE)
    if not before:
        passing = (0, after.certain[1] if math.isfinite(after.certain[1]) else 0)
        before = Worst("not in the overview", passing, passing, 1)
    is_final = math.isinf(before.certain[0])
    results = {
        Result.WORSE: _is_longer(after.certain, before.certain),
        Result.MAY_BE_WORSE: not is_final
        and (_is_longer(after.possible, before.possible) or after.doubt > before.doubt),
        Result.BETTER: _is_longer(before.certain, after.certain)
        and not _is_longer(after.possible, before.certain)
        and after.doubt < 2,
    }
    return Difference(
        name, before.text, after.text, next((one for one, holds in results.items() if holds), Result.SAME)
    )
