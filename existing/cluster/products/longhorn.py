"""Longhorn. All Pods are ready while it rebuilds a copy; only its own objects show that."""

from collections.abc import Iterator, Sequence

from clients.kubeconfig import Item
from common.grouping import group_pairs
from existing.cluster.facts import Danger, Part, PartKind, Risk, Start, Takeover, Timer, Volume
from existing.cluster.objects import ClusterObjects, get_owner, list_nodes, once_per_cluster
from existing.cluster.volumes import read_attributes
from existing.rules import Rule

VERSION = "longhorn.io/v1beta2"
POLICY = "longhorn-system/settings.longhorn.io/node-down-pod-deletion-policy"
DELETE_BOTH = "delete-both-statefulset-and-deployment-pod"
FAST_FAILOVER = "longhorn-system/settings.longhorn.io/rwx-volume-fast-failover"
MOVE = Timer(length_s=90)  # from the deletion of the old Pod: 70 to 150 s in longhorn/longhorn#2178
_NEW_SERVER = ("a new share-manager starts", Timer(length_s=15))
SLOW_SHARE = Takeover(
    rule=Rule.SHARE_MANAGER, steps=(_NEW_SERVER, ("grace period of NFS", Timer(length_s=90))), start=Start.NOT_READY
)
FAST_SHARE = Takeover(
    rule=Rule.SHARE_MANAGER,
    steps=(("its lease expires", Timer(length_s=7)), _NEW_SERVER, ("grace period of NFS", Timer(length_s=30))),
)


def stores(volume: Volume) -> bool:
    """By its CSI driver."""
    return volume.driver == "driver.longhorn.io"


def list_parts(objects: ClusterObjects, volume: Volume) -> Iterator[Part]:
    """Its copies, and the one NFS server of a volume that several nodes mount."""
    spec = _read_volumes(objects).get(volume.handle, {}).get("spec") or read_attributes(objects, volume)
    name, nodes = _name(volume), tuple(_index_replicas(objects).get(volume.handle, ()))
    flaw = f"{name} has only 1 replica" if str(spec.get("numberOfReplicas")) == "1" else ""
    yield Part(kind=PartKind.STORAGE, name=name, nodes=nodes, member="replica", is_stuck=True, flaw=flaw)
    if volume.access == "ReadWriteMany":
        name = f"Longhorn's share-manager for {volume.name}"
        nodes = list_nodes(objects.select({"longhorn.io/share-manager": volume.handle}))
        takeover = FAST_SHARE if _read_setting(objects, FAST_FAILOVER) == "true" else SLOW_SHARE
        yield Part(kind=PartKind.STORAGE, name=name, nodes=nodes, flaw=f"{name} is one Pod", takeover=takeover)


@once_per_cluster
def _index_replicas(objects: ClusterObjects) -> dict[str, list[str]]:
    """The nodes of the good copies of each volume."""
    specs = (one.get("spec", {}) for one in objects.list_optional(VERSION, "replicas"))
    good = (spec for spec in specs if spec.get("nodeID") and not spec.get("failedAt"))
    return group_pairs((spec.get("volumeName"), spec["nodeID"]) for spec in good)


def list_risks(objects: ClusterObjects, volumes: Sequence[Volume]) -> Iterator[Risk]:
    """Of any application. A detached volume has the robustness `unknown`, and no fault changes it."""
    known, claims = _read_volumes(objects, is_needed=bool(volumes)), {one.handle: one.name for one in volumes}
    for name, item in known.items():
        status = item.get("status", {})
        robustness = status.get("robustness") or "unknown"
        if robustness != "healthy" and (status.get("state") != "detached" or name in claims):
            claim = f" ({claims[name]})" if name in claims else ""
            yield Risk(danger=Danger.DEGRADED, name=name, text=f"the Longhorn volume {name}{claim} is {robustness}")
    if claims.keys() - known.keys():
        yield Risk.unseen("Longhorn", objects.explain_missing("volumes.longhorn.io"))


def releases(objects: ClusterObjects, workload: str) -> bool:
    """Whether Longhorn deletes a Pod of this workload that cannot end because its node is down."""
    return workload.split("/")[1] in _read_setting(objects, POLICY).removesuffix("-pod").split("-")


def find_takeover(objects: ClusterObjects, pod: Item) -> Takeover | None:
    """With its deletion policy."""
    termination_s = pod["spec"].get("terminationGracePeriodSeconds", 30)
    return describe_release(termination_s) if releases(objects, get_owner(pod)) else None


def describe_release(termination_s: float) -> Takeover:
    """Longhorn deletes an evicted Pod when its time to terminate is over."""
    steps = (
        ("terminationGracePeriodSeconds", Timer(length_s=termination_s, is_assumed=False)),
        ("its volume moves", MOVE),
    )
    return Takeover(rule=Rule.LONGHORN_POLICY, steps=steps, start=Start.EVICTION)


@once_per_cluster
def _read_setting(objects: ClusterObjects, name: str) -> str:
    settings = objects.list_optional(VERSION, "settings", is_needed=False)
    return next((str(one.get("value", "")) for one in settings if name.endswith(f"/{one['metadata']['name']}")), "")


def find_volume(parts: Sequence[Part], copies: Part) -> str:
    """Longhorn's object for a part, as `NAMESPACE/KIND/NAME`; empty unless that part is the copies of a volume."""
    volumes = (one for part in parts for one in part.volumes if stores(one) and _name(one) == copies.name)
    return next((f"longhorn-system/volumes.longhorn.io/{volume.handle}" for volume in volumes), "")


def _name(volume: Volume) -> str:
    return f"the Longhorn volume {volume.name}"


@once_per_cluster
def _read_volumes(objects: ClusterObjects, *, is_needed: bool = True) -> dict[str, Item]:
    return {one["metadata"]["name"]: one for one in objects.list_optional(VERSION, "volumes", is_needed=is_needed)}
