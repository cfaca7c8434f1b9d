"""The problems of a run as rows of its page, the worst first."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from certificate.record import TOO_SLOW, PromiseRecord, Record
from common.verdict import Verdict

ROWS_MAX = 6  # of the first screen; the page has all others below its drills
BROKEN, FAILED, NOT_MEASURED, INCONCLUSIVE = "Broken", "Failed", "Not measured", "Inconclusive"
ATTENTION, BY_DESIGN, WARNING = "Needs attention", "Fails by design", "Warning"
ORDER = (BROKEN, FAILED, NOT_MEASURED, INCONCLUSIVE, ATTENTION, BY_DESIGN, WARNING)


@dataclass(frozen=True)
class Problem:
    """One row. `subject` is a promise or a scenario, and `promises` names those that the problem concerns."""

    label: str
    text: str
    subject: str = ""
    promises: str = ""


def list_problems(record: Record, unnoticed: Collection[str]) -> list[Problem]:
    """`unnoticed` are the promises of whose drills visitors have noticed nothing."""
    problems = [
        *_describe_promises(record, unnoticed),
        *([Problem(NOT_MEASURED, TOO_SLOW.removesuffix("."))] if record.overloaded else []),
        *(
            Problem(FAILED if one.verdict is Verdict.REFUTED else INCONCLUSIVE, one.reason, one.name)
            for one in record.own_drills
            if one.failed
        ),
        *(Problem(ATTENTION, one.reason, one.name, "no promise") for one in record.other_failures),
        *(Problem(WARNING, warning.text) for warning in record.warnings),
    ]
    return sorted(problems, key=lambda problem: ORDER.index(problem.label))


def _describe_promises(record: Record, unnoticed: Collection[str]) -> Iterator[Problem]:
    """Each reason once. Promises that only a slow computer has left inconclusive share the row NOT_MEASURED."""
    by_reason: dict[str, list[PromiseRecord]] = {}
    for row in record.promises:
        failed = [one for one in record.of(row.promise.id) if one.failed]
        is_overloaded = failed and all(one in record.overloaded for one in failed)
        if row.verdict in (Verdict.REFUTED, Verdict.INCONCLUSIVE) and not is_overloaded:
            by_reason.setdefault(_explain(row, record, unnoticed), []).append(row)
    for reason, (row, *others) in by_reason.items():
        label = BY_DESIGN if row.by_design else BROKEN if row.verdict is Verdict.REFUTED else INCONCLUSIVE
        also = f"; also {', '.join(other.promise.id for other in others)}" if others else ""
        yield Problem(label, reason, row.promise.text, f"{row.promise.id}{also}")


def _explain(row: PromiseRecord, record: Record, unnoticed: Collection[str]) -> str:
    if row.by_design:
        return f"{row.reason}{'; visitors notice nothing' if row.promise.id in unnoticed else ''}"
    failed = (one for one in record.of(row.promise.id) if one.verdict is row.verdict and one not in record.overloaded)
    return next((f"{one.name}: {one.reason}" for one in failed), row.reason)
