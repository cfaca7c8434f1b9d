"""Emulates the VMs of Proxmox VE, on one host or in a cluster (`lab.pve.cluster`). A driver runs them.

The operations on VMs are in `creation`, `configuration`, `power`, `snapshots`, `migration` and `backups`.
"""

import threading
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import IPv4Interface

from lab.paths import Paths
from lab.pve import recovery, vmconfig
from lab.pve.agent import GuestAgent
from lab.pve.driver import Driver, DriverError, GuestStatus
from lab.pve.errors import PveError
from lab.pve.hosts import NODE, Hosts
from lab.pve.inventory import ConfigLocks, Inventory, VmRecord
from lab.pve.storage import Storage
from lab.pve.tasks import Tasks

ROOT = "root@pam"
POOL = "haproof"  # the only pool
STOPPED = GuestStatus("stopped")
RESOURCES_REFRESH_S = 10  # pvestatd's $updatetime
RESOURCES_EXPIRY_S = 300  # pmxcfs keeps what a lost host last reported of its VMs


@dataclass(frozen=True)
class NodeBridge:
    """A bridge of the node and the node's own address on it."""

    name: str
    address: IPv4Interface


# Two networks as in the baseline design, and two for a second site.
BRIDGES = (
    NodeBridge("vmbr1", IPv4Interface("172.31.0.1/24")),
    NodeBridge("vmbr2", IPv4Interface("10.20.20.1/24")),
    NodeBridge("vmbr3", IPv4Interface("172.31.1.1/24")),
    NodeBridge("vmbr4", IPv4Interface("10.20.21.1/24")),
)


class EmulatedHypervisor:
    """The VMs of all hosts.

    The constructor reads `paths.state` and, through the driver, cleans up after a daemon that was killed. Requests that
    Proxmox VE would reject raise PveError with its status and message.
    """

    node = NODE
    bridges = BRIDGES
    name_servers: tuple[str, ...] = (str(BRIDGES[0].address.ip),)  # of each host

    def __init__(
        self, paths: Paths, driver: Driver, *, lock_timeout_s: float = 10.0, hosts: Hosts | None = None
    ) -> None:
        self.state = paths.state
        self.hosts = hosts or Hosts(paths.state)
        # Held while a host loses its power, and while a running guest changes its host.
        self.placement_lock = threading.RLock()
        self.hanging: set[int] = set()  # frozen because their storage is away
        self.inventory = Inventory(paths.state / "qemu-server", NODE)
        self.tasks = Tasks(paths.state / "tasks", NODE, self.locate)
        self.storage = Storage(paths.state / "storage", self.inventory, self.hosts)
        self.agent = GuestAgent(driver, self.inventory)
        # By VM id, as of the last `refresh_resources`.
        self.refreshed_resources: Mapping[int, tuple[VmRecord, GuestStatus]] = {}
        self.driver = driver
        self.config_locks = ConfigLocks(lock_timeout_s)
        self.closing = threading.Event()
        recovery.recover(self.inventory, driver)
        self.refresh_resources()

    def close(self, timeout_s: float = 10.0) -> None:
        """Accept no new task, and wait up to `timeout_s` for running ones."""
        self.closing.set()
        self.tasks.close(timeout_s)

    def refresh_resources(self) -> None:
        """Update what `/cluster/resources` shows, as pvestatd does every `RESOURCES_REFRESH_S` seconds."""
        current = {}
        for machine in self.inventory:
            host = self.hosts.get(machine.node)
            if host.is_up:
                with suppress(DriverError):
                    current[machine.vmid] = (machine, self.status(machine))
            elif (
                machine.vmid in self.refreshed_resources and self.hosts.clock.now_s() < host.cut_s + RESOURCES_EXPIRY_S
            ):
                current[machine.vmid] = self.refreshed_resources[machine.vmid]
        self.refreshed_resources = current

    def status(self, machine: VmRecord) -> GuestStatus:
        """A guest's current status; one that is being created counts as stopped. Raises DriverError."""
        status = self.driver.status(machine.vmid) if _has_disk(machine) else STOPPED
        return replace(status, state="running") if status.state == "paused" and machine.vmid in self.hanging else status

    def locate(self, subject: str) -> str | None:
        """The host of the VM that a task is about."""
        return next((machine.node for machine in self.inventory if str(machine.vmid) == subject), None)

    def pool_of(self, vmid: int) -> str | None:
        """The VM's pool, whose privileges apply to it."""
        try:
            return self.inventory.get(vmid).pool
        except PveError:  # there is no such VM, or a task has just deleted it
            return None

    @staticmethod
    def check_pool(name: str | None) -> None:
        """Raise PVE's error for a pool that does not exist."""
        if name not in (None, POOL):
            raise PveError(403, f"Permission check failed (pool '{name}' does not exist)")


def _has_disk(machine: VmRecord) -> bool:
    return machine.lock not in ("create", "clone") and vmconfig.root_drive(machine.config) is not None
