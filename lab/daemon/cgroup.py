"""The lab's control groups: one subtree per mounted hierarchy contains all processes of the lab.

Works with cgroup v1 (one mount per controller), v2, and both at once. A hierarchy is a mount point.
"""

import errno
import os
import re
import signal
import time
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from common.poll import DeadlineExceeded, NotYet, poll

# Joining one of these only marks a process as the lab's; the others (memory, cpu, ...) would also limit it.
MARKER_CONTROLLERS = frozenset({"freezer", "pids", "name=systemd"})
# While no limit is set, these only count what processes use, and divide CPU time by weight.
COUNTING_CONTROLLERS = frozenset({"cpu", "cpuacct", "memory"})
FREEZE_TIMEOUTS_S = (*[0.1] * 10, 1.0, 5.0, 60.0)  # of each attempt
THAWED_S = 0.1  # between two attempts

V1_CONTROLLERS = (
    *("blkio", "cpu", "cpuacct", "cpuset", "devices", "freezer", "hugetlb"),
    *("memory", "misc", "net_cls", "net_prio", "perf_event", "pids", "rdma"),
)


@dataclass(frozen=True)
class Hierarchy:
    """A mounted cgroup tree; `controllers` is empty for v2, where all controllers share one tree."""

    path: Path
    controllers: frozenset[str]

    @property
    def unified(self) -> bool:
        """True for cgroup v2."""
        return not self.controllers


def parse_hierarchies(mounts: str) -> tuple[Hierarchy, ...]:
    """Parse the cgroup mounts in the text of /proc/mounts (proc(5)); each mount point once."""
    mounted: dict[Path, Hierarchy] = {}
    for line in mounts.splitlines():
        _, point, kind, options, *_ = line.split()
        if kind == "cgroup":
            names = {o for o in options.split(",") if o in V1_CONTROLLERS or o.startswith("name=")}
            mounted[Path(point)] = Hierarchy(Path(point), frozenset(names))
        elif kind == "cgroup2":
            mounted[Path(point)] = Hierarchy(Path(point), frozenset())
    return tuple(mounted.values())


@cache
def list_hierarchies() -> tuple[Hierarchy, ...]:
    """The hierarchies mounted under /sys/fs/cgroup; read once, as the lab's mount namespace has the same ones."""
    mounted = parse_hierarchies(Path("/proc/self/mounts").read_text())
    return tuple(h for h in mounted if h.path.is_relative_to("/sys/fs/cgroup"))


def to_cpu_shares(cpu_units: int) -> int:
    """Convert CPU units to cpu.shares of cgroup v1: 100 units are 1024 shares, the default (sched-design-CFS)."""
    return cpu_units * 1024 // 100


@dataclass(frozen=True)
class Cgroup:
    """The cgroup `name` (a path below the root, as "haproof-lab" or "haproof-lab/101") in every hierarchy."""

    name: str

    def child(self, name: str) -> "Cgroup":
        """A cgroup below this one."""
        return Cgroup(f"{self.name}/{name}")

    def paths(self) -> list[Path]:
        """List the directories of this cgroup that exist, one a hierarchy."""
        return [path for h in list_hierarchies() if (path := h.path / self.name).is_dir()]

    def find(self, file_name: str) -> Path | None:
        """Find a control file in any hierarchy."""
        files = (f"{hierarchy.path}/{self.name}/{file_name}" for hierarchy in list_hierarchies())
        return next((Path(file) for file in files if os.access(file, os.F_OK)), None)

    def read(self, file_name: str) -> str | None:
        """Read a control file; None when there is none, or when it vanishes because the guest reboots."""
        file = self.find(file_name)
        with suppress(OSError):
            return file.read_text() if file else None
        return None

    def join(self, pid: int, *, counted: bool = False) -> None:
        """Mark `pid` as a member, in hierarchies where membership limits nothing; raises OSError.

        `counted`: also where its CPU time and memory are counted, and its CPU weight applies.
        """
        joined = MARKER_CONTROLLERS | COUNTING_CONTROLLERS if counted else MARKER_CONTROLLERS
        for hierarchy in list_hierarchies():
            if hierarchy.unified or hierarchy.controllers <= joined:
                path = hierarchy.path / self.name
                path.mkdir(parents=True, exist_ok=True)
                (path / "cgroup.procs").write_text(str(pid))

    def members(self) -> frozenset[int]:
        """List the processes in this cgroup and below it, in any hierarchy."""
        pids: set[int] = set()
        for path in self.paths():
            for directory, _, _ in os.walk(path):
                # A cgroup may vanish, or be a threaded one, between the walk and the read.
                with suppress(OSError):
                    pids.update(int(pid) for pid in Path(directory, "cgroup.procs").read_text().split())
        return frozenset(pids)

    def is_frozen(self) -> bool:
        """Whether its processes are frozen."""
        if state := self.read("freezer.state"):
            return state.strip() == "FROZEN"
        return "frozen 1" in (self.read("cgroup.events") or "").splitlines()

    def freeze(self, frozen: bool) -> None:
        """Freeze or thaw every process in it, and wait until that is done; raises DeadlineExceeded.

        A process that waits for a frozen one, such as the lab's NFS client, never freezes. So an attempt that takes too
        long is undone, and repeated. One that syncs a disk freezes when that is done, so the last attempts wait longer.
        """
        *first_s, last_s = FREEZE_TIMEOUTS_S if frozen else FREEZE_TIMEOUTS_S[-1:]
        for timeout_s in first_s:
            with suppress(DeadlineExceeded):
                return self._set_frozen(frozen, timeout_s)
            time.sleep(THAWED_S)
        return self._set_frozen(frozen, last_s)

    def request_state(self, *, frozen: bool) -> bool:
        """Begin to freeze or thaw it; False without a freezer. A process in the kernel, as for a sync, freezes later.

        Only its own state changes, which the cgroups below inherit: LXC thaws no others when it kills a container.
        """
        if state := self.find("freezer.state"):
            state.write_text("FROZEN" if frozen else "THAWED")
        elif state := self.find("cgroup.freeze"):
            state.write_text("1" if frozen else "0")
        return bool(state)

    def _set_frozen(self, frozen: bool, timeout_s: float) -> None:
        """One attempt; after DeadlineExceeded, no process is frozen."""
        if not self.request_state(frozen=frozen):
            return
        what = f"cgroup {self.name} {'frozen' if frozen else 'thawed'}"
        try:
            poll(what, lambda: self.is_frozen() == frozen, timeout_s=timeout_s, interval_s=0.01)
        except DeadlineExceeded:
            if frozen:
                self.freeze(False)
            raise

    def read_memory_bytes(self) -> int:
        """The memory that its processes use; 0 if that is not counted."""
        return int(self.read("memory.usage_in_bytes") or self.read("memory.current") or 0)

    def read_cpu_used_s(self) -> float:
        """The CPU time that its processes have used; 0 if that is not counted."""
        if used_ns := self.read("cpuacct.usage"):
            return int(used_ns) / 1e9
        used_us = re.search(r"^usage_usec (\d+)", self.read("cpu.stat") or "", re.MULTILINE)
        return int(used_us[1]) / 1e6 if used_us else 0.0

    def read_cpu_waited_s(self) -> float:
        """For how long some of its processes have waited for a processor; 0 if that is not counted."""
        waited_us = re.match(r"some .* total=(\d+)", self.read("cpu.pressure") or "")
        return int(waited_us[1]) / 1e6 if waited_us else 0.0

    def list_descendants(self) -> frozenset[str]:
        """The relative names of all cgroups below it, in the hierarchies where systemd has one for each service."""
        tops = (f"{h.path}/{self.name}/" for h in list_hierarchies() if h.unified or "name=systemd" in h.controllers)
        return frozenset(path.removeprefix(top) for top in tops for path, _, _ in os.walk(top) if path != top)

    def set_cpu_weight(self, cpu_units: int) -> None:
        """Set its CPU weight, if the cpu controller is mounted. The default is 100, the maximum of cgroup v2 10000."""
        if shares := self.find("cpu.shares"):
            shares.write_text(str(to_cpu_shares(cpu_units)))
        elif weight := self.find("cpu.weight"):
            weight.write_text(str(min(cpu_units, 10_000)))

    def kill(self) -> None:
        """Kill every member except the caller and wait until they are gone.

        Members are frozen while they are signalled, so that none can fork unseen, unless the caller is one of them.
        With cgroup v1, SIGKILL takes effect when they are thawed. Raises DeadlineExceeded, which names the processes
        that are still alive.
        """

        def attempt() -> bool:
            members = self.members() - {os.getpid()}
            if not members:
                return True
            includes_caller = os.getpid() in self.members()
            if not includes_caller:
                self._write_freezer_states("FROZEN", "1")
            for pid in members:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self._write_freezer_states("THAWED", "0")
            raise NotYet(f"still alive: {sorted(members)}")

        poll(f"exit of every process in cgroup {self.name}", attempt, timeout_s=30, interval_s=0.05)

    def remove(self) -> None:
        """Remove the empty cgroup directories, deepest first; raises OSError when a member is left."""
        for path in self.paths():
            for directory, _, _ in os.walk(path, topdown=False):
                _remove_directory(Path(directory))

    def _write_freezer_states(self, v1: str, v2: str) -> None:
        # Each guest has its own freezer below, which may be frozen separately (a suspended guest).
        for path in self.paths():
            for directory, _, files in os.walk(path):
                for file_name, value in (("freezer.state", v1), ("cgroup.freeze", v2)):
                    if file_name in files:
                        with suppress(OSError):
                            Path(directory, file_name).write_text(value)


def _remove_directory(path: Path) -> None:
    def attempt() -> bool:
        try:
            path.rmdir()
        except FileNotFoundError:
            return True
        except OSError as error:
            # The kernel releases a dead task's cgroup shortly after the task was reaped.
            if error.errno == errno.EBUSY:
                raise NotYet(f"busy, members {(path / 'cgroup.procs').read_text().split()}") from error
            raise
        return True

    poll(f"removal of cgroup {path}", attempt, timeout_s=10, interval_s=0.02)


@dataclass(frozen=True)
class Membership:
    """The cgroups of a process before it joined the lab's, by hierarchy."""

    before: tuple[tuple[Path, str], ...]

    @classmethod
    def of(cls, pid: int) -> "Membership":
        """Read /proc/PID/cgroup (cgroups(7))."""
        lines = (line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
        homes = {frozenset(c for c in controllers.split(",") if c): path for _, controllers, path in lines}
        return cls(tuple((h.path, homes[h.controllers]) for h in list_hierarchies() if h.controllers in homes))

    def restore(self, pid: int) -> None:
        """Move `pid` back into them, or into the root cgroup where one is gone; raises OSError."""
        now = Membership.of(pid)
        for point, path in set(self.before) - set(now.before):
            home = point / path.lstrip("/")
            (home if home.is_dir() else point).joinpath("cgroup.procs").write_text(str(pid))
