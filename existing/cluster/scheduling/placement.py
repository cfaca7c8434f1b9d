"""Which Pods are on which nodes, and where one more Pod fits: the filters of kube-scheduler."""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from functools import cache, cached_property

from common.grouping import group_pairs
from existing.cluster.objects import ClusterObjects, get_labels, get_name
from existing.cluster.scheduling.nodes import BARRING, list_selected_nodes, list_tolerated_nodes, tolerates_all
from existing.cluster.scheduling.resources import Amounts, is_limited, read_offers
from existing.cluster.scheduling.shapes import Resident, Shape, Spread

Domain = tuple[str, str | None]  # a label of nodes, and its value


class Obstacle(StrEnum):
    """Why a Pod does not fit on a node that accepts it, apart from the node's resources."""

    PORT = "its host port is taken"
    AFFINITY = "its Pod affinity is not met"
    ANTI_AFFINITY = "an anti-affinity forbids it"
    SPREAD = "its topology spread forbids it"


class Layout:
    """The nodes of a cluster with their Pods, before a fault."""

    def __init__(self, objects: ClusterObjects, residents: Iterable[Resident]) -> None:
        self.objects, self.offers = objects, read_offers(objects)
        self.labels = {get_name(node): get_labels(node) for node in objects.nodes}
        self.residents = [one for one in residents if one.node in self.labels]
        self.on: dict[str, list[Resident]] = {node: [] for node in self.labels}
        self.free = {node: dict(offer) for node, offer in self.offers.items()}
        self._in_namespace = group_pairs((one.shape.namespace, one) for one in self.residents)
        for one in self.residents:
            self.on[one.node].append(one)
            _subtract(self.free[one.node], one.shape.requests)
        self.priority_min = min((one.shape.priority for one in self.residents), default=0)
        self.repelling = [one for one in self.residents if one.shape.anti_affinity]
        self._related: dict[Shape, list[Resident]] = {}
        self.is_related = cache(is_related)

    def list_related(self, shape: Shape) -> list[Resident]:
        """The Pods that a rule between Pods relates to this one."""
        if shape not in self._related:
            namespaces = {
                name for term in (*shape.affinity, *shape.anti_affinity, *shape.spreads) for name in term.namespaces
            }
            near = [one for name in namespaces for one in self._in_namespace.get(name, [])]
            self._related[shape] = [one for one in {*near, *self.repelling} if is_related(shape, one.shape)]
        return self._related[shape]

    def get_domain(self, node: str, key: str) -> Domain:
        """The value is None on a node without that label."""
        return key, self.labels[node].get(key)


def is_related(shape: Shape, other: Shape) -> bool:
    """Whether the place of the other Pod matters to a rule between Pods, when `shape` is scheduled."""
    is_counted = any(spread.matches(other) for spread in shape.spreads)
    return is_counted or shape.attracts(other) or bool(shape.list_separating_keys(other))


def _subtract(free: dict[str, int], requests: Amounts, count: int = 1) -> None:
    for resource, amount in requests.items():
        free[resource] = free.get(resource, 0) - count * amount


class Placement:
    """A layout without the `lost` nodes, and with the Pods that have come (+1) and gone (-1) since. Immutable."""

    def __init__(
        self,
        layout: Layout,
        lost: frozenset[str],
        changes: Mapping[Resident, int] | None = None,
        free: Mapping[str, dict[str, int]] | None = None,
    ) -> None:
        self.layout, self.lost, self.changes, self.free = layout, lost, changes or {}, free or layout.free
        self._rules: dict[Shape, PodRules] = {}

    def change(self, added: Iterable[Resident] = (), removed: Iterable[Resident] = ()) -> "Placement":
        """The placement with these Pods more and less."""
        changes, free = dict(self.changes), dict(self.free)
        for count, residents in ((1, added), (-1, removed)):
            for one in residents:
                changes[one] = changes.get(one, 0) + count
                if not changes[one]:
                    del changes[one]
                free[one.node] = dict(free[one.node])
                _subtract(free[one.node], one.shape.requests, count)
        return Placement(self.layout, self.lost, changes, free)

    def list_on(self, node: str) -> list[Resident]:
        """The Pods of a node."""
        return self._apply(self.layout.on[node], (one for one in self.changes if one.node == node))

    def list_related(self, shape: Shape) -> list[Resident]:
        """The Pods that a rule between Pods relates to this one."""
        changed = (one for one in self.changes if self.layout.is_related(shape, one.shape))
        return self._apply(self.layout.list_related(shape), changed)

    def _apply(self, before: Sequence[Resident], changed: Iterable[Resident]) -> list[Resident]:
        kept = [one for one in before if one not in self.changes]
        return kept + [one for one in changed for _ in range(self.changes[one])]

    def get_rules(self, shape: Shape) -> "PodRules":
        """What the other Pods mean for a new Pod of this shape."""
        if shape not in self._rules:
            self._rules[shape] = PodRules(self, shape)
        return self._rules[shape]

    def iterate_nodes(self, shape: Shape) -> Iterator[str]:
        """The nodes on which a new Pod fits, in the cluster's order."""
        accepting = (node for node in self.layout.labels if node in shape.nodes and node not in self.lost)
        return (node for node in accepting if not self.find_obstacle(shape, node))

    def find_obstacle(self, shape: Shape, node: str) -> str:
        """Why a new Pod does not fit on a node that accepts it; empty if it fits."""
        free, offered = self.free[node], self.layout.offers[node]
        for resource, amount in shape.requests.items():
            if amount > free.get(resource, 0) and is_limited(resource, offered):
                return f"too little is left of {resource}"
        if shape.has_ports and any(shape.shares_port(one.shape) for one in self.list_on(node)):
            return Obstacle.PORT
        return self.get_rules(shape).find_obstacle(node) if shape.has_rules or self._has_repellers else ""

    @cached_property
    def _has_repellers(self) -> bool:
        return bool(self.layout.repelling) or any(one.shape.anti_affinity for one in self.changes)


class PodRules:
    """The affinity, anti-affinity and spread of one new Pod, as domains that are open or closed to the Pod."""

    def __init__(self, placement: Placement, shape: Shape) -> None:
        self._placement, self._layout, self._shape = placement, placement.layout, shape
        self._related = placement.list_related(shape)

    def find_obstacle(self, node: str) -> str:
        """Empty if the rules allow this node."""
        labels, shape = self._layout.labels[node], self._shape
        if any((key, labels.get(key)) not in domains for key, domains in self.open_domains):
            return Obstacle.SPREAD
        is_first = not self.attracting and shape.attracts(shape)  # of Pods that want to be together
        for key in (term.key for term in shape.affinity):
            if key not in labels or not (is_first or (key, labels[key]) in self.attracting):
                return Obstacle.AFFINITY
        return Obstacle.ANTI_AFFINITY if any(labels.get(key) == value for key, value in self._repelling) else ""

    @cached_property
    def attracting(self) -> set[Domain]:
        """The domains that have a Pod which this Pod wants to be near."""
        near = (one.node for one in self._related if self._shape.attracts(one.shape))
        domains = (self._layout.get_domain(node, term.key) for node in near for term in self._shape.affinity)
        return {domain for domain in domains if domain[1] is not None}

    @cached_property
    def _repelling(self) -> set[Domain]:
        keys = ((one.node, key) for one in self._related for key in self._shape.list_separating_keys(one.shape))
        return {domain for node, key in keys if (domain := self._layout.get_domain(node, key))[1] is not None}

    @cached_property
    def open_domains(self) -> list[tuple[str, set[Domain]]]:
        """For each spread, its label and the domains that may get one more Pod."""
        domains = []
        for spread in self._shape.spreads:
            counts = self.count_spread(spread)
            least = min(counts.values(), default=math.inf) if len(counts) >= spread.domains_min else 0
            most = least + spread.skew_max - spread.matches(self._shape)
            domains.append((spread.key, {domain for domain, count in counts.items() if count <= most}))
        return domains

    def count_spread(self, spread: Spread) -> Counter[Domain]:
        """The Pods in each domain. A lost node stays a domain, unless the constraint honours taints."""
        layout, spec = self._layout, self._shape.spec
        keys = {one.key for one in self._shape.spreads}
        nodes = frozenset(node for node, labels in layout.labels.items() if keys <= labels.keys())
        if spread.honors_affinity:
            nodes &= list_selected_nodes(layout.objects, spec)
        if spread.honors_taints:
            nodes &= list_tolerated_nodes(layout.objects, spec)
            nodes -= frozenset() if tolerates_all(spec, [BARRING]) else self._placement.lost
        counts = Counter({layout.get_domain(node, spread.key): 0 for node in nodes})
        counted = (
            one for one in self._related if one.node in nodes and not one.is_leaving and spread.matches(one.shape)
        )
        counts.update(layout.get_domain(one.node, spread.key) for one in counted)
        return counts
