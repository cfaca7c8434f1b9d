"""Creates, clones, restores and destroys VMs, and turns them into templates."""

import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace

from lab.pve import reconfiguration, recovery, storage, vmconfig
from lab.pve.backups import read_saved_config
from lab.pve.configuration import Configuration
from lab.pve.driver import DriverError
from lab.pve.errors import PveError
from lab.pve.hosts import NODE
from lab.pve.hypervisor import EmulatedHypervisor
from lab.pve.inventory import ConfigLocks, VmRecord
from lab.pve.operations import Operations
from lab.pve.tasks import Log
from lab.pve.vmconfig import Config, Value

NOT_IN_CLONE = frozenset({"lock", "parent", "template"})  # options


class Creation(Operations):
    """Methods raise PveError."""

    def __init__(self, hypervisor: EmulatedHypervisor) -> None:
        super().__init__(hypervisor)
        self._configuration = Configuration(hypervisor)
        self._clone_source_locks = ConfigLocks(None)  # clones of one source run one after another

    def create(
        self, vmid: int, options: Mapping[str, Value], user: str, pool: str | None = None, node: str = NODE
    ) -> str:
        """Create a VM; the task `qmcreate` imports its root disk."""
        error_prefix = f"unable to create VM {vmid} -"
        if vmid in self._inventory:
            raise PveError(500, f"{error_prefix} {self._describe_existing(vmid)}")
        drives, image, data_disks = self._configuration.resolve_drives(vmid, {}, options, node)
        config: dict[str, Value] = {**options, **drives, **self._configuration.assign_macs(vmconfig.nets(options))}
        config.setdefault("smbios1", f"uuid={uuid.uuid4()}")
        config.setdefault("vmgenid", str(uuid.uuid4()))
        config["meta"] = f"ctime={int(time.time())}"
        reconfiguration.check(VmRecord(vmid, config), {"boot": options.get("boot", "")}, ())
        # Until the disk is imported, PVE's configuration file contains only the lock, not even the name.
        self._inventory.add(
            VmRecord(vmid, {"lock": "create"}, node=node), f"{error_prefix} {self._describe_existing(vmid)}"
        )

        def work(log: Log) -> None:
            with self._delete_on_failure(vmid, error_prefix):
                self._storage.allocate(vmconfig.drives(config))
                if image:
                    log(f"importing disk image '{image.name}' as root disk of VM {vmid}")
                    self._driver.create_disk(vmid, image)
                for name in data_disks:
                    self._driver.create_data_disk(vmid, name)
                self._inventory.put(VmRecord(vmid, config, pool=pool, node=node))

        return self._tasks.start("qmcreate", str(vmid), user, work)

    def clone(
        self,
        vmid: int,
        newid: int,
        *,
        name: str | None,
        full: bool,
        description: str | None,
        user: str,
        pool: str | None = None,
        to_storage: str | None = None,
        file_format: str | None = None,
        target: str | None = None,
    ) -> str:
        """Create VM `newid` with a copy of `vmid`'s disk; clones of one source run one after another.

        The clone is on the source's host until the task ends, then on `target`. Raises PveError.
        """
        source = self._get_unlocked(vmid)
        node = self._hosts.get(target or source.node).name
        if node != source.node and to_storage == storage.DISK_STORAGE:
            raise PveError(500, f"can't clone to non-shared storage '{to_storage}'")
        if node != source.node and any(d.storage == storage.DISK_STORAGE for _, d in vmconfig.drives(source.config)):
            raise PveError(500, f"can't clone VM to node '{node}' (VM uses local storage)")
        exists_message = f"unable to create VM {newid}: config file already exists"
        if newid in self._inventory:
            raise PveError(500, exists_message)
        root = vmconfig.root_drive(source.config)
        if root and not full and not source.is_template:
            raise PveError(500, f"Linked clone feature is not supported for '{root[1].volume}' ({root[0]})")
        config = {key: value for key, value in source.config.items() if key not in NOT_IN_CLONE}
        config |= _rename_volumes(config, newid, to_storage, file_format if full else "qcow2")
        config |= self._make_unique(config)
        config["name"] = name or f"Copy-of-VM-{source.config.get('name') or vmid}"
        config["vmgenid"] = str(uuid.uuid4())
        config["meta"] = f"ctime={int(time.time())}"
        if description is not None:
            config["description"] = description
        # Until the disk is copied, PVE's configuration file contains only the lock, not even the name.
        self._inventory.add(VmRecord(newid, {"lock": "clone"}, node=source.node), exists_message)

        def work(log: Log) -> None:
            with self._delete_on_failure(newid, "clone failed:"):
                for _, drive in vmconfig.drives(source.config):
                    self._storage.check_present(source, drive)
                self._storage.allocate(vmconfig.drives(config))
                if root:
                    with self._clone_source_locks.hold(vmid):
                        self._inventory.get(vmid)  # the source may be gone by now
                        log(f"create clone of drive {root[0]} ({root[1].volume})")
                        self._driver.clone_disk(vmid, newid)
                self._inventory.put(VmRecord(newid, config, pool=pool, node=node))

        return self._tasks.start("qmclone", str(vmid), user, work)

    def restore(
        self,
        vmid: int,
        archive: str,
        options: Mapping[str, Value],
        *,
        unique: bool,
        user: str,
        pool: str | None = None,
        node: str = NODE,
        to_storage: str | None = None,
    ) -> str:
        """Create a VM from a backup by the task `qmrestore`; `options` replace those of the backup.

        The new VM has the name, tags and addresses of the one that was backed up; with `unique`, new MAC addresses.
        """
        if not archive.startswith(f"{storage.BACKUP_STORAGE}:backup/"):
            raise PveError(500, f"unable to use volume {archive} - content type needs to be 'backup'")
        path = self._storage.path(archive)
        self._inventory.add(
            VmRecord(vmid, {"lock": "create"}, node=node),
            f"unable to restore VM {vmid} - {self._describe_existing(vmid)}",
        )

        def work(log: Log) -> None:
            try:
                log(f"restore vma archive: zstd -q -d -c {path}")
                saved = read_saved_config(path)
                self._driver.restore_disks(vmid, path)
            except (DriverError, OSError):
                log("WARN: some or all disks were not completely restored.")
                log(f"WARN: VM {vmid} state is NOT cleaned up.")
                self._inventory.put(VmRecord(vmid, node=node))
                raise
            config = saved | _rename_volumes(saved, vmid, to_storage) | {"vmgenid": str(uuid.uuid4())}
            if unique:
                config |= self._make_unique(config)
            config |= {**options, **self._configuration.assign_macs(vmconfig.nets(options))}
            self._inventory.put(VmRecord(vmid, config, pool=pool, node=node))

        return self._tasks.start("qmrestore", str(vmid), user, work)

    def make_template(self, vmid: int, user: str) -> str:
        """Turn a stopped VM without snapshots into a template."""
        machine = self._get_unlocked(vmid)
        if machine.snapshots:
            raise PveError(500, "unable to create template, because VM contains snapshots")
        if machine.is_template:
            raise PveError(500, "you can't convert a template to a template")
        if self._is_running(machine):
            raise PveError(500, "you can't convert a VM to template if VM is running")

        def work(machine: VmRecord, log: Log) -> None:
            if self._is_running(machine):
                raise PveError(500, "you can't convert a VM to template if VM is running")
            config: dict[str, Value] = {**machine.config, "template": 1}
            if root := vmconfig.root_drive(config):
                config[root[0]] = str(config[root[0]]).replace(f"vm-{vmid}-", f"base-{vmid}-", 1)
                log(f"renamed root disk to {config[root[0]]}")
            self._inventory.put(replace(machine, config=config))

        return self._start_unless_locked("qmtemplate", vmid, user, work)

    def destroy(self, vmid: int, user: str, purge: Callable[[], None] | None = None) -> str:
        """Remove a stopped VM, its disk and its snapshots; `purge` takes it out of other configurations."""
        if self._is_running(self._inventory.get(vmid)):
            raise PveError(500, f"VM {vmid} is running - destroy failed")

        def work(log: Log) -> None:
            with self._clone_source_locks.hold(vmid), self._hypervisor.config_locks.hold(vmid):
                machine = self._get_unlocked(vmid)
                if self._is_running(machine):
                    raise PveError(500, f"VM {vmid} is running - destroy failed")
                if root := vmconfig.root_drive(machine.config):
                    self._storage.check_active(root[1].storage)
                    log(f"removing disk {root[1].volume}")
                    self._inventory.put(machine.with_lock("destroyed"))
                    with self._put_back_on_failure(machine):
                        self._driver.delete_disk(vmid)
                if purge:
                    purge()
                self._inventory.remove(vmid)

        return self._tasks.start("qmdestroy", str(vmid), user, work)

    def _describe_existing(self, vmid: int) -> str:
        return f"VM {vmid} already exists on node '{self._hypervisor.locate(str(vmid)) or NODE}'"

    @contextmanager
    def _delete_on_failure(self, vmid: int, error_prefix: str) -> Iterator[None]:
        """Delete the new VM's disk and configuration if the block fails; raises PveError."""
        try:
            yield
        except (PveError, DriverError, OSError) as error:
            recovery.delete_unfinished(self._inventory, self._driver, vmid)
            raise PveError(500, f"{error_prefix} {error}") from error

    def _make_unique(self, config: Config) -> dict[str, Value]:
        """New MAC addresses and a new hardware id."""
        cards = {index: replace(net, mac=None) for index, net in vmconfig.nets(config).items()}
        return {**self._configuration.assign_macs(cards), "smbios1": f"uuid={uuid.uuid4()}"}


def _rename_volumes(
    config: Config, vmid: int, to_storage: str | None, file_format: str | None = None
) -> dict[str, Value]:
    """The drives of a configuration, with volumes that belong to `vmid`."""
    return {
        key: replace(drive, volume=storage.rename_volume(drive.volume, vmid, to_storage, file_format)).text
        for key, drive in vmconfig.drives(config)
    }
