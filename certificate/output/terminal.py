"""The end of a run in the terminal: a line for each promise, and the verdict."""

import textwrap
from collections.abc import Sequence

import pytest

from certificate.record import TOO_SLOW, PromiseRecord, Record, ScenarioRecord
from certificate.verdict import NOT_REACHED
from common.text import WIDTH, fill
from common.verdict import Verdict

COLOURS = {Verdict.PROVEN: "green", Verdict.REFUTED: "red", Verdict.INCONCLUSIVE: "red", Verdict.NOT_TESTED: "yellow"}
BY_DESIGN = "by design"
FAILURES_MAX, FAILURE_LINES_MAX = 6, 12  # with the verdict and the page, they fit on a screen of 24 lines


def write_outcome(terminal: pytest.TerminalReporter, record: Record) -> None:
    """Print what has changed since earlier runs, and the warnings; then the verdict, and what failed."""
    for line in filter(None, (record.page_cache, *record.changes, *map(str, record.slower))):
        terminal.write_line(fill(line, "", "  "))
    for warning in record.warnings:
        terminal.write_line(fill(f"warning: {warning.text}", "", "  "), yellow=True)
    headline = f"{record.outcome.capitalize()}: {record.certified_loss or record.summary}"
    terminal.write_line(fill(headline, "", "  "), bold=True)
    if record.certified_loss:
        terminal.write_line(fill(record.summary, "  ", "  "))
    if record.writes:
        terminal.write_line(fill(f"acknowledged writes: {record.writes}", "  ", "  "))
    for line in format_failures(_list_failures(record)):
        terminal.write_line(line)
    if record.overloaded:
        terminal.write_line(fill(TOO_SLOW))


def _list_failures(record: Record) -> list[str]:
    """Each failed scenario once, with its promises; inconclusive ones come last."""
    failures = [record.interrupted] if record.interrupted else []
    for one in sorted(record.scenarios, key=lambda one: one.verdict is not Verdict.REFUTED):
        if one.failed and one.reason != NOT_REACHED.reason:
            promises = "" if one.is_own else f"{', '.join(one.breaks or one.promises) or 'no promise, but'}: "
            failures.append(f"{promises}{one.name}: {'not measured' if one in record.overloaded else one.reason}")
    return failures


def format_failures(failures: Sequence[str]) -> list[str]:
    """Lines with the first failures, shortened if they are long."""
    shown = failures[:FAILURES_MAX]
    lines: list[str] = []
    for index, text in enumerate(shown):
        room = (FAILURE_LINES_MAX - len(lines)) // (len(shown) - index)
        lines += textwrap.wrap(
            text, WIDTH, initial_indent="  ", subsequent_indent="    ", break_on_hyphens=False, max_lines=room
        )
    return lines + ([f"  and {len(failures) - len(shown)} more on the page"] if failures[FAILURES_MAX:] else [])


def write_promise(terminal: pytest.TerminalReporter, row: PromiseRecord, scenarios: Sequence[ScenarioRecord]) -> None:
    """Print a promise, then why it is not proven."""
    word = BY_DESIGN if row.evaluated.by_design else str(row.verdict)
    terminal.write(f"{row.promise.id:<4}")
    terminal.write(f"{word:<13}", **{COLOURS[row.verdict]: True})
    indent = " " * 17
    terminal.write(f"{fill(row.promise.text, indent).lstrip()}\n")
    if row.evaluated.by_design:
        terminal.write_line(fill(row.reason, indent))
    reached = [scenario for scenario in scenarios if scenario.reason != NOT_REACHED.reason]
    if count := len(scenarios) - len(reached):
        terminal.write_line(f"{indent}the run ended before {count} of its scenarios")
    for scenario in reached:
        if scenario.failed or (terminal.verbosity > 0 and scenario.verdict is Verdict.NOT_TESTED):
            terminal.write_line(fill(f"{scenario.verdict}: {scenario.name}: {scenario.reason}", indent))
