"""Reads the pressure in a record: when a computer was short of something, and which machine used its CPU time."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from statistics import fmean

from chaos.record.history import Pressure
from results.tolerances import CPU_BUSY_MIN_PERCENT, CPU_TAKEN_MIN_PERCENT, CPU_WAIT_MIN_PERCENT, STALL_MIN_PERCENT

STEAL, CPU_WAIT = "steal_percent", "cpu_wait_percent"
# For each field of Pressure: its name in results, and the value from which it is a shortage.
SHORTAGES = {
    STEAL: ("CPU steal", CPU_TAKEN_MIN_PERCENT),
    CPU_WAIT: ("CPU wait", CPU_WAIT_MIN_PERCENT),
    "io_wait_percent": ("disk wait", STALL_MIN_PERCENT),
    "memory_wait_percent": ("memory wait", STALL_MIN_PERCENT),
}


def is_target_local(samples: Sequence[Pressure]) -> bool:
    """Whether a machine of the target runs on the kernel of the computer that measures."""
    return any(sample.machine and sample.is_local for sample in samples)


def group_by_machine(samples: Sequence[Pressure], began_s: float, ended_s: float) -> dict[str, list[Pressure]]:
    """The samples of this time; those of this computer have the empty name."""
    groups = defaultdict(list)
    for sample in samples:
        if began_s < sample.at_s and sample.began_s < ended_s:
            groups[sample.machine].append(sample)
    return dict(groups)


def average(samples: Sequence[Pressure], field: str) -> float:
    """The mean of a field over time; 0 if no sample has it."""
    known = [one for one in samples if getattr(one, field) is not None]
    return fmean([getattr(one, field) for one in known], [one.at_s - one.began_s for one in known]) if known else 0.0


def is_short(samples: Sequence[Pressure], field: str) -> bool:
    """Whether the mean of a field of SHORTAGES is a shortage."""
    return average(samples, field) >= SHORTAGES[field][1]


def group_shortages(samples: Sequence[Pressure], field: str) -> Iterator[list[Pressure]]:
    """The samples of each shortage of a field of SHORTAGES, from those of one computer."""
    shortage: list[Pressure] = []
    for sample in sorted(samples, key=lambda sample: sample.at_s):
        goes_on = shortage and field == CPU_WAIT and (sample.busy_percent or 0) >= CPU_BUSY_MIN_PERCENT
        if goes_on or is_short([sample], field):
            shortage.append(sample)
        elif shortage:
            yield shortage
            shortage = []
    if shortage:
        yield shortage


def describe_pressure(samples: Sequence[Pressure], field: str) -> str:
    """The mean of a field of SHORTAGES in the samples of one computer."""
    return f"{SHORTAGES[field][0]} {average(samples, field):.0f} % on {samples[0].machine or 'this computer'}"


def describe_cpu_use(samples: Sequence[Pressure], began_s: float, ended_s: float) -> str:
    """The speed of this computer, and the machine on it that used most CPU time, as a suffix; empty without either."""
    groups = group_by_machine([one for one in samples if one.is_local], began_s, ended_s)
    speed = average(groups.pop("", []), "speed_percent")
    cores, name = max(((average(group, "cores_used"), name) for name, group in groups.items()), default=(0.0, ""))
    facts = [f"cores at {speed:.0f} % of the reference speed"] if speed else []
    facts += [f"busiest: {name}, {cores:.2f} cores"] if cores else []
    return f" ({'; '.join(facts)})" if facts else ""
