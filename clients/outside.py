"""Tries TCP connections from a vantage point outside the target's networks: an SSH server or an HTTP proxy."""

import base64
import http.client
import socket
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from http import HTTPStatus
from typing import Protocol
from urllib.parse import urlsplit

import paramiko
from paramiko.common import OPEN_FAILED_CONNECT_FAILED
from paramiko.pkey import UnknownKeyType

from environments.model import Edge, OutsideHost

Endpoint = tuple[str, int]
LOGIN_TIMEOUT_S = 15
PROXY_CONNECTIONS = 16
SSH_CONNECTIONS = 4  # firewalls ban clients that open many connections


class OutsideUnusable(Exception):
    """The vantage point did not try a connection, so the result says nothing about the target."""


class Outside(Protocol):
    """A vantage point outside the target's networks."""

    def find_open(self, endpoints: Sequence[Endpoint], timeout_s: float) -> set[Endpoint]:
        """The endpoints that accept a connection from the vantage point; raises OutsideUnusable."""


@dataclass(frozen=True)
class OutsideProxy:
    """An HTTP proxy that allows CONNECT to every port."""

    url: str

    def find_open(self, endpoints: Sequence[Endpoint], timeout_s: float) -> set[Endpoint]:
        """See `Outside.find_open`."""
        with ThreadPoolExecutor(PROXY_CONNECTIONS) as pool:
            results = pool.map(lambda endpoint: self._connects(endpoint, timeout_s), endpoints)
            return {endpoint for endpoint, is_open in zip(endpoints, results, strict=True) if is_open}

    def _connects(self, endpoint: Endpoint, timeout_s: float) -> bool:
        url, target = urlsplit(self.url), f"{endpoint[0]}:{endpoint[1]}"
        try:
            with socket.create_connection((url.hostname, url.port or http.client.HTTP_PORT), LOGIN_TIMEOUT_S) as proxy:
                proxy.sendall(f"CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n\r\n".encode())
                proxy.settimeout(timeout_s)
                with closing(http.client.HTTPResponse(proxy, method="CONNECT")) as reply:
                    try:
                        reply.begin()
                    except TimeoutError:  # the proxy still waits for the endpoint
                        return False
        except (OSError, http.client.HTTPException) as error:
            raise OutsideUnusable(f"the proxy at {url.hostname} fails ({error}); check edge.proxy") from error
        if HTTPStatus.MULTIPLE_CHOICES <= reply.status < HTTPStatus.INTERNAL_SERVER_ERROR:
            raise OutsideUnusable(
                f"the proxy refuses to try {target} ({reply.status} {reply.reason}); allow CONNECT to every address "
                "and port there, or set edge.outside"
            )
        return reply.status < HTTPStatus.MULTIPLE_CHOICES


@dataclass(frozen=True)
class OutsideServer:
    """An SSH server that allows TCP forwarding."""

    settings: OutsideHost

    def find_open(self, endpoints: Sequence[Endpoint], timeout_s: float) -> set[Endpoint]:
        """See `Outside.find_open`."""

        # One channel at a time on each connection: paramiko keeps only the reason of the latest failure.
        def try_share(share: Sequence[Endpoint]) -> set[Endpoint]:
            with closing(paramiko.SSHClient()) as client:
                transport = self._log_in(client)
                return {endpoint for endpoint in share if self._connects(transport, endpoint, timeout_s)}

        shares = [endpoints[start::SSH_CONNECTIONS] for start in range(min(len(endpoints), SSH_CONNECTIONS))]
        with ThreadPoolExecutor(SSH_CONNECTIONS) as pool:
            return set().union(*pool.map(try_share, shares))

    def _log_in(self, client: paramiko.SSHClient) -> paramiko.Transport:
        host, port = self.settings.host, self.settings.port
        kind, key = self.settings.host_key.split()
        try:
            host_key = paramiko.PKey.from_type_string(kind, base64.b64decode(key))
        except (ValueError, paramiko.SSHException, UnknownKeyType) as error:
            raise OutsideUnusable("edge.outside.host_key is not a valid key; copy it again") from error
        client.get_host_keys().add(host if port == paramiko.config.SSH_PORT else f"[{host}]:{port}", kind, host_key)
        try:
            client.connect(
                host,
                port,
                self.settings.user,
                pkey=paramiko.PKey.from_path(str(self.settings.private_key.path)),
                timeout=LOGIN_TIMEOUT_S,
                allow_agent=False,
                look_for_keys=False,
            )
        except paramiko.BadHostKeyException as error:
            raise OutsideUnusable(f"{host} has another host key than edge.outside.host_key") from error
        except (OSError, EOFError, paramiko.SSHException) as error:
            raise OutsideUnusable(f"cannot log in to {host} ({error}); check edge.outside") from error
        transport = client.get_transport()
        assert transport is not None
        return transport

    def _connects(self, transport: paramiko.Transport, endpoint: Endpoint, timeout_s: float) -> bool:
        host = self.settings.host
        try:
            transport.open_channel("direct-tcpip", endpoint, ("127.0.0.1", 0), timeout=timeout_s).close()
        except paramiko.ChannelException as error:
            if error.code != OPEN_FAILED_CONNECT_FAILED:
                raise OutsideUnusable(
                    f"{host} refuses to try {endpoint[0]}:{endpoint[1]}; allow TCP forwarding there "
                    "(AllowTcpForwarding, PermitOpen)"
                ) from error
            return False
        except (OSError, EOFError, paramiko.SSHException) as error:
            if not transport.is_active():
                raise OutsideUnusable(f"the connection to {host} broke off ({error})") from error
            return False  # the server still waits for the endpoint
        return True


def open_outside(edge: Edge) -> Outside:
    """The vantage point that `edge` declares; contacts nothing. Raises ValueError if there is none."""
    if edge.outside:
        return OutsideServer(edge.outside)
    if edge.proxy:
        return OutsideProxy(str(edge.proxy))
    raise ValueError("expected edge.outside or edge.proxy")
