"""The status line: its text, estimates, the terminal after it, and pytest's output next to it."""

import os
import pty
import re
import subprocess
import sys
import threading
from collections.abc import Sequence
from fcntl import ioctl
from pathlib import Path
from struct import pack
from termios import TIOCSWINSZ
from types import SimpleNamespace
from unittest import mock

import pytest

from certificate.progress import RunProgress
from common import statusline
from common.estimate import Durations
from common.statusline import Status, StatusLine, format_duration, format_status
from provisioning.report import ProgressTracker

ROOT = Path(__file__).parents[2]
SCENARIO = Status("scenario 23 of 90: ", "every node is Ready and has its labels", ", 12 s, about 5 min left")
DRILL, BUILD = Status("", "fault: vip down for 9 s"), Status("building 3 of 27: ", "workers joined", ", 9 s")


@pytest.mark.parametrize(
    ("levels", "width", "expected"),
    [
        ([SCENARIO], 200, "scenario 23 of 90: every node is Ready and has its labels, 12 s, about 5 min left"),
        ([SCENARIO], 60, "scenario 23 of 90: every node is Re…, 12 s, about 5 min left"),
        ([SCENARIO, DRILL], 200, "scenario 23 of 90: fault: vip down for 9 s, 12 s, about 5 min left"),
        ([SCENARIO, DRILL], 60, "scenario 23 of 90: fault: vip down …, 12 s, about 5 min left"),
        ([SCENARIO, BUILD], 200, "scenario 23 of 90: building 3 of 27: workers joined, 9 s"),
        ([SCENARIO], 20, "scenario 23 of 90: …"),
    ],
)
def test_status_shortens_names_and_shows_the_innermost_level(
    levels: Sequence[Status], width: int, expected: str
) -> None:
    assert format_status(levels, width) == expected


def test_durations_are_formatted_for_readers() -> None:
    assert [format_duration(seconds) for seconds in (0.4, 99, 185, 4800)] == ["0 s", "99 s", "3 min", "1 h 20 min"]


# On a terminal


def show_status(monkeypatch: pytest.MonkeyPatch, **variables: str) -> str:
    """Show a status for a moment, and return what a terminal of 80 columns and 24 rows receives."""
    for name in ("NO_COLOR", "CI"):
        monkeypatch.delenv(name, raising=False)
    for name, value in {"TERM": "xterm", **variables}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(statusline, "UPDATE_S", 0.01)
    monkeypatch.setattr(statusline, "PLAIN_S", 0.01)
    reader, terminal = pty.openpty()
    ioctl(terminal, TIOCSWINSZ, pack("HHHH", 24, 80, 0, 0))
    status_was_read = threading.Event()

    def status() -> Status:
        status_was_read.set()
        return SCENARIO

    with StatusLine(terminal).showing(status):
        assert status_was_read.wait(10)
    os.close(terminal)
    received = b""
    while True:
        try:
            received += os.read(reader, 65536)
        except OSError:  # the other end is closed, and everything has been read
            return received.decode()


def test_terminal_is_restored_afterwards(monkeypatch: pytest.MonkeyPatch) -> None:
    received = show_status(monkeypatch)
    assert "\033[1;23r" in received, "the last row is not excluded from scrolling"
    assert "scenario 23 of 90: " in received
    assert "\n" not in received, "a line break moves the output of other programs"
    assert received.endswith("\0337\033[r\033[24;1H\033[2K\0338"), "the line stays, or the last row does not scroll"


@pytest.mark.parametrize("variable", [{"NO_COLOR": "1"}, {"CI": "true"}, {"TERM": "dumb"}])
def test_status_is_plain_lines_without_a_capable_terminal(
    variable: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    received = show_status(monkeypatch, **variable)
    assert set(received.splitlines()) == {
        "scenario 23 of 90: every node is Ready and has its labels, 12 s, about 5 min left"
    }


# Estimates


def test_remaining_time_needs_a_duration_for_most_pieces(tmp_path: Path) -> None:
    durations = Durations(tmp_path / "durations.json")
    assert durations.left_s(["a", "b"], 0) is None
    durations.keep({"a": 10, "b": 20, "c": 30, "d": 40})
    reloaded = Durations(durations.file)
    assert reloaded.left_s(["b", "c"], 5) == 45
    assert reloaded.left_s(["b", "c"], 500) == 30, "a piece that takes longer than last time counts as finished"
    assert reloaded.left_s(["a", "b", "c", "d", "new"], 0) == 125
    assert reloaded.left_s(["a", "new"], 0) is None
    durations.file.write_text("{ half")
    assert Durations(durations.file).left_s(["a"], 0) is None


def test_remaining_time_of_a_build_depends_on_whether_actions_change_anything(tmp_path: Path) -> None:
    class IgnoringReporter:
        def begin(self, action: str) -> None: ...

        def end(self, action: str, changes: Sequence[str], elapsed_s: float) -> None: ...

    def run_actions(*changes: bool, actions: str = "abc") -> str:
        tracker = ProgressTracker(IgnoringReporter(), list(actions), Durations(file))
        for action, has_changed in zip(actions, changes, strict=False):
            tracker.begin(action)
            tracker.end(action, ["x"] if has_changed else [], {True: 600, False: 1}[has_changed])
        tracker.begin(actions[len(changes)])
        return tracker.status().tail

    file = tmp_path / "durations.json"
    assert run_actions(True, True) == ", 0 s"
    Durations(file).keep({"changed c": 600, "unchanged b": 1, "unchanged c": 1})
    assert run_actions(True, True) == ", 0 s, about 10 min left"
    assert run_actions(False) == ", 0 s", "no change yet, so the duration of the next action is unknown"
    assert run_actions(False, False) == ", 0 s"
    assert run_actions(False, False, True, actions="abxc") == ", 0 s, at least 1 s left", "c may take 10 min"


# Next to pytest's output

CONFTEST = """
import common.statusline
common.statusline.PLAIN_S = 0.4
pytest_plugins = ["certificate.progress"]

def pytest_addoption(parser):
    parser.addoption("--env", default="lab")
    parser.addoption("--chaos", default="")
"""
TESTS = """
import time

def test_quick(): pass
def test_slow(): time.sleep(1)
def test_last(): print("captured"); time.sleep(0.5); assert False
"""


@pytest.mark.slow
@pytest.mark.parametrize("option", ["-v", "--tb=short"])
def test_status_lines_do_not_damage_the_results_of_pytest(option: str, tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_it.py").write_text(TESTS)
    variables = {**os.environ, "PYTHONPATH": str(ROOT), "XDG_STATE_HOME": str(tmp_path), "PYTEST_ADDOPTS": ""}
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", option],
        cwd=tmp_path,
        env=variables,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert "1 failed, 2 passed" in result.stdout, result.stdout + result.stderr
    assert re.search(r"^test 2 of 3: slow, \d s$", result.stdout, re.MULTILINE), result.stdout
    pattern = r"^test_it.py::test_slow PASSED" if option == "-v" else r"^test_it.py \.$"
    assert re.search(pattern, result.stdout, re.MULTILINE), result.stdout
    assert "test_it.py::test_slow" in (tmp_path / "haproof/lab/scenarios.json").read_text()


def test_failed_test_does_not_change_the_estimate(tmp_path: Path) -> None:
    config = SimpleNamespace(option=SimpleNamespace(env="lab", chaos="", collectonly=False))
    with mock.patch("certificate.progress.LINE"), mock.patch.dict(os.environ, XDG_STATE_HOME=str(tmp_path)):
        for duration_s, failed in ((600, False), (1, True)):
            progress = RunProgress(config)
            loop = progress.pytest_runtestloop(SimpleNamespace(items=[SimpleNamespace(nodeid="a")], config=config))
            next(loop)
            progress.pytest_runtest_logreport(SimpleNamespace(nodeid="a", duration=duration_s, failed=failed))
            progress.pytest_runtest_logreport(SimpleNamespace(nodeid="a", duration=0, failed=False))  # its teardown
            loop.close()
    assert Durations(tmp_path / "haproof/lab/scenarios.json").last_s == {"a": 600}


def test_line_names_no_scenario_while_the_target_is_built(tmp_path: Path) -> None:
    lines = []
    option = SimpleNamespace(env="lab", chaos="", collectonly=False)
    config = SimpleNamespace(option=option)
    with mock.patch("certificate.progress.LINE") as line, mock.patch.dict(os.environ, XDG_STATE_HOME=str(tmp_path)):
        progress = RunProgress(config)
        items = [SimpleNamespace(nodeid=f"features/all.py::test_{name}") for name in ("one", "two")]
        loop = progress.pytest_runtestloop(SimpleNamespace(items=items, config=config))
        next(loop)
        (status,) = line.showing.call_args.args
        opening = progress.pytest_fixture_setup(SimpleNamespace(argname="target"))
        next(opening)
        lines.append(format_status([status()], 80))
        lines.append(format_status([status(), Status("building 2 of 40: ", "template", ", 5 s")], 80))
        opening.close()
        lines.append(format_status([status()], 80))
        loop.close()
    assert [text.partition(",")[0] for text in lines] == [
        "opening the target",
        "building 2 of 40: template",
        "scenario 1 of 2: one",
    ]
