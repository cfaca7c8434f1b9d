"""Samples CPU use and busy threads of all machines during a load test, over one SSH connection each.

Of an existing site, it reads the CPU use of the nodes from Kubernetes' metrics API.
"""

import re
import shlex
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace

from kubernetes.utils import parse_quantity

from clients.kubeconfig import ClusterReader, ClusterUnreadable
from environments.model import Machine
from environments.roles import ROLES
from existing.cluster.session import MALFORMED, AnySession, SiteSession
from load.results.record import Sample
from provisioning.session import Session

INTERVAL_S = 2
NODES, NODE_METRICS = "/api/v1/nodes", "/apis/metrics.k8s.io/v1beta1/nodes"
METRICS_INTERVAL_S = 5
METRICS_AGE_S = 15 + METRICS_INTERVAL_S  # of a figure that is new to haproof; kubelets renew theirs within 15 s
GO_DURATION = re.compile(r"(?:(\d+)m)?([\d.]+)s")
# Prints processor time in microseconds (also in a container), the number of processors, and the threads that run or
# wait for a processor or a disk (ps(1), states R and D). Then the quota and the period of a container's CPU limit.
SCRIPT = (
    "limit=$(cat /sys/fs/cgroup/cpu.max /sys/fs/cgroup/cpu/cpu.cfs_quota_us /sys/fs/cgroup/cpu/cpu.cfs_period_us "
    "2> /dev/null); "
    "while sleep {interval}; do "
    "echo $(sed -n 's/^usage_usec //p' /sys/fs/cgroup/cpu.stat /sys/fs/cgroup/unified/cpu.stat 2> /dev/null) $(nproc) "
    "$(ps -L -C {programs} -o state= | grep -c '[RD]') $limit; done"
)


@dataclass
class Sampler:
    """Collects samples of all machines; times are by the monotonic clock."""

    samples: list[Sample] = field(default_factory=list)

    def since(self, second_0_s: float) -> list[Sample]:
        """The samples from that moment of the monotonic clock on, with their times counted from it."""
        return [
            sample.model_copy(update={"at_s": sample.at_s - second_0_s})
            for sample in self.samples
            if sample.at_s >= second_0_s
        ]

    def read_samples(self, machine: Machine, process: "subprocess.Popen[str]") -> None:
        """Collect a machine's samples until its connection ends."""
        assert process.stdout is not None
        previous: tuple[float, int] | None = None
        for line in process.stdout:
            now_s, words = time.monotonic(), line.split()
            if len(words) in (3, 5) and all(word.isdigit() for word in words[:3]):
                used_us, count, busy = map(int, words[:3])
                is_limited = len(words) == 5 and all(word.isdigit() for word in words[3:])  # else “max” or -1
                processors = min(count, int(words[3]) / int(words[4])) if is_limited else count
                if previous is not None:
                    cpu = (used_us - previous[1]) / 1e6 / (now_s - previous[0]) / processors
                    service = ROLES[machine.role].threads
                    at_work = {service: float(busy)} if service else {}
                    sample = Sample(
                        at_s=now_s,
                        machine=machine.name,
                        cpu=cpu,
                        busy=at_work,
                        processors=processors,
                        window_s=now_s - previous[0],
                    )
                    self.samples.append(sample)
                previous = now_s, used_us

    def read_metrics(self, reader: ClusterReader, ended: threading.Event) -> None:
        """Collect each new figure of the metrics API until `ended` is set. A cluster without that API has none."""
        processors: dict[str, int] = {}
        seen: set[tuple[str, str]] = set()
        while True:
            with suppress(ClusterUnreadable, *MALFORMED):
                metrics = reader.read(NODE_METRICS)["items"]
                processors = processors or {
                    node["metadata"]["name"]: int(parse_quantity(node["status"]["capacity"]["cpu"]))
                    for node in reader.read(NODES)["items"]
                }
                for item in metrics:
                    name, window = item["metadata"]["name"], GO_DURATION.fullmatch(item["window"])
                    if window and processors.get(name) and (name, item["timestamp"]) not in seen:
                        seen.add((name, item["timestamp"]))
                        cpu = float(parse_quantity(item["usage"]["cpu"])) / processors[name]
                        window_s = 60 * int(window[1] or 0) + float(window[2]) + METRICS_AGE_S
                        self.samples.append(
                            Sample(
                                at_s=time.monotonic(),
                                machine=name,
                                cpu=cpu,
                                processors=processors[name],
                                window_s=window_s,
                            )
                        )
            if ended.wait(METRICS_INTERVAL_S):
                return


@contextmanager
def sample_machines(session: AnySession) -> Iterator[Sampler]:
    """Sample while the block runs. Machines that cannot be reached have no samples."""
    with _sample_nodes(session) if isinstance(session, SiteSession) else _sample_by_ssh(session) as sampler:
        yield sampler


@contextmanager
def _sample_nodes(session: SiteSession) -> Iterator[Sampler]:
    sampler, ended = Sampler(), threading.Event()
    if not session.mismatch:  # the nodes of another cluster say nothing about the site
        reader = replace(session, repeats_reads=False).reader  # a late sample would be that of another moment
        threading.Thread(target=sampler.read_metrics, args=(reader, ended), daemon=True).start()
    try:
        yield sampler
    finally:
        ended.set()


@contextmanager
def _sample_by_ssh(session: Session) -> Iterator[Sampler]:
    sampler = Sampler()
    connections, listeners = [], []
    for machine in session.environment.machines:
        # ps(1) needs a name: no process is called “none”.
        script = SCRIPT.format(interval=INTERVAL_S, programs=ROLES[machine.role].programs or "none")
        address = str(session.environment.address(machine))
        command = ["ssh", *session.shell.options(), address, f"sh -c {shlex.quote(script)}"]
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True
        )
        connections.append(process)
        listeners.append(threading.Thread(target=sampler.read_samples, args=(machine, process), daemon=True))
        listeners[-1].start()
    try:
        yield sampler
    finally:
        for process in connections:
            process.kill()
            process.wait()
        for listener in listeners:
            listener.join()
