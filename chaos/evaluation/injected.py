"""The faults in a drill's record, and which of them overlap."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from chaos.record.history import FaultEvent, History, Phase
from results.names import DRAIN

MAINTENANCE_DRILLS = ("update", "upgrade")  # their faults are the steps of a build, on the machines that need them
PREPARATION = "preparation"  # what such a build does before a step: it installs packages, or makes a backup
WITHOUT_OUTAGE = (PREPARATION, DRAIN)  # every machine serves during these steps


@dataclass(frozen=True)
class InjectedFault:
    """A fault and the machines that it hit: when its injection started and finished, and the same for undoing it."""

    name: str
    targets: tuple[str, ...]
    inject_began_s: float
    inject_ended_s: float | None = None
    heal_began_s: float | None = None
    heal_ended_s: float | None = None
    may_lose_data: bool = False
    host: str = ""

    @property
    def label(self) -> str:
        """Its name, and what it hit."""
        return label_fault(self.name, self.targets)


def label_fault(name: str, targets: Iterable[str]) -> str:
    """The name of a fault, and what it hit."""
    return f"{name} of {', '.join(targets)}"


def list_injected_faults(events: Iterable[FaultEvent]) -> tuple[InjectedFault, ...]:
    """All faults whose injection started, with what was done afterwards."""
    faults: list[InjectedFault] = []
    for event in events:
        if event.step == "inject":
            faults.append(
                InjectedFault(event.name, event.targets, event.at_s, may_lose_data=event.may_lose_data, host=event.host)
            )
            continue
        for at, fault in enumerate(faults):
            if (fault.name, fault.targets, fault.heal_ended_s) == (event.name, event.targets, None):
                faults[at] = _update(fault, event)
    return tuple(faults)


def add_preparations(history: History, faults: Sequence[InjectedFault]) -> tuple[InjectedFault, ...]:
    """`faults`, and in an update or an upgrade the time before each machine's first step, as a step of its own."""
    steps = list(faults)
    for phase in history.select(Phase) if history.header.drill in MAINTENANCE_DRILLS else ():
        step = next((fault for fault in faults if fault.inject_began_s >= phase.at_s), None)
        if phase.name == "fault" and step and (until_s := step.inject_began_s) > phase.at_s:
            steps.append(InjectedFault(PREPARATION, step.targets, phase.at_s, until_s, until_s, until_s))
    return tuple(sorted(steps, key=lambda step: step.inject_began_s))


def _update(fault: InjectedFault, event: FaultEvent) -> InjectedFault:
    match event.step:
        case "injected":
            return replace(fault, inject_ended_s=event.at_s)
        case "heal":  # of several attempts, the first counts
            return fault if fault.heal_began_s is not None else replace(fault, heal_began_s=event.at_s)
        case _:
            return replace(fault, heal_ended_s=event.at_s)


def group_rounds(faults: Sequence[InjectedFault]) -> list[tuple[tuple[InjectedFault, ...], float]]:
    """Groups of faults that overlap, each with the time when the next group starts."""
    groups: list[list[InjectedFault]] = []
    for fault in sorted(faults, key=lambda fault: fault.inject_began_s):
        if groups and any(
            other.heal_began_s is None or other.heal_began_s > fault.inject_began_s for other in groups[-1]
        ):
            groups[-1].append(fault)
        else:
            groups.append([fault])
    starts_s = [group[0].inject_began_s for group in groups]
    return [(tuple(group), next_s) for group, next_s in zip(groups, [*starts_s[1:], float("inf")], strict=False)]


def get_recovery_s(history: History, faults: Sequence[InjectedFault]) -> float | None:
    """Seconds from undoing the last fault of a round to a healthy target; the longest of all rounds."""
    if history.phase("verification") is None:
        return None
    # This phase starts as soon as the target is healthy.
    healthy_s = [phase.at_s for phase in history.select(Phase) if phase.name == "afterwards"]
    healed_s = [fault.heal_ended_s for fault in faults if fault.heal_ended_s is not None]
    recoveries_s = [at_s - max(earlier) for at_s in healthy_s if (earlier := [h for h in healed_s if h <= at_s])]
    return max(recoveries_s, default=None)
