"""The resources that a Pod requests, and those that a node offers. All amounts are in thousandths."""

import math
from collections import Counter
from collections.abc import Mapping
from decimal import Decimal
from functools import cache

from kubernetes.utils import parse_quantity

from clients.kubeconfig import Item
from existing.cluster.objects import ClusterObjects, get_name, once_per_cluster

Amounts = Mapping[str, int]
PODS, ONE = "pods", 1000
ATTACHED = "volumes of "  # begins the resource of a CSI driver that attaches only so many volumes to a node


@cache
def parse_amount(quantity: str | float) -> int:
    """A quantity such as `100m` or `2Gi`."""
    return math.ceil(ONE * Decimal(parse_quantity(quantity)))


def parse_amounts(quantities: Item | None) -> Counter[str]:
    """By resource."""
    return Counter({resource: parse_amount(quantity) for resource, quantity in (quantities or {}).items()})


def sum_resources(pod_spec: Item, kind: str = "requests") -> Counter[str]:
    """The `requests` or `limits` of a whole Pod. Init containers run one at a time, beside the sidecars before them."""
    total, at_start = Counter[str](), Counter[str]()
    for container in pod_spec.get("initContainers", []):
        if container.get("restartPolicy") == "Always":
            total.update(read_resources(container, kind))
        else:
            at_start |= total + read_resources(container, kind)
    for container in pod_spec["containers"]:
        total.update(read_resources(container, kind))
    of_pod = parse_amounts(pod_spec.get("resources", {}).get(kind))
    return Counter({**(total | at_start), **of_pod}) + parse_amounts(pod_spec.get("overhead"))


def read_resources(container: Item, kind: str) -> Counter[str]:
    """A container's `requests` or `limits`. A limit is also the default of the request."""
    resources = container.get("resources", {})
    return parse_amounts({**resources.get("limits", {}), **resources.get(kind, {})})


def is_limited(resource: str, offered: Amounts) -> bool:
    """Whether a node can run out of a resource. A node that reports no device of a kind has none."""
    return resource in offered or (bool(offered) and resource != PODS and not resource.startswith(ATTACHED))


@once_per_cluster
def read_offers(objects: ClusterObjects) -> dict[str, Counter[str]]:
    """What each node can allocate; nothing limits a node that reports no resource."""
    offers = {get_name(node): parse_amounts(node["status"].get("allocatable")) for node in objects.nodes}
    for item in objects.list_optional("storage.k8s.io/v1", "csinodes", is_needed=False):
        for driver in item["spec"].get("drivers") or []:
            if (count := driver.get("allocatable", {}).get("count")) is not None and offers.get(get_name(item)):
                offers[get_name(item)][f"{ATTACHED}{driver['name']}"] = ONE * count
    return offers
