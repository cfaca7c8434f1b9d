"""Whether a record shows that the machines of a fault were away for as long as it lasted, or lost packets.

Other faults are scripts on the machine, or requests to Kubernetes, which report their own failure.
"""

import math
from collections.abc import Sequence

from chaos.evaluation.injected import InjectedFault
from chaos.record.history import ANSWERS, DROPPED, MACHINES, OF_MACHINE, History, StateChange
from health.part_state import NO_RESPONSE
from results.timers import Timers

POWER_FAULTS = ("power cut", "shutdown", "plug pulled", "hypervisor lost")
SILENCING_FAULTS = (*POWER_FAULTS, "hang", "network down")
LATE_S = 10.0  # Proxmox VE collects the states of its machines so often


def explain_missing_effect(history: History, fault: InjectedFault) -> str:
    """Why a fault tested nothing, or less than it says; empty if it had its effect."""
    if fault.name not in SILENCING_FAULTS or fault.inject_ended_s is None:
        return _explain_no_drops(history, fault)
    changes = sorted(history.select(StateChange), key=lambda change: change.at_s)
    sightings = {name: _list_sightings(name, fault, changes) for name in fault.targets}
    if not any(sightings.values()):  # the oldest records have none
        return ""
    if unseen := [name for name, seen in sightings.items() if not _was_seen_down(fault, seen)]:
        return f"{unseen[0]} was not seen to go down"
    up_s = {name: after_s for name, seen in sightings.items() if (after_s := _find_presence(fault, seen)) is not None}
    if fault.host and (len(up_s) < len(sightings) or len(sightings) == 1):
        # Proxmox HA may start some machines of a lost host on another one, but not before it has fenced the host.
        up_s = {name: after_s for name, after_s in up_s.items() if after_s < Timers.ha_fence_delay_s}
    return next((f"{name} was up {after_s:.0f} s after the fault began" for name, after_s in up_s.items()), "")


def _explain_no_drops(history: History, fault: InjectedFault) -> str:
    """Earlier records have no counts, and neither have faults that filter no packets."""
    counts = (one for one in history.select(StateChange) if one.subject == f"{DROPPED}{fault.label}")
    count = next((one.state for one in counts if one.at_s >= fault.inject_began_s), "")
    if count.startswith(NO_RESPONSE):
        return f"its dropped packets could not be counted ({count})"
    return "no packet was dropped" if count == "0" else ""


def has_answered(history: History, fault: InjectedFault, name: str) -> bool:
    """Whether a machine was seen to be up while a fault should have silenced it."""
    changes = sorted(history.select(StateChange), key=lambda change: change.at_s)
    return _find_presence(fault, _list_sightings(name, fault, changes)) is not None


def _list_sightings(name: str, fault: InjectedFault, changes: Sequence[StateChange]) -> list[tuple[float, bool]]:
    """When a machine was seen, and whether it was up: by connections to it, or else by the hypervisor's list."""
    if asked := [(one.at_s, one.state == ANSWERS) for one in changes if one.subject == f"{OF_MACHINE}{name}"]:
        return asked
    return [
        (one.at_s, name not in one.state.replace(",", " ").split())
        for one in changes
        if one.subject == MACHINES and fault.name in POWER_FAULTS and not one.state.startswith(NO_RESPONSE)
    ]


def _was_seen_down(fault: InjectedFault, sightings: Sequence[tuple[float, bool]]) -> bool:
    """The hypervisor's list may be late, but its entry must not be that of a later round."""
    until_s = math.inf if fault.heal_ended_s is None else fault.heal_ended_s + LATE_S
    return any(fault.inject_began_s <= at_s <= until_s and not is_up for at_s, is_up in sightings)


def _find_presence(fault: InjectedFault, sightings: Sequence[tuple[float, bool]]) -> float | None:
    """Seconds from a fault until the machine was first seen up during it. Guests may outlast their host's API."""
    since_s = (fault.inject_ended_s or math.inf) + (LATE_S if fault.host else 0.0)
    heal_s = math.inf if fault.heal_began_s is None else fault.heal_began_s
    return next((at_s - fault.inject_began_s for at_s, is_up in sightings if is_up and since_s <= at_s < heal_s), None)
