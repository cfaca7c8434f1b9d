"""What containers and virtual machines have in common: disks, snapshots, and a process on the host."""

import os
import shutil
import subprocess
import threading
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from common.poll import DeadlineExceeded, NotYet, poll
from lab.daemon import network
from lab.daemon.cgroup import Cgroup
from lab.guests.boot import host_interface_name
from lab.guests.cpu_weight import CpuWeight
from lab.guests.disk import GuestDisk
from lab.guests.folder import GuestFolder
from lab.host_command import run
from lab.paths import Paths
from lab.pve.driver import DriverError, GuestSpec, GuestStatus

STOP_TIMEOUT_S = 30.0
SHUTDOWN_RETRY_S = 5.0

ZSTD = "--use-compress-program=zstd -1"  # tar adds -d to decompress


@contextmanager
def driver_errors(vmid: int, operation: str) -> Iterator[None]:
    """Turn errors into a DriverError that names the guest and the operation."""
    try:
        yield
    except (OSError, DeadlineExceeded) as error:
        raise DriverError(f"guest {vmid}: {operation} failed: {error}") from error


@dataclass
class RunningGuest:
    """A guest and the process that runs it: `lxc-start` or QEMU.

    When the process exits, `cleanup` releases what the guest used. Then `stopped` is set.
    """

    spec: GuestSpec
    process: subprocess.Popen[bytes]
    cleanup: ExitStack
    suspended: bool = False
    stopped: threading.Event = field(default_factory=threading.Event)


class BaseDriver(ABC):
    """The part of a `lab.pve.driver.Driver` that is the same for containers and virtual machines.

    Methods raise DriverError, as `Driver` says.
    """

    def __init__(self, paths: Paths) -> None:
        self._guests = paths.state / "guests"
        self._cgroup = Cgroup(paths.run.name)
        self._running: dict[int, RunningGuest] = {}
        self._weights: dict[int, CpuWeight] = {}
        self._locks: dict[int, threading.RLock] = {}
        self._locks_guard = threading.RLock()

    @abstractmethod
    def _kill(self, guest: RunningGuest) -> None:
        """Kill all processes of a guest, and drop what it has not synced; raises OSError or DeadlineExceeded."""

    @abstractmethod
    def _request_shutdown(self, guest: RunningGuest) -> None:
        """Ask the guest to power off; raises OSError."""

    @abstractmethod
    def _set_suspended(self, guest: RunningGuest, suspended: bool) -> None:
        """Suspend or resume a guest; raises OSError or DeadlineExceeded."""

    @abstractmethod
    def _find_pid(self, guest: RunningGuest) -> int | None:
        """The process whose age is the guest's uptime; None while the guest starts or reboots."""

    @abstractmethod
    def _sync_disks(self, vmid: int) -> None:
        """Flush a suspended guest's writes to the image files of its disks; raises OSError."""

    # -- power

    def stop(self, vmid: int) -> None:
        """Disconnect the NICs, then kill: as in a power cut, peers do not see that connections close."""
        with self._lock(vmid):
            guest = self._running.get(vmid)
            if guest is None:
                return
            for nic in guest.spec.nics:
                network.set_link(host_interface_name(vmid, nic.index), up=False)
            with driver_errors(vmid, "stop"):
                self._kill(guest)
            if not guest.stopped.wait(STOP_TIMEOUT_S):
                raise DriverError(f"guest {vmid}: stop failed: some of its processes are still running")

    def shutdown(self, vmid: int, timeout_s: float) -> None:
        """Ask the guest to power off, and repeat that: a guest that is still booting ignores it."""
        guest = self._running.get(vmid)
        if guest is None:
            return

        def power_off() -> bool:
            with suppress(OSError):  # the process may have exited
                self._request_shutdown(guest)
            if not guest.stopped.wait(min(timeout_s, SHUTDOWN_RETRY_S)):
                raise NotYet("the guest is still running")
            return True

        with driver_errors(vmid, "shutdown"):
            poll("power-off", power_off, timeout_s=timeout_s, interval_s=0)

    def sync_disks(self, vmid: int) -> None:
        """Write what a container has not synced, as the rest of its shutdown would."""
        with self._lock(vmid), driver_errors(vmid, "sync of its disks"):
            if self.status(vmid).state != "stopped":
                self._sync_disks(vmid)

    def freeze(self, vmid: int) -> None:
        """Freeze a container's processes, or pause a virtual machine's processors."""
        self._suspend_or_resume(vmid, suspended=True)

    def suspend(self, vmid: int) -> None:
        """Freeze the guest. That is enough if it has its own kernel."""
        self.freeze(vmid)

    def resume(self, vmid: int) -> None:
        """Undo `freeze` or `suspend`."""
        self._suspend_or_resume(vmid, suspended=False)

    def _suspend_or_resume(self, vmid: int, suspended: bool) -> None:
        operation = "suspend" if suspended else "resume"
        guest = self._require_running(vmid, operation)
        with driver_errors(vmid, operation):
            self._set_suspended(guest, suspended)
        guest.suspended = suspended

    def connect_to(self, vmid: int, host: str | None) -> None:
        """Move the NICs to another host's bridges; they stay there when the guest reboots itself."""
        operation = f"move to the bridges of {host or 'the single host'}"
        guest = self._require_running(vmid, operation)
        with driver_errors(vmid, operation):
            self._folder(vmid).host_file.write_text(host or "")
            for nic in guest.spec.nics:
                network.move_link(host_interface_name(vmid, nic.index), network.name_bridge(host, nic.bridge))

    def set_cpu_units(self, vmid: int, cpu_units: int) -> None:
        """Set the CPU weight of the guest's cgroup; a guest that boots gets it afterwards."""
        operation = f"change of its CPU weight to {cpu_units}"
        self._require_running(vmid, operation)
        with driver_errors(vmid, operation):
            self._weights[vmid].set_cpu_units(cpu_units)

    # -- status

    def running(self) -> tuple[int, ...]:
        """List the running guests, including suspended ones."""
        return tuple(sorted(self._running.copy()))

    def status(self, vmid: int) -> GuestStatus:
        """Read the guest's process and the counters of its cgroup."""
        guest = self._running.get(vmid)
        if guest is None or guest.stopped.is_set():
            return GuestStatus("stopped")
        cgroup = self._cgroup.child(str(vmid))
        pid = self._find_pid(guest)
        return GuestStatus(
            state="paused" if guest.suspended else "running",
            pid=pid,
            uptime_s=_read_uptime_s(pid) if pid else 0,
            memory_bytes=cgroup.read_memory_bytes(),
        )

    # -- disks and snapshots

    def create_disk(self, vmid: int, image: Path) -> None:
        """Create the guest's folder, with a copy of `image` as the root disk."""
        with self._create_folder(vmid) as folder:
            folder.root_disk.copy_from(GuestDisk(image))

    def create_data_disk(self, vmid: int, name: str) -> None:
        """Create an empty file; it gets its size at the next start."""
        with self._lock(vmid), driver_errors(vmid, f"creation of {name}"):
            self._folder(vmid).data_disk(name).create_empty()

    def clone_disk(self, source_vmid: int, vmid: int) -> None:
        """Copy the source's disks; a running source is suspended while they are copied."""
        with self._lock(source_vmid):
            source = self._folder(source_vmid)
            with self._create_folder(vmid) as folder, self._while_suspended(source_vmid):
                folder.root_disk.copy_from(source.root_disk)
                _copy_data_disks(source, folder)

    def delete_disk(self, vmid: int) -> None:
        """Delete the guest's folder."""
        with self._lock(vmid):
            self._require_stopped(vmid, "deletion of its disk")
            folder = self._folder(vmid).path
            # Renamed first: an interrupted deletion must not leave half a disk that looks complete.
            renamed = folder.with_name(f"{vmid}.deleted")
            shutil.rmtree(renamed, ignore_errors=True)
            folder.rename(renamed)
            shutil.rmtree(renamed)

    def snapshot(self, vmid: int, name: str) -> None:
        """Copy the disks; a running guest is suspended while they are copied."""
        with self._lock(vmid):
            folder = self._folder(vmid)
            root_disk_copy = folder.root_disk_snapshot(name)
            if root_disk_copy.image.exists():
                raise DriverError(f"guest {vmid}: snapshot {name} exists already: delete it first")
            with self._while_suspended(vmid), driver_errors(vmid, f"snapshot {name}"):
                _copy_data_disks(folder, folder.data_disk_snapshots(name))
                root_disk_copy.copy_from(folder.root_disk)

    def rollback(self, vmid: int, name: str) -> None:
        """Replace the disks, one after another, with copies of the snapshot."""
        with self._lock(vmid):
            self._require_stopped(vmid, f"rollback to {name}")
            folder, root_disk_copy = self._folder(vmid), self._find_snapshot(vmid, name)
            with driver_errors(vmid, f"rollback to {name}"):
                _copy_data_disks(folder.data_disk_snapshots(name), folder)
                folder.root_disk.copy_from(root_disk_copy)

    def delete_snapshot(self, vmid: int, name: str) -> None:
        """Delete the snapshot's copies."""
        with self._lock(vmid):
            root_disk_copy = self._find_snapshot(vmid, name)
            shutil.rmtree(self._folder(vmid).data_disk_snapshots(name).path, ignore_errors=True)
            root_disk_copy.image.unlink()

    def save_snapshot(self, vmid: int, name: str, archive: Path) -> None:
        """Write the snapshot's copies with tar, without their holes."""
        with driver_errors(vmid, f"archive of snapshot {name}"):
            folder, root_disk_copy = self._folder(vmid), self._find_snapshot(vmid, name).image
            data_disk_copies = folder.data_disk_snapshots(name).path
            members = [f"--directory={root_disk_copy.parent}", root_disk_copy.name]
            if data_disk_copies.exists():
                members += [f"--directory={data_disk_copies}", *(path.name for path in data_disk_copies.iterdir())]
            # The archive is laid out as a guest's folder: `restore_disks` extracts it into one.
            rename = f"--transform=s,^{name}$,{folder.root_disk.image.name},"
            run("tar", "--create", "--sparse", f"--file={archive}", ZSTD, rename, *members)

    def restore_disks(self, vmid: int, archive: Path) -> None:
        """Extract the disks into a new folder."""
        with self._create_folder(vmid) as folder:
            run("tar", "--extract", "--sparse", f"--file={archive}", ZSTD, f"--directory={folder.path}")

    # -- internals

    def _watch(self, guest: RunningGuest) -> None:
        """Register a started guest, adjust its CPU weight, and clean up when it stops."""
        vmid = guest.spec.vmid
        weight = CpuWeight(self._cgroup.child(str(vmid)), guest.spec.cpu_units, self._count_guests, self._count_booting)
        self._weights[vmid], self._running[vmid] = weight, guest
        arguments = (lambda: self._find_pid(guest), guest.stopped)
        threading.Thread(target=weight.follow_boots, args=arguments, name=f"weight-{vmid}", daemon=True).start()
        threading.Thread(target=self._clean_up_after, args=(guest,), name=f"guest-{vmid}", daemon=True).start()

    def _clean_up_after(self, guest: RunningGuest) -> None:
        """Wait until the guest's process exits, then release what the guest used. A reboot does not end the process."""
        guest.process.wait()
        try:
            guest.cleanup.close()
        finally:
            del self._running[guest.spec.vmid]
            with suppress(OSError):  # the cgroup may be gone while the lab stops
                self._update_cpu_weight()
            guest.stopped.set()

    def _update_cpu_weight(self) -> None:
        """Set the CPU weight of the lab's cgroup: a cgroup's default, 100, times the number of running guests."""
        self._cgroup.set_cpu_weight(100 * self._count_guests())

    def _count_guests(self) -> int:
        """The number of running guests of all drivers, and at least 1; raises OSError."""
        return max(1, len({name for path in self._cgroup.paths() for name in os.listdir(path) if name.isdigit()}))

    def _count_booting(self) -> int:
        running = [vmid for vmid, guest in list(self._running.items()) if not guest.stopped.is_set()]
        return sum(self._weights[vmid].is_booting for vmid in running)

    def _require_running(self, vmid: int, operation: str) -> RunningGuest:
        guest = self._running.get(vmid)
        if guest is None or guest.stopped.is_set():
            raise DriverError(f"guest {vmid}: {operation} failed: it is not running")
        return guest

    def _require_active(self, vmid: int, operation: str) -> RunningGuest:
        """Like `_require_running`, and the guest must not be suspended."""
        guest = self._require_running(vmid, operation)
        if guest.suspended:
            raise DriverError(f"guest {vmid}: {operation} failed: it is suspended")
        return guest

    def _require_stopped(self, vmid: int, operation: str) -> None:
        if self.status(vmid).state != "stopped":
            raise DriverError(f"guest {vmid}: {operation} failed: it is running")

    def _folder(self, vmid: int) -> GuestFolder:
        folder = GuestFolder(self._guests / str(vmid))
        if not folder.root_disk.image.is_file():
            raise DriverError(f"guest {vmid}: it has no disk at {folder.path}")
        return folder

    def _find_snapshot(self, vmid: int, name: str) -> GuestDisk:
        """The snapshot's copy of the root disk; raises DriverError if there is no such snapshot."""
        root_disk_copy = self._folder(vmid).root_disk_snapshot(name)
        if not root_disk_copy.image.is_file():
            raise DriverError(f"guest {vmid}: there is no snapshot {name}")
        return root_disk_copy

    def _lock(self, vmid: int) -> threading.RLock:
        with self._locks_guard:
            return self._locks.setdefault(vmid, threading.RLock())

    @contextmanager
    def _create_folder(self, vmid: int) -> Iterator[GuestFolder]:
        """Create a guest's folder under a temporary name, and rename it when the block has filled it."""
        folder, partial = self._guests / str(vmid), self._guests / f"{vmid}.partial"
        with self._lock(vmid):
            if folder.exists():
                raise DriverError(f"guest {vmid}: it has a disk already at {folder}")
            shutil.rmtree(partial, ignore_errors=True)
            partial.mkdir(parents=True)
            try:
                with driver_errors(vmid, "creation of its disk"):
                    yield GuestFolder(partial)
            except BaseException:
                shutil.rmtree(partial, ignore_errors=True)
                raise
            partial.rename(folder)

    @contextmanager
    def _while_suspended(self, vmid: int) -> Iterator[None]:
        """Freeze a running guest and sync its disks; resume it after the block."""
        state = self.status(vmid).state
        if state == "stopped":
            yield
            return
        if state == "running":
            self.freeze(vmid)
        try:
            with driver_errors(vmid, "sync of its disks"):
                self._sync_disks(vmid)
            yield
        finally:
            if state == "running":
                self.resume(vmid)


def _copy_data_disks(source: GuestFolder, target: GuestFolder) -> None:
    for name, disk in source.data_disks.items():
        target.data_disk(name).copy_from(disk)


def _read_uptime_s(pid: int) -> int:
    """How long a process has run: now minus field 22, its start in ticks since boot (proc(5))."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return 0
    now_s = float(Path("/proc/uptime").read_text().split()[0])
    return max(0, int(now_s - int(fields[19]) / os.sysconf("SC_CLK_TCK")))
