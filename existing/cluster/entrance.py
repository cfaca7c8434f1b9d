"""Follows a visitor's way backwards from the site's Pods: through proxies and the ingress to a tunnel or an address."""

from collections.abc import Sequence
from fnmatch import fnmatchcase

from clients.kubeconfig import Item
from existing.cluster.addresses import is_exposed, list_announcements, list_exposed_workloads
from existing.cluster.annotations import ADDRESS_NODES
from existing.cluster.database import add_server
from existing.cluster.facts import Announcement, Part, PartKind, Question
from existing.cluster.objects import get_owner, has_image
from existing.cluster.parts import PartCollector
from existing.cluster.products.programs import PROXIES, WORDPRESS, runs
from existing.cluster.references import index_clients, list_named_services
from existing.cluster.routes import CONTROLLERS, WebRoute, index_routes, list_published_workloads
from existing.cluster.tunnels import Tunnel, list_tunnels
from existing.cluster.volumes import index_claim_users


class Entrance:
    """The way to `workload` for visitors of `host`. Unless that `is_given` by the owner, it may not be public.

    `doubtful` gets the other Services of that host, and `announcements` the addresses by which visitors come in.
    """

    def __init__(self, collector: PartCollector, workload: Part, host: str, *, is_given: bool = True) -> None:
        self._collector, self._objects, self._workload, self._host = collector, collector.objects, workload, host
        self._is_given, self._outermost = is_given, [workload.name]
        self._behind: dict[str, Part] = {}  # what each Service on the way leads to
        self._add_services(workload, workload.name)
        self.doubtful: list[tuple[str, list[Item]]] = []
        self.announcements: list[Announcement] = []

    def add_parts(self) -> None:
        """Add them to the collector."""
        self._add_proxies()
        has_route, has_tunnel = self._add_ingress(), self._add_tunnels()
        self._suspect_clients()
        if has_tunnel:
            return
        last = "the ingress" if has_route else "the site's Service; no Ingress or route to it was found"
        self._collector.unexamined.append(f"the router or load balancer before {last}")
        services = [name for owner in self._outermost for name in self._objects.services_of.get(owner, [])]
        self.announcements = list_announcements(self._objects, services, self._host)
        for one in (one for one in self.announcements if one.service):
            instruction = f"Name the nodes that may have the address {one.address}; none, if it is outside the cluster"
            target = one.service.replace("/", "/service/")
            self._collector.questions.append(
                Question(target=target, annotation=ADDRESS_NODES, value="", instruction=instruction)
            )
        if not (has_route or any(is_exposed(self._objects.services[name]) for name in self._behind)):
            self._suspect(list_exposed_workloads(self._objects))  # one may have routes of a kind that is not known

    def _add(self, kind: PartKind, pods: Sequence[Item], needed: Sequence[Part]) -> None:
        owner = get_owner(pods[0])
        self._add_services(self._collector.link(self._collector.add_pods(kind, owner, pods), *needed), owner)
        self._outermost = [owner]

    def _add_services(self, part: Part, owner: str) -> None:
        for name in self._objects.services_of.get(owner, []):
            self._behind.setdefault(name, part)

    def _list_named(self, owner: str) -> list[Part]:
        return [self._behind[name] for name in list_named_services(self._objects, owner) if name in self._behind]

    def _list_clients(self) -> list[str]:
        """Workloads beside the site's parts that name a Service on the way, or have the site's files."""
        namespace, clients = self._workload.name.partition("/")[0], index_clients(self._objects)
        owners = [owner for service in self._behind for owner in clients.get(service, [])]
        for volume in self._workload.volumes:
            owners += index_claim_users(self._objects).get(f"{namespace}/{volume.name}", [])
        return [owner for owner in dict.fromkeys(owners) if owner not in self._collector.owners]

    def _list_routes(self) -> list[WebRoute]:
        """To a Service on the way: those of the site's host, or else all."""
        routes = [route for service in self._behind for route in index_routes(self._objects).get(service, [])]
        return [route for route in routes if self._host in route.hosts] or routes

    def _is_routed_to_another_host(self, owner: str) -> bool:
        services = self._objects.services_of.get(owner, [])
        routes = [route for service in services for route in index_routes(self._objects).get(service, [])]
        return bool(routes) and bool(self._list_routes()) and not any(self._host in one.hosts for one in routes)

    def _add_proxies(self) -> None:
        """Web servers that name a Service on the way or have the site's files, and whatever gets the site's host."""
        for owner in self._list_clients():
            pods = self._objects.groups[owner]
            is_other = runs(pods[0], WORDPRESS) or self._is_routed_to_another_host(owner)
            is_controller = has_image(pods[0], f"exporter|{CONTROLLERS['nginx']}|{CONTROLLERS['haproxy']}")
            if has_image(pods[0], PROXIES) and not (is_other or is_controller):
                self._add(PartKind.PROXY, pods, self._list_named(owner) or [self._workload])
                self._add_proxies()  # another one may be in front of it
                return
        services = {name for route in index_routes(self._objects).get(self._host, []) for name in route.services}
        if not services & self._behind.keys():
            for pods in filter(None, map(self._objects.list_backends, sorted(services))):
                self._add(PartKind.PROXY, pods, [self._workload])
        self.doubtful += [(name, pods) for name in sorted(services) if (pods := self._objects.list_backends(name))]

    def _add_ingress(self) -> bool:
        routes, controllers = self._list_routes(), []
        for route in routes:
            if pods := route.find_pods():
                self._add(PartKind.INGRESS, pods, [one for name, one in self._behind.items() if name in route.services])
                controllers += self._outermost
                self._add_guards(route, self._collector.owners[get_owner(pods[0])])
            else:
                self._collector.doubt(f"the controller of the {route.name}: its Pods were not found")
        self._outermost = list(dict.fromkeys(controllers)) or self._outermost
        return bool(routes)

    def _add_guards(self, route: WebRoute, ingress: Part) -> None:
        for host in route.list_guards():
            name, pods = self._objects.resolve(host, ingress.name.partition("/")[0])
            if public := [one for other in index_routes(self._objects).get(name, []) for one in other.services]:
                name, pods = (name, pods) if pods else (min(public), self._objects.list_backends(min(public)))
            if not pods:
                self._collector.doubt(
                    f"where {host or 'the server'} is, which the {route.name} asks about each request"
                )
            elif get_owner(pods[0]) not in self._collector.owners:
                self._collector.link(ingress, add_server(self._collector, PartKind.SERVICE, name, pods))

    def _add_tunnels(self) -> bool:
        """A tunnel with only a token gets its routes from its provider. It counts, unless another names the site."""
        tunnels = [one for one in list_tunnels(self._objects) if one.owner not in self._collector.owners]
        if not (chosen := list(filter(self._leads_here, tunnels))):
            remote, namespace = [one for one in tunnels if one.is_remote], self._workload.name.partition("/")[0]
            remote = [one for one in remote if one.owner.startswith(f"{namespace}/")] or remote
            chosen = [one for one in remote if one.is_certain and self._is_given]
            self._collector.unexamined += [f"whether visitors use the tunnel {one.owner}" for one in chosen]
            self._suspect([one.owner for one in remote if one not in chosen])
        outermost = [self._workload, *self._behind.values()][-1]
        for tunnel in chosen:
            self._add(
                PartKind.TUNNEL, self._objects.groups[tunnel.owner], self._list_named(tunnel.owner) or [outermost]
            )
        return bool(chosen)

    def _leads_here(self, tunnel: Tunnel) -> bool:
        """One that lists its hosts, and not this one, may still name the same ingress."""
        is_listed = any(fnmatchcase(self._host, pattern) for pattern in tunnel.origins)
        named = self._list_named(tunnel.owner)
        is_for_others = tunnel.origins and not self._is_given and all(one.kind is PartKind.INGRESS for one in named)
        return is_listed or bool(named and not is_for_others)

    def _suspect_clients(self) -> None:
        """Whatever else leads to the site may be a proxy or a tunnel, unless it is an application of its own."""
        published, tunnels = list_published_workloads(self._objects), {one.owner for one in list_tunnels(self._objects)}
        clients = [owner for owner in self._list_clients() if owner not in published and owner not in tunnels]
        # One with the site's files may be what a web server passes requests to; then its own needs count too.
        sharing = [owner for owner in clients if not self._list_named(owner)]
        self.doubtful += [(owner, self._objects.groups[owner]) for owner in sharing]
        self._suspect([owner for owner in clients if owner not in sharing])

    def _suspect(self, owners: Sequence[str]) -> None:
        for owner in owners:
            if owner not in self._collector.owners and owner not in self._collector.suspects:
                self._collector.suspect(owner, self._objects.groups[owner])
