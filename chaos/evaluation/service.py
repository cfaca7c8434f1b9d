"""Evaluates one service of a drill: its outages in each round against its limits, and whether it recovered."""

import math
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from chaos.evaluation.causes import find_causes
from chaos.evaluation.doubt import Doubt
from chaos.evaluation.freshness import list_old_pages
from chaos.evaluation.injected import WITHOUT_OUTAGE, InjectedFault, group_rounds
from chaos.evaluation.loss import (
    RoundLoss,
    find_forgiven,
    find_stray_request,
    get_heal_s,
    is_delay_only,
    measure_round,
    start_at_fault,
    start_with_round,
)
from chaos.evaluation.outages import Outage, name_error
from chaos.evaluation.recovery import locate_finding
from chaos.evaluation.rules import ServiceRound, list_broken_rules
from chaos.record.history import NOT_MOUNTED, History, ProbeResult, TimeLimit
from chaos.record.scenario import read_scenario
from common.verdict import Finding, Verdict
from results.names import DRAIN, name_service
from results.services import READERS
from results.timers import NO_OUTAGE
from results.tolerances import RESPONSE_MAX_S, STEADY_S


@dataclass(frozen=True)
class ServiceResult:
    """A service's outages with the causes of each, and the result.

    `down_s` and `partial_s` are those of the round that lost most, and `allowed` is the longest limit. `rounds` has the
    loss and the limit of each. `restored_s`: the longest time from a fault, or from undoing it, until recovery.
    `forgiven` is the one of `outages` that is shown, but too short to count. `decisive` is the one with which the
    service broke a rule, or the time in which it did so without one. If the result is in doubt although the record has
    all requests, `unsent` has the times in which they did not reach the target.
    """

    name: str
    outages: tuple[Outage, ...]
    causes: tuple[tuple[str, ...], ...]
    allowed: TimeLimit | None
    restored_s: float
    finding: Finding
    down_s: float = 0.0
    partial_s: float = 0.0
    rounds: tuple[tuple[RoundLoss, TimeLimit | None], ...] = ()
    forgiven: Outage | None = None
    decisive: Outage | None = None
    unsent: tuple[Doubt, ...] | None = None

    def was_measured(self, began_s: float, ended_s: float) -> bool:
        """Whether an outage in this time would have been seen."""
        if self.unsent is None:
            return self.finding.verdict is not Verdict.INCONCLUSIVE
        return not any(doubt.overlap_s(began_s, ended_s) >= 0 for doubt in self.unsent)

    @property
    def applied(self) -> TimeLimit | None:
        """The limit of the round that `partial_s` is from, or else `down_s`."""
        loss, limit = max(self.rounds, key=lambda one: (one[0].partial_s, one[0].down_s), default=(None, None))
        return limit if loss and (loss.partial_s or loss.down_s) else self.allowed

    @property
    def allowed_s(self) -> float | None:
        """How long requests may fail, in seconds; None without a time limit."""
        return _cap_s(limit.seconds, limit) if (limit := self.applied) else None

    @property
    def down_allowed_s(self) -> float | None:
        """How long all requests may fail in the round that `down_s` is from; None without a time limit."""
        loss, limit = max(self.rounds, key=lambda one: one[0].down_s, default=(None, None))
        if (limit := limit if loss and loss.down_s else self.applied) is None:
            return None
        twice = loss and all(loss.down_by_phase_s or [0])
        return _cap_s(limit.down_max_s + (limit.second_outage_s if twice else 0.0), limit)

    @property
    def excess(self) -> str:
        """Why the service has passed with a figure above its limit; empty if it has none."""
        figures = ((self.down_s, self.down_allowed_s), (self.partial_s, self.allowed_s))
        above = [(lost_s, most_s) for lost_s, most_s in figures if most_s is not None and round(lost_s, 1) > most_s]
        if not (above and self.applied and self.finding.verdict is Verdict.PROVEN):
            return ""
        error_s, again_s = max(loss.error_s for loss, _ in self.rounds), self.applied.second_outage_s
        again = f", and {again_s:g} s more are allowed after the repair" if again_s else ""
        return f"{above[0][0]:.1f} s passes, as each outage is measured to ± {error_s:.2f} s{again}"


def _cap_s(allowed_s: float, limit: TimeLimit) -> float:
    """No outage may be longer than what the owner allows for all together."""
    return allowed_s if limit.promised_s is None else min(allowed_s, limit.promised_s)


@dataclass(frozen=True)
class Measurements:
    """What a record shows about all services, each by its id.

    `unmeasured` says why a service's outages are unknown. `unrecovered` has the findings of services that did not work
    at the end of a round.
    """

    history: History
    faults: Sequence[InjectedFault]
    probes: Mapping[str, Sequence[ProbeResult]]
    outages: Mapping[str, Sequence[Outage]]
    unmeasured: Mapping[str, str]
    unrecovered: Mapping[str, Finding]


def evaluate_service(service: str, measured: Measurements, limits: Sequence[TimeLimit]) -> ServiceResult:
    """The result of a service; it has several `limits` if each is for the loss of another machine."""
    faults, until_s = measured.faults, measured.history.ended_s
    probes, starts_s = measured.probes.get(service, ()), [next_s for _, next_s in group_rounds(faults)]
    outages = tuple(start_with_round(outage, starts_s, probes) for outage in measured.outages.get(service, ()))
    since_s = faults[0].inject_began_s if faults else until_s
    forgiven = None
    if service not in READERS and all(limit.has_tolerances for limit in limits):
        forgiven = find_forgiven(outages, faults, until_s) or find_stray_request(outages, probes, until_s)
    waits = _select_waits_for_takeover(outages, faults, limits, until_s) if service in READERS else []
    relevant = [
        start_at_fault(outage, since_s, until_s)
        for outage in outages
        if (not is_delay_only(outage, until_s) or outage in waits)
        and outage is not forgiven
        and not _is_drained(outage, faults, probes)
    ]
    rounds = tuple(
        (measure_round(relevant, group, next_s, until_s), _find_limit(group, limits))
        for group, next_s in group_rounds(faults)
    )
    losses = [loss for loss, _ in rounds]
    finding = _judge(service, measured, relevant, limits)
    return ServiceResult(
        service,
        outages,
        causes=tuple(find_causes(service, outage, measured.outages, until_s) for outage in outages),
        allowed=max(limits, key=lambda limit: limit.seconds, default=None),
        restored_s=max((max(loss.after_fault_s, loss.after_heal_s) for loss in losses), default=0.0),
        finding=finding,
        down_s=max((loss.down_s for loss in losses), default=0.0),
        partial_s=max((loss.partial_s for loss in losses), default=0.0),
        rounds=rounds,
        forgiven=forgiven,
        decisive=_find_decisive(service, measured, relevant, limits) if finding.verdict is Verdict.REFUTED else None,
    )


def _is_drained(outage: Outage, faults: Sequence[InjectedFault], probes: Sequence[ProbeResult]) -> bool:
    """Whether a drain has taken away the replica in whose volume the files are probed, and caused no other error."""
    for fault in faults:
        if fault.name == DRAIN and fault.inject_began_s <= outage.began_s <= (ended_s := get_heal_s([fault])):
            failed = [probe for probe in probes if not probe.ok and outage.began_s <= probe.ended_s <= ended_s]
            return {name_error(probe) for probe in failed} == {NOT_MOUNTED}
    return False


def _select_waits_for_takeover(
    outages: Sequence[Outage], faults: Sequence[InjectedFault], limits: Sequence[TimeLimit], until_s: float
) -> list[Outage]:
    """Pauses while another cache takes over. They count although no request fails: a connection is attempted again."""
    return [
        outage
        for group, next_s in group_rounds(faults)
        if (limit := _find_limit(group, limits)) and limit.takeover
        for outage in outages
        if group[0].inject_began_s < outage.end_s(until_s) <= next_s and outage.length_s(until_s) >= RESPONSE_MAX_S
    ]


def _judge(service: str, measured: Measurements, outages: Sequence[Outage], limits: Sequence[TimeLimit]) -> Finding:
    """The finding in one reading of the record (`chaos.evaluation.doubt`)."""
    if service in measured.unmeasured:
        return Finding(Verdict.INCONCLUSIVE, measured.unmeasured[service])
    if broken := _find_broken_rule(service, measured, outages, limits):
        if all(limit.is_remote for limit in limits) and _are_stray(outages):
            return Finding(Verdict.INCONCLUSIVE, f"{broken}; but only single requests failed, maybe on their way")
        return Finding(Verdict.REFUTED, broken)
    if service in measured.unrecovered:
        return measured.unrecovered[service]
    if limits and measured.faults and any(outage.total and outage.ended_s is None for outage in outages):
        return Finding(Verdict.INCONCLUSIVE, f"{name_service(service)}: still unavailable when the drill ended")
    return Finding(Verdict.PROVEN)


def _are_stray(outages: Sequence[Outage]) -> bool:
    """Whether each is one failed request, with a steady time before the next: a network loses requests like that."""
    is_single = all(one.failed == 1 and one.length_s(math.inf) <= 2 * one.error_s for one in outages)
    return is_single and all(later.began_s - one.began_s > STEADY_S for one, later in pairwise(outages))


def _find_decisive(
    service: str, measured: Measurements, outages: Sequence[Outage], limits: Sequence[TimeLimit]
) -> Outage | None:
    """The first outage that breaks a rule together with those before it; or else, when the service failed."""

    def find_broken(count: int) -> str:
        return _find_broken_rule(service, measured, outages[:count], limits)

    without_outages = find_broken(0)
    count = bisect_left(range(len(outages) + 1), True, key=lambda count: find_broken(count) != without_outages)
    if count <= len(outages):
        return outages[count - 1]
    if without_outages:
        spans = (
            span
            for one in _list_rounds(service, measured, (), limits)
            for span in (*one.list_long_waits(), *_cover(one.list_old_reads()))
        )
        return next((_mark_time(service, *span) for span in spans), None)
    began_s, ended_s = locate_finding(
        measured.history, service, measured.probes[service], measured.unrecovered[service]
    )
    during = [outage for outage in outages if outage.began_s < ended_s and began_s < outage.end_s(ended_s)]
    return during[-1] if during else _mark_time(service, began_s, ended_s)


def _cover(probes: Sequence[ProbeResult]) -> list[tuple[float, float]]:
    return [(probes[0].intended_s, probes[-1].ended_s)] if probes else []


def _mark_time(service: str, began_s: float, ended_s: float) -> Outage:
    """Slow or old pages break a rule without a failed request. Causes and doubts are looked for in their time."""
    return Outage(service, began_s, ended_s, error_s=0.0, total=False, requests=0, failed=0, errors=())


def _find_broken_rule(
    service: str, measured: Measurements, outages: Sequence[Outage], limits: Sequence[TimeLimit]
) -> str:
    """The first rule that `outages` break in any round; empty if there is none."""
    for one_round in _list_rounds(service, measured, outages, limits):
        for message in list_broken_rules(one_round):
            fault = one_round.faults[0]
            which = f" ({fault.host or fault.label})" if one_round.limit.machine else ""
            return f"{name_service(service)}: {message}{which}"
    return ""


def _list_rounds(
    service: str, measured: Measurements, outages: Sequence[Outage], limits: Sequence[TimeLimit]
) -> Iterator[ServiceRound]:
    """Those in which the service has a limit."""
    history, probes = measured.history, measured.probes.get(service, ())
    old = list_old_pages(history, probes) if service in READERS else ()
    for faults, next_s in group_rounds(measured.faults):
        if limit := _find_limit(faults, limits):
            interval_s = history.header.intervals_s[service]
            has_scenario = limit.promised_s is not None and bool(read_scenario(history))
            yield ServiceRound(limit, faults, next_s, outages, probes, interval_s, history.ended_s, has_scenario, old)


def _find_limit(faults: Sequence[InjectedFault], limits: Sequence[TimeLimit]) -> TimeLimit | None:
    """The limit that applies while the machines of a round are down; limits without a machine apply in every round."""
    machines = {"", *(name for fault in faults for name in fault.targets)}
    if limits and all(fault.name in WITHOUT_OUTAGE for fault in faults):
        owners = limits[0].model_dump(include={"service", "promised_s"})
        return TimeLimit(**owners, machine=faults[0].targets[0], seconds=0, formula=str(NO_OUTAGE))
    return next((limit for limit in limits if limit.machine in machines), None)
