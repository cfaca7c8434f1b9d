"""Moves VMs between hosts, and their drives between storages, with the refusals of qemu-server (PVE/QemuMigrate.pm).

The driver keeps a guest's disks in one folder wherever they are said to be: nothing is copied.
"""

from dataclasses import replace

from lab.pve import storage, vmconfig
from lab.pve.errors import PveError, parameter_error
from lab.pve.hypervisor import EmulatedHypervisor
from lab.pve.inventory import VmRecord, locked
from lab.pve.operations import Operations
from lab.pve.tasks import Log
from lab.pve.vmconfig import Drive, Value

LOCK = "migrate"
MEMORY_COPY_S = 4.0
DISK_COPY_S = 4.0  # more, for a running guest with local disks
DOWNTIME_S = 0.1  # the default of `migrate_downtime`
# HA removes these locks from a VM that it recovers (PVE/HA/Manager.pm).
REMOVED_AT_RECOVERY = ("backup", "migrate", "clone", "rollback", "snapshot", "snapshot-delete")


class Migrations(Operations):
    """Starts the tasks. `major_release` is that of Proxmox VE. Methods raise PveError."""

    def __init__(self, hypervisor: EmulatedHypervisor, major_release: int) -> None:
        super().__init__(hypervisor)
        self._major_release = major_release

    def check(self, vmid: int, target: str, *, online: bool) -> None:
        """Raise the errors that PVE returns before it starts a task, also for a VM under HA."""
        machine = self._inventory.get(vmid)
        if target == machine.node:
            raise parameter_error({"target": "target is local node."})
        self._hosts.check_quorum()
        self._hosts.get(target)
        machine.check_lock()
        if self._is_running(machine) and not online:
            raise PveError(500, "can't migrate running VM without --online")

    def migrate(self, vmid: int, target: str, user: str, *, with_local_disks: bool, to_storage: str | None) -> str:
        """Move a VM by the task `qmigrate`, live if it runs. Its local volumes go to `to_storage`, if that is given."""

        def work(log: Log) -> None:
            try:
                with locked(self._inventory, self._hypervisor.config_locks, vmid, LOCK) as machine:
                    self._move(machine, target, with_local_disks, to_storage, log)
            except PveError as error:
                log(f"ERROR: migration aborted: {error}")
                raise PveError(500, "migration aborted") from error
            log("migration finished successfully")

        return self._tasks.start("qmigrate", str(vmid), user, work)

    def move_config(self, vmid: int, target: str) -> None:
        """Give a VM that does not run to another host, as HA's recovery does: its local volumes stay where they are."""
        machine = self._inventory.get(vmid)
        if target == machine.node:
            return
        local = [drive for _, drive in vmconfig.drives(machine.config) if drive.storage == storage.DISK_STORAGE]
        disk_node = (machine.disk_node or machine.node) if any(not drive.is_cloudinit for drive in local) else None
        orphans = set(machine.orphans)
        if any(drive.is_cloudinit for drive in local):  # the next start makes a new one
            orphans = (orphans | {machine.node}) - {target}
        if machine.lock in REMOVED_AT_RECOVERY:
            machine = machine.with_lock(None)
        self._inventory.put(
            replace(machine, node=target, disk_node=None if disk_node == target else disk_node, orphans=sorted(orphans))
        )

    def move_disk(self, vmid: int, key: str, target: str, file_format: str | None, *, delete: bool, user: str) -> str:
        """Move a drive of a running or stopped VM to another storage by the task `qmmove`."""
        self._check_move(vmid, key, target, file_format, delete)

        def work(log: Log) -> None:
            with self._hypervisor.config_locks.hold(vmid):
                machine, drive = self._check_move(vmid, key, target, file_format, delete)
                self._storage.check_present(machine, drive)
                log(f"create full clone of drive {key} ({drive.volume})")
                volume = storage.rename_volume(drive.volume, vmid, target, file_format, base=machine.is_template)
                # The lab keeps a disk's number, so the new volume can have the id of an unused one.
                config = {name: value for name, value in machine.config.items() if value != volume}
                moved = {key: replace(drive, volume=volume).text}
                self._storage.allocate(vmconfig.drives(moved))
                orphans = machine.orphans
                if drive.is_cloudinit and drive.storage == storage.DISK_STORAGE and self._is_running(machine):
                    # QEMU does not know: it keeps the old volume open, and the new one is empty until the next start.
                    in_use = f"lvremove 'pve/vm-{vmid}-cloudinit' error: Logical volume pve/vm-{vmid}-cloudinit in use."
                    if not delete:
                        raise PveError(500, f"storage migration failed: {in_use}")
                    log(in_use)
                    orphans = sorted({*orphans, machine.node})
                if not delete:
                    config |= vmconfig.detached_volumes(config, moved, ())
                self._inventory.put(replace(machine, config=config | moved, orphans=orphans))

        return self._tasks.start("qmmove", str(vmid), user, work)

    def _check_move(
        self, vmid: int, key: str, target: str, file_format: str | None, delete: bool
    ) -> tuple[VmRecord, Drive]:
        machine = self._get_unlocked(vmid)
        if key not in machine.config:
            raise PveError(500, f"disk '{key}' does not exist")
        drive = Drive.parse(str(machine.config[key]))
        if drive.storage == target and file_format in (None, storage.get_format(drive.volume)):
            raise PveError(500, "you can't move to the same storage with same format")
        self._storage.check_exists(target)
        self._storage.check_accepts_disks(target)
        if delete and _is_in_snapshot(machine, drive):
            raise PveError(500, "you can't move a disk with snapshots and delete the source")
        return machine, drive

    def _move(self, machine: VmRecord, target: str, with_local_disks: bool, to_storage: str | None, log: Log) -> None:
        running = self._is_running(machine)
        self._check_reachable(machine.node, target)
        log(f"starting migration of VM {machine.vmid} to node '{target}' ({self._hosts.get(target).address})")
        for _, drive in vmconfig.drives(machine.config):
            self._storage.check_active(drive.storage)
        local = self._scan_volumes(machine, running and not with_local_disks, running, log)
        moved: dict[str, Value] = {}
        for key, drive in local.items():
            volume = storage.rename_volume(drive.volume, machine.vmid, to_storage, base=machine.is_template)
            if drive.is_cloudinit and volume == drive.volume and target in machine.orphans and self._major_release > 8:
                raise PveError(500, f"volume pve/vm-{machine.vmid}-cloudinit already exists")
            moved[key] = replace(drive, volume=volume).text
        self._storage.allocate(vmconfig.drives(moved))
        if running:
            has_disks = any(not drive.is_cloudinit for drive in local.values())
            self._move_live(machine, target, MEMORY_COPY_S + has_disks * DISK_COPY_S, log)
        self._inventory.put(replace(machine, config={**machine.config, **moved}, node=target).with_lock(LOCK))

    def _scan_volumes(self, machine: VmRecord, refuse_disks: bool, running: bool, log: Log) -> dict[str, Drive]:
        """The VM's local volumes by key; raises PveError if one cannot move. A cloud-init drive needs no option."""
        local = {key: drive for key, drive in vmconfig.volumes(machine.config) if drive.storage == storage.DISK_STORAGE}
        refused = False
        for key, drive in local.items():
            log(f"found {'generated' if drive.is_cloudinit else 'local'} disk '{drive.volume}'")
            if drive.is_cloudinit:
                continue
            if machine.disk_node:
                reason = f"no such logical volume pve/{drive.volume.partition(':')[2]}"
            elif _is_in_snapshot(machine, drive):
                live = "online storage migration not possible if non-replicated snapshot exists"
                reason = live if running else "non-migratable snapshot exists"
            elif refuse_disks and not key.startswith("unused"):
                reason = "can't live migrate attached local disks without with-local-disks option"
            else:
                continue
            log(f"can't migrate local disk '{drive.volume}': {reason}")
            refused = True
        if refused:
            raise PveError(500, "Problem found while scanning volumes - can't migrate VM - check log")
        return local

    def _move_live(self, machine: VmRecord, target: str, duration_s: float, log: Log) -> None:
        driver, clock = self._driver, self._hosts.clock
        log("starting online/live migration")
        clock.wait(duration_s)
        self._check_reachable(machine.node, target)
        state = self._hypervisor.status(machine).state
        if state == "stopped":
            raise PveError(500, f"VM {machine.vmid} not running")
        if state == "running":
            driver.suspend(machine.vmid)
        try:
            clock.wait(DOWNTIME_S)
            with self._hypervisor.placement_lock:  # a power cut hits the guest on one host or on the other
                self._check_reachable(machine.node, target)
                driver.connect_to(machine.vmid, target)
                self._inventory.put(replace(machine, node=target).with_lock(LOCK))
        finally:
            if state == "running" and self._is_running(machine):
                driver.resume(machine.vmid)
        log("migration status: completed")

    def _check_reachable(self, *names: str) -> None:
        if not all(self._hosts.get(name).is_up for name in names):
            raise PveError(500, "Can't connect to destination address using public key")


def _is_in_snapshot(machine: VmRecord, drive: Drive) -> bool:
    return any(
        saved.volume == drive.volume for config in machine.snapshots.values() for _, saved in vmconfig.drives(config)
    )
