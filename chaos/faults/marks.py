"""Marks of faults on the target itself, by which any computer can undo the faults of a run that has ended.

A mark is a line in the description of one of the target's VMs, which its run renews. That of a drain is an annotation
of the node (`chaos.faults.drain`).
"""

import logging
import time
from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from pydantic import BaseModel, ValidationError

from chaos.faults import drain
from chaos.faults.journal import HealFailed, Journal, takes_down, undo_faults
from chaos.faults.kinds import PendingHeal
from chaos.faults.owner import Owner
from clients.local_state import EnvironmentLocked
from clients.proxmox import OFFLINE, ProxmoxClient, Vm, select_tagged_vms
from clients.proxmox_transport import HypervisorError
from common.background import repeating
from common.text import escape_line
from provisioning.any_session import AnySession
from provisioning.target.lock import DENIED, EXPIRY_S, READERS, RENEWAL_S, RETRY_S, edit_description

LOG = logging.getLogger(__name__)
PREFIX, RIGHT = "haproof fault ", "VM.Config.Options"
AUDIT = "Sys.Audit"  # without it on a node, a token sees only its own tasks there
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


class MarksUnread(HypervisorError):
    """The description of a VM cannot be read; `marks` are those of the other VMs."""

    def __init__(self, message: str, marks: list[Mark]) -> None:
        super().__init__(message)
        self.marks = marks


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


def explain_unseen_tasks(session: AnySession, faults: Sequence[PendingHeal]) -> str:
    """What the token needs to see the tasks of others on the machines of these faults; empty if it sees them."""
    if not (vmids := {one.vmid for one in faults if one.vmid}):
        return ""
    hypervisor, need = session.hypervisor, "To see backups, and machines that an administrator stops, the token needs"
    try:
        paths = sorted({f"/nodes/{hypervisor.host_of(vmid)}" for vmid in vmids})
        lacking = [path for path in paths if AUDIT not in hypervisor.permissions(path)]
    except HypervisorError as error:
        return f"{need} {AUDIT}: {error}"
    return f"{need} {AUDIT} on {', '.join(lacking)}." if lacking else ""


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
    """Those of VMs; `vms` saves a request for their list. Raises HypervisorError, which may be MarksUnread."""
    if not session.environment.hypervisor:
        return []
    hypervisor, vmids = session.hypervisor, _list_carriers(session, vms=vms)
    with ThreadPoolExecutor(READERS) as pool:
        configs = {vmid: pool.submit(hypervisor.config, vmid) for vmid in vmids}
    lines = [
        (vmid, line)
        for vmid, config in configs.items()
        if not config.exception()
        for line in filter(None, map(_parse, str(config.result().get("description", "")).splitlines()))
    ]
    now_s = _read_clock_s(hypervisor) if lines else 0
    marks = [Mark(line, line.owner.has_ended(now_s), vmid) for vmid, line in lines]
    if error := next(filter(None, (config.exception() for config in configs.values())), None):
        raise MarksUnread(str(error), marks) from error
    return marks


def read_drains(session: AnySession) -> list[Mark]:
    """The marks of an existing site's nodes; raises ClusterUnreadable."""
    return [
        Mark(Line(owner=owner, since_s=0, faults=(fault,)), owner.has_ended(time.time()))
        for node, owner in drain.read_owners(session).items()
        for fault in [PendingHeal(drain.DRAIN.name, 0, name=node)]
    ]


def heal_marked(session: AnySession, marks: Sequence[Mark]) -> Iterator[str]:
    """Undo the faults of those `marks` whose runs have ended, and remove these marks; yields a line for each fault.

    Raises HealFailed after it has tried all of them.
    """
    failed, undone = list[str](), list[Mark]()
    # No script runs on a machine that is off.
    for mark in sorted((one for one in marks if one.has_ended), key=lambda one: not takes_down(one.line.faults)):
        stopped = yield from _find_stopped_again(session, mark.line.faults, mark.line.since_s)
        where = f"the description of VM {mark.vmid}" if mark.vmid else f"the annotation {drain.MARK}"
        healed, errors = undo_faults(session, [one for one in mark.line.faults if one not in stopped], where)
        yield from (f"healed: {line}" for line in dict.fromkeys(healed.values()))
        failed += errors
        if mark.vmid and not errors:
            undone.append(mark)
    for mark in undone:
        try:
            _write(session.hypervisor, mark, None)
        except HypervisorError as error:
            failed.append(f"the mark of a fault that is undone stays in the description of VM {mark.vmid}: {error}")
    if failed:
        raise HealFailed("\n".join(failed))


def spare_stopped(session: AnySession, journal: Journal) -> Iterator[str]:
    """Remove the faults of machines that were stopped again from an outdated journal; yields a line for each."""
    if journal.is_damaged() or not (faults := [one for one in journal.list_pending() if one.vmid and not one.host]):
        return
    with suppress(HypervisorError, OSError):  # healing reports these
        age_s = max(0, time.time() - journal.file.stat().st_mtime)
        # Rounded up: the start before the drill must not count.
        since_s = _read_clock_s(replace(session, limit_s=REQUEST_TIMEOUT_S).hypervisor) + 1 - int(age_s)
        if stopped := (yield from _find_stopped_again(session, faults, since_s)):
            journal.remove(stopped)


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
    own = select_tagged_vms(session.environment, session.hypervisor.vms() if vms is None else {**vms}).values()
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


def _find_stopped_again(
    session: AnySession, faults: Sequence[PendingHeal], since_s: int
) -> Generator[str, None, list[PendingHeal]]:
    """The faults whose machines are off although they were started after `since_s`: the drill did not stop those.

    Yields a line for each, and for each machine of which that is unknown.
    """
    stopped, vmids = [], {machine.vmid for machine in session.environment.machines} - {0}
    for fault in (one for one in faults if one.vmid in vmids and not one.host):
        try:
            hypervisor = replace(session, limit_s=REQUEST_TIMEOUT_S).hypervisor
            if hypervisor.power(fault.vmid) != "stopped":
                continue
        except HypervisorError:
            continue  # healing reports that
        unknown = f"unknown whether an administrator has stopped {fault.label} since the drill:\n  "
        try:
            if hypervisor.read_last_start_s(fault.vmid) > since_s:
                stopped.append(fault)
                yield f"left alone: {fault.label} was started after the drill, and stopped again"
            elif AUDIT not in hypervisor.permissions(path := f"/nodes/{hypervisor.host_of(fault.vmid)}"):
                yield f"{unknown}the token needs {AUDIT} on {path}"
        except HypervisorError as error:
            yield f"{unknown}{error}"
    return stopped
