"""The operations of Proxmox VE's API: guests, their power, and tasks."""

import copy
import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Self, TypeVar

from clients.proxmox_transport import LOCKED, HypervisorError, Transport
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Machine
from environments.target import Target

LOG = logging.getLogger(__name__)
TASK_TIMEOUT_S = 600
STOP_TIMEOUT_S = 180  # systemd gives a unit 90 s to stop, and Pods are units of the node
# Part of the UPID of a task that changes a VM's power. Other tasks, such as a backup, may run for hours.
POWER_TASK = re.compile(r":qm(start|stop|shutdown|reboot|reset|pause|suspend|resume):")
# Tasks that create VMs. A clone task has the id of the source VM.
CREATION_TASK = re.compile(r":qm(clone|create|restore):")
DONE = re.compile(r"OK|WARNINGS: \d+")  # a task's end (PVE::Tools::upid_status_is_error)
# Tasks that only ask the manager of Proxmox HA for a change, and end at once. The manager acts in two rounds of 10 s.
HA_TASK = re.compile(r":ha(start|stop|migrate):")
GUEST_PATH, TASK_PATH = re.compile(r"(?:qemu|lxc)/(\d+)"), re.compile(r"tasks/UPID:([^:/]+):")
# A host's answer about a guest that is not on that host.
NOT_HERE = re.compile(r"Configuration file '[^']*' does not exist|unable to find configuration file")
OFFLINE = "offline"  # the status of a host, and of its guests
Parsed = TypeVar("Parsed")


@dataclass(frozen=True)
class Vm:
    """A virtual machine or container of the Proxmox cluster; `status` is `running`, `stopped` or `paused`.

    `host` is the guest's current node. If that node is down, `status` is OFFLINE, and `name` may be empty.
    `on_node`: the guest is a VM on a running host of the target, so the data are current and the configuration can be
    read. For other guests, `name` is empty and `status` is `unknown` until their node has broadcast these values.
    `container_on_node`: the guest is a container on such a host. `lock` is the operation that locks the guest, such as
    `clone`; empty if the guest is not locked.
    """

    vmid: int
    name: str
    status: str
    tags: frozenset[str]
    template: bool
    uptime_s: int = 0
    on_node: bool = False
    container_on_node: bool = False
    lock: str = ""
    host: str = ""


class ProxmoxClient(Transport):
    """The operations of a Proxmox VE node or cluster. Every method raises HypervisorError.

    A request about a guest goes to the guest's current host.
    """

    _host = ""  # see `on`
    _guest_hosts: Mapping[int, str] = {}  # each listing replaces the whole mapping

    def on(self, host: str) -> Self:
        """A client whose requests go to `host`, except requests about a guest or a task."""
        client = copy.copy(self)
        client._host = host
        return client

    def call(self, method: str, path: str, **parameters: Any) -> Any:
        """One request below a node; `path` is as in the API viewer."""
        vmid = _find_vmid(path, parameters)

        def node() -> str:
            return f"nodes/{self._find_host(path, vmid)}"

        try:
            return self._call(node, method, path, parameters)
        except HypervisorError as error:
            if not self._has_moved(vmid, error):
                raise
        return self._call(node, method, path, parameters)

    def _find_host(self, path: str, vmid: int | None) -> str:
        """The host that can answer a request below a node."""
        if task := TASK_PATH.match(path):
            return task[1]
        if vmid and self.description.hosts:
            self._list_guests()  # Proxmox HA may have moved the guest, and the former host may be down
        if vmid and vmid in self._guest_hosts:
            return self._guest_hosts[vmid]
        if self._host or not self.description.hosts:
            return self._host or self.description.node
        online = self.nodes()
        return next((host for host in self.description.host_names if host in online), self.description.node)

    def _has_moved(self, vmid: int | None, error: HypervisorError) -> bool:
        """Whether a request has failed because its guest is on another host now."""
        if not vmid or not NOT_HERE.search(str(error)):
            return False
        asked = self._guest_hosts.get(vmid, self.description.node)
        self._list_guests()
        return self._guest_hosts.get(vmid, asked) != asked

    def task(self, method: str, path: str, timeout_s: float = TASK_TIMEOUT_S, **parameters: Any) -> str:
        """Make a request that starts a task, and wait for the task; returns its UPID.

        Retries while another task has the lock. Raises HypervisorError if the task fails or takes longer than
        `timeout_s`.
        """

        def attempt() -> str:
            try:
                upid = self.call(method, path, **parameters)
                self.wait(upid, timeout_s)
            except HypervisorError as error:
                if LOCKED.search(str(error)) or self._has_moved(_find_vmid(path, parameters), error):
                    raise NotYet(str(error)) from error
                raise
            return str(upid)

        policy = self.retry_policy
        return _await(f"{method.upper()} {path}", attempt, policy.retry_timeout_s, policy.pause_s)

    def wait(self, upid: str, timeout_s: float = TASK_TIMEOUT_S) -> None:
        """Wait for the task `upid`; raises HypervisorError with the end of the task's log if the task failed."""
        if not TASK_PATH.match(f"tasks/{upid}"):
            raise self._unexpected_response("the id of a task")

        def ended() -> str:
            with self._parsing("the state of a task"):
                status = self.call("get", f"tasks/{upid}/status")
                state = str(status["status"])
            if state != "stopped":
                raise NotYet(state)
            return str(status.get("exitstatus"))

        hint = f"; it still runs there: see the task list of {self.api_url}"
        status = _await(f"task {upid}", ended, timeout_s, 0.2, hint)
        if not DONE.fullmatch(status):
            log = self.call("get", f"tasks/{upid}/log", limit=0)  # 0: all lines
            with self._parsing("a task's log"):
                lines = "; ".join(str(line.get("t", "")) for line in log[-5:])
            raise HypervisorError(f"task {upid} failed: {status} ({lines})")
        if status != "OK":
            LOG.warning("task %s ended with %s", upid, status)

    def version(self) -> str:
        """The release of Proxmox VE, such as `9.1.3`."""
        with self._parsing("its version"):
            return str(self._get("version")["version"])

    def nodes(self) -> list[str]:
        """The names of the Proxmox cluster's nodes that are not offline."""
        with self._parsing("its nodes"):
            return sorted(str(row["node"]) for row in self._get("nodes") if row.get("status") != OFFLINE)

    def count_nodes(self) -> int:
        """The number of nodes in the Proxmox cluster, including offline nodes."""
        with self._parsing("its nodes"):
            return len(self._get("nodes"))

    def time_s(self) -> int:
        """The node's clock, in seconds since 1970."""
        with self._parsing("its time"):
            return int(self.call("get", "time")["time"])

    def vms(self) -> dict[int, Vm]:
        """All virtual machines and containers of the Proxmox cluster, by id.

        Current data come from the target's hosts, and from hosts to which a machine of haproof was moved: `full`
        queries each QEMU. All other data come from the last broadcast of each node, up to 10 s ago.
        """
        listed = self._list_guests()
        moved_to = {vm.host for _, vm in listed if any(tag.startswith("haproof-") for tag in vm.tags)}
        hosts = {*self.description.host_names, *moved_to}
        if len(hosts) == 1:
            current = {self.description.node: self._list_vms_on(self.description.node)}
        else:
            current = self._ask_running_hosts(hosts)
        vms = {}
        for kind, vm in listed:
            if vm.host in hosts - current.keys():  # a dead host's guests are listed as running for five minutes
                vms[vm.vmid] = replace(vm, status=OFFLINE)
            elif kind != "qemu" or vm.host not in hosts:
                vms[vm.vmid] = replace(vm, container_on_node=vm.host in hosts)
        vms |= {vm.vmid: vm for on_host in current.values() for vm in on_host}
        # A VM that has just migrated is in no list if the new host was queried before the former host.
        missing = {vm.vmid for _, vm in listed} - vms.keys()
        if missing and len(hosts) > 1:
            vms |= {vm.vmid: replace(vm, on_node=True) for _, vm in self._list_guests() if vm.vmid in missing}
        return vms

    def _list_guests(self) -> list[tuple[str, Vm]]:
        """All guests with their type, `qemu` or `lxc`, from the cluster's list; caches the host of each guest."""
        with self._parsing("the cluster's machines"):
            guests = [(str(row["type"]), _vm(row, row["node"])) for row in self._get("cluster/resources", type="vm")]
        self._guest_hosts = {vm.vmid: vm.host for _, vm in guests}
        return guests

    def _list_vms_on(self, host: str) -> list[Vm]:
        with self._parsing("the node's machines"):
            return [_vm(row, host, on_node=True) for row in self.on(host).call("get", "qemu", full=1)]

    def _ask_running_hosts(self, hosts: set[str]) -> dict[str, list[Vm]]:
        """The VMs of the hosts that respond. The cluster needs some seconds to notice that a host has lost power."""
        current: dict[str, list[Vm]] = {}
        impatient = copy.copy(self)
        impatient.retry_policy = replace(self.retry_policy, retry_timeout_s=0)

        def ask() -> bool:
            for host in hosts.intersection(self.nodes()) - current.keys():
                try:
                    current[host] = impatient._list_vms_on(host)
                except HypervisorError as error:
                    if not isinstance(error.__cause__, DeadlineExceeded):
                        raise
                    raise NotYet(f"{host}: {error.__cause__.last_state}") from error
            return True

        _await("the machines of all hosts", ask, self.retry_policy.retry_timeout_s, self.retry_policy.pause_s)
        return current

    def host_of(self, vmid: int) -> str:
        """The host that has the guest `vmid` now; empty if there is no such guest."""
        return next((vm.host for _, vm in self._list_guests() if vm.vmid == vmid), "")

    def cluster(self, path: str, **parameters: Any) -> Any:
        """Read `path` below /cluster."""
        return self._call(lambda: "cluster", "get", path, parameters)

    def change_cluster(self, method: str, path: str, **parameters: Any) -> None:
        """Make a request below /cluster that changes something."""
        self._call(lambda: "cluster", method, path, parameters)

    def permissions(self, path: str) -> frozenset[str]:
        """The token's privileges at `path`."""
        with self._parsing("its permissions"):
            return frozenset(self._get("access/permissions", path=path).get(path) or ())

    def config(self, vmid: int) -> dict[str, Any]:
        """The configuration of `vmid`, as returned by the API."""
        with self._parsing(f"the configuration of {vmid}"):
            return {**self.call("get", f"qemu/{vmid}/config")}

    def power(self, vmid: int) -> str:
        """`running`, `stopped` or `paused`."""
        with self._parsing(f"the state of {vmid}"):
            return _state(self.call("get", f"qemu/{vmid}/status/current"))

    def read_last_start_s(self, vmid: int) -> int:
        """When `vmid` was last started, by the tasks that the token may see; 0 if no start task is listed."""
        with self._parsing("the list of tasks"):
            starts = [row for row in self.call("get", "tasks", vmid=vmid) if row["type"] == "qmstart"]
            return max((int(row["starttime"]) for row in starts if DONE.fullmatch(row.get("status", ""))), default=0)

    def is_backing_up(self, host: str) -> bool:
        """Whether a backup runs on `host`, by the tasks that the token may see."""
        with self._parsing("the list of tasks"):
            rows = self.on(host).call("get", "tasks", source="active")
            return any(row["type"] == "vzdump" and "endtime" not in row for row in rows)

    def wait_for_power_tasks(self, vmid: int) -> None:
        """Wait for all running tasks that change the power of `vmid`, including tasks of other clients."""
        self._wait_for_tasks(vmid, POWER_TASK)

    def wait_for_creation_tasks(self, vmid: int) -> None:
        """Wait for all running tasks that create, restore or clone `vmid`, including tasks of other clients."""
        self._wait_for_tasks(vmid, CREATION_TASK)

    def _wait_for_tasks(self, vmid: int, kinds: re.Pattern[str]) -> None:
        def finished() -> bool:
            rows = self.call("get", "tasks", vmid=vmid, source="active")
            with self._parsing("the list of tasks"):
                upids = [str(row["upid"]) for row in rows if "endtime" not in row]
            if running := [upid for upid in upids if kinds.search(upid)]:
                raise NotYet(", ".join(running))
            return True

        hint = f"; see the task list of {self.api_url}"
        _await(f"tasks of VM {vmid} finished", finished, TASK_TIMEOUT_S, 0.5, hint)

    def start(self, vmid: int) -> None:
        """Start `vmid` and await the task; no error if the VM is already running."""
        try:
            self._switch(vmid, "start", "running")
        except HypervisorError as error:
            if "already running" not in str(error):
                raise

    def stop(self, vmid: int) -> None:
        """Cut the power of `vmid` and await the task."""
        self._switch(vmid, "stop", "stopped")

    def suspend(self, vmid: int) -> None:
        """Freeze `vmid` as a hang would, and await the task."""
        self.task("post", f"qemu/{vmid}/status/suspend")

    def resume(self, vmid: int) -> None:
        """Resume a suspended `vmid`, and await the task."""
        self.task("post", f"qemu/{vmid}/status/resume")

    def shutdown(self, vmid: int, *, force: bool = False) -> None:
        """Ask `vmid` to power off and await the task; with `force`, cut the power if the shutdown times out."""
        self._switch(vmid, "shutdown", "stopped", timeout=STOP_TIMEOUT_S, forceStop=int(force))

    def reboot(self, vmid: int) -> None:
        """Shut down and start `vmid`, as Proxmox VE's own reboot does.

        Proxmox VE's reboot gives up on a slow guest, and does not start a guest that powers off after the timeout.
        """
        self.shutdown(vmid, force=True)
        self.start(vmid)

    def _switch(self, vmid: int, command: str, state: str, **parameters: Any) -> None:
        """Change the power of a VM. Proxmox HA keeps an HA-managed VM in that state, until the next such request."""

        def switched() -> bool:
            if (now := self.power(vmid)) != state:
                raise NotYet(now)
            return True

        if HA_TASK.search(self.task("post", f"qemu/{vmid}/status/{command}", **parameters)):
            _await(f"VM {vmid} {state}", switched, TASK_TIMEOUT_S, 0.3, "; see `ha-manager status` on a host")

    def migrate(self, vmid: int, host: str, timeout_s: float = TASK_TIMEOUT_S) -> None:
        """Move a VM with its local disks to `host`, unless the VM is already there; a running VM migrates live."""
        if self.host_of(vmid) == host:
            return
        options = {"online": 1, "with-local-disks": 1} if self.power(vmid) != "stopped" else {}
        if HA_TASK.search(self.task("post", f"qemu/{vmid}/migrate", timeout_s, target=host, **options)):
            hint = "; see `ha-manager status` on a host"
            _await(f"VM {vmid} on {host}", lambda: self.host_of(vmid) == host, timeout_s, 1, hint)
            self.wait_for_migration(vmid, timeout_s)

    def wait_for_migration(self, vmid: int, timeout_s: float = TASK_TIMEOUT_S) -> None:
        """Wait while `vmid` migrates, also by a request of another client or of Proxmox HA."""

        def rests() -> bool:
            status = self.call("get", f"qemu/{vmid}/status/current")
            with self._parsing("a state"):
                return "migrate" not in (status.get("lock"), status.get("ha", {}).get("state"))

        _await(f"the migration of VM {vmid}", rests, timeout_s, 1, f"; see the task list of {self.api_url}")


def _await(what: str, probe: Callable[[], Parsed], timeout_s: float, interval_s: float, hint: str = "") -> Parsed:
    """Like `poll`, but raises HypervisorError at the deadline, with `hint` appended to the message."""
    try:
        return poll(what, probe, timeout_s=timeout_s, interval_s=interval_s)
    except DeadlineExceeded as error:
        raise HypervisorError(f"{error}{hint}") from error


def _state(row: dict[str, Any]) -> str:
    """The QMP status if present in the row, else the state of the QEMU process."""
    return str(row.get("qmpstatus", row["status"]))


def _find_vmid(path: str, parameters: Mapping[str, Any]) -> int | None:
    """The guest that a request below a node is about."""
    vmid = str(guest[1] if (guest := GUEST_PATH.match(path)) else parameters.get("vmid", ""))
    return int(vmid) if vmid.isdigit() else None


def _vm(row: dict[str, Any], host: str, *, on_node: bool = False) -> Vm:
    """A row of `cluster/resources`, or with `on_node` of `nodes/{node}/qemu`."""
    return Vm(
        int(row["vmid"]),
        str(row.get("name", "")),
        _state(row),
        frozenset(re.split(r"[;, ]+", str(row.get("tags", "")))) - {""},
        bool(row.get("template", 0)),
        int(row.get("uptime", 0)),
        on_node,
        lock=str(row.get("lock", "")),
        host=str(host),
    )


def select_tagged_vms(environment: Target, vms: dict[int, Vm]) -> dict[int, Vm]:
    """The VMs in `vms` that carry the environment's tag."""
    return {vmid: vm for vmid, vm in vms.items() if environment.tag in vm.tags}


@dataclass(frozen=True)
class NetworkCard:
    """A network card in a VM's configuration."""

    mac: str
    bridge: str


def parse_cards(config: Mapping[str, Any]) -> dict[int, NetworkCard]:
    """The network cards in a VM's configuration, by index; MAC addresses in lower case."""
    found = {}
    for key, value in config.items():
        index = re.fullmatch(r"net(\d+)", key)
        mac = re.search(r"=([0-9A-Fa-f]{2}(?::[0-9A-Fa-f]{2}){5})", str(value))
        bridge = re.search(r"bridge=([^,]+)", str(value))
        if index and mac and bridge:
            found[int(index[1])] = NetworkCard(mac[1].lower(), bridge[1])
    return found


def locate_machines(environment: Target, vms: Mapping[int, Vm]) -> dict[Machine, str]:
    """The host of each machine that exists."""
    return {machine: vms[machine.vmid].host for machine in environment.machines if machine.vmid in vms}
