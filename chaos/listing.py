"""`haproof chaos list`."""

import json
import sys
from textwrap import indent

import typer
from rich.console import Console
from rich.table import Table

from chaos.drills import DRILLS
from chaos.own.feature import list_feature_files
from common.formats import FORMAT
from environments.load import find_environment, is_existing_site


def list_drills(env: str, *, as_json: bool) -> None:
    """List all drills, with those of your feature files."""
    drills = DRILLS.values()
    if is_existing_site(env) or list_feature_files(find_environment(env)):
        from chaos.commands import load_drills  # noqa: PLC0415 - only these drills need the clients of a target

        drills = load_drills(env).values()
    if as_json:
        rows = [{key: getattr(drill, key) for key in ("name", "description", "hold_s")} for drill in drills]
        typer.echo(json.dumps({"format": FORMAT, "drills": rows}))
        return
    table = Table("drill", "what happens", "duration")
    for drill in (drill for drill in drills if not drill.scenario):
        table.add_row(drill.name, drill.description, f"{drill.hold_s:g} s")
    Console().print(table)
    # Not in the table, which would cut their long names.
    sys.stdout.writelines(f"\n{drill.name}\n{indent(drill.scenario, '  ')}\n" for drill in drills if drill.scenario)
