"""A pytest plugin that continues an interrupted run: tests that passed with the same code do not run again.

Usage: `python -m pytest -p tests.support.unfinished_run …`. After a run without failures, all tests run again. Changes
of the documentation do not matter. The plugin stores no results while other changes are uncommitted.
Acceptance scenarios run in every attempt: without them, its certificate would be inconclusive.
"""

import hashlib
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

from certificate.versions import CODE, run_git
from lab.paths import Paths

PLUGIN = "unfinished run"


def identify_code(root: Path) -> str:
    """Return a hash of a checkout's committed code; empty without a git repository or with uncommitted changes."""
    files, changes = (run_git(root, *words, *CODE) for words in (("ls-files", "--stage"), ("status", "--porcelain")))
    return hashlib.sha256(files.encode()).hexdigest() if files and not changes else ""


class PassedTests:
    """The tests that passed with the same code, with their results. They are stored in a file of the cache."""

    def __init__(self, root: Path, file: Path | None = None) -> None:
        self._file = file or Paths.default().cache / "unfinished-run.json"
        self._code = identify_code(root)
        self.results: dict[str, Any] = {}
        if self._code and self._file.exists():
            record = json.loads(self._file.read_text())
            self.results = record["tests"] if record["code"] == self._code else {}

    def add(self, name: str, result: Any = None) -> None:
        """Store a test that passed."""
        self.results[name] = result
        self._write()

    def forget(self, names: Iterable[str]) -> None:
        """Let these tests run again."""
        for name in names:
            self.results.pop(name, None)
        self._write()

    def _write(self) -> None:
        if self._code:
            self._file.parent.mkdir(parents=True, exist_ok=True)
            new_file = self._file.with_suffix(".new")
            new_file.write_text(json.dumps({"code": self._code, "tests": self.results}))
            new_file.replace(self._file)


class UnfinishedRun:
    """Deselects the tests that passed earlier, and stores those that pass now."""

    def __init__(self, passed: PassedTests) -> None:
        self.passed = passed
        self.earlier: dict[str, Any] = {}  # selected tests that passed earlier, with their user properties
        self._selected: list[str] = []

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        self._selected = [item.nodeid for item in items]
        once = [item.nodeid for item in items if not item.get_closest_marker("acceptance")]
        self.earlier = {name: self.passed.results[name] for name in once if name in self.passed.results}
        if self.earlier:
            config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self.earlier])
            items[:] = [item for item in items if item.nodeid not in self.earlier]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" and report.passed:
            self.passed.add(report.nodeid, dict(report.user_properties))
        elif report.failed:
            self.passed.forget([report.nodeid])

    def pytest_sessionfinish(self, exitstatus: int) -> None:
        if exitstatus in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):
            self.passed.forget(self._selected)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self.earlier:
            terminalreporter.write_line(
                f"{len(self.earlier)} tests passed in an earlier run of this code and were not repeated"
            )


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(UnfinishedRun(PassedTests(config.rootpath)), PLUGIN)
