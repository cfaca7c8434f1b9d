"""The target of the design document becomes highly available while visitors use it.

A build cannot undo this, so the target is removed afterwards: `make edits` runs this test last.
"""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from clients.public import PublicHost
from common.poll import poll
from environments.load import find_environment, load_environment
from provisioning.actions.addons import retry_until_done
from provisioning.session import Session
from provisioning.target.identity import identify_target
from tests.support.live_lab import ROOT
from tests.target.test_site_edits import build_during_requests, create_plan, find_page_error, publish_content

pytestmark = [pytest.mark.lab, pytest.mark.edits]
TAKEOVER_S = 60


@pytest.fixture
def ha_target(lab_target: Session) -> Iterator[Session]:
    """The lab's target with the environment file `ha`; removed afterwards."""
    yield Session(*identify_target(load_environment(find_environment("ha"))))
    removal = [sys.executable, "-m", "haproof", "remove", "--env", "ha", "--confirm", "ha"]
    subprocess.run(removal, cwd=ROOT, check=True, timeout=300)


def test_target_becomes_highly_available_while_site_is_in_use(lab_target: Session, ha_target: Session) -> None:
    public_host, vip = PublicHost.of(lab_target.environment.public_side), str(lab_target.environment.wordpress.vip)
    content = publish_content(lab_target.environment)
    planned_changes = create_plan(ha_target)
    assert "let srvk8s-worker01 reach the Kubernetes API at 172.31.0.10 instead of srvk8s-master01" in planned_changes
    _, errors = build_during_requests(ha_target, public_host)
    assert not errors, f"{len(errors)} requests failed: {errors[0]}"
    assert content.list_missing(vip) == []
    assert create_plan(ha_target) == "", "a second build would change the target"

    control_plane = ha_target.environment.first_control_plane
    ha_target.hypervisor.stop(control_plane.vmid)
    poll("the site without its first control plane", lambda: not find_page_error(public_host), timeout_s=TAKEOVER_S)
    assert content.list_missing(vip) == []
    list_nodes = ha_target.cluster.core.list_node
    retry_until_done("the API at its virtual address", lambda: list_nodes(_request_timeout=5) and None, TAKEOVER_S)
