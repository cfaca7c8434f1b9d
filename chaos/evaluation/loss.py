"""Measures what a service lost in one round of a drill. `chaos.evaluation.rules` compares that with its limits."""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

from chaos.evaluation.injected import InjectedFault
from chaos.evaluation.outages import Outage
from chaos.record.history import ProbeResult
from results.tolerances import ADDRESS_CLAIM_MAX_S, PAGE_RESPONSE_MAX_S, RESPONSE_MAX_S, SERVED_IN_A_ROW


@dataclass(frozen=True)
class RoundLoss:
    """What a service lost in one round, that is, by faults that overlap; in seconds.

    `after_fault_s`: from the last fault until recovery, for outages that started before the faults were undone.
    `after_heal_s`: from undoing the faults until recovery, for outages that started afterwards.
    `second_outage_s`: the length of these together.
    `failing_s`: how long at least some requests failed, before and after the faults were undone; a lower bound.
    `down_s`: how long all requests failed, in both of these phases together.
    `partial_s`: likewise, how long only some requests failed.
    `error_s`: how far each outage may be off.
    `down_by_phase_s`: the two parts of `down_s`.
    `affected_s`: how long requests failed or got no response; a lower bound.
    """

    after_fault_s: float
    after_heal_s: float
    second_outage_s: float
    failing_s: float
    down_s: float
    partial_s: float
    error_s: float
    down_by_phase_s: tuple[float, ...] = ()
    affected_s: float = 0.0


def start_at_fault(outage: Outage, fault_s: float, until_s: float) -> Outage:
    """Let an outage that seems to start before the first fault start with it: until then the service was steady.

    That happens if a response takes longer than most.
    """
    if outage.began_s < fault_s < outage.end_s(until_s):
        return replace(outage, began_s=fault_s)
    return outage


def start_with_round(outage: Outage, starts_s: Sequence[float], probes: Sequence[ProbeResult]) -> Outage:
    """Let an outage start with the round whose fault has hit its first requests in flight.

    On a slow computer, these were sent several intervals earlier. If one had failed or was late by then, the outage
    stays with the round before.
    """
    fault_s = next((at_s for at_s in starts_s if outage.error_s < at_s - outage.began_s < RESPONSE_MAX_S), None)
    if fault_s is None:
        return outage
    since_s, ended_s = outage.began_s - outage.error_s, outage.end_s(math.inf)
    failed_s = (one.ended_s for one in probes if not one.ok and since_s <= one.ended_s and one.intended_s <= ended_s)
    if min(failed_s, default=ended_s) <= fault_s:
        return outage
    if ended_s < fault_s + outage.error_s:  # no later request has failed
        return replace(outage, began_s=fault_s, ended_s=fault_s + outage.length_s(math.inf))
    return replace(outage, began_s=fault_s)


def get_response_max_s(service: str) -> float:
    """How many seconds a response of this service may be late without being a failure."""
    is_page = service.startswith(("page/", "reader/", "write/post", "write/upload"))
    return PAGE_RESPONSE_MAX_S if is_page else RESPONSE_MAX_S


def is_delay_only(outage: Outage, until_s: float) -> bool:
    """Whether this was only a short delay: every request got its response."""
    return not outage.failed and outage.length_s(until_s) < get_response_max_s(outage.service)


def find_forgiven(outages: Sequence[Outage], faults: Sequence[InjectedFault], until_s: float) -> Outage | None:
    """The one failure that is too short to be measured, as when the virtual address moves back; several count.

    It must be the only failure, or the only one that began while no fault was injected.
    """

    def began_during_fault(outage: Outage) -> bool:
        at_s = outage.began_s + outage.error_s
        return any(fault.inject_began_s <= at_s < get_heal_s([fault]) for fault in faults)

    failures = [outage for outage in outages if outage.failed]
    match [outage for outage in failures if not began_during_fault(outage)] or failures:
        case [only] if _is_too_short_to_measure(only, until_s):
            return only
    return None


def find_stray_request(outages: Sequence[Outage], probes: Sequence[ProbeResult], until_s: float) -> Outage | None:
    """The last failure of a service, if it is one request and the service was back: it does not prolong the outage."""
    last = max((outage for outage in outages if outage.failed), key=lambda outage: outage.began_s, default=None)
    if last is None or last.failed != 1 or not _is_too_short_to_measure(last, until_s):
        return None
    since_s = max((outage.end_s(until_s) for outage in outages if outage.began_s < last.began_s), default=math.inf)
    served = sum(probe.ok and since_s <= probe.intended_s and probe.ended_s <= last.began_s for probe in probes)
    return last if served >= SERVED_IN_A_ROW else None


def _is_too_short_to_measure(outage: Outage, until_s: float) -> bool:
    return outage.length_s(until_s) <= (2 * outage.error_s if outage.failed == 1 else ADDRESS_CLAIM_MAX_S)


def get_heal_s(faults: Sequence[InjectedFault]) -> float:
    """When the drill began to undo the last of these faults; infinite if it never did."""
    return max(math.inf if fault.heal_began_s is None else fault.heal_began_s for fault in faults)


def measure_round(
    outages: Sequence[Outage], faults: Sequence[InjectedFault], next_s: float, until_s: float
) -> RoundLoss:
    """What `faults` that overlap have cost a service, until the next round starts at `next_s`."""
    last_heal_s = get_heal_s(faults)
    changes_s = [*(fault.inject_began_s for fault in faults), last_heal_s, next_s]
    before_heal: list[Outage] = []
    after_heal: list[Outage] = []
    after_fault_s = 0.0
    for outage in outages:
        # Each outage belongs to the last change before it. After `next_s`, it belongs to the next round.
        change_s = max((at_s for at_s in changes_s if at_s <= outage.began_s + outage.error_s), default=next_s)
        if change_s >= next_s:
            continue
        if change_s < last_heal_s:
            before_heal.append(outage)
            after_fault_s = max(after_fault_s, outage.end_s(until_s) - change_s)
        else:
            after_heal.append(outage)
    phases = (before_heal, after_heal)
    # Late responses are no failures: they may prolong an outage, but are none by themselves.
    failing = [outage for group in phases for outage in group if outage.failed]
    full_outages = [[o for o in group if o.total and o.length_s(until_s) >= RESPONSE_MAX_S] for group in phases]
    down_s = [_length_s(group, until_s) for group in full_outages]
    affected = list(dict.fromkeys([*failing, *(outage for group in full_outages for outage in group)]))
    recovered_s = max((outage.end_s(until_s) for outage in after_heal), default=0.0)
    return RoundLoss(
        after_fault_s=after_fault_s,
        after_heal_s=recovered_s - last_heal_s if after_heal else 0.0,
        second_outage_s=_length_s(after_heal, until_s),
        failing_s=_length_s(failing, until_s) - sum(outage.error_s for outage in failing),
        down_s=sum(down_s),
        partial_s=max(0.0, round(_length_s(affected, until_s) - sum(down_s), 9)),
        error_s=max((outage.error_s for group in phases for outage in group), default=0.0),
        down_by_phase_s=tuple(down_s),
        affected_s=_length_s(affected, until_s) - sum(outage.error_s for outage in affected),
    )


def _length_s(outages: Sequence[Outage], until_s: float) -> float:
    """The time covered by outages; overlaps count once."""
    length_s, last_s = 0.0, float("-inf")
    for began_s, ended_s in sorted((o.began_s, o.end_s(until_s)) for o in outages):
        length_s += max(0.0, ended_s - max(began_s, last_s))
        last_s = max(last_s, ended_s)
    return length_s
