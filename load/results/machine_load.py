"""CPU use of the machines during a trial, and which of them were saturated."""

from collections.abc import Sequence
from dataclasses import dataclass

SATURATED = 0.85  # share of all processors above which further work has to wait


@dataclass(frozen=True)
class MachineLoad:
    """Mean share of a machine's processors in use, and its busy threads (mean and maximum).

    `serves` is what these threads serve, such as PHP or SQL; empty if none were counted. Results of earlier
    versions lack `cores`.
    """

    machine: str
    role: str
    cpu: float
    serves: str = ""
    at_work: float = 0.0
    at_work_max: float = 0.0
    cores: float = 0


def describe_bottleneck(loads: Sequence[MachineLoad]) -> str:
    """Which machines were saturated, as one sentence."""
    if not loads:
        return "no machine could be sampled"
    total = sum(load.cpu for load in loads)
    if saturated := [f"{load.machine} ({load.role}): {load.cpu:.0%}" for load in loads if load.cpu >= SATURATED]:
        summary = f"saturated: {', '.join(saturated)}"
    else:
        # In the lab, all machines share the processors of one computer, and can saturate them together.
        shared = f"; all machines together use {total:.0%} of one machine's processors" if total >= SATURATED else ""
        if shared and all(load.cores for load in loads):
            shared = f"; all machines together use {sum(load.cpu * load.cores for load in loads):.1f} cores"
        first = max(loads, key=lambda load: load.cpu)
        summary = f"no machine was saturated: the busiest is {first.machine} with {first.cpu:.0%}{shared}"
    serving: dict[str, float] = {}
    for load in loads:
        if load.serves:
            serving[load.serves] = serving.get(load.serves, 0.0) + load.at_work
    threads = ", ".join(f"{name} {count:.1f}" for name, count in sorted(serving.items(), key=lambda pair: -pair[1]))
    return f"{summary}; busy threads: {threads}" if threads else summary
