"""A pytest plugin: the owner's drills run after the built-in ones, with the same permission.

They have no step definitions. `chaos.own` has turned all their steps into the drill's limits, which its judge checks.
"""

import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from certificate.features import Scenario
from certificate.run.scenarios import OWN_SCENARIOS, SCENARIO
from certificate.verdict import DRILL, OWN_DRILL
from chaos.own.drills import OwnDrill, load_own_drills
from chaos.own.feature import FeatureInvalid
from common.text import fill
from common.verdict import Inconclusive
from environments.load import EnvironmentInvalid
from steps.drills import DrillRunner

MODULE = Path(__file__).resolve().parents[1] / "features/test_promises.py"  # it gets a test for each drill
OWN_DRILLS = pytest.StashKey[list[OwnDrill]]()


class OwnDrillTest(pytest.Function):
    """The test of an owner's drill."""

    own: OwnDrill

    def repr_failure(self, excinfo: pytest.ExceptionInfo[BaseException]) -> Any:  # type: ignore[override]
        """For a result of the drill: the scenario and the reason, instead of a traceback."""
        if not isinstance(excinfo.value, AssertionError | Inconclusive):
            return super().repr_failure(excinfo)
        return f"{self.own.place}\n{self.own.drill.scenario}\n\n{fill(str(excinfo.value))}"


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker of these drills."""
    config.addinivalue_line("markers", f"{OWN_DRILL}: a drill of a feature file beside the environment file")


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Read the feature files; an error ends the run with exit code 2, before the target is opened."""
    config = session.config
    try:
        config.stash[OWN_DRILLS] = drills = load_own_drills(config.option.env)
    except (FeatureInvalid, EnvironmentInvalid) as error:
        sys.stderr.write(f"{error}\n")
        pytest.exit("nothing was built or tested", returncode=2)
    config.stash[OWN_SCENARIOS] = {_identify(own): own.drill.scenario for own in drills}


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Add a test for each drill to those of the built-in scenarios."""
    report = yield
    if isinstance(collector, pytest.Module) and collector.path.resolve() == MODULE:
        report.result += [_create_test(collector, own) for own in collector.config.stash[OWN_DRILLS]]
    return report


def _identify(own: OwnDrill) -> Scenario:
    return Scenario(own.place.file.name, own.drill.description)


def _create_test(module: pytest.Module, own: OwnDrill) -> pytest.Function:
    def run(drills: DrillRunner, request: pytest.FixtureRequest) -> None:
        drills.run_for(request, own.drill)

    test = OwnDrillTest.from_parent(module, name=own.drill.name, callobj=run)
    test.own = own
    test.stash[SCENARIO] = _identify(own)
    test.add_marker(DRILL)
    test.add_marker(OWN_DRILL)
    return test
