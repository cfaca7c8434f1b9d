"""Runs the features for `haproof certify` and `haproof check`."""

import json
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

import typer

from common.formats import FORMAT
from common.provider_interface import ProviderError, import_provider
from environments.load import find_environment, is_existing_site, load_environment
from haproof.location import TREE

if TYPE_CHECKING:
    import pytest

WITHOUT_RUN = frozenset({"--plan", "--dry-run", "--heal", "--collect-only", "--co"})


def run_scenarios(
    env: str, arguments: Sequence[str], *, install: bool = False, yes: bool = False, as_json: bool = False
) -> int:
    """Run them from any folder, with `out/` in the current one; returns the exit code.

    With `install`, the environment's provider first offers to install what it lacks; `yes` accepts. With `as_json`,
    standard output has only the certificate.
    """
    if not as_json:
        return _run(env, arguments, install=install, yes=yes)
    result = _JsonResult()
    with _output_to_stderr():
        code = _run(env, arguments, result, install=install, yes=yes)
    typer.echo(result.text)
    return code


class _JsonResult:
    """A pytest plugin that keeps the run's certificate."""

    text = json.dumps({"format": FORMAT, "error": "there is no certificate; standard error says why"})

    def pytest_unconfigure(self, config: "pytest.Config") -> None:
        from certificate.pytest_plugin import PLUGIN

        if (certificate := config.pluginmanager.getplugin(PLUGIN)) and certificate.file:
            self.text = certificate.file.read_text().rstrip()


@contextmanager
def _output_to_stderr() -> Iterator[None]:
    """By file descriptor, which pytest and the status line write to."""
    stdout = os.dup(1)
    os.dup2(2, 1)
    try:
        yield
    finally:
        sys.stdout.flush()
        os.dup2(stdout, 1)
        os.close(stdout)


def _run(env: str, arguments: Sequence[str], *plugins: object, install: bool, yes: bool) -> int:
    if WITHOUT_RUN.isdisjoint(arguments):
        _prepare_provider(env, arguments, install=install, yes=yes)
    import pytest

    place = ["-c", str(TREE / "pytest.ini"), f"--rootdir={TREE}", str(TREE / "features")]
    options = ["-p", "no:cacheprovider", "-p", "haproof.reporter", f"--env={env}"]
    return int(pytest.main([*place, *options, *arguments], plugins))


def _prepare_provider(env: str, arguments: Sequence[str], *, install: bool, yes: bool) -> None:
    """Call its optional hooks. Raises EnvironmentInvalid, seconds before pytest would have loaded the steps."""
    path = find_environment(env)
    if is_existing_site(env):
        return
    environment = load_environment(path)
    provider = None
    with suppress(ProviderError):  # opening the target reports it
        provider = environment.hypervisor.provider and import_provider(environment.hypervisor.provider)
    if install and (offer := getattr(provider, "offer_installation", None)):
        offer(lambda what: _confirm(what, yes=yes))
    if f"--chaos={environment.name}" in arguments and (warn := getattr(provider, "warn_before_drills", None)):
        warn(environment)


def _confirm(what: str, *, yes: bool) -> bool:
    if not (yes or (sys.stdin.isatty() and sys.stderr.isatty())):
        return False
    typer.echo(what, err=True)
    return yes or typer.confirm("Install them now?", default=True, err=True)
