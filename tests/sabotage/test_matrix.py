"""The matrix and the catalogue of mutations. These tests need no target."""

import json
from dataclasses import replace

import pytest

from certificate.features import list_scenarios
from common.verdict import Finding, Verdict
from tests.sabotage.catalogue import ALL_MUTATIONS
from tests.sabotage.features import FEATURES, LAYERS, SCENARIOS, WITH_CACHE, WITH_NAS
from tests.sabotage.matrix import (
    MutationResult,
    find_scenarios_without_failure,
    format_matrix,
    pick_mutations,
    pick_unrelated_scenarios,
)
from tests.sabotage.mutation import Mutation, change_nothing

MUTATION = Mutation("swap", ("No swap",), "in fstab", change_nothing)
FAILED, PASSED = Finding(Verdict.REFUTED, "found: in fstab"), Finding(Verdict.PROVEN)


def create_result(**findings: Finding) -> MutationResult:
    """Create the result of `MUTATION`; in the names of scenarios, `_` stands for a space."""
    return MutationResult(MUTATION, {name.replace("_", " "): finding for name, finding in findings.items()})


def test_mutation_is_detected_for_the_expected_reason_only() -> None:
    assert create_result(No_swap=FAILED).failure == ""
    assert "expected P12 to fail" in create_result(No_swap=PASSED).failure
    assert "expected P12 to fail" in create_result(No_swap=Finding(Verdict.REFUTED, "no connection")).failure
    assert "expected P12 to fail" in create_result(No_swap=Finding(Verdict.INCONCLUSIVE, "in fstab")).failure


def test_failure_of_an_unrelated_scenario_is_a_false_alarm() -> None:
    slow = create_result(No_swap=FAILED, One_node_answers_ARP=Finding(Verdict.INCONCLUSIVE, "slow"))
    assert "false alarm of “One node answers ARP”" in slow.failure
    assert replace(slow, mutation=replace(MUTATION, may=("P4",))).failure == ""
    assert create_result(No_swap=FAILED, One_node_answers_ARP=Finding(Verdict.NOT_TESTED, "two cores")).failure == ""


def test_mutation_that_could_not_be_applied_is_not_detected() -> None:
    result = replace(create_result(No_swap=FAILED), problem="no connection")
    assert result.failure == "no connection"
    assert "0 of 1 mutations detected" in "\n".join(format_matrix([result]))


def test_result_is_restored_from_its_record() -> None:
    result = replace(create_result(No_swap=FAILED), detection_s=12.5, undo_s=3.0)
    assert MutationResult.from_record(json.loads(json.dumps(result.to_record())), [MUTATION]) == result


def test_mutation_is_undetected_for_promises_that_did_not_fail() -> None:
    mutation = replace(MUTATION, scenarios=("No swap", "One node answers ARP"))
    assert MutationResult(mutation, {"No swap": FAILED}).undetected == ("P4",)


def test_mutation_of_a_scenario_without_a_promise_must_be_detected_too() -> None:
    name = "Dumps and logs are not served"
    mutation = replace(MUTATION, scenarios=(name,))
    assert MutationResult(mutation, {name: FAILED}).failure == ""
    assert MutationResult(mutation, {name: Finding(Verdict.PROVEN)}).undetected == (name,)


def test_scenarios_that_never_failed_are_listed() -> None:
    acceptance_and_disruptive = (
        {name for name, tags in SCENARIOS.items() if "drill" not in tags} - WITH_CACHE - WITH_NAS
    )
    assert {*find_scenarios_without_failure([create_result(No_swap=FAILED)])} == acceptance_and_disruptive - {"No swap"}


def test_seed_determines_the_unrelated_scenarios() -> None:
    first, second = (pick_unrelated_scenarios(MUTATION, seed, 5) for seed in (1, 2))
    assert first == pick_unrelated_scenarios(MUTATION, 1, 5)
    assert first != second
    assert all("acceptance" in SCENARIOS[name] and "P12" not in SCENARIOS[name] for name in first)


def test_seed_determines_the_sample_of_mutations_without_disruptive_scenarios() -> None:
    first, second = (pick_mutations(ALL_MUTATIONS, seed, 10) for seed in (1, 2))
    assert first == pick_mutations(ALL_MUTATIONS, 1, 10)
    assert first != second
    assert len(first) == 10
    assert all("acceptance" in SCENARIOS[name] for mutation in first for name in mutation.scenarios)


@pytest.mark.parametrize("seed", range(5))
def test_small_sample_contains_each_layer_once_at_most(seed: int) -> None:
    picked = pick_mutations(ALL_MUTATIONS, seed, 5)
    assert len({mutation.layer for mutation in picked}) == len(picked) == 5


def test_scenario_names_are_unique() -> None:
    assert len(SCENARIOS) == len(list_scenarios(FEATURES))


def test_catalogue_has_mutations_of_every_layer() -> None:
    assert len({mutation.name for mutation in ALL_MUTATIONS}) == len(ALL_MUTATIONS) >= 137
    assert {mutation.layer for mutation in ALL_MUTATIONS} == LAYERS


def test_scenarios_of_mutations_exist() -> None:
    assert {name for mutation in ALL_MUTATIONS for name in mutation.scenarios} <= SCENARIOS.keys()
