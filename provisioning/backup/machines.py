"""Backups of whole machines by Proxmox VE: the periodic job, and single backups that are made and restored now."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

from clients.proxmox import ProxmoxClient, parse_cards
from clients.proxmox_transport import PARSE_ERRORS, HypervisorError
from environments.model import Environment, Machine, MachineBackups
from provisioning.target.identity import format_identity

TIMEOUT_S = 4 * 3600  # of a backup, and of a restore
NOTES = "{{guestname}} on {{node}}"  # Proxmox VE fills in the names


def job_parameters(environment: Environment, backups: MachineBackups) -> dict[str, str]:
    """The declared job, as parameters of the API."""
    return {
        "vmid": ",".join(str(machine.vmid) for machine in environment.machines),
        "storage": backups.storage,
        "schedule": backups.schedule,
        "mode": "snapshot",
        "compress": "zstd",
        "prune-backups": _format({f"keep-{period}": count for period, count in backups.keep.items()}),
        "notes-template": NOTES,
        "enabled": "1",
    }


def _format(value: Any) -> str:
    """Format a value as requests to the API need it: the API returns some of these texts as objects."""
    return ",".join(f"{key}={value[key]}" for key in sorted(value)) if isinstance(value, Mapping) else str(value)


def read_jobs(hypervisor: ProxmoxClient) -> dict[str, dict[str, str]]:
    """All backup jobs by id, with values in the format of requests; raises HypervisorError."""
    rows = hypervisor.cluster("backup")
    try:
        return {str(row["id"]): {key: _format(value) for key, value in row.items()} for row in rows}
    except PARSE_ERRORS as error:
        raise HypervisorError(f"{hypervisor.description.api_url} returned unexpected backup jobs") from error


@dataclass(frozen=True)
class MachineBackupsDeclared:
    """Declares one backup job for all machines; its id is the target's tag."""

    environment: Environment
    hypervisor: ProxmoxClient
    name: str = "machine backups declared"

    def _compare(self) -> tuple[dict[str, str], dict[str, str]]:
        """The declared and the present job; each is empty if there is none."""
        backups = self.environment.machine_backups
        declared = job_parameters(self.environment, backups) if backups else {}
        return declared, read_jobs(self.hypervisor).get(self.environment.tag, {})

    def pending(self) -> Sequence[str]:
        """A line for each machine that is added or removed, and one for other settings."""
        declared, present = self._compare()
        if not declared:
            return ["delete the backup job of the machines; their backups are kept"] if present else []
        if not present:
            where = f"{declared['schedule']} on the storage {declared['storage']}"
            return [f"back up {len(self.environment.machines)} machines at {where}"]
        return list(self._changes(declared, present))

    def _changes(self, declared: Mapping[str, str], present: Mapping[str, str]) -> Iterator[str]:
        names = {str(machine.vmid): machine.name for machine in self.environment.machines}
        present_vmids = re.findall(r"\d+", present.get("vmid", ""))
        yield from (f"add {name} to the backup job" for vmid, name in names.items() if vmid not in present_vmids)
        yield from (f"remove VM {vmid} from the backup job" for vmid in present_vmids if vmid not in names)
        if other := [key for key in declared if key != "vmid" and declared[key] != present.get(key)]:
            yield f"set {', '.join(sorted(other))} of the backup job"

    def apply(self) -> None:
        """Create, change or delete the job; raises ActionFailed."""
        declared, present = self._compare()
        job = f"backup/{self.environment.tag}"
        if not declared:
            self.hypervisor.change_cluster("delete", job)
        elif present:
            self.hypervisor.change_cluster("put", job, **declared)
        else:
            # The API does not return the id of a new job: with this one, later builds find it.
            self.hypervisor.change_cluster("post", "backup", id=self.environment.tag, **declared)


@dataclass(frozen=True)
class MachineBackup:
    """A backup: its volume id, and why the guest's file systems were not frozen for it (empty if they were)."""

    volume: str
    freeze_problem: str


def back_up(hypervisor: ProxmoxClient, vmid: int, storage: str) -> MachineBackup:
    """Back up a running machine now.

    Raises HypervisorError, also if Proxmox VE reports success without a backup, or does not list it.
    """
    upid = hypervisor.call("post", "vzdump", vmid=vmid, storage=storage, mode="snapshot", compress="zstd")
    if upid == "OK":
        raise HypervisorError(f"Proxmox VE made no backup of VM {vmid}: the host that was asked does not have it")
    try:
        hypervisor.wait(upid, TIMEOUT_S)
    except HypervisorError as error:
        if errors := [line for line in _read_log(hypervisor, upid) if line.startswith("ERROR: ")]:
            raise HypervisorError(f"the backup of VM {vmid} failed: {'; '.join(errors)}") from error
        raise
    log = _read_log(hypervisor, upid)
    archive = re.search(r"creating .*archive '([^']+)'", "\n".join(log))
    if not archive:
        raise HypervisorError(f"the log of the backup of VM {vmid} names no archive: see the task {upid}")
    # A path on most storages; the name of a snapshot on Proxmox Backup Server.
    path = PurePosixPath(archive[1])
    volume = f"{storage}:backup/{path.name if path.is_absolute() else path}"
    if volume not in [row["volid"] for row in hypervisor.call("get", f"storage/{storage}/content", content="backup")]:
        raise HypervisorError(
            f"{storage} does not list the new backup {volume}: the token lacks Datastore.Allocate on "
            f"/storage/{storage}; docs/backups.md has the role"
        )
    return MachineBackup(volume, find_freeze_problem(log))


def _read_log(hypervisor: ProxmoxClient, upid: str) -> list[str]:
    """All lines of a task's log; raises HypervisorError."""
    return [str(row["t"]) for row in hypervisor.call("get", f"tasks/{upid}/log", limit=0)]


def find_freeze_problem(log: Sequence[str]) -> str:
    """Why the guest agent did not freeze the file systems during a backup that succeeded; empty if it did."""
    for line in log:
        if line.startswith("ERROR: ") or "skipping guest" in line:
            return line
    return "" if any("'fs-freeze'" in line for line in log) else "the log has no freeze"


def restore_isolated(
    hypervisor: ProxmoxClient, environment: Environment, backup: MachineBackup, machine: Machine, copy: Machine
) -> None:
    """Restore a backup of `machine` as the new VM `copy`, whose network cables are unplugged; raises HypervisorError.

    The copy has the name and the addresses of `machine`: if it were connected, both would reply.
    """
    cards = parse_cards(hypervisor.config(machine.vmid))
    try:
        hypervisor.task(
            "post",
            "qemu",
            timeout_s=TIMEOUT_S,
            vmid=copy.vmid,
            archive=backup.volume,
            storage=environment.hypervisor.storage,
            pool=environment.hypervisor.pool,
            unique=1,
            name=copy.name,
            description=format_identity(environment.identity),
            onboot=0,
            **{f"net{index}": f"virtio,bridge={card.bridge},link_down=1" for index, card in cards.items()},
        )
    except HypervisorError as error:
        # A half restored VM is in no pool, so the token cannot delete it.
        raise HypervisorError(f"{error}; if VM {copy.vmid} exists now, delete it: qm destroy {copy.vmid}") from error
