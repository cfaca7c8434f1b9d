"""Private network and mount namespaces for the lab, and the system calls that they need."""

import ctypes
import os
from pathlib import Path

CLONE_NEWNS = 0x00020000  # linux/sched.h
CLONE_NEWNET = 0x40000000
MS_BIND = 0x1000  # linux/mount.h
MS_REC = 0x4000
MS_PRIVATE = 0x40000
MNT_DETACH = 2
CURRENT_NETWORK = Path("/proc/thread-self/ns/net")

_libc = ctypes.CDLL(None, use_errno=True)
_origins: dict[Path, int] = {}  # for each joined network namespace, a descriptor of the one that this process left


def _check(result: int, call: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{call}: {os.strerror(number)}")


def mount(source: str, target: Path, kind: str = "none", flags: int = 0, options: str = "") -> None:
    """Mount a file system; raises OSError that names the target."""
    arguments = (os.fsencode(source), os.fsencode(target), kind.encode(), flags, options.encode() or None)
    _check(_libc.mount(*arguments), f"mount {kind} on {target}")


def unmount(target: Path) -> None:
    """Detach a mount and those below it, even while they are in use; raises OSError."""
    _check(_libc.umount2(os.fsencode(target), MNT_DETACH), f"unmount {target}")


def unmount_all(target: Path) -> None:
    """Detach all mounts stacked on `target`, if any; raises OSError."""
    points = (line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines())
    for _ in [point for point in points if point == str(target)]:
        unmount(target)


def join_network_of(pid: int) -> None:
    """Move the calling thread into the network namespace of `pid`, if it is in another; threads it starts later follow.

    Raises OSError: EPERM when not root, ENOENT when the process is gone.
    """
    network = Path(f"/proc/{pid}/ns/net")
    if (name := network.readlink()) != CURRENT_NETWORK.readlink():
        with network.open() as handle:
            leave_joined_network()
            if name not in _origins:
                _origins[name] = os.open(CURRENT_NETWORK, os.O_RDONLY)
                os.dup(handle.fileno())  # stays open, or the kernel would give the name to a later namespace
            join_network(handle.fileno())


def leave_joined_network() -> None:
    """Undo `join_network_of` for the calling thread; does nothing in any other network. Raises OSError."""
    if (origin := _origins.get(CURRENT_NETWORK.readlink())) is not None:
        join_network(origin)


def join_network(descriptor: int) -> None:
    """Move the calling thread into the network namespace that is open as `descriptor`; raises OSError."""
    _check(_libc.setns(descriptor, CLONE_NEWNET), "join of a network namespace")


def enter_new_network() -> None:
    """Move the calling thread into a new, empty network namespace; raises OSError."""
    _check(_libc.unshare(CLONE_NEWNET), "new network namespace")


def enter_new_namespaces(scratch: Path) -> None:
    """Move this process into new network and mount namespaces; call it before starting threads.

    `scratch` is an existing directory outside /sys. LXC looks bridges up in /sys/class/net, so /sys becomes a
    fresh sysfs of the new network namespace, with the host's cgroup mounts put back where guests expect them.
    Nothing done here is visible outside, and the namespaces disappear with their last process.
    """
    _check(_libc.unshare(CLONE_NEWNS | CLONE_NEWNET), "new network and mount namespace")
    mount("none", Path("/"), flags=MS_REC | MS_PRIVATE)
    cgroups = Path("/sys/fs/cgroup")
    mount(str(cgroups), scratch, flags=MS_BIND | MS_REC)
    unmount(Path("/sys"))
    mount("sysfs", Path("/sys"), "sysfs")
    mount(str(scratch), cgroups, flags=MS_BIND | MS_REC)
    unmount(scratch)


def mask_init_personality(placeholder: Path) -> None:
    """If the personality of process 1 is unreadable, put the new file `placeholder` in its place in this namespace.

    lxcfs 6 serves no file unless it can open that one, although it only uses the personalities of its callers. The
    kernel refuses it wherever process 1 has a capability that this process lacks. Raises OSError.
    """
    personality = Path("/proc/1/personality")
    try:
        personality.read_bytes()
    except PermissionError:
        placeholder.write_text("00000000\n")
        mount(str(placeholder), personality, flags=MS_BIND)
