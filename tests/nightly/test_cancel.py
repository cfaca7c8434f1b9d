"""Signals reach the command of a night, and each runner's cancellation of a real drill leaves no fault."""

import json
import signal
import sys

import pytest

from common.poll import poll
from common.verdict import Verdict
from environments.load import load_site
from nightly import runs
from nightly.jobs import CiJobs
from tests.chaos.test_existing_site_drills import FEATURE, pve, site  # noqa: F401 - fixtures
from tests.support.ci_jobs import Pipeline, commit
from tests.support.live_lab import ROOT

pytestmark = pytest.mark.slow
# Sends signals to the night, and reports the ones that it gets.
COMMAND = """
trap 'echo interrupted >&2; stopping=1' INT
for name in {signals}; do kill -s $name $PPID; sleep 0.1; done
for _ in $(seq 600); do [ -n "$stopping" ] || sleep 0.1; done
echo healed >&2
"""
# A night without its check, which would only take time.
HAPROOF = f"""#!{sys.executable}
import sys
from haproof.launcher import main
if sys.argv[1] == "night":
    from nightly.night import Night
    from nightly import runs
    runs.NO_OWN_DRILLS = "UNUSED"
    Night.run = lambda night: night.commands.drill("own-cut")
main()
"""


@pytest.mark.parametrize("signals", ["INT", "TERM", "INT TERM INT"])
def test_night_passes_one_interrupt_on_and_ends_after_its_command(signals, capsys):
    handler = signal.getsignal(signal.SIGTERM)
    with pytest.raises(KeyboardInterrupt):
        runs.Commands("my.toml", "my", ("sh", "-c", f"sleep 0.2\n{COMMAND.format(signals=signals)}")).drill("any")
    assert (capsys.readouterr().err, signal.getsignal(signal.SIGTERM)) == ("interrupted\nhealed\n", handler)


@pytest.mark.parametrize("script", ["exec sleep 60", "trap '' INT; exec sleep 600"])
def test_command_ends_at_the_time_limit(script, monkeypatch):
    monkeypatch.setattr(runs, "TIMEOUT_S", 0.2)
    monkeypatch.setattr(runs, "KILL_AFTER_S", 0.2)
    finding = runs.Commands("my.toml", "my", ("sh", "-c", script)).drill("any")
    assert (finding.verdict, "its own time limit" in finding.reason) == (Verdict.INCONCLUSIVE, True)


@pytest.mark.parametrize(("system", "executor"), [("github", ""), ("gitlab", "shell"), ("gitlab", "docker")])
def test_cancelled_night_leaves_no_fault(site, pve, tmp_path, system, executor):  # noqa: F811
    file = site.write_file(pve.tables, user=True)
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/haproof").write_text(HAPROOF)
    (tmp_path / "bin/haproof").chmod(0o700)
    (tmp_path / "mine.feature").write_text(FEATURE.format("node2", 600, "no acknowledged write is lost"))
    commit(tmp_path / "repository", {})
    text = CiJobs(load_site(tmp_path / "home.toml"), file, "home").render_night(system)
    variables, path = {"PYTHONPATH": str(ROOT)}, f"{tmp_path}/bin:/usr/bin:/bin"
    pipeline = Pipeline(system, text, tmp_path / "repository", tmp_path, {}, path, variables, executor=executor)
    pipeline.github_waits_s = (0.2, 0.1)  # the drill outlasts them, as on a real target

    def is_cut(job):
        assert job.poll() is None, pipeline.log.read_text()
        return not pve.runs(102)

    assert pipeline.run(lambda job: poll("the fault", lambda: is_cut(job), timeout_s=300, interval_s=0.05)) != 0
    log = pipeline.log.read_text()
    assert (pve.runs(102), "haproof fault" in json.dumps(pve.config(101))) == (True, False), log
    assert "Faults may be left" not in log
    if executor != "docker":  # there, the next drill deletes the drafts
        assert (pipeline.killed, site.items) == ([], {"posts": {}, "media": {}}), log
    assert system != "github" or "stopping early: it was interrupted" in log
