"""Tries the orders in which new Pods may reach the scheduler, with each node that the scheduler may choose.

Scores are left out: they depend on the scheduler's profile, which the API does not show.
"""

import math
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass, replace

from existing.cluster.scheduling.placement import Placement, is_related
from existing.cluster.scheduling.preemption import Preemption, Preemptor
from existing.cluster.scheduling.resources import Amounts
from existing.cluster.scheduling.shapes import Resident, Shape

Eviction = tuple[Resident, Shape | None]  # a Pod of a lost node, and its replacement
Renew = Callable[[Shape], Shape | None]


class TooMuchWork(Exception):
    """The search has used up its budget."""


@dataclass(frozen=True)
class Step:
    """A moment after the fault: Pods that await their eviction, new Pods without a node, and the victims so far.

    A Pod in `thwarted` has preempted on that node in vain. The `circling` Pods do so again and again, and never run.
    """

    placement: Placement
    waiting: frozenset[Eviction]
    pending: tuple[Shape, ...]
    victims: tuple[Resident, ...] = ()
    thwarted: frozenset[tuple[Shape, str]] = frozenset()
    circling: tuple[Shape, ...] = ()

    @property
    def key(self) -> Hashable:
        """Equal for steps that different orders have reached."""
        changes, victims = frozenset(self.placement.changes.items()), frozenset(self.victims)
        return changes, self.waiting, tuple(sorted(map(id, self.pending))), victims, self.thwarted, self.circling

    def evict(self, evictions: Collection[Eviction]) -> "Step":
        """The step after these evictions."""
        old = [one for one, _ in evictions]
        placement = self.placement.change([replace(one, is_leaving=True) for one in old], old)
        pending = (*self.pending, *(shape for _, shape in evictions if shape))
        return replace(self, placement=placement, waiting=self.waiting.difference(evictions), pending=pending)

    def place(self, shape: Shape, node: str, victims: Sequence[Resident] = (), renewed: Sequence[Shape] = ()) -> "Step":
        """The step after one pending Pod has got a node. The `renewed` Pods replace its victims."""
        at, placement = self.pending.index(shape), self.placement.change([Resident(shape, node)], victims)
        pending = (*self.pending[:at], *self.pending[at + 1 :], *renewed)
        return replace(self, placement=placement, pending=pending, victims=(*self.victims, *victims))

    def thwart(self, shape: Shape, node: str) -> "Step":
        """The step after a pending Pod has lost the place for which it has preempted."""
        if (shape, node) not in self.thwarted:
            return replace(self, thwarted=self.thwarted | {(shape, node)})
        at = self.pending.index(shape)
        return replace(self, pending=(*self.pending[:at], *self.pending[at + 1 :]), circling=(*self.circling, shape))


@dataclass(frozen=True)
class Ending:
    """A step after which nothing more has to happen. The `stuck` Pods fit nowhere."""

    step: Step
    stuck: tuple[Shape, ...]


class Orders:
    """`renew` returns the replacement of a victim. An `optional` Pod may also never be scheduled.

    Its methods raise TooMuchWork when they have examined about `work` nodes in all.
    """

    def __init__(self, preemptor: Preemptor, renew: Renew, optional: Collection[Shape], work: int) -> None:
        self._preemptor, self._renew, self._optional, self.work = preemptor, renew, optional, work

    def try_all(self, start: Step) -> Iterator[Ending]:
        """Each ending once."""
        shapes = Counter([*start.pending, *(shape for _, shape in start.waiting if shape)])
        nodes = {shape: sum(1 for _ in start.placement.iterate_nodes(shape)) for shape in shapes}
        if math.prod(math.comb(nodes[shape] + count, count) for shape, count in shapes.items()) > self.work:
            raise TooMuchWork
        steps, seen = [start], {start.key}
        while steps:
            step = steps.pop()
            moves = {shape: list(self._iterate_moves(step, shape)) for shape in dict.fromkeys(step.pending)}
            if not step.waiting and all(shape in self._optional for shape, own in moves.items() if own):
                yield Ending(step, (*step.circling, *(shape for shape in step.pending if not moves[shape])))
            for after in (
                *(step.evict([one]) for one in step.waiting),
                *(one for own in moves.values() for one in own),
            ):
                if (key := after.key) not in seen:
                    seen.add(key)
                    steps.append(after)

    def starve(self, start: Step, target: Shape) -> Ending:
        """One order in which the other Pods come first, and take the nodes that the target could have had."""
        step = start.evict(start.waiting)
        while node := next(step.placement.iterate_nodes(target), ""):
            others = [one for one in dict.fromkeys(step.pending) if one.owner != target.owner and node in one.nodes]
            self._spend(step, len(others))
            room = {one: _measure_room(step.placement.free[node], one, target) for one in others}
            closing = (
                one for one in others if room[one] < 1 or target.shares_port(one) or target.list_separating_keys(one)
            )
            # The smallest Pod that closes the node to the target, or else the largest.
            choices = (*sorted(closing, key=room.__getitem__, reverse=True), *sorted(others, key=room.__getitem__))
            if not (chosen := next((one for one in choices if not step.placement.find_obstacle(one, node)), None)):
                break
            step = step.place(chosen, node)
        while True:
            shapes = sorted(dict.fromkeys(step.pending), key=lambda one: one.owner == target.owner)
            if not (after := next((move for one in shapes for move in self._iterate_moves(step, one)), None)):
                return Ending(step, step.pending)
            step = after

    def _iterate_moves(self, step: Step, shape: Shape) -> Iterator[Step]:
        """The room of victims is free only when they have ended. Until then, a Pod may preempt others instead."""
        self._spend(step, len(shape.nodes))
        busy, has_place = {one.node for one in step.victims}, False
        for node in step.placement.iterate_nodes(shape):
            has_place |= node not in busy
            yield step.place(shape, node)
        if has_place or not shape.preempts or shape.priority <= step.placement.layout.priority_min:
            return
        self._spend(step, sum(len(step.placement.layout.on[node]) for node in shape.nodes))
        for one in self._preemptor.list_choices(step.placement, shape, busy):
            renewed = [new for victim in one.victims if (new := self._renew(victim.shape))]
            yield step.place(shape, one.node, one.victims, renewed)
            # The room is reserved only against Pods of the same or a lower priority.
            emptied = step.placement.change(removed=one.victims)
            for other in dict.fromkeys(step.pending):
                if (
                    other.priority > shape.priority
                    and one.node in other.nodes
                    and not emptied.find_obstacle(other, one.node)
                ):
                    yield step.place(other, one.node, one.victims, renewed)
            before = replace(step, pending=(*step.pending, *renewed))
            yield from self._iterate_thwarting(before, shape, one)

    def _iterate_thwarting(self, step: Step, shape: Shape, preemption: Preemption) -> Iterator[Step]:
        """Only the one node is reserved. A Pod on another node, such as a victim's new one, can close its zone."""
        emptied = step.placement.change(removed=preemption.victims)
        for other in (one for one in dict.fromkeys(step.pending) if one is not shape and is_related(shape, one)):
            self._spend(step, len(other.nodes))
            for node in (one for one in emptied.iterate_nodes(other) if one != preemption.node):
                after = step.place(other, node, preemption.victims)
                if after.placement.find_obstacle(shape, preemption.node):
                    yield after.thwart(shape, preemption.node)

    def _spend(self, step: Step, nodes: int) -> None:
        self.work -= (1 + nodes) * (1 + len(step.placement.changes) // 20)
        if self.work < 0:
            raise TooMuchWork


def _measure_room(free: Amounts, first: Shape, target: Shape) -> float:
    """How many Pods like the target a node would hold beside the first Pod, by the resources that the node reports."""
    amounts = ((name, amount) for name, amount in target.requests.items() if free.get(name, 0) > 0)
    return min(((free[name] - first.requests.get(name, 0)) / amount for name, amount in amounts), default=math.inf)
