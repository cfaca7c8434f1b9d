"""PodDisruptionBudgets, the Pods that they protect, and the drains that they block."""

from collections import Counter
from collections.abc import Callable, Sequence

from clients.kubeconfig import Item
from common.grouping import group_pairs
from existing.cluster.objects import (
    ClusterObjects,
    get_labels,
    get_name,
    get_namespace,
    get_owner,
    is_ready,
    list_nodes,
    selects,
)
from existing.cluster.volumes import is_on_one_node, list_persistent_volumes


def list_budgets(objects: ClusterObjects) -> list[Item]:
    """None if the kubeconfig's user may not read them."""
    return objects.list_optional("policy/v1", "poddisruptionbudgets", is_needed=False)


def protects(budget: Item, pod: Item) -> bool:
    """An empty selector matches all Pods of its namespace, and a missing one none."""
    selector, is_near = budget["spec"].get("selector"), get_namespace(budget) == get_namespace(pod)
    return selector is not None and is_near and selects(selector, get_labels(pod))


def is_lifted_by_operator(budget: Item) -> bool:
    """Longhorn, Rook and CloudNativePG lift their own budgets when a node is cordoned."""
    groups = [one.get("apiVersion", "") for one in budget["metadata"].get("ownerReferences") or []]
    return "/instance-manager-" in get_name(budget) or any("rook.io" in one or "cnpg.io" in one for one in groups)


def list_drain_blockers(
    objects: ClusterObjects, list_destinations: Callable[[Item], Sequence[str]]
) -> dict[str, list[str]]:
    """By node: the budgets that allow fewer evictions than its drain needs. Two budgets of a Pod allow none."""
    budgets = group_pairs((get_namespace(one), one) for one in list_budgets(objects) if not is_lifted_by_operator(one))
    staying, blockers = Counter[tuple[str, str]](), dict[str, dict[str, None]]()
    for pod in (one for one in objects.pods if get_namespace(one) in budgets and is_drained(one)):
        own, (node,) = [one for one in budgets[get_namespace(pod)] if protects(one, pod)], list_nodes([pod])
        for budget in own:
            status, name = budget.get("status", {}), get_name(budget)
            spare = status.get("currentHealthy", status.get("expectedPods", 0)) - status.get("desiredHealthy", 0)
            is_free = not is_ready(pod) and (
                spare >= 0 or budget["spec"].get("unhealthyPodEvictionPolicy") == "AlwaysAllow"
            )
            if len(own) > 1 or (not is_free and staying[node, name] >= status.get("disruptionsAllowed", spare)):
                blockers.setdefault(node, {})[name] = None
            # Each Pod that runs again on another node allows the next eviction.
            is_local = any(is_on_one_node(one["spec"]) for one in list_persistent_volumes(objects, pod))
            staying[node, name] += is_ready(pod) and (is_local or len(list_destinations(pod)) == 1)
    return {node: list(names) for node, names in blockers.items()}


def is_drained(pod: Item) -> bool:
    """Whether a drain evicts the Pod. Static Pods and those of a DaemonSet stay."""
    is_static = any(one["kind"] == "Node" for one in pod["metadata"].get("ownerReferences") or [])
    return not is_static and "/daemonset/" not in get_owner(pod)
