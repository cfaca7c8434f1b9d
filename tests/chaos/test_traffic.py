"""The waits of a running drill."""

from types import SimpleNamespace
from unittest.mock import Mock

from chaos.traffic import Traffic


def test_each_check_that_a_fault_may_follow_ends_just_after_an_order_has_begun():
    waits_s, shoppers = [], SimpleNamespace(get_time_to_order_s=lambda: 7.5)
    traffic = Traffic([], Mock(start_phase=Mock(return_value=0.0)), {}, waits_s.append, shoppers)
    traffic.await_steady()
    before_first_fault_s = waits_s.pop()
    traffic.await_recovered(0.0)
    assert (before_first_fault_s, waits_s.pop()) == (7.5, 7.5)
