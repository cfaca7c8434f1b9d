"""The time limits that a drill records before its first fault: its budgets, and the owner's `chaos.promises_s`."""

import math
from collections.abc import Collection, Mapping
from dataclasses import replace

from chaos.budgets import BudgetContext
from chaos.drills import DRILLS, Drill
from chaos.faults.selection import suggest_names
from chaos.planning import DrillNotStarted
from chaos.record.history import TimeLimit
from environments.target import Target
from results.impact import ADDRESS_AND_PAGES
from results.services import PUBLIC
from results.timers import Budget

PAGES_AT: Mapping[str, str] = dict(ADDRESS_AND_PAGES.values())


def read_promised_limits(environment: Target, drill: Drill, services: Collection[str]) -> Mapping[str, float]:
    """The environment's time limits for a drill that probes `services`, in seconds; raises DrillNotStarted.

    Unknown names are an error, as their limit would never be checked.
    """
    promises = environment.chaos.promises_s
    for name in promises:
        if name not in DRILLS:
            raise DrillNotStarted(f"chaos.promises_s: no drill is called “{name}”; {suggest_names(name, DRILLS)}")
    promised_s = promises.get(drill.name, {})
    for service in promised_s:
        if service not in services:
            raise DrillNotStarted(
                f"chaos.promises_s: this drill probes no service “{service}”; {suggest_names(service, services)}"
            )
    return promised_s


def compute_time_limits(
    environment: Target, drill: Drill, context: BudgetContext, promised_s: Mapping[str, float]
) -> list[TimeLimit]:
    """The limit of each service that has one. What is promised for an address also binds the pages there."""
    limits = {service: build_time_limit(service, budget) for service, budget in drill.compute_budgets(context).items()}
    for service, seconds in promised_s.items():
        for bound in dict.fromkeys((service, PAGES_AT.get(service, service))):
            limits[bound] = apply_promised_limit(limits.get(bound), bound, seconds)
    for service, seconds in drill.limits_s:  # a rule of its own; the others stay as they are
        formula = f"{limits[service].formula}; in all, by the scenario: {seconds:g} s"
        limits[service] = limits[service].model_copy(update={"promised_s": seconds, "formula": formula})
    return [limit for service, limit in limits.items() if environment.edge or service not in PUBLIC]


def build_time_limit(service: str, budget: Budget) -> TimeLimit:
    """A budget as an event of the history."""
    return TimeLimit(
        service=service,
        seconds=budget.total_s,
        formula=str(budget),
        full_outage_s=budget.full_outage.total_s if budget.full_outage else None,
        during_fault_s=budget.during_fault_s,
        second_outage_s=budget.second_outage.total_s if budget.second_outage else 0.0,
        pending_s=budget.pending_s,
        takeover=budget.takeover,
        failing_share=budget.failing_share,
        share_exempt_s=budget.share_exempt_s,
        only_in_flight=budget.only_in_flight,
        down_again_s=budget.down_again.total_s if budget.down_again else None,
        is_remote=budget.is_remote,
    )


def apply_promised_limit(limit: TimeLimit | None, service: str, seconds: float) -> TimeLimit:
    """A limit that also keeps the environment's: all outages of a round together may last `seconds`.

    No part of `limit` becomes longer.
    """
    formula = f"promised by the environment: {seconds:g} s"
    if limit is None:
        return TimeLimit(service=service, seconds=seconds, formula=formula, full_outage_s=seconds, promised_s=seconds)
    promised_s = seconds if limit.promised_s is None else min(limit.promised_s, seconds)
    if seconds >= limit.seconds:
        return limit.model_copy(update={"promised_s": promised_s, "formula": f"{limit.formula}; {formula}"})
    stricter = {
        "seconds": seconds,
        "formula": formula,
        "promised_s": promised_s,
        "full_outage_s": min(limit.down_max_s, seconds),
        "during_fault_s": min(limit.during_fault_s, seconds),
        "second_outage_s": 0.0,
        "pending_s": max(0.0, seconds - (limit.seconds - limit.pending_s)),
    }
    return limit.model_copy(update=stricter)


def outlast_takeovers(drill: Drill, context: BudgetContext) -> Drill:
    """The drill with faults that last longer than the target's timers allow for a takeover.

    Otherwise the repair would end the outage of a target with slow timers, and show nothing.
    """
    if drill.scenario:  # the owner has permitted no longer fault
        return drill
    limits = (build_time_limit(service, budget) for service, budget in drill.compute_budgets(context).items())
    # A drill of each machine or host declares one duration for all, so it may be too short for the takeover of pages.
    takeovers = (limit for limit in limits if limit.takeover and not (limit.pending_s and drill.rounds))
    takeover_s = max((limit.takeover_s for limit in takeovers), default=-1.0)
    missing_s = math.floor(takeover_s) + 1 - min(step.hold_s for step in drill.steps)
    if missing_s <= 0:
        return drill
    return replace(drill, steps=tuple(replace(step, hold_s=step.hold_s + missing_s) for step in drill.steps))
