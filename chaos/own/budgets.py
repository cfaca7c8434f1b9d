"""The time limits that an owner's drill has before its scenario demands more."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from chaos.budgets import BudgetContext, probed_api_budgets
from chaos.drills import DRILLS, Drill, FaultStep
from chaos.faults.selection import GROUPS, select_machines
from chaos.schedule import create_drill
from chaos.timers import Budget
from environments.model import Machine

# An owner's drill has one fault, so it freezes the API server without stopping kubelet.
_FROZEN_API = DRILLS["endpoint-api-frozen"]
_MODELS = (*DRILLS.values(), replace(_FROZEN_API, steps=_FROZEN_API.steps[-1:], budgets=probed_api_budgets))


def compute_own_budgets(step: FaultStep, services: Collection[str], context: BudgetContext) -> Mapping[str, Budget]:
    """The budgets of the first built-in drill that does the same to these machines, or else those of `strike`.

    Each of `services` has a budget; at least the time for a cold start.
    """
    lenient = create_drill([step], seed=0)
    alike = next((drill for drill in _MODELS if _does_the_same(drill, step, context)), lenient)
    return {**dict.fromkeys(services, lenient.budgets(context)["vip"]), **alike.compute_budgets(context)}


def _does_the_same(drill: Drill, step: FaultStep, context: BudgetContext) -> bool:
    def select_all(selector: str, round_number: int = 0) -> set[Machine]:
        return {*select_machines(selector, context.roles, 0, -1, round_number)} if selector else set()

    other, *more = drill.steps
    if more or other.fault != step.fault:
        return False
    targets = {*context.targets}
    if select_all(other.peers) - targets != select_all(step.peers) - targets:
        return False
    if other.selector in GROUPS or other.count < 0:  # the whole group, in any round
        return any(targets == select_all(other.selector, number) for number in range(len(context.roles.machines)))
    return targets <= select_all(other.selector) and len(targets) == other.count
