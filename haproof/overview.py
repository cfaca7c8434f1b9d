"""`haproof check --kubeconfig FILE`: a first answer for all applications of a cluster, without an environment file."""

import argparse
import gc
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import typer

from certificate.output.junit import Case, render_cases
from clients.kubeconfig import ClusterReader, ClusterUnreadable
from common.errors import CommandError
from common.folders import abbreviate_home
from common.text import escape_line, fill, limit_list
from common.verdict import Finding, Verdict
from existing.advice.gate import DOWN, Gate
from existing.advice.overview import Overview, survey_cluster
from existing.advice.overview_output import NAMED_MAX, format_overview, write_overview_page
from existing.advice.overview_record import record_overview
from existing.cluster.machines import SiteUnclear
from existing.cluster.session import DISCOVERY_TIMEOUT_S, MALFORMED, explain_malformed
from results.prediction import OVERVIEW_FILE

FAILED, INCONCLUSIVE = 1, 6  # exit codes, as those of a check with a file
SUITE = "haproof check"


class WrongOption(CommandError):
    """Its exit code is that of a check with a file."""

    exit_code = 4


@dataclass(frozen=True)
class Options:
    """As the command has them. `arguments` are those that it does not know."""

    kubeconfig: str
    context: str
    namespaces: Sequence[str]
    group_by: str | None
    fail_on: str | None
    junit: Path | None
    as_json: bool
    arguments: Sequence[str]


def run(options: Options) -> int:
    """Print the overview, and write its page and its record below `--out`; returns the exit code.

    Raises CommandError. The JUnit file then has the error, so that a pipeline does not publish an earlier answer.
    """
    try:
        return _run(options)
    except CommandError as error:
        with suppress(CommandError):
            _write_junit(options.junit, [Case(SUITE, "cluster", Finding(Verdict.INCONCLUSIVE, str(error)))])
        raise


def _run(options: Options) -> int:
    out = _parse_out(options.arguments)
    try:
        gate = Gate.parse(DOWN if options.fail_on is None else options.fail_on)
    except ValueError as error:
        raise WrongOption(_wrap(f"--fail-on: {error}")) from error
    overview = _survey(options)
    cases = _judge(overview, gate) if options.junit or options.fail_on else {}
    verdicts = {key: case.finding.verdict for key, case in cases.items()} if options.fail_on else {}
    record = record_overview(overview, verdicts).model_dump_json()
    folder = out / "cluster" / f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        page = write_overview_page(folder, overview)
        (folder / OVERVIEW_FILE).write_text(record, encoding="utf-8")
    except OSError as error:
        message = f"{folder} cannot be written ({error.strerror}); name another folder with --out"
        raise CommandError(_wrap(message)) from error
    _write_junit(options.junit, list(cases.values()))
    summary = _summarize(gate, list(cases.values())) if options.fail_on else ""
    typer.echo(record if options.as_json else "\n".join(format_overview(overview, page, summary)))
    if Verdict.REFUTED in verdicts.values():
        return FAILED
    return INCONCLUSIVE if overview.is_inconclusive or Verdict.INCONCLUSIVE in verdicts.values() else 0


def _parse_out(arguments: Sequence[str]) -> Path:
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--out", type=Path, nargs="?", default=Path("out"))
    known, others = parser.parse_known_args(arguments)
    if others or not known.out:
        found = " ".join(arguments)
        raise WrongOption(_wrap(f"--kubeconfig takes only --out FOLDER and the options in --help; found {found}"))
    return Path(known.out)


def _survey(options: Options) -> Overview:
    file = Path(os.path.expanduser(options.kubeconfig)).absolute()
    namespaces = [name.strip() for names in options.namespaces for name in names.split(",")]
    gc.disable()  # nearly all objects are needed until the end, and each collection would visit them
    try:
        with TemporaryDirectory() as keys:
            reader = ClusterReader(file, options.context or None, Path(keys), DISCOVERY_TIMEOUT_S, repeats=True)
            return survey_cluster(reader, abbreviate_home(file), namespaces, options.group_by)
    except (ClusterUnreadable, SiteUnclear, *MALFORMED) as error:
        message = explain_malformed(error) if isinstance(error, MALFORMED) else str(error)
        raise CommandError(_wrap(f"--kubeconfig: {message.replace('`context`', '--context')}")) from error
    finally:
        gc.enable()


def _judge(overview: Overview, gate: Gate) -> dict[str, Case]:
    """A case for each application, and one for the cluster if its answer may lack any."""
    cases = {row.application.key: Case(row.name.partition("/")[0], row.name, gate.judge(row)) for row in overview.rows}
    if overview.is_inconclusive or not overview.rows:
        reason = "the API did not show everything" if overview.is_inconclusive else "no application is published"
        cases[""] = Case(SUITE, "the cluster", Finding(Verdict.INCONCLUSIVE, reason))
    return cases


def _summarize(gate: Gate, cases: Sequence[Case]) -> str:
    texts = []
    for verdict, words in ((Verdict.REFUTED, "fails for"), (Verdict.INCONCLUSIVE, "is inconclusive for")):
        if names := [case.name for case in cases if case.finding.verdict is verdict]:
            texts.append(f"{words} {', '.join(limit_list(names, NAMED_MAX))}")
    return f"The gate {gate} {', and '.join(texts) or 'passes'}."


def _write_junit(file: Path | None, cases: Sequence[Case]) -> None:
    try:
        if file:
            file.write_bytes(render_cases(SUITE, datetime.now(UTC), cases))
    except OSError as error:
        raise CommandError(_wrap(f"--junit: cannot write {file}: {error.strerror}")) from error


def _wrap(error: str) -> str:
    return fill(escape_line(error), "", "  ")
