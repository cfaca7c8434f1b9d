"""`haproof` with short drills for existing sites."""

import pytest

from chaos.existing import drills
from haproof.launcher import main
from results.timers import Budget


def shorten_drills(monkeypatch):
    """Seconds in place of minutes."""
    monkeypatch.setattr(drills, "HOLD_MIN_S", 5)
    monkeypatch.setattr(drills, "SERVED_S", 5)
    monkeypatch.setattr(drills, "MARGIN_S", 4)
    monkeypatch.setattr(drills, "compute_takeover", lambda _: Budget({"takeover": 5}, takeover=True))


if __name__ == "__main__":
    with pytest.MonkeyPatch.context() as patch:
        shorten_drills(patch)
        main()
