"""The waits of a running drill."""

import math
from unittest.mock import Mock

import pytest

from chaos.monitor import DrillStopped
from chaos.record.history import ProbeResult
from chaos.traffic import WRITTEN_WITHIN_S, Traffic
from results.services import READERS


@pytest.mark.parametrize(("interval_s", "expected_s"), [(0.2, 6.0), (2.5, 6.0), (9.0, 21.6)])
def test_steady_phase_and_recovery_have_room_for_two_of_the_rarest_requests(interval_s, expected_s):
    def wait(seconds):
        raise DrillStopped(f"{seconds - WRITTEN_WITHIN_S:.1f}")

    traffic = Traffic([], Mock(), {"sql": 0.1, "write/post": interval_s}, wait)
    for phase in (traffic.await_steady, lambda: traffic.await_recovered(0.0)):
        with pytest.raises(DrillStopped, match=f"^{expected_s}$"):
            phase()


@pytest.mark.parametrize(("slow_until_s", "expected_s"), [(0, 6), (20, 26), (math.inf, 46)])
def test_fault_waits_until_the_cache_has_forgotten_an_overload_but_not_for_a_slow_site(
    monkeypatch, slow_until_s, expected_s
):
    now_s, unread = 0.0, []

    def wait(seconds):
        nonlocal now_s
        for _ in range(round(seconds / 0.1)):
            now_s += 0.1
            times = dict.fromkeys(("intended_s", "started_s", "ended_s"), now_s)
            unread.append(ProbeResult(service=READERS[0], cache="c", extra_wait_s=now_s < slow_until_s, **times))

    monkeypatch.setattr("time.monotonic", lambda: now_s)
    monkeypatch.setattr("time.sleep", wait)
    tail = Mock(read=lambda: [unread.pop(0) for _ in list(unread)])
    traffic = Traffic([tail], record := Mock(start_phase=Mock(return_value=0.0)), {READERS[0]: 0.1}, wait)
    traffic.await_steady()
    assert traffic.steady_until_s == pytest.approx(expected_s, abs=0.6)
    assert str(record.say.mock_calls).count("c counts a page as slow") == bool(slow_until_s)
