"""What visitors and editors get now, by the checks of `status`."""

import pytest
from pytest_bdd import then

from common.poll import NotYet, poll
from diagnosis.trace import Tracer
from health.built import TargetState
from provisioning.session import Session

TRACE_TIMEOUT_S, TIMEOUT_S = 40, 90


@then("a visitor gets a whole page, and an editor could write, at every replica")
def people_are_served(target: Session, pytestconfig: pytest.Config) -> None:
    """Fails with the error of the first layer that fails. One that only waits, as for a backup, is asked again."""
    state = TargetState(target)

    def list_failures() -> list[str]:
        trace = Tracer(state, pytestconfig.option.env, TRACE_TIMEOUT_S).trace()
        causes = {cause.what: cause for cause in (*trace.pages, *trace.writes)}.values()
        found = [line for cause in causes for line in (cause.what, *cause.evidence)]
        if any(cause.certain for cause in causes):
            return found
        if (page := state.front_page()).is_late:
            raise NotYet("; ".join([f"{page} at the virtual address", *found]))
        if not page.is_healthy:
            return [f"{page} at the virtual address", *found]
        if causes or not trace.editors.is_healthy:
            raise NotYet("; ".join(found) or f"editors: {trace.editors}")
        return []

    failures = poll("responses to visitors and editors", list_failures, timeout_s=TIMEOUT_S, interval_s=5)
    assert not failures, f"expected a site that works, found: {'; '.join(failures)}"
