"""The Pods that kube-scheduler may delete to make room for a Pod of higher priority."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, islice, permutations, product
from typing import TypeVar

from clients.kubeconfig import Item
from existing.cluster.disruption import protects
from existing.cluster.scheduling.placement import Placement
from existing.cluster.scheduling.shapes import Resident, Shape

ORDERS_MAX = 120  # of Pods that are equally important
PRIORITY_SHIFT = 2**31  # the scheduler adds this to each priority of a sum, so that more victims always weigh more
T = TypeVar("T")


@dataclass(frozen=True)
class Preemption:
    """The `victims` make room on `node`; `violations` of them have a disruption budget that is used up."""

    node: str
    victims: tuple[Resident, ...]
    violations: int

    @property
    def cost(self) -> tuple[float, ...]:
        """The scheduler chooses the lowest."""
        priorities = [one.shape.priority for one in self.victims]
        oldest_s = min(one.started_s for one in self.victims if one.shape.priority == max(priorities))
        weight = sum(priority + PRIORITY_SHIFT for priority in priorities)
        return self.violations, max(priorities), weight, len(priorities), -oldest_s


class Preemptor:
    """Lists the possible preemptions under these disruption budgets. It is `is_complete` while it has left none out."""

    def __init__(self, budgets: Sequence[Item]) -> None:
        self._budgets, self.is_complete = budgets, True
        self._protecting: dict[Shape, list[int]] = {}

    def list_budgets(self, shape: Shape) -> list[int]:
        """The numbers of the budgets that protect a Pod. The scheduler ignores a budget with an empty selector."""
        if shape not in self._protecting:
            numbered = enumerate(self._budgets)
            self._protecting[shape] = [
                at for at, one in numbered if one["spec"].get("selector") and protects(one, shape.pod)
            ]
        return self._protecting[shape]

    def list_choices(self, placement: Placement, shape: Shape, busy: Collection[str]) -> list[Preemption]:
        """All that the scheduler may choose. Earlier victims may still be ending on the `busy` nodes."""
        nodes = [node for node in placement.layout.labels if node in shape.nodes and node not in placement.lost]
        lower = {
            node: [one for one in placement.list_on(node) if one.shape.priority < shape.priority] for node in nodes
        }
        emptied = {node: placement.change(removed=pods) for node, pods in lower.items() if pods}
        emptied = {node: one for node, one in emptied.items() if not one.find_obstacle(shape, node)}
        choices: dict[tuple[str, frozenset[Resident], int], Preemption] = {}
        for allowed in self._list_allowances(placement, [one for node in emptied for one in lower[node]]):
            options = {
                node: list(self._select(one, shape, node, lower[node], allowed)) for node, one in emptied.items()
            }
            limits = [max(one.cost for one in own) for node, own in options.items() if own and node not in busy]
            for one in (one for own in options.values() for one in own if not limits or one.cost <= min(limits)):
                choices[one.node, frozenset(one.victims), len(one.victims)] = one
        return list(choices.values())

    def _list_allowances(self, placement: Placement, candidates: Sequence[Resident]) -> Iterator[dict[int, int]]:
        """The disruptions that each budget allows. A budget that has lost Pods allows fewer until they are back."""
        numbers = sorted({number for one in candidates for number in self.list_budgets(one.shape)})
        gone = [one for node in placement.lost for one in placement.layout.on[node]] if numbers else []
        gone += [one for one, count in placement.changes.items() if count < 0 and one.node not in placement.lost]
        ranges = []
        for number in numbers:
            most = self._budgets[number].get("status", {}).get("disruptionsAllowed", 0)
            ranges.append(range(max(0, most - sum(number in self.list_budgets(one.shape) for one in gone)), most + 1))
        return (dict(zip(numbers, values, strict=True)) for values in self._limit(product(*ranges)))

    def _select(
        self, emptied: Placement, shape: Shape, node: str, lower: Sequence[Resident], allowed: dict[int, int]
    ) -> Iterator[Preemption]:
        """The scheduler gives the Pods their place back while the new Pod still fits, the most important ones first."""
        left, ranks = dict(allowed), {}
        for at, one in sorted(enumerate(lower), key=lambda item: (-item[1].shape.priority, item[1].started_s)):
            numbers = self.list_budgets(one.shape)
            left.update({number: left[number] - 1 for number in numbers})
            ranks[at] = (all(left[number] >= 0 for number in numbers), -one.shape.priority, one.started_s)
        outcomes: list[tuple[Placement, tuple[int, ...]]] = [(emptied, ())]
        for _, equal in groupby(sorted(ranks, key=ranks.__getitem__), ranks.__getitem__):
            group = {at: lower[at] for at in equal}
            more = (
                (after, (*victims, *refused))
                for placement, victims in outcomes
                for refused, after in self._reprieve(placement, shape, node, group).items()
            )
            outcomes = self._limit(more)
        for _, victims in outcomes:
            if victims:
                yield Preemption(node, tuple(lower[at] for at in victims), sum(not ranks[at][0] for at in victims))

    def _reprieve(
        self, placement: Placement, shape: Shape, node: str, group: dict[int, Resident]
    ) -> dict[tuple[int, ...], Placement]:
        """For Pods of equal importance, in any order: those that cannot stay, and the placement with the others."""
        if not (with_all := placement.change(group.values())).find_obstacle(shape, node):
            return {(): with_all}
        outcomes = {}
        for order in self._limit(permutations(group)):
            after, refused = placement, []
            for at in order:
                if (with_one := after.change([group[at]])).find_obstacle(shape, node):
                    refused.append(at)
                else:
                    after = with_one
            outcomes[tuple(sorted(refused))] = after
        return outcomes

    def _limit(self, items: Iterator[T]) -> list[T]:
        first = list(islice(items, ORDERS_MAX + 1))
        self.is_complete &= len(first) <= ORDERS_MAX
        return first[:ORDERS_MAX]
