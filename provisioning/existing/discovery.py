"""Asks a cluster what a site consists of, and Proxmox VE which VM each machine is."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv4Address
from urllib.parse import urlsplit
from uuid import UUID

from common.duration import parse_duration_s
from environments.roles import Role
from environments.site import OTHER, OwnSite, SiteMachine
from provisioning.clients.kubeconfig import SYSTEM_NAMESPACE, ClusterReader, Item
from provisioning.clients.proxmox import ProxmoxClient, Vm
from provisioning.existing.facts import Pods, SiteFacts, Volume

CONTROL_PLANE_LABELS = {f"node-role.kubernetes.io/{role}" for role in ("control-plane", "master", "etcd")}
DATABASE_VARIABLES = ("WORDPRESS_DB_HOST", "WORDPRESS_DATABASE_HOST", "MARIADB_HOST")  # the last two are Bitnami's
WORKLOAD_KINDS = ("deployment", "statefulset", "daemonset")
SMBIOS_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
KUBELET_PORT = 10250
TOLERATION_S = 300.0  # of the admission controller DefaultTolerationSeconds
LISTED_MAX = 8  # workloads in an error


class SiteUnclear(Exception):
    """The cluster does not show what the site is; `key` of the file settles that."""

    def __init__(self, key: str, message: str) -> None:
        super().__init__(message)
        self.key = key


def discover(site: OwnSite, cluster: ClusterReader, hypervisor: ProxmoxClient | None) -> SiteFacts:
    """Read the site; raises SiteUnclear, ClusterUnreadable and HypervisorError."""
    identity = cluster.read(SYSTEM_NAMESPACE)["metadata"]["uid"]
    with ThreadPoolExecutor() as pool:
        nodes, pods, services = pool.map(cluster.list_all, ("nodes", "pods", "services"))
    pods, workloads = [pod for pod in pods if is_alive(pod)], read_workloads(cluster)
    name = _choose_workload(site, workloads)
    namespace, spec = name.partition("/")[0], workloads[name]["spec"]["template"]["spec"]
    container = next(filter(_is_wordpress, spec["containers"]), spec["containers"][0])
    host = site.site.database or _read_database_host(cluster, namespace, container)
    replicas = select_pods(name, pods)
    machines = _list_machines(site, nodes)
    if hypervisor:
        uuids = {node["metadata"]["name"]: node["status"]["nodeInfo"].get("systemUUID", "") for node in nodes}
        machines = _match_vms(site, machines, uuids, hypervisor)
    info, api_host = nodes[0]["status"]["nodeInfo"], urlsplit(cluster.server).hostname
    dns = [pod for pod in pods if _get_labels(pod).get("k8s-app") == "kube-dns"]
    return SiteFacts(
        identity=identity,
        distribution=next((one for one in ("k3s", "rke2", "Talos") if one in _describe_system(info)), "Kubernetes"),
        version=info["kubeletVersion"].removeprefix("v").partition("+")[0],
        api_node=next((node["metadata"]["name"] for node in nodes if api_host in _list_addresses(node)), ""),
        machines=tuple(machines),
        workload=_describe_pods(cluster, name, replicas),
        replicas=count_wanted(workloads[name]),
        image=container["image"],
        database_host=host,
        database=_find_database(cluster, host, namespace, services, pods),
        dns=Pods(name="CoreDNS", nodes=tuple(pod["spec"]["nodeName"] for pod in dns)),
        node_grace_s=_read_node_grace_s(nodes, pods),
        toleration_s=_read_toleration_s(spec),
        unready=tuple(list_unready(workloads)),
        hypervisor_node=hypervisor.description.node if hypervisor else "",
    )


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


def is_ready(node: Item) -> bool:
    """Whether a node is Ready."""
    return any((one["type"], one["status"]) == ("Ready", "True") for one in node["status"].get("conditions", []))


def is_alive(pod: Item) -> bool:
    """Whether a Pod has a node, and has neither ended nor been deleted."""
    has_ended = pod["metadata"].get("deletionTimestamp") or pod["status"].get("phase") in ("Succeeded", "Failed")
    return bool(pod["spec"].get("nodeName")) and not has_ended


def select_pods(workload: str, pods: Iterable[Item]) -> list[Item]:
    """The Pods that a workload owns. A selector may also match those of a database in the same release."""
    namespace, kind, name = workload.split("/")

    def is_owned(pod: Item) -> bool:
        replica_set = ("ReplicaSet", f"{name}-{_get_labels(pod).get('pod-template-hash')}")
        owners = [(owner["kind"], owner["name"]) for owner in pod["metadata"].get("ownerReferences", [])]
        return (replica_set if kind == "deployment" else ("StatefulSet", name)) in owners

    return [pod for pod in pods if pod["metadata"]["namespace"] == namespace and is_owned(pod)]


def _get_labels(item: Item) -> Mapping[str, str]:
    return item["metadata"].get("labels") or {}


def _describe_system(info: Item) -> str:
    return f"{info['kubeletVersion']} {info.get('osImage')}"


def _list_addresses(node: Item) -> list[str]:
    return [node["metadata"]["name"], *(entry["address"] for entry in node["status"].get("addresses", []))]


def _is_wordpress(container: Item) -> bool:
    return bool(re.split("[:@]", container["image"].partition("@")[0].rpartition("/")[2])[0] == "wordpress")


def _choose_workload(site: OwnSite, workloads: Mapping[str, Item]) -> str:
    running = [name for name, item in workloads.items() if "/daemonset/" not in name and count_wanted(item)]
    found = [n for n in running if any(map(_is_wordpress, workloads[n]["spec"]["template"]["spec"]["containers"]))]
    if site.site.workload and site.site.workload in workloads:
        return site.site.workload
    if len(found) == 1 and not site.site.workload:
        return found[0]
    problem = f"{len(found) or 'no'} workloads have an image called wordpress"
    if site.site.workload:
        problem = f"the cluster has no {site.site.workload}"
    choices = found or sorted(running, key=lambda name: name.startswith("kube-"))
    lines = "".join(f'\n  workload = "{name}"' for name in choices[:LISTED_MAX])
    raise SiteUnclear("site.workload", f"{problem}; name the site's in [site]{', such as' * bool(lines)}{lines}")


def _list_machines(site: OwnSite, nodes: Sequence[Item]) -> list[SiteMachine]:
    machines = []
    for node in nodes:
        name, status = node["metadata"]["name"], node["status"]
        internal = [entry["address"] for entry in status.get("addresses", []) if entry["type"] == "InternalIP"]
        if not (address := next((one for one in internal if ":" not in one), None)):
            raise SiteUnclear("kubeconfig", f"the node {name} has no internal IPv4 address; haproof needs one")
        role = Role.CONTROL_PLANE if CONTROL_PLANE_LABELS & {*_get_labels(node)} else Role.WORKER
        port = status.get("daemonEndpoints", {}).get("kubeletEndpoint", {}).get("Port") or KUBELET_PORT
        machines.append(SiteMachine(name=name, role=role, addresses={"node": IPv4Address(address)}, port=port))
    if not machines:
        raise SiteUnclear("kubeconfig", "its cluster has no node")
    machines.sort(key=lambda machine: (machine.role, machine.name))
    for name, other in site.other_machines.items():
        if twin := next((m for m in machines if m.name == name or other in m.addresses.values()), None):
            raise SiteUnclear(f"other_machines.{name}", f"has the name or the address of {twin.name}; remove it")
        machines.append(SiteMachine(name=name, role=OTHER, addresses={OTHER: other}))
    return machines


def _match_vms(
    site: OwnSite, machines: Sequence[SiteMachine], uuids: Mapping[str, str], hypervisor: ProxmoxClient
) -> list[SiteMachine]:
    """A machine is the VM with its SMBIOS UUID; without a UUID, the one with its name. Only VMs with the tag count."""
    vms = [vm for vm in hypervisor.vms().values() if not vm.template and not vm.container_on_node]
    tagged = [vm for vm in vms if site.tag in vm.tags]
    smbios = {vm: str(hypervisor.config(vm.vmid).get("smbios1", "")).lower() for vm in tagged if vm.on_node}

    def match(machine: SiteMachine) -> SiteMachine:
        uuid = uuids.get(machine.name, "").lower()
        is_unique = [one.lower() for one in uuids.values()].count(uuid) == 1  # containers show that of their host
        # Without SMBIOS, the kubelet reports /etc/machine-id, which has no hyphens. Old firmware swaps bytes.
        forms = {uuid, str(UUID(bytes_le=UUID(uuid).bytes))} if is_unique and SMBIOS_UUID.fullmatch(uuid) else set()
        by_uuid = [vm for vm, text in smbios.items() if any(f"uuid={form}" in text.split(",") for form in forms)]
        named = [vm for vm in vms if vm.name.lower() in (machine.name, machine.name.partition(".")[0])]
        found = by_uuid or [vm for vm in named if vm in tagged]
        if len(found) == 1 and forms and not by_uuid and "uuid=" in smbios.get(found[0], ""):
            reason = f"VM {found[0].vmid} has its name, but not its UUID; give the tag {site.tag} to the VM with {uuid}"
            return machine.model_copy(update={"no_vm": reason, "is_barred": True})
        if len(found) == 1:
            return machine.model_copy(update={"vmid": found[0].vmid, "host": found[0].host})
        candidates = found or named
        return machine.model_copy(update={"no_vm": _explain_no_vm(site.tag, candidates), "is_barred": bool(candidates)})

    matched = list(map(match, machines))
    vmids = [machine.vmid for machine in matched if machine.vmid]
    if twice := next((vmid for vmid in vmids if vmids.count(vmid) > 1), None):
        raise SiteUnclear("hypervisor", f"VM {twice} matches two machines; give each VM the name of its machine")
    return matched


def _explain_no_vm(tag: str, candidates: Sequence[Vm]) -> str:
    if len(candidates) > 1:
        return f"several VMs match it; give the tag {tag} to only one"
    if not candidates:
        return f"no VM with the tag {tag} has its UUID or its name"
    (vm,) = candidates
    return f"VM {vm.vmid} has no tag {tag}; to allow it: qm set {vm.vmid} --tags '{';'.join([*sorted(vm.tags), tag])}'"


def _describe_pods(cluster: ClusterReader, name: str, pods: Sequence[Item]) -> Pods:
    volumes = dict.fromkeys(volume for pod in pods for volume in _list_volumes(cluster, pod))
    return Pods(name=name, nodes=tuple(pod["spec"]["nodeName"] for pod in pods), volumes=tuple(volumes))


def _list_volumes(cluster: ClusterReader, pod: Item) -> Iterator[Volume]:
    """Those that the Pod can write to, and that outlast it."""
    mounts = [mount for container in pod["spec"]["containers"] for mount in container.get("volumeMounts", [])]
    written = {mount["name"] for mount in mounts if not mount.get("readOnly")}
    for volume in (volume for volume in pod["spec"].get("volumes", []) if volume["name"] in written):
        name, claim, source = volume["name"], {}, volume
        if "persistentVolumeClaim" in volume:
            name, namespace = volume["persistentVolumeClaim"]["claimName"], pod["metadata"]["namespace"]
            claim = cluster.find(f"/api/v1/namespaces/{namespace}/persistentvolumeclaims/{name}").get("spec", {})
            bound = claim.get("volumeName")
            source = cluster.find(f"/api/v1/persistentvolumes/{bound}").get("spec", {}) if bound else {}
        elif not volume.keys() & {"nfs", "hostPath", "cephfs"}:
            continue
        terms = source.get("nodeAffinity", {}).get("required", {}).get("nodeSelectorTerms", [])
        rules = [rule for term in terms for rule in term.get("matchExpressions", [])]
        is_pinned = len(terms) == 1 and any(
            rule["key"].endswith(("/hostname", "/nodename", "/node")) and len(rule.get("values", [])) == 1
            for rule in rules
        )
        modes = claim.get("accessModes", [])
        yield Volume(
            name=name,
            access="ReadWriteMany" if "ReadWriteMany" in modes else next(iter(modes), ""),
            storage_class=claim.get("storageClassName") or "",
            server=(source.get("nfs") or source.get("csi", {}).get("volumeAttributes", {})).get("server", ""),
            is_local=is_pinned or bool(source.keys() & {"local", "hostPath"}),
            is_on_each_node="hostPath" in source and not is_pinned,
        )


def _read_database_host(cluster: ClusterReader, namespace: str, container: Item) -> str:
    """Without its port; empty if it is in a Secret, which haproof does not read, or in a file."""

    def read_map(reference: Item) -> Item:
        return cluster.find(f"/api/v1/namespaces/{namespace}/configmaps/{reference['name']}").get("data") or {}

    values: dict[str, str] = {}
    for source in (source for source in container.get("envFrom", []) if "configMapRef" in source):
        values |= {source.get("prefix", "") + key: value for key, value in read_map(source["configMapRef"]).items()}
    for variable in (one for one in container.get("env", []) if one["name"] in DATABASE_VARIABLES):
        reference = variable.get("valueFrom", {}).get("configMapKeyRef")
        value = read_map(reference).get(reference["key"], "") if reference else variable.get("value", "")
        values[variable["name"]] = value
    host = next(filter(None, map(values.get, DATABASE_VARIABLES)), "")
    return "" if "$(" in host else host.partition(":")[0].strip().rstrip(".")


def _find_database(
    cluster: ClusterReader, host: str, namespace: str, services: Sequence[Item], pods: Sequence[Item]
) -> Pods | None:
    """The Pods behind the Service that `host` names; `POD.SERVICE` names one Pod of a StatefulSet."""
    short = re.sub(r"\.svc(\..*)?$", "", host)
    for service in services:
        name, its_namespace, spec = service["metadata"]["name"], service["metadata"]["namespace"], service["spec"]
        names = [f"{name}.{its_namespace}", *([name] if its_namespace == namespace else [])]
        pod_name, _, rest = short.partition(".")
        is_whole = short in (*names, spec.get("clusterIP") or None)
        if spec.get("selector") and (is_whole or (rest in names and spec.get("clusterIP") == "None")):
            behind = [
                pod
                for pod in pods
                if pod["metadata"]["namespace"] == its_namespace
                and spec["selector"].items() <= _get_labels(pod).items()
                and (is_whole or pod["metadata"]["name"] == pod_name)
            ]
            if is_whole or behind:
                return _describe_pods(cluster, f"{its_namespace}/{name}", behind)
    return None


def _read_node_grace_s(nodes: Sequence[Item], pods: Sequence[Item]) -> float:
    """From the flags of the controller manager or of k3s; by default 40 s, and 50 s since 1.32."""
    managers = [pod for pod in pods if pod["metadata"]["name"].startswith("kube-controller-manager-")]
    texts = [str(pod["spec"]["containers"]) for pod in managers]
    texts += [(node["metadata"].get("annotations") or {}).get("k3s.io/node-args", "") for node in nodes]
    if flag := re.search(r"node-monitor-grace-period=([\w.]+)", " ".join(texts)):
        with suppress(ValueError):
            return parse_duration_s(flag[1])
    minor = re.match(r"v?1\.(\d+)", nodes[0]["status"]["nodeInfo"]["kubeletVersion"])
    return 40.0 if minor and int(minor[1]) < 32 else 50.0


def _read_toleration_s(pod_spec: Item) -> float:
    tolerations = [one for one in pod_spec.get("tolerations", []) if one.get("key") == "node.kubernetes.io/unreachable"]
    return float(next((one["tolerationSeconds"] for one in tolerations if "tolerationSeconds" in one), TOLERATION_S))
