"""Fixtures that all tests share."""

import os
import signal
from functools import cache

import pytest
from hypothesis import settings

from environments.load import find_environment, load_environment
from environments.model import Environment
from lab import provider
from lab.daemon.lock import find_running_daemon
from lab.paths import Paths
from provisioning.session import Session, open_session
from tests.support.live_lab import build_target
from tests.support.loopback import only_loopback

pytest_plugins = ["pytester"]
# Hypothesis's time limit for examples would fail tests on a busy machine.
settings.register_profile("unhurried", deadline=None)
settings.load_profile("unhurried")
# Markers of tests that use the lab's networks.
NEED_A_NETWORK = {"lab", "sabotage", "alone", "edits", "neighbours", "rebuild", "vm", "faults", "owner"}


@cache
def find_lab_problem() -> str:
    """Return why the lab cannot run on this machine, as `python -m lab doctor` reports it; empty if it can."""
    paths = Paths.default()
    if os.geteuid() == 0 and find_running_daemon(paths):
        return ""
    return " ".join(provider.find_problems(paths))


@pytest.fixture(scope="session")
def environment() -> Environment:
    """The lab's environment."""
    return load_environment(find_environment("lab"))


@pytest.fixture(scope="session")
def lab_target(pytestconfig: pytest.Config) -> Session:
    """The lab's target, built once for all modules. Modules that change it must undo the changes."""
    with pytestconfig.pluginmanager.getplugin("capturemanager").global_and_fixture_disabled():
        session = open_session("lab")
        build_target(session)
    return session


@pytest.fixture
def _default_handler():
    """Let SIGINT raise KeyboardInterrupt; background jobs of a shell ignore it."""
    former = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, former)


@pytest.fixture(autouse=True)
def loopback(request: pytest.FixtureRequest):
    """Fail a unit test that resolves a name or connects beyond the loopback interface, even if it ignores the error."""
    if {marker.name for marker in request.node.iter_markers()} & NEED_A_NETWORK:
        yield
        return
    with only_loopback() as attempts:
        yield
    assert not attempts, f"a unit test may reach only the loopback interface, found {sorted({*attempts})}"


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip the lab's tests if it cannot run on this machine."""
    if item.get_closest_marker("lab") and (problem := find_lab_problem()):
        if "HAPROOF_SUITE" in os.environ:  # a suite of skipped tests must not be stored as passed
            pytest.fail(problem, pytrace=False)
        pytest.skip(problem)
