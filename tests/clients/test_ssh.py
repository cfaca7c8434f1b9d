"""SSH pins host keys, and passes secrets by standard input only."""

import json
import subprocess
import threading
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from hashlib import sha256
from ipaddress import IPv4Address
from pathlib import Path
from socket import create_server, socket
from typing import Any
from unittest import mock

import paramiko
import pytest
import requests

from clients.durable import SYNC
from clients.kubernetes import with_files
from clients.local_state import State
from clients.ssh import HostKeyChanged, Shell, Unreachable
from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from environments.model import AptSource, Environment
from environments.roles import Role
from environments.secret import SecretRef
from lab.daemon.supervisor import ensure_ssh_key, write_key_digests
from provisioning.actions.kubeadm import ControlPlaneInitialised, Kubeadm, NodesJoined, kubeadm_script
from provisioning.actions.preparation import NodesPrepared, signing_key
from provisioning.actions.sql_node import Database, DatabaseDeclared
from provisioning.edge.connector import Connector
from provisioning.openpgp import armor_key
from provisioning.target.survey import KUBEADM_MARKER, Survey
from tests.provisioning.test_package_keys import RENEWED, RENEWED_WITH_HISTORY, UNLIMITED
from tests.support.memory_target import poll_once

CANARY = "canary-5f0c"
KEYS = (RENEWED, RENEWED_WITH_HISTORY, UNLIMITED)


class FakeSshServer(paramiko.ServerInterface):
    """An SSH server that accepts every login and returns `hello` for every command."""

    def check_auth_publickey(self, username: str, key: paramiko.PKey) -> int:
        return paramiko.common.AUTH_SUCCESSFUL

    def get_allowed_auths(self, username: str) -> str:
        return "publickey"

    def check_channel_request(self, kind: str, chanid: int) -> int:
        return paramiko.common.OPEN_SUCCEEDED

    def check_channel_exec_request(self, channel: paramiko.Channel, command: bytes) -> bool:
        def respond() -> None:
            channel.send(b"hello\n")
            channel.send_exit_status(0)
            channel.close()

        threading.Thread(target=respond, daemon=True).start()
        return True


class LoopbackMachine:
    """A machine on loopback. Its host key can change, as if another machine had its address."""

    def __init__(self, listener: socket) -> None:
        self.port = listener.getsockname()[1]
        self.key = paramiko.ECDSAKey.generate()
        self._listener = listener
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        with suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                transport = paramiko.Transport(connection)
                transport.add_server_key(self.key)
                with suppress(paramiko.SSHException, EOFError):
                    transport.start_server(event=threading.Event(), server=FakeSshServer())


class LoopbackShell(Shell):
    """A shell that connects to the port of a machine on loopback."""

    port: int = 0

    def options(self, **overrides: str) -> list[str]:
        return super().options(Port=str(type(self).port), **overrides)


@pytest.fixture
def machine() -> Iterator[LoopbackMachine]:
    with create_server(("127.0.0.1", 0)) as listener:
        yield LoopbackMachine(listener)


@pytest.fixture
def environment(tmp_path: Path) -> Environment:
    """The lab's environment with an SSH key and secrets for tests."""
    ensure_ssh_key(tmp_path / "id_ed25519")
    (tmp_path / "secret").write_text(CANARY)
    secret = SecretRef(reference=f"file:{tmp_path}/secret")
    lab = load_environment(find_environment("lab"))
    changes = {
        "ssh": lab.ssh.model_copy(update={"private_key": SecretRef(reference=f"file:{tmp_path}/id_ed25519")}),
        "wordpress": lab.wordpress.model_copy(update={"database_password": secret, "admin_password": secret}),
        "edge": lab.public_side.model_copy(update={"api_token": secret}),
    }
    return lab.model_copy(update=changes)


@pytest.fixture
def shell(environment: Environment, machine: LoopbackMachine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Shell:
    """A shell for the machine on loopback, as the first worker."""
    monkeypatch.setattr(LoopbackShell, "port", machine.port)
    worker = environment.machine("srvk8s-worker01").model_copy(
        update={"addresses": {"cluster": IPv4Address("127.0.0.1")}}
    )
    (tmp_path / "state").mkdir()
    return LoopbackShell(environment.model_copy(update={"machines": (worker,)}), State(tmp_path / "state"))


def test_changed_host_key_is_rejected_immediately(shell: Shell, machine: LoopbackMachine) -> None:
    (worker,) = shell.environment.machines
    assert shell.run(worker, "true").stdout == "hello\n"
    pinned = shell.state.known_hosts.read_text()
    machine.key = paramiko.ECDSAKey.generate()
    for connect in (lambda: shell.run(worker, "true"), lambda: shell.wait(worker, 60)):
        with pytest.raises(HostKeyChanged) as raised:
            connect()
        message = str(raised.value)
        assert "srvk8s-worker01 (127.0.0.1) has another host key" in message
        assert f"ssh-keygen -f {shell.state.known_hosts} -R 127.0.0.1" in message
    assert shell.state.known_hosts.read_text() == pinned


def test_unreachable_machine_may_lack_a_route(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    """The routes of docs/proxmox.md are gone after a restart of the runner."""
    (worker,) = shell.environment.machines
    monkeypatch.setattr(Shell, "run", mock.Mock(side_effect=Unreachable("SSH failed", output="Connection timed out")))
    with pytest.raises(ActionFailed, match=r"timed out; has this computer a route there.* 127\.0\.0\.1"):
        shell.wait(worker, 0)


def test_penalty_of_sshd_does_not_hide_a_refused_key(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    """The messages are those of OpenSSH 10.5."""
    outputs = ("debian@127.0.0.1: Permission denied (publickey).", "kex_exchange_identification: Connection closed")
    monkeypatch.setattr(Shell, "run", mock.Mock(side_effect=[Unreachable("failed", output=one) for one in outputs]))
    monkeypatch.setattr("clients.ssh.poll", poll_once)
    with pytest.raises(ActionFailed, match=r"Permission denied .*; check ssh.user and ssh.private_key"):
        shell.wait(shell.environment.machines[0], 0)


def test_new_host_key_is_pinned_after_forget(shell: Shell, machine: LoopbackMachine) -> None:
    (worker,) = shell.environment.machines
    shell.run(worker, "true")
    machine.key = paramiko.ECDSAKey.generate()
    line = shell.state.known_hosts.read_text()
    # `forget` looks for the address without a port, as ssh writes it for port 22.
    shell.state.known_hosts.write_text(line.replace(f"[127.0.0.1]:{machine.port}", "127.0.0.1"))
    shell.forget(worker)
    assert shell.state.known_hosts.read_text() == ""
    assert shell.run(worker, "true").exit_code == 0
    assert shell.state.known_hosts.read_text() != line


def test_first_connection_logs_host_key(plain_shell: Shell, caplog: pytest.LogCaptureFixture) -> None:
    (machine, *_) = plain_shell.environment.machines
    address = str(plain_shell.environment.address(machine))
    key = paramiko.ECDSAKey.generate()

    def run_ssh(*_: Any, **__: Any) -> Any:
        plain_shell.state.known_hosts.write_text(f"{address} {key.get_name()} {key.get_base64()}\n")
        return subprocess.CompletedProcess([], 0, "", "")

    with mock.patch("clients.ssh.subprocess.run", run_ssh):
        plain_shell.run(machine, "true")
        plain_shell.run(machine, "true")
    (message,) = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert key.fingerprint in message  # as ssh-keygen prints it
    assert f"{machine.name} ({address})" in message


def test_ssh_agent_is_not_forwarded(plain_shell: Shell) -> None:
    """Even if the user's ssh_config forwards it."""
    assert "ForwardAgent=no" in plain_shell.options()


def test_command_fails_if_its_input_is_incomplete(
    plain_shell: Shell, environment: Environment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Shell, "command", lambda _, __, script: ["sh", "-c", script])
    machine = environment.machines[0]
    plain_shell.pipe(["printf", "rows"], machine, f"cat > {tmp_path}/received", timeout_s=60)
    assert (tmp_path / "received").read_text() == "rows"
    with pytest.raises(ActionFailed, match=r"its input was cut off[\s\S]*no such backup"):
        plain_shell.pipe(
            ["sh", "-c", "echo half; echo no such backup >&2; exit 3"], machine, "cat > /dev/null", timeout_s=60
        )
    with pytest.raises(ActionFailed, match="exit code 4"):
        plain_shell.pipe(["yes"], machine, "exit 4", timeout_s=60)


# Signing keys of packages


@pytest.fixture
def key_response(monkeypatch: pytest.MonkeyPatch) -> mock.Mock:
    """The response with the signing key of an apt source; its `content` can change."""
    response = mock.Mock(content=b"-----BEGIN PGP PUBLIC KEY BLOCK-----\nfirst")
    monkeypatch.setattr("provisioning.actions.preparation.requests.get", lambda *_, **__: response)
    return response


def test_changed_signing_key_is_rejected(key_response: mock.Mock, tmp_path: Path) -> None:
    url = "https://repo.example.org"
    state, source = State(tmp_path), AptSource.model_validate({"url": url, "key_url": f"{url}/key"})
    first = signing_key(source, state)
    assert signing_key(source, state) == first
    key_response.content += b" and another"
    with pytest.raises(ActionFailed, match="/key has changed, and nothing was installed") as raised:
        signing_key(source, state)
    digest = sha256(key_response.content).hexdigest()
    assert f'set key_sha256 = "{digest}"' in str(raised.value)
    assert signing_key(source.model_copy(update={"key_sha256": digest}), state) != first


def test_signing_key_with_extended_expiry_date_is_accepted(key_response: mock.Mock, tmp_path: Path) -> None:
    """The key of Kubernetes' packages expired in 2024 and in 2026. Its file changes with each extension."""
    url = "https://repo.example.org"
    state, source = State(tmp_path), AptSource.model_validate({"url": url, "key_url": f"{url}/key"})
    first, extended, other = (b64decode(key.split("\n\n")[1].partition("\n=")[0]) for key in KEYS)
    compressed = b"\xc8" + bytes([192, len(other) + 1 - 192, 0]) + other
    for armored in (False, True):
        for packets, accepted in (
            (first, True),
            (extended, True),
            (first + other, False),  # a second key
            (first + compressed, False),
            (first + b"junk", False),
            (other, False),
        ):
            key_response.content = armor_key(packets).encode() if armored else packets
            if accepted:
                assert signing_key(source, state) == armor_key(packets)
            else:
                with pytest.raises(ActionFailed, match="has changed"):
                    signing_key(source, state)


def test_build_continues_while_publisher_of_key_does_not_respond(key_response: mock.Mock, tmp_path: Path) -> None:
    """In 2025, Helm's packages moved, and the old address refused all requests."""
    url = "https://repo.example.org"
    state, source = State(tmp_path), AptSource.model_validate({"url": url, "key_url": f"{url}/key"})
    key_response.raise_for_status.side_effect = requests.HTTPError("403 Forbidden")
    with pytest.raises(ActionFailed, match="cannot be downloaded"):
        signing_key(source, state)
    key_response.raise_for_status.side_effect = None
    key = signing_key(source, state)
    key_response.raise_for_status.side_effect = requests.HTTPError("403 Forbidden")
    assert signing_key(source, state) == key


def test_file_digest_that_earlier_versions_saved_is_accepted(key_response: mock.Mock, tmp_path: Path) -> None:
    url = "https://repo.example.org"
    state, source = State(tmp_path), AptSource.model_validate({"url": url, "key_url": f"{url}/key"})
    primary = b"\x99\x01\x00" + b"k" * 256
    key_response.content = primary + b"\x89\x00\x05first"
    state.package_keys.write_text(json.dumps({f"{url}/key": sha256(key_response.content).hexdigest()}))
    signing_key(source, state)
    key_response.content = primary + b"\x89\x00\x06second"
    signing_key(source, state)


def test_signing_key_must_match_configured_digest(key_response: mock.Mock, tmp_path: Path) -> None:
    """The digest is in the environment file, or in a list of digests as the lab writes it for its mirror."""
    packages = tmp_path / "packages"
    (packages / "deb").mkdir(parents=True)
    (packages / "deb/Release.key").write_bytes(key_response.content)
    write_key_digests(packages, tmp_path / "list")
    source = load_environment(find_environment("lab")).ndb.packages.model_copy(
        update={"key_sha256": f"file:{tmp_path}/list"}
    )
    assert signing_key(source, State(tmp_path)).endswith("first")
    with pytest.raises(ActionFailed, match="has changed"):
        signing_key(source.model_copy(update={"key_sha256": "0" * 64}), State(tmp_path))


# Cluster administrator


def test_administrator_key_is_written_to_state_folder_only(plain_shell: Shell, tmp_path: Path) -> None:
    """A killed process then leaves no key in /tmp."""
    data = b64encode(CANARY.encode()).decode()
    document = {
        "clusters": [{"name": "a", "cluster": {"server": "https://x", "certificate-authority-data": data}}],
        "users": [{"name": "a", "user": {"client-certificate-data": data, "client-key-data": data}}],
    }
    written = with_files(document, tmp_path)
    key = Path(written["users"][0]["user"]["client-key"])
    assert (key.parent, key.read_text(), key.stat().st_mode & 0o777) == (tmp_path, CANARY, 0o600)
    assert "-data" not in str(written)
    assert "-data" in str(document)


def test_kubeadm_lock_is_not_writable_for_all_users() -> None:
    """All users can write to /run/lock, and could block kubeadm with a lock there."""
    assert "9>/run/haproof-kubeadm" in kubeadm_script("join")


def test_files_of_kubeadm_are_on_disk_before_node_counts_as_finished() -> None:
    assert f"&& {SYNC} && rm {KUBEADM_MARKER}" in kubeadm_script("join")


# Process lists


class ProcessRecorder:
    """Replaces subprocess.run: records arguments, environment variables and standard input."""

    def __init__(self, output: str = "") -> None:
        self.output = output
        self.arguments: list[str] = []
        self.inputs: list[str] = []

    def __call__(self, command: list[Any], **options: Any) -> Any:
        self.arguments += [*map(str, command), *(options.get("env") or {}).values()]
        self.inputs.append(options.get("input") or "")
        # No machine has started to join the cluster, and the site has no tables.
        is_empty = "ls -d" in self.arguments[-1] or "ndbinfo.dictionary_tables" in str(self.inputs[-1])
        return subprocess.CompletedProcess(command, 0, "" if is_empty else self.output, "")


@pytest.fixture
def processes(monkeypatch: pytest.MonkeyPatch) -> ProcessRecorder:
    recorder = ProcessRecorder()
    for module in ("clients.ssh", "provisioning.actions.preparation"):
        monkeypatch.setattr(f"{module}.subprocess.run", recorder)
    monkeypatch.setattr("provisioning.actions.kubeadm.is_responding", lambda _: True)
    monkeypatch.setattr("provisioning.actions.kubeadm.secrets.token_hex", lambda _: CANARY)
    return recorder


@pytest.fixture
def plain_shell(environment: Environment, tmp_path: Path) -> Shell:
    return Shell(environment, State(tmp_path))


def declare_database(shell: Shell) -> None:
    DatabaseDeclared(Database(shell.environment, shell), lambda: shell.environment.machines).apply()


def check_password(shell: Shell) -> None:
    Database(shell.environment, shell).admits(CANARY)


def query_as_site(shell: Shell) -> None:
    Database(shell.environment, shell).as_site("SELECT 1")


def initialise_control_plane(shell: Shell) -> None:
    ControlPlaneInitialised(Kubeadm(shell.environment, shell)).apply()


def join_control_plane(shell: Shell) -> None:
    NodesJoined(Kubeadm(shell.environment, shell), Role.CONTROL_PLANE, "control planes joined").apply()


def join_workers(shell: Shell) -> None:
    NodesJoined(Kubeadm(shell.environment, shell), Role.WORKER, "workers joined").apply()


def start_tunnel_client(shell: Shell) -> None:
    Connector(shell, shell.environment.with_role(Role.TUNNEL)[0]).start(CANARY)


# What the machine returns for every command: an account, a row, a version, or a digest and a token.
DIGEST = "0" * 64
OUTPUTS = {
    declare_database: "root\tlocalhost\tauth_socket",
    check_password: "1",
    query_as_site: "1",
    initialise_control_plane: "v1.30.0",
    join_control_plane: f"{DIGEST}\n{CANARY}",
    join_workers: f"{DIGEST}\n{CANARY}",
    start_tunnel_client: "",
}


@pytest.mark.parametrize("operation", OUTPUTS, ids=lambda operation: operation.__name__)
def test_secrets_are_passed_by_standard_input_only(
    processes: ProcessRecorder, plain_shell: Shell, caplog: pytest.LogCaptureFixture, operation: Any
) -> None:
    caplog.set_level("DEBUG")
    processes.output = OUTPUTS[operation]
    with mock.patch.object(Kubeadm, "_require_declared_release"):  # every command gets the same output
        operation(plain_shell)
    assert any(CANARY in text for text in processes.inputs), "the operation passed no secret"
    assert operation not in (join_control_plane, join_workers) or any(
        "kubeadm join" in word for word in processes.arguments
    )
    assert [word for word in processes.arguments if CANARY in word] == []
    assert CANARY not in caplog.text


def test_node_job_contains_no_secret(
    processes: ProcessRecorder, plain_shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("provisioning.actions.preparation.signing_key", lambda *_: "a key")
    processes.output = '{"nodes": {}}'
    hypervisor = mock.Mock()
    hypervisor.vms.return_value = {}
    NodesPrepared(Survey(plain_shell.environment, hypervisor, plain_shell), plain_shell.environment.machines).apply()
    assert any("provisioning.nodes" in word for word in processes.arguments)
    assert [text for text in (*processes.arguments, *processes.inputs) if CANARY in text] == []


def test_password_is_removed_from_database_error(plain_shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    database = Database(plain_shell.environment, plain_shell)
    monkeypatch.setattr(database, "await_ready", lambda: None)
    monkeypatch.setattr(database, "accounts", list)
    monkeypatch.setattr(
        database, "query", mock.Mock(side_effect=ActionFailed("it failed", output=f"near '{CANARY}' at line 4"))
    )
    with pytest.raises(ActionFailed) as raised:
        DatabaseDeclared(database, lambda: [database.machine]).apply()
    assert CANARY not in str(raised.value)
    assert "near" in str(raised.value)
