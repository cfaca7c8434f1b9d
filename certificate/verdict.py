"""Verdicts of scenarios, promises and runs."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from typing import Protocol

from certificate.promises import Promise
from common.errors import read_response_body
from common.verdict import FailureSeen, Finding, Gap, Inconclusive, NotTested, Verdict

DRILL, POWER_CUT, CORE = "drill", "power_cut", "core"  # tags of scenarios
OWN_DRILL = "own_drill"  # the tag of a drill that the owner wrote; it is evidence for no promise
DURABILITY = "P14"  # the promise that a lost write refutes, in any drill
TESTED = (Verdict.PROVEN, Verdict.REFUTED)
LOST = "acknowledged and lost"  # in the reason of such a drill


class Rules(IntEnum):
    """The rules by which a run is judged. A stored certificate keeps those of its time."""

    STEPS_DECIDE = 1  # a scenario read parts of its drill's result, and one power cut was enough for a promise
    DRILLS_DECIDE = 2  # a scenario repeats its drill's result, and every core drill is needed
    EFFECTS_SEEN = 3  # a fault must be seen to take effect, and a recovery must last
    EXCUSES_SEEN = 4  # a lost write or an old page needs its excuse in the record; the owner's drills must have run
    NO_LOST_WRITES = 5  # no lost write has an excuse

    @property
    def warning(self) -> str:
        """What a reader of a certificate must know about these rules; empty for the current ones."""
        flaw = {
            Rules.STEPS_DECIDE: "a drill had failed or a core drill was missing",
            Rules.DRILLS_DECIDE: "a fault had no effect or errors went on after it",
            Rules.EFFECTS_SEEN: "writes were lost while a data node ran, or the site stayed slow",
            Rules.EXCUSES_SEEN: "a power cut of all data nodes lost acknowledged writes",
        }.get(self, "")
        return flaw and (
            f"This certificate follows earlier rules, which could certify a target although {flaw}. "
            "Certify the target again."
        )


CURRENT_RULES = Rules.NO_LOST_WRITES


class Outcome(StrEnum):
    """The verdict of a whole run."""

    CERTIFIED = "certified"
    LIMITED = "certified with limits"  # some promises fail by design
    CHECKED = "checked, not certified"  # nothing failed, but not all promises were tested
    NOT_CERTIFIED = "not certified"
    INCONCLUSIVE = "inconclusive"

    @classmethod
    def _missing_(cls, value: object) -> "Outcome | None":
        """Certificates of earlier versions use other words."""
        earlier = {
            "certified with declared limits": cls.LIMITED,
            "refused": cls.NOT_CERTIFIED,
            "not judged": cls.INCONCLUSIVE,
        }
        return earlier.get(str(value))


class Result(Protocol):
    """A scenario with its tags and its verdict."""

    @property
    def name(self) -> str:
        """The name in its feature."""

    @property
    def tags(self) -> Collection[str]:
        """Its tags, including those of its rule and feature."""

    @property
    def finding(self) -> Finding:
        """Its verdict with the reason."""


@dataclass(frozen=True)
class EvaluatedPromise:
    """A promise and its verdict; `limit` is why the design of the target cannot keep it, or empty."""

    promise: Promise
    finding: Finding
    limit: str = ""

    @property
    def by_design(self) -> bool:
        """Whether the promise fails because of the design alone: every scenario behaved as expected."""
        return self.finding.by_design


NOT_REACHED = Finding(Verdict.INCONCLUSIVE, "selected, but the run ended before it")
NOT_SELECTED = Finding(Verdict.NOT_TESTED, "not selected in this run", Gap.LEFT_OUT)


def classify_error(error: BaseException, *, during_steps: bool) -> Finding:
    """The finding that follows from an exception.

    An assertion of a step refutes, and so does an error that the target responded with. Any other error, timeout or
    failed clean-up makes the scenario inconclusive; it is never a pass.
    """
    if isinstance(error, NotTested):
        return Finding(Verdict.NOT_TESTED, str(error), error.gap)
    message = read_error_message(error)
    if isinstance(error, AssertionError | FailureSeen) and during_steps:
        return Finding(Verdict.REFUTED, message)
    if isinstance(error, Inconclusive):
        return Finding(Verdict.INCONCLUSIVE, message)
    return Finding(Verdict.INCONCLUSIVE, f"{type(error).__name__}: {message}")


def read_error_message(error: BaseException) -> str:
    """The first line of an error's message, and the body of the HTTP response in it, if any (Kubernetes API errors)."""
    first = (str(error).strip() or type(error).__name__).splitlines()[0]
    return " ".join([first, *read_response_body(error).split()])


def select_deciding_finding(findings: Iterable[Finding]) -> Finding:
    """The finding whose verdict comes first in `Verdict`, such as a refuted one; NOT_SELECTED if there are none."""
    order = list(Verdict)
    return min(findings, key=lambda finding: order.index(finding.verdict), default=NOT_SELECTED)


def evaluate(
    promise: Promise, results: Sequence[Result], limit: str = "", rules: Rules = CURRENT_RULES
) -> EvaluatedPromise:
    """The verdict of a promise by its scenarios, and by the `limit` of the target's design, if it has one.

    All core drills and all scenarios without a drill must have passed, except those that do not apply and those that
    only an emulated part prevents. Any other drill counts if it ran.
    """
    for verdict in (Verdict.REFUTED, Verdict.INCONCLUSIVE):
        if names := [result.name for result in results if result.finding.verdict is verdict]:
            return EvaluatedPromise(promise, Finding(verdict, "; ".join(names)), limit)
    if missing := _describe_missing(promise, results, rules):
        return EvaluatedPromise(promise, Finding(Verdict.NOT_TESTED, missing), limit)
    finding = Finding(Verdict.REFUTED, limit, by_design=True) if limit else Finding(Verdict.PROVEN)
    return EvaluatedPromise(promise, finding, limit)


def _describe_missing(promise: Promise, results: Sequence[Result], rules: Rules) -> str:
    """What a promise lacks to count as tested; empty when it lacks nothing."""
    if not promise.built:
        return promise.reason
    drills = [result for result in results if DRILL in result.tags]
    core = [drill for drill in drills if CORE in drill.tags and rules >= Rules.DRILLS_DECIDE]
    checks = [*(result for result in results if DRILL not in result.tags), *core]
    needed = [
        check.name
        for check in checks
        if check.finding.verdict is not Verdict.PROVEN and check.finding.gap not in (Gap.NOT_APPLICABLE, Gap.EMULATED)
    ]
    cuts = [drill.finding.verdict for drill in drills if POWER_CUT in drill.tags]
    if cuts and Verdict.PROVEN not in cuts:
        needed.append("no power cut was tested")
    if not needed and not any(result.finding.verdict is Verdict.PROVEN for result in results):
        return "no scenario tested it"
    return "; ".join(needed)


def summarize_promises(promises: Sequence[EvaluatedPromise]) -> str:
    """How many of all promises were tested, and which of them failed or were left out, in one sentence."""
    tested = [promise for promise in promises if promise.finding.verdict in TESTED]
    failed = [promise for promise in tested if promise.finding.verdict is Verdict.REFUTED]
    groups = (
        ("failed", [promise for promise in failed if not promise.by_design]),
        ("failed by design", [promise for promise in failed if promise.by_design]),
        ("inconclusive", [promise for promise in promises if promise.finding.verdict is Verdict.INCONCLUSIVE]),
        ("not tested", [promise for promise in promises if promise.finding.verdict is Verdict.NOT_TESTED]),
    )
    parts = [
        f"{len(members)} {word}: {', '.join(promise.promise.id for promise in members)}"
        for word, members in groups
        if members
    ]
    return ", ".join([f"{len(tested)} of {len(promises)} promises tested", *parts])


def decide_outcome(
    promises: Sequence[EvaluatedPromise], *, interrupted: bool = False, own_drills: Collection[Verdict] = ()
) -> Outcome:
    """The verdict of a run. An interrupted run certifies nothing; what it refuted stays refuted.

    The owner's drills count if they ran: they can prevent a certificate, but never stand in for a promise.
    """
    verdicts = [promise.finding.verdict for promise in promises if promise.promise.built]
    verdicts += [verdict for verdict in own_drills if verdict is not Verdict.NOT_TESTED]
    is_broken = any(promise.finding.verdict is Verdict.REFUTED and not promise.by_design for promise in promises)
    if is_broken or Verdict.REFUTED in own_drills:
        return Outcome.NOT_CERTIFIED
    if interrupted or Verdict.INCONCLUSIVE in verdicts or not {*TESTED} & {*verdicts}:
        return Outcome.INCONCLUSIVE
    if Verdict.NOT_TESTED in verdicts:
        return Outcome.CHECKED
    return Outcome.LIMITED if Verdict.REFUTED in verdicts else Outcome.CERTIFIED
