"""The work of the commands of `haproof night`."""

import os
import sys
from collections.abc import Iterator, Sequence

import typer

from environments.load import find_environment, load_without_secrets
from environments.model import Environment
from environments.permission import explain_denial
from environments.site import ExistingSite
from nightly import delivery
from nightly.jobs import CiJobs
from nightly.memory import Message, NightError, open_memory
from nightly.night import Night
from nightly.problems import describe_problems
from nightly.runs import Commands
from nightly.schedule import Schedule

FAILED_EXIT, UNDELIVERED_EXIT = 1, 3


def run(env: str, chaos: str) -> None:
    """Run one night now."""
    environment = _load(env)
    summary = Night(environment, Commands(env, environment.name), chaos).run()
    typer.echo("\n\n".join(describe_problems(summary.problems)) or "No problem is open.")
    _exit(summary.errors, FAILED_EXIT if summary.has_failed else 0)


def setup(
    env: str, chaos: str, ci: str | None, *, dry_run: bool, user: bool, remove: bool, change: bool = False
) -> None:
    """Let systemd start the nights here, or print a CI job; raises NightError."""
    environment = _load(env)
    if chaos and (why := explain_denial(environment, chaos)):
        raise NightError(why)
    if change and not (ci and chaos and isinstance(environment, Environment)):
        raise NightError("--change needs --ci, --chaos, and a target that haproof builds")
    if chaos and not change and not environment.nightly.drill_hours:
        raise NightError('drills need hours: add a line such as drill_hours = "02:00-05:00" to [nightly]')
    schedule = Schedule(environment, env, chaos, for_user=user or os.geteuid() != 0)
    if ci:
        jobs = CiJobs(environment, env, chaos)
        typer.echo(jobs.render_change(ci) if change else jobs.render_night(ci), nl=False)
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


def send_test_message(env: str) -> None:
    """Send a message with the open problems to all receivers; raises typer.Exit with the result."""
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


def send(env: str) -> None:
    """Send the messages that could not be delivered so far."""
    environment = _load(env)
    with open_memory(environment) as memory:
        errors = delivery.deliver(memory, environment.nightly.notify)
    _exit(errors)


def _load(env: str) -> Environment | ExistingSite:
    """Without a look at secrets: if one is missing, the check says so, and a message goes out."""
    return load_without_secrets(find_environment(env))


def _exit(errors: Sequence[str], code: int = 0) -> None:
    sys.stderr.writelines(f"{error}\n" for error in errors)
    raise typer.Exit(code or (UNDELIVERED_EXIT if errors else 0))
