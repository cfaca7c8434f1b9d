"""Random schedules of overlapping faults, repeatable by their seed; a failing one can be reduced."""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace

from chaos.budgets import DATABASE_RECOVERY_S, SQL_NODE_JOIN_S, BudgetContext
from chaos.drills import Drill, FaultStep
from chaos.faults.kinds import KINDS
from chaos.faults.selection import NoSuchTarget, select_machines
from health.roles import RoleSnapshot
from results.services import DATA, VISITORS
from results.timers import Budget, machine_restart, node_start_times

HOLD_MIN_S, HOLD_MAX_S = 5.0, 30.0
TRIES = 100  # random faults that are tried until the schedule is full
# Faults and their targets. None takes down a whole service at once, as several faults may overlap.
FAULTS: Sequence[tuple[str, str]] = (
    ("power cut", "master"),
    ("power cut", "worker"),
    ("power cut", "SQL node"),
    ("power cut", "data node"),
    ("power cut", "management node"),
    ("power cut", "connector"),
    ("power cut", "file server"),
    ("hang", "data node"),
    ("hang", "worker"),
    ("network down", "worker"),
    ("partition", "data node"),
    ("kubelet stopped", "worker"),
    ("containerd stopped", "worker"),
    ("ndbmtd killed", "data node"),
    ("connector killed", "connector"),
    ("packet loss", "worker"),
    ("replica deleted", "worker with a replica"),
)


def create_schedule(roles: RoleSnapshot, seed: int, steps: int, duration_s: float, down_max: int) -> Drill:
    """A schedule of `steps` faults within `duration_s` seconds; the same for the same arguments.

    Never two faults of one machine at the same time, and never more than `down_max` machines down. It has fewer faults
    if no more fit in.
    """
    rng, planned = random.Random(seed), list[FaultStep]()
    for _ in range(TRIES):
        if len(planned) == steps:
            break
        fault, selector = rng.choice(FAULTS)
        hold_s = round(rng.uniform(HOLD_MIN_S, min(HOLD_MAX_S, duration_s)), 1)
        after_s = round(rng.uniform(0, max(0.0, duration_s - hold_s)), 1)
        try:
            (machine,) = select_machines(selector, roles, rng.randrange(10**6))
        except NoSuchTarget:
            continue
        step = FaultStep(fault, machine.name, hold_s, after_s, peers=selector if fault == "partition" else "")
        if _fits(step, planned, roles, down_max):
            planned.append(step)
    return create_drill(planned, seed)


def create_drill(steps: Sequence[FaultStep], seed: int) -> Drill:
    """The drill of a schedule. After all faults, the target may take as long as for a cold start."""
    ordered = tuple(sorted(steps, key=lambda step: (step.after_s, step.selector)))
    description = "; ".join(f"{s.fault} of {s.selector} at {s.after_s:g} s for {s.hold_s:g} s" for s in ordered)
    return Drill(f"schedule-{seed}", description, ordered, _budgets)


def reduce_schedule(steps: Sequence[FaultStep], fails: Callable[[Sequence[FaultStep]], bool]) -> tuple[FaultStep, ...]:
    """The smallest schedule that still `fails`: first without faults that are not needed, then with shorter ones.

    No fault of the result can be left out, and none can last half as long (or less than `HOLD_MIN_S`).
    """
    smallest = tuple(steps)
    for step in steps:
        without = tuple(other for other in smallest if other is not step)
        if without and fails(without):
            smallest = without
    for at, step in enumerate(smallest):
        shorter_s = max(HOLD_MIN_S, round(step.hold_s / 2, 1))
        while shorter_s < smallest[at].hold_s:
            with_shorter = (*smallest[:at], replace(step, hold_s=shorter_s), *smallest[at + 1 :])
            if not fails(with_shorter):
                break
            smallest, shorter_s = with_shorter, max(HOLD_MIN_S, round(shorter_s / 2, 1))
    return smallest


def _fits(step: FaultStep, others: Sequence[FaultStep], roles: RoleSnapshot, down_max: int) -> bool:
    overlapping = [other for other in others if _overlap(step, other)]
    down = sum(KINDS[one.fault].takes_down for one in (step, *overlapping))
    machines = _affected_machines(step, roles)
    return down <= down_max and not any(machines & _affected_machines(other, roles) for other in overlapping)


def _affected_machines(step: FaultStep, roles: RoleSnapshot) -> set[str]:
    """The target, and the machines that it is cut off from: something must be undone on each."""
    peers = select_machines(step.peers, roles, 0, -1) if step.peers else ()
    return {step.selector, *(machine.name for machine in peers)}


def _overlap(one: FaultStep, other: FaultStep) -> bool:
    # After a fault is undone, the machine gets some time to recover before the next one.
    rest_s = HOLD_MIN_S
    return one.after_s < other.after_s + other.hold_s + rest_s and other.after_s < one.after_s + one.hold_s + rest_s


def _budgets(context: BudgetContext) -> dict[str, Budget]:
    budget = machine_restart(
        context.timers,
        context.hold_s,
        database_recovery=DATABASE_RECOVERY_S,
        joining=SQL_NODE_JOIN_S,
        **node_start_times(context.timers),
    )
    return dict.fromkeys((*VISITORS, *DATA), budget)
