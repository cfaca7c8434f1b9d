"""The saturation point, and how many machines a multiple of the traffic needs."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from load.capacity import usl
from load.capacity.demand import fit_demand
from load.capacity.result import NO_FAULT, CapacitySearch

SIZES = (1, 2, 5, 10)  # multiples of today's traffic


@dataclass(frozen=True)
class SaturationPoint:
    """The saturation point: requests in progress, successful requests per second, and how it was determined."""

    at_once: float
    rate: float
    why: str


@dataclass(frozen=True)
class TrafficSize:
    """A multiple of the traffic, in arrivals per second, and how many copies of the bottleneck it needs.

    `linear` assumes that copies never wait for each other, so it is a lower bound. `machines` has the number of each
    role, by CPU time; it is empty unless CPU is the limit. `by_law`, `at_worst` and `fitted` are empty, and stay for
    programs that read them.
    """

    times: int
    rate: float
    linear: int
    by_law: int | None
    at_worst: int | None
    fitted: bool
    machines: Mapping[str, int] = field(default_factory=dict)


def fit_law(search: CapacitySearch) -> usl.ScalabilityLaw | None:
    """The scalability law that fits a search's trials; None if they do not determine one."""
    return usl.fit([(trial.at_once, trial.requests_rate) for trial in search.trials])


def find_saturation_point(search: CapacitySearch, law: usl.ScalabilityLaw | None) -> SaturationPoint | None:
    """The law's maximum if trials went that far, else the highest rate that met the objective.

    None if no rate met the objective, or if none missed it.
    """
    counts = [trial.at_once for trial in search.trials]
    if law and counts and law.peak_at <= max(counts):
        return SaturationPoint(
            law.peak_at, law.throughput(law.peak_at), "more concurrent requests lower the throughput, by the law"
        )
    highest = search.held.rate if search.held else search.capacity.highest_passing_rate
    passed = [trial for trial in search.trials if trial.rate == highest and not trial.misses]
    if not passed or math.isinf(search.capacity.lowest_failing_rate):
        return None
    rate = sum(trial.requests_rate for trial in passed) / len(passed)
    at_once = sum(trial.at_once for trial in passed) / len(passed)
    return SaturationPoint(at_once, rate, "higher rates miss the objective")


def estimate_sizes(searches: Sequence[CapacitySearch]) -> list[TrafficSize]:
    """The sizes for multiples of today's traffic, based on the lowest capacity of all complete searches.

    With a page cache, only those of the owner's mix count.
    """
    usual = [search for search in searches if search.whole and search.is_usual_traffic]
    if not (rate := min((search.capacity.highest_passing_rate for search in usual), default=0.0)):
        return []
    demand = next((fit_demand(search) for search in usual if search.condition == NO_FAULT), None)
    return [
        TrafficSize(
            times, rate * times, times, None, None, False, demand.count_machines(rate * times) if demand else {}
        )
        for times in SIZES
    ]
