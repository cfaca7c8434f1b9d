"""Every drill scenario checks services that its drill has budgets for: otherwise it would pass without a check."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from pytest_bdd.steps import step_function_context_registry

from certificate.features import get_tags, list_scenarios
from chaos.drills import DRILLS, Drill
from chaos.evaluation.drill import DrillResult
from chaos.evaluation.injected import InjectedFault
from chaos.evaluation.outages import Outage
from chaos.evaluation.service import ServiceResult
from chaos.evaluation.writes import WriteSummary
from chaos.limits import build_time_limit
from common.verdict import Finding, Inconclusive, Verdict
from results.waits import Wait
from steps.drills import check_down_until_heal, check_downtime, uploads_wait, writes_kept
from tests.chaos.test_chaos_fault import compute_budgets
from tests.sabotage.features import FEATURES

PROVEN = Finding(Verdict.PROVEN)
# Steps that check the nodes themselves, after the drill.
OF_NODES = (
    "the kubelet of each of them was started once",
    "each of them still has all that was configured",
    "visitors notice nothing, and each worker stays Ready",
)
SCENARIOS = [scenario for scenario in list_scenarios(FEATURES) if "drill" in get_tags(scenario)]
FAULT = InjectedFault("power cut", ("a",), inject_began_s=10, inject_ended_s=11, heal_began_s=30, heal_ended_s=31)


def create_passing_result(drill: Drill) -> DrillResult:
    """Return the evaluation of a target that uses its budgets completely and loses nothing."""
    services = []
    for service, budget in compute_budgets(drill).items():
        # A service without failover is down until the heal.
        outages = (
            (Outage(service, 10, 35, 0.1, total=True, requests=9, failed=9, errors=()),)
            if budget.during_fault_s
            else ()
        )
        causes = tuple((service,) for _ in outages)
        services.append(ServiceResult(service, outages, causes, build_time_limit(service, budget), 25.0, PROVEN))
    no_names: tuple[str, ...] = ()
    writes = tuple(
        WriteSummary(item_type, 9, 9, lost=no_names, unsaved=no_names, duplicated=no_names, corrupted=no_names)
        for item_type in ("row", "post", "upload")
    )
    waits = (Wait("a", "editors", 15),)
    return DrillResult((FAULT,), tuple(services), writes, 1.0, 9.0, (), PROVEN, waits=waits)


def find_step_function(sentence: str) -> Callable[[DrillResult], None]:
    """Return the function of a `then` step."""
    step_functions: list[Any] = [
        context.step_func
        for context in step_function_context_registry.values()
        if context.type == "then" and context.parser.is_matching(sentence)
    ]
    assert len(step_functions) == 1, sentence
    step_function: Callable[[DrillResult], None] = step_functions[0]
    return step_function


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_every_drill_step_can_be_checked(scenario: Any) -> None:
    description = next(step.name for step in scenario.steps if step.type == "when")
    drill = next(drill for drill in DRILLS.values() if drill.when == description)
    for step in scenario.steps:
        if step.type == "then" and step.name not in OF_NODES:
            find_step_function(step.name)(create_passing_result(drill))


def test_service_without_budget_is_inconclusive() -> None:
    result = create_passing_result(DRILLS["replica-deleted"])
    check_downtime(result, ("vip",))
    with pytest.raises(Inconclusive, match="no downtime budget for database reads"):
        check_downtime(result, ("vip", "sql"))


def test_no_downtime_step_is_inconclusive_if_budget_allows_downtime() -> None:
    result = create_passing_result(DRILLS["worker-power"])
    with pytest.raises(Inconclusive, match="allows downtime for pages, LAN"):
        check_downtime(result, ("page/vip",), downtime_allowed=False)


def test_recovery_before_heal_fails_down_until_heal_step() -> None:
    result = create_passing_result(DRILLS["sql-power"])
    check_down_until_heal(result, ("sql",))
    services = tuple(
        replace(service, outages=tuple(replace(outage, ended_s=20.0) for outage in service.outages))
        for service in result.services
    )
    with pytest.raises(AssertionError, match="found an earlier recovery"):
        check_down_until_heal(replace(result, services=services), ("sql",))


def test_only_uploads_sent_during_fault_must_wait() -> None:
    """Afterwards, the virtual address comes back a little later than the replicas."""
    result = create_passing_result(DRILLS["file-server-power"])

    def fail_upload(sent_s: float) -> DrillResult:
        return replace(result, writes=tuple(replace(summary, failed_s=(sent_s,)) for summary in result.writes))

    uploads_wait(fail_upload(36))
    with pytest.raises(AssertionError, match="expected every upload to wait, found 1 of 9 failed"):
        uploads_wait(fail_upload(12))


def test_reason_for_early_stop_comes_first() -> None:
    result = create_passing_result(DRILLS["kubelet-stopped"])
    unchecked_writes = tuple(replace(summary, checked=False) for summary in result.writes)
    finding = Finding(Verdict.INCONCLUSIVE, "the drill stopped early: healing failed")
    with pytest.raises(Inconclusive, match="did not check its writes"):
        writes_kept(replace(result, writes=unchecked_writes))
    with pytest.raises(Inconclusive, match="healing failed"):
        writes_kept(replace(result, writes=unchecked_writes, drill_findings=(finding,)))
