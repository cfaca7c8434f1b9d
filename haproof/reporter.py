"""A pytest plugin: a line for each scenario, in place of pytest's header, dots, paths and tracebacks."""

import sys
import time
from collections import Counter
from collections.abc import Generator
from typing import Any

import pytest

from common.statusline import format_duration
from common.text import fill

NAME = "terminalreporter"
SLOW_S = 10  # longer scenarios are shown with their duration


class ScenarioReporter:
    """Takes the place of pytest's reporter, which other plugins still write with, but which gets no events."""

    def __init__(self, terminal: pytest.TerminalReporter) -> None:
        self._terminal, self._config = terminal, terminal.config
        self._began_s = time.monotonic()
        self._results: dict[str, str] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(self._terminal, name)

    def write_line(self, line: str, **markup: bool) -> None:
        """Print a line at once, also into a pipe."""
        self._terminal.write_line(line, **markup)
        self._terminal.flush()

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        """Print why scenarios cannot be loaded."""
        if report.failed:
            sys.stderr.write(f"{report.longreprtext}\n")

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Print a scenario that has failed; unless -q is given, also one that has passed."""
        category = self._config.hook.pytest_report_teststatus(report=report, config=self._config)[0]
        self._terminal.stats.setdefault(category, []).append(report)
        if not category:
            return
        title, result, reason = vars(report).get("result", (report.nodeid, category, report.longreprtext))
        self._results[report.nodeid] = result
        verbosity = self._config.get_verbosity()
        if report.failed and verbosity >= -1:
            self.write_line(fill(f"✗ {title}: {result}: {reason}", "", "  "), red=True)
        elif report.passed and verbosity >= 0:
            duration = f" ({format_duration(report.duration)})" if report.duration >= SLOW_S else ""
            self.write_line(fill(f"✓ {title}{duration}", "", "  "))

    def pytest_keyboard_interrupt(self, excinfo: pytest.ExceptionInfo[BaseException]) -> None:
        """Confirm Ctrl-C. A run that exits by itself has printed its cause."""
        if excinfo.type is KeyboardInterrupt:
            sys.stderr.write(f"\nstopped {excinfo.value}".rstrip() + "\n")

    @pytest.hookimpl(wrapper=True)
    def pytest_sessionfinish(self, exitstatus: int) -> Generator[None, None, None]:
        """Count the results; then the certificate prints its summary."""
        yield
        if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            sys.stderr.write("No scenario is selected. Without -k and -m, `--collect-only -q` lists their names.\n")
            return
        if self._results and self._config.get_verbosity() >= -1:
            option, took = self._config.option, format_duration(time.monotonic() - self._began_s)
            counts = ", ".join(f"{count} {word}" for word, count in sorted(Counter(self._results.values()).items()))
            seed = f", with --seed {option.seed}" if option.chaos else ""
            self.write_line("\n" + fill(f"Scenarios: {counts}, in {took}{seed}", "", "  "))
        self._config.hook.pytest_terminal_summary(terminalreporter=self, exitstatus=exitstatus, config=self._config)


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    """Replace pytest's reporter, unless -v or --collect-only asks for its output."""
    terminal = config.pluginmanager.get_plugin(NAME)
    if isinstance(terminal, pytest.TerminalReporter) and config.get_verbosity() <= 0 and not config.option.collectonly:
        config.pluginmanager.unregister(terminal)
        config.pluginmanager.register(ScenarioReporter(terminal), NAME)
