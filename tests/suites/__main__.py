"""Run the long tests, and keep their results."""

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, NoReturn

import typer

from tests.suites.due import list_due
from tests.suites.pages import PAGE, write_pages
from tests.suites.results import NoResult, add_result, read_certification
from tests.suites.runner import Run
from tests.suites.table import ALIASES, FOLDERS, PARTS, SUITES, Part
from tests.suites.tiers import DAY, RELEASE, plan_tier
from tests.support.unfinished_run import identify_code

ROOT = Path(__file__).parents[2]
REFUSED, INTERRUPTED = 2, 130  # exit codes
app = typer.Typer(help=__doc__, add_completion=False, no_args_is_help=True)


@app.command()
def run(
    name: Annotated[str, typer.Argument()] = "",
    *,
    seed: int = 0,
    site: str = "",
    plugins: str = "",
    restart: bool = False,
    keep: bool = False,
) -> None:
    """Run a tier, a suite or a part, as `make long SUITE=NAME` does; without a name, list them."""
    name, variables = ALIASES.get(name, name), {"SEED": str(seed), "SITE": site, "PLUGINS": plugins}
    if not name:
        _print_table(variables)
        return
    runs = _plan_runs(name, variables)
    for part in (part for parts in runs.values() for part in parts):
        if part.needs and not variables[part.needs]:
            _refuse(f"{part.name} needs {part.needs}=FOLDER, as {FOLDERS[part.needs]} describes it")
    if not runs:
        typer.echo(f"No part of the tier {name} is due.")
    if not (is_committed := bool(identify_code(ROOT))):
        typer.echo("The code is not committed, so this run cannot be continued if it stops.")
    try:
        # A tier runs unattended, so it goes on after a part that has failed.
        codes = [Run(ROOT, one, parts, variables).run(restart=restart, keep=keep) for one, parts in runs.items()]
    except KeyboardInterrupt:
        codes = [INTERRUPTED]
    if (code := max(codes, key=abs, default=0)) and is_committed:
        typer.echo("The same command continues this run. If you use the lab first, add RESTART=1.")
    raise typer.Exit(code)


@app.command()
def add(folder: Path) -> None:
    """Add the result of a certification that ran on this computer, such as out/lab/latest."""
    try:
        result = read_certification(folder.resolve())
    except NoResult as error:
        _refuse(str(error))
    add_result(ROOT, result)
    write_pages(ROOT)
    typer.echo(f"{result.name}: {result.verdict}; see {PAGE}")


@app.command()
def pages() -> None:
    """Generate the pages of results and the README's table."""
    write_pages(ROOT)


def _plan_runs(name: str, variables: Mapping[str, str]) -> dict[str, list[Part]]:
    """The parts of each run. A suite is one run, and each part of a tier is a run of its own."""
    if name in (DAY, RELEASE):
        return {part.name: [part] for part in plan_tier(ROOT, name, variables)}
    if name not in SUITES | PARTS:
        _refuse(f"no tier, suite or part is called “{name}”; `make long` lists them")
    return {name: [PARTS[part] for part in SUITES.get(name, (name,))]}


def _print_table(variables: Mapping[str, str]) -> None:
    typer.echo("make long SUITE=NAME runs a part, a suite or a tier.\nMost runs delete the lab's machines.\n\nParts")
    for name, part in PARTS.items():
        typer.echo(f"  {name:<19}{part.minutes:>3} min  {part.summary}")
    typer.echo("\nSuites")
    for name, names in SUITES.items():
        typer.echo(f"  {name:<19}{sum(PARTS[one].minutes for one in names):>3} min  {' '.join(names)}")
    due = list_due(ROOT)
    for tier in (DAY, RELEASE):
        parts = plan_tier(ROOT, tier, variables)
        typer.echo(f"\nDue in the tier {tier}: {sum(part.minutes for part in parts)} min")
        for part in parts:
            typer.echo(f"  {part.name:<19}{part.minutes:>3} min  {due[part.name]}")


def _refuse(message: str) -> NoReturn:
    typer.echo(message, err=True)
    raise typer.Exit(REFUSED)


if __name__ == "__main__":
    app()
