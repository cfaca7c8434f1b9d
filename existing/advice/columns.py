"""The faults of an overview: each node, and each zone or other group of nodes, with what the cluster has left."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from common.grouping import group_pairs
from existing.cluster.disruption import list_drain_blockers
from existing.cluster.machines import SiteUnclear
from existing.cluster.objects import ClusterObjects, get_labels, get_name
from existing.cluster.scheduling.nodes import ZONE
from existing.cluster.scheduling.rescheduler import create_rescheduler
from existing.cluster.scheduling.resources import ONE

GIB = 2**30


@dataclass(frozen=True)
class Column:
    """The loss of `nodes`. Cores and memory are left for more Pods, or None if no node reports them.

    So many new Pods may stay `pending`. The disruption budgets in `blockers` would block a drain of the node.
    """

    name: str
    nodes: tuple[str, ...]
    cores: float | None
    memory_gib: float | None
    pending: int
    blockers: Sequence[str] = ()

    @property
    def is_group(self) -> bool:
        """Whether it stands for a label's value instead of a node."""
        return self.nodes != (self.name,)


def list_columns(objects: ClusterObjects, nodes: Sequence[str], label: str | None) -> list[Column]:
    """Groups are by `label`; by the zone if that is None, and none if it is empty. Raises SiteUnclear."""
    columns, blockers = [], list_drain_blockers(objects, create_rescheduler(objects).list_destinations)
    for name, lost in (*((node, (node,)) for node in nodes), *_iterate_groups(objects, label)):
        outcome = create_rescheduler(objects).lose(lost)
        cores, memory = (outcome.room.get(resource) for resource in ("cpu", "memory"))
        room = (None if cores is None else cores / ONE, None if memory is None else memory / ONE / GIB)
        columns.append(Column(name, lost, *room, outcome.pending, blockers.get(name, ())))
    return columns


def _iterate_groups(objects: ClusterObjects, label: str | None) -> Iterator[tuple[str, tuple[str, ...]]]:
    """One zone that has all nodes is no fault to test."""
    key = ZONE if label is None else label
    groups = group_pairs((get_labels(node)[key], get_name(node)) for node in objects.nodes if key in get_labels(node))
    if label and not groups:
        raise SiteUnclear("--group-by", f"no node has the label {label} of --group-by")
    for value, nodes in sorted(groups.items()):
        if label or len(nodes) < len(objects.nodes):
            yield f"{key.rpartition('/')[2]} {value}", tuple(nodes)
