"""What the commands of `haproof load` print about stored results, and their exit codes. Needs no target."""

import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import typer

from common.errors import CommandError, expecting
from common.text import fill
from load.capacity.answers import answer_questions
from load.capacity.result import FILE as CAPACITY_FILE
from load.results import report
from load.results.record import INTERRUPTED, RecordError, read_header

OBJECTIVE_MISSED, INVALID = 1, 3  # exit codes of results


@contextmanager
def exit_on(*error_types: type[Exception]) -> Iterator[None]:
    """Leave these errors to `common.exits`; raises CommandError for Ctrl-C."""
    try:
        with expecting(*error_types):
            yield
    except KeyboardInterrupt as error:
        raise CommandError(INTERRUPTED) from error


def choose_exit(*, invalid: bool, missed: bool) -> typer.Exit:
    """The end of a command with such a result."""
    return typer.Exit(INVALID if invalid else OBJECTIVE_MISSED if missed else 0)


def report_again(folder: Path) -> None:
    """Evaluate the results in a folder again; raises CommandError, and typer.Exit with the result."""
    with exit_on(RecordError, OSError, ValueError):
        if (folder / CAPACITY_FILE).exists():
            raise report_capacity(folder, typer.echo)[1]
        summary = report.write(folder)
        verdict = report.describe_result(read_header(folder), summary)
    if orders := report.describe_orders(summary):
        typer.echo(orders)
    typer.echo(f"{verdict}; {report.describe_p95(summary)}, {summary.requests} requests; {folder / report.PAGE}")
    raise choose_exit(invalid=bool(summary.invalid_reason), missed=verdict.startswith(report.MISSED))


def report_capacity(folder: Path, say: Callable[[str], None]) -> tuple[str, typer.Exit]:
    """Write and print the report of a capacity search. Returns why the search is incomplete, and the command's end."""
    from load.capacity import report as capacity_report  # noqa: PLC0415 - NumPy is slow to import

    result = capacity_report.write(folder)
    answers = answer_questions(result)
    for answer in answers if result.healthy and result.healthy.has_result else ():
        say(_fit_terminal(f"{answer.question}\n  {answer.text}"))
    for row in capacity_report.summarize_conditions(result):
        say(_fit_terminal(capacity_report.describe_capacity(row)))
    if warning := capacity_report.describe_unfinished(result):
        say(warning)
    say(str(folder / report.PAGE))
    has_capacity = all(search.capacity.highest_passing_rate for search in result.searched)
    missed = not has_capacity or any(answer.is_bad for answer in answers)
    return result.incomplete, choose_exit(invalid=bool(result.incomplete), missed=missed)


def _fit_terminal(text: str) -> str:
    """Break long lines between words; programs that read the output get whole lines."""
    if not (sys.stdout.isatty() and sys.stderr.isatty()):
        return text
    return "\n".join(fill(line, hanging="  ", width=shutil.get_terminal_size().columns) for line in text.splitlines())
