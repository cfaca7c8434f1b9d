"""The installed command runs an owner's feature file in an empty folder, on `tests.support.file_target`."""

import json
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from bs4 import BeautifulSoup

from certificate.record import Record
from certificate.verdict import Outcome
from common.poll import poll
from common.verdict import Verdict
from tests.command.test_installed import prefix  # noqa: F401 - a fixture
from tests.support.wheel import ROOT, TIMEOUT_S, run

pytestmark = pytest.mark.slow
TITLE = 'Strict <script>alert(1)</script> [/b] ../"x"'
FEATURE = f"""\
Feature: Mine
  Scenario: A data node fails
    When the power of "srvdbm01" is cut for 1 second
    Then visitors are without pages for at most 10 seconds
    And no acknowledged write is lost

  Scenario: {TITLE}
    When the power of "SQL node" is cut for 3 seconds
    Then visitors are without pages for at most 1 second
"""
GOOD, STRICT = "own-a-data-node-fails", "own-strict-script-alert-1-script-b-x"
ENV, CHAOS = "--env=site.toml", "--chaos=site"


@dataclass
class Owner:
    folder: Path
    target: Path
    variables: dict

    def start(self, *arguments):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.Popen(["haproof", *arguments], cwd=self.folder, env=self.variables, **pipes)

    def run(self, *arguments):
        with self.start(*arguments) as process:
            output = process.communicate(timeout=TIMEOUT_S)[0]
        return process.returncode, " ".join(output.split())

    def list_events(self):
        return [line for line in (self.target / "log").read_text().splitlines() if line != "open"]


@pytest.fixture
def owner(prefix, tmp_path):  # noqa: F811
    folder, target = tmp_path / "owner", tmp_path / "target"
    for each in (folder, target):
        each.mkdir()
    shutil.copy(ROOT / "tests/support/file_target.py", target / "sitecustomize.py")
    (target / "log").touch()
    # No such provider exists, so nothing can start the lab.
    (folder / "site.toml").write_text('extends = ["lab"]\nname = "site"\n[hypervisor]\nprovider = "absent"\n')
    (folder / "mine.feature").write_text(FEATURE, encoding="utf-8-sig", newline="\r\n")
    tree = next(prefix.glob("lib/*/site-packages/haproof/tree"))
    variables = {"PATH": f"{prefix}/bin:{os.defpath}", "HOME": str(tmp_path), "FILE_TARGET": str(target)}
    return Owner(folder, target, variables | {"PYTHONPATH": f"{target}:{tree}"})


def test_strict_limit_fails_the_scenario_the_drill_and_the_certificate(owner):
    code, output = owner.run("certify", ENV, CHAOS, "-m", "own_drill")
    assert (code, "1 failed, 1 passed" in output) == (1, True), output
    assert "✓ Own drill: A data node fails" in output
    assert f"Own drill: {TITLE}: " in output.partition("Not certified: ")[2].partition("The page: ")[0]
    assert [word for word in ("rootdir", "test_promises.py", "deselected") if word in output] == []
    assert owner.list_events() == ["build", "stop 211", "start 211", "stop 220", "start 220"]
    folder = owner.folder / "out/site/latest"
    record = Record.read(folder)
    assert [(one.feature, one.name, one.verdict) for one in record.own_drills] == [
        ("mine.feature", "Own drill: A data node fails", Verdict.PROVEN),
        ("mine.feature", f"Own drill: {TITLE}", Verdict.REFUTED),
    ]
    reason = json.loads((folder / f"drills/{STRICT}/verdict.json").read_text())["reason"]
    assert reason.endswith("1 s allowed by the scenario")
    assert (record.outcome, record.reasons) == (Outcome.NOT_CERTIFIED, (f"Own drill: {TITLE}: {reason}",))
    for page in (folder / "certificate.html", folder / f"drills/{STRICT}/report.html"):
        assert "<script>alert" not in page.read_text()
        assert f"Scenario: {TITLE}" in BeautifulSoup(page.read_text(), "html.parser").get_text()

    (owner.folder / "mine.feature").unlink()
    code, output = owner.run("chaos", "judge", str(folder / "drills" / STRICT))
    assert (code, reason in output, TITLE in output, "s of 1 s" in output) == (1, True, True, True), output


def test_pytest_of_a_checkout_runs_one_drill_from_another_folder(owner):
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", ROOT / "features", ENV, CHAOS, "-k", GOOD]
    variables = owner.variables | {"PYTHONPATH": f"{owner.target}:{ROOT}"}
    result = run(*command, "--no-build", cwd=owner.folder, env=variables)
    assert (result.returncode, owner.list_events()) == (0, ["stop 211", "start 211"]), result.stdout
    record = Record.read(owner.folder / "out/site/latest")
    assert (record.outcome, record.own_summary) == (Outcome.CHECKED, "own drills: 1 not tested, 1 passed")


def test_without_permission_no_fault_is_injected(owner):
    _, output = owner.run("certify", ENV, "-m", "own_drill")
    assert "2 scenarios: permit it by repeating the environment's name: --chaos site" in output
    assert owner.list_events() == ["build"]
    assert "Own drills: 2 not tested." in (owner.folder / "out/site/latest/certificate.html").read_text()


def test_own_drills_are_listed_planned_and_selected_with_the_core_drills(owner):
    listed = json.loads(owner.run("chaos", "list", "--json", ENV)[1])["drills"]
    assert [row["name"] for row in listed[-2:]] == [GOOD, STRICT]
    assert f"{STRICT} Scenario: {TITLE}" in owner.run("chaos", "list", ENV)[1]
    for plan in (("certify", "--plan"), ("plan",)):
        assert f"--chaos site: {GOOD} power cut: srvdbm01, for 1 s" in owner.run(*plan, ENV)[1]
    _, output = owner.run("certify", ENV, CHAOS, "--collect-only", "-q")
    assert (f"::{GOOD}" in output, "loses_its_power" in output, "kubelet_stops" in output) == (True, True, False)
    assert owner.list_events() == ["build", "build"]  # of the plans


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [(("certify", CHAOS), 2), (("certify", "--plan"), 2), (("build",), 1), (("chaos", "run", GOOD, CHAOS), 2)],
)
def test_error_in_a_feature_file_comes_before_the_target_is_opened(owner, arguments, expected):
    (owner.folder / "mine.feature").write_text(FEATURE.replace("SQL node", "SQL nod"))
    code, output = owner.run(*arguments, ENV)
    assert output.startswith("mine.feature:8: no machine or role is called “SQL nod”; did you mean SQL node"), output
    assert (code, (owner.target / "log").read_text()) == (expected, "")


def test_healer_undoes_the_fault_after_kill_9(owner):
    (owner.folder / "mine.feature").write_text(FEATURE.replace("cut for 1 second", "cut for 10 minutes"))
    with owner.start("chaos", "run", GOOD, ENV, CHAOS) as process:
        try:
            poll("the fault", (owner.target / "211.off").exists, timeout_s=120, interval_s=0.1)
        finally:
            process.kill()
        (owner.folder / "mine.feature").write_text("no Gherkin")  # healing must not depend on it
        process.communicate(timeout=TIMEOUT_S)  # until the healer has closed the pipe too
    assert owner.list_events() == ["stop 211", "start 211"]
    code, output = owner.run("heal", ENV)
    assert (code, "healed: power cut of srvdbm01, by the healer" in output) == (0, True), output
