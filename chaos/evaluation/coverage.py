"""Whether a record has all probes. A missing probe may have been a failed one, so its service cannot pass."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from chaos.evaluation.injected import InjectedFault
from chaos.record.history import History, ProbeResult
from results.names import name_service

# A service without probes for longer than so many intervals plus so many seconds cannot be evaluated. That applies to
# the end of a record, and to probes over SSH, which skip what was due while their computer was busy. Of all other
# probes, not one may be missing.
PROBE_GAP_INTERVALS, PROBE_GAP_S = 5, 2.0
STOPPING_S = 0.5  # while a recorder stops, a later probe may overtake one that is then never sent
OVER_SSH = ("pod/", "nfs/", "dns")
ONE_AT_A_TIME = ("write/", *OVER_SSH)  # these wait for each response; all others keep their schedule


def find_probe_gaps(
    history: History,
    probes: Mapping[str, Sequence[ProbeResult]],
    services: Collection[str],
    faults: Sequence[InjectedFault],
) -> dict[str, str]:
    """Those of `services` that were not probed all the time from the first fault to the end, with the first gap."""
    gaps = {}
    for service in services:
        if not probes.get(service):
            gaps[service] = f"{name_service(service)}: never probed, although it has a time limit"
        elif gap := next(list_gaps(history, probes[service], faults), None):
            at_s = gap[0] - history.header.at_s
            gaps[service] = f"{name_service(service)}: not probed for {gap[1] - gap[0]:.1f} s from {at_s:.1f} s on"
    return gaps


def list_gaps(
    history: History, probes: Sequence[ProbeResult], faults: Sequence[InjectedFault]
) -> Iterator[tuple[float, float]]:
    """The times in which a probe of one service was due, and none was sent."""
    service, verification = probes[0].service, history.phase("verification")
    interval_s = history.header.intervals_s[service]
    began_s = faults[0].inject_began_s if faults else history.ended_s
    until_s = verification[0] if verification else history.ended_s
    waits = service.startswith(ONE_AT_A_TIME)
    free_s = pending_until_s = began_s
    for probe in probes:
        interval_s = probe.interval_s or interval_s
        gap_max_s = _compute_long_gap_s(interval_s) if service.startswith(OVER_SSH) else 1.5 * interval_s
        if probe.intended_s - free_s > gap_max_s and free_s < until_s - STOPPING_S:
            yield free_s, probe.intended_s
        skipped = waits and probe.ended_s - probe.intended_s > interval_s
        free_s = max(began_s, probe.ended_s if skipped else probe.intended_s)
        pending_until_s = max(pending_until_s, probe.ended_s)
    if until_s - pending_until_s > _compute_long_gap_s(interval_s):
        yield free_s, until_s  # probes were due while the last ones were pending, too


def _compute_long_gap_s(interval_s: float) -> float:
    return PROBE_GAP_S + PROBE_GAP_INTERVALS * interval_s
