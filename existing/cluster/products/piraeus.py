"""Piraeus, which is LINSTOR and DRBD. The cluster shows neither the nodes nor the health of a volume's copies."""

from collections.abc import Iterator, Sequence

from clients.kubeconfig import Item
from existing.cluster.facts import Part, PartKind, Risk, Takeover, Timer, Volume
from existing.cluster.objects import ClusterObjects, get_annotations, has_image, once_per_cluster
from existing.rules import Rule

DRIVER = "linstor.csi.linbit.com"
EVICTION = Takeover(rule=Rule.PIRAEUS, steps=(("the HA controller evicts it", Timer(length_s=10)),))


def stores(volume: Volume) -> bool:
    """By its CSI driver."""
    return volume.driver == DRIVER


def list_parts(objects: ClusterObjects, volume: Volume) -> Iterator[Part]:
    """Its copies, whose number and nodes are unknown."""
    unknown = f"the cluster does not show which machines store the volume {volume.name}"
    yield Part(kind=PartKind.STORAGE, name=volume.name, unknown=unknown)


def list_risks(objects: ClusterObjects, volumes: Sequence[Volume]) -> Iterator[Risk]:
    """Any of them may be degraded."""
    if volumes:
        yield Risk.unseen(DRIVER, "only LINSTOR knows it")


def find_takeover(objects: ClusterObjects, pod: Item) -> Takeover | None:
    """With the HA controller, unless the Pod asks it to keep out."""
    is_exempt = "drbd.linbit.com/ignore-fail-over" in get_annotations(pod)
    return EVICTION if _has_ha_controller(objects) and not is_exempt else None


@once_per_cluster
def _has_ha_controller(objects: ClusterObjects) -> bool:
    return any(
        has_image(pods[0], "piraeus-ha-controller|linstor-k8s-ha-controller") for pods in objects.groups.values()
    )
