"""The calibration tells a pause of the computer from an outage that the measurement invented."""

import os
import signal
import time
from dataclasses import replace

import pytest

from chaos.evaluation.outages import Outage
from tests.benchmarks.pauses import measure_paused_s, watch_cores
from tests.benchmarks.ruler import CalibrationResult, TrueOutage, print_row, wait
from tests.support.processes import list_children

# No response from 10.000 to 10.154 s.
GAP = Outage("page", 10.025, 10.129, 0.05, total=True, requests=3, failed=0, errors=())
PAUSES = ((10.010, 10.100), (10.060, 10.141))


def test_gap_during_a_pause_is_shown_and_passes(capsys):
    assert print_row("quiet", CalibrationResult((), (GAP,), PAUSES))
    assert "pause at 10.0 s: gap 154 ms, computer paused 131 ms, 0 failed" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("outage", "pauses"),
    [
        pytest.param(GAP, (), id="no pause"),
        pytest.param(GAP, ((9.0, 10.0), (10.16, 11.0)), id="pauses before and after"),
        pytest.param(GAP, ((10.01, 10.05),), id="pause too short"),
        pytest.param(GAP, ((10.01, 10.05), (10.01, 10.05)), id="the same short pause on two cores"),
        pytest.param(replace(GAP, failed=1), PAUSES, id="a request failed"),
        pytest.param(replace(GAP, ended_s=13.0), ((10.0, 13.1),), id="too long for a delay"),
        pytest.param(replace(GAP, ended_s=None), PAUSES, id="never ended"),
    ],
)
def test_gap_that_no_pause_explains_fails(outage, pauses, capsys):
    assert not print_row("quiet", CalibrationResult((), (outage,), pauses))
    assert "invented at 10.0 s" in capsys.readouterr().out


def test_pause_does_not_excuse_a_missed_outage():
    assert not print_row("of 1 s", CalibrationResult((TrueOutage(20.0, 21.0),), (), ((20.0, 21.0),)))


def test_watchers_report_the_time_in_which_they_could_not_run():
    others = set(list_children(os.getpid()))
    with watch_cores() as pauses:
        watcher = min(set(list_children(os.getpid())) - others)
        if os.sched_getscheduler(watcher) != os.SCHED_FIFO:
            pytest.skip("real-time priority is not permitted")
        os.kill(watcher, signal.SIGSTOP)
        os.waitid(os.P_PID, watcher, os.WSTOPPED)
        began_s = time.monotonic()
        wait(0.2)
        ended_s = time.monotonic()
        os.kill(watcher, signal.SIGCONT)
    assert measure_paused_s(pauses, began_s, ended_s) == pytest.approx(ended_s - began_s, abs=0.01)
    assert set(list_children(os.getpid())) <= others
