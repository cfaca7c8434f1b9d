"""What a fault could destroy, in any application of the cluster."""

import re
from collections.abc import Iterator

from clients.kubeconfig import Item
from environments.site import ExistingSite
from existing.cluster.facts import Danger, PartKind, Risk, SiteFacts
from existing.cluster.fleeting import list_fleeting_data
from existing.cluster.objects import (
    WORKLOAD_KINDS,
    ClusterObjects,
    get_condition,
    get_name,
    get_namespace,
    get_owner,
    has_image,
    list_unready,
    remove_kind,
)
from existing.cluster.products import etcd, operators
from existing.cluster.products.programs import STORES, recognise
from existing.cluster.products.storage import PRODUCTS, find_product
from existing.cluster.volumes import LASTING, list_volumes

STORAGE_NAMES = r"longhorn\w*|rook|ceph|openebs|mayastor|piraeus|linstor|gluster\w*|kadalu|portworx|seaweedfs"


def list_risks(objects: ClusterObjects, site: ExistingSite, facts: SiteFacts) -> tuple[Risk, ...]:
    """As they are in `objects`, each once, and with those that the file accepts; raises ClusterUnreadable."""
    risks = (
        *list_fleeting_data(objects, site, facts.workload.name, is_wordpress=facts.is_wordpress),
        *operators.list_risks(objects),
        *etcd.list_risks(objects),
        *_list_missing_members(objects),
        *_list_storage_risks(objects),
        *_list_outside_stores(site, facts),
    )
    return tuple({(risk.key, risk.machines): risk for risk in risks}.values())


def _list_missing_members(objects: ClusterObjects) -> Iterator[Risk]:
    """Whatever is not ready and may be a member of a store."""
    images = rf"csi-node-driver-registrar|({STORAGE_NAMES})\b.*"
    drivers = {get_namespace(pod) for pod in objects.wanted_pods if has_image(pod, images)}

    def may_store(owner: str, spec: Item) -> bool:
        namespace, kind, _ = owner.split("/")
        return (
            kind == "statefulset"
            or namespace in {"kube-system", *drivers}
            or bool(re.search(rf"\b({STORAGE_NAMES})\b", namespace))
            or any(recognise(container) in STORES for container in spec["containers"])
            or (kind != "daemonset" and any(volume.keys() & LASTING for volume in spec.get("volumes", [])))
        )

    for owner, count in list_unready(objects.workloads).items():
        if may_store(owner, objects.workloads[owner]["spec"]["template"]["spec"]):
            yield Risk(danger=Danger.DEGRADED, name=remove_kind(owner), text=f"{owner} has {count} Pods ready")
    for pod in objects.wanted_pods:
        owner, name = get_owner(pod), get_name(pod)
        is_down = pod["status"].get("phase") == "Pending" or get_condition(pod, "Ready").get("status", "True") != "True"
        is_counted = owner.split("/")[1] in WORKLOAD_KINDS and owner in objects.workloads
        if is_down and not is_counted and may_store(owner, pod["spec"]):
            yield Risk(danger=Danger.DEGRADED, name=name, text=f"the Pod {name} is not ready")


def _list_storage_risks(objects: ClusterObjects) -> Iterator[Risk]:
    volumes = list_volumes(objects, objects.pods)
    for product in PRODUCTS:
        yield from product.list_risks(objects, list(filter(product.stores, volumes)))
    for volume in volumes:
        is_single = (volume.is_local or volume.server) and not re.search("jiva|cstor", volume.driver)
        if volume.unread:
            yield Risk.unseen("the volumes", volume.unread)
        elif not (is_single or find_product(volume)):
            yield Risk.unseen(volume.driver or f"the volume {volume.name}", "haproof does not know this storage")


def _list_outside_stores(site: ExistingSite, facts: SiteFacts) -> Iterator[Risk]:
    """The site's stores that its machines may replicate, unknown to Kubernetes."""
    for part in facts.parts:
        is_database = part.kind is PartKind.DATABASE
        is_alone = facts.find_machine(part.address) and len(site.other_machines) < 2
        if part.address in site.virtual_addresses or (is_database and part.address and not is_alone):
            yield Risk.unseen(f"the {part.kind} at {part.address}", "outside Kubernetes")
        elif is_database and part.unknown:
            yield Risk.unseen("the database", "its machines are unknown")
    for volume in facts.workload.volumes:
        if volume.is_on_each_node and volume.name in site.shared_volumes:
            yield Risk.unseen(f"the volume {volume.name}", "a network mount")
        elif volume.is_on_each_node and facts.replicas > 1:
            yield Risk.unseen(f"the volume {volume.name}", "it may be a network mount")
