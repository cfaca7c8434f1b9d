"""The journal of injected faults: each is on the disk before it is injected, so that any process can undo it."""

import json
import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from kubernetes.client.exceptions import ApiException

from chaos.faults.cutoff import CUTOFFS
from chaos.faults.drain import DRAIN
from chaos.faults.kinds import KINDS, FaultKind
from common.errors import CommandError
from environments.model import Machine
from existing.cluster.session import AnySession
from provisioning.action import ActionFailed


class HealFailed(CommandError):
    """A fault could not be undone. It stays in the journal, and the message says how to undo it manually."""


@dataclass(frozen=True)
class PendingHeal:
    """A fault that must still be undone, the VMID of its machine, and the host if it has hit one.

    A machine without a VM has the VMID 0, and its `name`.
    """

    fault: str
    vmid: int
    host: str = ""
    name: str = ""

    @property
    def label(self) -> str:
        """Its machine, for messages."""
        return self.name or f"VM {self.vmid}"


@dataclass(frozen=True)
class Journal:
    """The pending faults of one environment. Only the process that has locked the environment writes the file."""

    file: Path

    @property
    def log(self) -> Path:
        """Why the healer could not undo the pending faults so far; exists only if it failed."""
        return self.file.with_name("healer.log")

    def list_pending(self) -> list[PendingHeal]:
        """All pending faults, the oldest first."""
        try:
            rows = json.loads(self.file.read_text())
            return [PendingHeal(str(name), int(vmid), *map(str, host)) for name, vmid, *host in rows]
        except FileNotFoundError:
            return []

    def add(self, pending_heals: Sequence[PendingHeal]) -> None:
        """Add faults that are about to be injected; they are on the disk afterwards."""
        self._write([*self.list_pending(), *pending_heals])

    def heal(self, session: AnySession, only: Sequence[PendingHeal] | None = None) -> list[str]:
        """Undo all pending faults, or `only` these, and remove them from the journal; returns one line for each.

        Raises HealFailed if a fault is not undone, or if the journal cannot be written.
        """
        selected = [pending for pending in self.list_pending() if only is None or pending in only]
        healed, failed = undo_faults(session, selected, str(self.file))
        try:
            self._write([pending for pending in self.list_pending() if pending not in healed])
        except OSError as error:
            failed.append(f"{self.file}: {error.strerror}; the journal still lists faults that are undone")
        if failed:
            raise HealFailed("\n".join(failed))
        return list(dict.fromkeys(healed.values()))

    def _write(self, pending_heals: Sequence[PendingHeal]) -> None:
        if not pending_heals:
            self.file.unlink(missing_ok=True)
            self.log.unlink(missing_ok=True)
            return
        temporary = self.file.with_suffix(".new")
        with temporary.open("w") as file:
            json.dump([_to_row(one) for one in pending_heals], file)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(self.file)
        folder = os.open(self.file.parent, os.O_RDONLY)
        try:
            os.fsync(folder)  # otherwise the old file may be back after a power failure
        finally:
            os.close(folder)


def undo_faults(
    session: AnySession, faults: Sequence[PendingHeal], where: str
) -> tuple[dict[PendingHeal, str], list[str]]:
    """Returns those that are undone, each with its name, and a message for each other one; `where` they are listed.

    Power comes first, as no script runs on a machine that is off. A fault counts as undone only if a check finds
    nothing left of it.
    """
    by_id = {machine.vmid or machine.name: machine for machine in session.environment.machines}
    known = {one: by_id[key] for one in faults if (key := one.vmid or one.name) in by_id and one.fault in _get_kinds()}
    healed = dict[PendingHeal, str]()
    failed = [
        f"{one.fault} of {one.label} is NOT undone: the environment has no such machine, or there is no "
        f"such fault\n  manual fix: undo it, then delete it from {where}"
        for one in faults
        if one not in known
    ]
    for down in (True, False):
        group = [one for one in known if _get_kinds()[one.fault].takes_down is down]
        with ThreadPoolExecutor(max(1, len(group))) as pool:
            errors = dict(zip(group, pool.map(lambda one: _undo(session, one, known[one]), group), strict=True))
        healed |= {one: f"{one.fault} of {one.host or known[one].name}" for one in group if not errors[one]}
        failed += filter(None, errors.values())
    return healed, failed


def _to_row(one: PendingHeal) -> list[str | int]:
    return [one.fault, one.vmid, *([one.host, one.name] if one.name else filter(None, [one.host]))]


def _get_kinds() -> dict[str, FaultKind]:
    return {**KINDS, **CUTOFFS, DRAIN.name: DRAIN}


def _undo(session: AnySession, pending: PendingHeal, machine: Machine) -> str:
    """Undo one fault; returns why it failed and how to do it manually, or an empty text."""
    kind = _get_kinds()[pending.fault].on(pending.host)
    try:
        kind.heal(session, machine)
        problem = kind.find_leftover(session, machine)
    except (ActionFailed, ApiException, OSError) as error:
        problem = (str(error).strip() or type(error).__name__).splitlines()[0]
    if not problem:
        return ""
    manual_fix = kind.manual_fix(session.environment, machine)
    return f"{pending.fault} of {pending.host or machine.name} is NOT undone: {problem}\n  manual fix: {manual_fix}"
