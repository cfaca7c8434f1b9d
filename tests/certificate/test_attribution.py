"""A broken rule breaks the promise that it is about."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from certificate.features import Scenario, list_scenarios
from certificate.record import with_verdicts
from certificate.run.scenarios import ScenarioResults, ScenarioRun
from certificate.run.subject import Subject
from chaos.drills import DRILLS
from chaos.evaluation.report import build_verdict
from common.verdict import Verdict
from tests.support.drill_records import DATA, PAGES, READERS, Loss
from tests.support.planned_records import built, judge

FEATURES = Path(__file__).parents[2] / "features"
SLOW_READ = Loss(READERS, 1, 0.1, how="slow", delay_s=4.1, number=0)
LOST_ROW = Loss(("write/row",), -1, 0.2, how="lost", number=0)


@pytest.mark.parametrize(
    ("drill", "losses", "broken"),
    [
        ("data-node-power", [SLOW_READ], {"P3"}),
        ("data-node-power", [Loss(DATA, 0.2, 40, number=0)], {"P5"}),
        ("data-node-power", [SLOW_READ, Loss(DATA, 0.2, 40, number=0)], {"P3", "P5"}),
        ("data-node-power", [LOST_ROW], {"P5", "P14"}),
        ("connector-power", [Loss(READERS, 0.2, 25)], {"P9"}),
        ("everything-off", [Loss(PAGES, 0.2, 10_000)], {"P12"}),
        ("everything-off", [LOST_ROW], {"P12", "P14"}),
    ],
)
def test_failed_drill_refutes_only_these_promises(tmp_path, drill, losses, broken):
    plan = built("cached", drill).changed(recovery_s=30)
    judged = judge(
        replace(plan, intervals_s={one: plan.intervals_s[one] for one in (*PAGES, *READERS, *DATA)}), *losses
    )
    build_verdict(judged.history, judged.result).write(tmp_path / "verdict.json")
    template = next(one for one in list_scenarios(FEATURES) if DRILLS[drill].when in [step.name for step in one.steps])
    results = ScenarioResults(Mock(stash={}), FEATURES)
    results._scenario_runs[Scenario.of(template)] = ScenarioRun([judged.result.finding], folders=[tmp_path])
    scenarios = results.list_records(None, None)
    promises = with_verdicts(Subject(FEATURES / "promises.toml").list_promises(scenarios, tmp_path), scenarios)
    assert {row.promise.id for row in promises if row.verdict is Verdict.REFUTED} == broken, judged.text
    assert not [row.promise.id for row in promises if row.verdict is Verdict.PROVEN]
