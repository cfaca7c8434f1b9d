"""The CPU time that a visit takes of each role, and what follows for other rates and other machines.

A machine's CPU use is its use without visitors, plus the rate times the time per visit (the utilisation law: Lazowska
and others, Quantitative System Performance, chapter 3). The objective is taken to hold on any machine up to the use
that the busiest one had at the capacity.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from statistics import linear_regression

from environments.roles import Role
from load.capacity.result import CapacitySearch, TrialRecord
from load.capacity.search import Phase
from load.results.machine_load import SATURATED, MachineLoad

BUSY = 0.7  # CPU use at the capacity, from which on waiting for a processor explains it
# A machine that is saturated at up to this many times the rate that was held is the limit, too. With few cores, the
# wait for them misses the objective well before they are full. Another limit would keep the work from reaching them.
NEAR_FACTOR = 1.5
SPREAD_MIN = 1.5  # highest rate by lowest, for trials to show the use without visitors
ACTIVE_SHARE = 0.25  # of the work of a role's busiest machine; one with less is a spare


@dataclass(frozen=True)
class MachineDemand:
    """A machine's CPU use without visitors, and what each visitor per second adds; both as shares of all cores."""

    name: str
    cores: float
    idle: float
    per_visit: float


@dataclass(frozen=True)
class RoleDemand:
    """The sampled machines of a role. Workers share the site's `replicas`; if that is 0, each active one has one."""

    role: str
    machines: tuple[MachineDemand, ...]
    replicas: int = 0

    @property
    def cpu_ms(self) -> float:
        """CPU time per visit, on all of its machines together."""
        return 1000 * sum(one.per_visit * one.cores for one in self.machines)

    @property
    def active(self) -> int:
        """How many of its machines share the work."""
        most = max(one.per_visit for one in self.machines)
        return sum(one.per_visit >= ACTIVE_SHARE * most for one in self.machines)

    @property
    def replicas_each(self) -> int:
        """How many replicas its busiest machine has."""
        return math.ceil((self.replicas or self.active) / len(self.machines))

    def compute_use(self, rate: float) -> float:
        """That of its busiest machine."""
        return max(one.idle + one.per_visit * rate for one in self.machines)

    def compute_rate(self, use: float) -> float:
        """The rate at which its busiest machine has this use; infinite if visits cost it nothing."""
        rates = [max(0.0, use - one.idle) / one.per_visit for one in self.machines if one.per_visit]
        return min(rates, default=math.inf)

    def grow(self) -> "RoleDemand":
        """With one more worker, or else with twice the cores: a second machine of other roles may only stand by."""
        if self.role == Role.WORKER:
            replicas = self.replicas or self.active
            return self._scale(replicas / (replicas + self.replicas_each))
        return self._scale(0.5, idle_factor=0.5)

    def lose_one(self) -> "RoleDemand":
        """Without its busiest machine. A data node's work goes to its partner alone.

        That of a worker is shared at first. Then Kubernetes starts its replicas on the others. Each replica gets the
        same share of the visits, so of three workers with three replicas, one then has two thirds.
        """
        factor = 2.0 if self.role == Role.NDB_DATA else self.active / max(1, self.active - 1)
        if self.role == Role.WORKER:
            each_after = math.ceil((self.replicas or self.active) / max(1, len(self.machines) - 1))
            factor = max(factor, each_after / self.replicas_each)
        return self._scale(factor)

    def _scale(self, factor: float, idle_factor: float = 1.0) -> "RoleDemand":
        machines = (
            replace(one, idle=one.idle * idle_factor, per_visit=one.per_visit * factor) for one in self.machines
        )
        return replace(self, machines=tuple(machines))


@dataclass(frozen=True)
class Demand:
    """The roles of a site with the capacity `rate`, the busiest first. `is_cpu_bound`: that one's CPU is the limit.

    Without `knows_idle_use`, all CPU use counts as that of visits. A machine that is busy with other work then seems to
    share the site's, so nothing is predicted.
    """

    rate: float
    roles: tuple[RoleDemand, ...]
    is_cpu_bound: bool
    knows_idle_use: bool

    @property
    def can_predict(self) -> bool:
        """Whether CPU time says anything about other machines."""
        return self.is_cpu_bound and self.knows_idle_use

    @property
    def use_max(self) -> float:
        """The CPU use of the busiest machine at `rate`."""
        return self.roles[0].compute_use(self.rate)

    def predict(self, changed: RoleDemand) -> tuple[float, str]:
        """The capacity if one role is changed so, and the role that limits it."""
        roles = [changed if one.role == changed.role else one for one in self.roles]
        return min((one.compute_rate(self.use_max), one.role) for one in roles)

    def predict_losses(self) -> dict[str, float]:
        """The capacity without one machine, for each role that has several; empty unless `can_predict`."""
        if not self.can_predict:
            return {}
        return {one.role: self.predict(one.lose_one())[0] for one in self.roles if len(one.machines) > 1}

    def count_machines(self, rate: float) -> dict[str, int]:
        """How many machines of today's size have the CPU time for a rate, by role; empty unless `can_predict`."""
        if not self.can_predict:
            return {}
        rates = {one: one.compute_rate(self.use_max) for one in self.roles}
        return {one.role: max(1, math.ceil(round(one.active * rate / most, 6))) for one, most in rates.items() if most}


def fit_demand(search: CapacitySearch) -> Demand | None:
    """From the trials that met the objective; None if no rate was held, or if no machine was sampled then."""
    if not (held := search.held) or not held.machines:
        return None
    passed = [one for one in search.trials if not one.misses and one.phase is not Phase.WARM_UP]
    by_role: dict[str, list[MachineDemand]] = {}
    idle_uses = [_fit_idle_use(load, passed) for load in held.machines]
    for load, idle_use in zip(held.machines, idle_uses, strict=True):  # the busiest first
        idle = min(load.cpu, idle_use or 0.0)
        demand = MachineDemand(load.machine, load.cores, idle, (load.cpu - idle) / held.rate)
        by_role.setdefault(load.role, []).append(demand)
    busiest = held.machines[0]
    is_saturated = _is_saturated(busiest.machine, search.machines) or find_saturating_trial(search) is not None
    has_limit = search.whole and search.capacity.first_miss is not None
    roles = tuple(RoleDemand(role, tuple(machines), search.replicas) for role, machines in by_role.items())
    return Demand(
        search.capacity.highest_passing_rate,
        roles,
        has_limit and (busiest.cpu >= BUSY or is_saturated),
        None not in idle_uses,
    )


def find_saturating_trial(search: CapacitySearch) -> TrialRecord | None:
    """The lowest miss near the capacity that saturated the machine which was the busiest at the capacity."""
    if not (held := search.held) or not held.machines:
        return None
    near = (one for one in search.trials if one.misses and held.rate < one.rate <= NEAR_FACTOR * held.rate)
    saturating = (one for one in near if _is_saturated(held.machines[0].machine, one.machines))
    return min(saturating, key=lambda one: one.rate, default=None)


def _is_saturated(machine: str, loads: Sequence[MachineLoad]) -> bool:
    return any(one.machine == machine and one.cpu >= SATURATED for one in loads)


def _fit_idle_use(machine: MachineLoad, trials: Sequence[TrialRecord]) -> float | None:
    """Where the line through its use meets the rate 0; None unless it was sampled at different rates."""
    points = [(trial.rate, one.cpu) for trial in trials for one in trial.machines if one.machine == machine.machine]
    rates, uses = zip(*points, strict=True)
    if max(rates) < SPREAD_MIN * min(rates):
        return None
    return max(0.0, linear_regression(rates, uses).intercept)
