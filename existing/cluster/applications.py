"""The applications that a cluster publishes, and the workload behind a URL."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from urllib.parse import urlsplit

from clients.kubeconfig import Item
from existing.cluster.addresses import is_exposed
from existing.cluster.objects import (
    ClusterObjects,
    get_labels,
    get_owner,
    has_image,
    list_balanced_addresses,
    once_per_cluster,
)
from existing.cluster.products.programs import PROXIES, WORDPRESS, is_store, runs
from existing.cluster.references import list_named_services
from existing.cluster.routes import list_controllers, list_published_workloads, list_routes
from existing.cluster.tunnels import list_tunnels
from existing.cluster.volumes import index_claim_users

WEB_PORTS = {80: "http", 443: "https"}


@dataclass(frozen=True)
class Application:
    """The Service `NAMESPACE/NAME` is published at `url`. `workload` is empty if none in the cluster serves it."""

    service: str
    workload: str
    url: str

    @property
    def key(self) -> str:
        """Unique in a cluster."""
        return self.workload or self.service


def list_applications(objects: ClusterObjects) -> list[Application]:
    """Each workload once, with its best address: that of a route, of a tunnel, or of its own Service."""
    routed = sorted(list_routes(objects), key=lambda route: (not any(route.hosts), len(route.path)))
    published = [
        (service, f"{'https' if route.is_encrypted else 'http'}://{host}{route.path.rstrip('/')}")
        for route in routed
        for service in sorted(route.services)
        for host in [min(route.hosts or [""], key=lambda host: "*" in host) or _get_node_address(objects)]
    ]
    controllers = list_controllers(objects)
    applications: dict[str, Application] = {}
    for service, url in (*published, *_list_tunnelled(objects), *_list_exposed(objects)):
        workload = find_workload(objects, service)
        if workload not in controllers or (service, url) in published:
            applications.setdefault(workload or service, Application(service, workload, url))
    return list(applications.values())


def find_routed_workloads(objects: ClusterObjects, url: str) -> tuple[list[str], bool]:
    """Those to which the cluster sends `url`, and whether by its own host instead of a route for any host."""
    parts = urlsplit(url)
    host, port = parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)
    routes = list_routes(objects)
    ranked = [(rank, route) for route in routes if route.services and (rank := route.rank(host, parts.path))]
    best = max((rank for rank, _ in ranked), default=(0, 0))
    routed = [name for rank, route in ranked if rank == best for name in sorted(route.services)]
    controllers = list_controllers(objects)
    direct = [name for name, public in _list_tunnelled(objects) if fnmatchcase(host, public.removeprefix("https://"))]
    direct += [name for name, service in objects.services.items() if _listens(service, host, port)]
    direct = [name for name in direct if find_workload(objects, name) not in controllers]
    services = routed if best[0] else direct or routed
    workloads = dict.fromkeys(find_workload(objects, name) for name in services)
    return list(filter(None, workloads)), bool(best[0] or direct)


@once_per_cluster
def find_workload(objects: ClusterObjects, service: str) -> str:
    """The application behind a Service; empty if none is. A web server in front of WordPress is a part of it."""
    namespace, _, name = service.partition("/")
    pods = objects.resolve(name, namespace)[1] or []
    # A selector may also match the database of the same release.
    owners = sorted(dict.fromkeys(map(get_owner, pods)), key=lambda owner: is_store(objects.groups[owner][0]))
    blogs = filter(None, (_find_wordpress(objects, owner, ()) for owner in owners))
    return next(blogs, owners[0] if owners else _find_stopped(objects, service))


def _find_stopped(objects: ClusterObjects, service: str) -> str:
    """The workload whose Pods the Service would select, if it had any."""
    selector = (objects.services.get(service, {}).get("spec", {}).get("selector") or {}).items()
    for name, workload in objects.workloads.items() if selector else ():
        is_near = name.partition("/")[0] == service.partition("/")[0]
        if is_near and selector <= get_labels({"metadata": {}, **workload["spec"]["template"]}).items():
            return name
    return ""


def _find_wordpress(objects: ClusterObjects, owner: str, seen: Sequence[str]) -> str:
    pod = objects.groups[owner][0]
    if runs(pod, WORDPRESS):
        return owner
    if not has_image(pod, PROXIES):
        return ""
    named = [get_owner(one) for name in list_named_services(objects, owner) for one in objects.list_backends(name)[:1]]
    sharing = [other for users in index_claim_users(objects).values() if owner in users for other in users]
    others = [other for other in dict.fromkeys((*named, *sharing)) if other != owner and other not in seen]
    behind = {_find_wordpress(objects, other, (*seen, owner)) for other in others} - {""}
    return behind.pop() if len(behind) == 1 else ""


def _list_tunnelled(objects: ClusterObjects) -> Iterator[tuple[str, str]]:
    for tunnel in list_tunnels(objects):
        for host, origin in tunnel.origins.items():
            if service := objects.find_service(origin, tunnel.owner.partition("/")[0]):
                yield service, f"https://{host}"


def _list_exposed(objects: ClusterObjects) -> Iterator[tuple[str, str]]:
    published = list_published_workloads(objects)
    for name, service in objects.services.items():
        ports = service["spec"].get("ports") or []
        if is_exposed(service) and ports and find_workload(objects, name) not in {"", *published}:
            port = min(ports, key=lambda one: (one["port"] not in WEB_PORTS, "http" not in one.get("name", "")))
            addresses = [*list_balanced_addresses(service), *service["spec"].get("externalIPs", [])]
            host = addresses[0] if addresses else _get_node_address(objects)
            number = port["port"] if addresses else port.get("nodePort", port["port"])
            authority = f"[{host}]" if ":" in host else host
            yield name, f"{WEB_PORTS.get(port['port'], 'http')}://{authority}{f':{number}' * (number not in WEB_PORTS)}"


def _listens(service: Item, host: str, port: int) -> bool:
    ports = service["spec"].get("ports") or []
    if host in (*list_balanced_addresses(service), *service["spec"].get("externalIPs", [])):
        return any(one.get("port") == port for one in ports)
    return any(one.get("nodePort") == port for one in ports)


def _get_node_address(objects: ClusterObjects) -> str:
    """Of any node; its name if it has no IPv4 address."""
    addresses = [one for one in objects.node_names if one.replace(".", "").isdecimal()]
    return next(iter(addresses or objects.node_names))
