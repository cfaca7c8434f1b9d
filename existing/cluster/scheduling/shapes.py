"""What the scheduler sees of a Pod: its requests, its ports, its priority and its rules about other Pods."""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property

from clients.kubeconfig import Item
from existing.cluster.objects import (
    ClusterObjects,
    get_labels,
    get_namespace,
    get_owner,
    list_containers,
    read_namespace_labels,
    selects,
)
from existing.cluster.scheduling.nodes import list_accepting_nodes
from existing.cluster.scheduling.resources import ATTACHED, ONE, PODS, Amounts, sum_resources

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
ANY_ADDRESS = "0.0.0.0"


@dataclass(frozen=True, eq=False)
class Term:
    """Selects Pods of `namespaces`. Nodes with the same value of the label `key` form a domain."""

    key: str
    selector: Item | None
    namespaces: frozenset[str]

    def matches(self, shape: "Shape") -> bool:
        """A missing selector matches no Pod."""
        return shape.namespace in self.namespaces and self.selector is not None and selects(self.selector, shape.labels)


@dataclass(frozen=True, eq=False)
class Spread(Term):
    """A topology spread constraint that the scheduler must keep."""

    skew_max: int
    domains_min: int
    honors_affinity: bool
    honors_taints: bool


class Shape:
    """Stands for all Pods that the scheduler cannot tell apart from `pod`, which has these PersistentVolumes."""

    def __init__(self, objects: ClusterObjects, pod: Item, volumes: Sequence[Item]) -> None:
        self._objects, self.pod, self.spec = objects, pod, pod["spec"]
        self.owner, self.namespace, self.labels = get_owner(pod), get_namespace(pod), get_labels(pod)
        self.priority: int = self.spec.get("priority", 0)
        self.preempts: bool = self.spec.get("preemptionPolicy") != "Never"
        self._volumes = volumes
        requests = Counter({**sum_resources(self.spec), PODS: ONE})
        for volume in (one["spec"]["csi"] for one in self._volumes if "csi" in one["spec"]):
            requests[f"{ATTACHED}{volume['driver']}"] += ONE
        self.requests: Amounts = dict(requests)
        self.affinity, self.anti_affinity = self._read_terms("podAffinity"), self._read_terms("podAntiAffinity")

    @cached_property
    def nodes(self) -> frozenset[str]:
        """The nodes that accept the Pod now, whatever other Pods run."""
        return list_accepting_nodes(self._objects, self.spec, self._volumes)

    @cached_property
    def spreads(self) -> tuple[Spread, ...]:
        """An empty selector counts no Pod."""
        return tuple(
            Spread(
                one["topologyKey"],
                self._read_selector(one) or None,
                frozenset([self.namespace]),
                one["maxSkew"],
                one.get("minDomains") or 1,
                one.get("nodeAffinityPolicy") != "Ignore",
                one.get("nodeTaintsPolicy") == "Honor",
            )
            for one in self.spec.get("topologySpreadConstraints", [])
            if one["whenUnsatisfiable"] == "DoNotSchedule"
        )

    @cached_property
    def _ports(self) -> list[tuple[str, tuple[str, int]]]:
        """Each port of the node that the Pod takes, after its address."""
        return [
            (port.get("hostIP") or ANY_ADDRESS, (port.get("protocol", "TCP"), port["hostPort"]))
            for container in list_containers(self.pod)
            if container in self.spec["containers"] or container.get("restartPolicy") == "Always"
            for port in container.get("ports", [])
            if port.get("hostPort")
        ]

    @property
    def has_ports(self) -> bool:
        """Whether the Pod takes a port of its node."""
        return bool(self._ports)

    @cached_property
    def has_rules(self) -> bool:
        """Whether more than their requests can make other Pods matter to this one."""
        return bool(self.affinity or self.anti_affinity or self.spreads or self._ports)

    def shares_port(self, other: "Shape") -> bool:
        """Whether the two Pods would take the same port of a node."""
        return any(
            port == its_port and (address == its_address or ANY_ADDRESS in (address, its_address))
            for address, port in self._ports
            for its_address, its_port in other._ports
        )

    def attracts(self, other: "Shape") -> bool:
        """Whether the other Pod fulfils this Pod's affinity. One Pod has to match all terms."""
        return bool(self.affinity) and all(term.matches(other) for term in self.affinity)

    def list_separating_keys(self, other: "Shape") -> set[str]:
        """The labels of nodes in which the two Pods must differ, by the anti-affinity of either."""
        own = {term.key for term in self.anti_affinity if term.matches(other)}
        return own | {term.key for term in other.anti_affinity if term.matches(self)}

    def _read_terms(self, kind: str) -> tuple[Term, ...]:
        terms = self.spec.get("affinity", {}).get(kind, {}).get(REQUIRED) or []
        return tuple(Term(one["topologyKey"], self._read_selector(one), self._read_namespaces(one)) for one in terms)

    def _read_selector(self, term: Item) -> Item | None:
        if (selector := term.get("labelSelector")) is None:
            return None
        rules = [
            {"key": key, "operator": operator, "values": [self.labels[key]]}
            for field, operator in (("matchLabelKeys", "In"), ("mismatchLabelKeys", "NotIn"))
            for key in term.get(field, [])
            if key in self.labels
        ]
        return {**selector, "matchExpressions": [*selector.get("matchExpressions", []), *rules]} if rules else selector

    def _read_namespaces(self, term: Item) -> frozenset[str]:
        named = term.get("namespaces") or []
        if (selector := term.get("namespaceSelector")) is None:
            return frozenset(named or [self.namespace])
        labels = read_namespace_labels(self._objects)
        return frozenset([*named, *(name for name, own in labels.items() if selects(selector, own))])


@dataclass(frozen=True)
class Resident:
    """A Pod on a node. A new Pod has no `name`, and is younger than all others.

    An evicted Pod `is_leaving`. On a lost node it never ends, so affinity still counts it, but a spread does not.
    """

    shape: Shape
    node: str
    name: str = ""
    started_s: float = math.inf
    is_leaving: bool = False

    @classmethod
    def read(cls, shape: Shape, pod: Item) -> "Resident":
        """From the API's object."""
        started, metadata = pod["status"].get("startTime"), pod["metadata"]
        started_s = datetime.fromisoformat(started).timestamp() if started else math.inf
        return cls(shape, pod["spec"]["nodeName"], metadata["name"], started_s, "deletionTimestamp" in metadata)
