"""Proxmox VE's HA manager (pve-ha-manager) as a state machine that `tick` drives by the clock of the hosts.

In its rounds, the master (CRM) decides which state each service is to have, and where. Between them, each host's LRM
starts, stops or migrates its services by tasks. No host learns whether a lost host has power: only its locks expire.
"""

import threading
from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field

from lab.pve.errors import PveError
from lab.pve.ha_config import HaConfig, to_sid, to_vmid
from lab.pve.hypervisor import ROOT, EmulatedHypervisor
from lab.pve.migration import Migrations
from lab.pve.power import SHUTDOWN_TIMEOUT_S, Power
from lab.pve.tasks import Log

ROUND_S = 10.0
FENCE_DELAY_S = 60.0  # after the master last saw a host
LOCK_TIMEOUT_S = 120.0  # of the master's lock, and of each LRM's
MOVING = ("migrate", "relocate")
# By the CRM's state and the requested one.
STATES_FOR_PEOPLE = {
    ("stopped", "started"): "starting",
    ("stopped", "disabled"): "disabled",
    ("started", "stopped"): "stopping",
    ("started", "disabled"): "stopping",
    ("error", "disabled"): "clearing error flag",
}


@dataclass
class Service:
    """A VM under HA, in one of the CRM's states.

    `wanted_node` is a user's request to migrate, `target` the host that the VM moves to. `job` is the LRM's running
    task, and `succeeded` the LRM's last result in this state.
    """

    vmid: int
    node: str
    state: str
    wanted_node: str | None = None
    target: str = ""
    job: str | None = None
    succeeded: bool | None = None
    restarts: int = 0
    failed_nodes: list[str] = field(default_factory=list)

    def enter(self, state: str, target: str = "") -> None:
        """Change the state; results of the former one no longer count."""
        self.state, self.target, self.job, self.succeeded, self.restarts = state, target, None, None, 0


class HaManager:
    """The CRM and all LRMs. Their state is not stored: a new lab starts each VM where its configuration is."""

    def __init__(self, hypervisor: EmulatedHypervisor, config: HaConfig, migrations: Migrations) -> None:
        self.config = config
        self.master: str | None = None
        self.services: dict[int, Service] = {}
        self._hypervisor = hypervisor
        self._hosts = hypervisor.hosts
        self._migrations = migrations
        self._guard = threading.RLock()
        self._master_since_s = now_s = self._hosts.clock.now_s()
        self._managed_s = now_s
        self._seen_s: dict[str, float] = {}
        self._stop_timeouts_s: dict[int, float] = {}
        self._next_half_round_s = now_s + ROUND_S / 2
        self._is_turn_of_master = True

    # ------------------------------------------------------------------ requests

    def is_managed(self, vmid: int) -> bool:
        """Whether HA starts, stops and moves the VM."""
        return self.config.get_request(vmid) is not None

    def get_state(self, vmid: int) -> str | None:
        """The CRM's state of a VM; None until its first round with it."""
        service = self.services.get(vmid)
        return service.state if service else None

    def get_node_state(self, name: str) -> str | None:
        """What the master last thought of a host; None while there has been no master."""
        with self._guard:
            if name not in self._seen_s:
                return None
            if any(service.node == name and service.state == "fence" for service in self.services.values()):
                return "fence"
            return "unknown" if self._seen_s[name] < self._managed_s else "online"

    def describe_state(self, vmid: int) -> str:
        """A VM's state in the words for people, which also tell what is about to happen."""
        service, request = self.services.get(vmid), self.config.get_request(vmid)
        if request is None or service is None:
            return "queued" if request else "ignored"
        if service.state == "started" and not service.succeeded:
            return "starting"
        return STATES_FOR_PEOPLE.get((service.state, request), service.state)

    def check_no_error(self, vmid: int) -> None:
        """Raise PVE's error for a service that accepts only `state=disabled`."""
        if self.get_state(vmid) == "error":
            raise PveError(500, f"service '{to_sid(vmid)}' in error state, must be disabled and fixed first")

    def request_power(self, vmid: int, state: str, user: str, timeout_s: float | None = None) -> str:
        """Store that a VM is to be `started` or `stopped`, by a task that ends at once."""

        def work(log: Log) -> None:
            log(f"Requesting HA {'start' if state == 'started' else 'stop'} for VM {vmid}")
            self.check_no_error(vmid)
            if timeout_s is not None:
                self._stop_timeouts_s[vmid] = timeout_s
            self.config.update("resources", to_sid(vmid), {"state": state})

        return self._hypervisor.tasks.start("hastart" if state == "started" else "hastop", str(vmid), user, work)

    def start_migration_request(self, vmid: int, node: str, user: str) -> str:
        """Ask for a migration by a task that ends at once."""

        def work(log: Log) -> None:
            log(f"Requesting HA migration for VM {vmid} to node {node}")
            self.request_migration(vmid, node)

        return self._hypervisor.tasks.start("hamigrate", str(vmid), user, work)

    def request_migration(self, vmid: int, node: str) -> None:
        """Let the master move a VM in its next round; its rule or group may then bring it back. Raises PveError."""
        self.check_no_error(vmid)
        with self._guard:
            self._add_service(vmid).wanted_node = node

    def _belongs_elsewhere(self, vmid: int, node: str) -> bool:
        priorities, failback = self.config.get_placement(vmid)
        online = {name: priority for name, priority in priorities.items() if self._hosts.is_online(name)}
        return node not in priorities or (failback and priorities[node] < max(online.values(), default=-1))

    # ------------------------------------------------------------------ rounds

    def tick(self) -> None:
        """Run the round that is due, if any. Without quorum nothing happens."""
        now_s = self._hosts.clock.now_s()
        if now_s < self._next_half_round_s:
            return
        self._next_half_round_s = max(self._next_half_round_s + ROUND_S / 2, now_s)
        is_turn_of_master, self._is_turn_of_master = self._is_turn_of_master, not self._is_turn_of_master
        with self._guard:
            if not self._hosts.is_quorate:
                return
            if not is_turn_of_master:
                for service in self._list_services():
                    self._work(service, now_s)
            elif self._elect(now_s):
                self._manage(now_s)

    def has_watchdog(self, name: str) -> bool:
        """Whether a host resets itself when it has no quorum."""
        with self._guard:
            return any(name in (service.node, self.master) for service in self.services.values())

    def list_jobs(self) -> list[str]:
        """The UPIDs of the LRMs' tasks whose results they have not read."""
        with self._guard:
            return [service.job for service in self.services.values() if service.job]

    def clear(self) -> None:
        """Forget all resources, rules and groups."""
        with self._guard:
            self.config.clear()
            self.services, self.master, self._seen_s = {}, None, {}

    def _list_services(self) -> list[Service]:
        return [service for service in self.services.values() if service.vmid in self._hypervisor.inventory]

    def _add_service(self, vmid: int) -> Service:
        state = "started" if self.config.get_request(vmid) == "started" else "request_stop"
        return self.services.setdefault(vmid, Service(vmid, self._hypervisor.inventory.get(vmid).node, state))

    def _is_lock_expired(self, name: str, now_s: float) -> bool:
        """Whether the locks that a host had when it last lost its power are free. The host itself waits for it, too."""
        return now_s >= self._hosts.get(name).cut_s + LOCK_TIMEOUT_S

    def _elect(self, now_s: float) -> bool:
        """Whether there is a master; a new one knows nothing of how long a host has been away."""
        if self.master is not None:
            if self._hosts.get(self.master).cut_s < self._master_since_s:
                return True
            if not self._is_lock_expired(self.master, now_s):
                return False
        elif not self.config.read("resources"):
            return False
        candidates = [host.name for host in self._hosts if host.is_up]
        if candidates:
            self.master, self._master_since_s, self._seen_s = candidates[0], now_s, {}
        return bool(candidates)

    def _manage(self, now_s: float) -> None:
        self._managed_s = now_s
        for host in self._hosts:
            if self._hosts.is_online(host.name) or host.name not in self._seen_s:
                self._seen_s[host.name] = now_s
        vmids = [to_vmid(sid) for sid in self.config.read("resources")]
        self.services = {
            vmid: self._add_service(vmid)
            for vmid in vmids
            if self.is_managed(vmid) and vmid in self._hypervisor.inventory
        }
        for service in self._list_services():
            if service.state not in MOVING:  # it was moved by hand, or while HA ignored it
                service.node = self._hypervisor.inventory.get(service.vmid).node
            request = self.config.get_request(service.vmid)
            is_at_rest = service.state in ("error", "recovery") or (service.state, request) == ("stopped", "disabled")
            if now_s >= self._seen_s[service.node] + FENCE_DELAY_S and not is_at_rest:
                service.enter("fence")
            if service.state == "fence" and self._is_lock_expired(service.node, now_s):
                service.enter("recovery")
            self._advance(service, request)

    def _advance(self, service: Service, request: str | None) -> None:
        """Take a service's next step."""
        state, wanted = service.state, "started" if request == "started" else "request_stop"
        if state in ("error", "recovery") and request == "disabled":
            service.failed_nodes.clear()
            service.enter("stopped")
        elif state == "recovery" and (node := self._select_node(service)):
            self._migrations.move_config(service.vmid, node)
            service.node = node
            service.enter(wanted)
        elif state in MOVING and service.succeeded is not None:
            service.node = self._hypervisor.inventory.get(service.vmid).node
            service.enter(wanted)
        elif state == "request_stop" and service.succeeded is not None:
            service.enter("stopped" if service.succeeded else "error")
        elif state in ("started", "stopped") and (node := service.wanted_node):
            service.wanted_node = None
            if node != service.node and self._hosts.is_online(node):
                service.enter("migrate", node)
        elif state in ("started", "stopped") and (state == "started") != (request == "started"):
            service.enter(wanted)
        elif state == "started" and self._hosts.is_online(service.node):
            self._keep_started(service)

    def _keep_started(self, service: Service) -> None:
        """Relocate a service that does not start, and migrate one that belongs on another host."""
        if service.succeeded is False:
            service.failed_nodes.append(service.node)
            node = self._select_node(service, service.failed_nodes)
            if node and len(service.failed_nodes) <= self._get_limit(service, "max_relocate"):
                service.enter("relocate", node)
            else:
                service.enter("error")
        elif service.succeeded:
            service.failed_nodes.clear()
            if self._belongs_elsewhere(service.vmid, service.node) and (node := self._select_node(service)):
                service.enter("migrate", node)

    def _get_limit(self, service: Service, option: str) -> int:
        return int(self.config.read("resources").get(to_sid(service.vmid), {}).get(option, 1))

    def _select_node(self, service: Service, tried: Collection[str] = ()) -> str | None:
        """Of the online hosts with the highest priority, the one with the fewest services."""
        priorities, _ = self.config.get_placement(service.vmid)
        load = Counter(other.node for other in self.services.values() if other.state != "stopped")
        names = [name for name in priorities if self._hosts.is_online(name) and name not in tried]
        return min(names, key=lambda name: (-priorities[name], load[name], name), default=None)

    def _work(self, service: Service, now_s: float) -> None:
        """The LRM's round for one service."""
        if not (self._hosts.get(service.node).is_up and self._is_lock_expired(service.node, now_s)):
            return
        machine = self._hypervisor.inventory.get(service.vmid)
        running = self._hypervisor.status(machine).state != "stopped"
        if service.job:
            if self._hypervisor.tasks.get(service.job).exitstatus is None:
                return
            service.job = None
            if service.state != "started":  # the master looks where a moved VM is
                service.succeeded = service.state in MOVING or not running
            elif not running:
                service.restarts += 1
                if service.restarts > self._get_limit(service, "max_restart"):
                    service.succeeded = False
        if self.is_managed(service.vmid):
            with suppress(PveError):  # the lab is stopping, or the VM's state has just changed
                self._start_job(service, running)

    def _start_job(self, service: Service, running: bool) -> None:
        vmid, power = service.vmid, Power(self._hypervisor)
        if service.state == "started" and running:
            service.succeeded, service.restarts = True, 0
        elif service.state == "started" and service.succeeded is not False:
            service.succeeded, service.job = None, power.start(vmid, ROOT)
        elif service.succeeded is not None:
            return
        elif service.state in MOVING:
            service.job = self._migrations.migrate(vmid, service.target, ROOT, with_local_disks=True, to_storage=None)
        elif service.state == "request_stop" and running:
            timeout_s = self._stop_timeouts_s.pop(vmid, SHUTDOWN_TIMEOUT_S)
            service.job = power.shutdown(vmid, timeout_s, True, ROOT) if timeout_s else power.stop(vmid, ROOT)
        elif service.state == "request_stop":
            service.succeeded = True
