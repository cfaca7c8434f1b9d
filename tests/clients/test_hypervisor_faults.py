"""A Proxmox VE that is slow, unreachable or broken: requests are retried for a limited time, then fail clearly."""

import re
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
import requests

from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError, RetryPolicy
from environments.load import find_environment, load_environment
from environments.model import Hypervisor as HypervisorDescription
from environments.secret import SecretRef
from lab.daemon import certificates
from tests.support.unreliable import SILENCE, ScriptedResponse, Unreliable, serve_responses

UPID = "UPID:pve:0000ABCD:00000001:65000000:qmclone:9000:root@pam:"
TASK_STARTED = ScriptedResponse({"data": UPID})
TASK_SUCCEEDED = ScriptedResponse({"data": {"status": "stopped", "exitstatus": "OK"}})
LOCKED = ScriptedResponse({"data": None}, 500, "can't lock file '/var/lock/qemu-server/lock-111.conf' - got timeout")
VERSION = ScriptedResponse({"data": {"version": "9.1.3"}})
LONG_TIMEOUT = RetryPolicy(response_timeout_s=0.5, retry_timeout_s=30, pause_s=0.02)
SHORT_TIMEOUT = replace(LONG_TIMEOUT, retry_timeout_s=0.6)
Connect = Callable[..., ProxmoxClient]
ConnectScripted = Callable[..., tuple[ProxmoxClient, Unreliable]]


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path, Path]:
    """Certificate, key and CA for 127.0.0.1."""
    return certificates.ensure_certificate(tmp_path_factory.mktemp("tls"), ["127.0.0.1"])


@pytest.fixture
def connect(tls: tuple[Path, Path, Path], tmp_path: Path) -> Connect:
    """Return a function that creates a client for an address."""
    (tmp_path / "token").write_text("0d6f7b3c-1111-4222-8333-944444444444")
    settings = load_environment(find_environment("lab")).hypervisor.model_dump()
    settings |= {"ca": str(tls[2]), "token": SecretRef(reference=f"file:{tmp_path}/token")}

    def connect(address: str, retry_policy: RetryPolicy = LONG_TIMEOUT) -> ProxmoxClient:
        return ProxmoxClient(
            HypervisorDescription.model_validate(settings | {"api_url": f"https://{address}"}), retry_policy
        )

    return connect


@pytest.fixture
def connect_scripted(connect: Connect, tls: tuple[Path, Path, Path]) -> Iterator[ConnectScripted]:
    """Return a function that creates a client, and a server that responds to `version` once and then as scripted."""
    with ExitStack() as stack:

        def create_client(
            *script: ScriptedResponse, retry_policy: RetryPolicy = LONG_TIMEOUT
        ) -> tuple[ProxmoxClient, Unreliable]:
            server = stack.enter_context(serve_responses(VERSION, *script, tls=tls[:2]))
            hypervisor = connect(server.address, retry_policy)
            assert hypervisor.version() == "9.1.3"
            server.requests.clear()
            return hypervisor, server

        yield create_client


def create_error(status: int, reason: str) -> ScriptedResponse:
    return ScriptedResponse({"data": None}, status, reason)


TEMPORARY_FAILURES = {
    "unavailable": create_error(503, "Service Unavailable"),
    "node unreachable": create_error(595, "No route to host"),
    "node timeout": create_error(596, "Connection timed out"),
    "proxy timeout": create_error(504, "Gateway Timeout"),
    "locked": LOCKED,
    "cut off": SILENCE,
    "incomplete": ScriptedResponse({"data": {"cores": 4}}, cut_off=9),
    "slow": ScriptedResponse({"data": {}}, late=True),
}


@pytest.mark.parametrize("fault", TEMPORARY_FAILURES.values(), ids=TEMPORARY_FAILURES)
def test_temporary_failures_are_retried(connect_scripted: ConnectScripted, fault: ScriptedResponse) -> None:
    hypervisor, server = connect_scripted(fault, ScriptedResponse({"data": {"cores": 4}}))
    assert hypervisor.config(111) == {"cores": 4}
    assert server.requests == ["GET /api2/json/nodes/pve/qemu/111/config"] * 2


def test_paused_machine_is_not_reported_as_running(connect_scripted: ConnectScripted) -> None:
    cluster_vms = [
        {"vmid": 111, "name": "a", "status": "running", "type": "qemu", "node": "pve"},
        {"vmid": 113, "name": "a", "status": "running", "type": "qemu", "node": "pve2"},
        {"vmid": 114, "name": "a", "status": "running", "type": "lxc", "node": "pve"},
        {"vmid": 115, "name": "deleted", "status": "stopped", "type": "qemu", "node": "pve"},
    ]
    node_vms = [{"vmid": 111, "status": "running", "qmpstatus": "paused"}, {"vmid": 112, "status": "running"}]
    hypervisor, _ = connect_scripted(ScriptedResponse({"data": cluster_vms}), ScriptedResponse({"data": node_vms}))
    vms = hypervisor.vms()
    assert {vmid: vm.status for vmid, vm in vms.items()} == {
        111: "paused",
        112: "running",
        113: "running",
        114: "running",
    }
    assert [vmid for vmid, vm in vms.items() if not vm.on_node] == [113, 114], "on another node, or a container"
    assert [vmid for vmid, vm in vms.items() if vm.container_on_node] == [114]


@pytest.mark.parametrize("name", ["unavailable", "locked", "cut off", "incomplete", "slow"])
def test_persistent_failure_is_one_clear_error(connect_scripted: ConnectScripted, name: str) -> None:
    hypervisor, server = connect_scripted(TEMPORARY_FAILURES[name], retry_policy=SHORT_TIMEOUT)
    with pytest.raises(HypervisorError) as raised:
        hypervisor.config(111)
    assert re.fullmatch(
        r"GET qemu/111/config on https://127\.0\.0\.1:\d+/: .+, for 0\.6 s; check the host's load, .+ pvedaemon",
        str(raised.value),
    )
    assert len(server.requests) > 1


@pytest.mark.parametrize("fault", TEMPORARY_FAILURES.values(), ids=TEMPORARY_FAILURES)
def test_configuration_change_is_retried(connect_scripted: ConnectScripted, fault: ScriptedResponse) -> None:
    hypervisor, server = connect_scripted(fault, ScriptedResponse({"data": None}))
    assert hypervisor.call("put", "qemu/111/config", tags="a") is None
    assert len(server.requests) == 2


@pytest.mark.parametrize("name", ["unavailable", "node unreachable", "locked"])
def test_change_that_cannot_have_started_is_retried(connect_scripted: ConnectScripted, name: str) -> None:
    hypervisor, server = connect_scripted(TEMPORARY_FAILURES[name], TASK_STARTED, TASK_SUCCEEDED)
    hypervisor.task("post", "qemu/9000/clone", newid=111)
    assert [line.split()[0] for line in server.requests] == ["POST", "POST", "GET"]


@pytest.mark.parametrize("name", ["node timeout", "proxy timeout", "cut off", "incomplete", "slow"])
def test_change_that_may_have_started_is_not_retried(connect_scripted: ConnectScripted, name: str) -> None:
    hypervisor, server = connect_scripted(TEMPORARY_FAILURES[name], TASK_STARTED, TASK_SUCCEEDED)
    with pytest.raises(HypervisorError, match=r"POST qemu/9000/clone .*not retried, because it may have taken"):
        hypervisor.task("post", "qemu/9000/clone", newid=111)
    assert len(server.requests) == 1


@pytest.mark.parametrize(("status", "reason"), [(400, "Parameter verification failed."), (500, "no such VM")])
def test_error_response_is_reported_immediately(connect_scripted: ConnectScripted, status: int, reason: str) -> None:
    hypervisor, server = connect_scripted(create_error(status, reason))
    with pytest.raises(HypervisorError, match=f"GET qemu/111/config on .*: {status} .*{reason}"):
        hypervisor.config(111)
    assert len(server.requests) == 1


def test_rejected_token_is_reported_immediately(connect_scripted: ConnectScripted) -> None:
    hypervisor, server = connect_scripted(create_error(401, "invalid token value!"))
    with pytest.raises(
        HypervisorError, match=r"rejects the token haproof@pve!haproof \(401\); check hypervisor.token_id"
    ):
        hypervisor.vms()
    assert len(server.requests) == 1


@pytest.mark.parametrize(("address", "port"), [("pve", 8006), ("pve:443", 443), ("[fd00::1]", 8006)])
def test_client_connects_to_port_of_api_url(connect: Connect, address: str, port: int) -> None:
    with mock.patch("clients.proxmox_transport.ProxmoxAPI") as api:
        connect(address)
    assert api.call_args.kwargs["port"] == port


def test_api_that_never_responded_is_not_retried(connect: Connect) -> None:
    with socket.create_server(("127.0.0.1", 0)) as closed:
        address = f"127.0.0.1:{closed.getsockname()[1]}"
    with pytest.raises(HypervisorError, match=r"does not answer .*; check hypervisor.api_url, and that it is up"):
        connect(address).version()


@pytest.mark.parametrize("response", [b"", b"HTTP/1.1 400 Bad Request\r\n\r\n"], ids=["hangs up", "plain HTTP"])
def test_plain_http_is_not_reported_as_a_wrong_certificate(connect: Connect, response: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=_send_response, args=(server, response), daemon=True)
        thread.start()
        with pytest.raises(HypervisorError, match=r"does not answer \(.*\); check hypervisor.api_url"):
            connect(f"127.0.0.1:{server.getsockname()[1]}").version()
        thread.join()


def _send_response(server: socket.socket, response: bytes) -> None:
    with server.accept()[0] as connection:
        connection.sendall(response)


def test_api_that_stays_unreachable_is_one_clear_error(connect_scripted: ConnectScripted) -> None:
    hypervisor, server = connect_scripted(replace(VERSION, headers={"Connection": "close"}), retry_policy=SHORT_TIMEOUT)
    hypervisor.version()
    server.shutdown()
    server.server_close()
    with pytest.raises(HypervisorError, match=r"POST qemu/111/status/start on .* does not answer \(.*\), for 0.6 s"):
        hypervisor.start(111)


@pytest.mark.parametrize("text", [None, "no certificate"])
def test_unusable_ca_is_reported(
    connect: Connect, tls: tuple[Path, Path, Path], tmp_path: Path, text: str | None
) -> None:
    hypervisor = connect("127.0.0.1:1")
    ca = tmp_path / "ca.pem"
    if text:
        ca.write_text(text)
    description = hypervisor.description.model_copy(update={"ca": str(ca)})
    with serve_responses(VERSION, tls=tls[:2]) as server:
        url = f"https://{server.address}"
        with pytest.raises(HypervisorError, match=r"hypervisor.ca \(.*/ca.pem\) is not a usable CA"):
            ProxmoxClient(description.model_copy(update={"api_url": url})).version()


def test_certificate_of_another_ca_is_one_clear_error(connect: Connect, tmp_path: Path) -> None:
    other = certificates.ensure_certificate(tmp_path / "other", ["127.0.0.1"])
    with (
        serve_responses(VERSION, tls=other[:2]) as server,
        pytest.raises(HypervisorError, match="a certificate that is not signed by"),
    ):
        connect(server.address).version()


def test_certificate_for_another_name_is_not_blamed_on_the_ca(connect: Connect, tls: tuple[Path, Path, Path]) -> None:
    with (
        serve_responses(VERSION, tls=tls[:2]) as server,
        pytest.raises(HypervisorError, match=r"a certificate for other names; set hypervisor\.api_url"),
    ):
        connect(server.address.replace("127.0.0.1", "localhost")).version()


def test_ca_of_older_proxmox_is_accepted_by_new_python(
    connect: Connect, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("urllib3.util.ssl_.sys", SimpleNamespace(version_info=(3, 13)))
    certificate, key, ca = certificates.ensure_certificate(tmp_path / "pve", ["127.0.0.1"], as_pve=True)
    with serve_responses(VERSION, tls=(certificate, key)) as server:
        with pytest.raises(requests.exceptions.SSLError, match="key usage"):
            requests.get(f"https://{server.address}/", verify=str(ca), timeout=5)
        description = connect(server.address).description.model_copy(update={"ca": str(ca)})
        assert ProxmoxClient(description).version() == "9.1.3"


def test_unknown_node_is_named_by_its_key(connect_scripted: ConnectScripted) -> None:
    hypervisor, _ = connect_scripted(create_error(500, "hostname lookup 'pve' failed - failed to get address info"))
    with pytest.raises(HypervisorError, match=r"hostname lookup 'pve' failed .*; check hypervisor\.node"):
        hypervisor.call("get", "qemu")


# Tasks


def create_failed_task(status: str, *log: str) -> tuple[ScriptedResponse, ScriptedResponse]:
    """Return the responses of a failed task: its exit status and the end of its log."""
    lines = [{"n": number, "t": line} for number, line in enumerate(log, 1)]
    return ScriptedResponse({"data": {"status": "stopped", "exitstatus": status}}), ScriptedResponse({"data": lines})


def test_task_is_awaited_during_api_outage(connect_scripted: ConnectScripted) -> None:
    running = ScriptedResponse({"data": {"status": "running"}})
    hypervisor, server = connect_scripted(
        TASK_STARTED, running, SILENCE, TEMPORARY_FAILURES["unavailable"], TASK_SUCCEEDED
    )
    hypervisor.start(111)
    assert len(server.requests) == 5


def test_endless_task_times_out(connect_scripted: ConnectScripted) -> None:
    hypervisor, _ = connect_scripted(TASK_STARTED, ScriptedResponse({"data": {"status": "running"}}))
    with pytest.raises(HypervisorError, match=r"task UPID:.* timed out after 0 s; last seen: running; .*task list of"):
        hypervisor.task("post", "qemu/111/status/start", timeout_s=0.3)


def test_failed_task_is_reported_with_its_message(connect_scripted: ConnectScripted) -> None:
    hypervisor, _ = connect_scripted(TASK_STARTED, *create_failed_task("no space left", "lvcreate", "TASK ERROR"))
    with (
        mock.patch.object(hypervisor, "_call", wraps=hypervisor._call) as call,
        pytest.raises(HypervisorError, match=r"failed: no space left \(lvcreate; TASK ERROR\)"),
    ):
        hypervisor.start(111)
    assert call.call_args.args[-1] == {"limit": 0}, "by default, the API returns only the first 50 lines"


def test_task_with_warnings_has_succeeded(connect_scripted: ConnectScripted) -> None:
    hypervisor, _ = connect_scripted(
        TASK_STARTED, ScriptedResponse({"data": {"status": "stopped", "exitstatus": "WARNINGS: 1"}})
    )
    hypervisor.start(111)


@pytest.mark.parametrize(
    ("status", "log"),
    [
        ("can't lock file '/var/lock/qemu-server/lock-111.conf' - got timeout", ("trying to acquire lock...",)),
        ("clone failed: can't lock file '/var/lock/pve-manager/pve-storage-local-lvm' - got timeout", ()),
        ("VM is locked (backup)", ()),
        ("cfs-lock 'storage-nas' error: got lock request timeout", ()),
        ("unexpected status", ("trying to acquire lock...",)),
        ("unexpected status", ("trying to acquire cfs lock 'storage-nas' ...",) * 2),
        ("unexpected status", ("trying to acquire lock... OK", "trying to acquire cfs lock 'storage-nas' ...")),
    ],
)
def test_task_that_did_not_get_a_lock_is_restarted(
    connect_scripted: ConnectScripted, status: str, log: tuple[str, ...]
) -> None:
    hypervisor, server = connect_scripted(TASK_STARTED, *create_failed_task(status, *log), TASK_STARTED, TASK_SUCCEEDED)
    hypervisor.task("post", "qemu/9000/clone", newid=111)
    assert [line.split()[0] for line in server.requests] == ["POST", "GET", "GET", "POST", "GET"]


def test_only_power_tasks_are_awaited(connect_scripted: ConnectScripted, monkeypatch: pytest.MonkeyPatch) -> None:
    """Proxmox VE lists tasks that have just finished as active. An open console or a backup takes too long."""
    monkeypatch.setattr("clients.proxmox.TASK_TIMEOUT_S", 5)

    def describe_task(kind: str, **fields: object) -> dict[str, object]:
        return {"upid": UPID.replace("qmclone:9000", f"{kind}:111"), **fields}

    other_tasks = [describe_task("vncproxy"), describe_task("vzdump")]
    finished = describe_task("qmpause", endtime=1, status="OK")
    hypervisor, server = connect_scripted(
        ScriptedResponse({"data": [*other_tasks, describe_task("qmpause")]}),
        ScriptedResponse({"data": [*other_tasks, finished]}),
    )
    hypervisor.wait_for_power_tasks(111)
    assert [line.endswith("/tasks") for line in server.requests] == [True, True]


@pytest.mark.parametrize(
    "log",
    [
        (),
        ("VM quit/powerdown failed - got timeout",),
        ("trying to acquire lock...", " OK", "VM quit/powerdown failed - got timeout"),
        ("trying to acquire lock...OK", "VM quit/powerdown failed - got timeout"),
        ("trying to acquire cfs lock 'domain-ha' ...", "trying to acquire cfs lock 'domain-ha' ...", " OK"),
    ],
)
def test_failed_shutdown_of_guest_is_reported_immediately(
    connect_scripted: ConnectScripted, log: tuple[str, ...]
) -> None:
    hypervisor, server = connect_scripted(
        TASK_STARTED, *create_failed_task("VM quit/powerdown failed - got timeout", *log), TASK_STARTED, TASK_SUCCEEDED
    )
    with pytest.raises(HypervisorError, match="failed: VM quit/powerdown failed - got timeout"):
        hypervisor.shutdown(111)
    assert [line.split()[0] for line in server.requests] == ["POST", "GET", "GET"]


# Invalid responses


@pytest.mark.parametrize(
    "body", [b"<html>login</html>", b"[]", b"null", b'{"data": 3}', b'{"data": [1]}', b"", b"\xff", b'{"data": null}']
)
def test_unexpected_response_of_proxmox_is_one_clear_error(connect_scripted: ConnectScripted, body: bytes) -> None:
    hypervisor, _ = connect_scripted(ScriptedResponse(body))
    for call in (hypervisor.version, hypervisor.vms, lambda: hypervisor.config(111), lambda: hypervisor.start(111)):
        with pytest.raises(HypervisorError, match=r"something that Proxmox VE does not \(.*\); check"):
            call()
