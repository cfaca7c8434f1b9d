"""What all kinds of operations on VMs share.

Long operations run as tasks, each in its own thread, and return a UPID. Many check the VM twice: before
they respond to the request, and again in the task, which holds the VM's lock. Error messages are those of PVE
(qemu-server, pve-guest-common).
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from lab.pve.driver import DriverError
from lab.pve.hypervisor import EmulatedHypervisor
from lab.pve.inventory import VmRecord
from lab.pve.tasks import Log


class Operations:
    """One kind of operations. Requests that Proxmox VE would reject raise PveError with its status and message."""

    def __init__(self, hypervisor: EmulatedHypervisor) -> None:
        self._hypervisor, self._driver, self._hosts = hypervisor, hypervisor.driver, hypervisor.hosts
        self._inventory, self._storage, self._tasks = hypervisor.inventory, hypervisor.storage, hypervisor.tasks

    def _is_running(self, machine: VmRecord) -> bool:
        return self._hypervisor.status(machine).state != "stopped"

    def _get_unlocked(self, vmid: int) -> VmRecord:
        machine = self._inventory.get(vmid)
        machine.check_lock()
        return machine

    def _start_unless_locked(self, kind: str, vmid: int, user: str, work: Callable[[VmRecord, Log], None]) -> str:
        """Start a task that alone changes the VM's configuration, and fails if the VM has the option `lock`."""

        def run(log: Log) -> None:
            with self._hypervisor.config_locks.hold(vmid):
                work(self._get_unlocked(vmid), log)

        return self._tasks.start(kind, str(vmid), user, run)

    @contextmanager
    def _put_back_on_failure(self, machine: VmRecord) -> Iterator[None]:
        """Store the VM as it was before it was locked if the driver fails in the block."""
        try:
            yield
        except DriverError:
            self._inventory.put(machine)
            raise
