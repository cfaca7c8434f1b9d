"""Says in one line why a rule was broken, as far as the record shows it. A cause changes no verdict."""

from collections import Counter
from collections.abc import Iterator, Sequence

from chaos.evaluation import pressure
from chaos.evaluation.causes import find_causes
from chaos.evaluation.loss import get_heal_s
from chaos.evaluation.outages import Outage, name_error
from chaos.evaluation.recovery import explain_old_pages
from chaos.evaluation.service import Measurements
from chaos.record.history import History, Pressure, ProbeResult, StateChange
from common.text import join_words
from health.part_state import HEALTHY_STATE, NO_RESPONSE
from results.names import get_service_order, name_service
from results.services import ADDRESSES, API, READERS
from results.tolerances import RESPONSE_MAX_S

NOT_FOUND = "not found"
PARTS = ("nodes", "replicas", "endpoints", "add-ons", "workloads", "database")  # as the monitor records them
SYMPTOMS = (*ADDRESSES, *READERS, *API)  # if one of these fails too, that is the same failure on another way


def explain_outage(outage: Outage, measured: Measurements) -> str:
    """What else was wrong at that time, and then how the requests failed."""
    history = measured.history
    span = outage.began_s, outage.end_s(history.ended_s)
    requests = [one for one in measured.probes[outage.service] if span[0] <= one.ended_s and one.intended_s <= span[1]]
    causes = [*_list_faults(span[0], measured), *_list_dependencies(outage, measured)]
    began_s, ended_s = (at_s - history.header.at_s for at_s in span)
    symptom = f"{_describe_requests(requests)} between {began_s:.0f} and {ended_s:.0f} s"
    return f"{explain_time(history, span, causes)}; seen as {symptom}"


def explain_time(history: History, span: tuple[float, float], causes: Sequence[str] = ()) -> str:
    """`causes`, the parts that the target reported as broken, and shortages. Without any, the highest CPU wait."""
    if found := [*causes, *_list_broken_parts(history, span), *_list_shortages(history, span)]:
        return "; ".join(found)
    groups, field = pressure.group_by_machine(history.select(Pressure), *span), "cpu_wait_percent"
    known = [group for group in groups.values() if group[0].cpu_wait_percent is not None]
    highest = max(known, key=lambda group: pressure.average(group, field), default=None)
    return f"{NOT_FOUND} (at most {pressure.describe_pressure(highest, field)})" if highest else NOT_FOUND


def _list_faults(began_s: float, measured: Measurements) -> Iterator[str]:
    """A fault explains only an outage that began with it."""
    for fault in measured.faults:
        injected_s = get_heal_s([fault]) if fault.inject_ended_s is None else fault.inject_ended_s
        if fault.inject_began_s - RESPONSE_MAX_S <= began_s <= injected_s + RESPONSE_MAX_S:
            yield f"it began with the {fault.label}"


def _list_dependencies(outage: Outage, measured: Measurements) -> Iterator[str]:
    until_s = measured.history.ended_s
    serious = {
        service: [one for one in outages if one.failed or one.length_s(until_s) >= RESPONSE_MAX_S]
        for service, outages in measured.outages.items()
    }
    if others := {*find_causes(outage.service, outage, serious, until_s)} - {outage.service, *SYMPTOMS}:
        yield f"{join_words([name_service(one) for one in sorted(others, key=get_service_order)])} failed too"


def _list_broken_parts(history: History, span: tuple[float, float]) -> list[str]:
    """The first two at the end of that time. A check that got no response shows nothing."""
    states = {change.subject: change.state for change in history.select(StateChange) if change.at_s <= span[1]}
    healthy = HEALTHY_STATE.text
    broken = [part for part in PARTS if not states.get(part, healthy).startswith((healthy, NO_RESPONSE))]
    return [f"{part}: {states[part]}" for part in broken[:2]]


def _list_shortages(history: History, span: tuple[float, float]) -> Iterator[str]:
    """For each kind, the worst of the target's computers; for machines that run on this one, its own figure."""
    samples = history.select(Pressure)
    groups = pressure.group_by_machine(samples, *span)
    local, is_shared = groups.pop("", []), pressure.is_target_local(samples)
    for field in pressure.SHORTAGES:
        if (is_shared or field == pressure.STEAL) and pressure.is_short(local, field):
            yield pressure.describe_pressure(local, field) + pressure.describe_cpu_use(samples, *span)
        elif short := {
            name: pressure.average(its, field) for name, its in groups.items() if pressure.is_short(its, field)
        }:
            yield pressure.describe_pressure(groups[max(short, key=short.__getitem__)], field)


def _describe_requests(requests: Sequence[ProbeResult]) -> str:
    """The two most frequent failures, each with the replica and the cache that answered; or else, age or delay."""
    failures = Counter(
        name_error(one) + (one.replica and f" from {one.replica}") + (one.cache and f" through {one.cache}")
        for one in requests
        if not one.ok
    )
    longest_s = max((one.ended_s - one.started_s for one in requests), default=0.0)
    counted = (f"{count} \N{MULTIPLICATION SIGN} {failure}" for failure, count in failures.most_common(2))
    if failures:
        return " and ".join(counted)
    if longest_s < RESPONSE_MAX_S and explain_old_pages(requests):
        return f"pages up to {max(one.age_s for one in requests)} s old"
    return f"responses after up to {longest_s:.1f} s"
