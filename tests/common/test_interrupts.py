"""Ctrl-C stops a run that holds a target's lock, wherever the signal arrives."""

import subprocess
import sys

import pytest

from tests.support.live_lab import ROOT

RUN = """
import signal, sys, time, weakref
from pathlib import Path
from provisioning.target.state import State

def interrupt(*_):
    signal.raise_signal(signal.SIGINT)

def create(finalizer=lambda _: None):
    return type("Garbage", (), {"__del__": finalizer})()

signal.signal(signal.SIGINT, signal.default_int_handler)
try:
    with State(Path(sys.argv[1])).locked("building"):
        CODE
except KeyboardInterrupt:
    print("stopped")
assert sys.unraisablehook is sys.__unraisablehook__
"""


def run_locked(folder, code):
    command = [sys.executable, "-c", RUN.replace("CODE", code), folder]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)


@pytest.mark.parametrize(
    "code",
    [
        "interrupt()",
        "create(interrupt); time.sleep(20); print('went on')",
        "reference = weakref.ref(create(), interrupt); time.sleep(20); print('went on')",
        "create(interrupt); create(lambda _: time.sleep(20)); time.sleep(20); print('went on')",
        "create(interrupt)",
    ],
    ids=["ordinary code", "finalizer", "weak reference", "lost twice", "at the end"],
)
def test_run_stops_without_traceback(code, tmp_path):
    result = run_locked(tmp_path, code)
    assert (result.stdout, result.stderr) == ("stopped\n", "")


def test_other_errors_of_finalizers_are_printed_and_stop_nothing(tmp_path):
    result = run_locked(tmp_path, "create(lambda _: 1 / 0)")
    assert not result.stdout
    assert "ZeroDivisionError" in result.stderr
