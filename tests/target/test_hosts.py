"""The lab's target grows to three hosts, is changed by hand in ways that matter, and is removed. In this order."""

import re
import subprocess
import sys
from unittest import mock

import pytest

from clients.proxmox_ha import HaManager
from clients.public import PublicHost
from common.verdict import Verdict
from environments.load import find_environment
from provisioning.backup.machines import back_up
from provisioning.session import open_session
from tests.sabotage.harness import prepare_harness
from tests.sabotage.layers.hosts import MUTATIONS
from tests.sabotage.matrix import MutationResult
from tests.support.live_lab import ROOT
from tests.target.test_site_edits import build_during_requests, create_plan, publish_content

pytestmark = [pytest.mark.lab, pytest.mark.hosts]
NAME = "cluster"


@pytest.fixture(scope="module")
def env(tmp_path_factory):
    """A file with the hosts of `cluster`, and the versions that the lab's target was built with."""
    file = tmp_path_factory.mktemp("hosts") / f"{NAME}.toml"
    file.write_text(re.sub(r"(?m)^extends = .*", 'extends = ["ha"]', find_environment(NAME).read_text()))
    return str(file)


def run(env, *words):
    """Run a command of haproof on the cluster; its output is the test's."""
    return subprocess.run([sys.executable, "-m", "haproof", *words, "--env", env], cwd=ROOT, check=False).returncode


@pytest.fixture(scope="module")
def harness(env):
    return prepare_harness(env, NAME, mock.Mock(), snapshot=False)


def test_target_on_one_host_grows_to_three_while_its_site_is_in_use(lab_target, env):
    environment = lab_target.environment
    content = publish_content(environment)
    cluster = open_session(env)
    planned = create_plan(cluster)
    assert "migrate srvdbm02 from pve to pve2" in planned
    assert "move the drive scsi0 of srv-nfs01 to nas" in planned
    _, errors = build_during_requests(cluster, PublicHost.of(environment.public_side))
    assert content.list_missing(str(environment.wordpress.vip)) == []
    assert create_plan(cluster) == "", "a second build would change the target"
    assert not errors, f"{len(errors)} requests failed: {errors[0]}"


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_mutation_fails_its_scenario_for_its_reason(harness, mutation):
    with mutation.apply(harness):
        assert MutationResult(mutation, harness.run_scenarios(mutation.scenarios)).failure == ""
    assert {finding.verdict for finding in harness.run_scenarios(mutation.scenarios).values()} == {Verdict.PROVEN}


def test_plan_drill_and_backup_find_a_machine_that_was_migrated_by_hand(env, tmp_path):
    session = open_session(env)
    machine = session.environment.machine("srv-tunnel01")
    assert run(env, "build", "--yes") == 0  # drills may have left two replicas on one worker
    subprocess.run([sys.executable, "-m", "lab", "migrate", machine.name, "pve"], cwd=ROOT, check=True)
    assert run(env, "plan") == 0
    strike = ["chaos", "strike", "power cut", machine.name, "--hold", "10", "--chaos", NAME, "--out", str(tmp_path)]
    assert run(env, *strike) == 0
    assert not back_up(session.hypervisor, machine.vmid, "backup").freeze_problem
    assert session.hypervisor.host_of(machine.vmid) == "pve"


def test_removal_leaves_nothing_on_any_host(env):
    hypervisor = open_session(env).hypervisor
    assert run(env, "remove", "--confirm", NAME) == 0
    manager = HaManager(hypervisor)
    assert (hypervisor.vms(), manager.read_resources(), manager.read_host_lists()) == ({}, {}, {})
