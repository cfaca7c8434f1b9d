"""The waits of a running drill."""

from unittest.mock import Mock

import pytest

from chaos.monitor import DrillStopped
from chaos.traffic import WRITTEN_WITHIN_S, Traffic


@pytest.mark.parametrize(("interval_s", "expected_s"), [(0.2, 6.0), (2.5, 6.0), (9.0, 21.6)])
def test_steady_phase_and_recovery_have_room_for_two_of_the_rarest_requests(interval_s, expected_s):
    def wait(seconds):
        raise DrillStopped(f"{seconds - WRITTEN_WITHIN_S:.1f}")

    traffic = Traffic([], Mock(), {"sql": 0.1, "write/post": interval_s}, wait)
    for phase in (traffic.await_steady, lambda: traffic.await_recovered(0.0)):
        with pytest.raises(DrillStopped, match=f"^{expected_s}$"):
            phase()
