"""Changes the configuration of VMs, and turns requested drives and NICs into volumes and MAC addresses."""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from lab.pve import reconfiguration, storage, vmconfig
from lab.pve.driver import DriverError
from lab.pve.errors import PveError, parameter_error
from lab.pve.inventory import VmRecord
from lab.pve.operations import Operations
from lab.pve.tasks import Log
from lab.pve.vmconfig import Config, Drive, Net, Value


class Configuration(Operations):
    """Methods raise PveError."""

    def configure(
        self, vmid: int, updates: Mapping[str, Value], *, deletes: Collection[str], digest: str | None
    ) -> None:
        """Change a configuration. What cannot change in a running guest is pending until its next start."""
        self._inventory.get(vmid)
        with self._hypervisor.config_locks.hold(vmid):
            machine = self._get_unlocked(vmid)
            if digest and digest != machine.digest:
                raise PveError(500, "checksum mismatch (file change by other user?)")
            drives, image, data_disks = self.resolve_drives(vmid, machine.next_config, updates, machine.node)
            detached = vmconfig.detached_volumes(machine.next_config, drives, deletes)
            updates = {**updates, **drives, **detached, **self.assign_macs(vmconfig.nets(updates))}
            reconfiguration.check(machine, updates, deletes)
            present = {drive.volume for _, drive in vmconfig.drives(machine.next_config)}
            self._storage.allocate(item for item in vmconfig.drives(drives) if item[1].volume not in present)
            if image:
                with suppress(DriverError):  # there is a disk if an earlier import was killed
                    self._driver.delete_disk(vmid)
                self._driver.create_disk(vmid, image)
            for name in data_disks:
                self._driver.create_data_disk(vmid, name)
            change = reconfiguration.plan(machine, updates, deletes, self._is_running(machine))
            for index, up in change.links_up.items():
                self._driver.set_link(vmid, index, up)
            if change.cpu_units is not None:
                self._driver.set_cpu_units(vmid, change.cpu_units)
            self._inventory.put(change.machine)

    def configure_task(
        self, vmid: int, updates: Mapping[str, Value], *, deletes: Collection[str], digest: str | None, user: str
    ) -> str:
        """Change a configuration by the task `qmconfig`."""
        self._inventory.get(vmid)

        def work(log: Log) -> None:
            log(f"update VM {vmid}: {', '.join(sorted([*updates, *deletes]))}")
            self.configure(vmid, updates, deletes=deletes, digest=digest)

        return self._tasks.start("qmconfig", str(vmid), user, work)

    def resize(self, vmid: int, disk: str, size: str, user: str) -> str:
        """Enlarge a disk by `+2G` or to `4G`; the file system grows at the next start."""
        machine = self._get_unlocked(vmid)
        if disk not in machine.config:
            raise PveError(500, f"disk '{disk}' does not exist")
        if Drive.parse(str(machine.config[disk])).is_cloudinit:
            raise PveError(500, "you can't resize a cdrom")

        def work(machine: VmRecord, log: Log) -> None:
            drive = Drive.parse(str(machine.config[disk]))
            actual_bytes = self._storage.read_size(drive)
            size_bytes = vmconfig.parse_size(size.removeprefix("+")) + (actual_bytes if size[0] == "+" else 0)
            if size_bytes < actual_bytes:
                raise PveError(500, "shrinking disks is not supported")
            if size_bytes == actual_bytes:
                return
            if not self._is_running(machine):  # a running guest's QEMU does it, with a longer timeout
                self._storage.grow(drive, size_bytes)
            log(f"size of {disk}: {vmconfig.format_size(size_bytes)}")
            config = {**machine.config, disk: drive.with_size(size_bytes).text}
            self._inventory.put(replace(machine, config=config))

        return self._start_unless_locked("resize", vmid, user, work)

    def assign_macs(self, nets: Mapping[int, Net]) -> dict[str, Value]:
        """The `netN` values of `nets`; a NIC without a MAC address gets an unused one."""
        used_macs = self._inventory.macs()
        options: dict[str, Value] = {}
        for index, net in nets.items():
            mac = net.mac or vmconfig.generate_mac(used_macs)
            used_macs.add(mac)
            options[f"net{index}"] = replace(net, mac=mac).text
        return options

    def resolve_drives(
        self, vmid: int, current: Config, options: Mapping[str, Value], node: str
    ) -> tuple[dict[str, Value], Path | None, list[str]]:
        """Turn the requested drives into volumes.

        Also returns the image to import as root disk, and the names of new data disks. As on PVE, `storage:GiB` creates
        an empty disk even if the drive has one already.
        """
        resolved: dict[str, Value] = {}
        data_disks: list[str] = []
        root = vmconfig.root_drive(current)
        image: Path | None = None
        for key, drive in vmconfig.drives(options):
            if drive.storage:
                self._storage.check_exists(drive.storage)
            file_format = drive.options.get("format")
            if drive.is_cloudinit:
                self._storage.check_accepts_disks(drive.storage)
                volume = storage.name_volume(drive.storage, vmid, "cloudinit", file_format or "qcow2")
                resolved[key] = replace(drive, volume=volume, options={**drive.options, "media": "cdrom"}).text
            elif drive.new_size_gib is not None:
                self._storage.check_accepts_disks(drive.storage)
                source = drive.options.get("import-from")
                rest = {name: value for name, value in drive.options.items() if name not in ("import-from", "format")}
                size_bytes = int(drive.new_size_gib * vmconfig.SIZE_UNITS["G"])
                # An empty disk after the root disk is a data disk.
                if source is None and (image or root) and key.startswith("scsi") and key > (root or ("",))[0]:
                    number = vmconfig.next_disk_number({**current, **resolved})
                    data_disks.append(f"disk-{number}")
                    volume = storage.name_volume(drive.storage, vmid, f"disk-{number}", file_format)
                    resolved[key] = Drive(volume, rest).with_size(size_bytes).text
                    continue
                if source is None or image or root:
                    expected = "a lab guest's first disk is its root disk, created with import-from; others are on scsi"
                    raise parameter_error({key: expected})
                image = self._storage.import_image(source, node)
                root_disk = Drive(storage.name_volume(drive.storage, vmid, "disk-0", file_format), rest)
                resolved[key] = root_disk.with_size(max(size_bytes, image.stat().st_size)).text
            elif key not in current or Drive.parse(str(current[key])).volume != drive.volume:
                raise PveError(500, f"volume '{drive.volume}' does not exist")
            elif "size" not in drive.options:  # PVE corrects a given size too; here it stands for a smaller volume
                resolved[key] = drive.with_size(self._storage.read_size(Drive.parse(str(current[key])))).text
        return resolved, image, data_disks
