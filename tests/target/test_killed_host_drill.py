"""A drill that is killed just after it has cut a host's power leaves no host off. Needs the built target `cluster`."""

import subprocess
import sys

import pytest

from chaos.faults.hosts import is_up
from chaos.faults.journal import Journal
from common.poll import poll
from lab.api.quirks import HOST
from provisioning.session import open_session
from tests.support.live_lab import ROOT, wait_until_healthy

pytestmark = [pytest.mark.lab, pytest.mark.faults]


def test_host_with_the_hardest_controller_gets_its_power_back(tmp_path):
    """That controller still reports `On` when the healer first asks, and refuses its first request."""
    session = open_session("cluster")
    environment = session.environment
    wait_until_healthy(session)
    command = [sys.executable, "-m", "haproof", "chaos", "strike", "hypervisor lost", HOST, "--out", tmp_path]
    with subprocess.Popen([*command, "--env", "cluster", "--chaos", "cluster"], cwd=ROOT) as drill:

        def is_cut():
            assert drill.poll() is None, "the drill exited before the cut"
            return not is_up(environment, HOST)

        try:
            poll("the power cut", is_cut, timeout_s=180, interval_s=0.1)
        finally:
            drill.kill()
    assert {heal.host for heal in Journal(session.state.journal_file).list_pending()} == {HOST}
    wait_until_healthy(session, timeout_s=600)
    assert [host for host in environment.hypervisor.hosts if not is_up(environment, host)] == []
