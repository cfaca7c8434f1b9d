"""Runs guests as containers, and those that the environment's `provider_options` name as virtual machines."""

import json
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from common.atomic_file import write_json
from lab.guests.base import driver_errors
from lab.guests.container import LxcDriver
from lab.guests.disk import GuestDisk
from lab.guests.folder import GuestFolder
from lab.guests.virtual import qemu
from lab.guests.virtual.driver import QemuDriver
from lab.paths import Paths
from lab.pve.driver import Driver, DriverError, ExecResult, GuestSpec, Interface

ALL = "all"


@dataclass(frozen=True)
class VirtualMachines:
    """The names of the guests to run as virtual machines, or ALL, and the image of their root disk."""

    names: Collection[str] = ()
    image: str = ""

    def __contains__(self, name: str) -> bool:
        return name in self.names or ALL in self.names

    @classmethod
    def read(cls, paths: Paths) -> Self:
        """Read what `write` stored; no names if there is no file."""
        file = cls._file(paths)
        return cls(**json.loads(file.read_text())) if file.exists() else cls()

    def write(self, paths: Paths) -> None:
        """Store the names for the lab's daemon."""
        paths.state.mkdir(parents=True, exist_ok=True)
        write_json(self._file(paths), {"names": sorted(self.names), "image": self.image})

    @staticmethod
    def _file(paths: Paths) -> Path:
        return paths.state / "virtual-machines.json"


class GuestDriver:
    """The `lab.pve.driver.Driver` of the lab's daemon: passes all calls but those below to the guest's own driver."""

    def __init__(self, paths: Paths, lxcfs: Path | None = None, ca_certificate: Path | None = None) -> None:
        self._paths = paths
        self._ca_certificate = ca_certificate
        self._containers = LxcDriver(paths, lxcfs, ca_certificate)
        self._virtual_machines = QemuDriver(paths)

    def _folder(self, vmid: int) -> GuestFolder:
        return GuestFolder(self._paths.state / "guests" / str(vmid))

    def __getattr__(self, operation: str) -> Callable[..., Any]:
        """An operation of `Driver`, whose first argument is the guest's id."""
        if operation not in vars(Driver):
            raise AttributeError(operation)
        return lambda vmid, *arguments: getattr(self._find_driver(vmid), operation)(vmid, *arguments)

    def _find_driver(self, vmid: int) -> Driver:
        """The driver for the guest's root disk: only those of virtual machines have partitions."""
        return self._virtual_machines if self._folder(vmid).root_disk.is_partitioned else self._containers

    def execute(self, vmid: int, argv: list[str]) -> ExecResult:
        """Run a command in a guest whose agent responds."""
        return self._find_driver_with_agent(vmid).execute(vmid, argv)

    def interfaces(self, vmid: int) -> tuple[Interface, ...]:
        """List the interfaces of a guest whose agent responds."""
        return self._find_driver_with_agent(vmid).interfaces(vmid)

    def _find_driver_with_agent(self, vmid: int) -> Driver:
        """The host can enter a container without an agent. Proxmox VE cannot, and so the lab must not."""
        driver = self._find_driver(vmid)
        if driver is self._containers:
            self._containers.ping_agent(vmid)
        return driver

    def create_disk(self, vmid: int, image: Path) -> None:
        """Import a container's disk. The guest's name, which decides its kind, is only known at its first start."""
        self._containers.create_disk(vmid, image)

    def start(self, spec: GuestSpec) -> None:
        """Boot the guest; before its first boot, replace its disk if it is to be a virtual machine."""
        virtual_machines = VirtualMachines.read(self._paths)
        if spec.name in virtual_machines and self._find_driver(spec.vmid) is self._containers:
            self._convert(spec, Path(virtual_machines.image))
        self._find_driver(spec.vmid).start(spec)

    def restore_disks(self, vmid: int, archive: Path) -> None:
        """Extract the disks; the new guest is of the same kind as the saved one."""
        self._containers.restore_disks(vmid, archive)

    def stop_without_loss(self, vmid: int) -> None:
        """Stop a guest for which a real host would have waited longer; a container keeps what it has written."""
        driver = self._containers if vmid in self._containers.running() else self._virtual_machines
        with suppress(DriverError):  # it has just stopped by itself
            driver.sync_disks(vmid)
        driver.stop(vmid)

    def running(self) -> tuple[int, ...]:
        """List the running guests, including suspended ones."""
        return (*self._containers.running(), *self._virtual_machines.running())

    def _convert(self, spec: GuestSpec, image: Path) -> None:
        """Replace the disk of a guest that has never booted with a virtual machine's."""
        folder = self._folder(spec.vmid)
        if folder.booted_marker.exists():
            raise DriverError(
                f"guest {spec.vmid}: start failed: {spec.name} was built as a container; delete it, then the next "
                "build creates a virtual machine"
            )
        with driver_errors(spec.vmid, "import of a virtual machine's disk"):
            folder.root_disk.copy_from(GuestDisk(image))
            if self._ca_certificate:
                qemu.add_ca_certificate(folder.root_disk.image, self._ca_certificate)
