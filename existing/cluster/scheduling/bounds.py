"""Proves that Pods find a node in any order, without trying the orders. Most clusters need nothing else."""

from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import accumulate

from existing.cluster.scheduling.orders import Renew
from existing.cluster.scheduling.placement import Placement, is_related
from existing.cluster.scheduling.preemption import Preemptor
from existing.cluster.scheduling.resources import is_limited
from existing.cluster.scheduling.shapes import Resident, Shape

NODE = ""  # in place of a label: each node is a domain


class Bounds:
    """For the new Pods of `movers`, on a placement after all evictions.

    The `doubtful` Pods may find no free place, and may then preempt any of `victims`. `movers` gets their replacements.
    """

    def __init__(self, placement: Placement, movers: Iterable[Shape], preemptor: Preemptor, renew: Renew) -> None:
        self._placement, self._preemptor = placement, preemptor
        self.movers, self.victims = Counter(movers), set[Resident]()
        while True:
            rivals = Rivals(placement, self.movers, self.victims)
            self.doubtful = [shape for shape in self.movers if not rivals.leave_place(shape)]
            if not (more := {one for shape in self.doubtful for one in self._iterate_victims(shape)} - self.victims):
                break
            self.victims |= more
            self.movers.update(new for one in more if (new := renew(one.shape)))

    def list_relevant(self) -> set[Shape]:
        """The doubtful Pods, and all that can change their places or their victims."""
        total = _sum_requests(self.movers)
        nodes = {node for shape in self.movers for node in shape.nodes} - self._placement.lost
        scarce = {name for node in nodes for name in _list_scarce(self._placement, node, total)}
        relevant = [*self.doubtful, *{one.shape for one in self.victims}]
        others = {*self.movers} - {*relevant}
        for shape in relevant:  # the list grows
            wanted, places = scarce & shape.requests.keys(), shape.nodes - self._placement.lost
            found = {one for one in others if wanted & one.requests.keys() and not places.isdisjoint(one.nodes)}
            found |= {one for one in others if _interact(shape, one)}
            relevant += found
            others -= found
        return {*relevant}

    def count_stuck_max(self, shape: Shape) -> int:
        """How many Pods of a doubtful shape may stay Pending at most."""
        placement, movers, victims = self._placement, self.movers, self.victims
        lower = [one for one in placement.layout.residents if one.shape.priority < shape.priority]
        if shape.preempts and lower and not any(is_related(shape, one.shape) for one in lower):
            placement = placement.change(removed=[one for one in lower if one.node not in placement.lost])
            movers = Counter(
                {one: n for one, n in movers.items() if one.priority >= shape.priority or _interact(shape, one)}
            )
            if Rivals(placement, movers, victims).leave_place(shape):
                return 0
        has_one = Rivals(placement, {**movers, shape: 1}, victims).leave_place(shape)
        return self.movers[shape] - has_one

    def _iterate_victims(self, shape: Shape) -> Iterator[Resident]:
        """A Pod is spared if its node has room for all Pods that may be more important."""
        layout = self._placement.layout
        if not shape.preempts or shape.priority <= layout.priority_min:
            return
        for node in shape.nodes - self._placement.lost:
            for priority in {one.shape.priority for one in layout.on[node] if one.shape.priority < shape.priority}:
                coming = {one: count for one, count in self.movers.items() if node in one.nodes}
                demand = _sum_requests({one: n for one, n in coming.items() if self._may_precede(one, priority + 1)})
                for one in (one for one in layout.on[node] if not self._may_precede(one.shape, priority)):
                    demand.subtract(one.shape.requests)
                scarce = shape.requests.keys() & _list_scarce(self._placement, node, demand)
                for one in (one for one in layout.on[node] if one.shape.priority == priority):
                    if scarce or _interact(shape, one.shape):
                        yield one

    def _may_precede(self, shape: Shape, priority: int) -> bool:
        return shape.priority >= priority or bool(self._preemptor.list_budgets(shape))


class Rivals:
    """New Pods that compete for the nodes of a placement, from which any of `victims` may vanish."""

    def __init__(self, placement: Placement, movers: Mapping[Shape, int], victims: Collection[Resident]) -> None:
        self._placement, self._movers, self._victims = placement, movers, victims
        self._total = _sum_requests(movers)
        self._ruled = [shape for shape in movers if shape.has_rules]

    def leave_place(self, shape: Shape) -> bool:
        """Whether one node is left for the last Pod of this shape, wherever the others go."""
        placement = self._placement
        is_anchored = not shape.affinity or placement.get_rules(shape).attracting
        if not is_anchored or (
            (shape.affinity or shape.spreads) and any(is_related(shape, one.shape) for one in self._victims)
        ):
            return False
        closing = Counter[str]()  # by a label of nodes: how many of its domains the other Pods can close
        for other in self._movers if shape.has_rules else self._ruled:
            keys = shape.list_separating_keys(other) | {one.key for one in shape.spreads if one.matches(other)}
            if shape.shares_port(other):
                keys.add(NODE)
            closing.update(dict.fromkeys(keys, self._movers[other] - (other is shape)))
        if shape.spreads:  # a Pod that awaits its eviction still counts
            waiting = [one for one in placement.changes if one.is_leaving]
            closing.update(spread.key for spread in shape.spreads for one in waiting if spread.matches(one.shape))
        nodes = []
        for node in placement.iterate_nodes(shape):
            if not +closing and shape.requests.keys().isdisjoint(_list_scarce(placement, node, self._total)):
                return True
            nodes.append(node)
        others = Counter({one: n for one, n in self._movers.items() if not one.nodes.isdisjoint(nodes)})
        others[shape] -= 1
        return any(self._is_too_costly(costs, closing) for costs in self._list_costs(shape, nodes, others))

    def _list_costs(self, shape: Shape, nodes: Collection[str], others: Counter[Shape]) -> Iterator[dict[str, float]]:
        """The least share of the other Pods that fills each node: by their number, and by their requests."""
        total, everyone = _sum_requests(others), list(others.elements())
        slack = {
            node: {
                name: self._placement.free[node][name] - shape.requests[name]
                for name in shape.requests.keys() & _list_scarce(self._placement, node, total + Counter(shape.requests))
            }
            for node in nodes
        }
        scarce = {name for own in slack.values() for name in own}
        largest = {
            name: [*accumulate(sorted((one.requests.get(name, 0) for one in everyone), reverse=True))]
            for name in scarce
        }
        yield {
            node: min(
                ((bisect_right(largest[name], left) + 1) / len(everyone) for name, left in own.items()), default=2
            )
            for node, own in slack.items()
        }
        for scale in (total, {name: sum(own.get(name, total[name]) + 1 for own in slack.values()) for name in scarce}):
            weight = sum(
                max((one.requests.get(name, 0) / scale[name] for name in scarce), default=0) for one in everyone
            )
            yield {
                node: min(((left + 1) / scale[name] / weight for name, left in own.items()), default=2)
                for node, own in slack.items()
            }

    def _is_too_costly(self, costs: Mapping[str, float], closing: Mapping[str, int]) -> bool:
        """Whether more than all other Pods are needed to fill the nodes, even if rules close the costliest domains."""
        left = sum(costs.values())
        for key, count in closing.items():
            domains: dict[object, float] = {}
            for node, cost in costs.items():
                domain = node if key == NODE else self._placement.layout.get_domain(node, key)
                domains[domain] = domains.get(domain, 0) + cost
            left -= sum(sorted(domains.values(), reverse=True)[:count])
        return left > 1 + 1e-12


def _interact(shape: Shape, other: Shape) -> bool:
    return is_related(shape, other) or is_related(other, shape) or shape.shares_port(other)


def _sum_requests(shapes: Mapping[Shape, int]) -> Counter[str]:
    total = Counter[str]()
    for shape, count in shapes.items():
        total.update({name: count * amount for name, amount in shape.requests.items()})
    return total


def _list_scarce(placement: Placement, node: str, demand: Mapping[str, int]) -> list[str]:
    """The resources of which the node has less left than the demand."""
    free, offered = placement.free[node], placement.layout.offers[node]
    return [name for name, amount in demand.items() if amount > free.get(name, 0) and is_limited(name, offered)]
