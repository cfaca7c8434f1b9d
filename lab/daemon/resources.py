"""Lists the processes, mounts and devices that a lab uses on this computer, and removes those of a dead lab."""

import os
import shutil
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from pathlib import Path

from common.poll import NotYet, poll
from lab.daemon import namespace, sysctl
from lab.daemon.cgroup import Cgroup
from lab.daemon.lock import read_daemon_record
from lab.guests import loop
from lab.paths import Paths

DELETED = " (deleted)"  # how the kernel marks a deleted backing file


@dataclass(frozen=True)
class LabResources:
    """The resources of a lab, running or dead, apart from its state and cache directories."""

    processes: tuple[int, ...] = ()
    mounts: tuple[str, ...] = ()
    namespaces: tuple[str, ...] = ()
    cgroups: tuple[str, ...] = ()
    loop_devices: tuple[str, ...] = ()
    files: tuple[str, ...] = ()

    def __bool__(self) -> bool:
        return any(getattr(self, field.name) for field in fields(self))

    def __str__(self) -> str:
        counts = ((field.name.replace("_", " "), getattr(self, field.name)) for field in fields(self))
        return ", ".join(f"{len(items)} {kind}" for kind, items in counts if items) or "nothing"


def find_mounts(mountinfo: str, directories: tuple[Path, ...]) -> list[str]:
    """Find mount points at or below the directories, innermost first, in the text of /proc/PID/mountinfo."""
    points = [line.split()[4].replace("\\040", " ") for line in mountinfo.splitlines()]
    inside = [p for p in points if any(Path(p).is_relative_to(directory) for directory in directories)]
    return list(reversed(inside))


def find_loop_devices(loops: dict[str, str], directories: tuple[Path, ...]) -> list[str]:
    """Find the loop devices (device name to backing file) whose file is, or was, in the directories."""
    return [
        device
        for device, file in loops.items()
        if any(Path(file.removesuffix(DELETED)).is_relative_to(directory) for directory in directories)
    ]


def find_resources(paths: Paths) -> LabResources:
    """List what the lab with this runtime directory uses, running or dead; needs root and the host's namespaces."""
    members = Cgroup(paths.run.name).members()
    directories = _directories(paths)
    files = [paths.run, Path("/run/lxc/lock") / str(paths.run).lstrip("/")]
    return LabResources(
        processes=tuple(sorted(members)),
        mounts=tuple(find_mounts(Path("/proc/self/mountinfo").read_text(), directories)),
        namespaces=tuple(sorted(_list_private_namespaces(members))),
        cgroups=tuple(str(path) for path in Cgroup(paths.run.name).paths()),
        loop_devices=tuple(find_loop_devices(loop.list_devices(), directories)),
        files=tuple(str(file) for file in files if file.exists()),
    )


def remove_leftovers(paths: Paths, keep_lock: bool = False) -> LabResources:
    """Remove what a dead lab left, and return it. The caller must have checked that no lab is running.

    The state directory (disks, configurations) stays. `keep_lock` keeps the lock file, for a lab that is about to
    start. Raises OSError or DeadlineExceeded when something cannot be removed.
    """
    resources = find_resources(paths)
    cgroup = Cgroup(paths.run.name)
    cgroup.kill()
    cgroup.remove()
    for mount in resources.mounts:
        namespace.unmount(Path(mount))
    # Most disappeared with the mounts of the processes killed above.
    for device in find_loop_devices(loop.list_devices(), _directories(paths)):
        loop.release(Path("/dev") / device)
    sysctl.restore(paths.run / "sysctl.json")
    shutil.rmtree(Path("/run/lxc/lock") / str(paths.run).lstrip("/"), ignore_errors=True)
    if paths.run.exists():
        for entry in paths.run.iterdir():
            if keep_lock and entry.name == "lock":
                continue
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry)
            else:
                entry.unlink()
        if not keep_lock:
            paths.run.rmdir()

    def is_removed() -> bool:
        remaining = replace(find_resources(paths), files=())
        if remaining:
            raise NotYet(str(remaining))
        return True

    # The kernel removes a namespace's mounts and loop devices shortly after its last process exits.
    poll("removal of the lab's resources", is_removed, timeout_s=10, interval_s=0.05)
    return resources


def _directories(paths: Paths) -> tuple[Path, ...]:
    """The directories with the lab's mounts and images; a dead lab may have had another state directory."""
    daemon = read_daemon_record(paths)
    return (paths.run, paths.state, *([Path(daemon.state)] if daemon else []))


def _list_private_namespaces(pids: frozenset[int]) -> set[str]:
    shared = {os.readlink(f"/proc/self/ns/{kind}") for kind in ("net", "mnt")}
    namespaces = set()
    for pid in pids:
        for kind in ("net", "mnt"):
            with suppress(FileNotFoundError, ProcessLookupError):
                namespaces.add(os.readlink(f"/proc/{pid}/ns/{kind}"))
    return namespaces - shared
