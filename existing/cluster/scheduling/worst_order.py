"""Finds the worst that the order of new Pods can do to each workload."""

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass

from existing.cluster.scheduling.bounds import Bounds
from existing.cluster.scheduling.fates import Fate
from existing.cluster.scheduling.orders import Ending, Orders, Renew, Step, TooMuchWork
from existing.cluster.scheduling.placement import Placement
from existing.cluster.scheduling.preemption import Preemptor
from existing.cluster.scheduling.shapes import Shape
from existing.rules import Rule

WORK = 1_000_000  # nodes that the searches for the loss of each single node examine together


@dataclass
class WorstOrder:
    """The `unscheduled` Pods had no node before the fault. Up to `pending` other Pods were found to get none."""

    preemptor: Preemptor
    renew: Renew
    optional: Collection[Shape]
    unscheduled: Collection[Shape]
    pending: int = 0

    def find(self, start: Step, bounds: Bounds) -> dict[str, Fate]:
        """Tries all orders of the Pods that matter. If those are too many, it tries some, and keeps the bounds."""
        relevant, work = bounds.list_relevant(), WORK // len(start.placement.layout.labels)
        waiting = frozenset((one, shape if shape in relevant else None) for one, shape in start.waiting)
        start = Step(start.placement, waiting, tuple(shape for shape in start.pending if shape in relevant))
        doubtful = [shape for shape in bounds.doubtful if shape not in self.unscheduled]
        orders, endings = Orders(self.preemptor, self.renew, self.optional, work), list[Ending]()
        evicted = start.evict(start.waiting)
        try:
            endings += orders.try_all(start)
            is_complete = self.preemptor.is_complete
        except TooMuchWork:
            orders.work, is_complete = work, False
            with suppress(TooMuchWork):
                for shape in doubtful:
                    if shape in evicted.pending and not any(shape in one.stuck for one in endings):
                        endings.append(orders.starve(start, shape))
        found = self._tally(endings)
        if not is_complete:
            self._add_bounds(found, bounds, doubtful, evicted.placement)
        return found

    def _tally(self, endings: Sequence[Ending]) -> dict[str, Fate]:
        """The worst of these endings for each workload."""
        fates: dict[str, Fate] = defaultdict(Fate)
        counts: list[tuple[Counter[str], Counter[str]]] = []
        for ending in endings:
            stuck = [shape for shape in ending.stuck if shape not in self.unscheduled]
            gone = [one.shape for one in ending.step.victims if not self.renew(one.shape)]
            missing = Counter(shape.owner for shape in (*stuck, *gone))
            preempted = Counter(one.shape.owner for one in ending.step.victims if one.name)
            counts.append((missing, preempted))
            self.pending = max(self.pending, len(stuck))
            for shape in (one for one in (*stuck, *gone) if missing[one.owner] > fates[one.owner].missing):
                fate = fates[shape.owner]
                fate.missing = fate.missing_max = missing[shape.owner]
                fate.reason, fate.rule = (
                    _explain_stuck(ending.step.placement, shape)
                    if shape in stuck
                    else ("no new Pod is created", Rule.PREEMPTION)
                )
                if preempted[shape.owner]:
                    fate.reason, fate.rule = (
                        f"a Pod of higher priority takes its place, and {fate.reason}",
                        Rule.PREEMPTION,
                    )
            for owner, count in preempted.items():
                fates[owner].preempted = fates[owner].preempted_max = max(fates[owner].preempted, count)
        for owner, fate in fates.items():
            is_spared = (
                one[0][owner] < fate.missing if fate.missing else one[1][owner] < fate.preempted for one in counts
            )
            fate.depends_on_order = any(is_spared)
        return fates

    def _add_bounds(
        self, fates: dict[str, Fate], bounds: Bounds, doubtful: Sequence[Shape], placement: Placement
    ) -> None:
        """What an order that was not tried may add."""
        stuck = Counter(one.shape.owner for one in bounds.victims if not self.renew(one.shape))
        for shape in doubtful:
            stuck[shape.owner] += bounds.count_stuck_max(shape)
            if fates[shape.owner].missing and any(placement.iterate_nodes(shape)):
                fates[shape.owner].depends_on_order = True
        for owner, count in stuck.items():
            fates[owner].missing_max = max(fates[owner].missing, count)
        for owner, count in Counter(one.shape.owner for one in bounds.victims).items():
            fates[owner].preempted_max = count
            fates[owner].depends_on_order |= bool(fates[owner].preempted)


def _explain_stuck(placement: Placement, shape: Shape) -> tuple[str, Rule]:
    obstacles = dict.fromkeys(placement.find_obstacle(shape, node) for node in sorted(shape.nodes - placement.lost))
    if not obstacles:
        return "no other node accepts its Pod", Rule.BOUND
    return f"its new Pod fits on no node: {', or '.join(obstacles)}", Rule.NO_ROOM
