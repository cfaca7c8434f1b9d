"""Pods of which public reports say whether `kubectl drain` refuses them."""

import pytest

from clients.eviction import list_refusals

OWNERS = {
    "longhorn/longhorn#1286": ([{"kind": "InstanceManager"}], True),
    "longhorn/longhorn-manager#708": ([{"kind": "InstanceManager", "controller": True}], False),
    "strimzi/strimzi-kafka-operator#7379": ([{"kind": "StrimziPodSet", "controller": False}], True),
    "awslabs/mountpoint-s3-csi-driver#787": (None, True),
    "kubernetes/kubernetes#57049": ([{"kind": "EtcdCluster", "controller": True}], False),
}


@pytest.mark.parametrize(("owners", "is_refused"), OWNERS.values(), ids=OWNERS)
def test_drain_refuses_a_pod_unless_an_owner_of_any_kind_is_its_controller(owners, is_refused):
    pod = {"metadata": {"name": "p", "namespace": "n", "ownerReferences": owners}, "status": {"phase": "Running"}}
    assert bool(list_refusals([pod])) is is_refused
