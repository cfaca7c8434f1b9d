"""Cluster add-ons: node labels, the Pod network, cluster DNS, MetalLB and its pool."""

import copy
import hashlib
import re
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from typing import Any

import requests
import yaml
from kubernetes import client
from kubernetes.client.exceptions import ApiException

from clients.kubernetes import (
    REQUEST_TIMEOUT_S,
    UNAVAILABLE,
    Cluster,
    describe,
    unready_nodes,
    unready_workloads,
)
from clients.local_state import State
from common.errors import ActionFailed, explain_request_error
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Cni, Environment, Manifest
from environments.roles import Role
from provisioning.nodes.texts import digest
from provisioning.target.releases import parse_version

READY_TIMEOUT_S = 600
WORKER_LABEL = "node-role.kubernetes.io/worker"
METALLB_NAMESPACE = "metallb-system"
SYSTEM_NAMESPACES = ("kube-system", "kube-flannel", METALLB_NAMESPACE)
DNS_LABEL = "k8s-app=kube-dns"  # CoreDNS has the label of its predecessor
CONTROL_PLANE_TAINT = "node-role.kubernetes.io/control-plane"
FLANNEL_FOLDER = "/run/flannel"  # flannel writes subnet.env there when the node's network is ready; a reboot deletes it
FLANNEL_MOVED = (0, 26, 4)  # its manifests name another registry from this version on
# Runs its arguments when the API's Service accepts connections, and at the latest before the liveness probe gives up.
AFTER_KUBE_PROXY = (
    'for _ in `seq 30`; do busybox nc -w 1 "$KUBERNETES_SERVICE_HOST" "$KUBERNETES_SERVICE_PORT" </dev/null && break; '
    'sleep 1; done; exec "$0" "$@"'
)
CONFIG_DIGEST = "haproof/config"  # annotation in kube-proxy's Pod template: a change of it replaces the Pods


def download_manifest(manifest: Manifest, state: State | None = None) -> list[dict[str, Any]]:
    """The documents of a manifest; raises ActionFailed, also if its digest is not the pinned one.

    `state` keeps the file, so that it is downloaded only once: GitHub limits anonymous downloads.
    """
    file = state.manifests / manifest.sha256 if state else None
    content = file.read_bytes() if file and file.exists() else b""
    if hashlib.sha256(content).hexdigest() != manifest.sha256:  # the file is missing or damaged
        content = _download_pinned(manifest)
        if file:
            file.parent.mkdir(exist_ok=True)
            file.write_bytes(content)
    return [without_ca_bundles(document) for document in yaml.safe_load_all(content) if document]


def _download_pinned(manifest: Manifest) -> bytes:
    try:
        reply = requests.get(str(manifest.url), timeout=60)
        reply.raise_for_status()
    except requests.RequestException as error:
        raise ActionFailed(
            f"the manifest {manifest.url} cannot be downloaded: {explain_request_error(error)}"
        ) from error
    found = hashlib.sha256(reply.content).hexdigest()
    if found != manifest.sha256:
        raise ActionFailed(
            f"the manifest {manifest.url} has the digest {found}, not the pinned {manifest.sha256}; "
            "nothing was applied. Check what has changed before you pin the new digest"
        )
    return reply.content


def without_ca_bundles(value: Any) -> Any:
    """A document without `caBundle`: manifests have a placeholder there, which the controller replaces.

    Applying the placeholder again would break the controller's webhooks.
    """
    if isinstance(value, dict):
        return {key: without_ca_bundles(inner) for key, inner in value.items() if key != "caBundle"}
    if isinstance(value, list):
        return [without_ca_bundles(inner) for inner in value]
    return value


def name_flannel_image(cni: Cni) -> str:
    """The image in the manifest of this version of flannel, with its registry."""
    has_moved = parse_version(cni.version) >= FLANNEL_MOVED
    return f"{'ghcr.io/flannel-io' if has_moved else 'docker.io/flannel'}/flannel:v{cni.version}"


def keep_address_steady(document: dict[str, Any], cni: Cni) -> dict[str, Any]:
    """Let MetalLB's speaker wait on each node for flannel, and request CPU time; other documents are unchanged.

    After a reboot, the speaker would announce the site's address before the node has routes to the replicas. Visitors
    would get "no route to host" for 5 to 15 s. Without a request, a busy API server leaves the speaker less than a
    hundredth of the node's CPU time. The other speakers then take the node for dead, and the address moves.
    """
    if document["kind"] != "DaemonSet":
        return document
    document = copy.deepcopy(document)
    pod, name = document["spec"]["template"]["spec"], "pod-network"
    pod["containers"][0]["resources"] = {"requests": {"cpu": "100m"}}
    pod.setdefault("volumes", []).append(
        {"name": name, "hostPath": {"path": FLANNEL_FOLDER, "type": "DirectoryOrCreate"}}
    )
    pod.setdefault("initContainers", []).append(
        {
            "name": f"wait-for-{name}",
            "image": name_flannel_image(cni),  # each node has it already
            "command": ["sh", "-c", f"until test -e {FLANNEL_FOLDER}/subnet.env; do sleep 1; done"],
            "volumeMounts": [{"name": name, "mountPath": FLANNEL_FOLDER, "readOnly": True}],
        }
    )
    return document


def configure_flannel(document: dict[str, Any], pod_subnet: IPv4Network) -> dict[str, Any]:
    """Let flannel use the declared Pod subnet, wait for kube-proxy, and compare its packet filter rules every minute.

    If flannel starts before kube-proxy has made its rules, it exits, and all Pods of the node wait for its back-off.
    Comparing every five seconds, the default, starts four programs per second on six nodes: a tenth of a processor.
    """
    document = copy.deepcopy(document)
    if document["kind"] == "DaemonSet":
        container = document["spec"]["template"]["spec"]["containers"][0]
        container["args"].append("--iptables-resync=60")
        if "command" in container:
            container["command"][:0] = ["sh", "-c", AFTER_KUBE_PROXY]
    elif document["kind"] == "ConfigMap":
        network, data = f'"Network": "{pod_subnet}"', document["data"]
        data["net-conf.json"] = re.sub(r'"Network": *"[^"]*"', network, data["net-conf.json"])
    return document


@dataclass(frozen=True)
class ManifestApplied:
    """Applies a pinned manifest, with each document changed by `adjust`."""

    cluster: Cluster
    manifest: Manifest
    name: str
    adjust: Callable[[dict[str, Any]], dict[str, Any]] = lambda document: document

    @cached_property
    def _documents(self) -> list[dict[str, Any]]:
        return [self.adjust(document) for document in download_manifest(self.manifest, self.cluster.shell.state)]

    def pending(self) -> Sequence[str]:
        """A line for each document that differs on the cluster."""
        if not self.cluster.exists():
            return [f"apply {self.manifest.url}"]
        return self.cluster.differing(self._documents)

    def list_manual_settings(self) -> Sequence[str]:
        """Manual settings that the manifest does not have."""
        return self.cluster.list_manual_settings(self._documents) if self.cluster.exists() else []

    def apply(self) -> None:
        """Apply all documents; raises ActionFailed."""
        retry_until_done(f"{self.name} accepted", lambda: self.cluster.apply(self._documents))


def retry_until_done(
    what: str, work: Callable[[], Any], timeout_s: float = 180, *, hint: str = "", machine: str = "", command: str = ""
) -> None:
    """Retry `work` while it raises NotYet or the API does not respond.

    Raises ActionFailed at the deadline: with the last state, the `hint`, and the machine and the command concerned.
    """

    def attempt() -> bool:
        try:
            work()
        except UNAVAILABLE as error:
            raise NotYet(f"the API does not answer: {error}") from error
        return True

    try:
        poll(what, attempt, timeout_s=timeout_s)
    except DeadlineExceeded as error:
        raise ActionFailed(f"{error}{hint}", machine=machine, command=command) from error


@dataclass(frozen=True)
class ApiReady:
    """Waits for the Kubernetes API, which is ready some time after its machines have started."""

    cluster: Cluster
    name: str = "Kubernetes API"

    def _state(self) -> str:
        try:
            reply = self.cluster.api.call_api(
                "/readyz", "GET", auth_settings=["BearerToken"], response_types_map={200: "str"}, _request_timeout=5
            )
        except ApiException as error:
            return f"returned {error.status}"
        except UNAVAILABLE as error:
            return f"does not answer ({type(error).__name__})"
        return str(reply[0])

    def pending(self) -> Sequence[str]:
        """One line unless it is ready."""
        state = self._state() if self.cluster.exists() else "the cluster does not exist yet"
        return [] if state == "ok" else [f"wait for the API: {state}"]

    def apply(self) -> None:
        """Wait; raises ActionFailed with its last state at the deadline."""

        def require_ready() -> None:
            if (state := self._state()) != "ok":
                raise NotYet(state)

        hint = (
            "; etcd needs a majority of its members: check all control-plane nodes with crictl ps -a and "
            "journalctl -u kubelet"
        )
        retry_until_done("the Kubernetes API is ready", require_ready, READY_TIMEOUT_S, hint=hint)


@dataclass(frozen=True)
class WorkersLabelled:
    """Sets the role label of workers, which kubeadm does not."""

    cluster: Cluster
    name: str = "worker labels"

    def pending(self) -> Sequence[str]:
        """A line for each worker without the label."""
        workers = {machine.name for machine in self.cluster.environment.with_role(Role.WORKER)}
        if self.cluster.exists():
            nodes = self.cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
            workers -= {node.metadata.name for node in nodes if node.metadata.labels.get(WORKER_LABEL) == ""}
        return [f"label {name}" for name in sorted(workers)]

    def apply(self) -> None:
        """Set the label on every worker."""
        for machine in self.cluster.environment.with_role(Role.WORKER):
            self.cluster.core.patch_node(machine.name, {"metadata": {"labels": {WORKER_LABEL: ""}}})


@dataclass(frozen=True)
class StrictArp:
    """Sets kube-proxy's strictARP, as the baseline design demands; it has an effect in IPVS mode only."""

    cluster: Cluster
    name: str = "strictARP"

    def _config(self) -> str:
        return str(self.cluster.core.read_namespaced_config_map("kube-proxy", "kube-system").data["config.conf"])

    def _started_with(self) -> str | None:
        """The digest of the configuration with which kube-proxy's Pods were created."""
        template = self.cluster.apps.read_namespaced_daemon_set("kube-proxy", "kube-system").spec.template
        return (template.metadata.annotations or {}).get(CONFIG_DIGEST)

    def pending(self) -> Sequence[str]:
        """One line if the setting is missing, or if kube-proxy runs with an older ConfigMap."""
        config = self._config() if self.cluster.exists() else "{}"
        if (yaml.safe_load(config).get("ipvs") or {}).get("strictARP") is not True:
            return ["set strictARP in kube-proxy's ConfigMap and restart kube-proxy"]
        if self._started_with() != digest(config):
            return ["restart kube-proxy: ConfigMap changed"]
        return []

    def apply(self) -> None:
        """Set strictARP and replace kube-proxy's Pods."""
        document: dict[str, Any] = yaml.safe_load(self._config())
        document["ipvs"] = {**(document.get("ipvs") or {}), "strictARP": True}
        text = yaml.safe_dump(document)
        self.cluster.core.patch_namespaced_config_map("kube-proxy", "kube-system", {"data": {"config.conf": text}})
        template = {"metadata": {"annotations": {CONFIG_DIGEST: digest(text)}}}
        self.cluster.apps.patch_namespaced_daemon_set("kube-proxy", "kube-system", {"spec": {"template": template}})


@dataclass(frozen=True)
class DnsSpread:
    """Spreads the Pods of CoreDNS over several machines.

    kubeadm creates them while there is only one node. If that node fails, the cluster has no DNS until they are
    evicted five minutes later. kubeadm's guide to highly available clusters therefore recreates them after other nodes
    have joined; their anti-affinity then spreads them.
    """

    cluster: Cluster
    name: str = "cluster DNS spread"

    def _pods(self) -> list[client.V1Pod]:
        """The Pods that have a node and are not being deleted."""
        listed = self.cluster.core.list_namespaced_pod(
            "kube-system", label_selector=DNS_LABEL, _request_timeout=REQUEST_TIMEOUT_S
        )
        return [pod for pod in listed.items if pod.spec.node_name and not pod.metadata.deletion_timestamp]

    def _count_replicas(self) -> int:
        listed = self.cluster.apps.list_namespaced_deployment(
            "kube-system", label_selector=DNS_LABEL, _request_timeout=REQUEST_TIMEOUT_S
        )
        return sum(deployment.spec.replicas for deployment in listed.items)

    def pending(self) -> Sequence[str]:
        """A line for each Pod to recreate on another machine, or one while Pods wait for a node.

        In a new cluster, they wait until the first node is Ready, and then all go there.
        """
        if not self.cluster.exists():
            return ["recreate a Pod of CoreDNS after other nodes have joined"]
        pods = self._pods()
        if len(pods) < 2 <= self._count_replicas():
            return ["wait until the Pods of CoreDNS are scheduled, and spread them"]
        return [f"move {pod.metadata.name} off {pod.spec.node_name}" for pod in select_surplus_pods(pods)]

    def apply(self) -> None:
        """Delete all Pods but one; the Deployment replaces them. One Pod stays, so that DNS works during the change.

        Waits for a second node first: without one, the scheduler uses the same node again, and the Pods stay there.
        Raises ActionFailed if the scheduler uses no other machine.
        """

        def require_two_nodes() -> None:
            nodes = self.cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
            if len(ready := [node.metadata.name for node in nodes if accepts_dns_pods(node)]) < 2:
                raise NotYet(f"only {', '.join(ready) or 'none'}; see why: kubectl describe nodes")

        def replace_surplus_pods() -> None:
            if len(pods := self._pods()) < 2:
                raise NotYet(f"found {len(pods)}; see why: kubectl -n kube-system get events")
            replace_pods(self.cluster.core, select_surplus_pods(pods))

        def require_spread_pods() -> None:
            nodes = {pod.spec.node_name for pod in self._pods()}
            if len(nodes) < 2:
                raise NotYet(f"on {', '.join(nodes) or 'none'}; see which nodes take new Pods: kubectl get nodes")

        retry_until_done("two nodes that take Pods of CoreDNS", require_two_nodes, timeout_s=READY_TIMEOUT_S)
        retry_until_done("two scheduled Pods of CoreDNS", replace_surplus_pods, timeout_s=READY_TIMEOUT_S)
        retry_until_done("CoreDNS on several machines", require_spread_pods, timeout_s=READY_TIMEOUT_S)


def accepts_dns_pods(node: client.V1Node) -> bool:
    """Whether `node` takes Pods of CoreDNS, which tolerate control-plane nodes."""
    taints = {taint.key for taint in node.spec.taints or () if taint.effect != "PreferNoSchedule"}
    return taints <= {CONTROL_PLANE_TAINT}


def select_surplus_pods(pods: Sequence[client.V1Pod]) -> list[client.V1Pod]:
    """All but one of `pods` if they run on the same node, else none."""
    return list(pods[1:]) if len({pod.spec.node_name for pod in pods}) == 1 else []


def pool_documents(environment: Environment, used: Collection[IPv4Address] = ()) -> list[dict[str, Any]]:
    """MetalLB's pool and its L2 advertisement.

    No Service may get the address of page caches. It stays in the pool only while it is `used` by the site's Service.
    """
    metallb, vip = environment.metallb, environment.wordpress.vip
    ranges = [str(metallb.range)]
    if environment.page_cache and vip in metallb.range and vip not in used:
        around = ((metallb.range.first, vip - 1), (vip + 1, metallb.range.last))
        ranges = [f"{first}-{last}" for first, last in around if first <= last]
    return [
        {
            "apiVersion": "metallb.io/v1beta1",
            "kind": "IPAddressPool",
            "metadata": {"name": metallb.pool, "namespace": METALLB_NAMESPACE},
            "spec": {"addresses": ranges},
        },
        {
            "apiVersion": "metallb.io/v1beta1",
            "kind": "L2Advertisement",
            "metadata": {"name": metallb.advertisement, "namespace": METALLB_NAMESPACE},
            # Every node may announce, on every interface. A build removes selectors that were added manually.
            "spec": {"ipAddressPools": [metallb.pool], "nodeSelectors": [], "interfaces": []},
        },
    ]


@dataclass(frozen=True)
class PoolDeclared:
    """Applies MetalLB's address pool and its advertisement."""

    cluster: Cluster
    name: str = "MetalLB pool"

    def pending(self) -> Sequence[str]:
        """A line for each object that differs.

        Raises ActionFailed if a Service has an address outside the new range: MetalLB would keep the old pool.
        """
        documents = self._create_documents()
        if not self.cluster.exists():
            return [f"apply {describe(document)}" for document in documents]
        if outside := self._outside():
            raise ActionFailed(
                f"{', '.join(outside)} would be outside metallb.range. Declare a range with the old and the new "
                "address, build with the new address (of the site: wordpress.vip), and narrow the range afterwards"
            )
        return self.cluster.differing(documents)

    def list_manual_settings(self) -> Sequence[str]:
        """Manual settings in fields that the build does not declare, such as `ipAddressPoolSelectors`."""
        documents = self._create_documents()
        return self.cluster.list_manual_settings(documents) if self.cluster.exists() else []

    def _create_documents(self) -> list[dict[str, Any]]:
        environment = self.cluster.environment
        used = self._list_addresses() if environment.page_cache and self.cluster.exists() else ()
        return pool_documents(environment, [address for _, address in used])

    def _list_addresses(self) -> list[tuple[str, IPv4Address]]:
        """The addresses that Services have, with their names."""
        services = self.cluster.core.list_service_for_all_namespaces(_request_timeout=REQUEST_TIMEOUT_S).items
        return [
            (service.metadata.name, IPv4Address(ingress.ip))
            for service in services
            for ingress in service.status.load_balancer.ingress or ()
            if ingress.ip
        ]

    def _outside(self) -> list[str]:
        """Services with an address outside the declared range."""
        declared = self.cluster.environment.metallb.range
        return [f"{name} at {address}" for name, address in self._list_addresses() if address not in declared]

    def apply(self) -> None:
        """Apply both when MetalLB's webhook responds."""
        documents = self._create_documents()
        retry_until_done("MetalLB's webhook", lambda: self.cluster.apply(documents), timeout_s=READY_TIMEOUT_S)


@dataclass(frozen=True)
class ClusterReady:
    """Waits until every node is Ready and every system workload has all its Pods."""

    cluster: Cluster
    name: str = "cluster ready"

    def _unready(self) -> list[str]:
        names = {machine.name for machine in self.cluster.environment.cluster_machines}
        try:
            nodes = self.cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
            found = [f"node {name} {state}" for name, state in unready_nodes(nodes, names).items()]
            for namespace in SYSTEM_NAMESPACES:
                found += unready_workloads(self.cluster.apps, namespace)
        except ApiException as error:
            return [f"the API returned {error.status} {error.reason}"]
        except UNAVAILABLE as error:
            return [f"the API does not answer: {type(error).__name__}"]
        return found

    def pending(self) -> Sequence[str]:
        """What is not ready, a line each."""
        return [f"wait for {line}" for line in self._unready()] if self.cluster.exists() else ["wait for every node"]

    def apply(self) -> None:
        """Wait; raises ActionFailed with what is not ready at the deadline.

        First replaces Pods in CrashLoopBackOff. After a power cut, MetalLB's speakers start before kube-proxy and
        crash; kubelet would wait up to 40 s before it restarts them. Pods that crash again are not replaced.
        """
        self._replace_crashed()

        def require_ready() -> None:
            if unready := self._unready():
                raise NotYet("; ".join(unready))

        retry_until_done("the cluster is ready", require_ready, timeout_s=READY_TIMEOUT_S)

    def _replace_crashed(self) -> None:
        core = self.cluster.core
        for namespace in SYSTEM_NAMESPACES:
            with suppress(ApiException, *UNAVAILABLE):  # the API is down: the caller waits for it
                pods = core.list_namespaced_pod(namespace, _request_timeout=REQUEST_TIMEOUT_S).items
                replace_pods(core, crash_looping(pods))


def replace_pods(core: client.CoreV1Api, pods: Sequence[client.V1Pod]) -> None:
    """Delete Pods, so that their owners create new ones.

    Errors of the API are ignored: callers wait until the new Pods run, and report what is missing.
    """
    for pod in pods:
        with suppress(ApiException):
            core.delete_namespaced_pod(pod.metadata.name, pod.metadata.namespace, _request_timeout=REQUEST_TIMEOUT_S)


def crash_looping(pods: Sequence[client.V1Pod]) -> list[client.V1Pod]:
    """Pods of a DaemonSet or a Deployment with a container in CrashLoopBackOff.

    Kubelet restarts it 10 s after the first crash and doubles the delay each time. A new Pod starts at once.
    """
    return [
        pod
        for pod in pods
        if any(owner.kind in ("DaemonSet", "ReplicaSet") for owner in pod.metadata.owner_references or ())
        and any(
            status.state.waiting and status.state.waiting.reason == "CrashLoopBackOff"
            for status in pod.status.container_statuses or ()
        )
    ]
