"""Estimates whether this computer has the CPU time for the drills of an environment.

Computers are compared in the reference cores of `common.core_speed`.
"""

import os
import statistics
import sys
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from common.core_speed import measure_core_speed
from common.text import fill
from environments.model import Environment
from environments.roles import Role

ROUNDS = 75
# A virtual core has this part of its best speed while another machine uses the other thread of the physical one. That
# comes and goes for minutes, so a short measurement may miss it, and the kernel does not count it as stolen time.
SHARED_CORE = 0.5
# The same calculation has this part of its speed in the records of drills, where many programs take turns on a core.
SPEED_IN_DRILLS = 0.72
# Reference cores that are in use during a drill: in its record, the mean of `cores_used` times that of `speed_percent`.
CORES_OF_ROLE = {
    Role.CONTROL_PLANE: 0.12,
    Role.WORKER: 0.09,
    Role.NDB_MANAGEMENT: 0.01,
    Role.NDB_DATA: 0.03,
    Role.NDB_SQL: 0.05,
    Role.NFS: 0.02,
    Role.TUNNEL: 0.01,
}
CORES_OF_DRILL = 0.08  # haproof and the lab's emulations
CORES_OF_PAGE_CACHE = 0.15  # the caches, and the probes that read from them
CORES_OF_HOST = 0.09  # of several: its emulation, and the drills that take all its machines down
CORES_OF_TEST_SHOP = 0.3  # 0.2 in its records, and a margin: a shop does not recover once it has filled the cores
BUSY_MAX = 0.85  # the rest is for machines that boot, and for the requests that waited during an outage


@dataclass(frozen=True)
class Processors:
    """The cores that this process may use; `speed` is that of one, in reference cores.

    `shared_speed` is what other virtual machines can reduce it to; None on real hardware.
    """

    count: int
    speed: float
    shared_speed: float | None = None


def measure_processors() -> Processors:
    """Measure for about a second, on all cores at once: two virtual cores may be threads of one."""
    count = len(os.sched_getaffinity(0))
    with ProcessPoolExecutor(count) as pool:
        speeds = [speed for of_core in pool.map(_measure_speeds, [ROUNDS] * count) for speed in of_core]
    is_virtual = "hypervisor" in Path("/proc/cpuinfo").read_text().split()
    return Processors(count, statistics.median(speeds), SHARED_CORE * max(speeds) if is_virtual else None)


def _measure_speeds(rounds: int) -> list[float]:
    return [measure_core_speed() for _ in range(rounds)]


def estimate_cores(environment: Environment) -> float:
    """The reference cores that are in use during the environment's drills."""
    machines = sum(CORES_OF_ROLE[machine.role] for machine in environment.machines)
    cache = CORES_OF_PAGE_CACHE if environment.page_cache else 0.0
    shop = CORES_OF_TEST_SHOP if environment.wordpress.test_shop else 0.0
    return CORES_OF_DRILL + machines + cache + shop + CORES_OF_HOST * len(environment.hypervisor.hosts)


def warn_of_shortage(environment: Environment, processors: Processors) -> None:
    """Say on standard error if the processors are too slow for the environment's drills."""
    if shortage := explain_shortage(environment, processors):
        sys.stderr.write(fill(f"Warning: {shortage}") + "\n")


def explain_shortage(environment: Environment, processors: Processors) -> str:
    """Why the processors are too slow for the environment's drills; empty if they are not."""
    reference_cores = estimate_cores(environment) / BUSY_MAX
    for speed, share, when, which in (
        (processors.speed, SPEED_IN_DRILLS, "", "this"),
        (processors.shared_speed, 1.0, " while other virtual machines share its cores", "that"),
    ):
        if speed and (needed := reference_cores / (share * speed)) > processors.count:
            return (
                f"This computer is probably too slow for the drills of {environment.name}{when}. With its "
                f"{len(environment.machines)} machines, they need about {needed:.2f} cores of {which} speed "
                f"({100 * speed:.0f} % of the reference), and it has {processors.count}. "
                "Drills may be inconclusive: use more cores, or an environment with fewer machines."
            )
    return ""
