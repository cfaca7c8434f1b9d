"""Mutations of a target with page caches: `pytest tests/sabotage -k full_caches --env cached --chaos cached`."""

import pytest

from common.poll import NotYet
from common.verdict import Verdict
from diagnosis.cause import SiteState
from diagnosis.checks import ANSWER_S, diagnose
from environments.load import find_environment, load_environment
from health.built import TargetState
from tests.sabotage.layers.page_cache import ALL_REPLICAS_STOPPED, WRONG_RULES
from tests.sabotage.matrix import MutationResult

pytestmark = [pytest.mark.lab, pytest.mark.sabotage]


@pytest.fixture
def cached_harness(request, pytestconfig):
    if not load_environment(find_environment(pytestconfig.option.env)).page_cache:
        pytest.skip("needs a page cache: --env cached --chaos cached")
    return request.getfixturevalue("harness")


@pytest.mark.parametrize("mutation", WRONG_RULES, ids=lambda mutation: mutation.name)
def test_wrong_rules_are_found_with_full_caches(cached_harness, mutation):
    with mutation.apply(cached_harness):
        assert MutationResult(mutation, cached_harness.run_scenarios(mutation.scenarios)).failure == ""


def test_site_without_replicas_is_neither_healthy_nor_certified_with_full_caches(cached_harness):
    harness, mutation = cached_harness, ALL_REPLICAS_STOPPED
    with mutation.apply(harness):
        with pytest.raises(NotYet, match="site: HTTP 503"):
            TargetState(harness.session).check_healthy()
        answer, _ = diagnose(harness.session, harness.env, ANSWER_S)
        assert answer.site is SiteState.DOWN
        assert answer.sentence.startswith("The site is down, apart from cached pages")
        assert MutationResult(mutation, harness.run_scenarios(mutation.scenarios)).failure == ""
    harness.wait_until_healthy()
    assert {finding.verdict for finding in harness.run_scenarios(mutation.scenarios).values()} == {Verdict.PROVEN}
