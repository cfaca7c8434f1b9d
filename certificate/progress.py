"""A pytest plugin: a status line with the current scenario, its duration, and the remaining time."""

import os
import re
import time
from collections.abc import Generator
from contextlib import suppress
from typing import Any

import pytest

from clients.local_state import State
from common.estimate import Durations, WorkEstimate
from common.statusline import LINE, Status, format_duration
from environments.load import EnvironmentInvalid, find_environment, load_environment


class RunProgress:
    """Follows a run from its first test to its last."""

    def __init__(self, config: pytest.Config) -> None:
        self._config = config
        self._work: WorkEstimate | None = None
        self._took_s: dict[str, float] = {}
        self._failed: set[str] = set()  # their durations say nothing about the next run
        self._building_s = 0.0
        self._opening_since_s: float | None = None
        # A copy of standard output, because pytest redirects the original while a test runs.
        LINE.file, LINE.write = os.dup(1), self._print

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self, session: pytest.Session) -> Generator[None, object, object]:
        """Show the line while tests run."""
        if not session.items or session.config.option.collectonly:
            return (yield)
        option, names = session.config.option, [item.nodeid for item in session.items]
        try:
            durations = Durations(
                State.of(load_environment(find_environment(option.env)).name).folder / "scenarios.json"
            )
        except (EnvironmentInvalid, OSError):
            return (yield)  # the fixture `target` reports the error
        # Separate durations: with --chaos, drills take minutes; without it, they are skipped at once.
        self._work = WorkEstimate("", names, durations, kind=f"--chaos {option.chaos} " if option.chaos else "")
        with LINE.showing(self._status):
            try:
                return (yield)
            finally:
                ended = self._took_s.keys() - self._failed
                durations.keep({f"{self._work.kind}{name}": self._took_s[name] for name in ended})

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        """A test starts."""
        if self._work:
            self._work.start(nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Add the duration of a test's phase, without the time of the build that it waited for."""
        took_s = self._took_s.get(report.nodeid, 0.0) + report.duration - self._building_s
        self._took_s[report.nodeid], self._building_s = took_s, 0.0
        if report.failed:
            self._failed.add(report.nodeid)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, object, object]:
        """Measure the build, so that it does not count for the first scenario, which opens the target."""
        if fixturedef.argname != "target" or not self._work:
            return (yield)
        self._opening_since_s = started_s = time.monotonic()
        try:
            return (yield)
        finally:
            self._opening_since_s, self._building_s = None, time.monotonic() - started_s
            self._work.restart()

    def _status(self) -> Status:
        assert self._work
        if (since_s := self._opening_since_s) is not None:
            # Without a head: the status of a build replaces all of it.
            return Status("", "opening the target", f", {format_duration(time.monotonic() - since_s)}")
        status = self._work.status()
        file, _, test = status.name.partition("::")
        kind = "scenario" if file.startswith("features") else "test"
        return status._replace(head=f"{kind}{status.head}", name=re.sub(r"^(.*::)?test_", "", test).replace("_", " "))

    def _print(self, text: str) -> None:
        """Print a line between pytest's own, which print a test's name before its result."""
        reporter = self._config.pluginmanager.getplugin("terminalreporter")
        in_line = self._config.get_terminal_writer().width_of_current_line > 0
        with suppress(OSError):  # the reader has closed the pipe
            os.write(LINE.file, f"{chr(10) if in_line else ''}{text}\n".encode())
        if reporter.showlongtestinfo:
            reporter.currentfspath = None  # the name is printed again


def pytest_configure(config: pytest.Config) -> None:
    """Show progress, unless several processes share the run."""
    if not hasattr(config, "workerinput") and not config.getoption("numprocesses", None):
        config.pluginmanager.register(RunProgress(config))
