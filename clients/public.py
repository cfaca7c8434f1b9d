"""Sends requests to the public host as a visitor does."""

import http.client
import re
import socket
import ssl
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any
from urllib.parse import urlsplit

import requests
from requests.adapters import HTTPAdapter

from clients.public_name import require_record
from common.tls import create_tls_context
from environments.model import Edge

TEAM = re.compile(r"[a-z0-9-]+\.cloudflareaccess\.com")
LOGIN_PATH = "/cdn-cgi/access/login/"
PORT = 443
TIMEOUT_S = 30
USER_AGENT = "haproof"  # Cloudflare's Browser Integrity Check, which is on by default, requires a User-Agent


def connect(host: str, port: int, proxy: str | None, timeout_s: float) -> socket.socket:
    """A TCP connection to `host`, through the HTTP proxy `proxy` if set; raises OSError."""
    if proxy is None:
        return socket.create_connection((host, port), timeout_s)
    proxy_url = urlsplit(proxy)
    through = http.client.HTTPConnection(proxy_url.hostname or "", proxy_url.port, timeout=timeout_s)
    through.set_tunnel(host, port)
    through.connect()
    return through.sock


@dataclass(frozen=True)
class PublicResponse:
    """An HTTP response; `headers` has lower-case names, and all values of each name in their order."""

    status: int
    headers: Mapping[str, tuple[str, ...]]
    body: bytes

    def header(self, name: str) -> str:
        """The first value of a header; empty if there is none."""
        return self.headers.get(name.lower(), ("",))[0]

    @property
    def text(self) -> str:
        """The body, decoded as UTF-8."""
        return self.body.decode(errors="replace")


@dataclass(frozen=True)
class PublicHost:
    """A public host over TLS; `address`, `ca` and `proxy` are like curl's --resolve, --cacert and --proxy.

    `require_record` raises OSError while the name must not be looked up.
    """

    name: str
    address: str | None = None
    ca: str | None = None
    port: int = PORT
    proxy: str | None = None
    require_record: Callable[[], None] = field(default=lambda: None, compare=False, repr=False)

    @classmethod
    def of(cls, edge: Edge) -> "PublicHost":
        """The environment's public host."""
        address = str(edge.resolve) if edge.resolve else None
        proxy = str(edge.proxy) if edge.proxy else None
        return cls(edge.public_host, address, edge.ca, proxy=proxy, require_record=partial(require_record, edge))

    @cached_property
    def _tls_context(self) -> ssl.SSLContext:
        return create_tls_context(self.ca)

    def get(
        self, target: str, headers: Mapping[str, str] | None = None, timeout_s: float = TIMEOUT_S
    ) -> PublicResponse:
        """GET exactly `target`, without normalisation; redirects are not followed.

        Raises OSError if there is no valid HTTP response.
        """
        self.require_record()
        connection = http.client.HTTPConnection(self.name, self.port, timeout=timeout_s)
        try:
            plain = connect(self.address or self.name, self.port, self.proxy, timeout_s)
            connection.sock = self._tls_context.wrap_socket(plain, server_hostname=self.name)
            connection.putrequest("GET", target, skip_host=True, skip_accept_encoding=True)
            defaults = {"Host": self.name, "User-Agent": USER_AGENT, "Connection": "close"}
            for name, value in {**defaults, **(headers or {})}.items():
                connection.putheader(name, value)
            connection.endheaders()
            reply = connection.getresponse()
            received = {name.lower(): tuple(reply.headers.get_all(name, ())) for name in reply.headers}
            return PublicResponse(reply.status, received, reply.read())
        except http.client.HTTPException as error:
            raise OSError(f"no valid HTTP response from {self.name}: {type(error).__name__}: {error}") from error
        finally:
            connection.close()

    def session(self) -> requests.Session:
        """A session with cookies and redirects, like a browser; `address` and `ca` are used for all hosts.

        Raises OSError if the host has no DNS record yet.
        """
        self.require_record()
        session = requests.Session()
        session.trust_env = False
        session.headers["User-Agent"] = USER_AGENT
        if self.ca:
            session.verify = self.ca
        if self.proxy:
            session.proxies = {"https": self.proxy}
        if self.address:
            session.mount("https://", FixedAddressAdapter(self.address, self.port))
        return session


class FixedAddressAdapter(HTTPAdapter):
    """Connects to one address for all hosts; certificates and cookies still use the host names."""

    def __init__(self, address: str, port: int) -> None:
        self._destination = {"host": address, "port": port}
        super().__init__()

    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        """Connect to the address, and verify the certificate for the host's name."""
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        names = {"server_hostname": host["host"], "assert_hostname": host["host"]}
        return {**host, **self._destination}, {**pool, **names}

    def add_headers(self, request: Any, **_: Any) -> None:
        """Set the Host header to the requested name."""
        request.headers["Host"] = urlsplit(request.url).netloc


def redirects_to_login(status: int, location: str, host: str) -> bool:
    """Whether a response redirects to the Access login of `host`."""
    where = urlsplit(location)
    return status == requests.codes.found and bool(
        where.scheme == "https" and TEAM.fullmatch(where.hostname or "") and where.path == f"{LOGIN_PATH}{host}"
    )
