"""Encrypted routes to a site that speaks plain HTTP, for requests that contain a password."""

import os
import select
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from http.client import HTTPException
from tempfile import TemporaryFile
from typing import Any, Protocol
from urllib.parse import urlsplit

import requests
from pydantic import BaseModel
from requests.adapters import HTTPAdapter
from urllib3.connection import HTTPConnection
from urllib3.exceptions import HTTPError

CONNECT_TIMEOUT_S = 15


class NoRoute(requests.ConnectionError):
    """No encrypted connection to the site could be opened; the message says why."""


def explain_failure(error: requests.RequestException) -> str:
    """A short cause: the messages of requests describe its own objects."""
    return str(error) if isinstance(error, NoRoute) else type(error).__name__


class Route(Protocol):
    """A route to the site's web server that crosses no network in clear text."""

    def connect(self) -> AbstractContextManager[socket.socket]:
        """A connection for one request; raises NoRoute."""


class SshRoute(BaseModel, frozen=True, extra="forbid"):
    """A route through SSH to a replica on the SSH host. `commands` maps machine names to commands that run a relay.

    All commands start, and the first connection is used: a drill may have cut off any worker, and the Kubernetes API.
    """

    commands: Mapping[str, tuple[str, ...]]

    @contextmanager
    def connect(self) -> Iterator[socket.socket]:
        """A connection for one request; raises NoRoute."""
        with ExitStack() as stack:
            waiting, errors = [], {}
            for name, command in self.commands.items():
                ours, theirs = map(stack.enter_context, socket.socketpair())
                errors[name] = stack.enter_context(TemporaryFile("w+", errors="replace"))
                with theirs:
                    os.set_blocking(end := theirs.fileno(), True)  # gevent's sockets do not block
                    process = stack.enter_context(subprocess.Popen(command, stdin=end, stdout=end, stderr=errors[name]))
                stack.callback(process.kill)
                waiting.append(ours)
            deadline_s = time.monotonic() + CONNECT_TIMEOUT_S
            while waiting and (ready := select.select(waiting, [], [], max(0, deadline_s - time.monotonic()))[0]):
                if ready[0].recv(1) == b"\n":
                    yield ready[0]
                    return
                waiting.remove(ready[0])
            causes = []
            for name, file in errors.items():
                file.seek(0)
                causes.append(f"{name}: {' '.join(file.read().split())[-200:] or 'no response'}")
        raise NoRoute(f"no replica can be reached through SSH ({'; '.join(causes)})")


class RouteAdapter(HTTPAdapter):
    """Sends each request of a session over a new connection of a route, whatever the address in the URL."""

    def __init__(self, route: Route) -> None:
        super().__init__()
        self._route = route

    def send(self, request: requests.PreparedRequest, *_: Any, **options: Any) -> requests.Response:
        """As in requests; the response is not streamed. Raises Timeout and ConnectionError."""
        url = urlsplit(str(request.url))
        connection = HTTPConnection(str(url.hostname), url.port, timeout=options["timeout"])
        connection.auto_open = False
        try:
            with self._route.connect() as connection.sock:
                headers = dict(request.headers)
                connection.request(str(request.method), request.path_url, request.body, headers, preload_content=False)
                response = self.build_response(request, connection.getresponse())
                _content = response.content
        except requests.RequestException:
            raise
        except TimeoutError as error:
            raise requests.Timeout(error, request=request) from error
        except (OSError, HTTPException, HTTPError) as error:
            raise requests.ConnectionError(error, request=request) from error
        return response
