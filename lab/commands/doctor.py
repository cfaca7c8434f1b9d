"""`haproof lab doctor`; `lab.daemon.doctor` has the checks."""

import typer

from environments import load
from lab import provider
from lab.commands.daemon import fail, failing_on
from lab.daemon import capacity
from lab.daemon.lock import find_running_daemon
from lab.paths import Paths

DESIGNS = ("lab", "ha", "cluster")  # the environments that are checked by default


def _warn_of_slow_processors(names_or_files: tuple[str, ...]) -> None:
    with failing_on(load.EnvironmentInvalid):
        environments = [load.load_environment(load.find_environment(name)) for name in names_or_files]
    processors = capacity.measure_processors()
    for environment in environments:
        if environment.hypervisor.provider != "lab":
            fail(f'{environment.name} does not run on the lab: its hypervisor.provider is not "lab"')
        capacity.warn_of_shortage(environment, processors)


def examine(env: str) -> None:
    """Print what this computer lacks; raises typer.Exit if it lacks something."""
    _warn_of_slow_processors((env,) if env else DESIGNS)
    paths = Paths.default()
    if find_running_daemon(paths):  # its own memory and disk space would count as missing
        typer.echo("the lab is up: this computer can run it")
        return
    problems = provider.find_problems(paths)
    for problem in problems:
        typer.echo(problem)
    if problems:
        raise typer.Exit(1)
    typer.echo("this computer can run the lab")
