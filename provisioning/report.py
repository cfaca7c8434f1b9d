"""Prints the progress and the result of a build."""

import sys
from collections.abc import Sequence

from rich.console import Console
from rich.prompt import Confirm

from common.estimate import Durations, WorkEstimate
from common.statusline import LINE, Status
from provisioning.action import Remark
from provisioning.build import BuildResult, Reporter
from provisioning.consent import Ask, accept

SHOWN_MAX = 5
WOULD_CHANGE = 7  # exit code of a plan with changes; pytest itself uses 0 to 5


def print_build_result(console: Console, result: BuildResult, *, plan: bool) -> int:
    """Print the result of a build; returns the exit code."""
    for line in result.manual_settings:
        console.print(f"added manually, kept by a build: {line}", highlight=False, markup=False, soft_wrap=True)
    summary = f"{'changes that a build would make' if plan else 'changes made'}: {result.changed}"
    nothing = "nothing to change" if plan else "nothing changed"
    console.print(summary if result.changed else nothing, highlight=False)
    return WOULD_CHANGE if plan and (result.changed or result.manual_settings) else 0


def create_prompt(console: Console, *, yes: bool) -> Ask:
    """A function that gets the user's consent to interrupt visitors: by `yes`, or on a terminal by a question."""

    def ask(steps: Sequence[str]) -> bool:
        if not (console.is_terminal and sys.stdin.isatty()):
            return False
        console.print("This build interrupts the visitors of a live site:", highlight=False)
        for step in steps:
            console.print(f"  - {step}", highlight=False, markup=False, soft_wrap=True)
        try:
            return Confirm.ask("Do it now?", console=console, default=False)
        except EOFError:
            return False

    return accept if yes else ask


class ProgressPrinter:
    """Prints each finished action; also each started one if there is no status line."""

    def __init__(self, console: Console, *, plan: bool = False) -> None:
        self._console = console
        self._plan = plan

    def begin(self, action: str) -> None:
        """Print the name, unless the status line shows it."""
        if not LINE.visible:
            self._console.print(f"… {action}", highlight=False, markup=False, soft_wrap=True)

    def end(self, action: str, changes: Sequence[str], elapsed_s: float) -> None:
        """Print the changes, or how many they are if a build makes more than SHOWN_MAX."""
        count = f"{len(changes)} change{'s' if len(changes) > 1 else ''}{' needed' if self._plan else ''}"
        line = f"✓ {action}: {count if changes else 'no change'} ({elapsed_s:.1f} s)"
        self._console.print(line, highlight=False, markup=False, soft_wrap=True)
        for line in changes:
            if self._plan or len(changes) <= SHOWN_MAX or isinstance(line, Remark):
                self._console.print(f"    {line}", highlight=False, markup=False, soft_wrap=True)


class ProgressTracker:
    """Passes the progress of a build on, and estimates the remaining time.

    An action takes much longer if it changes something. The estimate assumes that the remaining actions do so if most
    of the finished ones did; otherwise it is a minimum. There is none before the first change.
    """

    def __init__(self, reporter: Reporter, actions: Sequence[str], durations: Durations) -> None:
        self._reporter = reporter
        # `kind` is a prefix as in `_kind`. No saved duration has this one, so there is no estimate yet.
        self._work = WorkEstimate("building", actions, durations, kind="unknown ")
        self._changed: list[bool] = []

    def begin(self, action: str) -> None:
        """`action` starts with its check."""
        self._work.start(action)
        self._reporter.begin(action)

    def end(self, action: str, changes: Sequence[str], elapsed_s: float) -> None:
        """`action` is done."""
        self._reporter.end(action, changes, elapsed_s)
        self._changed.append(bool(changes))
        self._work.durations.keep({f"{_kind(changed=bool(changes))}{action}": elapsed_s})
        if any(self._changed):
            most_changed = 2 * sum(self._changed) >= len(self._changed)
            self._work.kind, self._work.is_minimum = _kind(changed=most_changed), not most_changed

    def status(self) -> Status:
        """The current action, its elapsed time, and the remaining time of the build."""
        return self._work.status()


def _kind(*, changed: bool) -> str:
    """The prefix of an action's name in the saved durations."""
    return "changed " if changed else "unchanged "
