"""Follows what a site names to the parts that it needs. What it only may need makes machines unknown, never fine."""

import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from itertools import chain

from clients.kubeconfig import Item
from common.text import escape_line, limit_list
from existing.cluster.annotations import NEEDS, read_words
from existing.cluster.database import add_server
from existing.cluster.facts import Part, PartKind, Question, Unknown
from existing.cluster.objects import (
    ClusterObjects,
    get_namespace,
    get_owner,
    has_image,
    once_per_cluster,
    remove_kind,
)
from existing.cluster.parts import PartCollector
from existing.cluster.products.programs import PROXIES, STORE_PORTS, has_voting_members, is_store
from existing.cluster.references import (
    STORE,
    Reference,
    has_secret_settings,
    list_references,
    list_secret_addresses,
    list_secret_names,
    resolve_members,
)
from existing.cluster.releases import belongs_to_another, has_application, is_same_release
from existing.cluster.routes import index_routes, list_published_workloads
from existing.cluster.volumes import list_volumes

CACHE_PORTS = {6379, 26379, 11211, 5672, 4222, 1883, 9092}  # Redis, Sentinel, memcached, AMQP, NATS, MQTT, Kafka
CLIENTS = (PartKind.WORKLOAD, PartKind.DATABASE_PROXY, PartKind.DATABASE, PartKind.SERVICE, PartKind.STORAGE)
CACHE = re.compile(r"(?i)redis|valkey|cache|broker|amqp|rabbit")  # in the name of a variable
LISTED_MAX = 4
Served = tuple[str, list[Item]]  # a Service with its Pods


class Dependencies:
    """Those of the collector's parts. The `site` works without the Services or workloads in `optional`."""

    def __init__(self, collector: PartCollector, site: Part, optional: Collection[str]) -> None:
        self._collector, self._objects, self._site, self._optional = collector, collector.objects, site, optional
        self._declared = read_words(self._objects, site.name, NEEDS)
        self._with_secrets: list[Item] = []  # a Pod of each of its workloads that has settings in a Secret
        self._has_hidden_address = False
        self.uses_names = False  # whether it finds a part that it needs by DNS

    @property
    def is_settled(self) -> bool:
        """Whether the owner has named all that the site needs."""
        return self._declared is not None

    def add_parts(self, doubtful: Sequence[tuple[str, list[Item]]]) -> None:
        """Add them to the collector, which has all other parts. The site may also need the `doubtful` Services."""
        doubtful, seen = [*doubtful], set[str]()
        for name in self._declared or ():
            self._add_declared(name)
        while waiting := [item for item in self._list_clients() if item[0] not in seen]:
            for owner, part in waiting:
                seen.add(owner)
                for reference, name, pods in self._list_named(owner):
                    if get_owner(pods[0]) in self._collector.owners:
                        continue
                    if self._is_needed(owner, reference, name, pods):
                        self._collector.link(part, add_server(self._collector, PartKind.SERVICE, name, pods))
                        self.uses_names |= not is_address(reference.host)
                    else:
                        doubtful.append((name, pods))
        if self.is_settled:
            self._collector.suspects.clear()
        else:
            self._suspect(doubtful)

    def _suspect(self, doubtful: list[tuple[str, list[Item]]]) -> None:
        for owner, _ in self._list_clients():
            doubtful += self._list_unnamed(owner)
        for name, pods in doubtful:  # the list grows by whatever they need
            if self._is_new(name, owner := get_owner(pods[0])):
                self._collector.suspect(name if name in self._objects.services else owner, pods)
                doubtful += [(named, its_pods) for _, named, its_pods in self._list_named(owner)]
                doubtful += self._list_unnamed(owner)
        if self._with_secrets:
            self._suspect_far_stores()
        for owner in self._collector.suspects.keys() & self._collector.owners.keys():
            del self._collector.suspects[owner]

    def ask(self) -> None:
        """Note the annotation that would settle the doubts, if there are any."""
        names = [remove_kind(one) if one in self._objects.groups else one for one in self._collector.suspects.values()]
        if names or self._has_hidden_address:
            changes = ["keep only the names that it really needs"] * bool(names)
            changes += ["add the hosts in its Secrets"] * self._has_hidden_address
            instruction = f"For {remove_kind(self._site.name)}, {', and '.join(changes)}"
            question = Question(
                target=self._site.name, annotation=NEEDS, value=",".join(sorted(names)), instruction=instruction
            )
            self._collector.questions.insert(0, question)

    def _add_declared(self, word: str) -> None:
        """`NAMESPACE/NAME` of a Service or a workload, or a host as the site's Pods would name it."""
        collector, objects = self._collector, self._objects
        owners = [owner for owner in objects.groups if remove_kind(owner) == word]
        host = ".".join(word.split("/")[::-1]) if word in objects.services else word
        name, pods = objects.resolve(host, self._site.name.partition("/")[0])
        name, pods = (owners[0], objects.groups[owners[0]]) if owners and pods is None else (name, pods)
        if pods and get_owner(pods[0]) not in collector.owners:
            collector.link(self._site, add_server(collector, PartKind.SERVICE, name, pods))
        elif pods is None and re.fullmatch(r"[\w-]+([.:]+[\w-]+)+", name):
            collector.link(self._site, collector.add(Part(kind=PartKind.SERVICE, name=name, address=name)))
        elif not pods:
            collector.doubt(
                f"where {escape_line(word)} is, which {NEEDS} of {self._site.name} names: no Pod of it was found"
            )
        self.uses_names |= not is_address(word)

    def _list_clients(self) -> list[tuple[str, Part]]:
        """An ingress or a tunnel names all applications, and needs none of them."""
        return [(owner, part) for owner, part in self._collector.owners.items() if part.kind in CLIENTS]

    def _is_new(self, name: str, owner: str) -> bool:
        is_optional = name in self._optional or remove_kind(owner) in self._optional
        return not (is_optional or owner in self._collector.owners or owner in self._collector.suspects)

    def _list_named(self, owner: str) -> Iterator[tuple[Reference, str, list[Item]]]:
        """Also by a public host, such as that of a login provider."""
        for reference in list_references(self._objects, owner):
            name, pods = resolve_members(self._objects, owner, reference.host)
            if pods and name not in self._optional:
                yield reference, name, pods
            elif node := self._objects.node_names.get(name):
                self._collector.unknowns.append(Unknown(text=f"whether the site needs {name}", machines=(node,)))
            for route in index_routes(self._objects).get(name, []) if pods is None else ():
                for service in sorted(route.services):
                    if backends := self._objects.list_backends(service):
                        yield Reference(name, is_web=True, is_in_file=True), service, backends

    def _is_needed(self, client: str, reference: Reference, name: str, pods: Sequence[Item]) -> bool:
        """A database or another store is, unless it is one of many in a file. So is the only backend of a proxy."""
        is_near = name.partition("/")[0] == client.partition("/")[0]
        if has_image(self._objects.groups[client][0], PROXIES) and is_near:
            named = {get_owner(one[0]) for _, _, one in self._list_named(client)} - {client}
            if len(named) == 1:
                return True
        if reference.is_web or (reference.is_in_file and not is_near):
            return False
        is_internal = get_owner(pods[0]) not in list_published_workloads(self._objects)
        return (
            reference.is_database
            or name not in self._objects.services  # it names each member
            or _is_database(self._objects, name)
            or (is_internal and _has_data(self._objects, name))
        )

    def _list_unnamed(self, owner: str) -> list[tuple[str, list[Item]]]:
        """Services of its namespace that a Secret, a file on a volume or a default in its image may name."""
        pod = self._objects.groups[owner][0]
        variables = list_secret_addresses(pod)
        services = _index_internal_services(self._objects).get(get_namespace(pod), [])
        if (is_store(pod) or has_voting_members(pod)) and not variables:  # its Secrets have passwords
            return []
        if is_hidden := bool(variables) or has_secret_settings(pod):
            self._with_secrets.append(pod)
        has_cache = any(
            is_same_release(pod, pods[0]) and CACHE_PORTS & _list_ports(self._objects, name)
            for name, pods, _ in services
        )
        unseen = [
            one
            for one in variables
            if not ((self._has_database and STORE.search(one)) or (has_cache and CACHE.search(one)))
        ]
        if unseen:
            self._collector.doubt(f"where {', '.join(limit_list(unseen, LISTED_MAX))} leads: haproof reads no Secret")
            self._has_hidden_address = True
        return [
            (name, pods)
            for name, pods, is_backing in services
            if is_same_release(pod, pods[0]) or ((is_hidden or is_backing) and self._may_use(pod, name, pods[0]))
        ]

    def _may_use(self, client: Item, service: str, store: Item) -> bool:
        """The store of another application counts only if a Secret of the client points to it."""
        if not belongs_to_another(self._objects, store, client):
            return True
        secrets, (namespace, name) = list_secret_names(client), service.split("/")
        if get_namespace(client) == namespace:
            return bool(secrets & list_secret_names(store)) or any(f"-{name}-" in f"-{one}-" for one in secrets)
        # A name such as `db` or `redis` exists in many namespaces.
        is_unique = _index_namesakes(self._objects)[name] == 1
        return any(f"-{name}-" in f"-{one}-" and (is_unique or namespace in one) for one in secrets)

    @property
    def _has_database(self) -> bool:
        return any(part.kind is PartKind.DATABASE and not part.unknown for part in self._collector.parts.values())

    def _suspect_far_stores(self) -> None:
        """A Secret may name one of any namespace; but a site whose database is known hardly has a second."""
        objects, has_database = self._objects, self._has_database
        secrets = {name for pod in self._with_secrets for name in list_secret_names(pod)}
        shared, owned = _index_far_stores(objects)
        hinted = [one for word, own in owned.items() if any(word in secret for secret in secrets) for one in own]
        hinted = [
            (name, pods)
            for name, pods in hinted
            if any(self._may_use(pod, name, pods[0]) for pod in self._with_secrets)
        ]
        for name, pods in (*shared, *hinted):
            if not (has_database and _is_database(objects, name)) and self._is_new(name, get_owner(pods[0])):
                self._collector.suspect(name, pods)


def is_address(host: str) -> bool:
    """Whether it needs no DNS."""
    with suppress(ValueError):
        return bool(ip_address(host))
    return False


@once_per_cluster
def _index_internal_services(objects: ClusterObjects) -> dict[str, list[tuple[str, list[Item], bool]]]:
    """Those without a route, by namespace. Each with its Pods, and whether it is a database, a cache or has data."""
    services: dict[str, list[tuple[str, list[Item], bool]]] = {}
    for name in objects.services:
        if (pods := objects.list_backends(name)) and get_owner(pods[0]) not in list_published_workloads(objects):
            is_cache = bool(CACHE_PORTS & _list_ports(objects, name))
            is_backing = is_cache or _is_database(objects, name) or _has_data(objects, name)
            services.setdefault(get_namespace(pods[0]), []).append((name, pods, is_backing))
    return services


@once_per_cluster
def _index_far_stores(objects: ClusterObjects) -> tuple[list[Served], dict[str, list[Served]]]:
    """Of all namespaces: those that any application may use; and those of one application, by their short names."""
    shared, owned = [], dict[str, list[Served]]()
    for name, pods, is_backing in chain.from_iterable(_index_internal_services(objects).values()):
        if is_backing and has_application(objects, pods[0]):
            owned.setdefault(name.partition("/")[2], []).append((name, pods))
        elif is_backing:
            shared.append((name, pods))
    return shared, owned


@once_per_cluster
def _index_namesakes(objects: ClusterObjects) -> Counter[str]:
    """How many namespaces have a Service of each name."""
    return Counter(service.partition("/")[2] for service in objects.services)


def _list_ports(objects: ClusterObjects, service: str) -> set[int]:
    return {one.get("port") for one in objects.services[service]["spec"].get("ports") or []}


@once_per_cluster
def _is_database(objects: ClusterObjects, service: str) -> bool:
    return bool(STORE_PORTS & _list_ports(objects, service)) or any(map(is_store, objects.list_backends(service)[:1]))


@once_per_cluster
def _has_data(objects: ClusterObjects, service: str) -> bool:
    return any(not one.is_read_only for one in list_volumes(objects, objects.list_backends(service)[:1]))
