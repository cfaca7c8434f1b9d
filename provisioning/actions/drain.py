"""Cordons and drains Kubernetes nodes, as `kubectl drain` does."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from kubernetes import client
from kubernetes.client.exceptions import ApiException
from requests import codes

from clients import eviction
from clients.kubernetes import CONTROLLER_MANAGER, REQUEST_TIMEOUT_S, Cluster
from common.errors import ActionFailed
from common.poll import NotYet
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.actions.addons import retry_until_done

CORDONED = "haproof/cordoned"  # annotation by which a build finds nodes that an interrupted build left cordoned
DRAIN_TIMEOUT_S = 300


def has_one_worker(environment: Environment) -> bool:
    """Whether all replicas of the site run on one node, so that its drain takes the site down."""
    return len(environment.with_role(Role.WORKER)) == 1


def can_spare(environment: Environment, node: Machine) -> bool:
    """Whether the cluster can be healthy while `node` is drained: the site needs a worker, and CoreDNS two nodes."""
    others = [machine.role for machine in environment.cluster_machines if machine != node]
    return Role.WORKER in others and len(others) > 1


def cordon(cluster: Cluster, node: str) -> None:
    """Cordon a node, and note in an annotation that a build did it; a node that was cordoned manually has none."""
    if cluster.core.read_node(node, _request_timeout=REQUEST_TIMEOUT_S).spec.unschedulable:
        return
    body = {"metadata": {"annotations": {CORDONED: "yes"}}, "spec": {"unschedulable": True}}
    cluster.core.patch_node(node, body, _request_timeout=REQUEST_TIMEOUT_S)


def list_cordoned(cluster: Cluster) -> list[str]:
    """Nodes that a build has cordoned; those that were cordoned manually are not among them."""
    nodes = cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
    return [node.metadata.name for node in nodes if CORDONED in (node.metadata.annotations or {})]


def uncordon_all(cluster: Cluster) -> None:
    """Uncordon the nodes of `list_cordoned`, and remove the annotation."""
    body = {"metadata": {"annotations": {CORDONED: None}}, "spec": {"unschedulable": None}}
    for name in list_cordoned(cluster):
        cluster.core.patch_node(name, body, _request_timeout=REQUEST_TIMEOUT_S)


@dataclass(frozen=True)
class NodesUncordoned:
    """Uncordons the nodes that an interrupted build has left cordoned."""

    cluster: Cluster
    name: str = "nodes uncordoned"

    def pending(self) -> Sequence[str]:
        """A line for each such node."""
        return [f"uncordon {name}" for name in list_cordoned(self.cluster)] if self.cluster.exists() else []

    def apply(self) -> None:
        """Let them take Pods again."""
        uncordon_all(self.cluster)


def select_evictable(pods: Sequence[client.V1Pod]) -> list[client.V1Pod]:
    """Pods to evict: all but static ones, finished ones and those of a DaemonSet."""
    return [pod for pod in pods if eviction.must_leave(_to_json(pod))]


def _to_json(pod: client.V1Pod) -> eviction.Pod:
    """The fields that the rule for drains reads."""
    metadata = pod.metadata
    return {
        "metadata": {
            "namespace": metadata.namespace,
            "name": metadata.name,
            "annotations": metadata.annotations,
            "deletionTimestamp": metadata.deletion_timestamp,
            "ownerReferences": [owner.to_dict() for owner in metadata.owner_references or ()],
        },
        "status": {"phase": pod.status.phase},
    }


def _list_evictable(cluster: Cluster, node: str) -> list[client.V1Pod]:
    """Raises ActionFailed if one of them has no controller."""
    pods = cluster.core.list_pod_for_all_namespaces(
        field_selector=f"spec.nodeName={node}", _request_timeout=REQUEST_TIMEOUT_S
    ).items
    if refusals := eviction.list_refusals(map(_to_json, pods)):
        remedy = "Delete such a Pod yourself, or let a Deployment or a Job run it"
        raise ActionFailed("\n  ".join([f"{node} cannot be drained:", *refusals, remedy]))
    return select_evictable(pods)


def require_drainable(cluster: Cluster, node: str) -> None:
    """Raise ActionFailed if a node has a Pod that no controller would replace."""
    retry_until_done(f"the Pods of {node}", lambda: _list_evictable(cluster, node), DRAIN_TIMEOUT_S)


def await_controllers(cluster: Cluster) -> None:
    """Wait until a controller manager renews its lease, and has held it for its duration; raises ActionFailed.

    Without a leader whose controllers have started, Services keep sending requests to evicted Pods. That is so for
    about 20 s after a control-plane node has restarted, although all nodes and Pods are Ready.
    """
    if cluster.environment.kubernetes.controller_manager.get("leader-elect") == "false":
        return
    renewals: set[datetime] = set()  # by the leader's clock, which may differ from ours

    def require_leader() -> None:
        try:
            read = cluster.coordination.read_namespaced_lease
            lease = read(CONTROLLER_MANAGER, "kube-system", _request_timeout=REQUEST_TIMEOUT_S).spec
        except ApiException as error:
            raise NotYet(f"the API returned {error.status} {error.reason} for the lease") from error
        renewals.add(lease.renew_time)
        if len(renewals) == 1 or not lease.holder_identity:
            raise NotYet("no leader renews the lease")
        if (lease.renew_time - lease.acquire_time).total_seconds() < lease.lease_duration_seconds:
            raise NotYet(f"{lease.holder_identity} has only just become the leader")

    command = f"kubectl --namespace kube-system logs --selector component={CONTROLLER_MANAGER}"
    retry_until_done("an active controller manager", require_leader, DRAIN_TIMEOUT_S, command=command)


def drain(cluster: Cluster, node: str) -> None:
    """Cordon a node, evict its Pods and wait until they are gone; raises ActionFailed with those that stay.

    A node with a Pod without a controller is refused, and not cordoned.
    """
    await_controllers(cluster)
    require_drainable(cluster, node)
    cordon(cluster, node)

    def evict_remaining() -> None:
        left = _list_evictable(cluster, node)
        for pod in (pod for pod in left if pod.metadata.deletion_timestamp is None):
            name, namespace = pod.metadata.name, pod.metadata.namespace
            body = client.V1Eviction(metadata=client.V1ObjectMeta(name=name, namespace=namespace))
            try:
                cluster.core.create_namespaced_pod_eviction(name, namespace, body, _request_timeout=REQUEST_TIMEOUT_S)
            except ApiException as error:  # 429: a PodDisruptionBudget does not allow it yet
                if error.status not in (codes.too_many_requests, codes.not_found):
                    raise
        if left:
            raise NotYet(", ".join(pod.metadata.name for pod in left))

    command = f"kubectl drain {node}"
    retry_until_done(f"{node} without Pods", evict_remaining, DRAIN_TIMEOUT_S, machine=node, command=command)


def delete_node(cluster: Cluster, node: str) -> None:
    """Delete a node from the cluster. Errors of the API are ignored: the next build tries again."""
    with suppress(ApiException):
        cluster.core.delete_node(node, _request_timeout=REQUEST_TIMEOUT_S)
