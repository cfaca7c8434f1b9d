"""A guest's CPU weight: its `cpuunits`, and less while it boots.

Real hosts have processors to spare, so a machine that boots does not slow down the others. In the lab it would: it uses
all the CPU time that it can get. So it gets what the others leave, and a reserve with which every boot ends.
"""

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from lab.daemon.cgroup import Cgroup

BOOTING_INTERVAL_S, BOOTED_INTERVAL_S = 0.5, 2.0
# Not the kernel's lowest weight: a booting guest takes locks of the shared kernel, for which the others wait.
FACTOR_MIN = 0.05
GROWTH_MAX = 2.0  # of the weight in one interval
RESERVE = 0.5  # of an equal share of this computer's processors
# The reserve grows by its first size in this time: a node needs some 20 s of CPU time, and Kubernetes has timeouts.
RESERVE_STEP_S = 20.0
STARTED_AFTER_IDLE_S, START_MAX_S = 3.0, 10.0
# Guests that boot together, as those of a host do, divide reserve and weight by their number, up to this one.
SHARING_MAX = 3
BOOTED_AFTER_LAST_START_S, BOOT_MAX_S = 30.0, 120.0


@dataclass(frozen=True)
class Activity:
    """The CPU time that a guest has used and waited for until `at_s`, and the cgroups of its services and Pods."""

    at_s: float
    used_s: float = 0.0
    waited_s: float = 0.0
    services: frozenset[str] = frozenset()

    @classmethod
    def read(cls, cgroup: Cgroup) -> "Activity":
        """Read a guest's cgroup."""
        # Each SSH login may have a cgroup, too.
        services = frozenset(name for name in cgroup.list_descendants() if not name.startswith("user.slice"))
        return cls(time.monotonic(), cgroup.read_cpu_used_s(), cgroup.read_cpu_waited_s(), services)


class Boot:
    """One boot of a guest. `factor` is the part of its weight that the guest should have now.

    Soon after the start of a service, and sooner if it is idle, a guest may already serve, and others may wait for it.
    It then has its whole weight until it starts the next one.
    """

    def __init__(self, first: Activity) -> None:
        self.factor = FACTOR_MIN
        self.is_over = False
        self._last = first
        self._began_s = self._last_start_s = first.at_s
        self._idle_s = 0.0
        self._may_serve = False

    def update(self, now: Activity, reserve_cores: float) -> None:
        """Set `factor` and `is_over` by what the guest has done since the last call."""
        last, self._last = self._last, now
        elapsed_s, used_s = now.at_s - last.at_s, now.used_s - last.used_s
        if now.services - last.services:
            if self._may_serve:
                self.factor = FACTOR_MIN
            self._last_start_s, self._idle_s = now.at_s, 0.0
        else:
            self._idle_s += max(0.0, elapsed_s - used_s - (now.waited_s - last.waited_s))
        self.is_over = now.at_s >= min(self._last_start_s + BOOTED_AFTER_LAST_START_S, self._began_s + BOOT_MAX_S)
        self._may_serve = self._idle_s >= STARTED_AFTER_IDLE_S or now.at_s >= self._last_start_s + START_MAX_S
        if self.is_over or self._may_serve:
            self.factor = 1.0
        else:
            reserve_s = reserve_cores * elapsed_s * (1 + (now.at_s - self._began_s) / RESERVE_STEP_S)
            growth = min(GROWTH_MAX, reserve_s / used_s) if used_s > 0 else GROWTH_MAX
            self.factor = min(1.0, max(FACTOR_MIN, self.factor * growth))


class CpuWeight:
    """Sets the weight of a running guest's cgroup. The functions count the guests that run, and those that boot."""

    def __init__(
        self, cgroup: Cgroup, cpu_units: int, count_guests: Callable[[], int], count_booting: Callable[[], int]
    ) -> None:
        self._cgroup = cgroup
        self._cpu_units = cpu_units
        self._count_guests = count_guests
        self._count_booting = count_booting
        self._boot = Boot(Activity(time.monotonic()))
        self._lock = threading.Lock()

    @property
    def is_booting(self) -> bool:
        """Whether its weight may still be reduced."""
        return not self._boot.is_over

    @property
    def _share(self) -> float:
        return 1 / max(1, min(self._count_booting(), SHARING_MAX)) if self.is_booting else 1.0

    def set_cpu_units(self, cpu_units: int) -> None:
        """Change the declared weight; raises OSError."""
        self._cpu_units = cpu_units
        self._apply()

    def follow_boots(self, find_pid: Callable[[], int | None], stopped: threading.Event) -> None:
        """Adjust the weight until the guest has stopped. A new process id of the guest means that it has rebooted."""
        known_pid = None
        while not stopped.wait(BOOTED_INTERVAL_S if self._boot.is_over else BOOTING_INTERVAL_S):
            with suppress(OSError):  # the cgroup is gone for a moment in a reboot
                if (pid := find_pid()) != known_pid:
                    known_pid, self._boot = pid, Boot(Activity.read(self._cgroup))
                    self._apply()
                elif not self._boot.is_over:
                    reserve_cores = RESERVE * len(os.sched_getaffinity(0)) / self._count_guests()
                    self._boot.update(Activity.read(self._cgroup), reserve_cores * self._share)
                    self._apply()

    def _apply(self) -> None:
        with self._lock:
            self._cgroup.set_cpu_weight(scale_cpu_units(self._cpu_units, min(self._boot.factor, self._share)))


def scale_cpu_units(cpu_units: int, factor: float = FACTOR_MIN) -> int:
    """A part of a weight; by default, that with which a boot begins."""
    return max(1, round(cpu_units * factor))
