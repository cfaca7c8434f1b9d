"""Describes what a site may need, and the registries in its own cluster from which its new Pods pull their images."""

from collections.abc import Iterator, Sequence

from clients.kubeconfig import Item
from common.grouping import group_pairs
from existing.cluster.database import add_server
from existing.cluster.dependencies import Dependencies
from existing.cluster.facts import Need, Part, PartKind
from existing.cluster.objects import (
    ClusterObjects,
    get_name,
    get_owner,
    list_containers,
    once_per_cluster,
    remove_kind,
)
from existing.cluster.parts import PartCollector
from existing.cluster.routes import index_routes

API = "/v2/"  # the path of a registry


@once_per_cluster
def describe_need(objects: ClusterObjects, name: str) -> Need:
    """For a Service, or for the workload `NAMESPACE/KIND/NAME`: its Pods and their storage."""
    collector = PartCollector(objects)
    add_server(collector, PartKind.SERVICE, name, objects.groups.get(name) or objects.list_backends(name))
    return Need(name=remove_kind(name) if name in objects.groups else name, parts=tuple(collector.parts.values()))


def list_registries(objects: ClusterObjects, parts: Sequence[Part]) -> tuple[Need, ...]:
    """Those in the cluster from which a new Pod of these parts has to pull an image, with all that they need."""
    moving = [(one.owner, one.destinations) for part in parts if (one := part.mobility) and not part.is_stuck]
    clients = group_pairs(
        (host, owner) for owner, nodes in moving for host in _list_pulled_hosts(objects, owner, nodes)
    )
    return tuple(
        need.model_copy(update={"clients": tuple(owners)})
        for host, owners in clients.items()
        for need in _describe_registry(objects, host)
    )


def _list_pulled_hosts(objects: ClusterObjects, owner: str, destinations: Sequence[str]) -> Iterator[str]:
    """A node with a copy of the image needs no registry, unless the Pod always pulls."""
    for container in list_containers(objects.groups[owner][0]):
        image = container.get("image", "")
        host, has_path, _ = image.partition("/")
        is_tagged = "@" in image or (":" in image.rpartition("/")[2] and not image.endswith(":latest"))
        policy = container.get("imagePullPolicy") or ("IfNotPresent" if is_tagged else "Always")
        if not has_path or policy == "Never" or not _describe_registry(objects, host):
            continue
        if policy == "Always" or not all(image in _index_images(objects)[node] for node in destinations):
            yield host


@once_per_cluster
def _index_images(objects: ClusterObjects) -> dict[str, set[str]]:
    """Those that each node reports, or runs."""
    images = {
        get_name(node): {name for image in node["status"].get("images") or [] for name in image.get("names") or []}
        for node in objects.nodes
    }
    for pod in objects.pods:
        images.setdefault(pod["spec"]["nodeName"], set()).update(one.get("image") for one in list_containers(pod))
    return images


@once_per_cluster
def _describe_registry(objects: ClusterObjects, host: str) -> list[Need]:
    """The registry at `HOST` or `HOST:PORT`, and then what it may need; nothing if it is outside the cluster.

    A registry that has no Pod now has no parts.
    """
    name, _, port = host.partition(":")
    ranked = [(rank, route) for route in index_routes(objects).get(name, []) if (rank := route.rank(name, API))]
    route = max(ranked, key=lambda one: one[0])[1] if ranked else None
    services = sorted(route.services) if route else [objects.find_service(name, "")]
    if port and (name in objects.node_names or name in ("localhost", "127.0.0.1")):
        ports = {
            key: [one.get("nodePort") for one in item["spec"].get("ports") or []]
            for key, item in objects.services.items()
        }
        services = [key for key, own in ports.items() if port in map(str, own)]
    servers: list[Item] = next(filter(None, map(objects.list_backends, services)), [])
    if not servers:
        stopped = [name for name in services if objects.services.get(name, {}).get("spec", {}).get("selector")]
        return [Need(name=host, parts=(), is_certain=True)] if stopped else []
    collector = PartCollector(objects)
    registry = collector.add_pods(PartKind.WORKLOAD, get_owner(servers[0]), servers)
    Dependencies(collector, registry, ()).add_parts([])
    if route and (pods := route.find_pods()):
        collector.add_pods(PartKind.INGRESS, get_owner(pods[0]), pods)
    possible = [describe_need(objects, one).model_copy(update={"name": host}) for one in collector.suspects.values()]
    return [Need(name=host, parts=tuple(collector.parts.values()), is_certain=True), *possible]
