"""What a pipeline needs, on the lab: a comparison that finds a longer outage, and healing without the runner's disk.

`make long SUITE=pipeline` runs these tests.
"""

import json
import os
import shutil
import signal
import subprocess
import sys

import pytest

from common.poll import poll
from environments.roles import Role
from tests.support.live_lab import ROOT, wait_until_healthy
from tests.target.test_lab_predictions import FILE, OTHERS
from tests.target.test_wounds import kill_drill_and_healer, list_healers, run_heal, start_drill, wait_for_recorders

pytestmark = [pytest.mark.lab, pytest.mark.faults]
TIMER = "node-monitor-grace-period"


def run(*words, **variables):
    command = [sys.executable, "-m", "haproof", *map(str, words)]
    done = subprocess.run(command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + ("" if "--json" in words else done.stderr)


def test_another_computer_heals_a_killed_drill_and_leaves_a_machine_that_a_person_has_stopped(lab_target, tmp_path):
    wait_until_healthy(lab_target)
    hypervisor, environment = lab_target.hypervisor, lab_target.environment
    (tunnel,) = environment.with_role(Role.TUNNEL)
    kill_drill_and_healer(start_drill("worker-power", 1, tmp_path), lab_target)
    try:
        hypervisor.stop(tunnel.vmid)
        (worker,) = (one for one in environment.with_role(Role.WORKER) if hypervisor.power(one.vmid) == "stopped")
        assert "haproof heal" in run("status", XDG_STATE_HOME=str(tmp_path / "status"))[1]
        assert run("heal", XDG_STATE_HOME=str(tmp_path / "heal")) == (0, f"healed: power cut of {worker.name}\n")
        assert [hypervisor.power(one.vmid) for one in (worker, tunnel)] == ["running", "stopped"]
    finally:
        hypervisor.start(tunnel.vmid)
        run_heal()
    wait_until_healthy(lab_target)
    wait_for_recorders(tmp_path)


def test_another_computer_uncordons_only_the_node_of_a_killed_drain(lab_target, tmp_path):
    wait_until_healthy(lab_target)
    core, (drained, other, *_) = lab_target.cluster.core, lab_target.environment.with_role(Role.WORKER)
    site = FILE.format(kubeconfig=lab_target.state.kubeconfig, lab=lab_target.environment, others=OTHERS)
    (file := tmp_path / "mine.toml").write_text(site.replace("allowed = true", "allowed = true, drain = true"))

    def list_cordoned():
        return [node.metadata.name for node in core.list_node().items if node.spec.unschedulable]

    words = ("chaos", "run", f"drain-{drained.name}", f"--env={file}", "--chaos=mine", f"--out={tmp_path}")
    variables = os.environ | {"XDG_STATE_HOME": str(tmp_path / "lost")}
    with subprocess.Popen([sys.executable, "-m", "haproof", *words], cwd=ROOT, env=variables) as drill:
        try:
            poll("the cordon", lambda: drill.poll() is not None or bool(list_cordoned()), timeout_s=180, interval_s=0.2)
            (healer,) = list_healers(drill.pid)
            os.kill(healer, signal.SIGKILL)
        finally:
            drill.kill()
    shutil.rmtree(tmp_path / "lost")
    try:
        core.patch_node(other.name, {"spec": {"unschedulable": True}})
        assert "haproof heal" in run("status", f"--env={file}", XDG_STATE_HOME=str(tmp_path / "status"))[1]
        code, output = run("heal", f"--env={file}", XDG_STATE_HOME=str(tmp_path / "heal"))
        assert (code, output, list_cordoned()) == (0, f"healed: drain of {drained.name}\n", [other.name])
    finally:
        for node in (drained, other):
            core.patch_node(node.name, {"spec": {"unschedulable": False}})
    wait_for_recorders(tmp_path)


def test_doubled_grace_period_is_worse_and_unchanged_runs_are_the_same(lab_target, say, tmp_path):
    edited = tmp_path / "edited.toml"
    edited.write_text(f'extends = ["lab"]\nkubernetes.controller_manager."{TIMER}" = "80s"\n')

    def drill(name, env, seed):
        options = (f"--env={env}", "--chaos=lab", "--runs=3", f"--seed={seed}", f"--out={tmp_path / name}")
        code, output = run("chaos", "run", "worker-power", *options)
        assert code == 0, output

    def build(env):
        code, output = run("build", f"--env={env}", "--yes")
        assert code == 0, output

    def compare(name):
        code, text = run("compare", tmp_path / "before", tmp_path / name)
        say(text)
        return code, json.loads(run("compare", tmp_path / "before", tmp_path / name, "--json")[1])

    build("lab")
    drill("before", "lab", 1)
    drill("unchanged", "lab", 4)
    code, same = compare("unchanged")
    assert (code, same["result"], same["changes"]["timers"]) == (0, "the same", [])
    assert "worker-power" in json.loads(run("plan", f"--env={edited}", "--json")[1])["drills"]
    try:
        build(edited)
        drill("after", edited, 1)
    finally:
        build("lab")
    code, worse = compare("after")
    assert (code, worse["result"], [one["name"] for one in worse["changes"]["timers"]]) == (1, "worse", [TIMER])
