"""The repeated runs on a healthy target: their loads, their exit code, and how they continue."""

from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from common.verdict import Verdict
from tests.sabotage import quiet
from tests.sabotage.harness import ScenariosNotRun
from tests.support.unfinished_run import PassedTests


class Harness:
    """Returns one verdict for each run, and notes the load during it."""

    def __init__(self):
        self.environment = SimpleNamespace(page_cache=None)
        self.verdicts, self.load, self.loads = [], "", []

    @contextmanager
    def under(self, load):
        self.load = load
        try:
            yield
        finally:
            self.load = ""

    def roll_back(self):
        assert not self.load

    def run_scenarios(self, _scenarios):
        if not self.verdicts:
            raise ScenariosNotRun("interrupted")
        self.loads.append(self.load)
        return {"front page": SimpleNamespace(verdict=self.verdicts.pop(0), reason="no answer")}


@pytest.fixture
def run(monkeypatch, tmp_path):
    harness, passed = Harness(), PassedTests(tmp_path, tmp_path / "passed.json")
    monkeypatch.setattr(quiet, "prepare_harness", lambda *_, **__: harness)
    monkeypatch.setattr(quiet, "PassedTests", lambda _: passed)
    for load in quiet.LOADS:
        monkeypatch.setitem(quiet.LOADS, load, lambda load=load: harness.under(load))

    def run_command(options, verdicts):
        harness.verdicts, harness.loads = list(verdicts), []
        monkeypatch.setattr("sys.argv", ["quiet", *options.split()])
        return quiet.main(), harness.loads

    return run_command


@pytest.mark.parametrize(
    ("options", "loads"),
    [("", ["calm", "busy"] * 5), ("--runs 5 --load calm", ["calm"] * 5), ("--runs 5 --load busy", ["busy"] * 5)],
)
def test_runs_have_the_selected_load(run, options, loads):
    assert run(options, [Verdict.PROVEN] * 10) == (0, loads)


def test_one_false_alarm_fails_the_command(run, capsys):
    assert run("--runs 2", [Verdict.REFUTED, Verdict.PROVEN]) == (1, ["calm", "busy"])
    assert "front page: refuted no answer" in capsys.readouterr().out


def test_a_run_that_passed_counts_only_for_its_own_load(run):
    assert run("--runs 2 --load calm", [Verdict.PROVEN]) == (quiet.NOT_RUN, ["calm"])
    assert run("--runs 2 --load busy", [Verdict.PROVEN] * 2) == (0, ["busy", "busy"])
    assert run("--runs 2 --load calm", [Verdict.PROVEN] * 2) == (0, ["calm"])
