"""The objects of a cluster at one moment, and how they refer to each other. Secrets are never read."""

import json
import re
import time
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cached_property, wraps
from http import HTTPStatus
from typing import Any, Concatenate, ParamSpec, TypeVar

from clients.kubeconfig import ClusterReader, ClusterUnreadable, Item
from common.grouping import group_pairs

WORKLOAD_KINDS = ("deployment", "statefulset", "daemonset")
MICROK8S_SERVER = "node.kubernetes.io/microk8s-controlplane"
CONTROL_PLANE_LABELS = {
    MICROK8S_SERVER,
    *(f"node-role.kubernetes.io/{role}" for role in ("control-plane", "controlplane", "master", "etcd")),
}
ROOT_CA = "kube-root-ca.crt"  # a ConfigMap that every Pod mounts
DEADLINE_S = 30.0  # for all optional reads that fail, together
DENIED = f"HTTP {HTTPStatus.FORBIDDEN.value}"
Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class ClusterObjects:
    """Reads each object once. Without nodes, Pods, Services or workloads, it raises ClusterUnreadable.

    All other resources are optional; `unread` says for each why a request failed. After DEADLINE_S, the rest of them
    stay unread.
    """

    def __init__(self, reader: ClusterReader) -> None:
        self.reader = reader
        self.unread: dict[str, str] = {}
        self._replies: dict[str, Item | ClusterUnreadable] = {}
        self._failed_s = 0.0
        self.results: dict[Hashable, Any] = {}  # of functions with `once_per_cluster`

    @cached_property
    def nodes(self) -> list[Item]:
        """Ready or not."""
        return self.reader.list_all("nodes")

    @cached_property
    def all_pods(self) -> list[Item]:
        """With those of Jobs, and those that have ended."""
        return self.reader.list_all("pods")

    @cached_property
    def wanted_pods(self) -> list[Item]:
        """The Pods that should run all the time, with those that have no node yet."""
        return [pod for pod in self.all_pods if not _has_ended(pod) and get_owner(pod).split("/")[1] != "job"]

    @cached_property
    def pods(self) -> list[Item]:
        """Those of `wanted_pods` that have a node."""
        return list(filter(is_alive, self.wanted_pods))

    @cached_property
    def groups(self) -> dict[str, list[Item]]:
        """`pods` by their owners."""
        return group_pairs((get_owner(pod), pod) for pod in self.pods)

    @cached_property
    def services(self) -> dict[str, Item]:
        """By `NAMESPACE/NAME`."""
        return {get_name(service): service for service in self.reader.list_all("services")}

    @cached_property
    def workloads(self) -> dict[str, Item]:
        """By `NAMESPACE/KIND/NAME`."""
        return read_workloads(self.reader)

    @cached_property
    def node_names(self) -> dict[str, str]:
        """By each address and name of a node."""
        return {address: get_name(node) for node in self.nodes for address in list_addresses(node)}

    @cached_property
    def service_hosts(self) -> dict[str, str]:
        """Services by `NAME.NAMESPACE` and by their addresses. k3s gives many of them the addresses of the nodes."""
        hosts: dict[str, str] = {}
        for key, service in self.services.items():
            balanced = set(list_balanced_addresses(service)) - self.node_names.keys()
            for host in (".".join(key.split("/")[::-1]), service["spec"].get("clusterIP"), *balanced):
                if host not in (None, "", "None"):
                    hosts.setdefault(host, key)
        return hosts

    @cached_property
    def _pods_by_label(self) -> dict[tuple[str, str, str], list[Item]]:
        """By namespace, key and value; under the empty namespace, those of all."""
        return group_pairs(
            ((namespace, *label), pod)
            for pod in self.pods
            for label in get_labels(pod).items()
            for namespace in {"", get_namespace(pod)}
        )

    def list_optional(self, version: str, resource: str, *, is_needed: bool = True) -> list[Item]:
        """The objects of all namespaces. A missing right is noted in `unread` only if the resource `is_needed`."""
        return list(self._read(version, resource, resource, is_needed).get("items") or [])

    def find(self, version: str, resource: str, name: str) -> Item:
        """The object `NAME` or `NAMESPACE/NAME`; empty if it does not exist or cannot be read."""
        namespace, _, own_name = name.rpartition("/")
        prefix = f"namespaces/{namespace}/" if namespace else ""
        return self._read(version, resource, f"{prefix}{resource}/{own_name}", True)

    def _read(self, version: str, resource: str, path: str, is_needed: bool) -> Item:
        group = version.rpartition("/")[0]
        path, resource = (f"/apis/{version}/{path}", f"{resource}.{group}") if group else (f"/api/v1/{path}", resource)
        if path not in self._replies:
            self._replies[path] = self._request(path, resource)
        if not isinstance(reply := self._replies[path], ClusterUnreadable):
            return reply
        is_harmless = reply.status == HTTPStatus.NOT_FOUND or (reply.status == HTTPStatus.FORBIDDEN and not is_needed)
        if not is_harmless and self.unread.get(resource, DENIED) == DENIED:
            self.unread[resource] = f"HTTP {reply.status}" if reply.status else "no answer"
        return {}

    def _request(self, path: str, resource: str) -> Item | ClusterUnreadable:
        if self._failed_s >= DEADLINE_S or self.unread.get(resource) == "no answer":  # one timeout for each is enough
            return ClusterUnreadable("not requested")
        started_s = time.monotonic()
        try:
            return self.reader.read(path)
        except ClusterUnreadable as error:
            if error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
                self._failed_s += time.monotonic() - started_s
            return error

    def has_failed(self, version: str, resource: str) -> bool:
        """Whether the list of a resource was refused, or got no answer."""
        reply = self._replies.get(f"/api{'s' * ('/' in version)}/{version}/{resource}")
        return isinstance(reply, ClusterUnreadable) and reply.status != HTTPStatus.NOT_FOUND

    def describe_unread(self) -> list[str]:
        """One text for all of `unread`; none if all was read."""
        return [f"what the API did not show ({_join_reasons(self.unread.items())})"] if self.unread else []

    def explain_missing(self, *resources: str) -> str:
        """Why an object of these resources was not found."""
        reasons = [f"{resource}: {self.unread[resource]}" for resource in resources if resource in self.unread]
        return ", ".join(reasons) or f"not found in {resources[0]}"

    def select(self, labels: Mapping[str, str], namespace: str = "") -> list[Item]:
        """The Pods with these labels; none without labels."""
        pods = min((self._pods_by_label.get((namespace, *label), []) for label in labels.items()), key=len, default=[])
        return [pod for pod in pods if labels.items() <= get_labels(pod).items()]

    def list_backends(self, service: str) -> list[Item]:
        """The Pods of the Service `NAMESPACE/NAME`: those that it selects, or else those of its endpoints."""
        spec, namespace = self.services.get(service, {}).get("spec", {}), service.partition("/")[0]
        if service not in self.services or spec.get("externalName") or spec.get("selector"):
            return self.select(spec.get("selector") or {}, namespace)
        names = {f"{namespace}/{one.get('targetRef', {}).get('name')}" for one in self._endpoints.get(service, [])}
        return [self.pods_by_name[name] for name in sorted(names & self.pods_by_name.keys())]

    def find_service(self, host: str, namespace: str) -> str:
        """The Service that has this name or address for a Pod of `namespace`; empty if none has."""
        short = re.sub(r"\.svc(\..*)?$", "", host.rstrip("."))
        return self.service_hosts.get(short) or self.service_hosts.get(f"{short}.{namespace}", "")

    def resolve(self, host: str, namespace: str, aliases: Sequence[str] = ()) -> tuple[str, list[Item] | None]:
        """The Service that a Pod of `namespace` reaches at `host`, and its Pods; or an outside address and None."""
        if (key := self.find_service(host, namespace)) and key not in aliases:
            spec = self.services[key]["spec"]
            if target := spec.get("externalName"):
                return self.resolve(target, "", (*aliases, key))
            if (pods := self.list_backends(key)) or spec.get("selector"):
                return key, pods
            addresses = [address for one in self._endpoints.get(key, []) for address in one["addresses"]]
            return addresses[0] if len(addresses) == 1 else host, None
        pod_name, _, rest = host.partition(".")
        key = self.find_service(rest, namespace)
        is_member = key and self.services[key]["spec"].get("clusterIP") == "None"  # POD.SERVICE
        if is_member and (pods := [one for one in self.list_backends(key) if one["metadata"]["name"] == pod_name]):
            return key, pods
        return host.rstrip("."), None

    @cached_property
    def pods_by_name(self) -> dict[str, Item]:
        """`pods` by `NAMESPACE/NAME`."""
        return {get_name(pod): pod for pod in self.pods}

    @cached_property
    def services_of(self) -> dict[str, list[str]]:
        """The Services that lead to each workload."""
        owners = {name: dict.fromkeys(map(get_owner, self.list_backends(name))) for name in self.services}
        return group_pairs((owner, name) for name in owners for owner in owners[name])

    @cached_property
    def _endpoints(self) -> dict[str, list[Item]]:
        """By their Services."""
        endpoints: dict[str, list[Item]] = {}
        for one in self.list_optional("discovery.k8s.io/v1", "endpointslices"):
            service = f"{get_namespace(one)}/{get_labels(one).get('kubernetes.io/service-name')}"
            endpoints.setdefault(service, []).extend(one.get("endpoints") or [])
        return endpoints

    def read_config_map(self, namespace: str, reference: Item) -> dict[str, str]:
        """Its data; empty if it cannot be read."""
        return self.find("v1", "configmaps", f"{namespace}/{reference['name']}").get("data") or {}

    def read_variables(self, namespace: str, container: Item) -> dict[str, str]:
        """Its environment. A value from a Secret is empty; the others may contain passwords."""
        values: dict[str, str] = {}
        for source in (source for source in container.get("envFrom", []) if "configMapRef" in source):
            data = self.read_config_map(namespace, source["configMapRef"])
            values |= {source.get("prefix", "") + key: value for key, value in data.items()}
        for variable in container.get("env", []):
            value = re.sub(r"\$\((\w+)\)", lambda name: values.get(name[1]) or name[0], variable.get("value", ""))
            if reference := variable.get("valueFrom", {}).get("configMapKeyRef"):
                value = self.read_config_map(namespace, reference).get(reference["key"], "")
            values[variable["name"]] = value
        return values

    def read_options(self, pod: Item) -> str:
        """The arguments and the variables of a Pod's containers, a line each. They may contain passwords."""
        lines = []
        for container in list_containers(pod):
            variables = self.read_variables(get_namespace(pod), container)
            lines += [" ".join(list_arguments(container)).replace(" -", "\n-"), *map("=".join, variables.items())]
        return "\n".join(lines)

    def read_files(self, pod: Item) -> str:
        """The ConfigMaps that a Pod mounts, as one text. It may contain passwords."""
        sources = list_volume_sources(pod)
        maps = [one["configMap"] for one in sources if one.get("configMap", {}).get("name", ROOT_CA) != ROOT_CA]
        return "\n".join(text for one in maps for text in self.read_config_map(get_namespace(pod), one).values())

    def read_settings(self, pod: Item) -> str:
        """The arguments, variables and ConfigMaps of a Pod as one text. It may contain passwords."""
        return f"{self.read_options(pod)}\n{self.read_files(pod)}"

    def is_pinned(self, pod: Item) -> bool:
        """Whether a replacement of this Pod can only run on the same node."""
        owner = get_owner(pod)
        template = self.workloads.get(owner, {}).get("spec", {}).get("template", {}).get("spec", {})
        if owner.split("/")[1] in ("pod", "daemonset") or template.get("nodeName"):
            return True
        return len(self.match_pod(pod["spec"])) <= 1

    def match_pod(self, pod_spec: Item) -> list[Item]:
        """The nodes that a Pod's selector and its required affinity permit."""
        affinity = pod_spec.get("affinity", {}).get("nodeAffinity", {})
        nodes = self.match_nodes(affinity.get("requiredDuringSchedulingIgnoredDuringExecution", {}))
        selector = pod_spec.get("nodeSelector", {}).items()
        return [node for node in nodes if selector <= get_labels(node).items()] if selector else nodes

    def match_nodes(self, selector: Item) -> list[Item]:
        """The nodes that a NodeSelector permits."""

        def matches(node: Item, term: Item) -> bool:
            values = {**get_labels(node), "metadata.name": get_name(node)}
            rules = [*term.get("matchExpressions", []), *term.get("matchFields", [])]
            return bool(rules) and all(_meets(values, rule) for rule in rules)

        terms = selector.get("nodeSelectorTerms")
        return [node for node in self.nodes if any(matches(node, term) for term in terms)] if terms else self.nodes


def explain_failed_reads(unread: Iterable[tuple[str, str]]) -> str:
    """A sentence for those of `unread` that no missing right explains; empty if there are none."""
    reasons = _join_reasons(one for one in unread if one[1] != DENIED)
    return reasons and f"the API did not show {reasons}"


def _join_reasons(unread: Iterable[tuple[str, str]]) -> str:
    return ", ".join(f"{resource}: {reason}" for resource, reason in unread)


def once_per_cluster(
    function: Callable[Concatenate[ClusterObjects, Arguments], Result],
) -> Callable[Concatenate[ClusterObjects, Arguments], Result]:
    """Keeps each result with the objects: all applications of a cluster ask the same questions."""

    @wraps(function)
    def recall(objects: ClusterObjects, /, *arguments: Arguments.args, **options: Arguments.kwargs) -> Result:
        if (key := (function, arguments, *options.items())) not in objects.results:
            objects.results[key] = function(objects, *arguments, **options)
        result: Result = objects.results[key]
        return result

    return recall


def selects(selector: Item, labels: Mapping[str, str]) -> bool:
    """Whether a LabelSelector does; an empty one selects all."""
    is_equal = (selector.get("matchLabels") or {}).items() <= labels.items()
    return is_equal and all(_meets(labels, rule) for rule in selector.get("matchExpressions") or [])


def _meets(labels: Mapping[str, str], rule: Item) -> bool:
    value, operator = labels.get(rule["key"]), rule["operator"]
    if operator in ("Gt", "Lt"):
        if not (value and re.fullmatch(r"[+-]?\d+", value)):
            return False
        return int(value) > int(rule["values"][0]) if operator == "Gt" else int(value) < int(rule["values"][0])
    is_found = value in rule["values"] if rule.get("values") else value is not None
    return is_found == (operator in ("In", "Exists"))


@once_per_cluster
def read_namespace_labels(objects: ClusterObjects) -> dict[str, Mapping[str, str]]:
    """Of each namespace that has a Pod. If namespaces may not be read, only the label with the name is known."""
    read = {get_name(one): get_labels(one) for one in objects.list_optional("v1", "namespaces", is_needed=False)}
    names = {*map(get_namespace, objects.all_pods)}
    return {name: {"kubernetes.io/metadata.name": name, **read.get(name, {})} for name in names}


def read_workloads(cluster: ClusterReader) -> dict[str, Item]:
    """All workloads by `NAMESPACE/KIND/NAME`; raises ClusterUnreadable."""
    return {
        f"{item['metadata']['namespace']}/{kind}/{item['metadata']['name']}": item
        for kind in WORKLOAD_KINDS
        for item in cluster.list_all(f"{kind}s")
    }


def count_wanted(workload: Item) -> int:
    """How many Pods a workload should have."""
    return int(workload.get("status", {}).get("desiredNumberScheduled", workload["spec"].get("replicas", 0)))


def list_unready(workloads: Mapping[str, Item]) -> dict[str, str]:
    """The workloads that lack ready Pods, each with `1 of 3`."""
    unready = {}
    for name, workload in workloads.items():
        status = workload.get("status", {})
        if (ready := status.get("readyReplicas", status.get("numberReady", 0))) < count_wanted(workload):
            unready[name] = f"{ready} of {count_wanted(workload)}"
    return unready


def is_ready(item: Item) -> bool:
    """Whether a node or a Pod is Ready."""
    return get_condition(item, "Ready").get("status") == "True"


def is_alive(pod: Item) -> bool:
    """Whether a Pod has a node, and has neither ended nor been deleted."""
    return bool(pod["spec"].get("nodeName")) and not _has_ended(pod)


def _has_ended(pod: Item) -> bool:
    return bool(pod["metadata"].get("deletionTimestamp")) or pod["status"].get("phase") in ("Succeeded", "Failed")


def select_pods(workload: str, pods: Iterable[Item]) -> list[Item]:
    """The Pods that a workload owns. A selector may also match those of a database in the same release."""
    return [pod for pod in pods if get_owner(pod) == workload]


def get_owner(pod: Item) -> str:
    """Its workload or its operator's object, as `NAMESPACE/KIND/NAME`. A static or bare Pod stands for itself."""
    owners = [(one["kind"].lower(), one["name"]) for one in pod["metadata"].get("ownerReferences") or []]
    kind, name = next((one for one in owners if one[0] != "node"), ("pod", pod["metadata"]["name"]))
    if kind == "replicaset" and (digest := get_labels(pod).get("pod-template-hash")):
        kind, name = "deployment", name.removesuffix(f"-{digest}")
    return f"{get_namespace(pod)}/{kind}/{name}"


def remove_kind(owner: str) -> str:
    """`NAMESPACE/NAME` of `NAMESPACE/KIND/NAME`."""
    return "/".join(owner.split("/")[::2])


def get_namespace(item: Item) -> str:
    """Empty for an object of the whole cluster."""
    return str(item["metadata"].get("namespace", ""))


def get_name(item: Item) -> str:
    """`NAMESPACE/NAME`, or only the name of an object of the whole cluster."""
    return f"{get_namespace(item)}/{item['metadata']['name']}".removeprefix("/")


def get_labels(item: Item) -> Mapping[str, str]:
    """Empty if it has none."""
    return item["metadata"].get("labels") or {}


def get_annotations(item: Item) -> Mapping[str, str]:
    """Empty if it has none."""
    return item["metadata"].get("annotations") or {}


def get_condition(item: Item, name: str) -> Item:
    """Empty if its status has no condition of this type."""
    return next((one for one in item.get("status", {}).get("conditions") or [] if one["type"] == name), {})


def get_image(container: Item) -> str:
    """Without its tag and digest."""
    return re.sub(r":[^/]*$", "", container.get("image", "").partition("@")[0])


def has_image(pod: Item, pattern: str) -> bool:
    """Whether the image of one of its containers ends with this pattern, in whole words."""
    return any(re.search(rf"\b({pattern})$", get_image(container)) for container in pod["spec"]["containers"])


def mentions(pod: Item, pattern: str) -> bool:
    """Whether its labels or its containers have this pattern anywhere."""
    return bool(re.search(pattern, json.dumps([get_labels(pod), pod["spec"]["containers"]]), re.IGNORECASE))


def list_containers(pod: Item) -> list[Item]:
    """With its init containers."""
    return [*pod["spec"]["containers"], *pod["spec"].get("initContainers", [])]


def list_volume_sources(pod: Item) -> list[Item]:
    """Its volumes, and the sources of the projected ones."""
    volumes = pod["spec"].get("volumes", [])
    return [one for volume in volumes for one in (volume, *volume.get("projected", {}).get("sources", []))]


def list_balanced_addresses(service: Item) -> list[str]:
    """Those that a load balancer has given to a Service or an Ingress."""
    entries = service.get("status", {}).get("loadBalancer", {}).get("ingress") or []
    return [address for one in entries if (address := one.get("ip") or one.get("hostname"))]


def list_arguments(container: Item) -> list[str]:
    """With the command, if the Pod sets one."""
    return [*container.get("command", []), *container.get("args", [])]


def list_nodes(pods: Iterable[Item]) -> tuple[str, ...]:
    """The node of each Pod."""
    return tuple(pod["spec"]["nodeName"] for pod in pods)


def list_addresses(node: Item) -> list[str]:
    """With its names."""
    return [node["metadata"]["name"], *(entry["address"] for entry in node["status"].get("addresses", []))]


def remove_port(address: str) -> str:
    """The host of `HOST:PORT`, `HOST:SOCKET`, `[IPV6]:PORT`, a URL or a connection string; never its login.

    Empty if the text has no host.
    """
    if named := re.search(r"(?i)(?:^|[ ;])(?:host|server)=([\w.-]+)", address):
        return named[1]
    address = address.strip().partition("?")[0]
    address = re.sub(r"^(.*@(tcp\()?|[\w+:]+://)", "", address)
    if address.startswith("["):
        host = address[1:].partition("]")[0]
    else:
        host = address if re.fullmatch(r"[\da-fA-F]*(:[\da-fA-F]*){2,}", address) else re.split("[:/,)]", address)[0]
    return host.rstrip(".") if re.fullmatch(r"[\w.:-]+", host) else ""
