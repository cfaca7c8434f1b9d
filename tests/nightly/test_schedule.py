"""Units, CI jobs, metrics and alerting rules, as the programs that read them see them."""

import shlex
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from typer.testing import CliRunner

from certificate.record import Notice
from common.verdict import Finding, Verdict
from haproof.commands.night import app
from nightly import RULES

needs_promtool = pytest.mark.skipif(not shutil.which("promtool"), reason="needs promtool")


def run(*command, **options):
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)


@pytest.fixture
def setup(site_file, tmp_path, monkeypatch):
    """Runs `night setup` in a folder with an odd name. systemctl only logs its arguments."""
    folder = tmp_path / '100% "my" $ite\'s'
    folder.mkdir()
    monkeypatch.chdir(folder)
    file = shutil.copy(site_file, folder)
    (tmp_path / "systemctl").write_text(f'#!/bin/sh\necho "$@" >> {tmp_path}/calls\n')
    (tmp_path / "systemctl").chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return lambda *options: CliRunner().invoke(app, ["setup", "--user", "--env", file, *options])


@pytest.fixture
def units(tmp_path):
    """The folder of the units, after the owner has written the variables."""
    (tmp_path / "config/haproof").mkdir(parents=True)
    (tmp_path / "config/haproof/lab.env").write_text("MAIL_URL=a\nHOOK_URL=b\nHEARTBEAT_URL=c\n")
    return tmp_path / "config/systemd/user"


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd")
def test_systemd_accepts_the_units(setup, units):
    assert setup("--chaos", "lab").exit_code == 0
    result = run("systemd-analyze", "verify", "--man=no", *units.iterdir())
    assert (len([*units.iterdir()]), result.returncode, "haproof" in result.stderr) == (6, 0, False), result.stderr
    assert '100%% \\"my\\" $$ite\'s/site.toml" --chaos=lab' in (units / "haproof-lab-night.service").read_text()


def test_second_setup_changes_nothing_and_removal_leaves_nothing(setup, units, tmp_path):
    assert setup().stdout.count("wrote ") == 4
    assert "enable --now haproof-lab-night.timer haproof-lab-send.timer" in (tmp_path / "calls").read_text()
    assert setup().stdout.startswith("The units are unchanged.")
    assert (setup("--remove").exit_code, [*units.iterdir()]) == (0, [])
    assert "disable --now haproof-lab-night.timer" in (tmp_path / "calls").read_text()


def test_variables_that_systemd_would_lack_are_named(setup, tmp_path):
    result = setup()
    assert (result.exit_code, "HEARTBEAT_URL, HOOK_URL, MAIL_URL" in result.stderr) == (2, True)
    assert not (tmp_path / "config").exists()


def test_drills_need_the_name_of_the_environment(setup, units):
    assert (setup("--chaos", "other").exit_code, units.exists()) == (2, False)


def test_ci_jobs_run_the_night(setup):
    gitlab = yaml.safe_load(setup("--ci", "gitlab").stdout)["haproof-night"]["script"][0]
    step = yaml.safe_load(setup("--ci", "github").stdout)["jobs"]["night"]["steps"][3]
    lines = [line for script in (gitlab, step["run"]) for line in script.splitlines() if "night run" in line]
    commands = [shlex.split(line.strip().removeprefix("exec ")) for line in lines]
    assert commands == [["haproof", "night", "run", f"--env={Path.cwd()}/site.toml"]] * 2
    assert step["env"]["MAIL_URL"] == "${{ secrets.MAIL_URL }}"


@needs_promtool
def test_metrics_are_valid_and_have_all_names_that_the_rules_use(nights, tmp_path):
    nights.run({'A "scenario"': Finding(Verdict.REFUTED, "no")}, [Notice(subject="a disk", text="full")])
    text = (tmp_path / "haproof.prom").read_text()
    result = run("promtool", "check", "metrics", input=text)
    assert result.returncode == 0, result.stderr
    assert r'_seconds{environment="lab",severity="failed",subject="A \"scenario\""} 1.7972172e+09' in text
    used = {word for word in RULES.read_text().translate(str.maketrans("({)", "   ")).split() if "haproof_" in word}
    assert used <= {line.partition("{")[0] for line in text.splitlines()}


@needs_promtool
def test_alerts_fire():
    result = run("promtool", "test", "rules", Path(__file__).with_name("alerts.test.yml"))
    assert result.returncode == 0, result.stdout + result.stderr
