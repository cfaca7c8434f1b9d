"""Consent to interruptions: a build does not interrupt the visitors of a live site before its user has agreed."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from common.errors import ActionFailed
from common.statusline import LINE, Status
from provisioning.action import BuildFailed, Interruption, NoConsent
from provisioning.build import Reporter

# Shows the steps that interrupt visitors, and returns whether the user agrees.
Ask = Callable[[Sequence[str]], bool]
# It can take over a minute, in which the current action would seem to hang.
PLANNING = Status("", "planning before the first change")


def accept(_: Sequence[str]) -> bool:
    """The user has agreed before the build: `--yes`."""
    return True


def refuse(_: Sequence[str]) -> bool:
    """There is no user to ask."""
    return False


@dataclass
class PlanCollector:
    """A reporter that keeps the lines of a plan, also of one that fails half-way."""

    lines: list[str]

    def begin(self, action: str) -> None:
        """Nothing is known yet."""

    def end(self, action: str, changes: Sequence[str], elapsed_s: float) -> None:
        """Keep `changes`."""
        self.lines += changes


@dataclass
class Consent:
    """Asks the user, with `ask`, before a build interrupts the visitors of a live site.

    `live` returns whether the target has a live site. `plan` plans the whole build, and reports the plan's lines.
    """

    live: Callable[[], bool]
    plan: Callable[[Reporter], object]
    ask: Ask
    _agreed: set[str] = field(default_factory=set, init=False)
    _is_live: bool | None = field(default=None, init=False)

    def check(self, pending: Sequence[str]) -> None:
        """Call it before an action applies its `pending` lines; raises NoConsent.

        The first call checks the whole plan, when nothing has changed yet. Steps that the plan could not foresee are
        checked when their action comes.
        """
        if self.ask is accept:
            return
        lines, first = list(pending), self._is_live is None
        if first:
            self._is_live = self.live()
            if self._is_live:
                # Where a part of the target is down, later actions cannot be planned before this build repairs it.
                with suppress(ActionFailed, BuildFailed), LINE.showing(lambda: PLANNING):
                    self.plan(PlanCollector(lines))
        steps = [line for line in dict.fromkeys(lines) if isinstance(line, Interruption) and line not in self._agreed]
        if not steps or not self._is_live:
            return
        if not self.ask(steps):
            listed = "\n".join(f"  - {step}" for step in steps)
            changed = "nothing was changed" if first else "it stopped before these steps"
            raise NoConsent(
                f"this build would interrupt the visitors of a live site, and {changed}:\n{listed}\n"
                "Run the same command with --yes at a time when that does no harm."
            )
        self._agreed.update(steps)
