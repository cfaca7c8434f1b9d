"""What drills do to a whole host: switch its power, wait for a person to do so, or move machines off it."""

import os
import socket
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf

from clients.proxmox import locate_machines
from clients.reachability import is_responding
from clients.redfish import OFF, ON, ControllerBusy, ControllerSilent, RedfishClient, RedfishError
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Machine
from environments.target import Target, get_hosts
from provisioning.actions.hosts import MOVE_TIMEOUT_S
from provisioning.any_session import AnySession

PERSON_TIMEOUT_S = 900  # to walk to a host, and for its boot
SWITCH_TIMEOUT_S = 60
RESTORE_TIMEOUT_S = 300  # for several refusals, or for the boot of a host that was switched on already
ASK_S, RETRY_S, REPEAT_S = 2.0, 5.0, 30.0  # after a read of the state, a refused `On`, and one that may yet take effect
SETTLE_S = 20.0  # a controller carries out a cut, and reports it, within this time
SILENT_S = 3.0  # a host that does not respond for so long has lost its power


def explain_refusal(session: AnySession, host: str) -> str:
    """Why no drill may hit `host`; empty if one may. Raises HypervisorError."""
    environment, hypervisor = session.environment, session.hypervisor
    if not get_hosts(environment):
        return f"the target has one hypervisor, {hypervisor.description.node}: no machine can move to another"
    if host not in get_hosts(environment):
        return f"{host} has machines of the target, and is not in hypervisor.hosts"
    if offline := sorted(get_hosts(environment).keys() - {*hypervisor.nodes()}):
        return f"{' and '.join(offline)} must be online first"
    if host not in environment.chaos.shared_hosts and (use := _describe_other_use(session, host)):
        return f'{use}; to permit that, add "{host}" to chaos.shared_hosts'
    return ""


def _describe_other_use(session: AnySession, host: str) -> str:
    environment, hypervisor = session.environment, session.hypervisor
    guests = [vm for vm in hypervisor.vms().values() if vm.host == host and not vm.template]
    if socket.gethostname().partition(".")[0] in (host, *(vm.name for vm in guests)):
        return f"haproof itself runs on {host}"
    if "VM.Audit" not in hypervisor.permissions("/vms"):
        return f"the token cannot see whether {host} has guests of others (VM.Audit on /vms)"
    others = [f"{vm.name} ({vm.vmid})" for vm in guests if environment.tag not in vm.tags]
    return f"{host} has guests of others: {', '.join(others)}" if others else ""


def connect_bmc(environment: Target, host: str) -> RedfishClient | None:
    """The host's management controller; None if a person switches its power."""
    declared = get_hosts(environment).get(host)
    return RedfishClient(declared.bmc) if declared and declared.bmc else None


def explain_missing_switch(environment: Target, host: str) -> str:
    """Why the power of `host` cannot be cut; empty if it can."""
    if bmc := connect_bmc(environment, host):
        try:
            return f"the bmc of {host} reports that it is off, although it is online" if bmc.power() == OFF else ""
        except RedfishError as error:
            return str(error)
    if not environment.chaos.manual_power:
        return f"{host} has no bmc; declare one, or set chaos.manual_power and pull its plug yourself"
    return explain_missing_person()


def explain_missing_person() -> str:
    """Why no person would read the instruction to pull a plug; empty if this process has a terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY))
    except OSError:
        return "chaos.manual_power needs a person at a terminal"
    return ""


def instruct_person(name: str, *, healing: bool) -> str:
    """What a person must do to the power of a host or machine."""
    return f"Plug {name} in again now, and switch it on." if healing else f"Pull the plug of {name} now."


def is_up(environment: Target, host: str) -> bool:
    """Whether anything responds at the address of the host's API."""
    url = get_hosts(environment)[host].api_url
    return is_responding((url.host or "").strip("[]"), url.port or 443)


def await_silence(environment: Target, host: str, timeout_s: float) -> float:
    """Wait until the host no longer responds; returns when it last did. Raises ActionFailed."""
    return await_last_response(host, lambda: is_up(environment, host), timeout_s)


def await_last_response(name: str, responds: Callable[[], bool], timeout_s: float) -> float:
    """Wait until a host or machine is silent for SILENT_S; returns when it last responded. Raises ActionFailed."""
    seen_s = time.monotonic()

    def silent() -> bool:
        nonlocal seen_s
        asked_s = time.monotonic()
        if responds():
            seen_s = asked_s
        return asked_s - seen_s >= SILENT_S

    try:
        poll(f"{name} without power", silent, timeout_s=timeout_s, interval_s=0.1)
    except DeadlineExceeded as error:
        raise ActionFailed(f"{name} still responds after {timeout_s:g} s, so its power was not cut") from error
    return seen_s


def cut_power(environment: Target, host: str, bmc: RedfishClient) -> None:
    """Returns when the host is silent and its controller reports that it is off; raises ActionFailed."""

    def is_accepted() -> bool:
        try:
            bmc.switch_off()
        except ControllerBusy:
            if not bmc.power().endswith(OFF):  # else only the response was lost
                raise
        return True

    _await_controller(f"power cut of {host}", is_accepted, SWITCH_TIMEOUT_S)
    await_silence(environment, host, SWITCH_TIMEOUT_S)
    _await_controller(f"state {OFF} of {host}", lambda: bmc.power() == OFF, SWITCH_TIMEOUT_S)


def restore_power(environment: Target, host: str) -> None:
    """Switch the host on, or wait until a person has done so and it responds; raises ActionFailed."""
    responds = partial(is_up, environment, host)
    if bmc := connect_bmc(environment, host):
        _await_controller(f"power of {host}", PowerRestorer(bmc, responds).advance, RESTORE_TIMEOUT_S)
    else:
        _await_controller(f"power of {host}", responds, PERSON_TIMEOUT_S)


@dataclass
class PowerRestorer:
    """Switches a host on through a controller that acts late, reports late, and refuses now and then.

    A drill may have died just after it asked for the cut. So `On` counts only after `Off`, or if it lasts for SETTLE_S
    and the host responds.
    """

    bmc: RedfishClient
    responds: Callable[[], bool]
    read_clock: Callable[[], float] = time.monotonic
    _was_off: bool = False
    _on_since_s: float = inf
    _next_switch_s: float = -inf

    def advance(self) -> bool:
        """True if the host runs; else does what is due, and raises NotYet or RedfishError."""
        state, now_s = self.bmc.power(), self.read_clock()
        self._was_off |= state == OFF
        self._on_since_s = min(self._on_since_s, now_s) if state == ON else inf
        if state == ON and (self._was_off or (now_s - self._on_since_s >= SETTLE_S and self.responds())):
            return True
        if state == OFF and now_s >= self._next_switch_s:
            self._next_switch_s = now_s + REPEAT_S
            try:
                self.bmc.switch_on()
            except ControllerBusy as error:
                self._next_switch_s = self.read_clock() + (REPEAT_S if isinstance(error, ControllerSilent) else RETRY_S)
                raise
        raise NotYet(f"{ON}, but the host does not respond" if state == ON else state)


def _await_controller(what: str, is_done: Callable[[], bool], timeout_s: float) -> None:
    def ask() -> bool:
        try:
            return is_done()
        except ControllerBusy as error:
            raise NotYet(str(error)) from error

    try:
        poll(what, ask, timeout_s=timeout_s, interval_s=ASK_S)
    except DeadlineExceeded as error:
        raise ActionFailed(str(error)) from error


def empty(session: AnySession, host: str, machines: Sequence[Machine]) -> None:
    """Migrate `machines` one at a time, each to the other host with the fewest of its role; raises HypervisorError."""
    environment, hypervisor = session.require_built().environment, session.hypervisor
    placement = locate_machines(environment, hypervisor.vms())
    others = [other for other in environment.hypervisor.host_names if other != host]
    for machine in machines:
        peers = Counter(its_host for other, its_host in placement.items() if other.role is machine.role)
        guests = Counter(placement.values())
        placement[machine] = min((peers[other], guests[other], other) for other in others)[-1]
        hypervisor.migrate(machine.vmid, placement[machine], MOVE_TIMEOUT_S)
