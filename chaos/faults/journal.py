"""The journal of injected faults: each is on the disk before it is injected, so that any process can undo it."""

import json
import re
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from chaos.faults.cutoff import CUTOFFS
from chaos.faults.drain import DRAIN
from chaos.faults.kinds import KINDS, PendingHeal
from clients.proxmox_transport import PARSE_ERRORS
from common import atomic_file
from common.errors import CommandError, describe_error
from environments.model import Machine
from environments.site import SiteMachine
from provisioning.any_session import AnySession

ALL_KINDS = {**KINDS, **CUTOFFS, DRAIN.name: DRAIN}
ROW = re.compile(rb"\[[^][]+]")


class HealFailed(CommandError):
    """A fault could not be undone. It stays in the journal, and the message says how to undo it manually.

    `healed` has a line for each other fault, which is undone.
    """

    def __init__(self, message: str, healed: Sequence[str] = ()) -> None:
        super().__init__(message)
        self.healed = healed


@dataclass(frozen=True)
class Journal:
    """The pending faults of one environment. Only the process that has locked the environment writes the file."""

    file: Path
    # Its own faults: a drill undoes these even if the file is damaged or deleted meanwhile.
    _added: list[PendingHeal] = field(default_factory=list, init=False, compare=False)

    @property
    def log(self) -> Path:
        """Why the healer could not undo the pending faults so far; exists only if it failed."""
        return self.file.with_name("healer.log")

    def list_pending(self) -> list[PendingHeal]:
        """All pending faults, the oldest first; of a damaged file, those that can still be read."""
        return self._read()[0]

    def add(self, pending_heals: Sequence[PendingHeal]) -> None:
        """Add faults that are about to be injected; they are on the disk afterwards."""
        self._write([*self.list_pending(), *pending_heals])
        self._added.extend(pending_heals)

    def remove(self, pending_heals: Collection[PendingHeal]) -> None:
        """Remove faults that need no more healing."""
        self._added[:] = [one for one in self._added if one not in pending_heals]
        self._write([one for one in self._list_known() if one not in pending_heals])

    def heal(self, session: AnySession, only: Sequence[PendingHeal] | None = None) -> list[str]:
        """Undo all pending faults, or `only` these, and remove them from the journal; returns one line for each.

        Raises HealFailed if a fault is not undone, or if the journal cannot be written. It raises that once for a
        damaged journal, which is kept under another name.
        """
        selected = [pending for pending in self._list_known() if only is None or pending in only]
        healed, failed = undo_faults(session, selected, str(self.file))
        try:
            if self.is_damaged():
                failed.append(self._set_aside())
            self.remove(healed)
        except OSError as error:
            failed.append(f"{self.file}: {error.strerror}; the journal still lists faults that are undone")
        lines = list(dict.fromkeys(healed.values()))
        if failed:
            raise HealFailed("\n".join(failed), lines)
        return lines

    def is_damaged(self) -> bool:
        """Whether the file exists, and cannot be read as a whole."""
        return self._read()[1]

    def _set_aside(self) -> str:
        """Replace a damaged file by its readable faults; returns the message for that."""
        readable, kept = self.list_pending(), self.file.replace(self.file.with_suffix(".damaged"))
        self._write(readable)
        return (
            f"{self.file} is damaged, and is now {kept.name}.\n"
            "  A fault without a mark may be left: check the target's status"
        )

    def _list_known(self) -> list[PendingHeal]:
        stored = self.list_pending()
        return stored + [one for one in self._added if one not in stored]

    def _read(self) -> tuple[list[PendingHeal], bool]:
        """The faults, and whether the file is damaged."""
        try:
            content = self.file.read_bytes()
        except OSError as error:
            return [], not isinstance(error, FileNotFoundError)
        with suppress(*PARSE_ERRORS):
            if isinstance(rows := json.loads(content), list):
                return [_from_row(row) for row in rows], False
        faults = []
        for row in ROW.findall(content):
            with suppress(*PARSE_ERRORS):
                faults.append(_from_row(json.loads(row)))
        return faults, True

    def _write(self, pending_heals: Sequence[PendingHeal]) -> None:
        if not pending_heals:
            self.file.unlink(missing_ok=True)
            with suppress(OSError):
                self.log.unlink()
            return
        self.file.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        atomic_file.write_bytes(self.file, json.dumps([_to_row(one) for one in pending_heals]).encode(), 0o600)


def undo_faults(
    session: AnySession, faults: Sequence[PendingHeal], where: str
) -> tuple[dict[PendingHeal, str], list[str]]:
    """Returns those that are undone, each with its name, and a message for each other one; `where` they are listed.

    Power comes first, as no script runs on a machine that is off. A fault counts as undone only if a check finds
    nothing left of it.
    """
    # A drain needs only the name of its node, which may be newer than the list of machines.
    nodes = [SiteMachine.model_construct(name=one.name) for one in faults if one.fault == DRAIN.name and one.name]
    by_id = {machine.vmid or machine.name: machine for machine in (*nodes, *session.environment.machines)}
    known = {one: by_id[key] for one in faults if (key := one.vmid or one.name) in by_id and one.fault in ALL_KINDS}
    healed = dict[PendingHeal, str]()
    failed = [
        f"{one.fault} of {one.label} is NOT undone: the environment has no such machine, or there is no "
        f"such fault\n  manual fix: undo it, then delete it from {where}"
        for one in faults
        if one not in known
    ]
    for down in (True, False):
        group = [one for one in known if ALL_KINDS[one.fault].takes_down is down]
        with ThreadPoolExecutor(max(1, len(group))) as pool:
            errors = dict(zip(group, pool.map(lambda one: _undo(session, one, known[one]), group), strict=True))
        healed |= {one: f"{one.fault} of {one.host or known[one].name}" for one in group if not errors[one]}
        failed += filter(None, errors.values())
    return healed, failed


def takes_down(faults: Sequence[PendingHeal]) -> bool:
    """Whether one of these faults keeps a machine down."""
    return any(kind.takes_down for one in faults if (kind := ALL_KINDS.get(one.fault)))


def _from_row(row: list[Any]) -> PendingHeal:
    name, vmid, *rest = row
    return PendingHeal(str(name), int(vmid), *map(str, rest))


def _to_row(one: PendingHeal) -> list[str | int]:
    return [one.fault, one.vmid, *([one.host, one.name] if one.name else filter(None, [one.host]))]


def _undo(session: AnySession, pending: PendingHeal, machine: Machine) -> str:
    """Undo one fault; returns why it failed and how to do it manually, or an empty text."""
    kind = ALL_KINDS[pending.fault].on(pending.host)
    try:
        kind.heal(session, machine)
        problem = kind.find_leftover(session, machine)
    except Exception as error:  # noqa: BLE001 - no error is a reason to leave other faults in place
        problem = describe_error(error).splitlines()[0]
    if not problem:
        return ""
    manual_fix = kind.manual_fix(session.environment, machine)
    return f"{pending.fault} of {pending.host or machine.name} is NOT undone: {problem}\n  manual fix: {manual_fix}"
