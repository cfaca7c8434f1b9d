"""Whether every kind of request succeeds again in its usual time when the target is healthy, and goes on so."""

import math
import statistics
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from chaos.evaluation.outages import group_by_service, group_failures
from chaos.record.history import Event, History, Phase, ProbeResult
from common.page_cache import GRACE_S, LIFETIME_S
from common.verdict import Finding, Verdict
from results.names import WATCHED, name_service
from results.tolerances import QUIET_MAX_S, RELAPSES, RESPONSE_MAX_S, SLOWER_FACTOR, STEADY_S

INTERVAL_MAX_S = 2.5  # two requests with this interval fit into STEADY_S
REPLICA = "pod/"  # prefix of the services that probe the replica on one worker
FILES_OF_A_REPLICA = ("nfs/read", "nfs/write")  # probed in the volume of one replica


class Relapses(NamedTuple):
    """The times that a service has failed anew after a repair. It has recovered if it works until `quiet_until_s`."""

    number: int
    last_began_s: float
    quiet_until_s: float


def compute_stretch(interval_s: float) -> float:
    """The factor by which a service with rare requests must work longer than STEADY_S to count as steady."""
    return max(1.0, interval_s / INTERVAL_MAX_S)


def find_relapses(probes: Iterable[ProbeResult], repaired_s: float) -> Relapses | None:
    """None if they are too few for a pattern. `probes` are in the order of sending; single failures do not count."""
    episodes = group_failures([probe for probe in probes if not probe.ok], STEADY_S)
    relapses = [episode for episode in episodes if len(episode) > 1 and episode[0].intended_s > repaired_s]
    if len(relapses) < RELAPSES:
        return None
    pause_s = max(later[0].intended_s - one[-1].intended_s for one, later in pairwise(relapses[-RELAPSES:]))
    last = relapses[-1]
    return Relapses(len(relapses), last[0].intended_s, last[-1].intended_s + min(2 * pause_s, QUIET_MAX_S))


def list_unrecovered(
    events: Iterable[Event],
    services: Collection[str],
    since_s: float,
    slow_s: Mapping[str, float] | None = None,
    repaired_s: float = math.inf,
) -> list[str]:
    """The services that, from `since_s` on, have failed a request, served none, only old pages, or slowly.

    So are those that may still relapse. `slow_s` is from `compute_slow_s`. A drill waits for more than the judge
    demands, who may count one request less.
    """
    probes = group_by_service(events, services)

    def works(service: str) -> bool:
        if (relapses := find_relapses(probes.get(service, ()), repaired_s)) and relapses.quiet_until_s > since_s:
            return False
        recent = [one for one in probes.get(service, ()) if one.ended_s >= since_s]
        is_fast = 3 * len(_list_slow(recent, (slow_s or {}).get(service, math.inf))) < len(recent)
        return is_fast and all(one.ok for one in recent) and not explain_old_pages(recent)

    return _drop_moved([service for service in services if not works(service)])


def compute_slow_s(probes: Iterable[ProbeResult], steady: tuple[float, float] | None) -> float:
    """From which response time a service is slow, by its requests in the steady phase."""
    began_s, ended_s = steady or (0.0, 0.0)
    usual_s = [one.ended_s - one.started_s for one in probes if began_s <= one.intended_s and one.ended_s < ended_s]
    return max(RESPONSE_MAX_S, SLOWER_FACTOR * statistics.median(usual_s)) if usual_s else math.inf


def _list_slow(probes: Iterable[ProbeResult], slow_s: float) -> list[float]:
    return [took_s for one in probes if one.ok and (took_s := one.ended_s - one.started_s) > slow_s]


def check_recovery(history: History, probes: Mapping[str, Sequence[ProbeResult]]) -> dict[str, Finding]:
    """A finding for each service that did not work at the end of a round; a round that was cut short has none."""
    findings: dict[str, Finding] = {}
    for phase, following in _list_ends_of_rounds(history):
        found = {
            service: finding
            for service in history.header.intervals_s
            if not service.startswith(WATCHED)
            and (finding := _check_service(history, service, probes.get(service, ()), phase, following))
        }
        findings |= {service: found[service] for service in _drop_moved(found)}
    return findings


def locate_finding(
    history: History, service: str, probes: Sequence[ProbeResult], finding: Finding
) -> tuple[float, float]:
    """The time in which `check_recovery` made this finding."""
    return max(
        (phase.at_s, following.at_s)
        for phase, following in _list_ends_of_rounds(history)
        if _check_service(history, service, probes, phase, following) == finding
    )


def _list_ends_of_rounds(history: History) -> list[tuple[Phase, Phase]]:
    return [(phase, following) for phase, following in pairwise(history.select(Phase)) if phase.name == "afterwards"]


def _check_service(
    history: History, service: str, probes: Sequence[ProbeResult], phase: Phase, following: Phase
) -> Finding | None:
    what = f"{name_service(service)}: when the target was healthy again"
    results = [probe for probe in probes if phase.at_s <= probe.ended_s and probe.intended_s <= following.at_s]
    if not results:
        return Finding(Verdict.INCONCLUSIVE, f"{what}, no request was answered")
    if not any(probe.ok for probe in results):
        return Finding(Verdict.REFUTED, f"{what}, no request succeeded: {results[-1].error}")
    # Without requests that the last fault or the next one may have hit.
    within = [probe for probe in results if phase.at_s <= probe.intended_s and probe.ended_s < following.at_s]
    failed = [probe for probe in within if not probe.ok]
    until_s = following.at_s if following.name == "fault" else max(following.at_s, probes[-1].intended_s)
    steady_s = STEADY_S * compute_stretch(history.header.intervals_s[service])
    steady_s = min(steady_s, following.at_s - phase.at_s)  # in format 3, this phase may be shorter
    if len(failed) > 1 and any(probe.ended_s > until_s - steady_s for probe in failed):
        share = f"{len(failed)} of {len(within)} requests"
        return Finding(Verdict.REFUTED, f"{what}, failures did not end ({share}): {failed[-1].error}")
    last = [probe for probe in results if following.at_s - steady_s <= probe.ended_s <= following.at_s] or results
    if 2 * len(slow := _list_slow(last, slow_s := compute_slow_s(probes, history.phase("steady")))) >= len(last):
        took = f"{len(slow)} of {len(last)} requests took up to {max(slow):.1f} s"
        return Finding(Verdict.REFUTED, f"{what}, it stayed slow: {took}, {slow_s:.1f} s allowed")
    old = explain_old_pages([probe for probe in results if probe.ended_s >= following.at_s - steady_s])
    if old:
        return Finding(Verdict.REFUTED, f"{what}, {old}")
    return _check_relapses(history, service, probes, phase, following)


def _check_relapses(
    history: History, service: str, probes: Sequence[ProbeResult], phase: Phase, following: Phase
) -> Finding | None:
    earlier = [one.at_s for one in history.select(Phase) if one.name == "redundancy" and one.at_s <= phase.at_s]
    of_round = (probe for probe in probes if probe.ended_s < following.at_s)
    relapses = find_relapses(of_round, max(earlier, default=phase.at_s))
    if relapses is None or relapses.quiet_until_s <= following.at_s:
        return None
    what = f"{name_service(service)}: failed anew {relapses.number} times after the repair"
    if relapses.last_began_s >= phase.at_s:
        return Finding(Verdict.REFUTED, f"{what}, also when the target was healthy again")
    return Finding(Verdict.INCONCLUSIVE, f"{what}, and the record ends before it shows an end of that")


def explain_old_pages(probes: Sequence[ProbeResult]) -> str:
    """Names a cache that answered only with pages that it keeps for outages."""
    for cache in sorted({probe.cache for probe in probes if probe.cache}):
        if (age_s := min(probe.age_s for probe in probes if probe.cache == cache)) > LIFETIME_S + GRACE_S:
            return f"the newest page from {cache} was {age_s} s old"
    return ""


def _drop_moved(services: Collection[str]) -> list[str]:
    """Kubernetes may have moved a replica to another worker: then the probes at its old place show nothing."""
    moved = [service for service in services if service.startswith(REPLICA)]
    return [service for service in services if not (moved and service in (*moved, *FILES_OF_A_REPLICA))]
