"""The steady state of a trial: whether its queue grew although it met the objective, and its machines' load."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from hdrh.histogram import HdrHistogram

from environments.model import Machine, Objective
from environments.target import Target
from load.results.machine_load import MachineLoad
from load.results.objective import compute_percentiles_ms, explain_miss
from load.results.record import AnyLine, Sample, Second, histogram

GROWTH_FACTOR, GROWTH_SHARE = 1.5, 0.25  # a queue grows if latency rises so many times, and by this share of the limit
RISING_SHARE = 0.25  # of a trial, in which its load may still rise
REQUESTS_MIN = 20  # in each third; fewer have no 95th percentile


@dataclass(frozen=True)
class Third:
    """The requests that were scheduled in one third of a trial."""

    requests: int
    median_ms: float
    p95_ms: float


def split_in_thirds(lines: Sequence[AnyLine], arrivals_s: float) -> list[Third]:
    """The thirds of the time in which visitors arrived."""
    parts = [histogram() for _ in range(3)]
    for line in lines:
        if isinstance(line, Second) and line.at_s < arrivals_s:
            parts[int(3 * line.at_s / arrivals_s)].add(HdrHistogram.decode(line.latencies))
    return [Third(part.get_total_count(), *compute_percentiles_ms(part, (50.0, 95.0))) for part in parts]


def explain_unsteady(thirds: Sequence[Third], objective: Objective) -> str:
    """How a trial was getting worse, or an empty string."""
    first, middle, last = thirds
    if min(third.requests for third in thirds) < REQUESTS_MIN:
        return ""
    grown_ms = max(GROWTH_FACTOR * first.median_ms, first.median_ms + GROWTH_SHARE * objective.p95_ms)
    if first.median_ms < middle.median_ms < last.median_ms > grown_ms:
        return f"a queue grows: the median rose from {first.median_ms:.0f} to {last.median_ms:.0f} ms"
    reason = explain_miss(0, last.p95_ms, objective)
    return reason and f"in the last third, {reason}"


def select_steady_samples(lines: Sequence[AnyLine], arrivals_s: float) -> list[Sample]:
    """The samples from the time of full load: after the first visits, and before the arrivals end."""
    samples = [line for line in lines if isinstance(line, Sample)]
    return [one for one in samples if RISING_SHARE * arrivals_s <= one.at_s - one.window_s and one.at_s <= arrivals_s]


def summarize_machine_load(samples: Sequence[Sample], environment: Target) -> tuple[MachineLoad, ...]:
    """CPU use of every sampled machine, the busiest first."""
    by_machine: dict[str, list[Sample]] = {}
    for sample in samples:
        by_machine.setdefault(sample.machine, []).append(sample)
    rows = [_average_load(one, by_machine[one.name]) for one in environment.machines if one.name in by_machine]
    return tuple(sorted(rows, key=lambda row: -row.cpu))


def _average_load(machine: Machine, samples: Sequence[Sample]) -> MachineLoad:
    cpu = sum(sample.cpu for sample in samples) / len(samples)
    load = MachineLoad(machine.name, str(machine.role), cpu, cores=samples[-1].processors or machine.cores)
    counts = [(serves, count) for sample in samples for serves, count in sample.busy.items()]
    if not counts:
        return load
    at_work = [count for _, count in counts]
    return replace(load, serves=counts[0][0], at_work=sum(at_work) / len(at_work), at_work_max=max(at_work))
