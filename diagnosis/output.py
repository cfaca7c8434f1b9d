"""The answer of `status` and the state of all parts, as text and as JSON."""

import json
from collections.abc import Mapping
from textwrap import indent

from rich.console import Console
from rich.table import Table
from rich.text import Text

from common.formats import FORMAT
from common.text import fill
from diagnosis.cause import Checks, Conclusion, SiteState
from environments.model import Environment
from health.part_state import PartState

COLOURS = {SiteState.HEALTHY: "green", SiteState.REDUCED: "yellow", SiteState.DOWN: "red", SiteState.UNKNOWN: "red"}


def parts(environment: Environment, checked: Checks) -> Mapping[str, PartState]:
    """The state of every part that the environment has, by its name, from the machines to the public side."""
    machines_by_problem: dict[str, list[str]] = {}  # healthy machines have the empty problem
    for machine in environment.machines:
        problem = str(checked.inside.get(machine.name, "unreachable"))
        machines_by_problem.setdefault(problem, []).append(machine.name)
    problems = [f"{', '.join(names)}: {problem}" for problem, names in machines_by_problem.items() if problem]
    public_side = {"Cloudflare": checked.account, "administration": checked.access, "public host": checked.public}
    return {
        "machines": checked.states["machines"],
        "services": PartState.of("; ".join(problems)),
        **checked.states,
        "editors": checked.trace.editors,
        **(public_side if environment.edge else {}),
        **{f"readers, {way}": state for way, state in checked.readers.items()},
    }


def format_json(answer: Conclusion, states: Mapping[str, PartState]) -> str:
    """The answer and the `states` of all parts as one line, for programs."""
    values = {"site": answer.site.name.lower(), "sentence": answer.sentence, "commands": answer.commands}
    texts = {name: str(state) for name, state in states.items()}
    return json.dumps({"format": FORMAT, **values, "evidence": answer.evidence, "parts": texts}) + "\n"


def show(environment: Environment, answer: Conclusion, checked: Checks, console: Console) -> None:
    """Print the answer, what to type, and the state of all parts."""
    console.print(Text(answer.sentence, f"bold {COLOURS[answer.site]}"))
    if holder := checked.holder or checked.remote_holder:
        console.print(Text(f"In use by {holder}."))
    if checked.pending and checked.healer_log:
        console.print(Text(f"The healer could not undo the drill's faults; why: {checked.healer_log}"), soft_wrap=True)
    # The commands are in consecutive lines, with an empty line before the first and after the last.
    for command in answer.commands:
        console.print(Text(f"\n{indent(command, '    ')}"), soft_wrap=True, end="")
    if answer.commands:
        console.print()
    elif answer.evidence and answer.is_certain:
        console.print("\nhaproof knows no command that repairs this.")
    if answer.evidence:
        lines = (fill(f"- {line}", hanging="  ", width=console.width) for line in answer.evidence)
        console.print(Text("\n".join(["", *lines])))
    table = Table.grid(padding=(0, 2, 0, 0))
    for name, state in parts(environment, checked).items():
        table.add_row(name, Text(str(state)))
    console.print("", table, sep="\n")
