"""Reads the state of a running target: roles that move between machines, timers, and whether every part is healthy."""

import json
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cached_property, partial
from http import HTTPStatus
from ipaddress import IPv4Address
from itertools import chain
from typing import Any, Self

from kubernetes.client.exceptions import ApiException
from websocket import WebSocketException

from clients.arp import ROUNDS, find_owners
from clients.kubernetes import (
    REQUEST_TIMEOUT_S,
    UNAVAILABLE,
    Cluster,
    nodes_under_pressure,
    unready_nodes,
    unready_workloads,
)
from clients.pods import read_etcd
from clients.proxmox import Vm, locate_machines, parse_cards, select_tagged_vms
from clients.proxmox_transport import TokenRejected
from clients.public import PublicHost
from clients.wordpress import WordPressClient
from common import background
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet
from common.timeouts import is_timeout
from common.verdict import NotTested
from environments.layout import PROBE_PATH
from environments.model import Environment, Machine
from environments.roles import Role
from environments.target import get_hosts
from health.database_members import MemberWatch, ReturnWatch
from health.front_page import VISIT_TIMEOUT_S, check_public_host, check_site
from health.nas import check_mount, check_nas
from health.page_cache import (
    StoredResponse,
    connect_reader,
    connect_to_service,
    connect_to_wordpress,
    get_from_wordpress,
)
from health.part_state import HEALTHY_STATE, TIMED_OUT, TOKEN_REJECTED, UNFINISHED, Kind, PartState
from health.roles import RoleSnapshot
from provisioning.actions.addons import SYSTEM_NAMESPACES
from provisioning.actions.ndb import NdbCluster, has_joined
from provisioning.actions.site import site_pods, unready_replicas
from provisioning.any_session import AnySession
from provisioning.session import Session
from results.services import OWNERS
from results.timers import Timers, default_node_grace_s, parse_flag_s, parse_heartbeat_s

Items = Sequence[Mapping[str, Any]]  # objects of the Kubernetes API, as JSON
Check = Callable[[], PartState]
FEW_ARP_ROUNDS = 2  # 0.4 s each, and a drill waits for these rounds at its start; later checks use all rounds
BOOT_S = 120  # a machine with a large disk to check may need this long to respond
VISITS = ("site", "public host")  # parts whose time limit is the timeout of visitors, not a timeout of haproof
CACHES, METALLB = "page caches", "MetalLB"  # the parts that only a target with a page cache has
NAS = "NAS"  # the part that only a target with nfs.server has
CLOCK_TOLERANCE_S = 10.0  # tolerated difference between the clocks of a node, the hypervisor and this computer
NDB_TIMERS = (
    "SELECT DISTINCT param_name, config_value FROM ndbinfo.config_params JOIN ndbinfo.config_values"
    " ON config_param = param_number WHERE param_name IN ('HeartbeatIntervalDbDb', 'ArbitrationTimeout')"
)
# In seconds: the kernel's server reports the grace period, NFS-Ganesha has it in its configuration.
NFS_GRACE = (
    "cat /proc/fs/nfsd/nfsv4gracetime 2>/dev/null ||"
    r" sed -n 's/^ *Grace_Period *= *\([0-9]*\) *;.*/\1/p' /etc/ganesha/ganesha.conf"
)


class UnreadableResponse(Exception):
    """A part of the target returned something that cannot be parsed; the message contains the original error."""


class HealthUnknown(NotYet):
    """No part has reported a problem, but haproof stopped waiting for some parts."""


# Errors that a check may get from a target that is partly down.
UNREACHABLE_ERRORS = (
    ActionFailed,
    ApiException,
    DeadlineExceeded,
    NotTested,
    OSError,
    UnreadableResponse,
    WebSocketException,
    *UNAVAILABLE,
)
# Errors that an incomplete response causes.
MALFORMED_ERRORS = (LookupError, TypeError, ValueError)


@contextmanager
def convert_read_errors() -> Iterator[None]:
    """Raise UnreadableResponse in place of the errors that an incomplete response causes."""
    try:
        yield
    except MALFORMED_ERRORS as error:
        raise UnreadableResponse(f"unreadable response: {type(error).__name__}: {error}") from error


def find_stale_pods(pods: Iterable[Mapping[str, Any]], booted_s: Mapping[str, float]) -> list[str]:
    """Pods that the API still reports as they were before their node booted, as `name on node`.

    `pods` in the API's JSON; `booted_s` is when each node booted, in seconds of the wall clock.
    """
    stale = []
    for pod in pods:
        name, node = pod["metadata"]["name"], pod["spec"].get("nodeName")
        if node not in booted_s or pod["metadata"].get("deletionTimestamp"):
            continue
        running = [status["state"].get("running") for status in pod["status"].get("containerStatuses", [])]
        started_s = [datetime.fromisoformat(one["startedAt"]).timestamp() for one in running if one]
        if started_s and min(started_s) < booted_s[node] - CLOCK_TOLERANCE_S:
            stale.append(f"{name} on {node}")
    return sorted(stale)


def find_stale_endpoints(slices: Iterable[Mapping[str, Any]], pods: Iterable[Mapping[str, Any]]) -> list[str]:
    """Endpoints of Services with an address that their Pod no longer has, as `service at address`.

    Both arguments in the API's JSON.
    """
    addresses: dict[tuple[str, str], set[str]] = {
        (pod["metadata"]["namespace"], pod["metadata"]["name"]): {
            item["ip"] for item in pod["status"].get("podIPs", [])
        }
        for pod in pods
    }
    stale = set()
    for item in slices:
        namespace, labels = item["metadata"]["namespace"], item["metadata"].get("labels", {})
        service = labels.get("kubernetes.io/service-name", item["metadata"]["name"])
        for endpoint in item.get("endpoints") or []:
            pod = endpoint.get("targetRef") or {}
            if pod.get("kind") == "Pod" and endpoint["conditions"].get("ready"):
                stale_addresses = {*endpoint["addresses"]} - addresses.get((namespace, pod["name"]), set())
                stale |= {f"{service} at {address}" for address in stale_addresses}
    return sorted(stale)


def list_items(list_call: Callable[..., Any]) -> Sequence[Mapping[str, Any]]:
    """What a list call of the API returns, as JSON: the client's objects would take too much processor time."""
    response = json.loads(list_call(_preload_content=False, _request_timeout=REQUEST_TIMEOUT_S).data)
    items: Sequence[Mapping[str, Any]] = response["items"]
    return items


def list_parts(environment: Environment) -> tuple[str, ...]:
    """The names of the parts of a target that haproof has built, from the machines to the site."""
    cached = (CACHES, METALLB) if environment.page_cache else ()
    files = (NAS,) if environment.nfs.server else ()
    return ("machines", "nodes", "restarts", "endpoints", "replicas", "add-ons", "database", *files, "site", *cached)


def list_moving_addresses(environment: Environment) -> Mapping[Role, IPv4Address]:
    """The addresses that keepalived moves between the machines of a role; with a page cache, also the site's VIP."""
    return {
        **environment.virtual_addresses,
        **({Role.TUNNEL: environment.wordpress.vip} if environment.page_cache else {}),
    }


@dataclass(frozen=True)
class StateReader(ABC):
    """The interface through which drills read the state of any target."""

    session: AnySession
    listing: "Future[Mapping[int, Vm]] | None" = field(default=None, repr=False, compare=False)

    @abstractmethod
    def roles(self) -> RoleSnapshot:
        """Which machine has which role now."""

    @abstractmethod
    def timers(self) -> Timers:
        """The timers that the target runs with."""

    @abstractmethod
    def states(self, timeout_s: float | None = None) -> Mapping[str, PartState]:
        """The state of each part by its name."""

    @abstractmethod
    def list_machines_down(self) -> list[str]:
        """The names of the machines that are down."""

    @abstractmethod
    def _site(self) -> PartState:
        """The state of the front page."""

    def check_healthy(self) -> bool:
        """Return True, for `poll`, if all parts are healthy; otherwise raises NotYet."""
        require_healthy(self.states())
        return True

    def announcer_and_leader(self) -> Mapping[str, str]:
        """Roles that move between machines, for the record; empty if these roles depend on the site's components."""
        return {}

    def with_one_listing(self) -> Self:
        """A copy for a single check, which lists the VMs now and never again. A listing queries every host."""
        return replace(self, listing=background.start(self._vms))

    def power(self) -> Mapping[str, str]:
        """The state of every machine by name, as the hypervisor lists it, such as `running`, `stopped` or `paused`.

        A machine without a VM is `missing`, a machine on a host that is down is `offline`, and a machine with an
        uptime of less than BOOT_S is `starting`. Raises HypervisorError.
        """
        vms = self._vms()
        states = {
            vmid: "starting" if vm.status == "running" and vm.uptime_s < BOOT_S else vm.status
            for vmid, vm in vms.items()
        }
        return {machine.name: states.get(machine.vmid, "missing") for machine in self.session.environment.machines}

    def hosts(self) -> Mapping[str, str]:
        """The host of every machine by name; empty if the environment has one host. Raises HypervisorError."""
        environment = self.session.environment
        placement = locate_machines(environment, self._vms()) if get_hosts(environment) else {}
        return {machine.name: host for machine, host in placement.items()}

    def front_page(self) -> PartState:
        """The state of the site at its virtual address."""
        return run_check(self._site)

    def _run_checks(self, parts: Mapping[str, Check], timeout_s: float | None = None) -> Mapping[str, PartState]:
        checks = {name: partial(run_check, check) for name, check in parts.items()}
        return background.gather(checks, timeout_s, UNFINISHED)

    def _vms(self) -> Mapping[int, Vm]:
        if self.listing:
            return self.listing.result()
        return select_tagged_vms(self.session.environment, self.session.hypervisor.vms())


@dataclass(frozen=True)
class TargetState(StateReader):
    """Reads the current state of a target that haproof has built."""

    session: Session
    # What does not change is read once: each request takes CPU time from a target that may be short of it.
    _cards: dict[str, Machine] = field(default_factory=dict, init=False, repr=False, compare=False)
    _pods: list[Mapping[str, Any]] = field(default_factory=list, init=False, repr=False, compare=False)
    _etcd_members: dict[int, str] = field(default_factory=dict, init=False, repr=False, compare=False)

    @cached_property
    def cluster(self) -> Cluster:
        """A client of the target's Kubernetes API, which connects only once."""
        return self.session.cluster

    @cached_property
    def ndb(self) -> NdbCluster:
        """The target's database cluster; the node ids of its members are read once."""
        return NdbCluster(self.session.environment, replace(self.session.shell, carries_secrets=False))

    @cached_property
    def _members(self) -> MemberWatch:
        return MemberWatch(self.ndb)

    @cached_property
    def _returns(self) -> ReturnWatch:
        return ReturnWatch(self.ndb)

    @convert_read_errors()
    def roles(self) -> RoleSnapshot:
        """Which machine has which role at the moment; raises UNREACHABLE_ERRORS."""
        environment = self.session.environment
        with ThreadPoolExecutor() as pool:
            announcers, arbitrator = pool.submit(self._announcers, FEW_ARP_ROUNDS), pool.submit(self._arbitrator)
            leader, replicas = pool.submit(self._etcd_leader), pool.submit(self._replicas_on)
            owners = {
                role: pool.submit(self._owners_of, address, environment.with_role(role), FEW_ARP_ROUNDS)
                for role, address in list_moving_addresses(environment).items()
            }
        holders = {role: names.result()[0] for role, names in owners.items() if names.result()}
        roles = RoleSnapshot(
            environment.machines,
            holders.get(Role.CONTROL_PLANE, environment.first_control_plane.name),
            holders=holders,
            announcer=next(iter(announcers.result()), None),
            arbitrator=arbitrator.result(),
            etcd_leader=leader.result(),
            replicas=replicas.result(),
            caches=environment.cache_machines,
            has_nas=environment.nfs.server is not None,
        )
        if not environment.hypervisor.hosts:
            return roles
        return roles.placed(environment, locate_machines(environment, self._vms()))

    @convert_read_errors()
    def timers(self) -> Timers:
        """The timers that the target runs with; raises UNREACHABLE_ERRORS.

        Each timer is read from the part that uses it. Timers that no part reports have their defaults.
        """
        environment, core = self.session.environment, self.cluster.core
        node, (file_server,) = environment.with_role(Role.CONTROL_PLANE)[0], environment.with_role(Role.NFS)
        with ThreadPoolExecutor() as pool:
            ndb_timers = pool.submit(self.session.database.query, NDB_TIMERS)
            nfs = pool.submit(self.session.shell.run, file_server, NFS_GRACE, timeout_s=VISIT_TIMEOUT_S)
            manager = core.read_namespaced_pod(
                f"kube-controller-manager-{node.name}", "kube-system", _request_timeout=REQUEST_TIMEOUT_S
            )
            kubelets = core.read_namespaced_config_map(
                "kubelet-config", "kube-system", _request_timeout=REQUEST_TIMEOUT_S
            )
        flags = list(manager.spec.containers[0].command or [])
        ndb_ms, nfs_grace = {row[0]: int(row[1]) for row in ndb_timers.result()}, nfs.result().stdout.strip()
        return Timers(
            node_grace_s=parse_flag_s(
                flags, "node-monitor-grace-period", default_node_grace_s(environment.kubernetes.version)
            ),
            node_monitor_s=parse_flag_s(flags, "node-monitor-period", Timers.node_monitor_s),
            heartbeat_s=parse_heartbeat_s(kubelets.data["kubelet"]),
            ndb_heartbeat_s=ndb_ms["HeartbeatIntervalDbDb"] / 1000,
            arbitration_s=ndb_ms["ArbitrationTimeout"] / 1000,
            nfs_grace_s=float(nfs_grace) if nfs_grace.isdigit() else Timers.nfs_grace_s,
            tunnel_failover_s=environment.edge.failover_s if environment.edge else Timers.tunnel_failover_s,
        )

    def _arbitrator(self) -> str | None:
        rows = self.session.database.query("SELECT DISTINCT arbitrator FROM ndbinfo.membership")
        number = int(rows[0][0]) if rows else 0
        return next((m.name for m in self.ndb.members if number and self.ndb.node_id(m) == number), None)

    def _replicas_on(self) -> Counter[str]:
        return Counter(pod.spec.node_name for pod in site_pods(self.cluster) if pod.spec.node_name)

    def states(self, timeout_s: float | None = None) -> Mapping[str, PartState]:
        """The state of each part of the target by its name, in a few words; HEALTHY_STATE if nothing is wrong.

        Every part has its own time limit, of a minute or more; `timeout_s` limits all parts together.
        """
        return self._run_checks(self.create_checks(), timeout_s)

    def create_checks(self) -> Mapping[str, Check]:
        """The check of each part by its name, for `run_check`. Data that checks share is read now, and once."""
        vms = background.start(self._vms)
        cluster = background.start(lambda: self.cluster.core)
        slices = background.start(lambda: cluster.result() and self._list_slices())
        pods = background.start(lambda: self._list_pods(cluster.result(), vms, slices))

        def in_cluster(check: Check) -> PartState:
            """Connect only once: if the API cannot be reached, each check would wait for its own timeout."""
            cluster.result()
            return check()

        parts: Mapping[str, Check] = {
            "machines": lambda: PartState.down(self._select_down(vms.result())),
            "nodes": lambda: in_cluster(self._nodes),
            "restarts": lambda: self._restarts(vms.result(), pods.result()),
            "endpoints": lambda: self._endpoints(slices.result(), pods.result()),
            "replicas": lambda: in_cluster(self._replicas),
            "add-ons": lambda: in_cluster(self._addons),
            "database": self._database,
            NAS: partial(check_nas, self.session),
            "site": self._site,
            CACHES: self._caches,
            METALLB: lambda: _check_replica(connect_to_service(self.session.environment)),
        }
        return {name: parts[name] for name in list_parts(self.session.environment)}

    def check_healthy(self) -> bool:
        """Return True, for `poll`, if all parts and the public host are healthy; otherwise raises NotYet."""
        self._pods.clear()
        require_healthy(self.states())
        require_healthy({"public host": self.public_host()})
        if self.session.environment.nfs.server:  # no other part needs it
            require_healthy({"file server": run_check(partial(check_mount, self.session))})
        return True

    def public_host(self, timeout_s: float = VISIT_TIMEOUT_S) -> PartState:
        """The state of the public host; HEALTHY_STATE, too, if the environment has none."""
        environment = self.session.environment
        if not environment.edge:
            return HEALTHY_STATE
        public = PublicHost.of(environment.edge)
        request = partial(get_from_wordpress, environment, public, timeout_s=timeout_s)
        return run_check(partial(check_public_host, public.name, request))

    def readers(self, timeout_s: float = VISIT_TIMEOUT_S) -> Mapping[str, PartState]:
        """What visitors without cookies get `inside` and at the `public` host: a cached front page is enough."""
        environment = self.session.environment
        ways = {"inside": partial(check_site, connect_reader(environment))}
        if environment.edge:
            public = PublicHost.of(environment.edge)
            ways["public"] = partial(check_public_host, public.name, partial(public.get, timeout_s=timeout_s))
        return self._run_checks(ways, timeout_s)

    def announcer_and_leader(self) -> Mapping[str, str]:
        """The machines that announce the virtual address and lead etcd, for the record; slower than `states`."""
        announcing = {"announcer": lambda: " and ".join(self._announcers()) or "nobody"}
        return self._read_names({**announcing, "etcd leader": self._etcd_leader})

    def owners(self) -> Mapping[str, str]:
        """The machines that answer for each address that can move, for the record."""
        environment = self.session.environment
        candidates = {
            address: environment.with_role(role) for role, address in list_moving_addresses(environment).items()
        }
        candidates[environment.service_address] = environment.cluster_machines

        def describe(address: IPv4Address) -> str:
            return " and ".join(self._owners_of(address, candidates[address], ROUNDS)) or "nobody"

        return self._read_names({f"{OWNERS}{address}": partial(describe, address) for address in candidates})

    def _read_names(self, readers: Mapping[str, Callable[[], str]]) -> Mapping[str, str]:
        """What each reader returns, or why the reader has failed."""
        checks = {name: partial(lambda read: PartState(read()), read) for name, read in readers.items()}
        return {name: str(state) for name, state in self._run_checks(checks).items()}

    def list_machines_down(self) -> list[str]:
        """The names of the machines that do not run; raises HypervisorError."""
        return self._select_down(self._vms())

    def _select_down(self, vms: Mapping[int, Vm]) -> list[str]:
        machines = self.session.environment.machines
        return [m.name for m in machines if m.vmid not in vms or vms[m.vmid].status != "running"]

    def _nodes(self) -> PartState:
        names = {machine.name for machine in self.session.environment.cluster_machines}
        listed = self.cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
        unready = unready_nodes(listed, names)
        if not (problems := sorted((nodes_under_pressure(listed, names) | unready).items())):
            return HEALTHY_STATE
        reasons = (f"{name} {'is not Ready' if name in unready else state}" for name, state in problems)
        return PartState("; ".join(f"{name} {state}" for name, state in problems), phrase="; ".join(reasons))

    def _restarts(self, vms: Mapping[int, Vm], pods: Sequence[Mapping[str, Any]]) -> PartState:
        """The Pods that were not started again after their machine lost its power; HEALTHY_STATE if there are none.

        The API reports the Pods' old state until kubelet updates it: a node that was down for less than its grace
        period has been Ready all the time.
        """
        now_s = time.time()
        booted_s = {
            machine.name: now_s - vm.uptime_s
            for machine in self.session.environment.cluster_machines
            if (vm := vms.get(machine.vmid)) and vm.status == "running"
        }
        return PartState.of(*find_stale_pods(pods, booted_s), prefix="not started since the boot: ")

    def _list_slices(self) -> Items:
        return list_items(self.cluster.discovery.list_endpoint_slice_for_all_namespaces)

    def _list_pods(self, core: Any, vms: "Future[Mapping[int, Vm]]", slices: "Future[Items]") -> Items:
        """The Pod list, a drill's largest response, is cached until a boot or an endpoint contradicts it."""
        if pods := list(self._pods):
            with suppress(*UNREACHABLE_ERRORS):
                if self._restarts(vms.result(), pods) == self._endpoints(slices.result(), pods) == HEALTHY_STATE:
                    return pods
        self._pods[:] = pods = list(list_items(core.list_pod_for_all_namespaces))
        return pods

    def _endpoints(self, slices: Items, pods: Items) -> PartState:
        """Services that lead to addresses without a Pod, as after an API server was down; HEALTHY_STATE if none do."""
        return PartState.of(*find_stale_endpoints(slices, pods), prefix="lead to no Pod: ")

    def _replicas(self) -> PartState:
        return PartState.of(next(iter(unready_replicas(self.cluster)), ""))

    def _addons(self) -> PartState:
        problems = (unready_workloads(self.cluster.apps, namespace) for namespace in SYSTEM_NAMESPACES)
        return PartState.of(next(chain.from_iterable(problems), ""))

    def _database(self) -> PartState:
        members = self._returns.correct(self._members.read())
        ids = {machine.name: self.ndb.node_id(machine, members) for machine in self.ndb.members}
        missing = {name: id_ for name, id_ in ids.items() if not has_joined(members, id_)}
        starting = (name for name, id_ in missing.items() if id_ in members and members[id_].starting)
        return PartState.down(missing, starting)

    def _site(self) -> PartState:
        return check_site(connect_to_wordpress(self.session.environment))

    def _caches(self) -> PartState:
        """The caches that do not pass a request on to a replica."""
        environment = self.session.environment
        states = self._run_checks(
            {m.name: partial(_check_replica, connect_to_wordpress(environment, m)) for m in environment.cache_machines}
        )
        wrong = {name: state for name, state in states.items() if not state.is_healthy}
        if wrong and all(state.is_late for state in wrong.values()):
            return PartState.unread(f"{TIMED_OUT.reason} from {', '.join(wrong)}", Kind.TIMED_OUT)
        return PartState.of("; ".join(f"{name} ({state})" for name, state in wrong.items()))

    def _announcers(self, rounds: int = ROUNDS) -> list[str]:
        environment = self.session.environment
        return self._owners_of(environment.service_address, environment.cluster_machines, rounds)

    def _owners_of(self, address: IPv4Address, machines: Sequence[Machine], rounds: int) -> list[str]:
        """The names of the `machines` that reply to ARP requests for `address`."""
        answering = find_owners(address, self.session.shell, machines, rounds)
        if not answering <= self._cards.keys():
            for machine in machines:
                cards = parse_cards(self.session.hypervisor.config(machine.vmid)).values()
                self._cards.update({card.mac: machine for card in cards})
        return sorted(self._cards[mac].name for mac in answering if self._cards.get(mac) in machines)

    def _etcd_leader(self) -> str:
        """The leader's name, according to the etcd member on the first control-plane node."""
        etcdctl = partial(read_etcd, self.cluster.core, self.session.environment.first_control_plane.name)
        leader = etcdctl("endpoint", "status")[0]["Status"].get("leader")
        if leader and leader not in self._etcd_members:
            self._etcd_members.update({one["ID"]: str(one["name"]) for one in etcdctl("member", "list")["members"]})
        return self._etcd_members.get(leader, "nobody")


def require_healthy(states: Mapping[str, PartState]) -> None:
    """Raise NotYet with the unhealthy parts; HealthUnknown if all these parts timed out and none is in VISITS."""
    if unhealthy := {name: state for name, state in states.items() if not state.is_healthy}:
        is_unknown = all(state.is_late and name not in VISITS for name, state in unhealthy.items())
        found = "; ".join(f"{name}: {state}" for name, state in unhealthy.items())
        raise HealthUnknown(found) if is_unknown else NotYet(found)


def run_check(check: Check) -> PartState:
    """What a check returns, or the error that it raised."""
    try:
        return check()
    except StoredResponse as error:
        return PartState(str(error))
    except TokenRejected:
        return TOKEN_REJECTED
    except (*UNREACHABLE_ERRORS, *MALFORMED_ERRORS) as error:
        return TIMED_OUT if is_timeout(error) else PartState.unread(type(error).__name__)


def _check_replica(visitor: WordPressClient) -> PartState:
    """Request a small PHP file, which needs no database."""
    status = visitor.request("GET", PROBE_PATH, timeout_s=VISIT_TIMEOUT_S).status_code
    return HEALTHY_STATE if status == HTTPStatus.OK else PartState(f"HTTP {status}")
