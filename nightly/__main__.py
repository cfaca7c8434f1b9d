"""`haproof night`: run a night, schedule nights, and test their messages."""

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from enum import StrEnum
from typing import Annotated

import typer

from environments.load import (
    EnvironmentInvalid,
    find_environment,
    is_own_site,
    load_site,
    read_settings,
    validate_settings,
)
from environments.model import Environment
from environments.permission import explain_denial
from environments.site import OwnSite
from nightly import delivery
from nightly.memory import Message, NightError, open_memory
from nightly.metrics import RULES
from nightly.night import Night
from nightly.problems import describe_problems
from nightly.runs import Commands
from nightly.schedule import Schedule

FAILED_EXIT, ERROR_EXIT, UNDELIVERED_EXIT = 1, 2, 3

app = typer.Typer(
    add_completion=False,
    help="Test a target every night, and tell its owner what has changed. Exit codes: 0 all is well, 1 a test has "
    "failed or is inconclusive, 2 an error, 3 a message, the heartbeat or the metrics did not get out.",
    no_args_is_help=True,
)
Env = Annotated[str, typer.Option(help="name or file of the environment")]
Chaos = Annotated[str, typer.Option(help="allow drills within nightly.drill_hours: repeat the environment's name")]


class CiSystem(StrEnum):
    """The systems that `setup` prints a job for."""

    GITLAB = "gitlab"
    GITHUB = "github"


@app.command()
def run(env: Env = "lab", chaos: Chaos = "") -> None:
    """Run one night now: the check, and the restore test and the drill that are due."""
    with _report_errors():
        environment = _load(env)
        summary = Night(environment, Commands(env, environment.name), chaos).run()
    typer.echo("\n\n".join(describe_problems(summary.problems)) or "No problem is open.")
    _exit(summary.errors, FAILED_EXIT if summary.has_failed else 0)


@app.command()
def setup(
    env: Env = "lab",
    chaos: Chaos = "",
    ci: Annotated[CiSystem | None, typer.Option(help="only print a job for this CI system")] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="only print the units")] = False,
    user: Annotated[bool, typer.Option("--user", help="use your own systemd; the default unless you are root")] = False,
    remove: Annotated[bool, typer.Option("--remove", help="stop the nights, and delete their units")] = False,
) -> None:
    """Let systemd start the nights, in the current folder; or print a CI job."""
    with _report_errors():
        environment = _load(env)
        if chaos and (why := explain_denial(environment, chaos)):
            raise NightError(why)
        if chaos and not environment.nightly.drill_hours:
            raise NightError('drills need hours: add a line such as drill_hours = "02:00-05:00" to [nightly]')
        schedule = Schedule(environment, env, chaos, for_user=user or os.geteuid() != 0)
        if ci:
            typer.echo(schedule.render_job(ci), nl=False)
            return
        units = {} if remove else schedule.render_units()
        if dry_run:
            typer.echo("\n".join(f"# {schedule.folder / name}\n{text}" for name, text in units.items()), nl=False)
            return
        typer.echo("\n".join(schedule.install(units)) or "The units are unchanged.")
    if units:
        typer.echo("\n".join(_describe_nights(schedule)))


def _describe_nights(schedule: Schedule) -> Iterator[str]:
    settings = schedule.environment.nightly
    drills = f"with a drill within {settings.drill_hours}" if schedule.chaos else "without drills (--chaos allows them)"
    yield f"Nights start at {settings.at}, {drills}."
    if not settings.notify:
        yield "Failures send no message yet: add a receiver to nightly.notify."
    if schedule.for_user:
        yield "They run while you are logged out only after: loginctl enable-linger"


@app.command(name="test-message")
def send_test_message(env: Env = "lab") -> None:
    """Send a message with the open problems to all receivers."""
    with _report_errors():
        environment = _load(env)
        if not environment.nightly.notify:
            raise NightError('there is no receiver: add a line such as notify = { mail = "file:PATH" } to [nightly]')
        with open_memory(environment) as memory:
            problems = "\n\n".join(describe_problems(memory.problems)) or "No problem is open."
    message = Message(title=f"haproof {environment.name}: test", body=f"Messages of nights reach you.\n\n{problems}")
    errors = []
    for name, address in environment.nightly.notify.items():
        if why := delivery.send(address, message):
            errors.append(f"nightly.notify.{name}: {why}")
        else:
            typer.echo(f"sent to {name}")
    _exit(errors)


@app.command()
def send(env: Env = "lab") -> None:
    """Send the messages that could not be delivered so far."""
    with _report_errors():
        environment = _load(env)
        with open_memory(environment) as memory:
            errors = delivery.deliver(memory, environment.nightly.notify)
    _exit(errors)


@app.command()
def rules() -> None:
    """Print alerting rules for Prometheus."""
    typer.echo(RULES.read_text(), nl=False)


def _load(env: str) -> Environment | OwnSite:
    """Without a look at secrets: if one is missing, the check says so, and a message goes out."""
    path = find_environment(env)
    return load_site(path) if is_own_site(env) else validate_settings(read_settings(path), path)


@contextmanager
def _report_errors() -> Iterator[None]:
    try:
        yield
    except (EnvironmentInvalid, NightError, OSError) as error:
        sys.stderr.write(f"{error}\n")
        raise typer.Exit(ERROR_EXIT) from error


def _exit(errors: Sequence[str], code: int = 0) -> None:
    sys.stderr.writelines(f"{error}\n" for error in errors)
    raise typer.Exit(code or (UNDELIVERED_EXIT if errors else 0))


if __name__ == "__main__":
    app()
