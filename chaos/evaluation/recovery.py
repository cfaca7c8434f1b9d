"""Whether every kind of request succeeds again when the target is healthy, with a time limit or without."""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import pairwise

from certificate.names import name_service
from chaos.evaluation.outages import group_by_service
from chaos.record.history import Event, History, Phase, ProbeResult
from common.verdict import Finding, Verdict

REPLICA = "pod/"  # prefix of the services that probe the replica on one worker
FILES_OF_A_REPLICA = ("nfs/read", "nfs/write")  # probed in the volume of one replica


def list_unrecovered(events: Iterable[Event], services: Collection[str], since_s: float) -> list[str]:
    """The services that have served no request since `since_s`."""
    return list(_find_unrecovered(group_by_service(events, services), services, since_s, math.inf))


def check_recovery(history: History, probes: Mapping[str, Sequence[ProbeResult]]) -> dict[str, Finding]:
    """A finding for each service that did not work at the end of a round; a round that was cut short has none."""
    findings = {}
    phases = history.select(Phase)
    for phase, following in pairwise(phases):
        if phase.name != "afterwards":
            continue
        unrecovered = _find_unrecovered(probes, history.header.intervals_s, phase.at_s, following.at_s)
        for service, last in unrecovered.items():
            what = f"{name_service(service)}: when the target was healthy again"
            findings[service] = (
                Finding(Verdict.REFUTED, f"{what}, no request succeeded: {last.error}")
                if last
                else Finding(Verdict.INCONCLUSIVE, f"{what}, no request was answered")
            )
    return findings


def _find_unrecovered(
    probes: Mapping[str, Sequence[ProbeResult]], services: Collection[str], since_s: float, until_s: float
) -> dict[str, ProbeResult | None]:
    """The services without a success in this time, each with its last failure there.

    Kubernetes may have moved a replica to another worker: then the probes at its old place show nothing.
    """
    unrecovered = {}
    for service in services:
        results = [p for p in probes.get(service, ()) if since_s <= p.ended_s and p.intended_s <= until_s]
        if not any(probe.ok for probe in results):
            unrecovered[service] = results[-1] if results else None
    moved = [service for service in unrecovered if service.startswith(REPLICA)]
    excused = (*moved, *FILES_OF_A_REPLICA) if moved else ()
    return {service: last for service, last in unrecovered.items() if service not in excused}
