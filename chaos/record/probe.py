"""Probes the services of a target, each on a schedule, however slow the responses are (open model).

Runs as a process of its own, `python -m chaos.record.probe FILE`, so that the drill's work delays no probe. The plan
comes through standard input, as it contains passwords. The end of that input, or SIGTERM, stops it.
"""

import errno
import http.client
import math
import os
import secrets
import select
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time
from abc import abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from functools import cached_property, partial
from itertools import count, cycle, islice
from pathlib import Path
from typing import Annotated, ClassVar, Literal, NamedTuple

import pymysql
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr

from chaos.record.browser import FILE_WITHIN_S, Visit, find_version, plan_visit
from chaos.record.history import FROM_A_CDN, WITHHELD, Event, EventWriter, ProbeResult
from chaos.record.pace import Pace, PacePlan, Throttle
from chaos.record.recorder import run_recorder
from chaos.record.sql import SiteDatabase
from common.cdn import explain_stored
from common.cpu_priority import prioritize_thread
from common.ndb_status import StatusChannel
from common.page import Listing, explain_incomplete_page
from common.page_cache import BYPASS_HEADERS, REPLICA_HEADER, CacheResult, read_cache_label
from common.tls import create_tls_context

CHUNK = 65536  # bytes to read at once
IDLE_MAX_S = 1.0  # a server may close a connection that is idle for longer
SOURCE_PORTS = range(10_000, 32_768)  # below the range that the kernel uses
PORTS_TRIED = 100  # before a probe gives up
# Source ports that may be used per second; then the range lasts for seven minutes. A drill needs 21, for the small file
# and the front page; with a page cache 43.
PORTS_PER_S = 50
BYPASS_LINES = "".join(f"{name}: {value}\r\n" for name, value in BYPASS_HEADERS.items())
PROBE_HEADERS: Mapping[str, str] = {"User-Agent": "haproof"}


class Response(NamedTuple):
    """An HTTP response; the names of its headers are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @classmethod
    def of(cls, reply: http.client.HTTPResponse, body: bytes) -> "Response":
        """From a response of http.client."""
        return cls(reply.status, {name.lower(): value for name, value in reply.getheaders()}, body)


class Observation(NamedTuple):
    """What a probe saw in a response: why it is wrong, if it is, and the fields of ProbeResult."""

    problem: str = ""
    status: int = 0
    cache: str = ""
    replica: str = ""
    age_s: int = 0
    extra_wait_s: float = 0.0


class ServiceProbe(BaseModel):
    """A probe of one service, repeated every `interval_s`."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    service: str
    interval_s: Annotated[float, Field(gt=0)] = 0.05
    timeout_s: Annotated[float, Field(gt=0)] = 2.0

    @property
    def pending_max(self) -> int:
        """How many probes may wait for a response at the same time; twice as many as the timeout needs."""
        return int(2 * self.timeout_s / self.interval_s) + 2

    @abstractmethod
    def check(self) -> None:
        """Return when the service has responded correctly; raises OSError and others with the reason if not."""

    def observe(self) -> Observation:
        """Like `check`, but a probe that knows more about a wrong response returns that."""
        self.check()
        return Observation()

    def close(self) -> None:
        """Close what was kept open between probes."""


class NetworkProbe(ServiceProbe):
    """A probe of a TCP port."""

    host: str
    port: int


def source_ports(since_epoch_s: float, ports: range = SOURCE_PORTS, per_s: int = PORTS_PER_S) -> Iterator[int]:
    """All source ports in an endless cycle; the first depends on the time.

    For about two minutes, connection tracking remembers a connection to a machine that lost its power, and sends
    whatever comes from the same port there as well (nf_conntrack_tcp_timeout_syn_sent). The kernel reuses its own ports
    within a minute. Visitors have many addresses and do not notice this; all probes come from one. So no port is used
    twice in that time, not even by the next process, as long as at most `per_s` are needed.
    """
    first = int(since_epoch_s * per_s) % len(ports)
    return cycle([*ports[first:], *ports[:first]])


class VisitorProbe(NetworkProbe):
    """A request of a visitor. Any status but 200 and `other_status` is a failure.

    With `whole_page`, so is any response but a complete page with most of `passages` (`common.page`). `other_pages` has
    the passages of further paths, which take turns with `path`. `listings` has the posts on each of these pages.

    `past_cache`: the request asks a page cache for WordPress's own response, and a stored one is a failure.
    `only_stored`: any other response than a stored one is a failure.
    `as_browser`: requests are those of `chaos.record.browser`, and some load one of `files` after their page.
    """

    model_config = ConfigDict(ser_json_bytes="base64", val_json_bytes="base64")  # a page may have any encoding
    path: str = "/"
    other_status: int = http.client.OK
    whole_page: bool = False
    passages: tuple[bytes, ...] = ()
    other_pages: Mapping[str, tuple[bytes, ...]] = {}
    listings: Mapping[str, Listing] = {}
    past_cache: bool = False
    only_stored: bool = False
    as_browser: bool = False
    files: tuple[str, ...] = ()
    _turns: Iterator[int] = PrivateAttr(default_factory=count)  # its next() is atomic

    @abstractmethod
    def request(self, path: str, headers: Mapping[str, str] = PROBE_HEADERS) -> Response:
        """Raises OSError and others without a response."""

    def fetch(self, path: str = "") -> tuple[int, bytes]:
        """The status and the body of `path`, or of the probe's own; raises OSError, also for the wrong source."""
        response = self.request(path or self.path)
        if why := self._explain_wrong_source(response.headers):
            raise OSError(why)
        return response.status, response.body

    def check(self) -> None:
        """Reads the whole response."""
        if problem := self.observe().problem:
            raise OSError(problem)

    def observe(self) -> Observation:
        """Request the page whose turn it is."""
        pages = [(self.path, self.passages), *self.other_pages.items()]
        turn, began_s = next(self._turns), time.monotonic()
        path, passages = pages[turn % len(pages)]
        visit = plan_visit(turn, path, self.files) if self.as_browser else Visit(path, PROBE_HEADERS)
        status, headers, body = self.request(visit.path, visit.headers)
        is_expected = status in (http.client.OK, self.other_status)
        is_read = self.whole_page or not is_expected
        why = explain_incomplete_page(status, body, passages, self.listings.get(path)) if is_read else ""
        problem = self._explain_wrong_source(headers) or (f"{why} at {path}" if why and path != self.path else why)
        label = read_cache_label(headers)
        cache, age_s, extra_wait_s = (label.machine, label.age_s, label.extra_wait_s) if label else ("", 0, 0.0)
        if self.as_browser and label and label.result is CacheResult.BYPASS:
            cache = ""  # WordPress's own page does not show that the cache has a fresh one
        if visit.file and not problem and time.monotonic() - began_s < FILE_WITHIN_S:
            file = find_version(visit.file, body)
            status = self.request(file, {**visit.headers, "Accept": "*/*"}).status
            problem = "" if status == http.client.OK else f"HTTP {status} at {file}"
        return Observation(problem, status, cache, headers.get(REPLICA_HEADER.lower(), ""), age_s, extra_wait_s)

    def _explain_wrong_source(self, headers: Mapping[str, str]) -> str:
        if not (self.past_cache or self.only_stored):
            return ""
        label = read_cache_label(headers)
        if self.past_cache and label and label.is_stored:
            return f"a page from the cache on {label.machine}"
        if self.only_stored and not (label and label.is_stored):
            return f"a response that no cache has stored ({label.result if label else 'it has no label'})"
        return f"{FROM_A_CDN} ({header})" if self.past_cache and (header := explain_stored(headers)) else ""


class PageProbe(VisitorProbe):
    """Request a page over HTTP. Each probe opens a new connection, as a new visitor does.

    `authority` is the Host header, if that is not `host`.
    """

    kind: Literal["page"] = "page"
    authority: str = ""
    # One sequence for all probes of a process. A cycle's next() is atomic.
    _ports: ClassVar[Iterator[int]] = source_ports(time.time())

    def _connect(self) -> socket.socket:
        connection = socket.socket()
        try:
            # The kernel's timeouts: with Python's `settimeout`, each send and receive would also call poll(2).
            for option in (socket.SO_SNDTIMEO, socket.SO_RCVTIMEO):
                connection.setsockopt(socket.SOL_SOCKET, option, self._timeval)
            self._bind(connection)
            connection.connect((self.host, self.port))
        except BaseException:
            connection.close()
            raise
        return connection

    @cached_property
    def _timeval(self) -> bytes:
        """`timeout_s` as a timeval for setsockopt(2)."""
        return struct.pack("@ll", int(self.timeout_s), int(self.timeout_s % 1 * 1_000_000))

    def _bind(self, connection: socket.socket) -> None:
        for port in islice(self._ports, PORTS_TRIED):
            try:
                return connection.bind(("", port))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
        raise OSError(errno.EADDRINUSE, f"{PORTS_TRIED} ports in a row are in use on this machine")

    def request(self, path: str, headers: Mapping[str, str] = PROBE_HEADERS) -> Response:
        """With HTTP/1.0, the body comes as it is, and ends with the connection."""
        # http.client takes three times the processor time, which the target may need.
        fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items()) + BYPASS_LINES * self.past_cache
        request = f"GET {path} HTTP/1.0\r\nHost: {self.authority or self.host}\r\n{fields}\r\n"
        try:
            connection = self._connect()
        except (BlockingIOError, TimeoutError) as error:
            raise TimeoutError("no connection") from error
        with connection:
            try:
                connection.sendall(request.encode())
                response = connection.recv(CHUNK)
                while part := connection.recv(CHUNK):
                    response += part
            except (BlockingIOError, TimeoutError) as error:
                raise TimeoutError("connected, but no response") from error
        head, _, body = response.partition(b"\r\n\r\n")
        status = head.split(maxsplit=2)[1:2]
        if not status or not status[0].isdigit():
            raise OSError(f"HTTP {status[0].decode(errors='replace')}" if status else "closed without a response")
        lines = (line.partition(":") for line in head.decode("latin-1").split("\r\n")[1:])
        return Response(int(status[0]), {name.lower(): value.strip() for name, _, value in lines}, body)


class UrlProbe(PageProbe):
    """Request a page of any web server by its name, `authority`. Some proxies refuse HTTP/1.0."""

    kind: Literal["url"] = "url"  # type: ignore[assignment]
    authority: str
    is_encrypted: bool = False
    ca: str = ""  # a certificate's text

    @cached_property
    def _context(self) -> ssl.SSLContext:
        return create_tls_context(ca_text=self.ca)

    def request(self, path: str, headers: Mapping[str, str] = PROBE_HEADERS) -> Response:
        """Over a new connection. Some caches ignore cookies, and others queries, so `past_cache` sends both."""
        with closing(http.client.HTTPConnection(self.host, self.port)) as connection:
            try:
                connection.sock = self._connect()
            except BlockingIOError as error:
                raise TimeoutError("no connection") from error
            connection.sock.settimeout(self.timeout_s)
            if self.is_encrypted:
                connection.sock = self._context.wrap_socket(connection.sock, server_hostname=self.host)
            sent = {"Host": self.authority, **headers, "Connection": "close"}
            if self.past_cache:
                sent |= {**BYPASS_HEADERS, "Cache-Control": "no-cache"}
                path += f"{'&' if '?' in path else '?'}haproof={secrets.token_hex(6)}"
            connection.request("GET", path, headers=sent)
            reply = connection.getresponse()
            return Response.of(reply, reply.read())


class ClusterProbe(ServiceProbe):
    """Read an object with the owner's kubeconfig. Like a write, that needs a majority of etcd and its leader."""

    kind: Literal["cluster"] = "cluster"
    kubeconfig: Path
    context: str | None
    folder: Path

    @cached_property
    def _read(self) -> Callable[[], object]:
        # Not at the top: the import takes a second that other drills need not spend.
        from clients.kubeconfig import SYSTEM_NAMESPACE, ClusterReader  # noqa: PLC0415

        return partial(ClusterReader(self.kubeconfig, self.context, self.folder, self.timeout_s).read, SYSTEM_NAMESPACE)

    def check(self) -> None:
        """Any status but 200 is a failure."""
        self._read()


class KeepAliveProbe(NetworkProbe):
    """A probe over HTTPS that keeps its connections: a handshake costs more than the response.

    `ca` is a certificate's text; without it, the machine's own trust store is used.
    """

    path: str = "/"
    ca: str = ""
    _idle: list[tuple[float, http.client.HTTPSConnection]] = PrivateAttr(default_factory=list)
    _context: ssl.SSLContext | None = PrivateAttr(default=None)

    def send(self, method: str, body: str, headers: dict[str, str], name: str = "") -> int:
        """Send a request, and return the HTTP status. `name` is the host in the certificate, if that is not `host`."""
        return self._exchange(method, self.path, body, headers, name)[0].status

    def _exchange(
        self, method: str, path: str, body: str, headers: dict[str, str], name: str
    ) -> tuple[http.client.HTTPResponse, bytes]:
        connection = self._take_idle_connection() or self._connect(name)
        try:
            connection.request(method, path, body or None, headers)
            reply = connection.getresponse()
            content = reply.read()
        except BaseException:
            connection.close()
            self._idle.clear()  # the other idle connections have probably failed as well
            raise
        if connection.sock is not None:  # if closed, http.client would reconnect to `name`
            self._idle.append((time.monotonic(), connection))
        return reply, content

    def _take_idle_connection(self) -> http.client.HTTPSConnection | None:
        """The connection that was used last, unless the server may have closed it."""
        try:
            since_s, connection = self._idle.pop()
        except IndexError:
            return None
        if time.monotonic() - since_s < IDLE_MAX_S:
            return connection
        connection.close()
        return None

    def _connect(self, name: str) -> http.client.HTTPSConnection:
        if self._context is None:
            self._context = self._create_context()
        connection = http.client.HTTPSConnection(name or self.host, self.port, context=self._context)
        plain = socket.create_connection((self.host, self.port), self.timeout_s)
        connection.sock = self._context.wrap_socket(plain, server_hostname=name or self.host)
        return connection

    def _create_context(self) -> ssl.SSLContext:
        return create_tls_context(ca_text=self.ca)


class PublicPageProbe(VisitorProbe, KeepAliveProbe):
    """Request a page of the public host, which is reached at `host`."""

    kind: Literal["public-page"] = "public-page"
    name: str

    def request(self, path: str, headers: Mapping[str, str] = PROBE_HEADERS) -> Response:
        """Over a connection that is kept."""
        sent = {**headers, **(BYPASS_HEADERS if self.past_cache else {})}
        return Response.of(*self._exchange("GET", path, "", sent, self.name))


class SqlProbe(ServiceProbe):
    """Read a row by SQL. Unlike the site, it keeps its connections, so that it measures only the query."""

    kind: Literal["sql"] = "sql"
    database: SiteDatabase
    query: str
    # A list's own methods are atomic.
    _idle: list["pymysql.Connection[pymysql.cursors.Cursor]"] = PrivateAttr(default_factory=list)

    def check(self) -> None:
        """Opens a connection if none is idle, and closes one that failed."""
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self.database.connect(self.timeout_s)
        try:
            with connection.cursor() as cursor:
                cursor.execute(self.query)
                cursor.fetchall()
        except BaseException:
            connection.close()
            raise
        self._idle.append(connection)


class TcpProbe(NetworkProbe):
    """Open a TCP connection."""

    kind: Literal["tcp"] = "tcp"

    def check(self) -> None:
        """Connect and close."""
        socket.create_connection((self.host, self.port), self.timeout_s).close()


class ApiProbe(KeepAliveProbe):
    """A request to the Kubernetes API as its administrator; `certificate` and `key` are texts.

    A PUT writes `body`, with the time in place of `@`: the API server does not write an unchanged object. Both methods
    need etcd's quorum.

    Requests take turns with `names`, each in place of `*` in the path and the body. Writes to one object would compete:
    the API server repeats all but one of them, so that a slow etcd would look like one that is down.
    """

    kind: Literal["api"] = "api"
    method: Literal["GET", "PUT"] = "GET"
    body: str = ""
    certificate: str
    key: str
    names: tuple[str, ...] = ("*",)
    _turns: Iterator[int] = PrivateAttr(default_factory=count)
    _has_timed_out: bool = PrivateAttr(default=False)

    def check(self) -> None:
        """Any status from 400 on is a failure."""
        headers = {"Content-Type": "application/json"} if self.body else {}
        name = self.names[next(self._turns) % len(self.names)]
        body = self.body.replace("@", str(time.monotonic_ns())).replace("*", name)
        status = self._exchange(self.method, self.path.replace("*", name), body, headers, "")[0].status
        if status >= http.client.BAD_REQUEST:
            raise OSError(f"HTTP {status}")

    def _connect(self, name: str) -> http.client.HTTPSConnection:
        """After a timeout, no handshake starts until the server closes an empty connection.

        A frozen server would resume with hundreds of abandoned handshakes to sign, which would prolong its outage.
        """
        if self._has_timed_out:
            with socket.create_connection((self.host, self.port), self.timeout_s) as empty:
                empty.shutdown(socket.SHUT_WR)
                empty.recv(1)
            self._has_timed_out = False
        try:
            return super()._connect(name)
        except TimeoutError:
            self._has_timed_out = True
            raise

    def _create_context(self) -> ssl.SSLContext:
        context = super()._create_context()
        # ssl reads a client's certificate only from a file.
        with tempfile.NamedTemporaryFile("w") as pem:
            pem.write(self.certificate + self.key)
            pem.flush()
            context.load_cert_chain(pem.name)
        return context


class DataNodeProbe(ServiceProbe):
    """Ask a management server whether the data node `node_id` has started; `logins` has ssh's command for each.

    The other servers are asked if the first is down, or has just started and has no contact yet.
    """

    kind: Literal["data-node"] = "data-node"
    node_id: int
    logins: tuple[tuple[str, ...], ...]

    @cached_property
    def _channels(self) -> list[StatusChannel]:
        return [StatusChannel(login) for login in self.logins]

    def check(self) -> None:
        """Keeps a session with every server, so that no login delays the first probe after the loss of one."""
        state, errors = "", []
        for channel in self._channels:
            channel.open()
        for channel in self._channels:
            try:
                states = channel.read_node_states(self.timeout_s / len(self.logins), "NDB")
            except OSError as error:
                errors.append(error)
                continue
            if (state := states.get(self.node_id, "unknown to the management server")) == "STARTED":
                return
        raise OSError(state) if state else errors[0]

    def close(self) -> None:
        """End the sessions."""
        for channel in self._channels:
            channel.close()


class SshProbe(ServiceProbe):
    """A script on a machine, over SSH, that prints `ok` or an error for each line that it reads.

    One probe at a time: while a response is pending, the next ones wait for it. After `restart_s` the script is started
    again: it may be connecting to an address that is gone, for which Linux takes two minutes.
    """

    kind: Literal["ssh"] = "ssh"
    command: tuple[str, ...]
    restart_s: float | None = None
    _process: "subprocess.Popen[bytes] | None" = PrivateAttr(default=None)
    _response_pending: bool = PrivateAttr(default=False)
    _requested_s: float = PrivateAttr(default=0.0)

    @property
    def pending_max(self) -> int:
        """Always one."""
        return 1

    def check(self) -> None:
        """Request one line from the script. First starts it if it does not run, and again if a response is overdue."""
        process = self._process
        overdue = self._response_pending and self.restart_s and time.monotonic() - self._requested_s > self.restart_s
        if process is None or process.poll() is not None or overdue:
            self.close()
            process = subprocess.Popen(
                self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0
            )
            self._process, self._response_pending = process, False
        assert process.stdin is not None
        assert process.stdout is not None
        if not self._response_pending:
            process.stdin.write(b"?\n")
            self._response_pending, self._requested_s = True, time.monotonic()
        if not select.select([process.stdout], [], [], self.timeout_s)[0]:
            raise TimeoutError("no response yet")
        reply = os.read(process.stdout.fileno(), 4096).decode(errors="replace")
        if not reply:
            process.wait(self.timeout_s)
            raise OSError("the SSH connection was closed")
        self._response_pending = False
        if reply.strip() != "ok":
            raise OSError(reply.strip())

    def close(self) -> None:
        """Close the connection; the script exits when its input ends."""
        if self._process is not None:
            self._process.kill()
            self._process.communicate()


AnyProbe = Annotated[
    PageProbe | PublicPageProbe | SqlProbe | TcpProbe | ApiProbe | DataNodeProbe | SshProbe | UrlProbe | ClusterProbe,
    Field(discriminator="kind"),
]


class ProbePlan(BaseModel):
    """All probes of a drill."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    probes: Annotated[tuple[AnyProbe, ...], Field(min_length=1)]
    pace: PacePlan | None = None

    @property
    def intervals_s(self) -> dict[str, float]:
        """At the start, by service."""
        pace = self.pace
        return {
            one.service: pace.stretch_s(one.interval_s, pace.start) if pace else one.interval_s for one in self.probes
        }


def run_probe(probe: ServiceProbe, intended_s: float) -> ProbeResult:
    """Run a probe once, and return its result."""
    started_s = time.monotonic()
    try:
        seen = probe.observe()
        error = seen.problem and f"OSError: {seen.problem}"
    except Exception as failure:  # noqa: BLE001 - any error is a failed probe, and is recorded
        seen, error = Observation(), f"{type(failure).__name__}: {failure}"
    return ProbeResult(
        service=probe.service,
        intended_s=intended_s,
        started_s=started_s,
        ended_s=time.monotonic(),
        error=error,
        status=seen.status,
        cache=seen.cache,
        replica=seen.replica,
        age_s=seen.age_s,
        extra_wait_s=seen.extra_wait_s,
    )


def run_paced_probe(probe: ServiceProbe, due_s: float, pace: Pace, throttle: Throttle) -> ProbeResult:
    """Run a probe, or withhold it; the result has the interval of this time."""
    if throttle.admit(due_s, is_full=pace.is_full):
        throttle.note(result := run_probe(probe, due_s))
    else:
        result = ProbeResult(service=probe.service, intended_s=due_s, started_s=due_s, ended_s=due_s, error=WITHHELD)
    return result.model_copy(update={"interval_s": pace.get_spacing_s(probe.interval_s, due_s)})


def run_probes(plan: ProbePlan, record: Callable[[Event], None], stop: threading.Event) -> None:
    """Run all probes on time until `stop`; returns when the last one has finished.

    Probes start evenly spread over their intervals. Raises what `record` raises, and stops: without a record, probes
    are useless.

    Each probe has `pending_max` threads of its own, which take turns: a service that does not respond delays no other.
    A shared pool of threads would take one and a half times the processor time.
    """
    errors: list[Exception] = []
    pace = Pace(plan.pace) if plan.pace else None
    throttles = {probe.service: Throttle(probe.timeout_s) for probe in plan.probes}

    def record_or_stop(event: Event) -> None:
        try:
            record(event)
        except Exception as error:  # noqa: BLE001 - raised below, in the main thread
            errors.append(error)
            stop.set()

    def run_on_time(probe: ServiceProbe, number: int, due_s: float, stopped: threading.Lock) -> None:
        prioritize_thread()
        # The main thread holds the lock `stopped` until the end: the cheapest way to wait with a timeout.
        while not stopped.acquire(timeout=max(0.0, due_s - time.monotonic())):
            if pace is None:
                record_or_stop(run_probe(probe, due_s))
            elif pace.is_due(number, probe.interval_s, due_s):
                record_or_stop(run_paced_probe(probe, due_s, pace, throttles[probe.service]))
            step = probe.pending_max
            if step == 1:  # skip what was due while the last one was pending
                step = max(1, math.ceil((time.monotonic() - due_s) / probe.interval_s))
            number, due_s = number + step, due_s + step * probe.interval_s

    if pace:
        threading.Thread(target=pace.follow_load, args=(record_or_stop, stop), daemon=True).start()
    begin_s = time.monotonic() + 0.05
    starts = [
        (begin_s + (number + at / len(plan.probes)) * probe.interval_s, at, number)
        for at, probe in enumerate(plan.probes)
        for number in range(probe.pending_max)
    ]
    threads: list[tuple[threading.Thread, threading.Lock]] = []
    try:
        for due_s, at, number in sorted(starts):
            if stop.wait(max(0.0, due_s - time.monotonic())):
                break
            stopped = threading.Lock()
            stopped.acquire()
            thread = threading.Thread(target=run_on_time, args=(plan.probes[at], number, due_s, stopped))
            thread.start()
            threads.append((thread, stopped))
        stop.wait()
    finally:  # also if no more threads can be started
        for _, stopped in threads:
            stopped.release()
        for thread, _ in threads:
            thread.join()
    for probe in plan.probes:
        probe.close()
    if errors:
        raise errors[0]


def main() -> int:
    """Read the plan, run the probes until the drill stops this process, and write the results."""

    def work(plan: ProbePlan, event_writer: EventWriter, stop: threading.Event) -> None:
        run_probes(plan, event_writer.record, stop)

    return run_recorder("chaos.record.probe", __doc__, ProbePlan, work)


if __name__ == "__main__":
    sys.exit(main())
