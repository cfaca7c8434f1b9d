"""The style and the options that all commands share.

Modules that declare commands import the code of a command only when it runs, so that help comes at once.
"""

import sys
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import typer
from typer.core import TyperCommand, TyperGroup, TyperOption

from common.exits import reporting_errors, running_command

DEFAULT_ENV = "lab"
GROUPS = {
    "chaos": "Run drills, and evaluate their records.",
    "load": "Run load tests, and find the site's capacity.",
    "certificate": "Verify a certificate, and compare runs.",
    "night": "Test every night, and tell the owner what has changed.",
    "lab": "Manage the embedded lab.",
}

Env = Annotated[str, typer.Option(metavar="NAME|FILE", help="Environment: a TOML file, or its name without .toml.")]
Chaos = Annotated[str, typer.Option(metavar="NAME", help="Allow faults: repeat the environment's name.")]
Yes = Annotated[bool, typer.Option("--yes", help="Allow steps that interrupt the site's visitors.")]
Json = Annotated[bool, typer.Option("--json", help="Print the result as JSON.")]
Plan = Annotated[bool, typer.Option("--plan", "--dry-run", help="Only show what would be done.")]
GiveUp = Annotated[
    list[str] | None, typer.Option(metavar="MACHINE", help="Rebuild this lost machine without its data; repeatable.")
]
Confirm = Annotated[str, typer.Option(metavar="NAME", help="Delete them: repeat the environment's name.")]


class _WithExitCodes:
    """Leaves the errors of a command or a group to `common.exits`."""

    name: str | None

    def main(self, args: Sequence[str] | None = None, *more: Any, **options: Any) -> Any:
        group = [self.name] if self.name in GROUPS else []  # as in `python -m chaos`
        with running_command([*group, *(sys.argv[1:] if args is None else args)]):
            return super().main(args, *more, **options)  # type: ignore[misc]

    def invoke(self, ctx: Any) -> Any:
        with reporting_errors():  # within `main`, which exits with 1 for some errors
            return super().invoke(ctx)  # type: ignore[misc]


class _SingleCommand(_WithExitCodes, TyperCommand):
    pass


class QuickGroup(_WithExitCodes, TyperGroup):
    """Typer's own flags default to None. To convert that, it would import Pydantic before any help of a subcommand."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """As in click, with False as the default of flags."""
        for option in self.get_params(ctx):
            if isinstance(option, TyperOption) and option.is_flag and option.default is None:
                option.default = False
        return super().parse_args(ctx, args)


def run_command(function: Callable[..., None]) -> None:
    """Run a module's only command, and exit."""
    app = typer.Typer(add_completion=False, rich_markup_mode=None, pretty_exceptions_enable=False)
    app.command(cls=_SingleCommand)(function)
    app()


def describe_group(name: str, details: str = "") -> dict[str, Any]:
    """The arguments of `typer.Typer` for a group of commands."""
    return {
        "name": name,
        "cls": QuickGroup,
        "help": f"{GROUPS[name]}\n\n{details}",
        "no_args_is_help": True,
        "add_completion": False,
        "rich_markup_mode": None,
        "pretty_exceptions_enable": False,
    }
