"""The lease of the controller manager, for fake clusters."""

from datetime import UTC, datetime
from itertools import count
from types import SimpleNamespace


def create_lease(acquired_s, renewed_s, holder="master01"):
    times = {"acquire_time": acquired_s, "renew_time": renewed_s}
    times = {name: datetime.fromtimestamp(at_s, UTC) for name, at_s in times.items()}
    return SimpleNamespace(spec=SimpleNamespace(holder_identity=holder, lease_duration_seconds=15, **times))


def create_coordination():
    """An API whose leader has been at work for a minute, and renews its lease before each read."""
    times_s = count(60)
    return SimpleNamespace(read_namespaced_lease=lambda *_, **__: create_lease(0, next(times_s)))
