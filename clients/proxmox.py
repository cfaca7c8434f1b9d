"""A client of the Proxmox VE API that retries requests and waits for tasks."""

import copy
import logging
import re
import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Self, TypeVar
from urllib.parse import urlsplit

import requests
from proxmoxer import AuthenticationError, ProxmoxAPI, ResourceException
from pydantic import HttpUrl
from urllib3.connection import HTTPConnection
from urllib3.exceptions import NewConnectionError

from common.background import raise_if_interrupted
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet, poll
from common.tls_adapter import OwnCaAdapter
from environments.model import Hypervisor as Description
from environments.model import Machine
from environments.target import Target

LOG = logging.getLogger(__name__)
TASK_TIMEOUT_S = 600
STOP_TIMEOUT_S = 180  # systemd gives a unit 90 s to stop, and Pods are units of the node
# Errors about a lock, but no other timeout: "VM quit/powerdown failed - got timeout" must not be retried.
# A task that got its lock in the end prints OK after that line.
LOCKED = re.compile(
    r"can't lock file|is locked|got lock request timeout|trying to acquire (cfs )?lock(?!.*\bOK\b)", re.IGNORECASE
)
# Status codes of a proxy when the API is down, and of Proxmox VE when a node is (595 to 597 come from AnyEvent::HTTP).
# Proxmox VE's own 500 mostly means a rejected request, which a retry does not change.
NOT_REACHED = (503, 595)
CUT_OFF = (502, 504, 596, 597)
IDEMPOTENT = ("get", "put")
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
CONNECT_TIMEOUT_S = 2  # if there is another address to try
# A host without power closes no connection. With these options, a request to such a host fails after 8 s.
TCP_KEEPALIVE = {"TCP_KEEPIDLE": 2, "TCP_KEEPINTVL": 2, "TCP_USER_TIMEOUT": 8000}
# The address that responded last, by the addresses of a cluster: each new client would wait for a dead host again.
_RESPONDING: dict[tuple[HttpUrl, ...], HttpUrl] = {}
# Exceptions from parsing an unexpected response.
PARSE_ERRORS = (LookupError, TypeError, ValueError, AttributeError, ArithmeticError, RecursionError)
Parsed = TypeVar("Parsed")


@dataclass(frozen=True)
class RetryPolicy:
    """Timeouts for requests to an API, in seconds.

    `response_timeout_s`: for one response; proxmoxer's default of 5 is too short for a busy host. `retry_timeout_s`:
    for retries while the API is down or a lock is taken; parallel clones wait for the storage's lock (see
    ionos-cloud/cluster-api-provider-proxmox#389 and bpg/terraform-provider-proxmox#995). `pause_s`: between retries.
    """

    response_timeout_s: float = 60
    retry_timeout_s: float = 300
    pause_s: float = 2


class HypervisorError(ActionFailed):
    """A request or a task failed; the message says where, why, and what to do."""


class TokenRejected(HypervisorError):
    """The API responds, and does not accept the token."""


class _TransientError(Exception):
    """An error that may be temporary; `no_effect`: the request certainly changed nothing."""

    def __init__(self, cause: str, *, no_effect: bool) -> None:
        self.no_effect = no_effect
        super().__init__(cause)


class _NoResponseError(_TransientError):
    """An address of the API does not respond."""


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


class _Adapter(OwnCaAdapter):
    """Verifies certificates without the stricter rules of Python 3.13, which reject every CA of Proxmox VE.

    CAs from before March 2026 have no key usage, and `pvecm updatecerts` keeps these CAs (pve-cluster, b9b8383).
    """

    def __init__(self, *, keepalive: bool = False) -> None:
        self._socket_options = [*HTTPConnection.default_socket_options]
        if keepalive:
            known = {getattr(socket, name): value for name, value in TCP_KEEPALIVE.items() if hasattr(socket, name)}
            self._socket_options += [(socket.IPPROTO_TCP, option, value) for option, value in known.items()]
            self._socket_options.append((socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1))
        super().__init__()

    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        super().init_poolmanager(*arguments, socket_options=self._socket_options, **options)


class ProxmoxClient:
    """A connection to a Proxmox VE node or cluster. Every method raises HypervisorError.

    Transient errors are retried for a while, unless the request may have taken effect and is not idempotent. If an
    address of a cluster does not respond, the next address is used. A request about a guest goes to the guest's
    current host. The client uses an API token, which unlike a ticket does not expire.
    """

    def __init__(
        self, description: Description, retry_policy: RetryPolicy | None = None, *, read_only: bool = False
    ) -> None:
        self.description = description
        self.read_only = read_only
        self.retry_policy = retry_policy or RetryPolicy()
        self._apis = {url: self._connect(url) for url in description.api_urls}
        self._host = ""  # see `on`
        self._guest_hosts: dict[int, str] = {}
        self._has_responded = False  # before the first response, the address is probably wrong: no retries

    @property
    def api_url(self) -> HttpUrl:
        """The address that requests go to."""
        return _RESPONDING.get(self.description.api_urls, self.description.api_url)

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
        if vmid in self._guest_hosts:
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

    def _call(self, base: Callable[[], str], method: str, path: str, parameters: dict[str, Any]) -> Any:
        """A request to `path` below `base`, which is called for each attempt."""
        what = f"{method.upper()} {path} on {self.api_url}"
        if method != "get":
            if self.read_only:
                raise HypervisorError(f"{what} was not sent: with --no-build, changes to machines need --chaos NAME")
            LOG.info("%s %s", method.upper(), path)
        logged: set[str] = set()

        def attempt() -> tuple[Any]:
            if method != "get":
                raise_if_interrupted()
            # In a tuple, because `poll` would repeat a request that returns None.
            try:
                return (self._send(base(), method, path, parameters),)
            except _TransientError as error:
                if not (error.no_effect or method in IDEMPOTENT):
                    raise HypervisorError(
                        f"{what}: {error}; not retried, because it may have taken effect. Run the same command again "
                        "to continue"
                    ) from error
                if self.retry_policy.retry_timeout_s and str(error) not in logged:
                    LOG.warning("%s: %s; retrying for %g s", what, error, self.retry_policy.retry_timeout_s)
                logged.add(str(error))
                raise NotYet(str(error)) from error

        try:
            (answer,) = poll(
                what, attempt, timeout_s=self.retry_policy.retry_timeout_s, interval_s=self.retry_policy.pause_s
            )
        except DeadlineExceeded as error:
            raise HypervisorError(
                f"{what}: {error.last_state}, for {self.retry_policy.retry_timeout_s:g} s; check the host's load, "
                "its tasks, and the services pveproxy and pvedaemon"
            ) from error
        return answer

    def _send(self, base: str, method: str, path: str, parameters: dict[str, Any]) -> Any:
        """One attempt at each address, until an address responds; raises HypervisorError and _TransientError."""
        urls = self.description.api_urls
        untried = len(urls)
        while True:
            url, untried = self.api_url, untried - 1
            try:
                return self._once(self._apis[url](base), method, path, parameters)
            except _NoResponseError as error:
                _RESPONDING[urls] = urls[(urls.index(url) + 1) % len(urls)]
                if untried and (error.no_effect or method in IDEMPOTENT):
                    continue
                if self._has_responded or not isinstance(error.__cause__, requests.exceptions.ConnectionError):
                    raise
                where, cause = ", ".join(map(str, urls)), type(error.__cause__).__name__
                raise HypervisorError(
                    f"{where} does not answer ({cause}); check hypervisor.api_url, and that it is up"
                ) from error

    def _connect(self, url: HttpUrl) -> ProxmoxAPI:
        address, (user, _, token_name) = urlsplit(str(url)), self.description.token_id.partition("!")
        timeout_s, has_others = self.retry_policy.response_timeout_s, len(self.description.api_urls) > 1
        api = ProxmoxAPI(
            address.hostname,
            port=address.port or 443,
            user=user,
            token_name=token_name,
            token_value=self.description.token.reveal(),
            verify_ssl=self.description.ca or True,
            timeout=(min(CONNECT_TIMEOUT_S, timeout_s), timeout_s) if has_others else timeout_s,
        )
        api._store["session"].mount("https://", _Adapter(keepalive=has_others))  # proxmoxer has no adapter option
        return api

    def _get(self, path: str, /, **parameters: Any) -> Any:
        """Read `path` below the root of the API."""
        return self._call(lambda: "", "get", path, parameters)

    def _once(self, base: Any, method: str, path: str, parameters: dict[str, Any]) -> Any:
        """One attempt; raises HypervisorError, and _TransientError for errors that may be temporary."""
        where = self.api_url
        try:
            answer = getattr(base(path), method)(**parameters)
        except requests.exceptions.RequestException as error:
            if "certificate is not valid for" in str(error):
                raise HypervisorError(
                    f"{where} has a certificate for other names; set hypervisor.api_url to one of them (on Proxmox VE: "
                    "openssl x509 -noout -ext subjectAltName -in /etc/pve/local/pve-ssl.pem)"
                ) from error
            if "CERTIFICATE_VERIFY_FAILED" in str(error):
                raise HypervisorError(
                    f"{where} has a certificate that is not signed by {self.description.ca or 'a CA of this system'}; "
                    "set hypervisor.ca to the CA that signed it (Proxmox VE's own: /etc/pve/pve-root-ca.pem), or leave "
                    "it out for a public CA"
                ) from error
            if "X509" in str(error):
                raise self._unusable_ca(error) from error
            cause = f"the API does not answer ({type(error).__name__})"
            raise _NoResponseError(cause, no_effect=_never_sent(error)) from error
        except OSError as error:
            raise self._unusable_ca(error) from error
        except AuthenticationError as error:
            raise HypervisorError(f"{where} rejects {self.description.token_id}: {error}") from error
        except ResourceException as error:
            self._has_responded = True
            raise self._convert_response_error(error, method, path) from error
        except PARSE_ERRORS as error:
            raise self._unexpected_response(f"{method.upper()} {path}") from error
        self._has_responded = True
        # proxmoxer returns this for a body that is not JSON
        if isinstance(answer, dict) and isinstance(answer.get("errors"), bytes):
            raise self._unexpected_response(f"{method.upper()} {path}")
        return answer

    def _convert_response_error(self, error: ResourceException, method: str, path: str) -> Exception:
        where = self.api_url
        if error.status_code == 401:
            return TokenRejected(
                f"{where} rejects the token {self.description.token_id} (401); check hypervisor.token_id, and the "
                f"secret in {self.description.token}"
            )
        reason = f"{error.status_code} {error.status_message}: {error.content}".strip().replace("\n", " ")
        reason += f" {error.errors}" if error.errors else ""
        if error.status_code in (*NOT_REACHED, *CUT_OFF):
            return _TransientError(reason, no_effect=error.status_code in NOT_REACHED)
        if LOCKED.search(reason):
            return _TransientError(reason, no_effect=True)
        if "hostname lookup" in reason:  # Proxmox VE's answer for a node that does not exist
            reason += "; check hypervisor.node"
        return HypervisorError(f"{method.upper()} {path} on {where}: {reason}")

    def _unusable_ca(self, error: OSError) -> HypervisorError:
        return HypervisorError(
            f"hypervisor.ca ({self.description.ca}) is not a usable CA certificate ({error}); correct it in the "
            "environment file"
        )

    def _unexpected_response(self, call: str) -> HypervisorError:
        return HypervisorError(
            f"{self.api_url} returned something that Proxmox VE does not ({call}); check "
            "hypervisor.api_url, and any proxy in between"
        )

    def _read(self, call: str, answer: Any, parse: Callable[[Any], Parsed]) -> Parsed:
        """Parse a response; if that fails, raises HypervisorError, whose message names the response by `call`."""
        try:
            return parse(answer)
        except PARSE_ERRORS as error:
            raise self._unexpected_response(call) from error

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
            status = self.call("get", f"tasks/{upid}/status")
            state = self._read("the state of a task", status, lambda row: str(row["status"]))
            if state != "stopped":
                raise NotYet(state)
            return str(status.get("exitstatus"))

        hint = f"; it still runs there: see the task list of {self.api_url}"
        status = _await(f"task {upid}", ended, timeout_s, 0.2, hint)
        if not DONE.fullmatch(status):
            log = self.call("get", f"tasks/{upid}/log", limit=0)  # 0: all lines
            lines = self._read(
                "a task's log", log, lambda rows: "; ".join(str(line.get("t", "")) for line in rows[-5:])
            )
            raise HypervisorError(f"task {upid} failed: {status} ({lines})")
        if status != "OK":
            LOG.warning("task %s ended with %s", upid, status)

    def version(self) -> str:
        """The release of Proxmox VE, such as `9.1.3`."""
        answer = self._get("version")
        return self._read("its version", answer, lambda row: str(row["version"]))

    def nodes(self) -> list[str]:
        """The names of the Proxmox cluster's nodes that are not offline."""
        rows = self._get("nodes")
        return self._read(
            "its nodes", rows, lambda rows: sorted(str(row["node"]) for row in rows if row.get("status") != OFFLINE)
        )

    def count_nodes(self) -> int:
        """The number of nodes in the Proxmox cluster, including offline nodes."""
        return self._read("its nodes", self._get("nodes"), len)

    def time_s(self) -> int:
        """The node's clock, in seconds since 1970."""
        return self._read("its time", self.call("get", "time"), lambda row: int(row["time"]))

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
        rows = self._get("cluster/resources", type="vm")
        guests = self._read(
            "the cluster's machines", rows, lambda rows: [(str(row["type"]), _vm(row, row["node"])) for row in rows]
        )
        self._guest_hosts = {vm.vmid: vm.host for _, vm in guests}
        return guests

    def _list_vms_on(self, host: str) -> list[Vm]:
        rows = self.on(host).call("get", "qemu", full=1)
        return self._read("the node's machines", rows, lambda rows: [_vm(row, host, on_node=True) for row in rows])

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
        answer = self._get("access/permissions", path=path)
        return self._read("its permissions", answer, lambda paths: frozenset(paths.get(path) or ()))

    def config(self, vmid: int) -> dict[str, Any]:
        """The configuration of `vmid`, as returned by the API."""
        answer = self.call("get", f"qemu/{vmid}/config")
        return self._read(f"the configuration of {vmid}", answer, lambda row: {**row})

    def power(self, vmid: int) -> str:
        """`running`, `stopped` or `paused`."""
        return self._read(f"the state of {vmid}", self.call("get", f"qemu/{vmid}/status/current"), _state)

    def read_last_start_s(self, vmid: int) -> int:
        """When `vmid` was last started, by the tasks that the token may see; 0 if no start task is listed."""

        def find_last(rows: Any) -> int:
            starts = [row for row in rows if row["type"] == "qmstart" and DONE.fullmatch(row.get("status", ""))]
            return max((int(row["starttime"]) for row in starts), default=0)

        return self._read("the list of tasks", self.call("get", "tasks", vmid=vmid), find_last)

    def is_backing_up(self, host: str) -> bool:
        """Whether a backup runs on `host`, by the tasks that the token may see."""

        def has_backup(rows: Any) -> bool:
            return any(row["type"] == "vzdump" and "endtime" not in row for row in rows)

        return self._read("the list of tasks", self.on(host).call("get", "tasks", source="active"), has_backup)

    def wait_for_power_tasks(self, vmid: int) -> None:
        """Wait for all running tasks that change the power of `vmid`, including tasks of other clients."""
        self._wait_for_tasks(vmid, POWER_TASK)

    def wait_for_creation_tasks(self, vmid: int) -> None:
        """Wait for all running tasks that create, restore or clone `vmid`, including tasks of other clients."""
        self._wait_for_tasks(vmid, CREATION_TASK)

    def _wait_for_tasks(self, vmid: int, kinds: re.Pattern[str]) -> None:
        def finished() -> bool:
            rows = self.call("get", "tasks", vmid=vmid, source="active")
            upids = self._read(
                "the list of tasks", rows, lambda rows: [str(row["upid"]) for row in rows if "endtime" not in row]
            )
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
            states = self._read("a state", status, lambda row: (row.get("lock"), row.get("ha", {}).get("state")))
            return "migrate" not in states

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


def _never_sent(error: requests.exceptions.RequestException) -> bool:
    """Whether there was no connection, so that the request had no effect."""
    if isinstance(error, requests.exceptions.ConnectTimeout):
        return True
    cause = error.args[0] if error.args else None
    return isinstance(getattr(cause, "reason", None), NewConnectionError)


def select_own_vms(environment: Target, vms: dict[int, Vm]) -> dict[int, Vm]:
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
