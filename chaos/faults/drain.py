"""A drain, as `kubectl drain --ignore-daemonsets --delete-emptydir-data` does it: a cordon, and then evictions."""

import shlex
import time
from datetime import datetime
from http import HTTPStatus

from chaos.faults.kinds import FaultKind, FaultTarget
from chaos.faults.owner import Owner
from clients.eviction import list_refusals, must_leave
from clients.kubeconfig import ClusterUnreadable, ClusterWriter, Item
from common.errors import ActionFailed
from environments.model import Machine
from environments.target import Target
from existing.cluster.disruption import list_budgets, protects
from existing.cluster.objects import ClusterObjects, get_name, get_namespace
from provisioning.any_session import AnySession
from results import impact

MARK = "haproof/drain"  # annotation of a node that a drill has cordoned; no other node is ever uncordoned
UNSCHEDULABLE = "node.kubernetes.io/unschedulable"  # the taint of a cordoned node
RIGHTS = ({"verb": "patch", "resource": "nodes"}, {"verb": "create", "resource": "pods", "subresource": "eviction"})
REVIEWS = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"


class DrainFault(FaultKind):
    """Cordons the node. The drill then calls `evict_pods` until it is empty, so that its guards can stop that."""

    needs_healing = True

    def unsupported_reason(self, session: AnySession, machine: Machine) -> str:
        """It is cordoned already, or a right is missing; raises ClusterUnreadable."""
        if session.writer.read(f"/api/v1/nodes/{machine.name}").get("spec", {}).get("unschedulable"):
            return "it is cordoned already"
        reviews = (session.writer.send("POST", REVIEWS, {"spec": {"resourceAttributes": one}}) for one in RIGHTS)
        is_allowed = all(review.get("status", {}).get("allowed") for review in reviews)
        return "" if is_allowed else "the kubeconfig's user needs the rights to patch nodes and to create pods/eviction"

    def inject(self, session: AnySession, target: FaultTarget) -> None:
        """Raises ActionFailed if somebody has cordoned the node since the plan."""
        if reason := self.unsupported_reason(session, target.machine):
            raise ActionFailed(f"{target.machine.name}: {reason}")
        owner = Owner.of_this_process(time.time() + session.drain_timeout_s + target.expires_s)
        _cordon(session, target.machine, owner.model_dump_json(), is_cordoned=True)

    def heal(self, session: AnySession, machine: Machine) -> None:
        """Evicted Pods stay on their new nodes. So does a cordon that is younger than the drill."""
        node = _find_node(session, machine)
        if owner := _get_owner(node):
            taints = [one for one in node.get("spec", {}).get("taints") or () if one.get("key") == UNSCHEDULABLE]
            added_s = [datetime.fromisoformat(one["timeAdded"]).timestamp() for one in taints if one.get("timeAdded")]
            _cordon(session, machine, None, is_cordoned=0 < owner.expires_s < max(added_s, default=0))

    def find_leftover(self, session: AnySession, machine: Machine) -> str:
        """Only a cordon of a drill counts."""
        return "it is cordoned" if _get_owner(_find_node(session, machine)) else ""

    def manual_fix(self, environment: Target, machine: Machine) -> str:
        """With the site's kubeconfig."""
        return shlex.join(["kubectl", "uncordon", machine.name])


DRAIN = DrainFault(impact.DRAIN)


def read_owners(session: AnySession) -> dict[str, Owner]:
    """The nodes that drills have cordoned, each with its run; raises ClusterUnreadable."""
    return {node["metadata"]["name"]: owner for node in session.list_drainable_nodes() if (owner := _get_owner(node))}


def _get_owner(node: Item) -> Owner | None:
    mark = (node["metadata"].get("annotations") or {}).get(MARK)
    return None if mark is None else Owner.parse(mark)


def evict_pods(cluster: ClusterWriter, node: str) -> list[str]:
    """Ask once for the eviction of each Pod; returns why the node is not empty yet. Raises ClusterUnreadable.

    Like kubectl, it evicts nothing while the node has a Pod that no controller would replace.
    """
    pods = [pod for pod in cluster.list_all("pods") if pod["spec"].get("nodeName") == node and must_leave(pod)]
    if refusals := list_refusals(pods):
        return refusals
    objects = ClusterObjects(cluster)
    return [_evict(cluster, objects, pod) for pod in pods]


def _evict(cluster: ClusterWriter, objects: ClusterObjects, pod: Item) -> str:
    metadata, name = pod["metadata"], get_name(pod)
    eviction = {
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": metadata["name"]},
        # A StatefulSet's next Pod has the same name.
        "deleteOptions": {"preconditions": {"uid": metadata.get("uid")}},
    }
    try:
        if not metadata.get("deletionTimestamp"):
            cluster.send("POST", f"/api/v1/namespaces/{get_namespace(pod)}/pods/{metadata['name']}/eviction", eviction)
    except ClusterUnreadable as error:
        if not error.status:
            raise
        if error.status not in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT):
            budgets = " and ".join(get_name(one) for one in list_budgets(objects) if protects(one, pod))
            refuser = f"the disruption budget {budgets}" if budgets else f"the API (HTTP {error.status})"
            return f"{refuser} refuses the eviction of {name}"
    return f"the Pod {name} has not ended"


def _find_node(session: AnySession, machine: Machine) -> Item:
    """A node that was deleted has no mark."""
    cluster = session.writer
    try:
        return cluster.read(f"/api/v1/nodes/{machine.name}")
    except ClusterUnreadable as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return {"metadata": {}}


def _cordon(session: AnySession, machine: Machine, mark: str | None, *, is_cordoned: bool) -> None:
    patch = {"metadata": {"annotations": {MARK: mark}}, "spec": {"unschedulable": is_cordoned}}
    session.writer.send("PATCH", f"/api/v1/nodes/{machine.name}", patch)
