"""Apply each mutation to a built lab, check which scenarios fail, and undo the mutation."""

import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack

import pytest

from common.verdict import Finding, Verdict
from tests.sabotage.catalogue import ALL_MUTATIONS
from tests.sabotage.harness import MutationHarness
from tests.sabotage.matrix import RESULT, MutationResult, pick_mutations, pick_unrelated_scenarios
from tests.sabotage.mutation import Mutation

UNRELATED_SCENARIOS = 2  # number of scenarios that must pass in spite of the mutation

pytestmark = [pytest.mark.lab, pytest.mark.sabotage]


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """One test for each mutation, or for N of them with --mutations N."""
    if "mutation" not in metafunc.fixturenames:
        return
    count = metafunc.config.getoption("--mutations", default=None)
    mutations = ALL_MUTATIONS if count is None else pick_mutations(ALL_MUTATIONS, metafunc.config.option.seed, count)
    cases = [
        pytest.param(mutation, id=mutation.name, marks=[pytest.mark.slow_mutation] if mutation.is_disruptive else [])
        for mutation in mutations
    ]
    metafunc.parametrize("mutation", cases)


def test_mutation_is_detected(
    mutation: Mutation,
    harness: MutationHarness,
    note: Callable[[MutationResult], None],
    record_property: Callable[[str, object], None],
    pytestconfig: pytest.Config,
) -> None:
    seed = pytestconfig.option.seed
    unrelated = pick_unrelated_scenarios(mutation, seed, UNRELATED_SCENARIOS)
    findings: Mapping[str, Finding] = {}
    problem, started_s, detection_s = "", time.monotonic(), 0.0
    try:
        with ExitStack() as undo:
            if mutation.rollback:
                undo.callback(harness.roll_back)
            undo.enter_context(mutation.apply(harness))
            findings = harness.run_scenarios({*mutation.scenarios, *unrelated}, mutation.plugin, seed=seed)
            detection_s = time.monotonic() - started_s
    except Exception as error:  # noqa: BLE001 - the next mutation must not start on a broken target
        problem = f"it could not be applied or undone: {type(error).__name__}: {error}"
    row = MutationResult(mutation, findings, detection_s, 0.0, problem)
    recovery_error = ""
    try:
        harness.wait_until_healthy()
        # The scenarios that detected the mutation must pass again, whichever machine their drills hit.
        findings_after = harness.run_scenarios(row.detected, seed=seed + 1)
        recovery_error = "; ".join(
            f"after the undo, “{name}” is {finding.verdict}: {finding.reason}"
            for name, finding in findings_after.items()
            if finding.verdict is not Verdict.PROVEN
        )
    except Exception as error:  # noqa: BLE001 - as above
        recovery_error = f"the target did not recover: {type(error).__name__}: {error}"
    problem = "; ".join(part for part in (problem, recovery_error) if part)
    row = MutationResult(mutation, findings, detection_s, time.monotonic() - started_s - detection_s, problem)
    note(row)
    record_property(RESULT, row.to_record())
    if recovery_error:
        roll_back_or_exit(harness, mutation)
    assert not row.failure, row.failure


def roll_back_or_exit(harness: MutationHarness, mutation: Mutation) -> None:
    """Roll the target back to its snapshot; ends the run if there is none, or if the rollback fails."""
    try:
        if harness.has_snapshot:
            harness.roll_back()
            return
        reason = "there is no snapshot"
    except Exception as error:  # noqa: BLE001 - it ends the run with its reason
        reason = f"{type(error).__name__}: {error}"
    pytest.exit(f"{mutation.name} is not undone, and the rollback failed: {reason}; rebuild the target", returncode=1)
