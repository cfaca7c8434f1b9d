"""Backups of VMs, as vzdump makes them (pve-manager, PVE/VZDump.pm), and the periodic jobs for them.

The lab stores jobs and never runs them. An archive has the VM's disks; its configuration is in a file beside it.
"""

import json
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from common.atomic_file import write_json
from lab.pve import vmconfig
from lab.pve.driver import DriverError
from lab.pve.errors import PveError, parameter_error
from lab.pve.inventory import VmRecord, locked
from lab.pve.operations import Operations
from lab.pve.recovery import BACKUP_SNAPSHOT
from lab.pve.storage import BACKUP_FORMAT
from lab.pve.tasks import Log
from lab.pve.vmconfig import Config

Job = Mapping[str, Any]
JOBS_FILE = "backup-jobs.json"  # in the lab's state directory
NOT_SAVED = ("lock", "parent", "unused")  # a backup has no options that start with these


class BackupJobs:
    """The cluster's backup jobs by id, in one file."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._guard = threading.Lock()

    def read(self) -> dict[str, Job]:
        """All jobs."""
        return dict(json.loads(self._file.read_text())) if self._file.exists() else {}

    def get(self, name: str) -> Job:
        """The job with this id; raises PVE's error when there is none."""
        jobs = self.read()
        if name not in jobs:
            raise parameter_error({"id": f"No such job '{name}'"})
        return jobs[name]

    def create(self, name: str, job: Job) -> None:
        """Add a job; raises PveError when its id is in use."""
        with self._change() as jobs:
            if name in jobs:
                raise PveError(500, f"Job '{name}' already exists")
            jobs[name] = job

    def update(self, name: str, changes: Job) -> None:
        """Change options of a job; raises PveError."""
        if not changes:
            raise PveError(500, "no options specified")
        with self._change() as jobs:
            if name not in jobs:
                raise PveError(500, "no such vzdump job")
            jobs[name] = {**jobs[name], **changes}

    def delete(self, name: str) -> None:
        """Delete a job; raises PVE's error when there is none."""
        self.get(name)
        with self._change() as jobs:
            jobs.pop(name, None)

    def remove_vm(self, vmid: int) -> None:
        """Take a VM out of all jobs, and delete those that had no other."""
        with self._change() as jobs:
            for name, job in tuple(jobs.items()):
                if rest := [each for each in vmconfig.split_list(job["vmid"]) if each != str(vmid)]:
                    jobs[name] = {**job, "vmid": ",".join(rest)}
                else:
                    del jobs[name]

    @contextmanager
    def _change(self) -> Iterator[dict[str, Job]]:
        with self._guard:
            jobs = self.read()
            yield jobs
            write_json(self._file, jobs)


class Backups(Operations):
    """Makes backups."""

    def back_up(
        self, vmids: Sequence[int], storage: str, user: str, check: Callable[[int], None], node: str | None = None
    ) -> str:
        """Back up VMs one after another by the task `vzdump`; `check` raises if the user may not back up a VM."""

        def work(log: Log) -> None:
            if "backup" not in self._storage.get_definition(storage).content:
                raise PveError(500, f"can't use storage '{storage}' for backups - wrong content type")
            log(f"INFO: starting new backup job: vzdump {' '.join(map(str, vmids))} --mode snapshot --compress zstd")
            for vmid in vmids:
                if vmid in self._inventory:
                    check(vmid)
            done = [self._try_backup(vmid, log) for vmid in vmids]
            log(f"INFO: Backup job finished {'successfully' if all(done) else 'with errors'}")
            if not all(done):
                raise PveError(500, "job errors")

        return self._tasks.start("vzdump", str(vmids[0]) if len(vmids) == 1 else "", user, work, node)

    def _try_backup(self, vmid: int, log: Log) -> bool:
        """Back up one VM; logs an error and returns False if that fails."""
        started_s = time.monotonic()
        log(f"INFO: Starting Backup of VM {vmid} (qemu)")
        try:
            if vmid not in self._inventory:
                raise PveError(500, f"unable to find VM '{vmid}'")
            self._back_up(vmid, log)
        except (PveError, DriverError, OSError) as error:
            log(f"ERROR: Backup of VM {vmid} failed - {error}")
            return False
        duration = time.strftime("%H:%M:%S", time.gmtime(time.monotonic() - started_s))
        log(f"INFO: Finished Backup of VM {vmid} ({duration})")
        return True

    def _back_up(self, vmid: int, log: Log) -> None:
        state = self._driver.status(vmid).state
        log(f"INFO: status = {'stopped' if state == 'stopped' else 'running'}")
        with locked(self._inventory, self._hypervisor.config_locks, vmid, "backup") as machine:
            log(f"INFO: VM Name: {machine.name}")
            for key, drive in vmconfig.drives(machine.config):
                if drive.is_cloudinit:
                    continue
                self._storage.check_present(machine, drive)
                if not vmconfig.is_true(drive.options.get("backup", "1")):
                    raise PveError(500, f"{key} has backup=0: the lab can only save all disks")
                log(f"INFO: include disk '{key}' '{drive.volume}' {vmconfig.format_size(drive.size_bytes)}")
            log(f"INFO: backup mode: {'stop' if state == 'stopped' else 'snapshot'}")
            made = time.strftime("%Y_%m_%d-%H_%M_%S")
            archive = self._storage.backup_directory / f"vzdump-qemu-{vmid}-{made}.{BACKUP_FORMAT}"
            log(f"INFO: creating vzdump archive '{archive}'")
            unfinished = archive.with_name(f"{archive.name}.dat")
            try:
                self._copy_disks(machine, freezable=state == "running", log=log)
                self._driver.save_snapshot(vmid, BACKUP_SNAPSHOT, unfinished)
                write_json(_config_file(archive), _select_saved(machine.config))
                unfinished.replace(archive)
            finally:
                unfinished.unlink(missing_ok=True)
                with suppress(DriverError):  # the copy may not exist
                    self._driver.delete_snapshot(vmid, BACKUP_SNAPSHOT)
            log(f"INFO: archive file size: {archive.stat().st_size // vmconfig.MIB}MB")

    def _copy_disks(self, machine: VmRecord, *, freezable: bool, log: Log) -> None:
        """Copy the disks. The driver suspends a running guest meanwhile; a freeze by the guest agent is only logged."""
        frozen = freezable and self._can_freeze(machine, log)
        if frozen:
            log("INFO: issuing guest-agent 'fs-freeze' command")
        self._driver.snapshot(machine.vmid, BACKUP_SNAPSHOT)
        if frozen:
            log("INFO: issuing guest-agent 'fs-thaw' command")
        log(f"INFO: started backup task '{uuid.uuid4()}'")

    def _can_freeze(self, machine: VmRecord, log: Log) -> bool:
        if not vmconfig.agent_enabled(machine.config):
            log("INFO: skipping guest filesystem freeze - disabled in VM options")
            return False
        try:
            self._hypervisor.agent.ping(machine.vmid)
        except PveError:
            log("INFO: skipping guest filesystem freeze - agent configured but not running?")
            return False
        return True


def read_saved_config(archive: Path) -> dict[str, Any]:
    """The configuration of the VM in a backup."""
    return dict(json.loads(_config_file(archive).read_text()))


def _config_file(archive: Path) -> Path:
    return archive.with_name(f"{archive.name}.conf")


def _select_saved(config: Config) -> dict[str, Any]:
    return {key: value for key, value in config.items() if not key.startswith(NOT_SAVED)}
