"""Ceph. If Rook runs or watches it, a CephCluster has its health."""

from collections.abc import Iterator, Sequence

from clients.kubeconfig import Item
from existing.cluster.facts import Danger, Part, PartKind, Risk, Takeover, Volume
from existing.cluster.objects import ClusterObjects, get_condition, get_name, list_nodes
from existing.cluster.volumes import read_attributes

VERSION = "ceph.rook.io/v1"
# Starts of the names of health checks that say nothing about copies or quorum.
HARMLESS = (
    *("AUTH_INSECURE", "RECENT_", "TELEMETRY", "MON_DISK_LOW", "POOL_APP", "POOL_NO_REDUNDANCY", "POOL_TOO_"),
    *("PG_NOT_SCRUBBED", "PG_NOT_DEEP_SCRUBBED", "TOO_MANY_PGS", "TOO_FEW_PGS"),
)


def stores(volume: Volume) -> bool:
    """Rook puts its namespace before the driver's name."""
    return volume.driver.endswith(".csi.ceph.com")


def list_parts(objects: ClusterObjects, volume: Volume) -> Iterator[Part]:
    """Its daemons, and a pool without a second copy."""
    attributes = read_attributes(objects, volume)
    namespace = attributes.get("clusterID", "")
    for daemon in ("osd", "mon", "mds") if "cephfs" in volume.driver else ("osd", "mon"):
        if nodes := list_nodes(objects.select({"app": f"rook-ceph-{daemon}"}, namespace)):
            yield Part(
                kind=PartKind.STORAGE,
                name=f"{namespace}/rook-ceph-{daemon}",
                nodes=nodes,
                needs_majority=daemon == "mon",
                is_stuck=daemon != "mds",
            )
        elif daemon == "osd":
            unknown = "the cluster does not show which machines run Ceph"
            yield Part(kind=PartKind.STORAGE, name="Ceph", unknown=unknown, is_replicated=True)
    resource, key = ("cephfilesystems", "fsName") if "cephfs" in volume.driver else ("cephblockpools", "pool")
    if name := attributes.get(key):
        spec = objects.find(VERSION, resource, f"{namespace}/{name}").get("spec", {})
        if any(pool.get("replicated", {}).get("size") == 1 for pool in (spec, *spec.get("dataPools", []))):
            yield Part(kind=PartKind.STORAGE, name=name, flaw=f"the Ceph pool {name} has only 1 replica")


def list_risks(objects: ClusterObjects, volumes: Sequence[Volume]) -> Iterator[Risk]:
    """Rook asks Ceph once a minute, so its answer may be older than the return of a node."""
    clusters = objects.list_optional(VERSION, "cephclusters", is_needed=bool(volumes))
    changed = max(str(get_condition(node, "Ready").get("lastTransitionTime") or "") for node in objects.nodes)
    for cluster in clusters:
        name, status = get_name(cluster), cluster.get("status", {}).get("ceph") or {}
        health, checks = status.get("health"), status.get("details") or {}
        harmful = [check for check in checks if not check.startswith(HARMLESS)]
        if not health:
            yield Risk.unseen(f"the CephCluster {name}", "it reports none")
        elif health != "HEALTH_OK" and (harmful or not checks or health != "HEALTH_WARN"):
            text = f"the CephCluster {name} is degraded: {', '.join([health, *harmful])}"
            yield Risk(danger=Danger.DEGRADED, name=name, text=text)
        elif status.get("lastChecked", changed) < changed:
            yield Risk.unseen(f"the CephCluster {name}", "not checked since a node came back")
    if volumes and not clusters:
        yield Risk.unseen("Ceph", objects.explain_missing("cephclusters.ceph.rook.io"))


def find_takeover(objects: ClusterObjects, pod: Item) -> Takeover | None:
    """None: Rook fences a node only after it has the taint `out-of-service`."""
    return None
