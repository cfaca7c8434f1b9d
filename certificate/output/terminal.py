"""The end of a run in the terminal: a line for each promise, and the verdict."""

import textwrap
from collections.abc import Sequence

import pytest

from certificate.record import PromiseRecord, Record, ScenarioRecord
from common.verdict import Verdict

COLOURS = {Verdict.PROVEN: "green", Verdict.REFUTED: "red", Verdict.INCONCLUSIVE: "red", Verdict.NOT_TESTED: "yellow"}
BY_DESIGN = "by design"
WIDTH = 80


def write_outcome(terminal: pytest.TerminalReporter, record: Record) -> None:
    """Print the verdict, its reasons, what has changed since earlier runs, and the warnings."""
    headline = f"{record.outcome.capitalize()}: {record.certified_loss or record.summary}"
    terminal.write_line(wrap(headline, "", "  "), bold=True)
    if record.certified_loss:
        terminal.write_line(wrap(record.summary, "  ", "  "))
    if record.page_cache:
        terminal.write_line(wrap(record.page_cache, "  "))
    others = (f"no promise, but: {one.name}: {one.reason}" for one in record.other_failures)
    for line in (*record.reasons, *others, *record.changes, *map(str, record.slower)):
        terminal.write_line(wrap(line, "  ", "  "))
    for warning in record.warnings:
        terminal.write_line(wrap(f"warning: {warning.text}", "  ", "  "), yellow=True)


def write_promise(terminal: pytest.TerminalReporter, row: PromiseRecord, scenarios: Sequence[ScenarioRecord]) -> None:
    """Print a promise, then why it is not proven."""
    word = BY_DESIGN if row.evaluated.by_design else str(row.verdict)
    terminal.write(f"{row.promise.id:<4}")
    terminal.write(f"{word:<13}", **{COLOURS[row.verdict]: True})
    indent = " " * 17
    text = textwrap.wrap(row.promise.text, WIDTH - len(indent)) or [""]
    terminal.write("\n".join([text[0], *(f"{indent}{line}" for line in text[1:]), ""]))
    if row.evaluated.by_design:
        terminal.write_line(wrap(row.reason, indent))
    for scenario in scenarios:
        if scenario.failed or (terminal.verbosity > 0 and scenario.verdict is Verdict.NOT_TESTED):
            terminal.write_line(wrap(f"{scenario.verdict}: {scenario.name}: {scenario.reason}", indent))


def wrap(text: str, indent: str, hanging: str = "") -> str:
    """Wrap text to 80 columns without breaking long words such as paths."""
    return textwrap.fill(text, WIDTH, initial_indent=indent, subsequent_indent=indent + hanging, break_long_words=False)
