"""Records whether machines that a fault should silence still answer: a hypervisor may have stopped another VM."""

import time
from collections.abc import Sequence
from functools import partial

from chaos.record.history import ANSWERS, OF_MACHINE, SILENT, StateChange
from clients.reachability import is_responding
from common import background
from environments.model import Machine
from environments.site import SSH_PORT, SiteMachine
from environments.target import Target


def ask_machines(environment: Target, machines: Sequence[Machine]) -> list[StateChange]:
    """Connect to each machine, unless another one has the same address and port."""

    def locate(machine: Machine) -> tuple[str, int]:
        return str(environment.address(machine)), machine.port if isinstance(machine, SiteMachine) else SSH_PORT

    def ask(machine: Machine) -> StateChange:
        asked_s, subject = time.monotonic(), f"{OF_MACHINE}{machine.name}"
        if is_responding(*locate(machine)):  # by now, the fault may have been undone
            return StateChange(subject=subject, state=ANSWERS, at_s=time.monotonic())
        return StateChange(subject=subject, state=SILENT, at_s=asked_s)

    places = [locate(machine) for machine in environment.machines]
    answers = [background.start(partial(ask, machine)) for machine in machines if places.count(locate(machine)) == 1]
    return [answer.result() for answer in answers]
