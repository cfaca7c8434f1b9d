"""The summary of a load test: whether it is valid, and whether it met the objective."""

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate, compress

from hdrh.histogram import HdrHistogram

from environments.sections.load import Objective
from load.brake import explain_throttling
from load.results.record import (
    INVALID_SHARE,
    PLACE_ORDER,
    VISIT,
    AnyLine,
    End,
    RecordHeader,
    RequestTotals,
    Second,
    histogram,
)

PERCENTILES = (50.0, 90.0, 95.0, 99.0, 99.9)
DECIMALS_MAX = 6
HOUR_S = 3600


def compute_percentiles_ms(latencies: HdrHistogram, percentiles: Sequence[float]) -> list[float]:
    """The percentiles (0 to 100) of a histogram in milliseconds; 0 if it is empty.

    Same results as the library's `get_value_at_percentile`, which walks through all counts for each percentile.
    A report needs tens of thousands.
    """
    if not latencies.get_total_count():
        return [0.0] * len(percentiles)
    first, last = map(latencies._counts_index_for, (latencies.get_min_value(), latencies.get_max_value()))
    totals = list(accumulate(latencies.counts[first : last + 1]))
    targets = map(latencies.get_target_count_at_percentile, percentiles)
    values_us = [latencies.get_value_from_index(first + bisect_left(totals, target)) for target in targets]
    return [
        (latencies.get_highest_equivalent_value(value_us) if percentile else value_us) / 1000
        for percentile, value_us in zip(percentiles, values_us, strict=True)
    ]


def _compute_mean_us(latencies: HdrHistogram) -> float:
    """Same result as the library's `get_mean_value`, which needs a tenth of a second for the empty counts."""
    counted = compress(enumerate(counts := latencies.counts[:]), counts)
    total = sum(count * latencies._hdr_median_equiv_value(latencies.get_value_from_index(at)) for at, count in counted)
    return float(total) / max(1, int(latencies.get_total_count()))


@dataclass(frozen=True)
class KindSummary:
    """The requests with one name. For VISIT, `requests` is the number of visitors, and there is no latency."""

    requests: int
    failed: int
    p95_ms: float


@dataclass(frozen=True)
class LoadSummary:
    """A load test in figures: milliseconds from the scheduled start, requests per second, shares.

    `arrivals_s` is how long visitors arrived, `duration_s` when the last request was scheduled or served, and
    `waited_s` the sum of all latencies. `unfinished` counts the visits that the end of the run cut short. `stored`
    counts the responses that a page cache had stored; None without a cache. `served` counts the successful responses
    that arrived while visitors did; None in records of earlier versions. `failure` is that of the record's end.
    `orders` counts those that the shop has confirmed; None if no visit orders.
    """

    requests: int
    failed: int
    visitors: int
    visitors_lost: int
    visitors_late: int
    duration_s: float
    arrivals_s: float
    waited_s: float
    percentiles_ms: Mapping[float, float]
    mean_ms: float
    max_ms: float
    errors: Mapping[str, int]
    lost: Mapping[str, int]
    incomplete: str
    unfinished: int = 0
    stored: int | None = None
    served: int | None = None
    kinds: Mapping[str, KindSummary] = field(default_factory=dict)
    failure: str = ""
    orders: int | None = None

    @property
    def orders_per_hour(self) -> float | None:
        """The confirmed orders of an hour of such arrivals; None if no visit orders."""
        return None if self.orders is None else HOUR_S * self.orders / self.arrivals_s if self.arrivals_s else 0.0

    @property
    def hit_ratio(self) -> float | None:
        """The share of requests that got a stored response; None without a page cache."""
        return None if self.stored is None else min(1.0, self.stored / max(1, self.requests))

    @property
    def rate(self) -> float:
        """Requests per second, including those that failed or were never sent."""
        return self.requests / self.duration_s if self.duration_s else 0.0

    @property
    def throughput(self) -> float:
        """Successful responses per second during the arrivals."""
        if not self.arrivals_s:
            return 0.0
        if self.served is None:
            return (self.requests - self.failed) / self.arrivals_s
        return self.served / math.ceil(self.arrivals_s)

    @property
    def under_way(self) -> float:
        """Mean number of requests in progress, failed ones included (Little's law)."""
        return self.waited_s / self.arrivals_s if self.arrivals_s else 0.0

    @property
    def failed_share(self) -> float:
        """The share of requests that failed."""
        return self.failed / self.requests if self.requests else 0.0

    @property
    def slowest_kind(self) -> tuple[str, float]:
        """The name of the requests with the highest p95, and that p95; an empty name without requests."""
        p95s_ms = ((name, kind.p95_ms) for name, kind in self.kinds.items() if name != VISIT)
        return max(p95s_ms, key=lambda pair: pair[1], default=("", 0.0))

    @property
    def exceeds_generator(self) -> bool:
        """Whether too many visitors were late or not sent."""
        return self.visitors_lost + self.visitors_late > INVALID_SHARE * self.visitors

    @property
    def invalid_reason(self) -> str:
        """Why the run says nothing about the site, or an empty string."""
        if throttling := explain_throttling(self.errors):
            return throttling
        if self.incomplete:
            return f"the run is incomplete: {self.incomplete}"
        if self.exceeds_generator:
            reasons = (
                f" ({', '.join(f'{kind} {count}' for kind, count in sorted(self.lost.items()))})" if self.lost else ""
            )
            return (
                f"the generator could not send {self.visitors_lost} visitors{reasons} and sent {self.visitors_late} "
                f"too late, more than {INVALID_SHARE:.0%} of {self.visitors} visitors; use more workers"
            )
        return "" if self.requests else "nothing was sent"

    def misses(self, objective: Objective) -> str:
        """How the run misses the objective, or an empty string. Each kind of request must meet it by itself."""
        if reason := self.failure or explain_miss(self.failed_share, self.percentiles_ms[95.0], objective):
            return reason
        for name, kind in self.kinds.items():
            if reason := explain_miss(kind.failed / max(1, kind.requests), kind.p95_ms, objective):
                return f"{name}: {reason}"
        return ""


def explain_miss(failed_share: float, p95_ms: float, objective: Objective) -> str:
    """How these figures miss the objective, or an empty string."""
    if failed_share > objective.failed_max:
        failed, limit = _format_excess(100 * failed_share, 100 * objective.failed_max, decimals=1)
        return f"{failed}% of requests failed, limit {limit}%"
    if p95_ms > objective.p95_ms:
        p95, limit = _format_excess(p95_ms, objective.p95_ms, decimals=0)
        return f"p95 is {p95} ms, limit {limit} ms"
    return ""


def _format_excess(value: float, limit: float, *, decimals: int) -> tuple[str, str]:
    """Both numbers, with more decimals if rounding would change the limit or hide that the value exceeds it."""
    while decimals < DECIMALS_MAX and not (
        math.isclose(round(limit, decimals), limit) and round(value, decimals) > round(limit, decimals)
    ):
        decimals += 1
    return f"{value:.{decimals}f}", f"{limit:.{decimals}f}"


def summarize_record(lines: Sequence[AnyLine]) -> LoadSummary:
    """Summarize a record over all requests. Histograms are added; percentiles are never averaged."""
    requests = [line for line in lines if isinstance(line, RequestTotals)]
    seconds = [line for line in lines if isinstance(line, Second)]
    ends = [line for line in lines if isinstance(line, End)]
    headers = [line for line in lines if isinstance(line, RecordHeader)]
    planned_s = sum(segment_s for header in headers for segment_s, _, _ in header.segments)
    duration_s = float(max((second.at_s + 1 for second in seconds), default=0))
    incomplete = ends[-1].incomplete if ends else "its record has no end"
    merged, waited_us = histogram(), 0.0
    errors: Counter[str] = Counter()
    visitors, kinds = sum(second.visitors for second in seconds), {}
    for request in requests:
        latencies = HdrHistogram.decode(request.latencies)
        merged.add(latencies)
        count, failed = latencies.get_total_count(), sum(request.errors.values())
        if request.name == VISIT:
            kinds[VISIT] = KindSummary(max(visitors, count), failed, 0.0)
        else:
            kinds[request.name] = KindSummary(count, failed, *compute_percentiles_ms(latencies, [95.0]))
            waited_us += count * _compute_mean_us(latencies)
        errors.update(request.errors)
    count, failure = merged.get_total_count(), ends[-1].failure if ends else ""
    arrivals_s = min(planned_s, duration_s) if incomplete or failure else planned_s
    served = [second.served for second in seconds if second.at_s < arrivals_s and second.served is not None]
    placed = kinds.get(PLACE_ORDER, KindSummary(0, 0, 0.0))
    return LoadSummary(
        requests=count,
        failed=errors.total(),
        visitors=visitors,
        visitors_lost=sum(second.undelivered for second in seconds),
        visitors_late=sum(second.late for second in seconds),
        duration_s=duration_s,
        arrivals_s=arrivals_s,
        waited_s=waited_us / 1e6,
        percentiles_ms=dict(zip(PERCENTILES, compute_percentiles_ms(merged, PERCENTILES), strict=True)),
        mean_ms=_compute_mean_us(merged) / 1000,
        max_ms=merged.get_max_value() / 1000 if count else 0.0,
        errors=dict(errors),
        lost=dict(ends[-1].lost) if ends else {},
        incomplete=incomplete,
        unfinished=ends[-1].unfinished if ends else 0,
        stored=ends[-1].stored if ends else None,
        served=sum(served) if served else None,
        kinds=kinds,
        failure=failure,
        orders=placed.requests - placed.failed if any(header.order_share for header in headers) else None,
    )
