"""Find outages in a record: when all requests to a service failed, when only some, and with what accuracy.

A healthy service completes a response about once per interval. So a full outage is a gap between two completions,
whatever its cause: refused connections, lost packets or late responses. Late probes and long timeouts do not change its
ends.
"""

import re
import statistics
from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import zip_longest

from chaos.record.history import NOT_MOUNTED, Aborted, Event, History, ProbeResult, WriteResult
from results.names import name_service

# Failures between successes belong to one partial outage if they are closer together than this.
FAILURE_GAP_S = 2.0
# In a partial outage, several consecutive probes may fail by chance. This many in a row make a full outage.
CONSECUTIVE_FAILURES = 10
# If probes were sent late by more than this share of a gap, the gap may be their own fault.
LATE_SHARE = 0.5


class NothingMeasured(Exception):
    """There are too few probes of a service to find its outages; the message says what is missing."""


@dataclass(frozen=True)
class Baseline:
    """The baseline of a service: its normal behaviour before the first fault, in seconds."""

    interval_s: float
    latency_median_s: float
    latency_max_s: float

    @property
    def gap_max_s(self) -> float:
        """The longest time without a completion that is no outage."""
        return 2 * self.interval_s + self.latency_max_s - self.latency_median_s

    def fit(self, *probes: ProbeResult) -> "Baseline":
        """The baseline with the longest interval that these probes had."""
        interval_s = max((probe.interval_s for probe in probes), default=0.0) or self.interval_s
        return self if interval_s == self.interval_s else replace(self, interval_s=interval_s)


@dataclass(frozen=True)
class Outage:
    """A time in which all requests to a service failed (`total`), or some; its length is known to within `error_s`.

    `requests` and `failed` count its probes. `probes_late`: they were sent late, so their computer may be the reason.
    """

    service: str
    began_s: float
    ended_s: float | None
    error_s: float
    total: bool
    requests: int
    failed: int
    errors: tuple[tuple[str, int], ...]
    probes_late: bool = False

    def end_s(self, until_s: float) -> float:
        """When it ended; `until_s` if it never did."""
        return until_s if self.ended_s is None else self.ended_s

    def length_s(self, until_s: float) -> float:
        """How long it lasted; up to `until_s` if it never ended."""
        return self.end_s(until_s) - self.began_s


def measure_baseline(
    service: str, probes: Sequence[ProbeResult], steady: tuple[float, float], interval_s: float
) -> Baseline:
    """Measure the baseline in the steady phase; raises NothingMeasured if the service was not steady."""
    # Without requests that were pending at the end of the phase: the fault may have hit them.
    began_s, ended_s = steady
    within = [probe for probe in probes if began_s <= probe.intended_s and probe.ended_s < ended_s]
    failed = [probe for probe in within if not probe.ok]
    if failed:
        raise NothingMeasured(f"{name_service(service)}: failed before the first fault: {failed[0].error}")
    latencies = [probe.ended_s - probe.intended_s for probe in within] or [0.0]
    median_s = statistics.median(latencies)
    # A writer waits for each response, so it is no faster than the responses.
    baseline = Baseline(
        max(interval_s, median_s) if _waits_for_responses(service) else interval_s, median_s, max(latencies)
    ).fit(*within)
    if len(within) < 0.5 * (ended_s - began_s) / baseline.interval_s or len(within) < 2:
        raise NothingMeasured(f"{name_service(service)}: too few probes before the first fault ({len(within)})")
    down_s = ended_s - max(probe.ended_s for probe in within)
    if down_s > baseline.gap_max_s:
        raise NothingMeasured(f"{name_service(service)}: unavailable for {down_s:.1f} s before the first fault")
    return baseline


def find_outages(service: str, probes: Iterable[ProbeResult], baseline: Baseline, until_s: float) -> list[Outage]:
    """All outages of a service in order; `until_s` is when the last probe was sent.

    A full outage that is shorter than `CONSECUTIVE_FAILURES` intervals and next to other failures becomes part of a
    partial one.
    """
    ordered_probes = sorted(probes, key=lambda probe: probe.intended_s)
    gaps = list(_find_full_outages(service, ordered_probes, baseline, until_s))
    outages = [gap for gap in gaps if gap.length_s(until_s) >= CONSECUTIVE_FAILURES * gap.error_s]
    short_gaps = [gap for gap in gaps if gap not in outages]
    failed = [
        probe
        for probe in ordered_probes
        if not probe.ok and not any(_is_in_gap(gap, probe, baseline) for gap in outages)
    ]
    for episode in group_failures(failed, FAILURE_GAP_S):
        matching_gap = next((gap for gap in short_gaps if _contains_failures(gap, episode, baseline)), None)
        if matching_gap is None:
            outages.append(_build_partial_outage(service, ordered_probes, episode, baseline.fit(*episode)))
        elif matching_gap not in outages:  # with long timeouts, one gap may contain several episodes
            outages.append(matching_gap)
    # Gaps without failures: all responses came, but late.
    outages += [gap for gap in short_gaps if not any(_is_in_gap(gap, probe, baseline) for probe in failed)]
    return sorted(outages, key=lambda outage: outage.began_s)


def _find_full_outages(
    service: str, probes: Sequence[ProbeResult], usual: Baseline, until_s: float
) -> Iterable[Outage]:
    served = sorted((probe for probe in probes if probe.ok), key=lambda probe: probe.ended_s)
    sent_s = [probe.intended_s for probe in probes]
    # Most pairs are closer together than any gap, so the loop skips them early.
    kinds = {probe.interval_s: probe for probe in served}.values()
    near_s = min((usual.fit(probe).gap_max_s for probe in kinds), default=0.0)
    for before, after in zip_longest(served, served[1:]):
        if after and after.ended_s - before.ended_s <= near_s:
            continue
        baseline = usual.fit(before, after or probes[-1])
        # A completion after the record follows the last one, so that an outage that never ends is a gap as well.
        before_s, after_s = before.ended_s, after.ended_s if after else until_s + baseline.gap_max_s
        if after_s - before_s <= baseline.gap_max_s or (after_s > until_s and until_s - before_s <= baseline.gap_max_s):
            continue
        # The outage started and ended between two probes; on average, half an interval from each.
        began_s = before_s + baseline.interval_s / 2
        # A late response to one of the last probes ends an outage, too.
        last_s = max(began_s, after_s - baseline.interval_s / 2 - baseline.latency_median_s)
        ended_s = None if after_s > served[-1].ended_s else last_s
        gap = Outage(service, began_s, ended_s, baseline.interval_s, total=True, requests=0, failed=0, errors=())
        slack_s = baseline.interval_s + baseline.latency_max_s
        near = probes[bisect_left(sent_s, before_s - slack_s) : bisect_right(sent_s, after_s + 2 * slack_s)]
        succeeded = [p for p in near if p.ok and before_s <= p.intended_s < after_s - baseline.latency_median_s]
        failed = [p for p in near if not p.ok and _is_in_gap(gap, p, baseline)]
        yield replace(
            gap,
            requests=len(succeeded) + len(failed),
            failed=len(failed),
            errors=_count_errors(failed),
            probes_late=any(
                p.started_s - p.intended_s > LATE_SHARE * (after_s - before_s) for p in [*succeeded, *failed]
            ),
        )


def _is_in_gap(gap: Outage, probe: ProbeResult, baseline: Baseline) -> bool:
    """Whether a probe was sent in that gap, or so shortly before that it may have been pending when the gap started."""
    slack_s = gap.error_s + baseline.latency_max_s
    return gap.began_s - slack_s <= probe.intended_s and (
        gap.ended_s is None or probe.intended_s <= gap.ended_s + gap.error_s
    )


def _contains_failures(gap: Outage, episode: Sequence[ProbeResult], baseline: Baseline) -> bool:
    """Whether a short gap contains all of these failures: sent in it, and finished in it.

    If others succeed while these are still pending, the outage is partial. A single success does not count: it may be
    the one that ends the gap.
    """
    sent_in_gap = all(_is_in_gap(gap, probe, baseline) for probe in episode)
    finished_in_gap = gap.ended_s is None or all(probe.ended_s <= gap.ended_s + gap.error_s for probe in episode)
    return sent_in_gap and (finished_in_gap or gap.requests - gap.failed <= 1)


def group_failures(failed: Sequence[ProbeResult], gap_s: float) -> list[list[ProbeResult]]:
    """Failures that are closer together than `gap_s`, in groups."""
    episodes: list[list[ProbeResult]] = []
    for probe in failed:
        if episodes and probe.intended_s - episodes[-1][-1].intended_s <= gap_s:
            episodes[-1].append(probe)
        else:
            episodes.append([probe])
    return episodes


def _build_partial_outage(
    service: str, probes: Sequence[ProbeResult], episode: Sequence[ProbeResult], baseline: Baseline
) -> Outage:
    began_s, last_s = episode[0].intended_s, episode[-1].intended_s
    sent = [probe for probe in probes if began_s <= probe.intended_s <= last_s]
    return Outage(
        service,
        began_s - baseline.interval_s / 2,
        last_s + baseline.interval_s / 2,
        baseline.interval_s,
        total=False,
        requests=len(sent),
        failed=len(episode),
        errors=_count_errors(episode),
    )


def name_error(probe: ProbeResult) -> str:
    """The kind of a failure: its HTTP status, what was wrong with the page, or the type of the error."""
    kind, _, message = probe.error.partition(": ")
    if status := re.search(r"\bHTTP \d{3}\b", message):
        return status[0]
    return message.partition(" at /")[0] if probe.status or message == NOT_MOUNTED else kind


def _count_errors(probes: Iterable[ProbeResult]) -> tuple[tuple[str, int], ...]:
    return tuple(Counter(name_error(probe) for probe in probes if not probe.ok).most_common())


def group_by_service(events: Iterable[Event], services: Container[str]) -> dict[str, list[ProbeResult]]:
    """The probes of each of these `services`, in the order of sending; writes count as those of `write/…`."""
    probes_by_service: dict[str, list[ProbeResult]] = {}
    for event in events:
        probe = event.as_probe if isinstance(event, WriteResult) else event
        if isinstance(probe, ProbeResult) and probe.service in services:  # the record may have others
            probes_by_service.setdefault(probe.service, []).append(probe)
    return {
        service: sorted(probes, key=lambda probe: probe.intended_s) for service, probes in probes_by_service.items()
    }


def explain_unsteady(events: Iterable[Event], steady: tuple[float, float], intervals_s: Mapping[str, float]) -> str:
    """Why no baseline can be measured in this phase; empty if it can for every service."""
    probes = group_by_service(events, intervals_s)
    try:
        for service, interval_s in intervals_s.items():
            measure_baseline(service, probes.get(service, ()), steady, interval_s)
    except NothingMeasured as error:
        return str(error)
    return ""


def find_all_outages(
    history: History, reading: Mapping[str, Sequence[ProbeResult]] | None = None
) -> tuple[dict[str, list[Outage]], dict[str, str]]:
    """The outages of each service, and why those of others cannot be measured; `reading` replaces the probes."""
    steady, header = history.phase("steady"), history.header
    stop_reason = "".join(f"; the drill stopped early: {one.reason}" for one in history.select(Aborted))
    outages: dict[str, list[Outage]] = {}
    unmeasured: dict[str, str] = {}
    for service, probes in (reading or group_by_service(history.events, header.intervals_s)).items():
        try:
            if steady is None:
                raise NothingMeasured(f"{name_service(service)}: no steady phase, so no baseline")
            baseline = measure_baseline(service, probes, steady, header.intervals_s[service])
        except NothingMeasured as error:
            unmeasured[service] = f"{error}{stop_reason}"
            continue
        # A writer's last write lasts until its response; other probes go on without it.
        until_s = max(probe.ended_s if _waits_for_responses(service) else probe.intended_s for probe in probes)
        outages[service] = find_outages(service, probes, baseline, until_s)
    return outages, unmeasured


def _waits_for_responses(service: str) -> bool:
    """Whether a service is probed by a writer, which waits for each response; other probes do not wait."""
    return service.startswith("write/")
