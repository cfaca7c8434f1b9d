"""What people do to hosts with their hands or in a shell, and no API offers: a Unix socket of the daemon, for root.

A request is one line of JSON, `[operation, argument, …]`. The response has the `result`, or an `error` for people.
"""

import json
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from common.poll import DeadlineExceeded
from lab.paths import Paths
from lab.pve.driver import DriverError
from lab.pve.errors import PveError

SOCKET = "control"  # in the runtime directory
TIMEOUT_S = 300.0


class ControlError(Exception):
    """The daemon has refused a request or does not answer; the message says why."""


@contextmanager
def serve(paths: Paths, operations: Mapping[str, Callable[..., object]]) -> Iterator[None]:
    """Answer requests for these operations while the block runs."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            name, *arguments = json.loads(self.rfile.readline())
            try:
                response = {"result": operations[name](*arguments)}
            except (PveError, DriverError, OSError, DeadlineExceeded) as error:
                response = {"error": str(error)}
            self.wfile.write(json.dumps(response).encode() + b"\n")

    with socketserver.ThreadingUnixStreamServer(str(paths.run / SOCKET), Handler, bind_and_activate=False) as server:
        server.daemon_threads = True
        server.server_bind()
        (paths.run / SOCKET).chmod(0o600)
        server.server_activate()
        threading.Thread(target=server.serve_forever, name=SOCKET, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def request(paths: Paths, operation: str, *arguments: object) -> Any:
    """Let the running daemon do something, and return its result; raises ControlError."""
    try:
        with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as responses:
            connection.settimeout(TIMEOUT_S)
            connection.connect(str(paths.run / SOCKET))
            connection.sendall(json.dumps([operation, *arguments]).encode() + b"\n")
            response = json.loads(responses.readline())
    except (OSError, ValueError) as error:
        restart = "haproof lab down && haproof lab up"
        raise ControlError(f"the lab's daemon does not answer ({error}); restart it with `{restart}`") from error
    if "error" in response:
        raise ControlError(response["error"])
    return response["result"]
