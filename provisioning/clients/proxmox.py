"""A client of the Proxmox VE API that retries requests and waits for tasks."""

import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar
from urllib.parse import urlsplit

import requests
from proxmoxer import AuthenticationError, ProxmoxAPI, ResourceException
from requests.adapters import HTTPAdapter
from urllib3.exceptions import NewConnectionError
from urllib3.util.ssl_ import create_urllib3_context

from common.background import raise_if_interrupted
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Environment
from environments.model import Hypervisor as Description
from provisioning.action import ActionFailed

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
# Tasks that create VMs. That of a clone has the id of its source.
CREATION_TASK = re.compile(r":qm(clone|create|restore):")
DONE = re.compile(r"OK|WARNINGS: \d+")  # a task's end (PVE::Tools::upid_status_is_error)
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
    """An error that may pass; `no_effect`: the request certainly changed nothing."""

    def __init__(self, cause: str, *, no_effect: bool) -> None:
        self.no_effect = no_effect
        super().__init__(cause)


@dataclass(frozen=True)
class Vm:
    """A virtual machine or container of the Proxmox cluster; `status` is `running`, `stopped` or `paused`.

    `on_node`: it is a virtual machine on the environment's node. For others, `name` is empty and `status` is `unknown`
    until their node has broadcast them. `container_on_node`: it is a container there. `lock` is the operation that
    locks it, such as `clone`; empty if there is none.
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


class _Adapter(HTTPAdapter):
    """Verifies certificates without the stricter rules of Python 3.13, which reject every CA of Proxmox VE.

    CAs from before March 2026 have no key usage, and `pvecm updatecerts` keeps them (pve-cluster, b9b8383).
    """

    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        super().init_poolmanager(*arguments, ssl_context=create_urllib3_context(verify_flags=0), **options)


class ProxmoxClient:
    """A connection to one Proxmox VE node. Every method raises HypervisorError.

    Transient errors are retried for a while, unless the request may have taken effect and is not idempotent. An API
    token authorises it, which unlike a ticket does not expire.
    """

    def __init__(
        self, description: Description, retry_policy: RetryPolicy | None = None, *, read_only: bool = False
    ) -> None:
        self.description = description
        self.read_only = read_only
        self.retry_policy = retry_policy or RetryPolicy()
        url = urlsplit(str(description.api_url))
        user, _, token_name = description.token_id.partition("!")
        self._api = ProxmoxAPI(
            url.hostname,
            port=url.port or 443,
            user=user,
            token_name=token_name,
            token_value=description.token.reveal(),
            verify_ssl=description.ca or True,
            timeout=self.retry_policy.response_timeout_s,
        )
        self._api._store["session"].mount("https://", _Adapter())  # proxmoxer has no option for it
        self._node = self._api.nodes(description.node)
        self._has_responded = False  # before the first response, the address is probably wrong: no retries

    def call(self, method: str, path: str, **parameters: Any) -> Any:
        """One request below the node; `path` is as in the API viewer."""
        return self._call(self._node, method, path, parameters)

    def _call(self, base: Any, method: str, path: str, parameters: dict[str, Any]) -> Any:
        what = f"{method.upper()} {path} on {self.description.api_url}"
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
                return (self._once(base, method, path, parameters),)
            except _TransientError as error:
                if not (error.no_effect or method in IDEMPOTENT):
                    raise HypervisorError(
                        f"{what}: {error}; not retried, because it may have taken effect. Run the same command again "
                        "to continue"
                    ) from error
                if str(error) not in logged:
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

    def _once(self, base: Any, method: str, path: str, parameters: dict[str, Any]) -> Any:
        """One attempt; raises HypervisorError, and _TransientError for errors that may pass."""
        where = self.description.api_url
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
            cause = f"does not answer ({type(error).__name__})"
            if not self._has_responded and isinstance(error, requests.exceptions.ConnectionError):
                raise HypervisorError(f"{where} {cause}; check hypervisor.api_url, and that it is up") from error
            raise _TransientError(f"the API {cause}", no_effect=_never_sent(error)) from error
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
        where = self.description.api_url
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
            f"{self.description.api_url} returned something that Proxmox VE does not ({call}); check "
            "hypervisor.api_url, and any proxy in between"
        )

    def _read(self, call: str, answer: Any, parse: Callable[[Any], Parsed]) -> Parsed:
        """Parse a response; if that fails, raises HypervisorError, whose message names the response by `call`."""
        try:
            return parse(answer)
        except PARSE_ERRORS as error:
            raise self._unexpected_response(call) from error

    def task(self, method: str, path: str, timeout_s: float = TASK_TIMEOUT_S, **parameters: Any) -> None:
        """Make a request that starts a task, and wait for the task; retry while another task has the lock.

        Raises HypervisorError if the task fails or takes longer than `timeout_s`.
        """

        def attempt() -> bool:
            try:
                self.wait(self.call(method, path, **parameters), timeout_s)
            except HypervisorError as error:
                if LOCKED.search(str(error)):
                    raise NotYet(str(error)) from error
                raise
            return True

        policy = self.retry_policy
        _await(f"{method.upper()} {path}", attempt, policy.retry_timeout_s, policy.pause_s)

    def wait(self, upid: str, timeout_s: float = TASK_TIMEOUT_S) -> None:
        """Wait for the task `upid`; raises HypervisorError with the end of its log if it failed."""
        match = re.match(r"UPID:([^:/]+):", str(upid))
        if not match:
            raise self._unexpected_response("the id of a task")
        node = self._api.nodes(match[1])

        def ended() -> str:
            status = self._call(node, "get", f"tasks/{upid}/status", {})
            state = self._read("the state of a task", status, lambda row: str(row["status"]))
            if state != "stopped":
                raise NotYet(state)
            return str(status.get("exitstatus"))

        hint = f"; it still runs there: see the task list of {self.description.api_url}"
        status = _await(f"task {upid}", ended, timeout_s, 0.2, hint)
        if not DONE.fullmatch(status):
            log = self._call(node, "get", f"tasks/{upid}/log", {"limit": 0})  # 0: all lines
            lines = self._read(
                "a task's log", log, lambda rows: "; ".join(str(line.get("t", "")) for line in rows[-5:])
            )
            raise HypervisorError(f"task {upid} failed: {status} ({lines})")
        if status != "OK":
            LOG.warning("task %s ended with %s", upid, status)

    def version(self) -> str:
        """The release of Proxmox VE, such as `9.1.3`."""
        answer = self._call(self._api, "get", "version", {})
        return self._read("its version", answer, lambda row: str(row["version"]))

    def nodes(self) -> list[str]:
        """The names of the Proxmox cluster's nodes that are not offline."""
        rows = self._call(self._api, "get", "nodes", {})
        return self._read(
            "its nodes", rows, lambda rows: sorted(str(row["node"]) for row in rows if row.get("status") != "offline")
        )

    def time_s(self) -> int:
        """The node's clock, in seconds since 1970."""
        return self._read("its time", self.call("get", "time"), lambda row: int(row["time"]))

    def vms(self) -> dict[int, Vm]:
        """All virtual machines and containers of the Proxmox cluster, by id.

        For VMs of this node, the data are current: `full` queries each QEMU. For all others they come from the last
        broadcast of their node, up to 10 s ago.
        """
        rows = self._call(self._api, "get", "cluster/resources", {"type": "vm"})
        own, containers = ("qemu", self.description.node), ("lxc", self.description.node)
        others = self._read(
            "the cluster's machines",
            rows,
            lambda rows: {
                int(row["vmid"]): _vm(row, container_on_node=place == containers)
                for row in rows
                if (place := (row["type"], row["node"])) != own
            },
        )
        rows = self.call("get", "qemu", full=1)
        return others | self._read(
            "the node's machines", rows, lambda rows: {int(row["vmid"]): _vm(row, on_node=True) for row in rows}
        )

    def cluster(self, path: str, **parameters: Any) -> Any:
        """Read `path` below /cluster."""
        return self._call(self._api.cluster, "get", path, parameters)

    def change_cluster(self, method: str, path: str, **parameters: Any) -> None:
        """Make a request below /cluster that changes something."""
        self._call(self._api.cluster, method, path, parameters)

    def permissions(self, path: str) -> frozenset[str]:
        """The token's privileges at `path`."""
        answer = self._call(self._api, "get", "access/permissions", {"path": path})
        return self._read("its permissions", answer, lambda paths: frozenset(paths.get(path) or ()))

    def config(self, vmid: int) -> dict[str, Any]:
        """The configuration of `vmid`, as returned by the API."""
        answer = self.call("get", f"qemu/{vmid}/config")
        return self._read(f"the configuration of {vmid}", answer, lambda row: {**row})

    def power(self, vmid: int) -> str:
        """`running`, `stopped` or `paused`."""
        return self._read(f"the state of {vmid}", self.call("get", f"qemu/{vmid}/status/current"), _state)

    def wait_for_power_tasks(self, vmid: int) -> None:
        """Wait for all running tasks that change the power of `vmid`, also those of other clients."""
        self._wait_for_tasks(vmid, POWER_TASK)

    def wait_for_creation_tasks(self, vmid: int) -> None:
        """Wait for all running tasks that create, restore or clone `vmid`, also those of other clients."""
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

        hint = f"; see the task list of {self.description.api_url}"
        _await(f"tasks of VM {vmid} finished", finished, TASK_TIMEOUT_S, 0.5, hint)

    def start(self, vmid: int) -> None:
        """Start `vmid` and await the task; no error if it runs already."""
        try:
            self.task("post", f"qemu/{vmid}/status/start")
        except HypervisorError as error:
            if "already running" not in str(error):
                raise

    def stop(self, vmid: int) -> None:
        """Cut the power of `vmid` and await the task."""
        self.task("post", f"qemu/{vmid}/status/stop")

    def suspend(self, vmid: int) -> None:
        """Freeze `vmid` as a hang would, and await the task."""
        self.task("post", f"qemu/{vmid}/status/suspend")

    def resume(self, vmid: int) -> None:
        """Resume a suspended `vmid`, and await the task."""
        self.task("post", f"qemu/{vmid}/status/resume")

    def shutdown(self, vmid: int, *, force: bool = False) -> None:
        """Ask `vmid` to power off and await the task; with `force`, cut its power if that takes too long."""
        self.task("post", f"qemu/{vmid}/status/shutdown", timeout=STOP_TIMEOUT_S, forceStop=int(force))

    def reboot(self, vmid: int) -> None:
        """Shut `vmid` down and start it, as Proxmox VE's own reboot does.

        That one gives up on a guest that takes too long, and then does not start it when it powers off later.
        """
        self.shutdown(vmid, force=True)
        self.start(vmid)


def _await(what: str, probe: Callable[[], Parsed], timeout_s: float, interval_s: float, hint: str = "") -> Parsed:
    """Like `poll`, but raises HypervisorError at the deadline, with the `hint` at its end."""
    try:
        return poll(what, probe, timeout_s=timeout_s, interval_s=interval_s)
    except DeadlineExceeded as error:
        raise HypervisorError(f"{error}{hint}") from error


def _state(row: dict[str, Any]) -> str:
    """QEMU's own state if the row has it, else the state of its process."""
    return str(row.get("qmpstatus", row["status"]))


def _vm(row: dict[str, Any], *, on_node: bool = False, container_on_node: bool = False) -> Vm:
    """A row of `cluster/resources`, or with `on_node` of `nodes/{node}/qemu`."""
    return Vm(
        int(row["vmid"]),
        str(row.get("name", "")),
        _state(row),
        frozenset(re.split(r"[;, ]+", str(row.get("tags", "")))) - {""},
        bool(row.get("template", 0)),
        int(row.get("uptime", 0)),
        on_node,
        container_on_node,
        str(row.get("lock", "")),
    )


def _never_sent(error: requests.exceptions.RequestException) -> bool:
    """Whether there was no connection, so that the request had no effect."""
    if isinstance(error, requests.exceptions.ConnectTimeout):
        return True
    cause = error.args[0] if error.args else None
    return isinstance(getattr(cause, "reason", None), NewConnectionError)


def select_own_vms(environment: Environment, vms: dict[int, Vm]) -> dict[int, Vm]:
    """Those of `vms` that carry the environment's tag."""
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
