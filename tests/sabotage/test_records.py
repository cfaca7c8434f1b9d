"""Mutations of a drill's result: each Then step of its scenario must fail for one of them. Needs no target."""

from collections.abc import Callable, Mapping
from dataclasses import replace

import pytest

from chaos.drills import DRILLS
from chaos.evaluation.drill import DrillResult
from common.verdict import Finding, Inconclusive, Verdict
from tests.chaos.test_chaos_steps import OF_NODES, SCENARIOS, create_passing_result, find_step_function

LATE = Finding(Verdict.REFUTED, "it was back too late")
UNKNOWN = Finding(Verdict.INCONCLUSIVE, "it was never undone")


def exceed_budgets(result: DrillResult) -> DrillResult:
    """Return a result in which every service exceeded its downtime budget."""
    waits = tuple(replace(wait, seconds=wait.seconds + 0.1) for wait in result.waits)
    return replace(result, services=tuple(replace(service, finding=LATE) for service in result.services), waits=waits)


def recover_before_heal(result: DrillResult) -> DrillResult:
    """Return a result in which every service was up again before the fault was undone."""
    services = (
        replace(service, outages=tuple(replace(outage, ended_s=15.0) for outage in service.outages))
        for service in result.services
    )
    return replace(result, services=tuple(services))


def lose_writes(result: DrillResult) -> DrillResult:
    """Return a result in which one write of each kind is lost."""
    return replace(result, writes=tuple(replace(writes, lost=("one",)) for writes in result.writes))


def stop_before_recovery(result: DrillResult) -> DrillResult:
    """Return the result of a drill that stopped before the target was healthy again."""
    return replace(result, drill_findings=(UNKNOWN,), redundant_s=None)


RESULT_MUTATIONS: Mapping[str, Callable[[DrillResult], DrillResult]] = {
    "late": exceed_budgets,
    "back_early": recover_before_heal,
    "lost": lose_writes,
    "never_whole": stop_before_recovery,
}
THEN_STEPS = sorted(
    {(drill.name, step.name)
     for scenario in SCENARIOS
     for drill in DRILLS.values()
     if drill.when in {step.name for step in scenario.steps}
     for step in scenario.steps if step.type == "then" and step.name not in OF_NODES}
)  # fmt: skip


@pytest.mark.parametrize(("drill", "sentence"), THEN_STEPS)
def test_then_step_fails_for_a_mutation_of_the_result(drill: str, sentence: str) -> None:
    result, check = create_passing_result(DRILLS[drill]), find_step_function(sentence)
    check(result)
    detected = []
    for name, mutate in RESULT_MUTATIONS.items():
        try:
            check(mutate(result))
        except (AssertionError, Inconclusive):
            detected.append(name)
    assert detected, f"“{sentence}” of {drill} fails for no mutation"
