"""Prints who uses this computer's busy CPU time: `python -m tests.benchmarks.cpu_shares [-- COMMAND ...]`.

Without a command, it runs the drill `worker-power` on the built lab. Beside another run, use `-- sleep 600`.
Ctrl-C ends the measurement early. Processes that live for less than a second or two are not told apart.
"""

import argparse
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress

import psutil

from lab.daemon.capacity import measure_processors
from lab.daemon.cgroup import Cgroup
from lab.guests.login import list_running_guests
from lab.paths import Paths

DRILL = [sys.executable, "-m", "chaos", "run", "worker-power", "--env", "lab", "--chaos", "lab", "--seed", "1"]
INTERVAL_S = 2.0
# The first pattern that matches the start of a command line, without the program's folder, names its part.
PARTS = {
    "this benchmark": r"python.* -m tests\.benchmarks\.cpu_shares",
    "lab: NFS client": r"python3 -m nfs ",
    "lab: edge": r"python.* -m lab\.edge ",
    "lab: daemon": r"python.* -m lab serve",
    "lab: other servers": r"python.* -m lab\.|lxc|tinyproxy|dnsmasq|docker-registry|dovecot",
    "haproof: probes": r"python.* -m chaos\.record\.probe",
    "haproof: editors": r"python.* -m chaos\.record\.workload",
    "haproof: healer": r"python.* -m chaos\.faults\.healer",
    "haproof: main process": r"python\S* (-m |\S*/)(pytest|haproof|chaos)\b",
    "SSH and shells": r"ssh|sudo|(ba)?sh\b",
    "Kubernetes: API servers": r"kube-apiserver",
    "Kubernetes: etcd": r"etcd",
    "Kubernetes: kubelets": r"kubelet",
    "Kubernetes: containerd": r"containerd|runc",
    "Kubernetes: other": r"kube-|coredns|flanneld|speaker|controller",
    "NDB and mysqld": r"ndb|mysqld",
    "Apache with WordPress": r"apache2",
    "file server, tunnel, cache": r"ganesha|cloudflared|varnish|keepalived",
    "systemd": r"init|systemd|dbus",
    "kernel threads": r"$",
}


def name_part(argv: list[str]) -> str:
    command = re.sub(r"^\S*/", "", " ".join(argv))
    return next((part for part, pattern in PARTS.items() if re.match(pattern, command)), "other programs")


class Meter:
    """Adds up the CPU time of parts and of the lab's machines since its creation."""

    def __init__(self) -> None:
        self.parts_s, self.machines_s = Counter[str](), Counter[str]()
        self._last_s: dict[int | str, float] = {}
        self.sample()
        self.parts_s.clear()
        self.machines_s.clear()

    def sample(self) -> None:
        for process in psutil.process_iter():
            with suppress(psutil.Error):
                if used_s := self._advance(process.pid, sum(process.cpu_times()[:2])):
                    self.parts_s[name_part(process.cmdline())] += used_s
        paths = Paths.default()
        with suppress(OSError, KeyError):  # a machine starts or stops
            for vmid, name in list_running_guests(paths).items():
                self.machines_s[name] += self._advance(name, Cgroup(paths.run.name).child(str(vmid)).read_cpu_used_s())

    def _advance(self, key: int | str, total_s: float) -> float:
        """The growth of a counter; one that has become smaller has begun again."""
        last_s, self._last_s[key] = self._last_s.get(key, 0.0), total_s
        return total_s - last_s if total_s >= last_s else total_s


def read_busy_s() -> float:
    times = psutil.cpu_times()
    return times.user + times.nice + times.system + times.irq + times.softirq


def format_table(heading: str, used_s: Mapping[str, float], busy_s: float, elapsed_s: float) -> str:
    rows = (
        f"| {name} | {100 * seconds / busy_s:.1f} % | {seconds / elapsed_s:.3f} |\n"
        for name, seconds in sorted(used_s.items())
    )
    return f"\n| {heading} | share of busy time | cores |\n|---|---|---|\n{''.join(rows)}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.cpu_shares", description=__doc__)
    parser.add_argument("command", nargs="*", default=DRILL)
    command = parser.parse_args().command
    processors = measure_processors()
    meter, began_s, busy_before_s = Meter(), time.monotonic(), read_busy_s()
    with subprocess.Popen(command) as process, suppress(KeyboardInterrupt):
        while process.poll() is None:
            time.sleep(INTERVAL_S)
            meter.sample()
    elapsed_s, busy_s = time.monotonic() - began_s, max(read_busy_s() - busy_before_s, meter.parts_s.total())
    parts_s = meter.parts_s + Counter({"short processes": busy_s - meter.parts_s.total()})
    for part, seconds in meter.parts_s.items():
        if ":" in part:
            parts_s[f"{part.partition(':')[0]}, in all"] += seconds
    sys.stdout.write(
        f"\n{busy_s / elapsed_s:.2f} of {processors.count} cores were busy for {elapsed_s:.0f} s; "
        f"each is {processors.speed:.2f} reference cores.\n"
        + format_table("part", parts_s, busy_s, elapsed_s)
        + format_table("machine", meter.machines_s, busy_s, elapsed_s)
    )
    return process.returncode


if __name__ == "__main__":
    sys.exit(main())
