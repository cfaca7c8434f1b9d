"""The nodes that accept a Pod, whatever other Pods run: by readiness, taints, labels and volumes."""

import json
from collections.abc import Iterator, Sequence

from clients.kubeconfig import Item
from existing.cluster.objects import ClusterObjects, get_labels, get_name, is_ready, once_per_cluster

UNREACHABLE, NOT_READY = "node.kubernetes.io/unreachable", "node.kubernetes.io/not-ready"
EVICTING, BARRING = {"key": UNREACHABLE, "effect": "NoExecute"}, {"key": UNREACHABLE, "effect": "NoSchedule"}
CORDON = {"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}
TOLERATION_S = 300.0  # of the admission controller DefaultTolerationSeconds
ZONE, REGION = "topology.kubernetes.io/zone", "topology.kubernetes.io/region"


def tolerates(toleration: Item, taint: Item) -> bool:
    """Whether one toleration matches a taint."""
    has_value = toleration.get("operator") == "Exists" or toleration.get("value", "") == taint.get("value", "")
    return has_value and all(toleration.get(field) in (taint[field], "", None) for field in ("key", "effect"))


def tolerates_all(pod_spec: Item, taints: Sequence[Item]) -> bool:
    """Whether the scheduler may put the Pod on a node with these taints."""
    tolerations = pod_spec.get("tolerations") or []
    return all(any(tolerates(one, taint) for one in tolerations) for taint in taints)


def read_toleration_s(pod_spec: Item) -> float | None:
    """How long a Pod stays on a node that is unreachable; None if forever."""
    tolerations = [one for one in pod_spec.get("tolerations") or [] if tolerates(one, EVICTING)]
    limits_s = [float(max(0, limit_s)) for one in tolerations if (limit_s := one.get("tolerationSeconds")) is not None]
    return min(limits_s, default=None if tolerations else TOLERATION_S)


def list_taints(node: Item) -> list[Item]:
    """The taints that keep Pods away, with that of a cordon."""
    spec = node.get("spec", {})
    taints = [one for one in spec.get("taints") or [] if one["effect"] != "PreferNoSchedule"]
    return [*taints, CORDON] if spec.get("unschedulable") else taints


@once_per_cluster
def list_down_nodes(objects: ClusterObjects) -> frozenset[str]:
    """The nodes that are not Ready now."""
    return frozenset(get_name(node) for node in objects.nodes if not is_ready(node))


def list_selected_nodes(objects: ClusterObjects, pod_spec: Item) -> frozenset[str]:
    """The nodes that the Pod's selector and its node affinity permit."""
    affinity = {"nodeAffinity": pod_spec.get("affinity", {}).get("nodeAffinity", {})}
    return _select(objects, json.dumps({"affinity": affinity, "nodeSelector": pod_spec.get("nodeSelector", {})}))


def list_tolerated_nodes(objects: ClusterObjects, pod_spec: Item) -> frozenset[str]:
    """The nodes whose present taints the Pod tolerates."""
    return _tolerate(objects, json.dumps({"tolerations": pod_spec.get("tolerations")}))


def list_accepting_nodes(objects: ClusterObjects, pod_spec: Item, volumes: Sequence[Item]) -> frozenset[str]:
    """The nodes that accept the Pod and can use its PersistentVolumes."""
    nodes = list_selected_nodes(objects, pod_spec) & list_tolerated_nodes(objects, pod_spec)
    for selector in (selector for volume in volumes for selector in _list_node_selectors(volume)):
        nodes &= {*map(get_name, objects.match_nodes(selector))}
    return nodes


@once_per_cluster
def _select(objects: ClusterObjects, pod_spec_json: str) -> frozenset[str]:
    return frozenset(map(get_name, objects.match_pod(json.loads(pod_spec_json))))


@once_per_cluster
def _tolerate(objects: ClusterObjects, pod_spec_json: str) -> frozenset[str]:
    pod_spec = json.loads(pod_spec_json)
    return frozenset(get_name(node) for node in objects.nodes if tolerates_all(pod_spec, list_taints(node)))


def _list_node_selectors(volume: Item) -> Iterator[Item]:
    """The labels for zone and region restrict a volume too, but not on a node without any such label."""
    if affinity := volume["spec"].get("nodeAffinity"):
        yield affinity.get("required", {})
    labels = get_labels(volume)
    rules = [
        {"key": key, "operator": "In", "values": labels[key].split("__")} for key in (ZONE, REGION) if key in labels
    ]
    if rules:
        unlabelled = [{"key": key, "operator": "DoesNotExist"} for key in (ZONE, REGION)]
        yield {"nodeSelectorTerms": [{"matchExpressions": rules}, {"matchExpressions": unlabelled}]}
