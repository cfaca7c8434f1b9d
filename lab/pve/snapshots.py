"""Takes and deletes the snapshots of VMs, and rolls VMs back."""

import time
from dataclasses import replace

from lab.pve import recovery, vmconfig
from lab.pve.errors import PveError
from lab.pve.inventory import VmRecord
from lab.pve.operations import Operations
from lab.pve.tasks import Log
from lab.pve.vmconfig import Config

NOT_IN_SNAPSHOT = frozenset({"lock", "description", "template"})  # options


class Snapshots(Operations):
    """Methods raise PveError."""

    def take(self, vmid: int, name: str, user: str) -> str:
        """Save disk and configuration as snapshot `name`."""
        self._inventory.get(vmid)
        if name.lower() in ("current", "pending"):
            raise PveError(500, f"unable to use snapshot name '{name}' (reserved name)")

        def work(machine: VmRecord, log: Log) -> None:
            if machine.is_template:
                raise PveError(500, "you can't take a snapshot if it's a template")
            if any(d.volume.endswith(".raw") and not d.is_cloudinit for _, d in vmconfig.drives(machine.config)):
                raise PveError(500, "snapshot feature is not available")
            if name in machine.snapshots:
                raise PveError(500, f"snapshot name '{name}' already used")
            saved = {key: value for key, value in machine.config.items() if key not in NOT_IN_SNAPSHOT}
            saved |= {"snaptime": int(time.time()), "description": ""}
            self._put_snapshot(machine, name, {**saved, "snapstate": "prepare"}, "snapshot")
            log(f"snapshotting disk of VM {vmid}")
            with self._put_back_on_failure(machine):
                self._driver.snapshot(vmid, name)
            config = {**machine.config, "parent": name}
            self._inventory.put(replace(machine, config=config, snapshots={**machine.snapshots, name: saved}))

        return self._start_unless_locked("qmsnapshot", vmid, user, work)

    def delete(self, vmid: int, name: str, user: str) -> str:
        """Delete a snapshot."""
        self._inventory.get(vmid)

        def work(machine: VmRecord, log: Log) -> None:
            saved = _get_snapshot(machine, name)
            if machine.is_template:
                raise PveError(500, "you can't delete a snapshot if vm is a template")
            self._put_snapshot(machine, name, {**saved, "snapstate": "delete"}, "snapshot-delete")
            log(f"deleting snapshot '{name}' of VM {vmid}")
            with self._put_back_on_failure(machine):
                self._driver.delete_snapshot(vmid, name)
            self._inventory.put(machine.without_snapshot(name))

        return self._start_unless_locked("qmdelsnapshot", vmid, user, work)

    def roll_back(self, vmid: int, name: str, user: str) -> str:
        """Roll disk and configuration back to a snapshot; a running guest's power is cut first."""
        self._inventory.get(vmid)

        def work(machine: VmRecord, log: Log) -> None:
            if machine.is_template:
                raise PveError(500, "you can't rollback if vm is a template")
            saved = _get_snapshot(machine, name)
            if state := saved.get("snapstate"):
                raise PveError(500, f"unable to rollback to incomplete snapshot (snapstate = {state})")
            self._put_snapshot(machine, name, {**saved, "snapstate": "rollback"}, "rollback")
            log(f"rolling VM {vmid} back to snapshot '{name}'")
            with self._put_back_on_failure(machine):
                recovery.roll_back(self._inventory, self._driver, machine, name)

        return self._start_unless_locked("qmrollback", vmid, user, work)

    def _put_snapshot(self, machine: VmRecord, name: str, saved: Config, lock: str) -> None:
        self._inventory.put(replace(machine.with_lock(lock), snapshots={**machine.snapshots, name: saved}))


def _get_snapshot(machine: VmRecord, name: str) -> Config:
    """The configuration saved in a snapshot; raises PVE's error when there is no such snapshot."""
    if name not in machine.snapshots:
        raise PveError(500, f"snapshot '{name}' does not exist")
    return machine.snapshots[name]
