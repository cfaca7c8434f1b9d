"""Fits the probes of a drill to the load of a computer that also runs the target.

The rate follows the idle cores. While the cores are full, a service that hangs also gets only a few open requests.
"""

import math
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import psutil
from pydantic import BaseModel, ConfigDict

from chaos.record.history import ProbeResult, RateChange
from common.cpu_priority import prioritize_thread

# Probes a second, each half of the one before, and the cores that must be idle while the probes run at that rate.
IDLE_CORES_BY_RATE = {20.0: 3.0, 10.0: 2.0, 5.0: 0.1, 2.5: 0.0}
START_RATE, LOWEST_RATE = 5.0, min(IDLE_CORES_BY_RATE)
INTERVAL_MAX_S = 1.0  # no probe is slowed down beyond this
SAMPLE_S = 2.0  # at least twice INTERVAL_MAX_S, so that the rate changes at most once around a probe
CALM_SAMPLES = 3  # must all allow a higher rate
OPEN_MAX = 4  # requests to a service that hangs
TIMED_OUT_SHARE = 0.9  # of its timeout: a failure that took so long has hung


class PacePlan(BaseModel):
    """Probes a second: `start` at first, and never more than `most`, which is the rate of the planned intervals."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    start: float
    most: float

    def stretch_s(self, interval_s: float, rate: float) -> float:
        """A planned interval at a rate: a multiple by a power of two, so that the probes keep their schedule."""
        longest = 2 ** math.floor(math.log2(max(1.0, INTERVAL_MAX_S / interval_s)))
        return interval_s * float(min(self.most / rate, longest))


def choose_rate(rate: float, most: float, idle_cores: Sequence[float]) -> float:
    """The rate after these samples, the newest last. The rate drops at once, and rises one step after a calm time."""
    *earlier, allowed = (
        max(one for one, needed in IDLE_CORES_BY_RATE.items() if idle >= needed) for idle in idle_cores[-CALM_SAMPLES:]
    )
    if allowed < rate:
        return allowed
    is_calm = len(idle_cores) >= CALM_SAMPLES and min(*earlier, allowed) > rate
    return min(2 * rate, most) if is_calm else rate


def measure_idle_cores() -> float:
    """Since the last call in this thread."""
    return float(psutil.cpu_count() * (1 - psutil.cpu_percent() / 100))


@dataclass
class Pace:
    """The rates of one run. A change is announced INTERVAL_MAX_S ahead, so that all threads agree on the schedule."""

    plan: PacePlan
    is_full: bool = False
    _changes: list[RateChange] = field(default_factory=list)

    def follow_load(self, record: Callable[[RateChange], None], stop: threading.Event) -> None:
        """Measure this computer and change the rate, until `stop`."""
        prioritize_thread()
        rate, samples = self.plan.start, []
        measure_idle_cores()
        while not stop.wait(SAMPLE_S):
            samples.append(idle := measure_idle_cores())
            self.is_full = idle < IDLE_CORES_BY_RATE[START_RATE]
            if (new := choose_rate(rate, self.plan.most, samples)) != rate:
                rate, samples = new, []
                change = RateChange(per_second=rate, idle_cores=round(idle, 2), at_s=time.monotonic() + INTERVAL_MAX_S)
                self._changes.append(change)
                record(change)

    def is_due(self, number: int, interval_s: float, due_s: float) -> bool:
        """Whether the probe with this number is sent, of those that are planned every `interval_s`."""
        return number % round(self._get_interval_s(interval_s, due_s) / interval_s) == 0

    def get_spacing_s(self, interval_s: float, due_s: float) -> float:
        """How far the neighbours of a probe are away at most."""
        return max(self._get_interval_s(interval_s, due_s + shift_s) for shift_s in (-INTERVAL_MAX_S, INTERVAL_MAX_S))

    def _get_interval_s(self, interval_s: float, at_s: float) -> float:
        rate = next((change.per_second for change in reversed(self._changes) if change.at_s <= at_s), self.plan.start)
        return self.plan.stretch_s(interval_s, rate)


@dataclass
class Throttle:
    """Limits the open requests to one service. A service hangs if it has only timed out for a whole timeout."""

    timeout_s: float
    _has_timed_out: bool = False
    _served_s: float = -math.inf
    _sent_s: float = -math.inf

    def admit(self, due_s: float, *, is_full: bool) -> bool:
        """Whether a probe may be sent; `is_full` is the state of the cores."""
        hangs = self._has_timed_out and due_s - self._served_s > self.timeout_s
        if is_full and hangs and due_s - self._sent_s < self.timeout_s / OPEN_MAX:
            return False
        self._sent_s = due_s
        return True

    def note(self, result: ProbeResult) -> None:
        """Take the result of an admitted probe into account."""
        self._has_timed_out = not result.ok and result.ended_s - result.started_s >= TIMED_OUT_SHARE * self.timeout_s
        if result.ok:
            self._served_s = result.ended_s
