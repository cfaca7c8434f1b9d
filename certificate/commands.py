"""The work of the commands of `haproof certificate`."""

import json
import shlex
import textwrap
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path

import typer
from rich.console import Console
from rich.table import Table

from certificate.history.archive import Archive, HistoryRun, select_usual
from certificate.history.trend import EARLIER_RUNS_MIN, compare_figures
from certificate.output.attestation import PUBLIC_KEY, known_keys, pinned_keys
from certificate.output.attestation import verify as verify_folder
from certificate.record import Record
from certificate.verdict import Outcome
from common.command import spell
from common.duration import parse_duration_s
from common.formats import FORMAT
from environments.load import EnvironmentInvalid, find_environment, read_settings

CHANGED, UNKNOWN_KEY = 1, 3  # exit codes
CLOCK_SKEW_S = 300
WIDTH = 80
EXAMPLE = Path(__file__).with_name("example.html")
LETTERS = {"proven": "+", "refuted": "-", "inconclusive": "?", "not tested": "n"}


def verify(folder: Path, env: str, max_age: str, key: list[Path] | None, *, as_json: bool) -> None:
    """Check a certificate; `max_age` is in hours or minutes, such as 36h. Raises BadParameter for another."""
    try:
        age_max_s = parse_duration_s(max_age) if max_age else None
    except ValueError as error:
        raise typer.BadParameter("expected hours, minutes or both, such as 36h", param_hint="--max-age") from error
    verification = verify_folder(folder, key or known_keys())
    record = None if verification.differences else Record.read(folder)
    if record is None:
        typer.echo("\n".join(verification.differences), err=True)
        raise typer.Exit(CHANGED)
    if as_json:
        values = record.model_dump(mode="json", include={"environment", "began", "ended", "outcome", "emulated"})
        typer.echo(json.dumps({"format": FORMAT, **values, "key": verification.key_id, "known": verification.known}))
    else:
        _print_summary(record, f"{verification.key_id} ({'' if verification.known else 'un'}known key)")
    _warn_about_rules(record)
    if not verification.known:
        typer.echo(
            "The key is unknown, so anybody may have signed this. Ask the owner of the environment for the ID of their "
            f"key. If it is the one above, pin the key: copy {folder / PUBLIC_KEY} to {pinned_keys()}/NAME.pem",
            err=True,
        )
        raise typer.Exit(UNKNOWN_KEY)
    if (env or max_age) and (mismatches := _mismatches(record, env and _find_name(env), age_max_s)):
        typer.echo("\n".join(mismatches), err=True)
        raise typer.Exit(CHANGED)


def _print_summary(record: Record, signer: str) -> None:
    for name, value in {
        "environment": record.environment,
        "run": f"{record.began:%Y-%m-%d %H:%M} to {record.ended:%Y-%m-%d %H:%M} UTC",
        "verdict": record.verdict_line,
        "emulated": " ".join(record.emulated) or "nothing",
        "signed by": f"{signer}, no file changed since",
    }.items():
        # The signer may have put line breaks or terminal commands there.
        typer.echo(f"{name:<13}{''.join(letter if letter.isprintable() else '?' for letter in value)}")


def _warn_about_rules(record: Record) -> None:
    if record.rules.warning:
        typer.echo(textwrap.fill(f"Warning: {record.rules.warning}", WIDTH), err=True)


def _mismatches(record: Record, environment: str, age_max_s: float | None) -> list[str]:
    """Why the gate of --env or --max-age refuses the run, one message each."""
    age_s = (datetime.now(UTC) - record.ended).total_seconds()
    mismatches = []
    if environment and record.environment != environment:
        mismatches.append(f"--env: this certificate is for {record.environment}, not for {environment}")
    if age_max_s is not None and age_s > age_max_s:
        mismatches.append(f"--max-age: the run ended {age_s / 3600:.1f} h ago, {age_max_s / 3600:g} h allowed")
    if age_max_s is not None and age_s < -CLOCK_SKEW_S:
        mismatches.append("--max-age: the run ended in the future; check the clock of this machine")
    # The outcome ignores scenarios without a promise, and by earlier rules also some drills.
    if record.outcome in (Outcome.NOT_CERTIFIED, Outcome.INCONCLUSIVE):
        mismatches.append(f"the run did not pass: its verdict is “{record.outcome}”")
    elif failed := sum(scenario.failed for scenario in record.scenarios):
        mismatches.append(f"the run did not pass: {failed} of its scenarios failed or gave no result")
    return mismatches


def show_example() -> None:
    """Name the recorded certificate."""
    typer.echo(f"A recording of a run on the embedded lab. Open it in a browser:\n{EXAMPLE.resolve().as_uri()}")


def judge(folder: Path) -> None:
    """Evaluate the scenarios' results again; needs no target."""
    record = Record.read(folder)
    evaluated_record = record.with_computed_verdicts()
    typer.echo(evaluated_record.verdict_line)
    for reason in evaluated_record.reasons:
        typer.echo(f"  {reason}")
    _warn_about_rules(record)
    # Verdicts are compared, not reasons: their words differ between versions.
    rows = zip(evaluated_record.promises, record.promises, strict=True)
    verdicts: list[tuple[str, str, str]] = [(now.promise.id, now.verdict, stored.verdict) for now, stored in rows]
    verdicts.append(("the run", evaluated_record.outcome, record.outcome))
    differences = [
        f"{name} is {now}, and the certificate says {stored}" for name, now, stored in verdicts if now != stored
    ]
    for difference in differences:
        typer.echo(difference, err=True)
    raise typer.Exit(CHANGED if differences else 0)


def history(env: str, last: int) -> None:
    """Show the verdicts and figures of past runs."""
    name = _find_name(env)
    with Archive.of_user() as archive:
        runs = archive.runs(name, last)
    if not runs:
        file = shlex.quote(env) if _has_file(env) else "FILE"
        typer.echo(f"no run of {name} is kept yet; start one with {spell('haproof certify')} --env {file}")
        return
    console = Console(highlight=False)
    console.print(_verdicts(runs))
    console.print("    ".join(f"{letter} {word}" for word, letter in LETTERS.items()))
    if any(run.figures for run in runs):
        console.print(_figures(runs))
    for previous, run in pairwise(runs):
        if run.sha256 != previous.sha256:
            console.print(f"the environment file was edited before the run of {run.began[:16]}")


def _has_file(env: str) -> bool:
    try:
        find_environment(env)
    except EnvironmentInvalid:
        return False
    return True


def _find_name(env: str) -> str:
    """The name in the environment's file. A name needs no file, because certificates outlive that."""
    if Path(env).stem == env and not _has_file(env):
        return env
    return str(read_settings(find_environment(env)).get("name") or env)


def _verdicts(runs: list[HistoryRun]) -> Table:
    ids = list(dict.fromkeys(name for run in runs for name in run.promises))
    table = Table("began", "verdict", *ids, box=None, pad_edge=False)
    for run in runs:
        table.add_row(run.began[:16], run.outcome, *(LETTERS.get(run.promises.get(name, ""), "") for name in ids))
    return table


def _figures(runs: list[HistoryRun]) -> Table:
    table = Table("figure", "from the earliest to the latest", "change of the latest", box=None, pad_edge=False)
    *earlier_runs, latest = runs
    names = list(dict.fromkeys(name for run in runs for name in run.figures))
    earlier = {name: [(run.sha256, run.figures[name]) for run in earlier_runs if name in run.figures] for name in names}
    usual = {name: [value for _, value in select_usual(earlier[name], latest.sha256)] for name in names}
    effects = compare_figures(latest.figures, usual)
    for name in names:
        values = [run.figures[name] for run in runs if name in run.figures]
        change = f"needs {EARLIER_RUNS_MIN} earlier runs" if name in latest.figures else "not in the latest"
        if effect := effects.get(name):
            interval = f"{effect.difference:+.1f} ({effect.low:+.1f} to {effect.high:+.1f})"
            change = f"{interval}, worse" if effect.is_worse else interval
        table.add_row(name, " ".join(f"{value:.1f}" for value in values), change)
    return table
