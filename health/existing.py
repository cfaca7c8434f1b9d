"""Reads the state of an existing site."""

import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from http import HTTPStatus

from clients.kubeconfig import ClusterReader, ClusterUnreadable, Item
from clients.reachability import is_up
from common import background
from environments.site import OTHER, SiteMachine
from environments.target import get_hosts
from existing.cluster.facts import Danger
from existing.cluster.objects import is_alive, is_ready, list_unready, read_workloads, remove_kind, select_pods
from existing.cluster.session import SiteSession
from health.built import StateReader, find_stale_endpoints, find_stale_pods
from health.existing_front_page import visit
from health.front_page import VISIT_TIMEOUT_S
from health.part_state import PartState
from health.roles import RoleSnapshot
from results.timers import Timers

ATTEMPTS = 3  # to reach a machine before the machine counts as down


@dataclass(frozen=True)
class SiteState(StateReader):
    """Reads the state of the parts that every existing site has."""

    session: SiteSession
    _began_s: float = field(default_factory=time.time, kw_only=True)
    _answering: set[str] = field(default_factory=set, kw_only=True, repr=False, compare=False)
    _denied: set[str] = field(default_factory=set, kw_only=True, repr=False, compare=False)  # parts that cannot be read

    @cached_property
    def reader(self) -> ClusterReader:
        """A reader of the Kubernetes API, which connects only once."""
        return self.session.reader

    def without_repeats(self) -> "SiteState":
        """A copy that retries no reads: measurements must see each failure of the API, and the failure's end."""
        return replace(self, session=replace(self.session, repeats_reads=False))

    def roles(self) -> RoleSnapshot:
        """The machines, and where the replicas are now; raises ClusterUnreadable."""
        facts = self.session.facts
        pods = select_pods(facts.workload.name, filter(is_alive, self.reader.list_all("pods")))
        replicas, placement = Counter(pod["spec"]["nodeName"] for pod in pods), self.hosts()
        hosts = {
            host: tuple(machine for machine in facts.machines if placement.get(machine.name, machine.host) == host)
            for host in get_hosts(self.session.site)
        }
        return RoleSnapshot(facts.machines, facts.api_node, replicas=replicas, hosts=hosts)

    def timers(self) -> Timers:
        """The discovered node grace period, and the defaults of all other timers."""
        return Timers(node_grace_s=self.session.facts.node_grace_s)

    def states(self, timeout_s: float | None = None) -> Mapping[str, PartState]:
        """The state of each part that the user may read, by its name; HEALTHY_STATE if nothing is wrong."""
        workloads = background.start(lambda: list_unready(read_workloads(self.reader)))
        pods = background.start(lambda: self.reader.list_all("pods"))
        parts: dict[str, Callable[[], PartState]] = {
            "machines": lambda: PartState.down(self.list_machines_down()),
            "nodes": self._nodes,
            "restarts": lambda: self._list_restarts(pods.result()),
            "endpoints": lambda: self._list_endpoints(pods.result()),
            "replicas": lambda: PartState.of(workloads.result().get(self.session.facts.workload.name, "")),
            "workloads": lambda: self._list_workloads(workloads.result()),
            "site": self._site,
        }
        return {name: state for name, state in self._run_checks(parts, timeout_s).items() if name not in self._denied}

    def list_machines_down(self) -> list[str]:
        """Asks the hypervisor, or else connects to the machine: the Kubernetes API may be down. Raises HypervisorError.

        A node that has never answered this computer may be behind a firewall, and is left to the check of nodes.
        """
        machines = self.session.facts.machines
        answers = {m.name: background.start(partial(_responds, m)) for m in machines if not m.vmid}
        vms = self._vms() if any(machine.vmid for machine in machines) else {}

        def is_down(machine: SiteMachine) -> bool:
            if machine.vmid:
                return machine.vmid not in vms or vms[machine.vmid].status != "running"
            if answers[machine.name].result():
                self._answering.add(machine.name)
                return False
            return machine.role == OTHER or machine.name in self._answering

        return [machine.name for machine in machines if is_down(machine)]

    def _nodes(self) -> PartState:
        problems = []
        for node in self.reader.list_all("nodes"):
            conditions = {one["type"]: one["status"] for one in node["status"].get("conditions", [])}
            wrong = [name for name, status in conditions.items() if name.endswith("Pressure") and status == "True"]
            wrong += [] if is_ready(node) else ["not Ready"]
            problems += [f"{node['metadata']['name']} {' and '.join(wrong)}"] if wrong else []
        return PartState.of(*problems)

    def _list_restarts(self, pods: list[Item]) -> PartState:
        """Stale Pods, only on machines that booted during this run: a live migration resets a VM's uptime too."""
        machines = [machine for machine in self.session.facts.machines if machine.vmid]
        vms, now_s = self._vms() if machines else {}, time.time()
        booted_s = {m.name: now_s - vm.uptime_s for m in machines if (vm := vms.get(m.vmid)) and vm.status == "running"}
        recent_s = {name: at_s for name, at_s in booted_s.items() if at_s > self._began_s}
        return PartState.of(*find_stale_pods(pods, recent_s), prefix="not started since the boot: ")

    def _list_endpoints(self, pods: list[Item]) -> PartState:
        try:
            slices = self.reader.read("/apis/discovery.k8s.io/v1/endpointslices").get("items") or []
        except ClusterUnreadable as error:
            if error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND):
                raise
            self._denied.add("endpoints")  # permanently: a drill's record needs the same parts throughout
            slices = []
        return PartState.of(*find_stale_endpoints(slices, pods), prefix="lead to no Pod: ")

    def _list_workloads(self, unready: Mapping[str, str]) -> PartState:
        """Unready workloads: any workload may be the site's storage or ingress. Accepted risks are ignored.

        A workload in another namespace is also ignored if it was already broken and stores nothing.
        """
        facts = self.session.facts
        names = (facts.workload.name, facts.database.name if facts.database else "", "kube-system")
        vital = {name.partition("/")[0] for name in names}
        excused = {facts.workload.name, *(name for name in facts.unready if name.partition("/")[0] not in vital)}
        keys = {name: f"{Danger.DEGRADED}:{remove_kind(name)}" for name in unready if name != facts.workload.name}
        excused -= {name for name, key in keys.items() if key in {risk.key for risk in facts.risks}}
        excused |= {name for name, key in keys.items() if key in self.session.site.chaos.accepted_risks}
        return PartState.of(*(f"{name} {state}" for name, state in unready.items() if name not in excused))

    def _site(self) -> PartState:
        return visit(self.session.site.site, min(self.session.limit_s or VISIT_TIMEOUT_S, VISIT_TIMEOUT_S))[1]


def _responds(machine: SiteMachine) -> bool:
    return any(is_up(machine) for _ in range(ATTEMPTS))
