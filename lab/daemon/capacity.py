"""Estimates whether this computer has the CPU time for the drills of an environment.

Computers are compared in reference cores: one of them takes REFERENCE_S for `_work`, as a virtual core of an
AMD EPYC with 2.45 GHz does while all of its cores are busy.
"""

import json
import os
import statistics
import time
import zlib
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass

from environments.model import Environment
from environments.roles import Role

REFERENCE_S = 0.010
ROUNDS = 75
# Reference cores that are in use during a drill; `python -m tests.benchmarks.cpu_shares` measures them.
CORES_OF_ROLE = {
    Role.CONTROL_PLANE: 0.18,
    Role.WORKER: 0.08,
    Role.NDB_MANAGEMENT: 0.03,
    Role.NDB_DATA: 0.06,
    Role.NDB_SQL: 0.04,
    Role.NFS: 0.04,
    Role.TUNNEL: 0.02,
}
CORES_OF_DRILL = 0.8  # haproof, the lab's emulations, and WordPress: the same with any number of machines
BUSY_MAX = 0.85  # the rest is for machines that boot, and for the requests that waited during an outage


@dataclass(frozen=True)
class Processors:
    """The cores that this process may use; `speed` is that of one, in reference cores."""

    count: int
    speed: float


def measure_processors() -> Processors:
    """Measure for about a second, on all cores at once: two virtual cores may be threads of one.

    It counts CPU time, so other programs change the result little.
    """
    count = len(os.sched_getaffinity(0))
    with ProcessPoolExecutor(count) as pool:
        return Processors(count, REFERENCE_S / statistics.median(pool.map(_time_work_s, [ROUNDS] * count)))


def _time_work_s(rounds: int) -> float:
    took_s = []
    for _ in range(rounds):
        began_s = time.thread_time()
        _work()
        took_s.append(time.thread_time() - began_s)
    return statistics.median(took_s)


def _work() -> None:
    """Allocate, parse and compress, as servers do."""
    rows = [{"name": f"pod-{number * 7919 % 10_007}", "ports": [number, 80]} for number in range(300)]
    for _ in range(10):
        text = json.dumps(rows)
        rows = json.loads(text)
        zlib.compress(text.encode())


def estimate_cores(environment: Environment) -> float:
    """The reference cores that are in use during the environment's drills."""
    return CORES_OF_DRILL + sum(CORES_OF_ROLE[machine.role] for machine in environment.machines)


def explain_shortage(environment: Environment, processors: Processors) -> str:
    """Why the processors are too slow for the environment's drills; empty if they are not."""
    needed = estimate_cores(environment) / BUSY_MAX / processors.speed
    if needed <= processors.count:
        return ""
    return (
        f"This computer is probably too slow for the drills of {environment.name}. With its "
        f"{len(environment.machines)} machines, they need about {needed:.2f} cores of this speed "
        f"({100 * processors.speed:.0f} % of the reference), and it has {processors.count}. "
        "Drills may be inconclusive: use more cores, or an environment with fewer machines."
    )
