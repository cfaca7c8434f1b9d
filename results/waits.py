"""How long shoppers and editors waited in a drill."""

from collections.abc import Iterable
from dataclasses import dataclass

from common.verdict import Finding, Verdict

SHOPPERS, EDITORS = "shoppers", "editors"


@dataclass(frozen=True)
class Wait:
    """The longest wait of some `people` in the round that hit `subject`, a host or machines.

    Without `is_over`, the record ends first. `doubt` says why this computer may be its cause. `allowed_s` follows from
    the target's timers; only shoppers have it, as the services of editors have limits of their own.
    """

    subject: str
    people: str
    seconds: float
    is_over: bool = True
    doubt: str = ""
    allowed_s: float | None = None

    def judge(self, limit_s: float) -> Finding:
        """Whether they went on within `limit_s`."""
        if self.is_over and self.seconds <= limit_s:
            return Finding(Verdict.PROVEN)
        waited = f"{'' if self.is_over else 'at least '}{self.seconds:.1f} s"
        reason = f"after the fault at {self.subject}, {self.people} waited {waited}; expected at most {limit_s:g} s"
        if self.doubt:
            return Finding(Verdict.INCONCLUSIVE, f"{reason}; but {self.doubt}")
        return Finding(Verdict.REFUTED if self.seconds > limit_s else Verdict.INCONCLUSIVE, reason)


def describe_waits(waits: Iterable[Wait]) -> list[str]:
    """A line for each round, such as “after the fault at pve2: shoppers 9.8 s, editors 7.1 s”."""
    rounds: dict[str, list[str]] = {}
    for wait in waits:
        seconds = f"{'' if wait.is_over else 'over '}{wait.seconds:.1f} s{' (in doubt)' if wait.doubt else ''}"
        rounds.setdefault(wait.subject, []).append(f"{wait.people} {seconds}")
    return [f"after the fault at {subject}: {', '.join(people)}" for subject, people in rounds.items()]
