"""Compares a night's results with the open problems, and writes the message about what has changed.

A problem is known by its subject, such as the name of a scenario. Its text may change without a new message.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import datetime

from certificate.record import Record
from certificate.support import UNKNOWN
from chaos.planning import REFUSED
from common.verdict import Finding, Gap, Verdict
from nightly.memory import Message, Problem, Severity

CHECK, DRILL, WARNING = "the nightly check", "the drill ", "the warning about "  # a subject, and starts of subjects
SLOWER = ", which was slower"  # the end of a subject
SEVERITIES = {Verdict.REFUTED: Severity.FAILED, Verdict.INCONCLUSIVE: Severity.INCONCLUSIVE}
NAMED_MAX, TEXT_LENGTH_MAX = 8, 600  # of the problems in one message


@dataclass
class Results:
    """What a night has seen, by subject: what is `wrong`, and what is `well`. Others stay as they were."""

    now: datetime
    wrong: dict[str, Problem] = field(default_factory=dict)
    well: set[str] = field(default_factory=set)

    def add(self, subject: str, finding: Finding) -> None:
        """Add the verdict of a scenario, a drill or the check itself."""
        if severity := SEVERITIES.get(finding.verdict):
            self.wrong[subject] = Problem(severity=severity, text=finding.reason, since=self.now)
        elif finding.verdict is Verdict.PROVEN or finding.gap is Gap.NOT_APPLICABLE:
            self.well.add(subject)

    def add_refusal(self, drill: str, finding: Finding) -> None:
        """Warn of a drill that was refused as unsafe, until it has another result."""
        subject, reason = f"{DRILL}{drill}, which was refused", finding.reason.partition(f"not tested: {REFUSED}")[2]
        is_refused = finding.verdict is Verdict.NOT_TESTED and reason
        self._set_warning(subject, f"{DRILL}{drill} is not tested: {reason}" if is_refused else "")

    def add_slower(self, drill: str, text: str) -> None:
        """Warn of a drill that has passed with slower figures than before, until it passes without any."""
        self._set_warning(f"{DRILL}{drill}{SLOWER}", text)

    def _set_warning(self, subject: str, text: str) -> None:
        if text:
            self.wrong[subject] = Problem(severity=Severity.WARNING, text=text, since=self.now)
        else:
            self.well.add(subject)

    def add_record(self, record: Record, open_subjects: Collection[str]) -> None:
        """Add the scenarios and warnings of a certificate."""
        self.add(CHECK, Finding(Verdict.INCONCLUSIVE if record.interrupted else Verdict.PROVEN, record.interrupted))
        for scenario in record.scenarios:
            self.add(scenario.name, scenario.finding)
        for notice in record.warnings:
            self._set_warning(f"{WARNING}{notice.subject}", notice.text)
        # A scenario that crashed has measured nothing. One that an upgrade has renamed would stay open for ever.
        if not any(scenario.verdict is Verdict.INCONCLUSIVE for scenario in record.scenarios):
            known = {CHECK, *self.wrong, *(scenario.name for scenario in record.scenarios)}
            unseen = (DRILL, *(subject.removesuffix(UNKNOWN) for subject in self.wrong if subject.endswith(UNKNOWN)))
            self.well |= {
                subject for subject in open_subjects if subject not in known and not subject.startswith(unseen)
            }


@dataclass(frozen=True)
class Changes:
    """Problems that are `new` or worse, and those that are `repaired`; `open` are all that are left."""

    new: Mapping[str, Problem]
    repaired: Mapping[str, Problem]
    open: dict[str, Problem]


def compare(before: Mapping[str, Problem], results: Results) -> Changes:
    """A problem that was failed and is inconclusive now is still failed: nothing has shown a repair."""
    rank = list(Severity).index
    repaired = {subject: problem for subject, problem in before.items() if subject in results.well}
    new, left = {}, {subject: problem for subject, problem in before.items() if subject not in repaired}
    for subject, problem in results.wrong.items():
        if subject not in before or rank(problem.severity) > rank(before[subject].severity):
            new[subject] = left[subject] = problem
        elif problem.severity is before[subject].severity:
            left[subject] = problem.model_copy(update={"since": before[subject].since})
    # A drill may stop being slower only because its slow runs have become the usual ones: that is no repair.
    return Changes(new, {subject: one for subject, one in repaired.items() if not subject.endswith(SLOWER)}, left)


def write_message(name: str, changes: Changes, now: datetime, notes: Collection[str] = ()) -> Message | None:
    """The message about the environment `name`; None if nothing has changed. `notes` are its first paragraphs."""
    if not (changes.new or changes.repaired):
        return None
    counts = {
        severity: sum(one.severity is severity for one in changes.new.values()) for severity in reversed(Severity)
    }
    words = [
        f"{count} {kind}{'s' * (count > 1 and kind is Severity.WARNING)}" for kind, count in counts.items() if count
    ]
    words += [f"{len(changes.repaired)} repaired"] if changes.repaired else []
    repaired = [f"Repaired: {subject} (since {one.since:%Y-%m-%d})" for subject, one in changes.repaired.items()]
    older = [subject for subject in changes.open if subject not in changes.new]
    paragraphs = [
        *notes,
        *_limit(describe_problems(changes.new)),
        "\n".join(_limit(repaired)),
        f"Still open: {'; '.join(_limit(older))}" if older else "",
        f"The night of {now:%Y-%m-%d %H:%M %Z}.",
    ]
    return Message(title=f"haproof {name}: {', '.join(words)}", body="\n\n".join(filter(None, paragraphs)))


def describe_problems(problems: Mapping[str, Problem]) -> list[str]:
    """A paragraph for each problem, the worst first."""
    ordered = sorted(problems.items(), key=lambda item: -list(Severity).index(item[1].severity))
    return [
        f"Warning: {one.text}"
        if one.severity is Severity.WARNING
        else f"{one.severity.capitalize()}: {subject}\n{one.text[:TEXT_LENGTH_MAX]}"
        for subject, one in ordered
    ]


def _limit(items: list[str]) -> list[str]:
    more = len(items) - NAMED_MAX
    return items if more <= 0 else [*items[:NAMED_MAX], f"and {more} more"]
