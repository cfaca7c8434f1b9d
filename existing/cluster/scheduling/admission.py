"""What the API does with the replacement of a Pod. The rules may have changed since the old Pod was created."""

from collections.abc import Iterator

from clients.kubeconfig import Item
from existing.cluster.objects import (
    ClusterObjects,
    get_annotations,
    get_name,
    get_namespace,
    get_owner,
    list_containers,
    read_namespace_labels,
)
from existing.cluster.scheduling import pod_security, webhooks
from existing.cluster.scheduling.quotas import KINDS, explain_missing_resources
from existing.cluster.scheduling.resources import parse_amounts, read_resources, sum_resources

VERSIONS = {
    "resourcequotas": "v1",
    "limitranges": "v1",
    "serviceaccounts": "v1",
    "priorityclasses": "scheduling.k8s.io/v1",
    "runtimeclasses": "node.k8s.io/v1",
}
DEFAULT_SCHEDULER = "default-scheduler"
LIMIT_RANGER = "kubernetes.io/limit-ranger"  # annotation of a Pod whose resources a LimitRange has set


class Admission:
    """Reads all that it needs when it is created."""

    def __init__(self, objects: ClusterObjects) -> None:
        self._objects, self._namespaces = objects, read_namespace_labels(objects)
        self._named: dict[str, dict[str, Item]] = {}
        self._in_namespace: dict[tuple[str, str], list[Item]] = {}
        for resource, version in VERSIONS.items():
            items = objects.list_optional(version, resource, is_needed=False)
            self._named[resource] = {get_name(one): one for one in items}
            for one in items:
                self._in_namespace.setdefault((resource, get_namespace(one)), []).append(one)
        self.webhooks = webhooks.Webhooks(objects)
        versions = VERSIONS | {"namespaces": "v1"} | dict.fromkeys(webhooks.RESOURCES, webhooks.VERSION)
        self._unread = [resource for resource, version in versions.items() if objects.has_failed(version, resource)]

    def list_quotas(self, namespace: str) -> list[Item]:
        """Its ResourceQuotas."""
        return self._in_namespace.get(("resourcequotas", namespace), [])

    def renew(self, pod: Item) -> Item:
        """The Pod with today's priority and default resources; the same object if those have not changed."""
        classes, spec = self._named["priorityclasses"], dict(pod["spec"])
        defaults = [one for one in classes.values() if one.get("globalDefault")]
        default = min(defaults, key=lambda one: one["value"], default=None)
        if chosen := classes.get(spec["priorityClassName"]) if spec.get("priorityClassName") else default:
            policy = chosen.get("preemptionPolicy", "PreemptLowerPriority")
            spec |= {"priority": chosen["value"], "priorityClassName": get_name(chosen), "preemptionPolicy": policy}
        if (limits := self._list_limits(pod, "Container")) or LIMIT_RANGER in get_annotations(pod):
            template = self._get_template(pod) if LIMIT_RANGER in get_annotations(pod) else {}
            for field in spec.keys() & {"containers", "initContainers"}:
                declared = {one.get("name"): one for one in template.get(field, [])}
                spec[field] = [_set_defaults(one, declared.get(one.get("name"), one), limits) for one in spec[field]]
        return pod if spec == pod["spec"] else {**pod, "spec": spec}

    def explain_refusal(self, pod: Item) -> str:
        """Why the API refuses this new Pod, whichever nodes are lost; empty if it does not."""
        return next(filter(None, self._iterate_refusals(pod)), "")

    def iterate_doubts(self, pod: Item) -> Iterator[str]:
        """What haproof cannot tell about a new Pod of this kind."""
        spec, template = pod["spec"], self._get_template(pod)
        if (scheduler := spec.get("schedulerName", DEFAULT_SCHEDULER)) != DEFAULT_SCHEDULER:
            yield f"where the scheduler {scheduler} puts a new Pod"
        if gates := template.get("schedulingGates"):
            yield f"when the scheduling gate {gates[0]['name']} releases a new Pod"
        if spec.get("resourceClaims"):
            yield "whether another node has the devices that a new Pod claims"
        yield from (
            f"whether {name}, which is newer than the Pod, accepts a new one"
            for name in self.webhooks.list_untried(pod)
        )
        if self._unread:
            yield f"whether the API accepts a new Pod: it did not show {', '.join(self._unread)}"

    def _get_template(self, pod: Item) -> Item:
        return dict(self._objects.workloads.get(get_owner(pod), {}).get("spec", {}).get("template", {}).get("spec", {}))

    def _list_limits(self, pod: Item, kind: str) -> list[Item]:
        ranges = self._in_namespace.get(("limitranges", get_namespace(pod)), [])
        return [
            {**one, "name": get_name(item)} for item in ranges for one in item["spec"]["limits"] if one["type"] == kind
        ]

    def _iterate_refusals(self, pod: Item) -> Iterator[str]:
        spec, namespace = pod["spec"], get_namespace(pod)
        account = spec.get("serviceAccountName") and f"{namespace}/{spec['serviceAccountName']}"
        for resource, kind, name in (
            ("serviceaccounts", "ServiceAccount", account),
            ("priorityclasses", "PriorityClass", spec.get("priorityClassName")),
            ("runtimeclasses", "RuntimeClass", spec.get("runtimeClassName")),
        ):
            if name and self._named[resource] and name not in self._named[resource]:
                yield f"its {kind} {name} no longer exists"
        level = self._namespaces.get(namespace, {}).get(pod_security.LABEL, "")
        if fields := pod_security.list_violations(pod, level):
            yield f"the Pod Security level {level} of its namespace forbids its {', '.join(fields)}"
        for limit in self._list_limits(pod, "Container"):
            for container in list_containers(pod):
                yield _explain_excess(limit, *(read_resources(container, kind) for kind in KINDS))
        for limit in self._list_limits(pod, "Pod"):
            yield _explain_excess(limit, *(sum_resources(spec, kind) for kind in KINDS))
        yield from (explain_missing_resources(quota, pod) for quota in self.list_quotas(namespace))


def _set_defaults(container: Item, declared: Item, limits: list[Item]) -> Item:
    own = declared.get("resources", {})
    most, least = dict(own.get("limits", {})), {**own.get("limits", {}), **own.get("requests", {})}
    for limit in limits:
        most, least = limit.get("default", {}) | most, limit.get("defaultRequest", {}) | least
    resources = {kind: amounts for kind, amounts in (("limits", most), ("requests", least)) if amounts}
    return container if resources == container.get("resources", {}) else {**container, "resources": resources}


def _explain_excess(limit: Item, requests: dict[str, int], limits: dict[str, int]) -> str:
    """Empty if the amounts are within the range."""
    wrong = [
        name for name, amount in requests.items() if limit["type"] == "Container" and amount > limits.get(name, amount)
    ]
    wrong += [name for name, least in parse_amounts(limit.get("min")).items() if requests.get(name, -1) < least]
    wrong += [name for name, most in parse_amounts(limit.get("max")).items() if limits.get(name, most + 1) > most]
    for name, ratio in parse_amounts(limit.get("maxLimitRequestRatio")).items():
        if not (limits.get(name) and requests.get(name)) or 1000 * limits[name] > ratio * requests[name]:
            wrong.append(name)
    return f"the LimitRange {limit['name']} refuses its {wrong[0]}" if wrong else ""
