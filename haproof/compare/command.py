"""The work of `haproof compare`."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import typer

from certificate.history.trend import Result
from common.errors import CommandError
from common.text import escape_line
from haproof.compare import output
from haproof.compare.comparison import Comparison, compare_runs
from haproof.compare.folders import find_overview, find_runs

EXIT = {
    Result.SAME: 0,
    Result.BETTER: 0,
    Result.WORSE: 1,
    Result.FAILED: 1,
    Result.MAY_BE_WORSE: 3,
    Result.NOT_COMPARABLE: 3,
    Result.UNDECIDED: 3,
}


def run(
    before: Path,
    after: Path,
    *,
    as_json: bool,
    markdown: Path | None,
    junit: Path | None = None,
    show_all: bool = False,
) -> int:
    """Print the comparison, and write it to the files `markdown` and `junit`; returns the exit code.

    Raises CommandError. The files then have the error, so that a pipeline does not publish an earlier answer.
    """
    try:
        earlier, later = find_overview(before), find_overview(after)
        if earlier and later:
            return _run_overviews(earlier, later, as_json=as_json, markdown=markdown, junit=junit, show_all=show_all)
        if earlier or later:
            raise CommandError(f"{before if earlier else after} is an overview of a cluster; expected two of these")
        comparison = _compare_folders(before, after)
        _write("--markdown", markdown, lambda: output.format_markdown(comparison, show_all=show_all))
        _write("--junit", junit, lambda: output.format_junit(comparison))
    except CommandError as error:
        message = escape_line(str(error))
        with suppress(CommandError):
            _write("--markdown", markdown, lambda: output.format_markdown_error(message))
        with suppress(CommandError):
            _write("--junit", junit, lambda: output.format_junit_error(message))
        raise CommandError(message) from error
    typer.echo(output.format_json(comparison) if as_json else output.format_text(comparison, show_all=show_all))
    return EXIT[comparison.result]


def _run_overviews(
    before: Path, after: Path, *, as_json: bool, markdown: Path | None, junit: Path | None, show_all: bool
) -> int:
    from haproof.compare.overviews import compare_overviews  # it imports the predictions

    comparison = compare_overviews(before, after)
    _write("--markdown", markdown, lambda: comparison.format_markdown(show_all=show_all))
    _write("--junit", junit, comparison.format_junit)
    typer.echo(comparison.format_json() if as_json else comparison.format_text(show_all=show_all))
    return EXIT[comparison.result]


def _compare_folders(before: Path, after: Path) -> Comparison:
    earlier, later = find_runs(before), find_runs(after)
    read = [{one.folder.resolve() for one in runs if one.environment} for runs in (earlier, later)]
    if both := read[0] & read[1]:
        raise CommandError(f"{min(both)} is in BEFORE and in AFTER; expected two folders with different runs")
    return compare_runs(earlier, later)


def _write(option: str, file: Path | None, render: Callable[[], str]) -> None:
    try:
        if file:
            file.write_text(f"{render()}\n", encoding="utf-8")
    except OSError as error:
        raise CommandError(f"{option}: cannot write {file}: {error.strerror}") from error
