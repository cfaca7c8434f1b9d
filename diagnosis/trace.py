"""Sends the requests of a visitor and an editor, and asks each layer that fails for its own error."""

import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import wait
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from itertools import chain
from typing import TypeVar

from clients.arp import ROUNDS, find_owners
from common import background
from common.quotes import select_errors, shorten
from diagnosis.application import explain_code, explain_files
from diagnosis.cause import Cause, Trace, spell_build
from diagnosis.database import DatabaseError, Server, read_server
from diagnosis.network import explain_network, read_node
from diagnosis.replicas import Replica, Stage, read_replicas
from environments.layout import NAME, NAMESPACE, PROBE_PATH
from environments.roles import Role
from health.built import FEW_ARP_ROUNDS, MALFORMED_ERRORS, UNREACHABLE_ERRORS, TargetState, list_items
from health.page_cache import connect_to_service
from health.part_state import HEALTHY_STATE, TIMED_OUT, PartState
from provisioning.actions.addons import SYSTEM_NAMESPACES, PoolDeclared
from provisioning.actions.site import SiteDeclared

Value = TypeVar("Value")
# Of the whole time: a request that hangs must leave time to ask the layer behind it.
REQUEST_SHARE, SAMPLE_SHARE, REQUEST_MAX_S = 0.4, 0.3, 20.0
EVENTS_WAIT_S = 8.0  # after all requests; they are only evidence, and the API may be down
SAMPLES_PER_REPLICA = 6  # kube-proxy chooses at random; one of three replicas is then missed once in 1,500 runs
EVENTS_MAX, EVENTS_AGE = 4, timedelta(minutes=10)


def attempt(work: Callable[[], Value]) -> Value | None:
    """What `work` returns; None if its part of the target does not respond."""
    try:
        return work()
    except (*UNREACHABLE_ERRORS, *MALFORMED_ERRORS):
        return None


@dataclass
class Tracer:
    """One pass through the layers, within `timeout_s`. Changes nothing. `env` is the user's name of the environment."""

    target: TargetState
    env: str
    timeout_s: float
    _started_s: float = field(default_factory=time.monotonic, init=False)

    def __post_init__(self) -> None:
        self._session, self._environment = self.target.session, self.target.session.environment

    def trace(self) -> Trace:
        """Where requests fail; layers that do not respond in time are left out."""
        events = [background.start(partial(attempt, read)) for read in (self._list_conditions, self._list_events)]
        announcers = background.start(self._count_announcers)
        is_reached = background.start(self._sample_vip)
        limit_s = min(self.timeout_s * REQUEST_SHARE, REQUEST_MAX_S)
        workers = self._environment.with_role(Role.WORKER)
        found = self._gather({m.name: partial(read_replicas, self._session, m, limit_s) for m in workers})
        replicas = [replica for on_worker in found.values() for replica in on_worker]
        running = [replica for replica in replicas if replica.is_running]
        # The small requests need the files, but no database.
        reading = [one for one in running if one.probe.stage not in (None, Stage.FILES)]
        is_lost = not is_reached.result() or (announcers.result() or 0) > 1
        is_complete = len(running) >= self._environment.wordpress.replicas
        drift = background.start(lambda: self._list_drift() if is_lost or not is_complete else ())
        network = background.start(
            lambda: [self._explain_network(reading, announcers.result())] if is_lost and reading else []
        )
        pages = [cause for replica in running if (cause := self._explain_page(replica))]
        if any(cause.certain for cause in network.result()):
            pages = network.result()  # replicas that it has cut off do not reach their database either
        pages = pages or network.result()
        if drift.result():
            what = "Kubernetes' objects differ from the environment file"
            pages.insert(0, Cause(what, spell_build(self.env), evidence=drift.result()))
        writes = {replica: cause for replica in running if (cause := self._explain_write(replica))}
        logs = [
            f"log of {one.name}: {line}" for one in replicas if not one.is_running for line in select_errors(one.log)
        ]
        if not is_complete:
            silent = (worker.name for worker in workers if worker.name not in found)
            pages += [Cause(f"{name} has not reported its replicas", (), certain=False) for name in silent]
        wait(events, min(EVENTS_WAIT_S, self._left_s))
        return Trace(
            describe_editors(running, writes),
            tuple(pages),
            tuple(writes.values()),
            (*logs, *chain.from_iterable(one.result() or () for one in events if one.done())),
        )

    @property
    def _left_s(self) -> float:
        return max(self.timeout_s - (time.monotonic() - self._started_s), 0)

    def _gather(self, work: Mapping[str, Callable[[], Value]]) -> dict[str, Value]:
        """The results that arrive in time."""
        results = background.gather({name: partial(attempt, one) for name, one in work.items()}, self._left_s, None)
        return {name: result for name, result in results.items() if result is not None}

    def _sample_vip(self) -> bool:
        """Whether MetalLB's address passes each of many small requests to a replica."""
        site = self._environment.wordpress
        limit_s = min(self.timeout_s * SAMPLE_SHARE, REQUEST_MAX_S)

        def request() -> int:
            return connect_to_service(self._environment).request("GET", PROBE_PATH, timeout_s=limit_s).status_code

        samples = {str(number): request for number in range(site.replicas * SAMPLES_PER_REPLICA)}
        return len(self._gather(samples)) == len(samples)

    def _explain_page(self, replica: Replica) -> Cause | None:
        """Why a visitor gets no page from a replica: a page needs files, then the database, then code that works."""
        if replica.page.is_healthy:
            return None
        if replica.probe.stage is Stage.FILES:
            return explain_files(self._environment, replica)
        if replica.probe.stage is Stage.DATABASE:
            return self._explain_database(replica)
        return explain_code(self._environment, replica, replica.page)

    def _explain_write(self, replica: Replica) -> Cause | None:
        if replica.probe.stage in (Stage.FILES, Stage.UPLOAD):
            return explain_files(self._environment, replica)
        if replica.probe.stage in (Stage.DATABASE, Stage.POST):
            return self._explain_database(replica)
        if not (problem := replica.administration).is_healthy:
            return explain_code(self._environment, replica, PartState(f"{problem} in its administration", problem.kind))
        if replica.probe.stage is Stage.CODE:
            return Cause(f"the test of writes did not start: {shorten(replica.probe.error)}", (), certain=False)
        return None

    @cached_property
    def _server(self) -> Server:
        """The SQL node that the site uses."""
        nodes = self._session.database.nodes
        servers = self._gather({node.machine.name: partial(read_server, node) for node in nodes})
        return next((server for server in servers.values() if server), Server(nodes[0].machine))

    def _explain_database(self, replica: Replica) -> Cause:
        return DatabaseError(self._environment, spell_build(self.env), replica.probe, self._server).explain()

    def _count_announcers(self, rounds: int = FEW_ARP_ROUNDS) -> int | None:
        vip, machines = self._environment.service_address, self._environment.cluster_machines
        owners = self._gather({"vip": partial(find_owners, vip, self._session.shell, machines, rounds)})
        return len(owners["vip"]) if owners else None

    def _explain_network(self, replicas: Sequence[Replica], announcers: int | None) -> Cause:
        machines = self._environment.cluster_machines
        nodes = self._gather(
            {machine.name: partial(read_node, self._session, machine, replicas) for machine in machines}
        )
        if announcers == 0:  # a busy node may have replied too late
            announcers = self._count_announcers(ROUNDS)
        return explain_network(self._environment, nodes, announcers)

    def _list_drift(self) -> tuple[str, ...]:
        """What a build would change about the site's objects and its address."""
        actions = (SiteDeclared(self.target.cluster), PoolDeclared(self.target.cluster))
        changes = self._gather({action.name: action.pending for action in actions})
        return tuple(f"a build would {line}" for lines in changes.values() for line in lines)

    def _list_conditions(self) -> list[str]:
        """What kubelet, or Kubernetes in its place, says about each condition of a node that is not as it should be."""
        return [
            shorten(f"node {node['metadata']['name']}: {condition.get('message')}")
            for node in list_items(self.target.cluster.core.list_node)
            for condition in node["status"].get("conditions", ())
            if (condition["type"] == "Ready") is not (condition["status"] == "True")
        ]

    def _list_events(self) -> list[str]:
        """The newest warnings of Kubernetes about the site, the nodes and the add-ons."""
        events = list_items(
            partial(self.target.cluster.core.list_event_for_all_namespaces, field_selector="type=Warning")
        )
        since = f"{datetime.now(UTC) - EVENTS_AGE:%FT%T}"
        lines = {}
        for event in sorted(events, key=lambda event: event.get("lastTimestamp") or ""):
            about, namespace = event["involvedObject"], event["metadata"]["namespace"]
            is_site = namespace == NAMESPACE and about.get("name", "").startswith(NAME)
            is_ours = is_site or namespace in SYSTEM_NAMESPACES or about.get("kind") == "Node"
            if is_ours and (event.get("lastTimestamp") or event["metadata"]["creationTimestamp"]) >= since:
                subject = f"event of {about.get('kind')} {about.get('name')}"
                lines[event.get("message")] = shorten(f"{subject}: {event.get('reason')}: {event.get('message')}")
        return list(lines.values())[-EVENTS_MAX:]


def describe_editors(replicas: Sequence[Replica], causes: Mapping[Replica, Cause]) -> PartState:
    """The state of editors at running replicas, in a few words; `causes` say why they could not write at some."""
    if nodes := [replica.node for replica, cause in causes.items() if cause.certain]:
        return PartState("cannot write" + ("" if len(nodes) == len(replicas) else f" on {', '.join(nodes)}"))
    if replicas and not causes and all(replica.probe.stage is Stage.DONE for replica in replicas):
        return HEALTHY_STATE
    return TIMED_OUT if replicas else PartState.unread("no replica")
