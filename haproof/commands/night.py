"""`haproof night`: run a night, schedule nights, and test their messages."""

from enum import StrEnum
from typing import Annotated

import typer

from common.options import DEFAULT_ENV, Chaos, Env, Plan, describe_group

EXIT_CODES = (
    "Exit codes: 0 all is well, 1 a test has failed or is inconclusive, 2 an error, 3 a message, the heartbeat or the "
    "metrics did not get out."
)

app = typer.Typer(**describe_group("night", EXIT_CODES))


class CiSystem(StrEnum):
    """The systems that `setup` prints a job for."""

    GITLAB = "gitlab"
    GITHUB = "github"


@app.command()
def run(env: Env = DEFAULT_ENV, chaos: Chaos = "") -> None:
    """Start a nightly run now.

    That is the check, and the restore test and the drill that are due. Drills run within nightly.drill_hours.
    """
    from nightly import commands

    commands.run(env, chaos)


@app.command()
def setup(
    env: Env = DEFAULT_ENV,
    chaos: Chaos = "",
    ci: Annotated[CiSystem | None, typer.Option(help="Only print a job for this CI system.")] = None,
    dry_run: Plan = False,
    user: Annotated[
        bool, typer.Option("--user", help="Use your own systemd; the default unless you are root.")
    ] = False,
    remove: Annotated[bool, typer.Option("--remove", help="Stop nightly runs, and delete their units.")] = False,
    change: Annotated[
        bool, typer.Option("--change", help="With --ci: a job that drills, applies the file, drills, and compares.")
    ] = False,
) -> None:
    """Let systemd start nightly runs, or print a CI job."""
    from nightly.setup import set_up

    set_up(env, chaos, ci, dry_run=dry_run, user=user, remove=remove, change=change)


@app.command(name="test-message")
def send_test_message(env: Env = DEFAULT_ENV) -> None:
    """Send a message with the open problems to all receivers."""
    from nightly import commands

    commands.send_test_message(env)


@app.command()
def send(env: Env = DEFAULT_ENV) -> None:
    """Send the messages that could not be delivered so far."""
    from nightly import commands

    commands.send(env)


@app.command()
def rules() -> None:
    """Print alerting rules for Prometheus."""
    from nightly import RULES

    typer.echo(RULES.read_text(), nl=False)
