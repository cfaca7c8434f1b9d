"""Runs commands on machines with OpenSSH; pins host keys at the first connection."""

import logging
import socket
import subprocess
from base64 import b64decode, b64encode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Generic

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_ssh_private_key
from typing_extensions import TypeVar

from clients.durable import SYNC_TIMEOUT_S, make_durable
from clients.local_state import State
from common.background import raise_if_interrupted
from common.errors import ActionFailed
from common.parallel import CHANGING
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Environment, Machine, Ssh
from environments.target import Target

LOG = logging.getLogger(__name__)
CONNECT_TIMEOUT_S = 5
TUNNEL_TIMEOUT_S = 15
CHANGED = "HOST IDENTIFICATION HAS CHANGED"  # a part of OpenSSH's warning
DENIED = "Permission denied ("  # followed by the methods that the server offers
NO_LOGIN = "the environment file has no [ssh]"
Target_co = TypeVar("Target_co", bound=Target, default=Environment, covariant=True)


@dataclass(frozen=True)
class CommandResult:
    """The result of a remote command."""

    exit_code: int
    stdout: str
    stderr: str


class Unreachable(ActionFailed):
    """SSH itself failed: no connection, no login, or a changed host key."""


class HostKeyChanged(Unreachable):
    """A machine does not have the pinned host key; nothing was sent to the machine, and a retry does not help."""


@dataclass(frozen=True)
class Shell(Generic[Target_co]):
    """Runs commands on the machines of one environment, as root with sudo; `limit_s` caps each command's timeout.

    Without `carries_secrets`, or with a limit, the shell skips OpenSSH's post-quantum key exchange, which takes
    0.1 s of CPU time on each side.
    """

    environment: Target_co
    state: State
    limit_s: float | None = None
    carries_secrets: bool = True

    @property
    def login(self) -> Ssh:
        """The user and the key; raises Unreachable if the environment file has no [ssh]."""
        if not self.environment.ssh:
            raise Unreachable(NO_LOGIN)
        return self.environment.ssh

    @property
    def key(self) -> Path:
        """The private key file; `ssh.private_key` is always `file:PATH`."""
        path = self.login.private_key.path
        assert path is not None
        return path

    def public_key(self) -> str:
        """The public half of the environment's key, in OpenSSH's one-line form."""
        private = load_ssh_private_key(self.key.read_bytes(), password=None)
        return private.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()

    def pinned(self, machine: Machine) -> list[str]:
        """The pinned host keys of a machine, in the format of `ssh-keygen -l`."""
        address, file = str(self.environment.address(machine)), self.state.known_hosts
        lines = [line.split() for line in file.read_text(errors="replace").splitlines()] if file.is_file() else []
        keys = []
        for words in (words for words in lines if words[:1] == [address]):
            with suppress(IndexError, ValueError):  # OpenSSH skips a damaged line too
                digest = b64encode(sha256(b64decode(words[2])).digest()).decode()
                keys.append(f"SHA256:{digest.rstrip('=')} ({words[1]})")
        return keys

    def options(self, **instead: str) -> list[str]:
        """Options for ssh and for programs that call ssh; `instead` adds or overrides options."""
        settings = {
            "UserKnownHostsFile": str(self.state.known_hosts),
            "StrictHostKeyChecking": "accept-new",
            "HashKnownHosts": "no",
            "IdentityFile": str(self.key),
            "IdentitiesOnly": "yes",
            "ForwardAgent": "no",
            "BatchMode": "yes",
            "ConnectTimeout": str(CONNECT_TIMEOUT_S if self.limit_s is None else max(1, int(self.limit_s - 1))),
            "ServerAliveInterval": "5",
            "ServerAliveCountMax": "6",
            "LogLevel": "ERROR",
            "User": self.login.user,
        }
        if self.limit_s is not None or not self.carries_secrets:
            settings["KexAlgorithms"] = "^curve25519-sha256"
        settings |= instead
        return [word for name, value in settings.items() for word in ("-o", f"{name}={value}")]

    def command(self, machine: Machine, script: str) -> list[str]:
        """The local command that runs `script` with sh as root on `machine`."""
        quoted = script.replace("'", "'\\''")
        return ["ssh", *self.options(), str(self.environment.address(machine)), f"sudo -n sh -c '{quoted}'"]

    def run(
        self, machine: Machine, script: str, *, stdin: str | IO[bytes] = "", timeout_s: float = 300
    ) -> CommandResult:
        """Run `script` with sh as root on `machine`, with a text or an open file as its input; raises Unreachable.

        Pass secrets in `stdin`, never in `script`, which is visible in the machine's process list. While an action
        is applied, a command ends only when its changes are on disk.
        """
        raise_if_interrupted()
        timeout_s = min(timeout_s, self.limit_s or timeout_s)
        sent = script
        if CHANGING.get() and self.limit_s is None:
            sent, timeout_s = make_durable(script), timeout_s + SYNC_TIMEOUT_S
        address = str(self.environment.address(machine))
        known = self.pinned(machine)
        try:
            done = subprocess.run(
                self.command(machine, sent),
                **({"input": stdin} if isinstance(stdin, str) else {"stdin": stdin}),
                capture_output=True,
                text=True,
                timeout=timeout_s,
                check=False,
                errors="replace",
            )
        except subprocess.TimeoutExpired as error:
            raise Unreachable(
                f"the command took longer than {timeout_s:.0f} s", machine=machine.name, command=script
            ) from error
        LOG.info("%s: %s (exit code %d)", machine.name, script, done.returncode)
        for key in () if known else self.pinned(machine):
            LOG.warning("first connection to %s (%s): host key %s is pinned", machine.name, address, key)
        if done.returncode == 255 and CHANGED in done.stderr:
            raise HostKeyChanged(
                f"{machine.name} ({address}) has another host key than the pinned one, so nothing was sent to it. "
                "Another machine may have its address. If you rebuilt the machine yourself, remove the old key: "
                f"ssh-keygen -f {self.state.known_hosts} -R {address}",
                machine=machine.name,
                command="ssh",
            )
        if done.returncode == 255:
            raise Unreachable(
                f"SSH to {machine.name} ({address}) as {self.login.user} failed",
                machine=machine.name,
                command="ssh",
                output=done.stderr,
            )
        return CommandResult(done.returncode, done.stdout, done.stderr)

    def check(self, machine: Machine, script: str, *, stdin: str = "", timeout_s: float = 300) -> str:
        """Like `run`, but raises ActionFailed if the command fails; returns its standard output."""
        result = self.run(machine, script, stdin=stdin, timeout_s=timeout_s)
        if result.exit_code:
            raise ActionFailed(
                f"a command failed with exit code {result.exit_code}",
                machine=machine.name,
                command=script,
                output=result.stdout + result.stderr,
            )
        return result.stdout

    def pipe(self, source: Sequence[str], machine: Machine, script: str, *, timeout_s: float) -> None:
        """Run `script` on `machine` with the output of the local command `source` as its standard input.

        Raises ActionFailed if either command fails.
        """
        with (
            TemporaryFile("w+", errors="replace") as errors,
            subprocess.Popen(source, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors) as sender,
        ):
            assert sender.stdout
            done = self.run(machine, script, stdin=sender.stdout, timeout_s=timeout_s)
            sender.stdout.close()
            source_exit_code = sender.wait()
            errors.seek(0)
            output = done.stderr or errors.read()
        if done.exit_code or source_exit_code:
            cause = f"a command failed with exit code {done.exit_code}" if done.exit_code else "its input was cut off"
            raise ActionFailed(cause, machine=machine.name, command=script, output=output)

    @contextmanager
    def tunnel(self, machine: Machine, address: str, port: int) -> Iterator[int]:
        """Forward a local port through `machine` to `address` and `port`; yields the local port.

        Raises ActionFailed.
        """
        with socket.create_server(("127.0.0.1", 0)) as listener:  # the kernel chooses a free port
            local = listener.getsockname()[1]
        forward = ["-N", "-L", f"127.0.0.1:{local}:{address}:{port}"]
        options = self.options(ExitOnForwardFailure="yes")
        command = ["ssh", *options, *forward, str(self.environment.address(machine))]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:

            def open_() -> bool:
                if process.poll() is not None:
                    output = process.stderr.read() if process.stderr else ""
                    raise Unreachable("port forwarding failed", machine=machine.name, command="ssh -L", output=output)
                with socket.socket() as attempt:
                    return attempt.connect_ex(("127.0.0.1", local)) == 0

            try:
                poll(f"port forwarding through {machine.name}", open_, timeout_s=TUNNEL_TIMEOUT_S, interval_s=0.05)
                yield local
            except DeadlineExceeded as error:
                raise Unreachable(str(error), machine=machine.name, command="ssh -L") from error
            finally:
                process.terminate()

    def forget(self, machine: Machine) -> None:
        """Remove the pinned host key of `machine`, because the machine gets a new disk."""
        if self.state.known_hosts.exists():
            address = str(self.environment.address(machine))
            subprocess.run(
                ["ssh-keygen", "-q", "-f", str(self.state.known_hosts), "-R", address],
                check=False,
                capture_output=True,
            )

    def wait(self, machine: Machine, timeout_s: float) -> None:
        """Wait until SSH to `machine` works; raises ActionFailed with the last error."""
        denials: list[str] = []

        def entered() -> bool:
            try:
                return self.run(machine, "true", timeout_s=10).exit_code == 0
            except HostKeyChanged:
                raise
            except Unreachable as error:
                # After some refused logins, OpenSSH 9.8 and later only close connections, which hides the cause.
                if DENIED in error.output:
                    denials.append(error.output.strip())
                raise NotYet(denials[-1] if denials else error.output.strip() or error.reason) from error

        try:
            poll(f"SSH on {machine.name}", entered, timeout_s=timeout_s, interval_s=0.3)
        except DeadlineExceeded as error:
            address = self.environment.address(machine)
            hint = f"has this computer a route there? Compare `ip route get {address}` with docs/proxmox.md"
            if denials:
                hint = "check ssh.user and ssh.private_key"
            raise ActionFailed(f"{error}; {hint}", machine=machine.name, command="ssh") from error
