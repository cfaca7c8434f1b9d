"""Collects the parts of a site, and follows the volumes of each to what stores them."""

from collections import Counter
from collections.abc import Iterator, Sequence

from clients.kubeconfig import Item
from existing.cluster.addresses import is_exposed
from existing.cluster.annotations import read_members_needed
from existing.cluster.facts import Part, PartKind, Question, Unknown, Volume
from existing.cluster.objects import ClusterObjects, get_name, get_owner, list_nodes, once_per_cluster
from existing.cluster.products.storage import find_product, read_takeover
from existing.cluster.routes import index_routes
from existing.cluster.timing import read_mobility
from existing.cluster.volumes import list_volumes


class PartCollector:
    """`parts` by their keys, and in `owners` by their workloads. `suspects` are workloads that the site may need.

    `unexamined` has what the cluster does not show, and `unknowns` the machines for which that matters. The owner can
    settle `questions`.
    """

    def __init__(self, objects: ClusterObjects) -> None:
        self.objects = objects
        self.parts: dict[str, Part] = {}
        self.owners: dict[str, Part] = {}
        self.suspects: dict[str, str] = {}  # with the Service or the workload by which each is known
        self.questions: list[Question] = []
        self.unexamined: list[str] = []
        self.unknowns: list[Unknown] = []

    def add(self, part: Part) -> Part:
        """A part that exists already gets the volumes and the needs of this one too."""
        known = self.parts.get(part.key, part)
        merged = {
            "volumes": tuple(dict.fromkeys(known.volumes + part.volumes)),
            "needs": tuple(dict.fromkeys(known.needs + part.needs)),
            "is_vital": known.is_vital or part.is_vital,
        }
        self.parts[part.key] = known.model_copy(update=merged)
        return self.parts[part.key]

    def link(self, part: Part, *needed: Part) -> Part:
        """Note that `part` needs the others."""
        return self.add(part.model_copy(update={"needs": tuple(one.key for one in needed)}))

    def change(self, part: Part, **fields: object) -> Part:
        """Set fields of a part that was added."""
        self.parts[part.key] = self.parts[part.key].model_copy(update=fields)
        return self.parts[part.key]

    def doubt(self, text: str, machines: Sequence[str] = ()) -> None:
        """Note what the cluster does not show of these machines; without them, of any machine."""
        self.unexamined.append(text)
        self.unknowns.append(Unknown(text=text, machines=tuple(machines)))

    def suspect(self, name: str, pods: Sequence[Item]) -> None:
        """Note that the site may need the Service or the workload `name`."""
        self.suspects[get_owner(pods[0])] = name

    def add_pods(self, kind: PartKind, name: str, pods: Sequence[Item], *, needs_majority: bool = False) -> Part:
        """Add Pods that serve together, and whatever stores their volumes."""
        described, volumes = _describe_pods(self.objects, tuple(map(get_name, pods)))
        unknown = "" if pods else f"no Pod of {name} was found"
        fields = {"kind": kind, "name": name, "needs_majority": needs_majority, "unknown": unknown}
        fields["keeps_unready"] = _keeps_unready(self.objects, name)
        if (part := described.model_copy(update=fields)).key in self.parts:
            return self.parts[part.key]
        if part.mobility and len(pods) > 1:
            needed, problem = read_members_needed(self.objects, part.mobility.owner)
            part = part.model_copy(update={"members_needed": needed})
            if problem:
                self.doubt(problem, part.nodes)
        self.add(part)
        if part.mobility:
            self.owners.setdefault(part.mobility.owner, part)
        stores_of = {volume: list(self._list_stores(volume)) for volume in part.volumes}
        users = Counter(key for own in volumes for key in {store.key for one in own for store in stores_of[one]})
        for store in (store for stores in stores_of.values() for store in stores):
            self.link(part, self.add(store.model_copy(update={"is_vital": part.fails_without(users[store.key])})))
        return self.parts[part.key]

    def _list_stores(self, volume: Volume) -> Iterator[Part]:
        if product := find_product(volume):
            yield from product.list_parts(self.objects, volume)
        elif volume.server:
            name, pods = self.objects.resolve(volume.server, "")
            outside = Part(kind=PartKind.STORAGE, name=name, address=name, volumes=(volume,))
            yield outside if pods is None else self.add_pods(PartKind.STORAGE, name, pods)
        elif not volume.is_local:
            unknown = f"the cluster does not show which machines store the volume {volume.name}"
            unread = f"the volume {volume.name} could not be read"
            yield Part(kind=PartKind.STORAGE, name=volume.name, unknown=unread if volume.unread else unknown)


@once_per_cluster
def _keeps_unready(objects: ClusterObjects, name: str) -> bool:
    """For a Service; or for a workload, by the Services through which visitors reach it."""
    own = objects.services_of.get(name, [])
    public = [one for one in own if one in index_routes(objects) or is_exposed(objects.services[one])]
    services = [name] if name in objects.services else public or (own if len(own) == 1 else [])
    return any(objects.services[one]["spec"].get("publishNotReadyAddresses") for one in services)


@once_per_cluster
def _describe_pods(objects: ClusterObjects, names: tuple[str, ...]) -> tuple[Part, list[tuple[Volume, ...]]]:
    """Their part, yet without its kind and its name; and the volumes of each."""
    pods = [objects.pods_by_name[name] for name in names]
    each = [list_volumes(objects, [pod]) for pod in pods]
    volumes = tuple(dict.fromkeys(volume for own in each for volume in own))
    mobility = read_mobility(objects, pods, volumes) if pods else None
    part = Part(
        kind=PartKind.SERVICE,
        name="",
        nodes=list_nodes(pods),
        volumes=volumes,
        is_stuck=not mobility or bool(mobility.tie),
        mobility=mobility,
        takeover=read_takeover(objects, pods[0], volumes) if pods else None,
    )
    return part, each
