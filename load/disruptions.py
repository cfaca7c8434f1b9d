"""Conditions for load tests: no fault, a machine that is down, or a rolling update during the run."""

import sys
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

from chaos.faults.healer import start_healer
from chaos.faults.journal import Journal
from chaos.faults.kinds import KINDS, FaultTarget, PendingHeal
from chaos.faults.marks import leave_mark
from chaos.faults.selection import select_machines
from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.errors import describe_error
from common.interrupts import raising_discarded_interrupts
from common.poll import DeadlineExceeded, NotYet, poll
from existing.cluster.scheduling.nodes import UNREACHABLE
from health.built import TargetState
from load.capacity.result import DATA_NODE_DOWN, NO_FAULT, WORKER_DOWN
from load.plan import LoadNotStarted
from load.results.record import EventMark
from provisioning.actions.addons import replace_pods
from provisioning.actions.site import SiteRunning, site_pods, unready_replicas
from provisioning.session import Session

HEALTHY_TIMEOUT_S, CHECK_INTERVAL_S = 600, 2.0
# Kubernetes marks the node NotReady after 50 s. It replaces the node's replica 300 s later (the default toleration of
# UNREACHABLE), and that one needs a minute to start. Then two replicas share a machine, so the site can serve less than
# before. The trials measure that capacity, not the failover.
SETTLED_S = 50 + 300 + 60
REPLACED_USUAL_S = 60  # without the toleration


@dataclass(frozen=True)
class MachineOutage:
    """Which machine is powered off, and how long the remaining ones need to settle.

    With `replaces_replicas`, that time starts when the machine's replicas run on other workers.
    """

    target: str
    settled_s: float = SETTLED_S
    replaces_replicas: bool = False

    @property
    def usual_s(self) -> float:
        """From the power cut to the first trial."""
        return self.settled_s + REPLACED_USUAL_S * self.replaces_replicas


CONDITIONS: Mapping[str, MachineOutage | None] = {
    NO_FAULT: None,
    WORKER_DOWN: MachineOutage("worker with a replica that does not announce", 10, replaces_replicas=True),
    DATA_NODE_DOWN: MachineOutage("data node", 20),
}


@contextmanager
def keep_outage(session: Session, env: str, outage: MachineOutage, seed: int) -> Iterator[None]:
    """Keep a machine powered off while the block runs, and undo that afterwards, even if this process dies.

    Raises LoadNotStarted if the target does not become healthy first, and the errors of injecting and healing.
    """
    target = TargetState(session)
    try:
        with raising_discarded_interrupts():
            _wait_until_healthy(target)  # a search ends with an overload, which can make Pods and nodes unready
            roles = target.roles()
    except DeadlineExceeded as error:
        raise LoadNotStarted(f"the target is not healthy, so no machine was powered off: {error.last_state}") from error
    (machine,) = select_machines(outage.target, roles, seed)
    kind, journal = KINDS["power cut"], Journal(session.state.journal_file)
    pending_heals = [PendingHeal(kind.name, machine.vmid)]
    with start_healer(session.state, env), leave_mark(session, pending_heals, partial(print, file=sys.stderr)):
        journal.add(pending_heals)
        try:
            with raising_discarded_interrupts():
                kind.inject(session, FaultTarget(machine))
                if outage.replaces_replicas:
                    _replace_replicas(session.cluster, machine.name)
            threading.Event().wait(outage.settled_s)
            yield
        finally:
            with raising_discarded_interrupts():
                journal.heal(session, pending_heals)
                _wait_until_healthy(target)
                # Kubernetes never moves a replica back: the next search, and the site, would lack a worker.
                replicas = SiteRunning(session.cluster, HEALTHY_TIMEOUT_S)
                if replicas.pending():
                    replicas.apply()


def _replace_replicas(cluster: Cluster, node: str) -> None:
    """Delete the Pods of a lost worker as Kubernetes would after their toleration, and wait for their substitutes.

    If the other workers cannot take them in SETTLED_S, the site is measured without them.
    """

    @raising_discarded_interrupts()
    def are_replaced() -> bool:
        taints = cluster.core.read_node(node, _request_timeout=REQUEST_TIMEOUT_S).spec.taints or ()
        if not any(taint.key == UNREACHABLE and taint.effect == "NoSchedule" for taint in taints):
            return False  # a new Pod could get the same node
        lost = [pod for pod in site_pods(cluster) if pod.spec.node_name == node and not pod.metadata.deletion_timestamp]
        replace_pods(cluster.core, lost)
        return not lost and not unready_replicas(cluster)

    with suppress(DeadlineExceeded):
        poll("the replicas on other workers", are_replaced, timeout_s=SETTLED_S, interval_s=CHECK_INTERVAL_S)


def _wait_until_healthy(target: TargetState) -> None:
    check = raising_discarded_interrupts()(target.check_healthy)  # Ctrl-C ends the wait at once
    poll("a healthy target", check, timeout_s=HEALTHY_TIMEOUT_S, interval_s=CHECK_INTERVAL_S)


@dataclass
class RollingUpdate:
    """Replaces every replica, starting `after_s` after the first visitor; times are by the monotonic clock."""

    session: Session
    after_s: float
    began_s: float | None = None
    ended_s: float | None = None
    failure: str = "it had not started when the run ended"
    _load_started: threading.Event = field(default_factory=threading.Event)
    _load_ended: threading.Event = field(default_factory=threading.Event)

    def begin(self) -> None:
        """Report that visitors arrive from now on."""
        self._load_started.set()

    @contextmanager
    def during(self) -> Iterator[None]:
        """Run the update while the block runs, and wait until every replica is Ready. `failure` is what went wrong."""
        with ThreadPoolExecutor(1) as pool:
            update = pool.submit(self._replace)
            try:
                yield
            finally:
                self._load_ended.set()
                self._load_started.set()  # ends the wait of an update that has not begun
                if error := update.exception():
                    self.failure = describe_error(error)

    def marks(self, load_started_s: float) -> list[EventMark]:
        """When the update ran, in seconds after `load_started_s`; empty if it did not start or did not finish."""
        if self.began_s is None or self.ended_s is None:
            return []
        began_s, ended_s = self.began_s - load_started_s, self.ended_s - load_started_s
        return [EventMark(what="rolling update", began_s=began_s, ended_s=ended_s)]

    def _replace(self) -> None:
        self._load_started.wait()
        if self._load_ended.wait(self.after_s):
            return
        self.began_s = time.monotonic()
        # This fault restarts all replicas, whatever machine it gets.
        KINDS["rolling restart"].inject(self.session, FaultTarget(self.session.environment.machines[0]))
        poll("every replica", self._ready, timeout_s=HEALTHY_TIMEOUT_S, interval_s=1)
        self.ended_s = time.monotonic()
        self.failure = ""

    def _ready(self) -> bool:
        if lines := unready_replicas(self.session.cluster):
            raise NotYet(lines[0])
        return True
