"""What visitors noticed of a drill: how long the site was down, and how long only some requests failed."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace

from chaos.evaluation.drill import DrillResult
from chaos.evaluation.injected import InjectedFault, group_rounds
from chaos.evaluation.outages import CONSECUTIVE_FAILURES
from chaos.evaluation.service import ServiceResult
from chaos.record.history import CLOUDFLARE, EMULATED, History, ProbeResult, StateChange
from results.impact import ADDRESS_AND_PAGES, READERS_AT, Impact, ReaderImpact, VisitorLoss
from results.names import name_component
from results.services import EDITORS
from results.tolerances import RESPONSE_MAX_S

PAGE_INTERVAL_S = 1.0  # between two probes of a page, unless the record has a longer time


def measure_impact(history: History, result: DrillResult, *, until_s: float = math.inf) -> Impact:
    """What failed in a drill, and what visitors noticed; `until_s` is the end of a round that `result` is about."""
    began_s = min((fault.inject_began_s for fault in result.faults), default=-math.inf)
    services = {one.name: one for one in result.services if one.outages or one.was_measured(began_s, until_s)}
    waits_s = _find_longest_waits(history, result.faults, until_s)
    losses = {
        way: _measure_loss(history, [services[name] for name in names if name in services], result.faults, waits_s)
        for way, names in ADDRESS_AND_PAGES.items()
    }
    readers = _measure_readers(history, services, result.faults, waits_s)
    groups = [
        tuple(dict.fromkeys(name for fault in faults for name in fault.targets))
        for faults, _ in group_rounds(result.faults)
    ]
    # Over all rounds, the address's errors in one round can hide that pages were down in another.
    for of_round in measure_rounds(history, result) if len(groups) > 1 else ():
        for way, loss in {"public": of_round.public, "inside": of_round.inside}.items():
            if loss and (whole := losses[way]) and loss.down_s > whole.down_s:
                losses[way] = loss
    largest = max(groups, key=len, default=())
    component = name_component(largest, history.header.roles)
    machines = tuple(dict.fromkeys(name for group in groups for name in group))
    if len(largest) == 1 and len({history.header.roles.get(name) for name in machines}) > 1:
        component = f"{len(machines)} machines in turn"
    elif len(largest) == 1 and _announcer(history, result.faults[0].inject_began_s) in largest:
        component += " with MetalLB's IP" if readers else " with the site's IP"
    if hosts := tuple(dict.fromkeys(fault.host for fault in result.faults if fault.host)):
        component = f"host {hosts[0]}" if len(hosts) == 1 else f"{len(hosts)} hosts in turn"
    return Impact(
        component=component,
        machines=machines,
        together=len(largest) > 1,
        hosts=hosts,
        faults=tuple(dict.fromkeys(fault.name for fault in result.faults)),
        held_s=max(
            (fault.heal_began_s - fault.inject_began_s for fault in result.faults if fault.heal_began_s), default=0.0
        ),
        failed_writes=sum(outage.failed for name in EDITORS if name in services for outage in services[name].outages),
        readers=readers,
        editors_s=max((services[name].down_s for name in EDITORS if name in services), default=0.0),
        **losses,
    )


def _find_longest_waits(history: History, faults: Sequence[InjectedFault], until_s: float) -> Mapping[str, float]:
    """The slowest success of each service. While some requests are served at once, that is no gap between responses."""
    began_s = min((fault.inject_began_s for fault in faults), default=math.inf)
    waits_s: dict[str, float] = {}
    for probe in history.select(ProbeResult):
        if probe.ok and began_s <= probe.ended_s < until_s:
            waits_s[probe.service] = max(waits_s.get(probe.service, 0.0), probe.ended_s - probe.started_s)
    return waits_s


def _measure_readers(
    history: History,
    services: Mapping[str, ServiceResult],
    faults: Sequence[InjectedFault],
    waits_s: Mapping[str, float],
) -> ReaderImpact | None:
    """What readers of cached pages noticed; None for a target without a page cache."""
    if not any(name in history.header.intervals_s for name in READERS_AT.values()):
        return None
    losses = {
        way: _measure_loss(history, [services[name]], faults, waits_s)
        for way, name in READERS_AT.items()
        if name in services
    }
    is_emulated = any((one.subject, one.state) == (CLOUDFLARE, EMULATED) for one in history.select(StateChange))
    return ReaderImpact(losses.get("public"), losses.get("inside"), is_emulated)


def measure_rounds(history: History, result: DrillResult) -> tuple[Impact, ...]:
    """What visitors noticed of each round of a drill."""
    impacts = []
    for number, (faults, next_s) in enumerate(group_rounds(result.faults)):
        services = []
        for service in result.services:
            loss, limit = service.rounds[number]
            outages = tuple(o for o in service.outages if faults[0].inject_began_s <= o.began_s + o.error_s < next_s)
            services.append(
                replace(
                    service,
                    outages=outages,
                    down_s=loss.down_s,
                    partial_s=loss.partial_s,
                    allowed=limit,
                    rounds=((loss, limit),),
                )
            )
        of_round = replace(result, faults=faults, services=tuple(services))
        impacts.append(measure_impact(history, of_round, until_s=next_s))
    return tuple(impacts)


def _announcer(history: History, at_s: float) -> str:
    """The machine that announced the virtual address at that time, or the first that is recorded."""
    changes = [change for change in history.select(StateChange) if change.subject == "announcer"]
    states = [change.state for change in changes if change.at_s <= at_s] or [change.state for change in changes[:1]]
    return states[-1] if states else ""


def _measure_loss(
    history: History, services: Sequence[ServiceResult], faults: Sequence[InjectedFault], waits_s: Mapping[str, float]
) -> VisitorLoss | None:
    """The loss on one way to the site; `services` are its address and its pages, or one of them."""
    if not services:
        return None
    interval_s = max(PAGE_INTERVAL_S, history.header.intervals_s.get(services[-1].name, 0.0))
    service = _select_deciding_service(services[0], services[-1], interval_s)
    # Pages may go on failing in part when the address is well again.
    longer = max(services, key=lambda one: one.down_s + one.partial_s - (one is not service) * 2 * interval_s)
    partial_s = longer.down_s + longer.partial_s - service.down_s if longer is not service else service.partial_s
    forgiven = [one.forgiven for one in services if one.forgiven and one.forgiven in one.outages]
    failing = [outage for outage in longer.outages if outage.failed and outage not in forgiven]
    failing = [outage for outage in failing if not outage.total] or failing
    failed_share = sum(o.failed for o in failing) / max(1, sum(o.requests for o in failing)) if partial_s else 0.0
    if forgiven and not (service.down_s or partial_s):
        partial_s = forgiven[0].error_s * forgiven[0].failed
    began_s = min((fault.inject_began_s for fault in faults), default=math.inf)
    heals_s = [fault.heal_began_s for fault in faults if fault.heal_began_s is not None]
    delays_s = [o.length_s(math.inf) for o in services[-1].outages if not o.failed and o.began_s >= began_s]
    delays_s.append(waits_s.get(services[-1].name, 0.0))
    return VisitorLoss(
        down_s=service.down_s,
        down_allowed_s=service.down_allowed_s,
        partial_s=partial_s,
        partial_allowed_s=longer.allowed_s,
        slow_s=max((delay_s for delay_s in delays_s if delay_s >= RESPONSE_MAX_S), default=0.0),
        until_repaired=any(
            outage.total and outage.began_s < heal_s and (outage.ended_s is None or outage.ended_s > heal_s)
            for outage in (service.outages if service.down_s else ())
            for heal_s in heals_s
        ),
        failed_share=failed_share,
        forgiven=sum(outage.failed for outage in forgiven),
    )


def _select_deciding_service(address: ServiceResult, pages: ServiceResult, interval_s: float) -> ServiceResult:
    """The address, unless pages lost more than the interval of their probes explains.

    If an address serves some requests, several pages in a row may fail by chance.
    """
    if not (address.down_s or address.partial_s):
        return pages if pages.down_s or pages.partial_s or not address.allowed else address
    longest_s = max((outage.length_s(math.inf) for outage in pages.outages if outage.total), default=0.0)
    by_chance = address.partial_s and longest_s < CONSECUTIVE_FAILURES * interval_s
    return pages if pages.down_s > address.down_s + 2 * interval_s and not by_chance else address
