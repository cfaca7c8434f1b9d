"""`pytest` opens the target of an environment, builds what is missing, and runs the scenarios of features/ on it."""

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from environments.permission import explain_denial
from provisioning.actions.machines import MachinesCloned
from provisioning.any_session import AnySession
from provisioning.report import ProgressPrinter, create_prompt
from provisioning.session import EXPECTED_ERRORS, Session, open_session

pytest_plugins = [
    # Modules that others import come first: pytest only rewrites assertions in modules that it imports itself.
    "certificate.pytest_plugin",
    "certificate.progress",
    "steps.drills",
    "steps.own_drills",
    "steps.existing_site",
    "steps.machines",
    "steps.ndb_ports",
    "steps.hosts",
    "steps.cluster.nodes",
    "steps.cluster.pods",
    "steps.cluster.cluster",
    "steps.cluster.dns",
    "steps.cluster.namespaces",
    "steps.cluster.services",
    "steps.site.database",
    "steps.site.storage",
    "steps.site.nas",
    "steps.site.wordpress",
    "steps.site.scripts",
    "steps.durability",
    "steps.flushes",
    "steps.site.hosting",
    "steps.site.public_host",
    "steps.site.administration",
    "steps.site.logins",
    "steps.site.updates",
    "steps.site.forms",
    "steps.site.page_cache",
    "steps.site.country_prices",
    "steps.cluster.growth",
    "steps.site.restore",
    "steps.machine_backups",
    "steps.cpu_contention",
    "steps.site.vip",
    "steps.cluster.certificates",
    "steps.drift",
    "steps.site.people",
    "steps.latent_faults.restart",
    "steps.latent_faults.connections",
    "steps.latent_faults.peers",
    "steps.latent_faults.replicas",
    "steps.latent_faults.database",
    "steps.latent_faults.supplies",
    "steps.latent_faults.backups",
]
NO_TARGET = 2  # exit code: nothing was tested
IS_NEW = pytest.StashKey[bool]()  # whether this run created all machines of the target


def pytest_addoption(parser: pytest.Parser) -> None:
    """Options that select the target and permit changes."""
    group = parser.getgroup("haproof", "target")
    group.addoption("--env", default="lab", metavar="NAME|FILE", help="environment to test (default: lab)")
    group.addoption("--plan", "--dry-run", action="store_true", help="print what a build would change, and exit")
    group.addoption(
        "--report", metavar="FILE", type=Path, help="with --plan: also write the plan to FILE, without secrets"
    )
    group.addoption("--yes", action="store_true", help="build even if that interrupts the site's visitors")
    group.addoption("--no-build", action="store_true", help="test the target as it is, without building")
    group.addoption(
        "--restore-test", action="store_true", help="allow the test that restores a backup on a new machine"
    )


def pytest_cmdline_main(config: pytest.Config) -> int | None:
    """With --plan, only print the plan."""
    if not config.option.plan:
        return None
    from haproof.build import FAILED, Build  # noqa: PLC0415 - only a plan needs it

    option = config.option
    code = Build(option.env, plan=True, chaos=option.chaos, report=option.report).run(stderr=False)
    return NO_TARGET if code == FAILED else code


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run drills and disruptive scenarios last, so that all others test the unchanged target."""
    # False sorts before True: first scenarios with neither marker, then disruptive ones, then drills.
    items.sort(key=lambda item: [item.get_closest_marker(name) is not None for name in ("drill", "disruptive")])


@pytest.fixture(scope="session")
def target(pytestconfig: pytest.Config) -> Iterator[AnySession]:
    """The target of --env: reachable, locked against other runs, and built unless --no-build is given.

    It is opened when the first scenario needs it, so that unit tests never touch a target. If that fails, the run exits
    with one message. Permission for drills (--chaos) includes consent to interrupt visitors. Without that permission, a
    run with --no-build changes no machine; with --restore-test, it creates and deletes one of its own.
    """
    from certificate.run.scenarios import SITE  # noqa: PLC0415 - pytest must import its plugins first

    option, capture = pytestconfig.option, pytestconfig.pluginmanager.getplugin("capturemanager")
    with ExitStack() as held:
        with capture.global_and_fixture_disabled():
            try:
                site = pytestconfig.stash.get(SITE, None)  # one that exists already is never built
                session = site or open_session(option.env)
                denial = explain_denial(session.environment, option.chaos)
                permitted = not denial
                session = replace(
                    session, read_only=bool(option.no_build or site) and not (permitted or option.restore_test)
                )
                held.enter_context(session.locked("certifying"))
                if not (option.no_build or site):
                    # So far only output is not captured. A build may ask for consent, and needs the input as well.
                    capture.suspend_global_capture(in_=True)
                    console = Console(stderr=True)
                    ask = create_prompt(console, yes=option.yes or permitted)
                    outcome = session.require_built().build(ProgressPrinter(console), ask=ask)
                    cloned = outcome.changes[MachinesCloned.name]
                    pytestconfig.stash[IS_NEW] = len(cloned) == len(session.environment.machines)
            except EXPECTED_ERRORS as error:
                sys.stderr.write(f"\n{error}\n")
                pytest.exit("cannot open the target", returncode=NO_TARGET)
        yield session


@pytest.fixture(scope="session")
def target_is_new(pytestconfig: pytest.Config, target: Session) -> bool:
    """Whether this run created all machines of the target: then it has no visitors yet."""
    return pytestconfig.stash.get(IS_NEW, False)


@pytest.fixture(scope="session")
def say(pytestconfig: pytest.Config) -> Callable[[str], None]:
    """Prints a line of progress, even while pytest captures output."""
    capture = pytestconfig.pluginmanager.getplugin("capturemanager")
    terminal = pytestconfig.pluginmanager.getplugin("terminalreporter")

    def show(line: str) -> None:
        with capture.global_and_fixture_disabled():
            terminal.write_line(line)

    return show
