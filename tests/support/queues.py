"""Sites whose capacity is known: queues in virtual time. `python -m tests.support.queues [SEEDS]` searches each kind.

A site's truth is the highest rate that meets the objective for 20 minutes, in most of five runs on a warm site.
"""

import heapq
import math
import random
import statistics
import sys
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from environments.model import Objective
from load.brake import compute_hopeless_percentile
from load.capacity.search import DECISIVE, Phase, RateSearch, Schedule, Trial
from load.capacity.steadiness import Third, explain_unsteady
from load.results.objective import explain_miss
from load.workers.arrivals import Shape, build_segments, compute_arrivals

OBJECTIVE = Objective(p95_ms=1000)
WORKERS, PAGE_S, TIMEOUT_S, BETWEEN_TRIALS_S, TRUTH_S = 4, 0.1, 10.0, 5.0, 1200
TOO_HIGH, TOO_HIGH_SHARE_MAX, MEAN_BIAS_MIN = 0.05, 0.1, -0.15


def is_hopeless(requests: list, now_s: float, duration_s: float) -> bool:
    if not any(1000 * latency_s > OBJECTIVE.p95_ms for *_, latency_s in requests[-200:]):
        return False
    ended = np.array(requests)
    ended = ended[ended[:, 1] + ended[:, 2] <= now_s]
    for page in (ended[ended[:, 0] == number, 2] for number in (0, 1)):
        percentile = compute_hopeless_percentile(len(page), now_s, duration_s)
        if percentile and 1000 * np.percentile(page, percentile) > OBJECTIVE.p95_ms:
            return True
    return False


class Steady:
    """Four workers serve one queue, in 100 ms a page. Times count from the first trial."""

    def __init__(self, seed: int, now_s: float = 0.0) -> None:
        self.rng, self.now_s = random.Random(seed), now_s

    def serve(self, at_s: float, waited_s: float) -> float:
        """Seconds of work for a request that has waited so long."""
        return PAGE_S

    def load(self, rate: float, duration_s: float, think_s: float | None = None, *, may_stop: bool = False) -> list:
        """Each request's page, start and latency. With `think_s`, visitors open a second page after a pause.

        With `may_stop`, the load ends when it is hopeless, and sets `has_stopped`.
        """
        arrivals = compute_arrivals(build_segments(Shape.CONSTANT, rate, duration_s), self.rng.getrandbits(32))
        due, free, requests = [(at_s, 0) for at_s in arrivals], [0.0] * WORKERS, []
        self.has_stopped, checked_s = False, 0
        while due:
            at_s, page = heapq.heappop(due)
            if may_stop and at_s >= checked_s + 2 and is_hopeless(requests, checked_s := at_s, duration_s):
                self.has_stopped, duration_s = True, at_s
                break
            began_s = max(at_s, free[0])
            heapq.heapreplace(free, ended_s := began_s + self.serve(self.now_s + at_s, began_s - at_s))
            requests.append((page, at_s, ended_s - at_s))
            if think_s and not page and ended_s - at_s < TIMEOUT_S:
                next_s = ended_s + self.rng.expovariate(1 / think_s)
                if next_s < duration_s + 15:
                    heapq.heappush(due, (next_s, 1))
        self.now_s += max(duration_s, *free) + BETWEEN_TRIALS_S
        return requests


class Noisy(Steady):
    """Its speed changes every ten seconds, with a deviation of 15 %."""

    until_s = factor = 0.0

    def serve(self, at_s, waited_s):
        if at_s >= self.until_s:
            self.until_s, self.factor = at_s + 10, self.rng.lognormvariate(0, 0.15)
        return PAGE_S * self.factor


class Bimodal(Steady):
    """One page in ten takes eleven times as long as the others."""

    def serve(self, at_s, waited_s):
        return 0.55 if self.rng.random() < 0.1 else 0.05


class SlowAfterOverload(Steady):
    """After a wait of two seconds, pages take half as long again for a minute."""

    until_s = 0.0

    def serve(self, at_s, waited_s):
        if waited_s > 2:
            self.until_s = at_s + waited_s + 60
        return PAGE_S * (1.5 if at_s < self.until_s else 1)


class Reserve(Steady):
    """It serves 40 a second on credit, and 30 without. The credit lasts for a minute of full load."""

    credit, last_s = 600.0, 0.0

    def serve(self, at_s, waited_s):
        now_s = max(self.last_s, at_s + waited_s)
        self.credit, self.last_s = max(0.0, min(600.0, self.credit + 30 * (now_s - self.last_s)) - 1), now_s
        return PAGE_S if self.credit else WORKERS / 30


class Cold(Steady):
    """Its first minute is twelve times as slow."""

    def serve(self, at_s, waited_s):
        return 1.2 if at_s < 60 else PAGE_S


@dataclass(frozen=True)
class Kind:
    """A site, its visitors' pause, and the --duration of its search."""

    site: Callable[..., Steady]
    think_s: float | None = None
    step_s: float = 20.0


KINDS = {
    "steady": Kind(Steady),
    "noisy": Kind(Noisy),
    "bimodal": Kind(Bimodal),
    "slow after overload": Kind(SlowAfterOverload),
    "reserve runs out": Kind(Reserve),
    "slow first minute": Kind(Cold),
    **{f"two pages, trials of {step_s} s": Kind(Steady, 2, step_s) for step_s in (20, 8, 5)},
    "two pages, pauses of 30 s": Kind(Steady, 30),
}


def explain_misses(requests: np.ndarray) -> str:
    pages = [requests[requests[:, 0] == page, 2] for page in set(requests[:, 0])]
    reasons = (explain_miss(np.mean(page > TIMEOUT_S), 1000 * np.percentile(page, 95), OBJECTIVE) for page in pages)
    return next(filter(None, reasons), "")


def find_truth(kind: Kind) -> float:
    def holds(rate: float, seed: int) -> bool:
        return not explain_misses(np.array(kind.site(seed, now_s=600).load(rate, TRUTH_S, kind.think_s)))

    low, high = 10.0, 45.0
    while high / low > 1.01:
        rate = math.sqrt(low * high)
        low, high = (rate, high) if sum(holds(rate, -seed) for seed in range(1, 6)) >= 3 else (low, rate)
    return low


def search(kind: Kind, seed: int) -> tuple[float, float]:
    """The capacity that the search finds, and the seconds that it takes."""
    site, schedule = kind.site(seed), Schedule.choose(kind.step_s, None, kind.think_s or 0)

    def measure(rate: float, phase: Phase) -> Trial:
        duration_s = schedule.get_duration_s(phase)
        requests = np.array(site.load(rate, duration_s, kind.think_s, may_stop=phase in DECISIVE))
        if site.has_stopped:
            return Trial(rate, "hopeless", phase)
        parts = [1000 * requests[requests[:, 1] * 3 // duration_s == third, 2] for third in range(3)]
        thirds = [Third(len(part), *np.percentile(part if len(part) else [0], (50, 95))) for part in parts]
        misses, p95_ms = (
            explain_misses(requests) or explain_unsteady(thirds, OBJECTIVE),
            1000 * np.percentile(requests[:, 2], 95),
        )
        return Trial(rate, misses, phase, 1000 * requests[:, 2].mean(), p95_ms / OBJECTIVE.p95_ms)

    first = 4 * 2 ** site.rng.random()  # so that no result depends on which rates the search happens to try
    return RateSearch(measure).run(first).highest_passing_rate, site.now_s


def main() -> int:
    seeds, is_good = range(int(sys.argv[1]) if sys.argv[1:] else 100), True
    sys.stdout.write("| site | truth | mean bias | over 5 % too high | minutes |\n|---|---|---|---|---|\n")
    for name, kind in KINDS.items():
        truth, (rates, seconds) = find_truth(kind), zip(*(search(kind, seed) for seed in seeds), strict=True)
        bias, too_high = statistics.mean(rates) / truth - 1, sum(rate > (1 + TOO_HIGH) * truth for rate in rates)
        is_good &= bias >= MEAN_BIAS_MIN and too_high <= TOO_HIGH_SHARE_MAX * len(seeds)
        figures = f"{truth:.1f} | {bias:+.0%} | {too_high} of {len(seeds)} | {statistics.mean(seconds) / 60:.0f}"
        sys.stdout.write(f"| {name} | {figures} |\n")
        sys.stdout.flush()
    return 0 if is_good else 1


if __name__ == "__main__":
    sys.exit(main())
