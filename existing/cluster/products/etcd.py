"""The cluster's own etcd: Pods with kubeadm and RKE2, a role of nodes with k3s, and not visible on Talos."""

from collections.abc import Iterator

from clients.kubeconfig import Item
from existing.cluster.facts import Danger, Risk
from existing.cluster.objects import (
    CONTROL_PLANE_LABELS,
    ClusterObjects,
    get_condition,
    get_labels,
    get_name,
    list_nodes,
)

ROLE = "node-role.kubernetes.io/etcd"


def list_members(objects: ClusterObjects) -> tuple[str, ...]:
    """The nodes that should run a member; none if the cluster does not show any."""
    if labelled := tuple(get_name(node) for node in objects.nodes if ROLE in get_labels(node)):
        return labelled
    control_plane = (get_name(node) for node in objects.nodes if CONTROL_PLANE_LABELS & {*get_labels(node)})
    return tuple(control_plane) if list_pods(objects) else ()


def list_risks(objects: ClusterObjects) -> Iterator[Risk]:
    """Members that are missing, or have no vote. A static Pod vanishes with its manifest."""
    running, members = list_nodes(list_pods(objects)), list_members(objects)
    for node in objects.nodes:
        name = get_name(node)
        key = f"kube-system/etcd-{name}"
        if get_condition(node, "EtcdIsVoter").get("status", "True") != "True":
            yield Risk(danger=Danger.DEGRADED, name=key, text=f"etcd on {name} is not a voting member")
        elif running and name in members and name not in running:
            yield Risk(danger=Danger.DEGRADED, name=key, text=f"the Pod {key} is missing")


def list_pods(objects: ClusterObjects) -> list[Item]:
    """They are static, and keep their data on their node."""
    return objects.select({"component": "etcd"}, "kube-system")
