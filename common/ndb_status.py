"""Asks a management server of NDB for the states of nodes, with `get status` of the MGM API's protocol."""

import re
import shutil
import socket
import subprocess
import tempfile
import threading
import weakref
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from common.poll import DeadlineExceeded, poll

MANAGEMENT_PORT = 1186
_STATUS = re.compile(r"^node\.(\d+)\.status: (\w+)$", re.MULTILINE)


class StatusChannel:
    """The way to a management server, whose port accepts only members: one SSH session, which forwards a Unix socket.

    `login` is ssh with its options and the server's machine. Several threads may ask at the same time.
    """

    def __init__(self, login: Sequence[str]) -> None:
        folder = Path(tempfile.mkdtemp(prefix="haproof-"))
        self._socket = folder / "ndb"
        forward = ("-o", "ExitOnForwardFailure=yes", "-L", f"{self._socket}:127.0.0.1:{MANAGEMENT_PORT}")
        # `cat` ends the session when this process ends, also after SIGKILL.
        self._command = (login[0], *forward, *login[1:], "cat")
        self._sessions: list[subprocess.Popen[bytes]] = []  # at most one
        self._lock = threading.Lock()
        self.close = weakref.finalize(self, _clean_up, self._sessions, folder)

    def open(self) -> None:
        """Start to log in, unless a session exists; does not wait."""
        with self._lock:
            if not self._sessions or self._sessions[0].poll() is not None:
                _end(self._sessions)
                self._socket.unlink(missing_ok=True)
                output = subprocess.DEVNULL
                self._sessions += [subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=output, stderr=output)]

    def read_node_states(self, timeout_s: float, types: str) -> dict[int, str]:
        """States such as STARTED or NO_CONTACT by node id; `types` has some of `NDB MGM API`. Raises OSError."""
        self.open()
        with suppress(DeadlineExceeded):
            poll("the SSH session", self._has_login_ended, timeout_s=timeout_s, interval_s=0.05)
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout_s)
            if connection.connect_ex(str(self._socket)):
                raise OSError("no SSH session with the management node")
            connection.sendall(f"get status\ntypes: {types}\n\n".encode())
            reply = b""
            while not reply.endswith(b"\n\n"):
                if not (part := connection.recv(65536)):
                    raise OSError("the management server closed the connection")
                reply += part
        return {int(number): state for number, state in _STATUS.findall(reply.decode(errors="replace"))}

    def _has_login_ended(self) -> bool:
        with self._lock:
            return self._socket.exists() or all(session.poll() is not None for session in self._sessions)


def _end(sessions: list[subprocess.Popen[bytes]]) -> None:
    while sessions:
        with sessions.pop() as session:
            session.kill()


def _clean_up(sessions: list[subprocess.Popen[bytes]], folder: Path) -> None:
    _end(sessions)
    shutil.rmtree(folder, ignore_errors=True)
