"""Runs guests as LXC system containers."""

import json
import os
import shlex
import shutil
import subprocess
from contextlib import ExitStack, closing, suppress
from ipaddress import IPv4Interface
from pathlib import Path

from common.poll import DeadlineExceeded, NotYet, poll
from lab.daemon import namespace, network
from lab.daemon.cgroup import list_hierarchies
from lab.guests import agent_port, unsynced
from lab.guests.base import BaseDriver, RunningGuest, driver_errors
from lab.guests.boot import POWEROFF_SIGNAL, host_interface_name, render_lxc_config, render_setup_script
from lab.guests.disk import sync_mounted
from lab.guests.folder import GuestFolder
from lab.guests.login import attach_command
from lab.guests.virtual.monitor import Agent
from lab.host_command import run
from lab.paths import Paths
from lab.pve.driver import DriverError, ExecResult, GuestSpec, Interface

START_TIMEOUT_S = 30.0


class LxcDriver(BaseDriver):
    """The `lab.pve.driver.Driver` of Debian's LXC 5.0; runs inside the lab's namespaces.

    `lxcfs` is the mount point of a running lxcfs, if there is one. Guests trust `ca_certificate`. Methods raise
    DriverError, as `Driver` says.
    """

    def __init__(self, paths: Paths, lxcfs: Path | None = None, ca_certificate: Path | None = None) -> None:
        super().__init__(paths)
        self._run = paths.run
        self._roots = paths.guest_roots
        self._lxc = paths.run / "lxc"
        self._lxcfs = lxcfs
        self._ca_certificate = ca_certificate

    def start(self, spec: GuestSpec) -> None:
        """Configure the root file system as cloud-init would, and boot; init runs when this returns."""
        vmid = spec.vmid
        with self._lock(vmid):
            self._require_stopped(vmid, "start")
            folder, root = self._folder(vmid), self._root(vmid)
            with ExitStack() as cleanup:
                for cgroup in (f"monitor-{vmid}", str(vmid)):
                    cleanup.callback(self._cgroup.child(cgroup).remove)
                cleanup.callback(shutil.rmtree, self._lxc / str(vmid), ignore_errors=True)
                with driver_errors(vmid, "mount of its disk"):
                    folder.root_disk.mount(root, spec.disk_bytes)
                cleanup.callback(folder.root_disk.unmount, root)
                self._set_up(spec, folder, root)
                process = self._launch(spec, folder, root, cleanup)
                cleanup.enter_context(unsynced.writing_back(lambda: self._list_settled_mounts(vmid)))
                guest = RunningGuest(spec, process, cleanup.pop_all())
            self._watch(guest)
            try:
                poll("init", lambda: self._is_init_running(guest), timeout_s=START_TIMEOUT_S, interval_s=0.02)
            except DeadlineExceeded as error:
                self.stop(vmid)
                raise DriverError(f"guest {vmid}: start failed: {error}; {_read_lxc_errors(folder.lxc_log)}") from error
            self._update_cpu_weight()

    def suspend(self, vmid: int) -> None:
        """Freeze the guest and drop the packets to it: the shared kernel would still accept its connections."""
        super().suspend(vmid)
        self._set_delivery(vmid, "suspend", delivers=False)

    def resume(self, vmid: int) -> None:
        """Undo `freeze` or `suspend`."""
        self._set_delivery(vmid, "resume", delivers=True)
        super().resume(vmid)

    def set_link(self, vmid: int, nic_index: int, up: bool) -> None:
        """Connect or disconnect a NIC; it stays so when the guest reboots itself."""
        operation = f"change of net{nic_index}"
        guest = self._require_running(vmid, operation)
        if nic_index not in {nic.index for nic in guest.spec.nics}:
            raise DriverError(f"guest {vmid}: {operation} failed: it has no such NIC")
        name = host_interface_name(vmid, nic_index)
        _mark_nic(self._folder(vmid), name, up)
        if not network.set_link(name, up):
            raise DriverError(
                f"guest {vmid}: {operation} failed: there is no interface {name} (is the guest rebooting?)"
            )

    def execute(self, vmid: int, argv: list[str]) -> ExecResult:
        """Run a command as root inside, with a clean environment."""
        self._require_active(vmid, "command")
        done = subprocess.run(
            attach_command(self._run, vmid, argv), stdin=subprocess.DEVNULL, capture_output=True, check=False, cwd="/"
        )
        return ExecResult(done.returncode, done.stdout, done.stderr)

    def interfaces(self, vmid: int) -> tuple[Interface, ...]:
        """Read the guest's interfaces from the host: this needs no program in the guest."""
        pid = self._find_pid(self._require_running(vmid, "list of interfaces"))
        with driver_errors(vmid, "list of interfaces"):
            listing = run("nsenter", f"--net=/proc/{pid}/ns/net", "ip", "-j", "address")
        return tuple(
            Interface(
                name=link["ifname"],
                mac=link.get("address", "00:00:00:00:00:00"),
                addresses=tuple(
                    IPv4Interface(f"{a['local']}/{a['prefixlen']}") for a in link["addr_info"] if a["family"] == "inet"
                ),
            )
            for link in json.loads(listing)
        )

    def ping_agent(self, vmid: int) -> None:
        """Raise DriverError unless the guest runs an agent that responds."""
        operation = "ping of its guest agent"
        self._require_active(vmid, operation)
        pid = self._find_pid(self._require_running(vmid, operation))
        with (
            driver_errors(vmid, operation),
            closing(Agent(Path(f"/proc/{pid}/root{agent_port.SOCKET}"))) as agent,
        ):
            agent.call("guest-ping")

    # -- internals

    def _kill(self, guest: RunningGuest) -> None:
        """Freeze first: no process may notice that one disk is gone, and write to another."""
        vmid = guest.spec.vmid
        cgroup, folder = self._cgroup.child(str(vmid)), GuestFolder(self._guests / str(vmid))
        cgroup.request_state(frozen=True)
        try:
            for mount_point in self._list_mounts(vmid):
                with suppress(FileNotFoundError, ProcessLookupError):  # the guest has just stopped by itself
                    unsynced.drop_unsynced(mount_point, [folder.root_disk, *folder.data_disks.values()])
        finally:
            self._run_lxc_tool("lxc-stop", vmid, "--kill")
            # lxc-stop can miss a guest whose command socket is gone, or that forks while it is killed.
            cgroup.kill()

    def _request_shutdown(self, guest: RunningGuest) -> None:
        if pid := self._find_pid(guest):
            os.kill(pid, POWEROFF_SIGNAL)

    def _set_suspended(self, guest: RunningGuest, suspended: bool) -> None:
        self._cgroup.child(str(guest.spec.vmid)).freeze(suspended)

    def _set_delivery(self, vmid: int, operation: str, *, delivers: bool) -> None:
        guest = self._require_running(vmid, operation)
        with driver_errors(vmid, operation):
            for nic in guest.spec.nics:
                network.set_delivery(host_interface_name(vmid, nic.index), delivers)

    def _find_pid(self, guest: RunningGuest) -> int | None:
        """Find init: the child of LXC's process."""
        monitor = guest.process.pid
        try:
            children = Path(f"/proc/{monitor}/task/{monitor}/children").read_text().split()
        except (FileNotFoundError, ProcessLookupError):
            return None
        return int(children[0]) if children else None

    def _sync_disks(self, vmid: int) -> None:
        for mount_point in self._list_mounts(vmid):
            sync_mounted(mount_point)

    def _list_mounts(self, vmid: int) -> list[Path]:
        """Where the guest's disks are mounted, one directory each, as paths that this process can open."""
        guest = self._running.get(vmid)
        pid = self._find_pid(guest) if guest and guest.spec.data_disks else None
        try:
            directories = find_disk_mounts(Path(f"/proc/{pid}/mountinfo").read_text()) if pid else []
        except OSError:  # init has exited
            directories = []
        return [self._root(vmid), *(Path(f"/proc/{pid}/root{one}") for one in directories if one != "/")]

    def _list_settled_mounts(self, vmid: int) -> list[Path]:
        """Without those in the guest's /run, which last a moment: a disk cannot be unmounted while it is synced."""
        return [path for path in self._list_mounts(vmid) if not path.match("/proc/*/root/run/*")]

    def _root(self, vmid: int) -> Path:
        """The mount point of the guest's root disk."""
        return self._roots / str(vmid)

    def _set_up(self, spec: GuestSpec, folder: GuestFolder, root: Path) -> None:
        """Configure the mounted root file system, and write the script that connects the NICs."""
        certificate = self._ca_certificate.read_text() if self._ca_certificate else ""
        script = render_setup_script(spec, first_boot=not folder.booted_marker.exists(), ca_certificate=certificate)
        devices = root / "dev"
        devices.mkdir(exist_ok=True)
        namespace.mount("/dev", devices, flags=namespace.MS_BIND)
        try:
            with driver_errors(spec.vmid, "setup of its root file system"):
                run("chroot", root, "/bin/sh", "-s", stdin=script)
        finally:
            namespace.unmount(devices)
        folder.booted_marker.touch()
        folder.disconnected_nics.mkdir(exist_ok=True)
        for nic in spec.nics:
            _mark_nic(folder, host_interface_name(spec.vmid, nic.index), up=not nic.link_down)
        # LXC's arguments: guest, "net", "up", type, bridge, host interface.
        disconnected = shlex.quote(str(folder.disconnected_nics))
        folder.host_file.write_text(spec.host or "")
        host = shlex.quote(str(folder.host_file))
        bridge = network.name_bridge(f"$(cat {host})", "$5")
        folder.nic_script.write_text(
            "#!/bin/sh -e\n"
            f'if [ -s {host} ]; then ip link set "$6" master "{bridge}"; fi\n'
            f'if [ -e {disconnected}/"$6" ]; then exec ip link set "$6" down; fi\n'
        )
        folder.nic_script.chmod(0o700)

    def _launch(self, spec: GuestSpec, folder: GuestFolder, root: Path, cleanup: ExitStack) -> subprocess.Popen[bytes]:
        """Attach the data disks until `cleanup` is closed, and start LXC."""
        with driver_errors(spec.vmid, "attachment of its data disks"):
            devices = {
                disk.key: cleanup.enter_context(folder.data_disk(disk.name).attach(disk.size_bytes))
                for disk in spec.data_disks
            }
        config = self._lxc / str(spec.vmid) / "config"
        config.parent.mkdir(parents=True, exist_ok=True)
        config.write_text(
            render_lxc_config(
                spec,
                folder,
                root,
                cgroup=self._cgroup,
                lxcfs=self._lxcfs,
                host_cores=os.cpu_count() or spec.cores,
                devices=devices,
                pressure=_link_pressure_files(config.with_name("pressure")),
            )
        )
        folder.lxc_log.unlink(missing_ok=True)
        return subprocess.Popen(
            ["lxc-start", "--foreground", f"--lxcpath={self._lxc}", f"--name={spec.vmid}"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,  # Ctrl-C for the lab must not reach its guests
        )

    def _is_init_running(self, guest: RunningGuest) -> bool:
        vmid = guest.spec.vmid
        if guest.process.poll() is not None:
            # Until its clean-up is done, the guest counts as running and cannot be started again.
            guest.stopped.wait(START_TIMEOUT_S)
            raise DriverError(f"guest {vmid}: start failed: {_read_lxc_errors(self._folder(vmid).lxc_log)}")
        state = self._run_lxc_tool("lxc-info", vmid, "-sH").strip()
        if state != "RUNNING":
            raise NotYet(f"state {state}")
        return True

    def _run_lxc_tool(self, name: str, vmid: int, *arguments: str) -> str:
        """Run a program of LXC on a guest and return its output, even if it fails."""
        argv = [name, f"--lxcpath={self._lxc}", f"--name={vmid}", *arguments]
        return subprocess.run(argv, capture_output=True, text=True, check=False).stdout


def _link_pressure_files(directory: Path) -> Path | None:
    """Create a guest's /proc/pressure, with links to the files of its own cgroup; None without cgroup v2.

    Mounts of these files would be listed first in the guest's /proc/mounts, where programs look for the cgroup tree.
    """
    tree = next((hierarchy.path for hierarchy in list_hierarchies() if hierarchy.unified), None)
    if tree is None:
        return None
    directory.mkdir()
    directory.chmod(0o755)  # whatever the umask is
    for resource in ("cpu", "io", "memory"):
        (directory / resource).symlink_to(tree / f"{resource}.pressure")
    return directory


def _mark_nic(folder: GuestFolder, host_interface: str, up: bool) -> None:
    """Store whether a NIC is connected, for `folder.nic_script`."""
    marker = folder.disconnected_nics / host_interface
    if up:
        marker.unlink(missing_ok=True)
    else:
        marker.touch()


def find_disk_mounts(mountinfo: str) -> list[str]:
    """The first writable mount point of each ext4 file system in the text of /proc/PID/mountinfo.

    The guest's /proc/pressure is a read-only directory of this computer's own disk.
    """
    directories: dict[str, str] = {}
    for line in mountinfo.splitlines():
        fields, _, source = line.partition(" - ")
        _, _, device, _, directory, options, *_ = fields.split()
        if source.startswith("ext4 ") and "ro" not in options.split(","):
            directories.setdefault(device, directory.replace("\\040", " "))
    return list(directories.values())


def _read_lxc_errors(log: Path, lines: int = 3) -> str:
    """The first errors in LXC's log; later ones follow from them."""
    text = log.read_text(errors="replace") if log.exists() else ""
    # Other programs of LXC write to this log, too.
    entries = (line.split(maxsplit=4) for line in text.splitlines())
    errors = [words[4] for words in entries if words[0] == "lxc-start" and "ERROR" in words]
    return "; ".join(errors[:lines]) or "lxc-start exited without an error message"
