"""Whether every kind of request succeeds again when the target is healthy, and goes on doing so."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import pairwise

from certificate.names import WATCHED, name_service
from certificate.tolerances import STEADY_S
from chaos.evaluation.outages import group_by_service
from chaos.record.history import Event, History, Phase, ProbeResult
from common.page_cache import GRACE_S, LIFETIME_S
from common.verdict import Finding, Verdict

REPLICA = "pod/"  # prefix of the services that probe the replica on one worker
FILES_OF_A_REPLICA = ("nfs/read", "nfs/write")  # probed in the volume of one replica


def list_unrecovered(events: Iterable[Event], services: Collection[str], since_s: float) -> list[str]:
    """The services that, since `since_s`, have failed a request, served none, or served only old pages."""
    probes = group_by_service(events, services)
    recent = {service: [one for one in probes.get(service, ()) if one.ended_s >= since_s] for service in services}
    return _drop_moved(
        [name for name, own in recent.items() if not (own and all(one.ok for one in own)) or explain_old_pages(own)]
    )


def check_recovery(history: History, probes: Mapping[str, Sequence[ProbeResult]]) -> dict[str, Finding]:
    """A finding for each service that did not work at the end of a round; a round that was cut short has none."""
    findings: dict[str, Finding] = {}
    for phase, following in _list_ends_of_rounds(history):
        found = {
            service: finding
            for service in history.header.intervals_s
            if not service.startswith(WATCHED)
            and (finding := _check_service(service, probes.get(service, ()), phase, following))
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
        if _check_service(service, probes, phase, following) == finding
    )


def _list_ends_of_rounds(history: History) -> list[tuple[Phase, Phase]]:
    return [(phase, following) for phase, following in pairwise(history.select(Phase)) if phase.name == "afterwards"]


def _check_service(service: str, probes: Sequence[ProbeResult], phase: Phase, following: Phase) -> Finding | None:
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
    steady_s = min(STEADY_S, following.at_s - phase.at_s)  # in format 3, this phase may be shorter
    if len(failed) > 1 and any(probe.ended_s > until_s - steady_s for probe in failed):
        share = f"{len(failed)} of {len(within)} requests"
        return Finding(Verdict.REFUTED, f"{what}, failures did not end ({share}): {failed[-1].error}")
    old = explain_old_pages([probe for probe in results if probe.ended_s >= following.at_s - steady_s])
    return Finding(Verdict.REFUTED, f"{what}, {old}") if old else None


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
