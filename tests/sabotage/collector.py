"""A pytest plugin that runs selected scenarios and writes their results as JSON instead of a certificate."""

import json
from pathlib import Path

import pytest

from certificate.pytest_plugin import PLUGIN, Certificate
from certificate.run.scenarios import get_template


class ResultCollector(Certificate):
    """Collects results as the certificate does, but writes no certificate: the target is misconfigured on purpose."""

    def __init__(self, config: pytest.Config, folder: Path, results: Path) -> None:
        super().__init__(config, folder)
        self._file = results

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        """Write the finding of every selected scenario."""
        self._results.finish()
        selected = {_get_scenario_name(item) for item in session.items}
        findings = {s.name: (s.verdict, s.reason) for s in self.scenarios() if s.name in selected}
        self._file.write_text(json.dumps(findings))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--scenarios", type=Path, required=True, help="JSON file with the names of the scenarios to run")
    parser.addoption("--results", type=Path, required=True, help="JSON file to write their results to")


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    """Replace the certificate's plugin."""
    certificate = config.pluginmanager.unregister(name=PLUGIN)
    assert isinstance(certificate, Certificate)
    features = config.rootpath / str(config.getini("bdd_features_base_dir"))
    config.pluginmanager.register(ResultCollector(config, features, config.option.results), PLUGIN)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect all scenarios that are not in the file of --scenarios."""
    names = set(json.loads(config.option.scenarios.read_text()))
    items[:] = [item for item in items if _get_scenario_name(item) in names]


def _get_scenario_name(item: pytest.Item) -> str:
    """Return the name of the scenario that a test runs; empty for other tests."""
    template = get_template(item)
    return template.name if template else ""
