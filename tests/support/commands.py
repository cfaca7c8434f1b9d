"""Writes docs/commands.md from the help texts of all commands: `python -m tests.support.commands`."""

import importlib
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/commands.md"
MODULES = ("haproof.commands", "provisioning", "provisioning.removal", "chaos", "load", "certificate", "nightly", "lab")
INTRODUCTION = """\
# Commands

Every command explains itself with `--help`. This page is made from these texts by `python -m tests.support.commands`.
`make help` lists the targets of the Makefile.

`haproof chaos`, `load`, `certificate` and `lab` have the subcommands and options of `python -m chaos` and so on, which
work in a checkout; `haproof night` is `python -m nightly`. There, `python -m haproof` is `haproof`.
"""


def render() -> str:
    """Return the content of the page."""
    return "\n".join(
        [INTRODUCTION, *_describe_pytest(), *(line for module in MODULES for line in _describe_module(module))]
    )


def _describe_pytest() -> Iterator[str]:
    """Yield the lines about the options that haproof adds to pytest."""
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "--help"], cwd=ROOT, capture_output=True, text=True, check=True
    )
    help_text = result.stdout.partition("\ntarget:\n")[2].partition("\n\n")[0]
    yield from ("## `pytest`", "Builds the target of an environment, tests every promise, and signs a certificate.", "")
    yield from ("| option | meaning |", "|---|---|")
    for option, description in re.findall(r"^  (-\S.*?)(?:  +|\n +)(\S.*(?:\n {6,}.*)*)", help_text, re.MULTILINE):
        yield f"| `{_format_cell(option)}` | {_format_cell(description)} |"
    yield ""


def _describe_module(module: str) -> Iterator[str]:
    main = importlib.import_module(f"{module}.__main__" if "." not in module else module)
    if hasattr(main, "app"):
        command = typer.main.get_command(main.app)
    else:
        app = typer.Typer(add_completion=False)
        app.command()(main.main)
        command = typer.main.get_command(app)
    name = "haproof" if module == "haproof.commands" else f"python -m {module}"
    yield from _describe_command(name, command, command.context_class(command))


def _describe_command(name: str, command: Any, context: Any) -> Iterator[str]:
    """Yield the lines about a command, its arguments and options, and then about its subcommands."""
    if command.hidden:
        return
    yield f"{'###' if ' ' in name.removeprefix('python -m ') else '##'} `{name}`"
    yield from (re.sub(r"\s*\n\s*", " ", paragraph) for paragraph in (command.help or "").strip().split("\n\n"))
    yield ""
    rows = [row for parameter in command.params if (row := parameter.get_help_record(context)) and row[0] != "--help"]
    if rows:
        yield from (
            "| option | meaning |",
            "|---|---|",
            *(f"| `{_format_cell(option)}` | {_format_cell(description)} |" for option, description in rows),
            "",
        )
    for subcommand_name, subcommand in getattr(command, "commands", {}).items():
        yield from _describe_command(
            f"{name} {subcommand_name}", subcommand, subcommand.context_class(subcommand, parent=context)
        )


def _format_cell(text: str) -> str:
    return re.sub(r"\s+", " ", text).replace("|", "\\|").strip()


if __name__ == "__main__":
    PAGE.write_text(render())
