"""Marks of faults on the target itself, by which any computer can undo the faults of a run that has ended.

A mark is a line in the description of one of the target's VMs, which its run renews. That of a drain is an annotation
of the node (`chaos.faults.drain`).
"""

import logging
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from pydantic import BaseModel, ValidationError

from chaos.faults import drain
from chaos.faults.journal import HealFailed, Journal, PendingHeal, undo_faults
from chaos.faults.owner import Owner
from common.background import repeating
from common.text import escape_line
from existing.cluster.session import AnySession, SiteSession
from provisioning.clients.proxmox import OFFLINE, HypervisorError, ProxmoxClient, Vm, select_own_vms
from provisioning.target.lock import DENIED, EXPIRY_S, READERS, RENEWAL_S, RETRY_S, edit_description
from provisioning.target.state import EnvironmentLocked

LOG = logging.getLogger(__name__)
PREFIX, RIGHT = "haproof fault ", "VM.Config.Options"
REQUEST_TIMEOUT_S = 10.0
NO_MARK = "No mark of the fault can be left on the target, so only this computer can undo it"


class Line(BaseModel):
    """A mark as it stands in a description; its times are by the hypervisor's clock."""

    owner: Owner
    since_s: int
    faults: tuple[PendingHeal, ...]


@dataclass(frozen=True)
class Mark:
    """A mark that was found, in the description of the VM `vmid`; that is 0 for the mark of a drain."""

    line: Line
    has_ended: bool
    vmid: int = 0


def explain_missing_mark(session: AnySession, faults: Sequence[PendingHeal]) -> str:
    """Why these faults would get no mark; empty if they would, or if there is nothing to undo."""
    if not (others := [one for one in faults if one.fault != drain.DRAIN.name]):
        return ""
    if not all(one.vmid for one in others):
        return f"{NO_MARK}: the machine is no VM that haproof may change."
    try:
        hypervisor = session.hypervisor
        if any(RIGHT in hypervisor.permissions(f"/vms/{vmid}") for vmid in _list_carriers(session, others)):
            return ""
    except HypervisorError as error:
        return f"{NO_MARK}: {error}"
    return f"{NO_MARK}: the token needs {RIGHT} on a VM with the tag {session.environment.tag}, whose host stays on."


@contextmanager
def leave_mark(session: AnySession, faults: Sequence[PendingHeal], say: Callable[[str], None]) -> Iterator[None]:
    """Mark faults that are about to be injected, or `say` why that has failed.

    At the end the mark is removed. If the journal still has one of the faults, it expires instead.
    """
    try:
        session = replace(session, limit_s=REQUEST_TIMEOUT_S)
        mark = _write_first(session, [one for one in faults if one.vmid and one.fault != drain.DRAIN.name])
    except HypervisorError as error:
        mark = None
        say(f"{NO_MARK}: {error}")
    if mark is None:
        yield
        return
    try:
        with repeating(lambda _: _renew(session, mark), RENEWAL_S, "mark"):
            yield
    finally:
        try:
            is_left = not {*mark.line.faults}.isdisjoint(Journal(session.state.journal_file).list_pending())
            _write(session.hypervisor, mark, 0 if is_left else None)
        except (HypervisorError, OSError, ValueError) as error:
            say(f"the mark of the fault stays in the description of VM {mark.vmid} until the next heal: {error}")


def read_marks(session: AnySession, vms: Mapping[int, Vm] | None = None) -> list[Mark]:
    """Those of VMs; `vms` saves a request for their list. Raises HypervisorError."""
    if not session.environment.hypervisor:
        return []
    hypervisor, vmids = session.hypervisor, _list_carriers(session, vms=vms)
    with ThreadPoolExecutor(READERS) as pool:
        descriptions = [str(config.get("description", "")) for config in pool.map(hypervisor.config, vmids)]
    lines = [
        (vmid, line)
        for vmid, description in zip(vmids, descriptions, strict=True)
        for line in filter(None, map(_parse, description.splitlines()))
    ]
    now_s = _read_clock_s(hypervisor) if lines else 0
    return [Mark(line, line.owner.has_ended(now_s), vmid) for vmid, line in lines]


def read_drains(session: AnySession) -> list[Mark]:
    """The marks of an existing site's nodes; raises ClusterUnreadable."""
    owners = drain.read_owners(session.reader) if isinstance(session, SiteSession) else {}
    vmids = {machine.name: machine.vmid for machine in session.environment.machines}
    return [
        Mark(Line(owner=owner, since_s=0, faults=(fault,)), owner.has_ended(time.time()))
        for node, owner in owners.items()
        for fault in [PendingHeal(drain.DRAIN.name, vmids.get(node, 0), name=node)]
    ]


def heal_marked(session: AnySession, marks: Sequence[Mark]) -> Iterator[str]:
    """Undo the faults of those `marks` whose runs have ended, and remove these marks; yields a line for each fault.

    Raises HealFailed and HypervisorError.
    """
    failed = list[str]()
    for mark in (one for one in marks if one.has_ended):
        stopped = [one for one in mark.line.faults if mark.vmid and _is_stopped_again(session, one, mark.line.since_s)]
        yield from (f"left alone: {one.label} was started after the drill, and stopped again" for one in stopped)
        where = f"the description of VM {mark.vmid}" if mark.vmid else f"the annotation {drain.MARK}"
        healed, errors = undo_faults(session, [one for one in mark.line.faults if one not in stopped], where)
        yield from (f"healed: {line}" for line in dict.fromkeys(healed.values()))
        failed += errors
        if mark.vmid and not errors:
            _write(session.hypervisor, mark, None)
    if failed:
        raise HealFailed("\n".join(failed))


def require_ended(marks: Sequence[Mark]) -> None:
    """Raise EnvironmentLocked if the run of a mark may still be at work."""
    if mark := next((one for one in marks if not one.has_ended), None):
        raise EnvironmentLocked(
            f"a drill is at work ({escape_line(str(mark.line.owner))}), so its faults stay. If it was killed, its mark "
            "expires within minutes; then run this again"
        )


def _list_carriers(
    session: AnySession, faults: Sequence[PendingHeal] = (), vms: Mapping[int, Vm] | None = None
) -> list[int]:
    """The VMs whose descriptions can be read during these faults; last those that are busy with them."""
    hosts, hit = {one.host for one in faults if one.host}, {one.vmid for one in faults}
    own = select_own_vms(session.environment, session.hypervisor.vms() if vms is None else {**vms}).values()
    usable = [vm for vm in own if not (vm.template or vm.container_on_node or vm.status == OFFLINE or vm.host in hosts)]
    return [vm.vmid for vm in sorted(usable, key=lambda vm: (vm.vmid in hit or bool(vm.lock), vm.vmid))]


def _write_first(session: AnySession, faults: Sequence[PendingHeal]) -> Mark | None:
    if not faults:
        return None
    hypervisor, error = session.hypervisor, HypervisorError("no VM of the target stays on a running host")
    now_s = _read_clock_s(hypervisor)
    line = Line(owner=Owner.of_this_process(now_s + EXPIRY_S), since_s=now_s, faults=tuple(faults))
    for vmid in _list_carriers(session, faults):
        try:
            _write(hypervisor, mark := Mark(line, False, vmid), line.owner.expires_s)
            return mark
        except HypervisorError as refusal:
            if DENIED not in str(refusal):
                raise
            error = refusal
    raise error


def _renew(session: AnySession, mark: Mark) -> float:
    try:
        _write(session.hypervisor, mark, _read_clock_s(session.hypervisor) + EXPIRY_S)
    except HypervisorError as error:
        LOG.info("the mark of the fault is not renewed: %s", error)
        return RETRY_S
    return RENEWAL_S


def _write(hypervisor: ProxmoxClient, mark: Mark, expires_s: int | None) -> None:
    """Write a mark with this expiry, in place of its former line; None only removes that."""

    def with_expiry(line: Line, seconds: int) -> Line:
        return line.model_copy(update={"owner": line.owner.model_copy(update={"expires_s": seconds})})

    def edit(texts: Sequence[str]) -> list[str]:
        own = with_expiry(mark.line, 0)
        others = [text for text in texts if not (line := _parse(text)) or with_expiry(line, 0) != own]
        return others if expires_s is None else [*others, PREFIX + with_expiry(own, expires_s).model_dump_json()]

    edit_description(hypervisor, mark.vmid, edit)


def _parse(text: str) -> Line | None:
    with suppress(ValidationError):  # people may edit a description
        return Line.model_validate_json(text.removeprefix(PREFIX)) if text.startswith(PREFIX) else None
    return None


def _read_clock_s(hypervisor: ProxmoxClient) -> int:
    try:
        return hypervisor.time_s()
    except HypervisorError as error:
        if DENIED not in str(error):
            raise
        return int(time.time())  # the token of an existing site may lack Sys.Audit


def _is_stopped_again(session: AnySession, fault: PendingHeal, since_s: int) -> bool:
    """Whether a machine is off although it was started after the mark: then the drill did not stop it."""
    hypervisor, vmids = session.hypervisor, {machine.vmid for machine in session.environment.machines}
    if fault.host or fault.vmid not in vmids or hypervisor.power(fault.vmid) != "stopped":
        return False
    return hypervisor.read_last_start_s(fault.vmid) > since_s
