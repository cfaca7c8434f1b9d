"""The steps that find out whether a worker was NotReady during a drill."""

from datetime import UTC, datetime
from unittest import mock

import pytest
from kubernetes import client

from chaos.drills import DRILLS
from environments.roles import Role
from steps.cluster.cluster import read_ready_since, workers_stayed_ready
from tests.chaos.test_chaos_steps import create_passing_result

RESULT = create_passing_result(DRILLS["endpoint-api-frozen"])
BEFORE, DURING = datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 2, tzinfo=UTC)


def create_cluster(environment, changed=()):
    def create_node(name):
        ready = client.V1NodeCondition(
            type="Ready", status="True", last_transition_time=DURING if name in changed else BEFORE
        )
        return client.V1Node(metadata=client.V1ObjectMeta(name=name), status=client.V1NodeStatus(conditions=[ready]))

    cluster, machines = mock.Mock(), environment.with_role(Role.CONTROL_PLANE, Role.WORKER)
    cluster.core.list_node.return_value.items = [create_node(machine.name) for machine in machines]
    return cluster


def test_worker_that_is_ready_again_fails_and_a_control_plane_node_does_not(environment):
    since = read_ready_since(environment, create_cluster(environment))
    workers_stayed_ready(RESULT, since, environment, create_cluster(environment, ["srvk8s-master01"]))
    with pytest.raises(AssertionError, match=r"^srvk8s-worker02: expected it to stay Ready, found that it was NotRe"):
        workers_stayed_ready(RESULT, since, environment, create_cluster(environment, ["srvk8s-worker02"]))
