"""The work of the commands of `haproof night` that run a night or send messages."""

import sys
from collections.abc import Sequence

import typer

from environments.load import find_environment, load_without_secrets
from environments.model import Environment
from environments.site import ExistingSite
from nightly import NightError, delivery
from nightly.memory import Message, open_memory
from nightly.night import Night
from nightly.problems import describe_problems
from nightly.runs import Commands

FAILED_EXIT, UNDELIVERED_EXIT = 1, 3


def run(env: str, chaos: str) -> None:
    """Run one night now."""
    environment = _load(env)
    summary = Night(environment, Commands(env, environment.name), chaos).run()
    typer.echo("\n\n".join(describe_problems(summary.problems)) or "No problem is open.")
    _exit(summary.errors, FAILED_EXIT if summary.has_failed else 0)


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
