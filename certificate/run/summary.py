"""What the terminal shows at the end of a run."""

import shlex
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import pytest

from certificate.output.terminal import write_outcome, write_promise
from certificate.record import PromiseRecord, Record, ScenarioRecord, select_evidence
from certificate.run.scenarios import SITE
from common.command import spell
from common.text import fill
from common.verdict import Verdict

CATEGORY = "not tested"


def is_site_check(config: pytest.Config) -> bool:
    """Whether this run only looks at an existing site. Without -v, its promises are then left to the page."""
    return SITE in config.stash and not config.getoption("chaos", "") and config.get_verbosity() <= 0


def write_untested(terminal: pytest.TerminalReporter) -> None:
    """Print why scenarios were not tested."""
    if reports := terminal.stats.get(CATEGORY):
        terminal.section(CATEGORY, yellow=True)
        for reason, count in Counter(str(vars(report)["not_tested"]) for report in reports).items():
            terminal.write_line(fill(f"{count} scenario{'s' * (count > 1)}: {reason}", "", "  "))


def write_promises(
    terminal: pytest.TerminalReporter, promises: Sequence[PromiseRecord], scenarios: Sequence[ScenarioRecord]
) -> None:
    """Print a line for each promise; with -v, its untested scenarios."""
    terminal.section("promises")
    for row in promises:
        write_promise(terminal, row, select_evidence(scenarios, row.promise.id))


def write_verdict(terminal: pytest.TerminalReporter, record: Record, folder: Path) -> None:
    """Print the verdict of the certificate in `folder`, and how to read and verify it."""
    config = terminal.config
    terminal.section("certificate")
    if is_site_check(config):
        failed = ", ".join(row.promise.id for row in record.promises if row.verdict is Verdict.REFUTED)
        terminal.write_line(f"{record.outcome.capitalize()}: {f'{failed} failed' if failed else 'no drill ran'}.")
        terminal.write_line(f"The page:   {folder}/certificate.html")
        return
    # The warnings of an existing site are its weak points, which come before the promises.
    write_outcome(terminal, record.model_copy(update={"warnings": ()}) if SITE in config.stash else record)
    terminal.write_line(f"The page:   {folder}/certificate.html")
    key = config.option.signing_key
    arguments = shlex.join([str(folder), *(["--key", str(key)] if key else [])])
    terminal.write_line(f"Verify it:  {spell('haproof certificate verify')} {arguments}")
