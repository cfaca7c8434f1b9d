"""A visitor's HTTP client: Locust's FastHttpUser without its overhead around every request.

On one core, that overhead cost more than the request: it parses the URL again, merges three sets of headers and fires
an event without listeners. Only the generator imports this module, because it needs gevent.
"""

import select
import ssl
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from http.cookiejar import CookieJar
from typing import Any
from urllib.parse import urlsplit

from gevent.monkey import get_original
from gevent.socket import socket
from geventhttpclient import HTTPClient
from geventhttpclient.header import Headers
from geventhttpclient.useragent import CompatRequest, CompatResponse
from requests.utils import requote_uri

from common.page_cache import BYPASS_HEADERS
from load.workers.responses import ResponseReader, WholeResponse
from load.workers.timestamped_socket import TimestampedSocket

ENCODINGS = {"Accept-Encoding": "gzip, deflate, br"}
HEADS_MAX = 1024  # a locustfile may request ever new paths
unpatched_poll = get_original("select", "poll")
RequestHeads = dict[tuple[str, str], str]  # request heads by method and path, for requests without further headers
quoted = lru_cache(maxsize=1024)(requote_uri)  # the same paths are requested again and again


@dataclass(slots=True)
class HttpResponse:
    """A complete response: status, decoded content, arrival time by `time.monotonic()`, and head in lower case."""

    status: int
    content: bytes
    arrived_s: float
    head: bytes = b""


def is_idle(connection: socket) -> bool:
    """Whether a kept connection can be reused: it is open, and the site has sent nothing on it since.

    The library checks this with gevent's select, which yields to other greenlets and fails for descriptors above 1023.
    """
    if (descriptor := connection.fileno()) < 0:
        return False
    poll = unpatched_poll()
    poll.register(descriptor, select.POLLIN)
    return not poll.poll(0)


def cache_heads(build: Callable[..., str], heads: RequestHeads) -> Callable[..., str]:
    """Wrap `build`, which writes a request's head, with a cache for requests that have only method and path."""

    def built(method: str, path: str, body: object, headers: object, chunked: bool) -> str:
        if body or headers or chunked:
            return build(method, path, body, headers, chunked)
        if (method, path) not in heads:
            if len(heads) >= HEADS_MAX:
                heads.clear()
            heads[method, path] = build(method, path)
        return heads[method, path]

    return built


@lru_cache(maxsize=8)
def create_library_client(
    site: str, timeout_s: float, tls_context: ssl.SSLContext, user_agent: str, bypass_cache: bool = False
) -> HTTPClient:
    """The library's client, which opens the connections and writes the request heads for all visitors.

    It sends nothing: it would silently retry, and a lost request would look like a slow one.
    """
    parts = urlsplit(site)
    secured = parts.scheme == "https"
    assert parts.hostname is not None
    client = HTTPClient(
        parts.hostname,
        parts.port,
        headers={**ENCODINGS, "User-Agent": user_agent, **(BYPASS_HEADERS if bypass_cache else {})},
        connection_timeout=timeout_s,
        network_timeout=timeout_s,
        ssl=secured,
        ssl_context_factory=(lambda **_: tls_context) if secured else None,
    )
    client._connection_pool._create_tcp_socket = TimestampedSocket  # type: ignore[method-assign]
    return client


class Client:
    """Sends one request at a time to one site, keeps the connection if the site does, and follows no redirect."""

    def __init__(
        self,
        site: str,
        timeout_s: float,
        tls_context: ssl.SSLContext,
        heads: RequestHeads,
        user_agent: str,
        *,
        bypass_cache: bool = False,
        on_stored: Callable[[], object] | None = None,
    ) -> None:
        """`site` is a URL's scheme, host and port; `timeout_s` limits connecting and each wait for data.

        `heads` is a cache that all clients of the site share. With `bypass_cache`, requests without a header `Cookie`
        get the cookie that passes a page cache by. `on_stored` is called for each response that it had stored.
        """
        self._site = site
        library = create_library_client(site, timeout_s, tls_context, user_agent, bypass_cache)
        self._bypass_cache, self._on_stored = bypass_cache, on_stored
        self._connect = library._connection_pool._create_socket
        self._build_head = cache_heads(library._build_request, heads)
        self._open: tuple[socket, ResponseReader] | None = None
        self._jar: CookieJar | None = None  # most visitors get no cookie

    def _transfer(
        self, method: str, path: str, body: bytes, headers: Mapping[str, str]
    ) -> tuple[ResponseReader, float]:
        """Send a request and read its response; returns the reader that has it, and when it arrived."""
        sent_s = time.monotonic()
        request = self._build_head(method, quoted(path), body, headers, False).encode("latin-1") + body
        if self._open is None or not is_idle(self._open[0]):
            self.close()
            connection = self._connect()
            self._open = connection, ResponseReader(connection)
        connection, reader = self._open
        try:
            try:
                if (sent := connection.send(request)) < len(request):
                    connection.sendall(request[sent:])
            except (ConnectionResetError, BrokenPipeError):
                pass  # the site may have refused a large body early: its response says why
            reader.read(method)
        except BaseException:
            self.close()
            raise
        # If the system clock is set during the request, the kernel's timestamp can be earlier than the request.
        arrived_s = max(sent_s, getattr(connection, "arrived_s", 0.0) or time.monotonic())
        if self._on_stored and reader.is_stored:
            self._on_stored()
        if not reader.keeps_connection:
            self.close()
        return reader, arrived_s

    def exchange(self, method: str, path: str, body: bytes, headers: Mapping[str, str]) -> WholeResponse:
        """Like `request`, for a caller that handles cookies and compression itself."""
        reader, arrived_s = self._transfer(method, path, body, headers)
        return WholeResponse(reader.raw, method, arrived_s)

    def request(self, method: str, path: str, body: bytes | str, headers: Mapping[str, str]) -> HttpResponse:
        """Send a request once, and return the response of any status. Raises OSError, HTTPParseError or zlib.error.

        A connection that the site has closed is replaced first.
        """
        if self._jar is not None:
            headers = self._add_cookies(self._jar, method, path, headers)
        reader, arrived_s = self._transfer(method, path, body.encode() if isinstance(body, str) else body, headers)
        if reader.is_plain:
            return HttpResponse(reader.status, b"".join(reader.body), arrived_s, reader.head)
        response = CompatResponse(WholeResponse(reader.raw, method, arrived_s))
        if "set-cookie" in response.headers:
            self._jar = self._jar or CookieJar()
            self._jar.extract_cookies(response, self._describe(method, path, Headers(headers)))  # type: ignore[arg-type]
        return HttpResponse(reader.status, response.content, arrived_s, reader.head)

    def _add_cookies(self, jar: CookieJar, method: str, path: str, headers: Mapping[str, str]) -> Any:
        """The site's cookies replace the library's default header, which passes the cache by."""
        result = Headers(headers)
        if "Cookie" not in result:
            jar.add_cookie_header(self._describe(method, path, result))
            if self._bypass_cache and "Cookie" in result:
                result["Cookie"] = f"{result['Cookie']}; {BYPASS_HEADERS['Cookie']}"
        return result

    def _describe(self, method: str, path: str, headers: Any) -> CompatRequest:
        return CompatRequest(f"{self._site}{path}", method, headers=headers)

    def cookies(self) -> dict[str, str]:
        """The cookies that the site has set."""
        return {cookie.name: cookie.value or "" for cookie in self._jar or ()}

    def clear_cookies(self) -> None:
        """Drop all cookies, for the next visitor."""
        self._jar = None

    def close(self) -> None:
        """Close the connection."""
        if self._open is not None:
            self._open[0].close()
            self._open = None
