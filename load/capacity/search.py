"""Search for the highest rate that a site holds; the caller provides the measurement.

After a warm-up, the rate climbs in short trials up to the first miss, and the interval below that is halved. The site
recovers after each miss. Short trials overstate, because each starts with an empty queue, so they only choose the rate
for a long one. The capacity is the first rate that meets the objective in such a trial, less a margin
if that was close.
"""

import itertools
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum

NARROW = 1.2  # the climb ends when the lowest failing rate is at most this many times the highest passing one
# The rate is divided by these after long trials that missed, and then by the last again and again.
STEPS_DOWN = (1.09, 1.09, 1.09, 1.09, 1.19, 1.19, 1.41, 2.0)
# Minutes do not show the worst of an hour. A rate whose p95 is above this share of the limit gets this margin.
CLOSE_SHARE, MARGIN = 0.5, 0.06
LONGER_FACTOR = 1.5  # for long trials after one has missed: this site takes time to fail
RECOVERY_TRIALS_MAX = 6
RECOVERED_FACTOR, RECOVERED_MS = 1.2, 5.0  # how much slower than before a site may be when it has recovered
AGREE = 2  # trials with the same result, by which earlier versions judged a rate
RATE_MIN, RATE_MAX = 0.5, 10_000.0  # arrivals per second
ORDER_RATE_MIN = 0.1  # a small shop takes fewer orders than RATE_MIN; see `compute_stretch`
WARM_UP_S, STEP_MIN_S, HOLD_S, HOLD_MIN_S = 60.0, 10.0, 120.0, 60.0
# The load is complete only when the first visits end. So a trial lasts as long as this many visits, at least.
STEP_VISITS, HOLD_VISITS = 3, 10


class Phase(StrEnum):
    """What a trial is for."""

    WARM_UP = "warm-up"
    CLIMB = "climb"
    RECOVERY = "recovery"
    HOLD = "hold"
    LONGER_HOLD = "longer hold"


HOLDS = (Phase.HOLD, Phase.LONGER_HOLD)
DECISIVE = (Phase.CLIMB, *HOLDS)  # these end as soon as they cannot meet the objective; the others give the site time


class RateNotSent(Exception):
    """A measurement could not send its rate; the site may serve it."""


def compute_stretch(rate: float) -> float:
    """How many times longer a trial at this rate lasts, so that it has as many visitors as one at RATE_MIN."""
    return max(1.0, RATE_MIN / rate)


def format_rate(rate: float) -> str:
    """Arrivals per second, with enough digits to tell the rates of trials apart."""
    return f"{rate:.2f}" if 0 < rate < RATE_MIN * (1 - MARGIN) else f"{rate:.1f}"


@dataclass(frozen=True)
class Schedule:
    """How long trials take."""

    step_s: float = 20.0
    hold_s: float = HOLD_S

    @classmethod
    def choose(cls, step_s: float, hold_s: float | None, visit_s: float) -> "Schedule":
        """For visits that pause for `visit_s` on average; raises ValueError if `hold_s` is too short for them."""
        least_s = max(HOLD_MIN_S, HOLD_VISITS * visit_s)
        if hold_s is not None and not least_s <= hold_s < math.inf:
            raise ValueError(f"expected a --hold of at least {least_s:g} s for these visits, got {hold_s:g} s")
        return cls(max(step_s, STEP_MIN_S, STEP_VISITS * visit_s), hold_s or max(HOLD_S, least_s))

    def get_duration_s(self, phase: Phase) -> float:
        """Of a trial in this phase."""
        if phase in HOLDS:
            return self.hold_s if phase is Phase.HOLD else LONGER_FACTOR * self.hold_s
        if phase is Phase.RECOVERY:
            return max(STEP_MIN_S, self.step_s / 2)
        return max(WARM_UP_S, self.step_s) if phase is Phase.WARM_UP else self.step_s


@dataclass(frozen=True)
class Trial:
    """One trial at a rate; `misses` says how it missed the objective, or is empty.

    `p95_share` is the p95 of its slowest request, as a share of the limit. Earlier versions had no `phase`.
    """

    rate: float
    misses: str
    phase: Phase | None = None
    mean_ms: float = 0.0
    p95_share: float = 0.0


@dataclass(frozen=True)
class Capacity:
    """The result of a search, complete or stopped early; rates are arrivals per second."""

    trials: tuple[Trial, ...]

    @property
    def has_phases(self) -> bool:
        """False for a search of an earlier version, which held no rate."""
        return any(trial.phase for trial in self.trials)

    @property
    def held(self) -> Trial | None:
        """The long trial that met the objective."""
        return next((one for one in self.trials if one.phase in HOLDS and not one.misses), None)

    @property
    def highest_passing_rate(self) -> float:
        """The rate that was held, less its margin; 0 if none was. Without phases, the highest that passed twice."""
        if held := self.held:
            return held.rate * (1 - MARGIN) if held.p95_share > CLOSE_SHARE else held.rate
        if self.has_phases:
            return 0.0
        return max((one.rate for one in self.trials if self._agree(one.rate, missed=False)), default=0.0)

    @property
    def first_miss(self) -> Trial | None:
        """The trial with the lowest rate above the capacity that missed the objective."""
        if self.has_phases:
            last = {one.rate: one for one in self.trials if one.phase in DECISIVE}
            above = [one for one in last.values() if one.rate > (self.held.rate if self.held else 0)]
        else:
            above = [one for one in self.trials if self._agree(one.rate, missed=True)]
        return min((one for one in above if one.misses), key=lambda one: one.rate, default=None)

    @property
    def lowest_failing_rate(self) -> float:
        """That of `first_miss`; infinite if there is none."""
        return self.first_miss.rate if self.first_miss else math.inf

    @property
    def limit(self) -> str:
        """How the lowest failing rate missed the objective."""
        return self.first_miss.misses if self.first_miss else ""

    def _agree(self, rate: float, *, missed: bool) -> bool:
        return sum(trial.rate == rate and bool(trial.misses) is missed for trial in self.trials) >= AGREE


@dataclass
class RateSearch:
    """One search, from `rate_min` to `rate_max`. `measure` runs a trial; its errors end the search.

    While no rate has missed, each is `growth` times the one before.
    """

    measure: Callable[[float, Phase], Trial]
    rate_max: float = RATE_MAX
    growth: float = 2.0
    rate_min: float = RATE_MIN
    _trials: list[Trial] = field(default_factory=list, init=False)
    _usual_ms: dict[float, float] = field(default_factory=dict, init=False)  # mean latency, by rate

    def run(self, first: float, *, warm_up: bool = True) -> Capacity:
        """Search from the rate `first`."""
        first = min(max(first, self.rate_min), self.rate_max)
        if warm_up:
            self._trials.append(self.measure(first, Phase.WARM_UP))
        self._hold(self._climb(first))
        return Capacity(tuple(self._trials))

    def _climb(self, rate: float) -> float:
        """The highest rate that meets the objective in a short trial; 0 if none does."""
        low, high, passes = 0.0, math.inf, 0
        while rate >= self.rate_min:
            try:
                is_met = self._meets_objective(rate, Phase.CLIMB)
            except RateNotSent:
                if not low:
                    raise
                break
            if is_met:
                low, high, passes = rate, math.inf if rate == high else high, passes + 1
            elif rate == high:
                break
            else:
                high, passes = rate, 0
            if low >= self.rate_max:
                break
            if math.isinf(high):
                rate = min(low * self.growth, self.rate_max)
            elif high > NARROW * low:
                rate = math.sqrt(low * high) if low else high / 2
            elif passes > 1:
                rate = high  # everything below it passes, so its miss may have been an accident
            else:
                break
        return low

    def _hold(self, rate: float) -> None:
        steps, not_sent = itertools.chain(STEPS_DOWN, itertools.repeat(STEPS_DOWN[-1])), None
        phase = Phase.HOLD
        while rate >= self.rate_min:
            try:
                if self._meets_objective(rate, phase):
                    return
                rate, phase, not_sent = rate / next(steps), Phase.LONGER_HOLD, None
            except RateNotSent as error:
                rate, not_sent = rate / 2, error
        if not_sent:
            raise not_sent

    def _meets_objective(self, rate: float, phase: Phase) -> bool:
        if self._trials and self._trials[-1].misses:
            self._recover(rate)
        self._trials.append(trial := self.measure(rate, phase))
        if not trial.misses:
            self._usual_ms[rate] = trial.mean_ms
        return not trial.misses

    def _recover(self, next_rate: float) -> None:
        """Repeat a low rate until the site is as fast as it was at that rate."""
        if not (lower := [rate for rate in self._usual_ms if rate < next_rate]):
            return
        rate = max((one for one in lower if one <= next_rate / 2), default=min(lower))
        for _ in range(RECOVERY_TRIALS_MAX):
            self._trials.append(trial := self.measure(rate, Phase.RECOVERY))
            if not trial.misses and trial.mean_ms <= RECOVERED_FACTOR * self._usual_ms[rate] + RECOVERED_MS:
                return
        self._usual_ms[rate] = trial.mean_ms  # it stays slower, and the next trials measure it as it is
