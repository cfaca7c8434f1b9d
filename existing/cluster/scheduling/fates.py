"""What becomes of each workload's Pods when nodes are lost."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from typing import Protocol

from existing.rules import Rule


@dataclass
class Fate:
    """In the worst order that was found, `missing` Pods of a workload do not run again, for `reason`.

    No order leaves out more than `missing_max`. The scheduler deletes up to `preempted` Pods on nodes that are not
    lost, and certainly no more than `preempted_max`. A new Pod may wait for `wait_s` before the API accepts it.
    Because of `doubts`, a new Pod may come later or never.
    """

    missing: int = 0
    missing_max: int = 0
    preempted: int = 0
    preempted_max: int = 0
    reason: str = ""
    rule: Rule = Rule.NO_ROOM
    depends_on_order: bool = False
    wait_s: float = 0.0
    doubts: list[str] = field(default_factory=list)

    def miss(self, count: int, reason: str, rule: Rule) -> None:
        """Add Pods that do not run again. The first reason stays."""
        self.missing, self.missing_max = self.missing + count, self.missing_max + count
        if count and not self.reason:
            self.reason, self.rule = reason, rule


@dataclass(frozen=True)
class Outcome:
    """`fates` is by workload, and has those with a Pod that is lost or may be preempted.

    `room` is what the nodes without a taint have left after the new Pods, in thousandths; it may be negative. So many
    new Pods may stay `pending`. The first new Pod is created `toleration_s` after the nodes are NotReady.
    """

    fates: Mapping[str, Fate]
    room: Mapping[str, int]
    pending: int
    toleration_s: float

    @cached_property
    def bystanders(self) -> list[str]:
        """The workloads that may lose a Pod on a node that is not lost."""
        return [owner for owner, fate in self.fates.items() if fate.preempted_max]


class Scheduler(Protocol):
    """Knows all Pods of a cluster."""

    def lose(self, nodes: Collection[str]) -> Outcome:
        """For the loss of these machines, beside the nodes that are down now."""
