"""`python -m lab.edge serve`: serves the API, visitors and tunnels on inherited sockets, until SIGTERM."""

import argparse
import asyncio
import contextlib
import signal
import socket
import ssl
from pathlib import Path
from typing import Any

import capnp
import structlog
import uvicorn

from lab.daemon import certificates
from lab.daemon.web_server import WebServer
from lab.edge import HOSTS
from lab.edge.access import Logins
from lab.edge.api import MAILBOX, create_api
from lab.edge.mailbox import Mailbox
from lab.edge.public import Edge
from lab.edge.store import Store
from lab.edge.tunnel import Tunnels

CLOUDFLARE_SCOPES = frozenset({"tunnel", "dns", "access"})


def read_tokens(state: Path) -> dict[str, frozenset[str]]:
    """The scopes of each API token: the lab's own two, and the lines `TOKEN SCOPE…` of the file `tokens`."""
    scopes = {
        (state / "cloudflare-token").read_text().strip(): CLOUDFLARE_SCOPES,
        (state / "mailbox-token").read_text().strip(): frozenset({MAILBOX}),
    }
    more_tokens = state / "edge" / "tokens"
    if more_tokens.exists():
        rows = (line.split() for line in more_tokens.read_text().splitlines() if line.strip())
        scopes |= {row[0]: frozenset(row[1:]) for row in rows}
    return scopes


async def serve(
    state: Path, public: socket.socket, api: socket.socket, tunnel: socket.socket, maildir: Path | None = None
) -> None:
    """Serve visitors, the API and cloudflared until SIGTERM or SIGINT; e-mails also go to `maildir`."""
    folder = state / "edge"
    store, mailbox, logins = Store(folder), Mailbox(maildir), Logins()
    tunnels = Tunnels(store)
    addresses = {str(listening.getsockname()[0]) for listening in (public, api)}
    certificate, key, _ = certificates.ensure_certificate(folder, sorted(addresses.union(HOSTS)))
    apps: list[tuple[Any, socket.socket]] = [
        (Edge(store, tunnels, mailbox, logins).application(), public),
        (create_api(store, tunnels, mailbox, logins, lambda: read_tokens(state)), api),
    ]
    servers = [
        (
            WebServer(
                uvicorn.Config(
                    app,
                    lifespan="off",
                    log_level="warning",
                    access_log=False,
                    server_header=False,
                    proxy_headers=False,  # visitors could forge these headers
                    ssl_certfile=certificate,
                    ssl_keyfile=key,
                    ws="none",
                    timeout_graceful_shutdown=1,
                )
            ),
            listening,
        )
        for app, listening in apps
    ]

    def stop() -> None:
        for server, _ in servers:
            server.should_exit = True

    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificate, key)
    for server, _ in servers:
        # Otherwise each server would install its own signal handlers.
        server.capture_signals = contextlib.nullcontext  # type: ignore[method-assign,assignment]
    async with capnp.kj_loop(), await asyncio.start_server(tunnels.accept, sock=tunnel, ssl=context):
        structlog.get_logger().info("the edge serves")
        await asyncio.gather(*(server.serve(sockets=[listening]) for server, listening in servers))


def main() -> None:
    """Serve on the sockets with the given descriptors."""
    parser = argparse.ArgumentParser(prog="python -m lab.edge")
    parser.add_argument("command", choices=["serve"])
    parser.add_argument("--state", type=Path, required=True)
    parser.add_argument("--maildir", type=Path, help="also deliver e-mails to this Maildir")
    parser.add_argument("--fds", type=int, nargs=3, required=True, metavar=("PUBLIC", "API", "TUNNEL"))
    arguments = parser.parse_args()
    public, api, tunnel = (socket.socket(fileno=fd) for fd in arguments.fds)
    asyncio.run(serve(arguments.state, public, api, tunnel, arguments.maildir))


if __name__ == "__main__":
    main()
