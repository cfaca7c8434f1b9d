"""The lab's emulated Cloudflare on loopback, with an origin server and tunnel clients."""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache, cached_property
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from clients.cloudflare import Account
from clients.public import PublicHost
from common.poll import NotYet, poll
from environments.load import find_environment, load_environment
from environments.model import Environment
from lab.daemon import credentials
from lab.mirror.recipes.cloudflared import PROGRAM
from lab.mirror.store import builds
from lab.paths import Paths
from tests.support.served import run_server

CHECKOUT = Path(__file__).parents[2]


@cache
def cloudflared() -> Path:
    """Return the cloudflared that the lab's mirror serves; compile it if the build cache lacks it."""
    return builds(Paths.default()).ensure(PROGRAM, {}, print) / "bin/cloudflared"


# Sizes of responses in bytes. `/cut` is large enough that cloudflared forwards its start before the connection closes.
SIZES = {"/cut": 100_000, "/large": 20_000_000}


@dataclass
class Origin:
    """A web server behind the tunnel that returns its request; `/slow` takes long, `/cut` closes the connection."""

    requests: list[dict[str, Any]] = field(default_factory=list)

    @contextmanager
    def serving(self) -> Iterator[str]:
        """Serve on loopback; yields HOST:PORT."""
        origin = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                headers = {name.lower(): value for name, value in self.headers.items()}
                request = {"method": self.command, "path": self.path, "headers": headers, "body": body.decode()}
                origin.requests.append(request)
                if self.path == "/slow":
                    time.sleep(0.5)
                content = json.dumps(request).encode().ljust(SIZES.get(self.path, 0))
                self.send_response(404 if self.path == "/missing" else 200)
                self.send_header("Content-Length", str(len(content) + (100 if self.path == "/cut" else 0)))
                self.send_header("Set-Cookie", "one=1")
                self.send_header("Set-Cookie", "two=2")
                self.end_headers()
                self.wfile.write(content)
                self.close_connection = self.path == "/cut"

            do_POST = do_GET

            def log_message(self, format: str, *args: Any) -> None:
                pass

        with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as server:
            yield f"127.0.0.1:{server.server_address[1]}"


@dataclass
class LiveEdge:
    """A running edge: its state folder and its three ports."""

    state: Path
    public_port: int
    api_port: int
    tunnel_port: int

    @property
    def ca(self) -> str:
        """Path of the CA certificate."""
        return str(self.state / "edge/pve-root-ca.pem")

    @cached_property
    def environment(self) -> Environment:
        """The lab's environment with this edge."""
        return self.described()

    def described(self, **changes: Any) -> Environment:
        """Return the lab's environment with this edge, and with other values in [edge]."""
        lab = load_environment(find_environment("lab"))
        edge = lab.public_side.model_dump() | {
            "api_url": f"https://127.0.0.1:{self.api_port}/client/v4",
            "ca": self.ca,
            "resolve": "127.0.0.1",
            "proxy": None,
            "api_token": f"file:{self.state}/cloudflare-token",
            "mailbox": {
                "url": f"https://127.0.0.1:{self.api_port}/mailbox",
                "token": f"file:{self.state}/mailbox-token",
            },
            **changes,
        }
        return lab.model_copy(update={"edge": type(lab.public_side).model_validate(edge)})

    @property
    def public(self) -> PublicHost:
        """A client of the public host, as visitors see it."""
        return PublicHost(self.environment.public_side.public_host, "127.0.0.1", self.ca, self.public_port)

    @property
    def log(self) -> str:
        """The log of cloudflared."""
        return (self.state / "cloudflared.log").read_text()

    def _count_connected(self) -> int:
        """Return the number of connected tunnels in the account."""
        return sum(tunnel.connected for tunnel in Account(self.environment).tunnels())

    @contextmanager
    def connector(self, token: str, *, connects: bool = True) -> Iterator["subprocess.Popen[bytes]"]:
        """Run cloudflared; yields when it is connected, or at once if it cannot connect."""
        variables = {
            **os.environ,
            "TUNNEL_TOKEN": token,
            "TUNNEL_TRANSPORT_PROTOCOL": "http2",
            # On a site's machines, these come from DNS and the system's CA certificates.
            "TUNNEL_EDGE": f"127.0.0.1:{self.tunnel_port}",
            "TUNNEL_CACERT": self.ca,
            "TUNNEL_NO_PRECHECKS": "true",
        }
        before = self._count_connected()

        def is_connected() -> bool:
            if self._count_connected() <= before:
                raise NotYet(f"cloudflared is not connected: {self.log[-500:]}")
            return True

        command: list[str | Path] = [cloudflared(), "--no-autoupdate", "tunnel", "run"]
        with (
            (self.state / "cloudflared.log").open("ab") as log,
            subprocess.Popen(command, env=variables, stdout=log, stderr=subprocess.STDOUT) as process,
        ):
            try:
                if connects:
                    poll("cloudflared", is_connected, timeout_s=30, interval_s=0.05)
                yield process
            finally:
                process.terminate()


@contextmanager
def live_edge(folder: Path, maildir: Path | None = None) -> Iterator[LiveEdge]:
    """Run an edge with an empty account until the block ends."""
    credentials.ensure_secrets(folder)
    listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
    descriptors = [listener.fileno() for listener in listeners]
    ports = [listener.getsockname()[1] for listener in listeners]
    command = [sys.executable, "-m", "lab.edge", "serve", "--state", str(folder), "--fds", *map(str, descriptors)]
    command += ["--maildir", str(maildir)] if maildir else []
    with subprocess.Popen(command, cwd=CHECKOUT, pass_fds=descriptors, stdout=subprocess.DEVNULL) as process:
        for listener in listeners:
            listener.close()
        edge = LiveEdge(folder, *ports)

        def is_serving() -> bool:
            if not Path(edge.ca).exists():
                raise NotYet("the edge has no certificate yet")
            try:
                edge.public.get("/")
            except OSError as error:
                raise NotYet(str(error)) from error
            return True

        try:
            poll("the edge serves", is_serving, timeout_s=15, interval_s=0.05)
            yield edge
        finally:
            process.kill()  # no clean exit is needed: only one test uses the account
