"""Remote procedure calls over TCP (RFC 5531): one connection per concurrent call, reconnected when it breaks."""

import itertools
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import BinaryIO

from .xdr import Reader, Writer

CALL, REPLY, VERSION = 0, 1, 2
AUTH_NONE, AUTH_SYS = 0, 1
GROUPS_MAX = 16  # of AUTH_SYS
LAST_FRAGMENT = 0x80000000
RECORD_MAX = 8 << 20
CALL_HEADER = struct.Struct(">7I")  # the record's length; the call's number, type, versions, program and procedure
NO_AUTH = struct.pack(">2I", AUTH_NONE, 0)
EXECUTED = struct.pack(">5I", REPLY, 0, AUTH_NONE, 0, 0)  # what follows the call's number in nearly every reply
ACCEPT_STATUS = {1: "no such program", 2: "no such version", 3: "no such procedure", 4: "bad arguments", 5: "its error"}
CONNECT_TIMEOUT_S = 3.0
RETRY_S = 0.5
# A peer without power does not close connections: give one up after this long without an acknowledgement.
SILENCE_MS = 10_000


class ServerUnreachable(OSError):
    """The server did not respond within the timeout of a soft mount."""


class RpcRejected(OSError):
    """The server does not know the program, or rejects the caller."""


@dataclass(frozen=True)
class Caller:
    """The user and groups that a call is made for."""

    uid: int
    gid: int
    groups: tuple[int, ...] = ()

    @cached_property
    def credential(self) -> bytes:
        """The encoded AUTH_SYS credential."""
        body = Writer().uint(0).opaque(os.uname().nodename.encode()).uint(self.uid, self.gid)
        groups = self.groups[:GROUPS_MAX]
        body.uint(len(groups), *groups)
        return Writer().uint(AUTH_SYS).opaque(body.bytes()).bytes()


@dataclass(frozen=True)
class Connection:
    """A connection to the server, and a stream that reads from it."""

    socket: socket.socket
    stream: BinaryIO

    def exchange(self, record: bytes) -> bytes:
        """Send a record and return the reply; after an OSError or ValueError the connection is unusable."""
        self.socket.sendall(record)
        return read_record(self.stream.read)

    def close(self) -> None:
        """Close the connection."""
        self.stream.close()
        self.socket.close()


class Client:
    """Calls to one port of one server.

    The calling thread waits for its reply on a connection of its own: a shared reader thread would cost each call two
    context switches. A call keeps its number when it is retried.
    """

    def __init__(self, host: str, port: int, patience_s: float | None = None) -> None:
        """`patience_s`: timeout after which a call raises ServerUnreachable; None retries forever."""
        self._address = (host, port)
        self._patience_s = patience_s
        self._numbers = itertools.count(int.from_bytes(os.urandom(4), "big"))
        self._idle: list[Connection] = []
        self._lock = threading.Lock()

    def call(
        self, program: int, version: int, procedure: int, arguments: bytes = b"", caller: Caller | None = None
    ) -> Reader:
        """Call a procedure and return its results; raises ServerUnreachable, RpcRejected, and ValueError."""
        number = next(self._numbers) & 0xFFFFFFFF
        body = (caller.credential if caller else NO_AUTH) + NO_AUTH + arguments
        length = LAST_FRAGMENT | (CALL_HEADER.size - 4 + len(body))
        header = CALL_HEADER.pack(length, number, CALL, VERSION, program, version, procedure)
        return parse_results(self._answer(header + body))

    def close(self) -> None:
        """Close the idle connections."""
        with self._lock:
            while self._idle:
                self._idle.pop().close()

    def _answer(self, record: bytes) -> bytes:
        """Send a record and return the reply; retries over new connections. Raises ServerUnreachable."""
        until_s = None if self._patience_s is None else time.monotonic() + self._patience_s
        while True:
            began_s = time.monotonic()
            try:
                connection, fresh = self._connection(until_s)
            except OSError:
                fresh = True
            else:
                try:
                    reply = connection.exchange(record)
                except (OSError, ValueError):
                    connection.close()
                else:
                    with self._lock:
                        self._idle.append(connection)
                    return reply
            if until_s is not None and time.monotonic() >= until_s:
                raise ServerUnreachable(f"{self._address[0]} does not respond")
            if fresh:
                # The connection may be refused at once or time out: either way, retry about twice a second.
                threading.Event().wait(max(0.0, RETRY_S - (time.monotonic() - began_s)))

    def _connection(self, until_s: float | None) -> tuple[Connection, bool]:
        """A connection that times out at `until_s` (monotonic clock), and whether it is new."""
        with self._lock:
            kept = self._idle.pop() if self._idle else None
        connection = kept or self._connect()
        if until_s is not None:
            connection.socket.settimeout(max(0.01, until_s - time.monotonic()))
        return connection, kept is None

    def _connect(self) -> Connection:
        """A new connection; raises OSError."""
        made = socket.create_connection(self._address, min(CONNECT_TIMEOUT_S, self._patience_s or CONNECT_TIMEOUT_S))
        made.settimeout(None)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        made.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, SILENCE_MS)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in ((socket.TCP_KEEPIDLE, 3), (socket.TCP_KEEPINTVL, 2), (socket.TCP_KEEPCNT, 3)):
            made.setsockopt(socket.IPPROTO_TCP, option, value)
        if self._patience_s is None:
            # Reads without code in Python, unlike `makefile`, but knows no timeout.
            return Connection(made, open(made.fileno(), "rb", closefd=False))
        return Connection(made, made.makefile("rb"))


def read_record(read: Callable[[int], bytes]) -> bytes:
    """Read a record and join its fragments (RFC 5531, section 11); raises ValueError at the end of the stream."""
    record = b""
    while True:
        head = read(4)
        if len(head) < 4:
            raise ValueError("the stream has ended")
        length = int.from_bytes(head, "big")
        size = length & ~LAST_FRAGMENT
        if len(record) + size > RECORD_MAX:
            raise ValueError(f"the record is larger than {RECORD_MAX} bytes")
        fragment = read(size)
        if len(fragment) < size:
            raise ValueError("the stream has ended")
        record += fragment
        if length & LAST_FRAGMENT:
            return record


def parse_results(record: bytes) -> Reader:
    """The results in a reply; raises RpcRejected when the server did not execute the call."""
    if record.startswith(EXECUTED, 4):
        return Reader(record[4 + len(EXECUTED) :])
    reply = Reader(record)
    _, kind, denied = reply.uint(), reply.uint(), reply.uint()
    if kind != REPLY:
        raise ValueError("expected a reply, got a call")
    if denied:
        raise RpcRejected("the server rejects the caller")
    reply.uint()
    reply.opaque()  # the server's verifier
    if status := reply.uint():
        raise RpcRejected(f"the server did not execute the call: {ACCEPT_STATUS.get(status, status)}")
    return reply


def ports(host: str, wanted: Sequence[tuple[int, int]], patience_s: float) -> list[int]:
    """The TCP ports of (program, version) pairs, from the host's rpcbind (RFC 1833); 0 for an unknown one.

    Raises ServerUnreachable and RpcRejected.
    """
    client = Client(host, 111, patience_s)
    try:
        return [
            client.call(100000, 2, 3, Writer().uint(program, version, socket.IPPROTO_TCP, 0).bytes()).uint()
            for program, version in wanted
        ]
    finally:
        client.close()
