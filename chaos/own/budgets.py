"""The time limits that an owner's drill has before its scenario demands more."""

from collections.abc import Collection, Mapping
from dataclasses import replace

from chaos.budgets import BudgetContext, probed_api_budgets
from chaos.drills import DRILLS, Drill, FaultStep
from chaos.faults.selection import GROUPS, select_machines
from chaos.schedule import create_drill
from environments.model import Machine
from results.timers import Budget

# An owner's drill has one fault, so it freezes the API server without stopping kubelet.
_FROZEN_API = DRILLS["endpoint-api-frozen"]
_MODELS = (
    *(drill for drill in DRILLS.values() if not drill.splits),
    replace(_FROZEN_API, steps=_FROZEN_API.steps[-1:], budgets=probed_api_budgets),
)
_LIKE_A_POWER_CUT = ("hang", "network down")  # for all other machines


def compute_own_budgets(step: FaultStep, services: Collection[str], context: BudgetContext) -> Mapping[str, Budget]:
    """The budgets of the first built-in drill that does the same to these machines, or cuts their power.

    Each of `services` has a budget; at least the time for a cold start.
    """
    lenient = create_drill([step], seed=0)
    budgets = dict.fromkeys(services, lenient.budgets(context)["vip"])
    if alike := _find_alike(step, context):
        return {**budgets, **alike.compute_budgets(context)}
    cut = _find_alike(replace(step, fault="power cut"), context) if step.fault in _LIKE_A_POWER_CUT else None
    return {**budgets, **lenient.compute_budgets(context), **(cut.compute_budgets(context) if cut else {})}


def _find_alike(step: FaultStep, context: BudgetContext) -> Drill | None:
    return next((drill for drill in _MODELS if _does_the_same(drill, step, context)), None)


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
