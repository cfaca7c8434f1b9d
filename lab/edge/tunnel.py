"""The edge's end of tunnels, as cloudflared speaks it with `--protocol http2`.

cloudflared dials the edge by TLS and then serves HTTP/2 on that connection. The first request that the edge sends is
the control stream, on which cloudflared registers by Cap'n Proto RPC (`registration.capnp`). The second one gives it
the tunnel's rules (which service gets the requests for which host), and each further one is a visitor's.
"""

import asyncio
import base64
import hmac
import json
import secrets
import socket
import uuid
from collections.abc import AsyncIterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any

import capnp
import structlog
from h2.exceptions import ProtocolError

from lab.edge.http2 import CHUNK, Client, ConnectionLost, Headers, ResponseAborted, Stream
from lab.edge.store import Resource, Store, format_now

RPC: Any = capnp.load(str(Path(__file__).with_name("registration.capnp")))
PURPOSE_HEADER = "cf-cloudflared-proxy-connection-upgrade"  # header of the edge's own requests: what they are for
RESPONSE_HEADERS, RESPONSE_META = "cf-cloudflared-response-headers", "cf-cloudflared-response-meta"
RESPONSE_TIMEOUT_S = 100.0  # as Cloudflare: error 524 after that
SAFE_METHODS = ("GET", "HEAD", "OPTIONS")
RULES_TIMEOUT_S = 5.0
GRACE_S = 30.0  # how long cloudflared waits for requests in progress before it exits


class NoConnector(Exception):
    """No cloudflared is connected for the tunnel, or the connection broke off."""


class OriginUnreachable(Exception):
    """cloudflared has no response from the origin, or only a part of one."""


def request_headers(method: str, host: str, path: str, headers: Headers) -> Headers:
    """A request's headers in the order and spelling of HTTP/2."""
    own = [(":method", method), (":scheme", "https"), (":authority", host), (":path", path)]
    return own + [(name.lower(), value) for name, value in headers]


def origin_headers(serialized: str) -> Headers:
    """The origin's headers, which cloudflared sends as `name:value;name:value`, in base64 without padding."""
    return [_decode_header(pair) for pair in serialized.split(";") if pair]


@lru_cache
def _decode_header(pair: str) -> tuple[str, str]:
    def decode(word: str) -> str:
        return base64.b64decode(word + "=" * (-len(word) % 4)).decode("latin-1")

    name, _, value = pair.partition(":")
    return decode(name), decode(value)


@dataclass(eq=False)
class Connection:
    """One of the connections of a cloudflared."""

    client: Client
    id: uuid.UUID = field(default_factory=uuid.uuid4)
    opened_at: str = field(default_factory=format_now)
    client_id: str = ""
    version: str = ""
    leaving: bool = False

    async def configure(self, tunnel: Resource) -> None:
        """Give cloudflared the tunnel's rules; raises ConnectionLost and TimeoutError."""
        body = json.dumps({"version": tunnel.get("version", 0), "config": tunnel["config"]}).encode()
        headers = request_headers("PUT", "cloudflared", "/", [(PURPOSE_HEADER, "update-configuration")])
        stream = self.client.request(headers, has_body=True)
        try:
            async with asyncio.timeout(RULES_TIMEOUT_S):
                await stream.send(body)
                stream.finish()
                await stream.headers()
                reply = json.loads(b"".join([part async for part in stream.body()]))
        finally:
            stream.close()
        if reply.get("err"):
            structlog.get_logger().warning("cloudflared refuses the tunnel's rules", tunnel=tunnel["id"], reply=reply)


class Registration(RPC.Registration.Server):  # type: ignore[misc]
    """The calls that cloudflared makes on one connection's control stream."""

    def __init__(self, tunnels: "Tunnels", connection: Connection) -> None:
        self._tunnels, self._connection = tunnels, connection

    async def register(self, credentials: Any, tunnel: Any, index: int, options: Any, _context: Any, **_: Any) -> None:
        """Let the connection serve its tunnel, if the tunnel's secret is right."""
        tunnel_id = str(uuid.UUID(bytes=bytes(tunnel)))
        log = structlog.get_logger().bind(tunnel=tunnel_id, index=index, version=options.client.version)
        found = self._tunnels.store.get("tunnels", tunnel_id)
        result = _context.results.init("result")
        if found is None or not hmac.compare_digest(base64.b64decode(found["secret"]), bytes(credentials.secret)):
            log.info("refused cloudflared's registration")
            result.init("refused").cause = "Unauthorized: Invalid tunnel secret"
            return
        # Without the rules, cloudflared would respond with 503.
        await self._connection.configure(found)
        self._connection.client_id = str(uuid.UUID(bytes=bytes(options.client.id)))
        self._connection.version = options.client.version
        registered = result.init("registered")
        registered.connection, registered.location = self._connection.id.bytes, "lab01"
        registered.configuredAtEdge = True
        self._tunnels.connected.setdefault(tunnel_id, []).append(self._connection)
        log.info("cloudflared is connected")

    async def unregister(self, _context: Any, **_: Any) -> None:
        """Send no more requests on the connection."""
        self._connection.leaving = True


@dataclass
class Tunnels:
    """The connections of every tunnel's cloudflared."""

    store: Store
    connected: dict[str, list[Connection]] = field(default_factory=dict)

    def connections(self, tunnel: str) -> list[Resource]:
        """A tunnel's connections as the API lists them."""
        return [
            {
                "id": str(connection.id),
                "client_id": connection.client_id,
                "client_version": connection.version,
                "opened_at": connection.opened_at,
                "is_pending_reconnect": False,
            }
            for connection in self.connected.get(tunnel, ())
        ]

    async def configure(self, tunnel: Resource) -> None:
        """Give the tunnel's new rules to every cloudflared that serves it."""

        async def configure_one(connection: Connection) -> None:
            with suppress(ConnectionLost, TimeoutError):  # it gets them when it connects again
                await connection.configure(tunnel)

        await asyncio.gather(*map(configure_one, self.connected.get(tunnel["id"], ())))

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve a connection that cloudflared has opened, until either side leaves."""
        connection = Connection(Client(reader, writer))
        tasks = [asyncio.create_task(connection.client.run()), asyncio.create_task(self._control(connection))]
        log = structlog.get_logger().bind(connection=str(connection.id))
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for connections in self.connected.values():
                if connection in connections:
                    connections.remove(connection)
            for task in tasks:
                task.cancel()
            for result in await asyncio.gather(*tasks, return_exceptions=True):
                if isinstance(result, ConnectionLost | OSError | ProtocolError):
                    log.info("lost cloudflared's connection", cause=str(result))
                elif isinstance(result, Exception):
                    log.error("closed cloudflared's connection", exc_info=result)
            writer.close()

    async def _control(self, connection: Connection) -> None:
        """Answer the connection's RPC calls until cloudflared has unregistered and its last request has ended."""
        headers = request_headers("GET", "cloudflared", "/", [(PURPOSE_HEADER, "control-stream")])
        stream = connection.client.request(headers, has_body=True)
        # The RPC library needs a socket, so the stream's data is copied to and from one.
        near, far = socket.socketpair()
        reader, writer = await asyncio.open_connection(sock=near)
        rpc = await capnp.AsyncIoStream.create_connection(sock=far)
        server = capnp.TwoPartyServer(rpc, bootstrap=Registration(self, connection))

        async def reply() -> None:
            while data := await reader.read(CHUNK):
                await stream.send(data)

        replying = asyncio.create_task(reply())
        try:
            async for data in stream.body():
                writer.write(data)
            async with asyncio.timeout(GRACE_S):
                while len(connection.client.streams) > 1:  # the control stream is one of them
                    connection.client.changed.clear()
                    await connection.client.changed.wait()
        finally:
            replying.cancel()
            server.close()
            writer.close()
            stream.close()

    async def request(
        self, tunnel: str, headers: Headers, body: AsyncIterator[bytes] | None
    ) -> tuple[int, Headers, Stream]:
        """Send a visitor's request; gives the response's status and headers, and the stream that has its body.

        The caller closes the stream. Raises NoConnector, OriginUnreachable, and TimeoutError when no response comes.
        """
        tried: list[Connection] = []
        while untried := [c for c in self.connected.get(tunnel, ()) if not c.leaving and c not in tried]:
            # Cloudflare promises no steering: a connection that hangs gets its share until it is known to be lost.
            tried.append(secrets.choice(untried))
            try:
                return await self._request_on(tried[-1].client, headers, body)
            except NoConnector:
                # It promises retries. The origin may have got the request, so only a safe one is repeated (RFC 9110).
                if body is not None or dict(headers)[":method"] not in SAFE_METHODS:
                    raise
        raise NoConnector("no cloudflared is connected")

    async def _request_on(
        self, client: Client, headers: Headers, body: AsyncIterator[bytes] | None
    ) -> tuple[int, Headers, Stream]:
        try:
            with ExitStack() as on_failure:
                stream = client.request(headers, has_body=body is not None)
                on_failure.callback(stream.close)
                if body is not None:
                    async for part in body:
                        await stream.send(part)
                    stream.finish()
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    response = await stream.headers()
                if json.loads(response.get(RESPONSE_META, "{}")).get("src") == "cloudflared":
                    raise OriginUnreachable
                on_failure.pop_all()
        except ResponseAborted as error:
            raise OriginUnreachable from error
        except ConnectionLost as error:
            raise NoConnector(str(error)) from error
        return int(response[":status"]), origin_headers(response.get(RESPONSE_HEADERS, "")), stream
