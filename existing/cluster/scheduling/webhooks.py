"""Admission webhooks and policies that have to accept the replacement of a Pod."""

from dataclasses import dataclass

from clients.kubeconfig import Item
from existing.cluster.objects import ClusterObjects, get_labels, get_name, get_namespace, read_namespace_labels, selects

VERSION = "admissionregistration.k8s.io/v1"
MUTATING, VALIDATING = "mutatingwebhookconfigurations", "validatingwebhookconfigurations"
POLICIES, BINDINGS = "validatingadmissionpolicies", "validatingadmissionpolicybindings"
RESOURCES = (MUTATING, VALIDATING, POLICIES, BINDINGS)


@dataclass(frozen=True)
class Webhook:
    """Without its `servers`, the API refuses new Pods; if it `blocks_itself`, also the replacements of those servers.

    One that `is_conditional` may skip a Pod, by an expression that haproof does not evaluate.
    """

    service: str
    servers: list[Item]
    blocks_itself: bool
    is_conditional: bool


class Webhooks:
    """Reads all that it needs when it is created. The text `selectors` has each label by which they select Pods."""

    def __init__(self, objects: ClusterObjects) -> None:
        self._objects, self._namespaces = objects, read_namespace_labels(objects)
        items = {name: objects.list_optional(VERSION, name, is_needed=False) for name in RESOURCES}
        hooks = [
            (kind, item, hook)
            for kind in (MUTATING, VALIDATING)
            for item in items[kind]
            for hook in item.get("webhooks") or []
            if any(map(_covers_new_pods, hook.get("rules") or []))
        ]
        self.selectors = repr([[hook.get("objectSelector") for *_, hook in hooks], items[POLICIES], items[BINDINGS]])
        self._closed = [(hook, one) for *_, hook in hooks if (one := self._describe(hook))]
        # Each with the time of its creation, and all selectors that a Pod has to match.
        self._validators = [
            (f"the webhook {get_name(item)}", _get_creation(item), [hook])
            for kind, item, hook in hooks
            if kind == VALIDATING
        ]
        policies = {get_name(one): one for one in items[POLICIES]}
        for binding in (one for one in items[BINDINGS] if "Deny" in one["spec"]["validationActions"]):
            policy = policies.get(binding["spec"]["policyName"], {"spec": {}})
            scope = policy["spec"].get("matchConstraints", {})
            if any(map(_covers_new_pods, scope.get("resourceRules", []))):
                created = max(map(_get_creation, (policy, binding)))
                scopes = [scope, binding["spec"].get("matchResources", {})]
                self._validators.append((f"the policy {get_name(policy)}", created, scopes))

    def list_closed(self, pod: Item) -> list[Webhook]:
        """Those that refuse a copy of this Pod while they are down."""
        return [one for hook, one in self._closed if self._applies(hook, pod)]

    def list_untried(self, pod: Item) -> list[str]:
        """Those that will judge a copy of this Pod, and did not exist when the Pod was admitted."""
        newer = [one for one in self._validators if one[1] > _get_creation(pod)]
        return list(dict.fromkeys(name for name, _, scopes in newer if all(self._applies(one, pod) for one in scopes)))

    def _describe(self, hook: Item) -> Webhook | None:
        """None if a failure is ignored, or if the server is outside the cluster."""
        if hook.get("failurePolicy", "Fail") != "Fail" or not (service := hook["clientConfig"].get("service")):
            return None
        name, servers = self._objects.resolve(service["name"], service["namespace"])
        if servers is None and f"{service['namespace']}/{service['name']}" in self._objects.services:
            return None
        is_conditional = bool(hook.get("matchConditions"))
        blocks_itself = any(self._applies(hook, one) for one in servers or []) and not is_conditional
        return Webhook(name, servers or [], blocks_itself, is_conditional)

    def _applies(self, scope: Item, pod: Item) -> bool:
        is_near = selects(scope.get("namespaceSelector", {}), self._namespaces[get_namespace(pod)])
        return is_near and selects(scope.get("objectSelector", {}), get_labels(pod))


def _covers_new_pods(rule: Item) -> bool:
    wanted = {"apiGroups": {"", "*"}, "operations": {"CREATE", "*"}, "resources": {"pods", "*", "*/*"}}
    return all(values & {*rule.get(key, [])} for key, values in wanted.items())


def _get_creation(item: Item) -> str:
    return str(item["metadata"].get("creationTimestamp", ""))
