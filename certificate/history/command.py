"""The work of `haproof certificate history`."""

import shlex
from itertools import pairwise
from pathlib import Path

import typer
from rich.console import Console
from rich.table import Table

from certificate.history.archive import Archive, HistoryRun, select_usual
from certificate.history.trend import EARLIER_RUNS_MIN, compare_figures
from common.command import spell
from environments.load import EnvironmentInvalid, find_environment, read_settings

LETTERS = {"proven": "+", "refuted": "-", "inconclusive": "?", "not tested": "n"}


def history(env: str, last: int) -> None:
    """Show the verdicts and figures of past runs."""
    name = find_name(env)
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


def find_name(env: str) -> str:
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
