"""The waits of a running drill."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from chaos.monitor import DrillStopped
from chaos.traffic import WRITTEN_WITHIN_S, Traffic


def test_each_check_that_a_fault_may_follow_ends_just_after_an_order_has_begun():
    waits_s, shoppers = [], SimpleNamespace(get_time_to_order_s=lambda: 7.5)
    traffic = Traffic([], Mock(start_phase=Mock(return_value=0.0)), {}, waits_s.append, shoppers)
    traffic.await_steady()
    before_first_fault_s = waits_s.pop()
    traffic.await_recovered(0.0)
    assert (before_first_fault_s, waits_s.pop()) == (7.5, 7.5)


@pytest.mark.parametrize(("interval_s", "expected_s"), [(0.2, 6.0), (2.5, 6.0), (9.0, 21.6)])
def test_steady_phase_and_recovery_have_room_for_two_of_the_rarest_requests(interval_s, expected_s):
    def wait(seconds):
        raise DrillStopped(f"{seconds - WRITTEN_WITHIN_S:.1f}")

    traffic = Traffic([], Mock(), {"sql": 0.1, "write/post": interval_s}, wait, None)
    for phase in (traffic.await_steady, lambda: traffic.await_recovered(0.0)):
        with pytest.raises(DrillStopped, match=f"^{expected_s}$"):
            phase()
