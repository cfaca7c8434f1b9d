"""`haproof night setup`: installs the units that start nights, or prints a CI job."""

import os
from collections.abc import Iterator

import typer

from environments.load import find_environment, load_without_secrets
from environments.model import Environment
from environments.permission import explain_denial
from nightly import NightError
from nightly.jobs import CiJobs
from nightly.schedule import Schedule


def set_up(env: str, chaos: str, ci: str | None, *, dry_run: bool, user: bool, remove: bool, change: bool) -> None:
    """Let systemd start the nights here, or print a CI job; raises NightError."""
    environment = load_without_secrets(find_environment(env))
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
