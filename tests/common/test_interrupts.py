"""Ctrl-C stops a locked run also during a finalizer, and a build also if a library hides it."""

import signal
import subprocess
import sys
from contextlib import suppress
from unittest import mock

import pytest

from provisioning.build import run_actions
from tests.support.live_lab import ROOT

RUN = """
import signal, sys, time, weakref
from pathlib import Path
from clients.local_state import State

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


def discard_interrupt():
    with suppress(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)
    return ["a change"]


def replace_interrupt():
    discard_interrupt()
    raise ConnectionError


@pytest.mark.usefixtures("_default_handler")
@pytest.mark.parametrize("library", [discard_interrupt, replace_interrupt])
@pytest.mark.parametrize("method", ["pending", "apply"])
def test_build_stops_although_a_library_hides_the_interrupt(method, library):
    action = mock.Mock(**{"pending.return_value": ["a change"], f"{method}.side_effect": library})
    later = mock.Mock(**{"pending.return_value": []})
    with pytest.raises(KeyboardInterrupt):
        run_actions([action, later], mock.Mock())
    assert action.apply.called == (method == "apply")
    assert not later.pending.called
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


@pytest.mark.usefixtures("_default_handler")
def test_build_keeps_ignoring_an_ignored_signal():
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    assert run_actions([mock.Mock(pending=discard_interrupt)], mock.Mock()).changed == 1
