"""The commands of the printed CI jobs on the lab, each time in an empty home folder: twice, and once cancelled.

`make long SUITE=ci-jobs` runs these tests. This process stays outside the lab's network: pip needs its index.
"""

import json
import os
from datetime import datetime, timedelta
from xml.etree import ElementTree

import pytest

from chaos.faults.journal import Journal
from common.poll import poll
from lab.paths import Paths
from tests.support.ci_jobs import Pipeline, commit
from tests.support.live_lab import ROOT, run_haproof

pytestmark = [pytest.mark.lab, pytest.mark.faults]
OF_COMPUTER = ("PIP_", "SSL_", "REQUESTS_", "HAPROOF_LAB_")  # how it reaches its package index and its lab
FAULT_TIMEOUT_S = 1200  # a night installs haproof and checks the site first
# An edit that restarts nothing, and can affect only the drill connector-power.
WEIGHT = 'extends = ["lab"]\n[[machines]]\nname = "srv-tunnel01"\ncpu_units = {}\n'


@pytest.fixture
def create_pipeline(tmp_path):
    """All pipelines of a test share the repository and the CI system's cache."""

    def create(system, *options):
        words = ("night", "setup", "--env=site.toml", "--chaos=lab", f"--ci={system}", *options)
        printed = run_haproof(*words, cwd=tmp_path / "repository")
        assert printed.returncode == 0, printed.stderr
        variables = {"HAPROOF_SOURCE": f"{ROOT}[lab]", "HAPROOF_STATE_KEY": "a long passphrase", "RUNS": "1"}
        own = {name: value for name, value in os.environ.items() if name.startswith(OF_COMPUTER)}
        own |= {"XDG_CACHE_HOME": str(Paths.default().cache.parent), "HAPROOF_LAB_SHARE": "1"}
        return Pipeline(system, printed.stdout, tmp_path / "repository", tmp_path, variables, system_variables=own)

    yield create
    assert run_haproof("build").returncode == 0


def list_cases(pipeline, folder):
    assert pipeline.run() == 0, pipeline.log.read_text()
    return {case.get("name") for case in ElementTree.parse(pipeline.work / folder / "junit.xml").iter("testcase")}


def cancel_during_fault(pipeline):
    def list_pending():
        files = pipeline.home.glob(".local/state/haproof/**/broken.json")
        return [fault for file in files for fault in Journal(file).list_pending()]

    def has_fault(job):
        assert job.poll() is None, pipeline.log.read_text()
        return bool(list_pending())

    def has_power_cut():
        return json.loads(run_haproof("status", "--json").stdout)["parts"]["machines"] != "healthy"

    assert pipeline.run(lambda job: poll("a fault", lambda: has_fault(job), timeout_s=FAULT_TIMEOUT_S)) != 0
    log = pipeline.log.read_text()
    # GitHub's SIGINT lets the drill undo its fault. GitLab's SIGTERM ends the drill, and leaves that to the healer.
    assert ("stopping early: it was interrupted" if pipeline.system == "github" else "healed: ") in log, log
    assert not list_pending(), log
    assert not has_power_cut()
    poll("a healthy site", lambda: run_haproof("status").returncode == 0, timeout_s=300, interval_s=5)


def test_job_for_a_change_compares_twice_and_heals_when_it_is_cancelled(create_pipeline, tmp_path):
    commit(tmp_path / "repository", {"site.toml": 'extends = ["lab"]\n'})
    for system, weight in (("github", 210), ("gitlab", 220)):
        commit(tmp_path / "repository", {"site.toml": WEIGHT.format(weight)})
        pipeline = create_pipeline(system, "--change")
        assert list_cases(pipeline, "out/changes/lab")
        assert "connector-power" in (pipeline.work / "out/changes/lab/summary.md").read_text()
    commit(tmp_path / "repository", {"site.toml": WEIGHT.format(230)})
    cancel_during_fault(create_pipeline("gitlab", "--change"))


def test_second_night_remembers_the_first_and_a_cancelled_one_heals(create_pipeline, tmp_path):
    now = datetime.now()
    hours = f'at = "{now:%H:%M}"\ndrill_hours = "{now:%H:%M}-{now + timedelta(hours=4):%H:%M}"\n'
    commit(tmp_path / "repository", {"site.toml": f'extends = ["lab"]\n[nightly]\n{hours}'})
    first, second = (list_cases(create_pipeline(system), "out/nights/lab") for system in ("gitlab", "github"))
    assert len(second - first) == 1, "each night has another drill"
    cancel_during_fault(create_pipeline("github"))
