"""ResourceQuotas. A Pod that is evicted from a lost node never ends, and counts until its grace period is over."""

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from clients.kubeconfig import Item
from existing.cluster.objects import get_name, list_containers, selects
from existing.cluster.scheduling.resources import ONE, PODS, parse_amounts, read_resources, sum_resources
from existing.cluster.scheduling.shapes import Shape

COMPUTE, KINDS = ("cpu", "memory"), ("requests", "limits")
OBJECTS = "count/pods"  # counts a Pod for as long as it exists
RECOUNT_S = 300.0  # resource-quota-sync-period
FIRST_RETRY_S, RETRY_MAX_S = 0.005, 1000.0  # a ReplicaSet doubles its wait after each refusal


@dataclass(frozen=True)
class Shortfall:
    """In the worst order, the `quota` refuses so many Pods of a shape for good. Others wait for up to `wait_s`."""

    quota: str
    refused: int
    depends_on_order: bool
    wait_s: float


def explain_missing_resources(quota: Item, pod: Item) -> str:
    """A quota of CPU or memory refuses a Pod with a container that does not state its amount."""
    if not _covers(quota, pod) or pod["spec"].get("resources"):
        return ""
    for name in quota["spec"].get("hard", {}):
        kind, _, resource = name.rpartition(".")
        if resource in COMPUTE and any(
            resource not in read_resources(one, kind or KINDS[0]) for one in list_containers(pod)
        ):
            return f"the quota {get_name(quota)} refuses a Pod without {kind or KINDS[0]}.{resource}"
    return ""


def iterate_shortfalls(
    quota: Item, old: Sequence[Shape], new: Mapping[Shape, int]
) -> Iterator[tuple[Shape, Shortfall]]:
    """For the `new` Pods of the quota's namespace, which replace some of the `old` ones."""
    usages = {shape: _read_usage(shape.pod) for shape in new if _covers(quota, shape.pod)}
    leaving = [shape for shape in old if _covers(quota, shape.pod)]
    freed = sum((_read_usage(shape.pod) for shape in leaving), Counter[str]())
    used = parse_amounts(quota.get("status", {}).get("used"))
    grace_s = max((shape.spec.get("terminationGracePeriodSeconds", 30) for shape in leaving), default=0)
    retry_s = FIRST_RETRY_S * 2 ** math.ceil(math.log2((grace_s + RECOUNT_S) / FIRST_RETRY_S))
    for name, hard in parse_amounts(quota["spec"].get("hard")).items():
        if (total := sum(usage[name] * new[shape] for shape, usage in usages.items())) <= hard - used[name]:
            continue
        room = hard - used[name] + freed[name] * (name != OBJECTS)
        for shape, amount in ((shape, usage[name]) for shape, usage in usages.items() if usage[name]):
            most, least = (
                min(new[shape], max(0, left // amount)) for left in (room, room - total + amount * new[shape])
            )
            wait_s = 0 if name == OBJECTS else min(retry_s, grace_s + RECOUNT_S + RETRY_MAX_S)
            yield shape, Shortfall(get_name(quota), new[shape] - least, most != least, wait_s)


def _read_usage(pod: Item) -> Counter[str]:
    usage = Counter(
        {f"{kind}.{name}": amount for kind in KINDS for name, amount in sum_resources(pod["spec"], kind).items()}
    )
    return usage + sum_resources(pod["spec"]) + Counter({PODS: ONE, OBJECTS: ONE})


def _covers(quota: Item, pod: Item) -> bool:
    """By the scopes of the quota."""
    spec = pod["spec"]
    affinities = [spec.get("affinity", {}).get(kind, {}) for kind in ("podAffinity", "podAntiAffinity")]
    terms = [one.get("podAffinityTerm", one) for affinity in affinities for own in affinity.values() for one in own]
    scopes = {
        "Terminating" if "activeDeadlineSeconds" in spec else "NotTerminating": "",
        "NotBestEffort" if sum_resources(spec).keys() & COMPUTE else "BestEffort": "",
    }
    if name := spec.get("priorityClassName"):
        scopes["PriorityClass"] = name
    if any(term.get("namespaces") or "namespaceSelector" in term for term in terms):
        scopes["CrossNamespacePodAffinity"] = ""
    rules = [
        {**one, "key": one["scopeName"]} for one in quota["spec"].get("scopeSelector", {}).get("matchExpressions", [])
    ]
    return scopes.keys() >= {*quota["spec"].get("scopes", [])} and selects({"matchExpressions": rules}, scopes)
