"""The addresses of load balancers: which node has each, and how it moves."""

import re
from collections.abc import Iterator, Sequence

from clients.kubeconfig import Item
from existing.cluster.annotations import ADDRESS_NODES, split_words
from existing.cluster.facts import Announcement, Takeover, Timer
from existing.cluster.objects import (
    ClusterObjects,
    get_annotations,
    get_name,
    get_namespace,
    get_owner,
    has_image,
    list_balanced_addresses,
    list_nodes,
    once_per_cluster,
)
from existing.cluster.timing import read_leases
from existing.rules import Rule

RENEWAL_S = 2.0  # from the end of a lease until another node has it
UNKNOWN_MOVE = Takeover(rule=Rule.NO_TIME)
SILENT = r"etcd|kube-(apiserver|controller-manager|scheduler|proxy)|flannel|node-exporter|csi-node-driver-registrar"


def is_exposed(service: Item) -> bool:
    """Whether it can be reached from outside the cluster."""
    return service["spec"].get("type") in ("LoadBalancer", "NodePort") or bool(service["spec"].get("externalIPs"))


@once_per_cluster
def list_exposed_workloads(objects: ClusterObjects) -> list[str]:
    """Those behind such a Service."""
    backends = (objects.list_backends(name) for name, service in objects.services.items() if is_exposed(service))
    return list(dict.fromkeys(get_owner(pods[0]) for pods in backends if pods))


def list_announcements(objects: ClusterObjects, services: Sequence[str], host: str) -> list[Announcement]:
    """Of these Services; only that of `host`, if it is one of their addresses."""
    announcements = [one for service in services for one in _read_announcements(objects, service)]
    return [one for one in announcements if one.address == host] or announcements


def list_outside_addresses(objects: ClusterObjects) -> list[str]:
    """The addresses of Services that no node is known to have."""
    balanced = {name: list_balanced_addresses(service) for name, service in objects.services.items()}
    return [
        addresses[0] for name, addresses in balanced.items() if addresses and not _read_announcements(objects, name)
    ]


def read_l2_lease(objects: ClusterObjects, service: str) -> Item:
    """The spec of the lease by which Cilium announces a Service; empty if there is none."""
    name = f"cilium-l2announce-{service.replace('/', '-')}"
    return next((spec for key, spec in read_leases(objects).items() if key.endswith(f"/{name}")), {})


@once_per_cluster
def _read_announcements(objects: ClusterObjects, service: str) -> list[Announcement]:
    addresses = list_balanced_addresses(objects.services[service])
    if addresses and (value := get_annotations(objects.services[service]).get(ADDRESS_NODES)) is not None:
        nodes = tuple(objects.node_names.get(word, "") for word in split_words(value))
        if not all(nodes):  # a mistyped name settles nothing
            nodes = tuple(map(get_name, objects.nodes))
            return [Announcement(address=addresses[0], candidates=nodes, takeover=UNKNOWN_MOVE, service=service)]
        return [Announcement(address=addresses[0], candidates=nodes, takeover=UNKNOWN_MOVE)] if nodes else []
    if nodes := tuple(objects.node_names[one] for one in addresses if one in objects.node_names):  # as with k3s
        return [Announcement(address=f"of {service}", candidates=tuple(dict.fromkeys(nodes)))]
    return [one for address in addresses[:1] if (one := _describe(objects, service, address))]


def _describe(objects: ClusterObjects, service: str, address: str) -> Announcement | None:
    """Without a sign of its holder, any node may have it; None if no Pod of the cluster could announce an address."""
    nodes, leases = tuple(map(get_name, objects.nodes)), read_leases(objects)
    own = leases.get(service.replace("/", "/kubevip-"))
    shared = next((spec for name, spec in leases.items() if name.endswith("/plndr-svcs-lock")), {})
    lease = read_l2_lease(objects, service) or own or shared
    if holder := lease.get("holderIdentity") or get_annotations(objects.services[service]).get("kube-vip.io/vipHost"):
        length = Timer(length_s=lease.get("leaseDurationSeconds", 15) + RENEWAL_S, is_assumed=False)
        moved = Takeover(rule=Rule.LEASE, steps=(("its lease expires", length),), stops_without_api=True)
        takeover = moved if lease else UNKNOWN_MOVE
        return Announcement(address=address, candidates=(holder,) if holder in nodes else nodes, takeover=takeover)
    if speakers := _list_speakers(objects):
        holders = tuple(_list_metallb_holders(objects, service))
        return Announcement(address=address, candidates=holders or speakers, takeover=Takeover(rule=Rule.METALLB))
    if not _may_announce(objects):
        return None
    return Announcement(address=address, candidates=nodes, takeover=UNKNOWN_MOVE, service=service)


@once_per_cluster
def _may_announce(objects: ClusterObjects) -> bool:
    """Only a Pod in the network of its node can."""
    return any(pod["spec"].get("hostNetwork") and not has_image(pod, SILENT) for pod, *_ in objects.groups.values())


@once_per_cluster
def _list_speakers(objects: ClusterObjects) -> tuple[str, ...]:
    for owner, pods in objects.groups.items():
        if re.search("metallb.*speaker", f"{owner} {pods[0]['spec']['containers'][0].get('image')}"):
            return list_nodes(pods)
    return ()


def _list_metallb_holders(objects: ClusterObjects, service: str) -> Iterator[str]:
    """MetalLB reports them since 0.14."""
    for item in objects.list_optional("metallb.io/v1beta1", "servicel2statuses", is_needed=False):
        status = item.get("status", {})
        if f"{status.get('serviceNamespace') or get_namespace(item)}/{status.get('serviceName')}" == service:
            yield status["node"]
