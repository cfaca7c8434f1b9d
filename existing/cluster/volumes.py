"""The volumes of Pods: who stores each, as far as its PersistentVolume shows."""

from collections.abc import Iterable

from clients.kubeconfig import Item
from common.grouping import group_pairs
from existing.cluster.facts import Volume
from existing.cluster.objects import (
    ClusterObjects,
    get_name,
    get_namespace,
    list_containers,
    once_per_cluster,
    remove_port,
)

BUILT_IN_DRIVERS = {"cephfs", "rbd", "glusterfs", "portworxVolume", "flexVolume", "fc"}
LASTING = {"persistentVolumeClaim", "nfs", "iscsi", "hostPath", "csi", *BUILT_IN_DRIVERS}
CLAIMS, VOLUMES = "persistentvolumeclaims", "persistentvolumes"
SERVER_KEYS = {"server": "NFS", "targetPortal": "iSCSI", "portal": "iSCSI", "dsm": "Synology"}
SYSTEM_FOLDERS = (
    *("/dev/", "/sys/", "/proc/", "/run/", "/var/run/", "/var/log/", "/tmp/", "/boot/", "/lib/", "/opt/cni/"),
    *(f"/usr/{name}/" for name in ("share/zoneinfo", "share/ca-certificates", "lib", "libexec", "bin", "src")),
    *(f"/var/lib/{name}/" for name in ("kubelet", "containerd", "docker", "iscsi")),
    *(f"/etc/{name}/" for name in ("localtime", "timezone", "hosts", "resolv.conf", "machine-id", "os-release")),
    *(f"/etc/{name}/" for name in ("ssl", "pki", "ca-certificates", "kubernetes", "cni", "iscsi", "lvm")),
)
NO_FOLDERS = ("Socket", "CharDevice")  # types of a hostPath


def list_volumes(objects: ClusterObjects, pods: Iterable[Item]) -> tuple[Volume, ...]:
    """Those that outlast the Pods. One is read-only if none of them can write it."""
    volumes: dict[Volume, bool] = {}
    for pod in pods:
        for container in list_containers(pod):
            for mount in container.get("volumeMounts", []) + container.get("volumeDevices", []):
                if volume := read_volume(objects, pod, mount):
                    writable = volume.model_copy(update={"is_read_only": False})
                    volumes[writable] = volumes.get(writable, True) and volume.is_read_only
    return tuple(one.model_copy(update={"is_read_only": is_read_only}) for one, is_read_only in volumes.items())


@once_per_cluster
def index_claim_users(objects: ClusterObjects) -> dict[str, list[str]]:
    """The workloads that mount each claim, by its `NAMESPACE/NAME`."""
    return group_pairs((claim, owner) for owner, (pod, *_) in objects.groups.items() for claim in _list_claims(pod))


def _list_claims(pod: Item) -> list[str]:
    """As `NAMESPACE/NAME`."""
    claims = (one["persistentVolumeClaim"] for one in pod["spec"].get("volumes", []) if "persistentVolumeClaim" in one)
    return [f"{get_namespace(pod)}/{claim['claimName']}" for claim in claims]


def get_source(pod: Item, mount: Item) -> Item:
    """The entry of the Pod's `volumes` that is mounted."""
    return next((one for one in pod["spec"].get("volumes", []) if one["name"] == mount["name"]), {})


def read_volume(objects: ClusterObjects, pod: Item, mount: Item) -> Volume | None:
    """None if what is mounted ends with the Pod, or is a part of the node's system."""
    source = get_source(pod, mount)
    folder = source.get("hostPath", {})
    is_system = f"{folder.get('path')}/".startswith(SYSTEM_FOLDERS) or folder.get("type") in NO_FOLDERS
    is_read_only = bool(mount.get("readOnly")) or any(source[kind].get("readOnly") for kind in source.keys() & LASTING)
    if not source.keys() & LASTING or is_system or (folder and is_read_only):
        return None
    name, claim = source["name"], {}
    if "persistentVolumeClaim" in source:
        name = source["persistentVolumeClaim"]["claimName"]
        claim = _find_spec(objects, CLAIMS, f"{get_namespace(pod)}/{name}")
        source = _find_spec(objects, VOLUMES, claim["volumeName"]) if claim.get("volumeName") else {}
    (protocol, server), csi = _find_server(source), source.get("csi", {})
    if csi and not (claim or server):  # an ephemeral volume of a CSI driver
        return None
    is_on_disk, modes = is_on_one_node(source), claim.get("accessModes", [])
    volume = Volume(
        name=name,
        access="ReadWriteMany" if "ReadWriteMany" in modes else next(iter(modes), ""),
        storage_class=claim.get("storageClassName") or "",
        server=server,
        protocol=protocol,
        is_local=is_on_disk or "hostPath" in source,
        is_on_each_node="hostPath" in source and not (is_on_disk or objects.is_pinned(pod)),
        driver=csi.get("driver") or min(source.keys() & BUILT_IN_DRIVERS, default=""),
        handle=csi.get("volumeHandle", ""),
        bound_to=claim.get("volumeName", ""),
        unread="" if source else objects.explain_missing(VOLUMES, CLAIMS),
        is_read_only=is_read_only or modes == ["ReadOnlyMany"],
    )
    return volume.model_copy(update={"is_attached": _is_attached(objects, volume, source)})


def _is_attached(objects: ClusterObjects, volume: Volume, source: Item) -> bool:
    """As its CSIDriver says; without one, all but file shares are. One Pod at a time counts as one node."""
    if volume.is_local or not volume.is_exclusive:
        return False
    if volume.access == "ReadWriteOncePod":
        return True
    if {"ReadWriteMany", "ReadOnlyMany"} & {*source.get("accessModes", [])}:
        return False
    if driver := _index(objects, "storage.k8s.io/v1", "csidrivers").get(volume.driver):
        return bool(driver.get("spec", {}).get("attachRequired", True))
    return not (volume.server and volume.protocol in ("NFS", "SMB"))


def list_persistent_volumes(objects: ClusterObjects, pod: Item) -> list[Item]:
    """Those to which the Pod's claims are bound, as far as they can be listed."""
    claims = filter(None, (_index(objects, "v1", CLAIMS).get(name) for name in _list_claims(pod)))
    return list(filter(None, (_index(objects, "v1", VOLUMES).get(one["spec"].get("volumeName", "")) for one in claims)))


def is_on_one_node(source: Item) -> bool:
    """Whether the spec of a PersistentVolume is that of a node's own disk."""
    return _is_pinned(source) or "local" in source or ("hostPath" in source and "nodeAffinity" in source)


def read_attributes(objects: ClusterObjects, volume: Volume) -> dict[str, str]:
    """What its CSI driver has noted."""
    source = _find_spec(objects, VOLUMES, volume.bound_to) if volume.bound_to else {}
    return source.get("csi", {}).get("volumeAttributes") or {}


def _find_spec(objects: ClusterObjects, resource: str, name: str) -> Item:
    """From the list of all, unless the user may only get single ones."""
    return dict((_index(objects, "v1", resource).get(name) or objects.find("v1", resource, name)).get("spec", {}))


@once_per_cluster
def _index(objects: ClusterObjects, version: str, resource: str) -> dict[str, Item]:
    return {get_name(one): one for one in objects.list_optional(version, resource, is_needed=False)}


def _is_pinned(source: Item) -> bool:
    terms = source.get("nodeAffinity", {}).get("required", {}).get("nodeSelectorTerms", [])
    return len(terms) == 1 and any(
        rule["key"].endswith(("/hostname", "/nodename", "/nodeid", "/node")) and len(rule.get("values", [])) == 1
        for rule in terms[0].get("matchExpressions", [])
    )


def _find_server(source: Item) -> tuple[str, str]:
    """Its protocol and host."""
    values = source.get("nfs") or source.get("iscsi") or source.get("csi", {}).get("volumeAttributes") or {}
    if (share := values.get("source", "")).startswith("//"):
        return "SMB", share.split("/")[2]
    for key, protocol in SERVER_KEYS.items():
        if values.get(key):
            return "SMB" if values.get("node_attach_driver") == "smb" else protocol, remove_port(values[key])
    return "NFS", ""
