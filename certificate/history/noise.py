"""How much each kind of figure varies on a target that does not change. A figure's name ends with its unit."""

import math
import re
from dataclasses import dataclass

SECONDS, MILLISECONDS, PERCENT, RATE, COUNT, INCIDENTS = "s", "ms", "%", "visitors/s", "count", "incidents"
ORDER_RATE = "orders/h"
SLOWEST_PAGE, SHOPPERS_WAIT = "slowest page, s", "longest wait of shoppers, s"
ALL_ROUNDS = "site down or with errors in all rounds, s"
LOG_SPREAD_USUAL, LOG_SPREAD_MAX = 0.7, 1.5  # standard deviations of the logarithms of response times


@dataclass(frozen=True)
class Noise:
    """A standard deviation that has a `fixed` part, in the figure's unit, and a `share` of the figure.

    This knowledge has the `weight` of so many runs. A difference below `margin`, or below `margin_share` of the figure,
    need not be ruled out. If a figure `is_never_expected`, its first value above zero is no noise.
    """

    fixed: float
    share: float
    margin: float
    margin_share: float = 0.5
    weight: int = 4
    resolution: float = 0.0
    more_is_better: bool = False
    is_never_expected: bool = False

    def compute_deviation(self, usual: float) -> float:
        """The standard deviation of a figure of this size."""
        return math.hypot(self.fixed, self.share * usual)

    def compute_margin(self, usual: float) -> float:
        """The smallest difference that matters for a figure of this size."""
        return max(self.margin, self.margin_share * usual)


UNKNOWN_NOISE = Noise(0.0, 0.0, margin=0.0, weight=0, resolution=0.1)
NOISE = {
    # A fault comes at any phase of the timers that notice it. Heartbeats every 10 s and a controller that looks every
    # 5 s move an outage of 38 s by 3.2 s; MetalLB's probes and NDB's heartbeats move one of 6 s by 1.5 s.
    SECONDS: Noise(1.5, 0.1, margin=5.0),
    MILLISECONDS: Noise(5.0, 0.15, margin=20.0),
    PERCENT: Noise(0.2, 0.15, margin=1.0),
    RATE: Noise(0.1, 0.08, margin=0.5, margin_share=0.25, more_is_better=True),  # a search ends within 15 %
    ORDER_RATE: Noise(10.0, 0.08, margin=50.0, margin_share=0.25, more_is_better=True),
    COUNT: Noise(3.0, 0.5, margin=10.0, margin_share=1.0, is_never_expected=True),  # by the phase of a checkpoint
    INCIDENTS: Noise(0.25, 0.0, margin=1.0, is_never_expected=True),
}
# Durations that vary more, by a pattern of their names.
WIDER = {
    # An editor's request meets the lost part or not, and then hangs for up to a minute.
    rf": write/(post|upload) away|: {SHOPPERS_WAIT}": Noise(15.0, 0.1, margin=20.0),
    # Machines boot, and containers that start too early wait for 10, 20 or 40 s.
    rf": whole again|-off: |\(RTO\)|: {ALL_ROUNDS}": Noise(5.0, 0.25, margin=20.0),
    # One probe a second: chance decides how many fail in a row.
    r": (page/\w+|public/patient) away": Noise(3.0, 0.15, margin=8.0),
    # A page meets the lost part or not, and counts as failed after 10 s.
    rf": {SLOWEST_PAGE}": Noise(3.0, 0.15, margin=8.0),
}


def get_noise(name: str) -> Noise:
    """The noise of a figure such as `worker-power: whole again, s`."""
    unit = name.rpartition(", ")[2]
    wider = (noise for pattern, noise in WIDER.items() if unit == SECONDS and re.search(pattern, name))
    return next(wider, NOISE.get(unit, UNKNOWN_NOISE))


def estimate_time_error(median: float, p95: float, requests: int) -> float:
    """What a limited number of requests adds to the deviation of their percentiles, as a share of these.

    Response times are about lognormal. Their spread is averaged with a usual one, which has the weight of ten requests.
    The error is skewed, so four times the result reach as far as five standard errors of the p95's logarithm.
    """
    spread = min(math.log(p95 / median) / 1.645, LOG_SPREAD_MAX)
    spread = math.sqrt((requests * spread**2 + 10 * LOG_SPREAD_USUAL**2) / (requests + 10))
    return math.expm1(5 * 2.1 * spread / math.sqrt(requests + 3)) / 4


def estimate_failed_error(requests: int) -> float:
    """The same for their failed share, in percent: the binomial error at 0.6 %, and one failure is never a trend."""
    return math.hypot(8 / math.sqrt(requests), 40 / requests) if requests else 0.0
