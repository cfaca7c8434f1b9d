"""Verdicts, and the exceptions by which steps say why something was not tested."""

from dataclasses import dataclass
from enum import StrEnum


class Gap(StrEnum):
    """Why a scenario was not tested."""

    LEFT_OUT = "left out of this run"
    IMPOSSIBLE = "could not be tested"
    NOT_APPLICABLE = "does not apply to this environment"
    EMULATED = "needs a part that is emulated here"


class NotTested(Exception):
    """Raised by a step that the target cannot carry out; the message is the reason."""

    gap = Gap.IMPOSSIBLE


class NotApplicable(NotTested):
    """Raised by a step about something that the environment does not have: its promise does not need the scenario."""

    gap = Gap.NOT_APPLICABLE


class Emulated(NotTested):
    """Raised by a step that would work if a part of the target were not emulated; the certificate says so."""

    gap = Gap.EMULATED


class FailureSeen(Exception):
    """The target responded with an error of its own. That refutes a scenario, as an assertion does."""


class Inconclusive(Exception):
    """What was measured has no answer for a step; the message is the reason."""


class Verdict(StrEnum):
    """The verdict of a scenario or a promise. Of several verdicts, the one that is first in this list decides."""

    REFUTED = "refuted"
    INCONCLUSIVE = "inconclusive"
    NOT_TESTED = "not tested"
    PROVEN = "proven"

    @classmethod
    def _missing_(cls, value: object) -> "Verdict | None":
        """Certificates of earlier versions use other words."""
        return {"not judged": cls.INCONCLUSIVE, "not exercised": cls.NOT_TESTED}.get(str(value))


@dataclass(frozen=True)
class Finding:
    """A verdict with its reason, which a proven one does not need; `gap` classifies what was not tested.

    `by_design`: a promise is refuted by the target's design alone, and every scenario behaved as expected.
    """

    verdict: Verdict
    reason: str = ""
    gap: Gap | None = None
    by_design: bool = False
