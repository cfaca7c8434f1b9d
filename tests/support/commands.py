"""Writes docs/reference/commands.md from the help texts of all commands: `python -m tests.support.commands`."""

import re
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any

import typer

from haproof.commands.main import app as haproof

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/reference/commands.md"
EXIT_CODES = re.compile(r"\s*Exit codes: (.*)", re.DOTALL)
INTRODUCTION = """\
# Commands

Every command explains itself with `--help`. This page is made from these texts.

In a clone, `python -m haproof` is `haproof`, and `make help` lists the targets of the Makefile. `pytest`,
`python -m provisioning`, `python -m chaos`, `python -m load`, `python -m certificate`, `python -m nightly` and
`python -m lab` run the same code. `python -m tests.support.commands` writes this page.

## Exit codes
A subcommand without a row has the codes of its group. Otherwise 0 is success, 1 an error, and 2 a wrong option.

No error gets a code that means a result, such as *worse* or *the site is down*. That includes a full disk, a missing
home folder, and a bug in haproof. For a bug, `HAPROOF_TRACEBACK=1` prints the traceback. If the output cannot be
written, as into a closed pipe, a command finishes its work and then exits with its code for an error.

| command | exit codes |
|---|---|"""


@cache
def list_commands() -> dict[str, Any]:
    """`haproof`, its groups and all of their commands, by what a user types."""
    return dict(_walk("haproof", typer.main.get_command(haproof)))


def _walk(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield name, command
    for word in list(getattr(command, "commands", ())):
        yield from _walk(f"{name} {word}", command.resolve_command(command.context_class(command), [word])[1])


def render() -> str:
    """Return the content of the page."""
    codes, sections = [], []
    for name, command in list_commands().items():
        if match := EXIT_CODES.search(command.help):
            codes.append(f"| `{name}` | {_format_cell(match[1])} |")
        sections += _describe_command(name, command)
        if name == "haproof certify":
            sections += ["It has these options in common with `haproof check`:", "", *_describe_pytest()]
    return "\n".join([INTRODUCTION, *codes, "", *sections])


@cache
def read_pytest_help() -> str:
    command = [sys.executable, "-m", "pytest", "--help"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout


def _describe_pytest() -> Iterator[str]:
    """Yield the lines about the options that haproof adds to pytest."""
    help_text = read_pytest_help().partition("\ntarget:\n")[2].partition("\n\n")[0]
    yield from ("| option | meaning |", "|---|---|")
    for option, description in re.findall(r"^  (-\S.*?)(?:  +|\n +)(\S.*(?:\n {6,}.*)*)", help_text, re.MULTILINE):
        yield f"| `{_format_cell(option)}` | {_format_cell(description)} |"
    yield ""


def _describe_command(name: str, command: Any) -> Iterator[str]:
    """Yield the lines about a command, its arguments and options."""
    context, text = command.context_class(command), EXIT_CODES.sub("", command.help).strip()
    yield f"{'###' if name.count(' ') > 1 else '##'} `{name}`"
    yield from (re.sub(r"\s*\n\s*", " ", paragraph) for paragraph in text.split("\n\n"))
    yield ""
    rows = [row for parameter in command.params if (row := parameter.get_help_record(context)) and row[0] != "--help"]
    if rows:
        yield from (
            "| option | meaning |",
            "|---|---|",
            *(f"| `{_format_cell(option)}` | {_format_cell(description)} |" for option, description in rows),
            "",
        )


def _format_cell(text: str) -> str:
    return re.sub(r"\s+", " ", text).replace("|", "\\|").strip()


if __name__ == "__main__":
    PAGE.write_text(render())
