"""Samples CPU use and busy threads of all machines during a load test, over one SSH connection each.

Of an existing site, it reads the CPU use of the nodes from Kubernetes' metrics API.
"""

import shlex
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from subprocess import DEVNULL, PIPE, Popen

import durationpy
from kubernetes.utils import parse_quantity

from clients.kubeconfig import ClusterReader, ClusterUnreadable
from common.scripts import read_script
from environments.model import Machine
from environments.roles import ROLES
from existing.cluster.session import MALFORMED, SiteSession
from load.results.record import Sample
from provisioning.session import Session

INTERVAL_S = 2
NODES, NODE_METRICS = "/api/v1/nodes", "/apis/metrics.k8s.io/v1beta1/nodes"
METRICS_INTERVAL_S = 5
METRICS_AGE_S = 15 + METRICS_INTERVAL_S  # of a figure that is new to haproof; kubelets renew theirs within 15 s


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

    def _add(self, machine: str, cpu: float, processors: float, window_s: float, busy: dict[str, float]) -> None:
        at_s = time.monotonic()
        sample = Sample(at_s=at_s, machine=machine, cpu=cpu, busy=busy, processors=processors, window_s=window_s)
        self.samples.append(sample)

    def read_samples(self, machine: Machine, process: "Popen[str]") -> None:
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
                    window_s, service = now_s - previous[0], ROLES[machine.role].threads
                    cpu = (used_us - previous[1]) / 1e6 / window_s / processors
                    self._add(machine.name, cpu, processors, window_s, {service: float(busy)} if service else {})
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
                    name = item["metadata"]["name"]
                    if processors.get(name) and (name, item["timestamp"]) not in seen:
                        seen.add((name, item["timestamp"]))
                        cpu = float(parse_quantity(item["usage"]["cpu"])) / processors[name]
                        window_s = durationpy.from_str(item["window"]).total_seconds() + METRICS_AGE_S
                        self._add(name, cpu, processors[name], window_s, {})
            if ended.wait(METRICS_INTERVAL_S):
                return


@contextmanager
def sample_nodes(session: SiteSession) -> Iterator[Sampler]:
    """Sample the nodes of an existing site while the block runs."""
    sampler, ended = Sampler(), threading.Event()
    if not session.mismatch:  # the nodes of another cluster say nothing about the site
        reader = replace(session, repeats_reads=False).reader  # a late sample would be that of another moment
        threading.Thread(target=sampler.read_metrics, args=(reader, ended), daemon=True).start()
    try:
        yield sampler
    finally:
        ended.set()


@contextmanager
def sample_by_ssh(session: Session) -> Iterator[Sampler]:
    """Sample the machines of a built target while the block runs."""
    sampler = Sampler()
    with ExitStack() as ending:
        for machine in session.environment.machines:
            # ps(1) needs a name: no process is called “none”.
            script = read_script(__file__, "samples.sh", INTERVAL_S, ROLES[machine.role].programs or "none")
            address = str(session.environment.address(machine))
            command = ["ssh", *session.shell.options(), address, f"sh -c {shlex.quote(script)}"]
            process = Popen(command, stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, text=True)
            listener = threading.Thread(target=sampler.read_samples, args=(machine, process), daemon=True)
            listener.start()
            for step in (listener.join, process.wait, process.kill):  # called in the reverse order
                ending.callback(step)
        yield sampler
