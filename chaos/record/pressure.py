"""Records how long tasks wait for CPU time, disks and memory: on this computer, and on each machine over SSH."""

import re
import shlex
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from chaos.record.history import Pressure
from clients.ssh import Unreachable
from common import background
from common.core_speed import measure_core_speed
from common.scripts import read_script
from provisioning.any_session import AnySession

INTERVAL_S, RECONNECT_S = 2.0, 6.0
LOGIN_INTERVAL_S = 0.2  # logins to all machines at once would delay the first probes on a small computer
FILES = (
    "/proc/stat",
    *(f"/proc/pressure/{resource}" for resource in ("cpu", "io", "memory")),
    *(f"{root}/cpu.stat" for root in ("/sys/fs/cgroup", "/sys/fs/cgroup/unified")),  # the second beside cgroup v1
)
SCRIPT = read_script(__file__, "pressure.sh", *FILES)
COUNTERS = {
    "cpu_wait_us": r"/pressure/cpu some [^/]*?total=(\d+)",
    # `full`: no task could work. Some task waits for a disk whenever a file is written.
    "io_wait_us": r"/pressure/io [^/]*?full [^/]*?total=(\d+)",
    "memory_wait_us": r"/pressure/memory [^/]*?full [^/]*?total=(\d+)",
    "used_us": r"usage_usec (\d+)",
    "switches": r"ctxt (\d+)",
}
Record = Callable[[Pressure], None]


@dataclass(frozen=True)
class Reading:
    """The counters of a kernel at one moment, without those that it lacks."""

    at_s: float
    counters: Mapping[str, int]

    @classmethod
    def parse(cls, text: str, at_s: float) -> "Reading":
        """From a line of SCRIPT."""
        counters = {name: int(found[1]) for name, pattern in COUNTERS.items() if (found := re.search(pattern, text))}
        if found := re.search(r"/proc/stat cpu((?: +\d+){8})", text):
            ticks = [int(word) for word in found[1].split()]  # the last ones are stolen, see proc_stat(5)
            counters |= {"ticks": sum(ticks), "idle": ticks[3] + ticks[4], "stolen": ticks[-1]}
        return cls(at_s, counters)

    def since(self, earlier: "Reading", machine: str = "", *, is_local: bool = True) -> Pressure:
        """The pressure between two readings."""
        grown = {name: self.counters[name] - old for name, old in earlier.counters.items() if name in self.counters}
        length_us = 1e6 * (self.at_s - earlier.at_s)

        def percent(name: str, whole: float | None) -> int | None:
            return round(100 * min(1.0, max(0.0, grown[name] / whole))) if name in grown and whole else None

        idle_percent = percent("idle", grown.get("ticks"))
        return Pressure(
            machine=machine,
            is_local=is_local,
            began_s=earlier.at_s,
            at_s=self.at_s,
            cores_used=round(grown["used_us"] / length_us, 2) if "used_us" in grown else None,
            busy_percent=None if idle_percent is None else 100 - idle_percent,
            steal_percent=percent("stolen", grown.get("ticks")),
            cpu_wait_percent=percent("cpu_wait_us", length_us),
            io_wait_percent=percent("io_wait_us", length_us),
            memory_wait_percent=percent("memory_wait_us", length_us),
        )


def read_this_computer() -> Reading:
    """Its counters now."""
    parts = []
    for file in FILES:
        with suppress(OSError):
            parts.append(f"{file} {Path(file).read_text()}")
    return Reading.parse(" ".join(parts), time.monotonic())


def build_commands(session: AnySession) -> dict[str, Sequence[str]]:
    """The command that runs SCRIPT on each machine, by its name; none for a site without SSH."""
    try:
        options = session.shell.options(ConnectTimeout="2", ServerAliveCountMax="1", KexAlgorithms="^curve25519-sha256")
    except Unreachable:
        return {}
    environment, script = session.environment, f"bash -c {shlex.quote(SCRIPT)}"
    return {one.name: ("ssh", *options, str(environment.address(one)), script) for one in environment.machines}


@contextmanager
def record_pressure(commands: Mapping[str, Sequence[str]], record: Record) -> Iterator[None]:
    """Record while the block runs. A machine has no events while its command fails."""
    stop = threading.Event()
    threads = [background.start(partial(_follow_this_computer, record, stop))]
    threads += [
        background.start(partial(_follow_machine, name, command, record, stop, number * LOGIN_INTERVAL_S))
        for number, (name, command) in enumerate(commands.items())
    ]
    try:
        yield
    finally:
        stop.set()
        wait(threads, INTERVAL_S)  # a connection to a machine that is down ends by itself


def _follow_this_computer(record: Record, stop: threading.Event) -> None:
    """With its speed: other virtual machines can slow a core down, and no counter of the kernel shows that."""
    last, has_stopped = read_this_computer(), False
    while not has_stopped:
        has_stopped = stop.wait(INTERVAL_S)
        earlier, last = last, read_this_computer()
        speed_percent = round(100 * measure_core_speed()) or None
        record(last.since(earlier).model_copy(update={"speed_percent": speed_percent}))


def _follow_machine(name: str, command: Sequence[str], record: Record, stop: threading.Event, after_s: float) -> None:
    """Connects again only to a machine that has answered: repeated logins that fail may get this computer banned."""
    has_answered = False
    while not stop.wait(RECONNECT_S if has_answered else after_s):
        for pressure in _read_machine(name, command, stop):
            has_answered = True
            record(pressure)
        if not has_answered:
            return


def _read_machine(name: str, command: Sequence[str], stop: threading.Event) -> Iterator[Pressure]:
    """The events of one connection."""
    pipe, before = subprocess.PIPE, read_this_computer()
    with suppress(OSError), subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL) as process:

        def read() -> Reading:
            assert process.stdin is not None
            assert process.stdout is not None
            process.stdin.write(b"\n")
            process.stdin.flush()
            if not (line := process.stdout.readline()) or stop.is_set():
                raise ConnectionAbortedError
            return Reading.parse(line.decode(errors="replace"), time.monotonic())

        last = read()
        is_local = is_one_kernel(before, last, read_this_computer())
        while not stop.wait(INTERVAL_S):
            earlier, last = last, read()
            yield last.since(earlier, name, is_local=is_local)


def is_one_kernel(*readings: Reading) -> bool:
    """Whether readings in the order of time count the same context switches, as a container and its host do."""
    switches = [reading.counters.get("switches", 0) for reading in readings]
    return all(switches) and switches == sorted(switches)
