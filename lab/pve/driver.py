"""The interface between the emulated hypervisor and what runs its guests: `lab.guests.driver`."""

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from typing import Literal, Protocol

PowerState = Literal["running", "stopped", "paused"]


@dataclass(frozen=True)
class Nic:
    """One network card: `netN` and `ipconfigN` of a VM's configuration, parsed."""

    index: int
    bridge: str
    mac: str
    address: IPv4Interface | None = None
    gateway: IPv4Address | None = None
    link_down: bool = False


@dataclass(frozen=True)
class DataDisk:
    """A disk besides the root disk: its key in the VM's configuration, and the end of its volume's name (`disk-1`)."""

    key: str
    name: str
    size_bytes: int


@dataclass(frozen=True)
class GuestSpec:
    """Everything that a driver needs to start a guest.

    `name` is its host name, `cpu_units` its CPU weight. The root disk grows to `disk_bytes`. `user` can log in with the
    `authorized_keys`; `password` is a hash. Without `nameservers`, the guest uses the hypervisor's. With `upgrade`,
    cloud-init upgrades the packages at the first boot.

    With `agent`, the guest has a port for the guest agent. Containers ignore the CPU model, and the drive from which
    cloud-init reads its configuration, such as `scsi1`. In a cluster, the NICs are on the bridges of `host`.
    QEMU passes trims on only for the `discarding` drives.
    """

    vmid: int
    name: str
    cores: int
    memory_mib: int
    cpu_units: int = 100
    disk_bytes: int = 0
    data_disks: tuple[DataDisk, ...] = ()
    nics: tuple[Nic, ...] = ()
    user: str = "debian"
    authorized_keys: tuple[str, ...] = ()
    nameservers: tuple[str, ...] = ()
    upgrade: bool = True
    password: str = ""
    cpu: str = "kvm64"
    agent: bool = False
    config_drive: str | None = None
    host: str | None = None
    discarding: tuple[str, ...] = ()


@dataclass(frozen=True)
class GuestStatus:
    """A guest's current state; sizes in bytes, times in seconds."""

    state: PowerState
    pid: int | None = None
    uptime_s: int = 0
    memory_bytes: int = 0


@dataclass(frozen=True)
class ExecResult:
    """The result of a command that ran inside a guest."""

    exit_code: int
    stdout: bytes = b""
    stderr: bytes = b""


@dataclass(frozen=True)
class Interface:
    """A network interface as seen inside a guest."""

    name: str
    mac: str
    addresses: tuple[IPv4Interface, ...]


class DriverError(Exception):
    """A guest operation failed; the message names the guest, the operation and the cause."""


class Driver(Protocol):
    """Runs guests. Every call blocks until it is done and raises `DriverError` when it fails."""

    def create_disk(self, vmid: int, image: Path) -> None:
        """Give `vmid` a root disk imported from the raw file-system image `image`."""

    def create_data_disk(self, vmid: int, name: str) -> None:
        """Give `vmid` an empty data disk. It replaces an old one of this name, which no configuration uses any more."""

    def clone_disk(self, source_vmid: int, vmid: int) -> None:
        """Give `vmid` a copy of each disk of `source_vmid`."""

    def delete_disk(self, vmid: int) -> None:
        """Remove the disks and every snapshot of `vmid`; the guest must be stopped."""

    def start(self, spec: GuestSpec) -> None:
        """Boot the guest; returns when a container's init or a virtual machine's processors run."""

    def stop(self, vmid: int) -> None:
        """Cut the power: disconnect all NICs, drop unsynced writes, and kill. Does nothing to a stopped guest."""

    def shutdown(self, vmid: int, timeout_s: float) -> None:
        """Ask the guest to power off; raises if it is still running after `timeout_s`."""

    def freeze(self, vmid: int) -> None:
        """Stop all processes of the guest, as if they waited for a disk; its kernel may still respond to packets."""

    def suspend(self, vmid: int) -> None:
        """Stop the guest, as if it hung: it responds to no packet, and its links stay up."""

    def resume(self, vmid: int) -> None:
        """Undo `freeze` or `suspend`."""

    def set_link(self, vmid: int, nic_index: int, up: bool) -> None:
        """Connect or disconnect a NIC of a running guest."""

    def connect_to(self, vmid: int, host: str | None) -> None:
        """Move the NICs of a running guest to the bridges of a cluster's host; None: of the single host."""

    def set_cpu_units(self, vmid: int, cpu_units: int) -> None:
        """Change the CPU weight of a running guest."""

    def status(self, vmid: int) -> GuestStatus:
        """Read the guest's power state and resource usage."""

    def execute(self, vmid: int, argv: list[str]) -> ExecResult:
        """Run `argv` as root inside a running guest and wait for it."""

    def interfaces(self, vmid: int) -> tuple[Interface, ...]:
        """List the network interfaces as the guest sees them."""

    def snapshot(self, vmid: int, name: str) -> None:
        """Copy the disks as snapshot `name`; a running guest is suspended while they are copied."""

    def rollback(self, vmid: int, name: str) -> None:
        """Roll the disks back to snapshot `name`; the guest must be stopped."""

    def delete_snapshot(self, vmid: int, name: str) -> None:
        """Delete snapshot `name`."""

    def save_snapshot(self, vmid: int, name: str, archive: Path) -> None:
        """Write the disks of snapshot `name` to the new file `archive`, compressed by zstd."""

    def restore_disks(self, vmid: int, archive: Path) -> None:
        """Give `vmid` the disks that `save_snapshot` wrote to `archive`."""
