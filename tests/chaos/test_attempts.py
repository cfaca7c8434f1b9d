"""An inconclusive drill is repeated once, and only on a computer that also runs its target."""

import json
import time
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from chaos import monitor, runner
from chaos.record.history import Pressure
from common.verdict import Verdict
from haproof.compare.folders import find_runs
from health.part_state import PartState
from steps.drills import DrillRunner
from tests.chaos.test_chaos_drill import DRILL, fake_target  # noqa: F401

pytestmark = pytest.mark.slow


@pytest.fixture
def run(fake_target, monkeypatch):  # noqa: F811
    """Runs a drill, and calls one function during the fault of each attempt. Returns the verdicts."""
    monkeypatch.setattr("steps.drills.start_healer", lambda *_: nullcontext(fake_target.healer))
    folder = fake_target.folder / "drills" / DRILL.name
    monkeypatch.setattr(type(fake_target), "history", property(lambda _: runner.History.read(folder)))

    def run_drill(*attempts, is_local=True):
        def record_pressure(_, record):
            record(Pressure(machine="worker", is_local=is_local, began_s=time.monotonic() - 1, at_s=time.monotonic()))
            return nullcontext()

        def begin_attempt():
            left.pop(0)()

        left = list(attempts)
        monkeypatch.setattr(monitor, "record_pressure", record_pressure)
        fake_target.on_fault = begin_attempt
        DrillRunner(fake_target.session, "lab", 1, fake_target.folder, fake_target.add_message).run(DRILL)
        assert left == []
        fake_target.assert_healed()
        return [json.loads(file.read_text()) for file in sorted(folder.rglob("verdict.json"))]

    return run_drill


def stop():
    raise runner.DrillStopped("the cores are full")


def go_on():
    pass


def test_second_attempt_counts_and_names_the_first(run, tmp_path):
    first, second = run(stop, go_on)
    assert (first["verdict"], second["verdict"]) == (Verdict.INCONCLUSIVE, Verdict.PROVEN)
    assert (first["first_attempt"], second["first_attempt"]) == ("", first["reason"])
    assert (first["rates"].split()[0], second["rates"].split()[0]) == ("5", "2.5")
    assert [one.gaps for one in find_runs(tmp_path / "drills")] == [[]]


def test_no_third_attempt(run):
    assert [one["verdict"] for one in run(stop, stop)] == [Verdict.INCONCLUSIVE] * 2


def test_target_on_its_own_hardware_gets_one_fault(run):
    assert [one["verdict"] for one in run(stop, is_local=False)] == [Verdict.INCONCLUSIVE]


def test_failed_drill_is_not_repeated(run):
    (only,) = run(Mock(side_effect=runner.TargetFailed("the site stays down")))
    assert (only["verdict"], only["broken"]) == (Verdict.REFUTED, ["drill"])


def test_interrupted_drill_is_not_repeated(run, tmp_path):
    with pytest.raises(KeyboardInterrupt):
        run(Mock(side_effect=KeyboardInterrupt))
    assert not list(tmp_path.rglob("first-attempt"))


def test_first_attempt_stays_the_result_if_the_target_does_not_become_healthy(run, fake_target, monkeypatch):  # noqa: F811
    def stay_broken():
        fake_target.states["site"] = PartState("no replica is ready")
        stop()

    monkeypatch.setattr(runner, "HEALTHY_TIMEOUT_S", 0.5)
    assert [one["verdict"] for one in run(stay_broken)] == [Verdict.INCONCLUSIVE]
    assert any(line.startswith("not repeated: the target is not healthy") for line in fake_target.messages)
