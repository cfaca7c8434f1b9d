"""Whether a record shows that the machines of a fault were away for as long as it lasted.

Other faults are scripts on the machine, or requests to Kubernetes, which report their own failure.
"""

import math
from collections.abc import Sequence

from chaos.evaluation.injected import InjectedFault
from chaos.record.history import ANSWERS, MACHINES, NO_RESPONSE, OF_MACHINE, History, StateChange

POWER_FAULTS = ("power cut", "shutdown", "plug pulled", "hypervisor lost")
SILENCING_FAULTS = (*POWER_FAULTS, "hang", "network down")


def explain_missing_effect(history: History, fault: InjectedFault) -> str:
    """Why a fault tested nothing, or less than it says; empty if it had its effect."""
    if fault.name not in SILENCING_FAULTS or fault.inject_ended_s is None:
        return ""
    changes = sorted(history.select(StateChange), key=lambda change: change.at_s)
    reasons = [_explain_presence(name, fault, _list_sightings(name, fault, changes)) for name in fault.targets]
    # Proxmox HA may start some machines of a lost host on another one.
    return "" if fault.host and not all(reasons) else next(filter(None, reasons), "")


def _list_sightings(name: str, fault: InjectedFault, changes: Sequence[StateChange]) -> list[tuple[float, bool]]:
    """When a machine was seen, and whether it was up: by connections to it, or else by the hypervisor's list."""
    if asked := [(one.at_s, one.state == ANSWERS) for one in changes if one.subject == f"{OF_MACHINE}{name}"]:
        return asked
    return [
        (one.at_s, name not in one.state.replace(",", " ").split())
        for one in changes
        if one.subject == MACHINES and fault.name in POWER_FAULTS and not one.state.startswith(NO_RESPONSE)
    ]


def _explain_presence(name: str, fault: InjectedFault, sightings: Sequence[tuple[float, bool]]) -> str:
    if not sightings:  # the oldest records have none
        return ""
    heal_s = math.inf if fault.heal_began_s is None else fault.heal_began_s
    down_s = min((at_s for at_s, is_up in sightings if at_s >= fault.inject_began_s and not is_up), default=None)
    if down_s is None:
        return f"{name} was not seen to go down"
    up_s = [at_s for at_s, is_up in sightings if is_up and (fault.inject_ended_s or 0) <= at_s < heal_s]
    if not up_s or (fault.host and len(fault.targets) == 1):
        return ""
    return f"{name} was up {up_s[0] - fault.inject_began_s:.0f} s after the fault began"
