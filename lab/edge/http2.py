"""An HTTP/2 client on a connection that its server has opened: cloudflared dials the edge, and then serves it."""

import asyncio
from collections.abc import AsyncIterator

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.events import ConnectionTerminated, DataReceived, ResponseReceived, StreamEnded, StreamReset
from h2.settings import SettingCodes

Headers = list[tuple[str, str]]
StreamEvent = ResponseReceived | DataReceived | StreamEnded | StreamReset
CHUNK = 65536
STREAM_WINDOW, CONNECTION_WINDOW = 1 << 20, 1 << 24
PING_S, UNANSWERED_PINGS_MAX = 3.0, 2


class ConnectionLost(Exception):
    """The connection, or a response on it, broke off."""


class ResponseAborted(ConnectionLost):
    """The server aborted one response; the connection is still open."""


class Client:
    """The client's end of one connection. Requests make progress while `run` runs."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        # uvicorn checks the headers of visitors' requests and of responses; h2's own checks are slow.
        config = H2Configuration(
            header_encoding="latin-1",
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
            validate_inbound_headers=False,
            normalize_inbound_headers=False,
        )
        self.http = H2Connection(config)
        self.streams: dict[int, Stream] = {}
        self.changed = asyncio.Event()  # something was received, or a request has ended
        self.http.initiate_connection()
        self.http.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW})
        self.http.increment_flow_control_window(CONNECTION_WINDOW)
        self.flush()

    async def run(self) -> None:
        """Receive until the server closes the connection.

        Raises ConnectionLost when the server stops answering pings, OSError, and h2's ProtocolError for invalid HTTP/2.
        """
        unanswered = 0
        try:
            while True:
                try:
                    async with asyncio.timeout(PING_S):
                        data = await self._reader.read(CHUNK)
                except TimeoutError:
                    if unanswered == UNANSWERED_PINGS_MAX:
                        raise ConnectionLost(f"{unanswered} pings were not answered") from None
                    unanswered += 1
                    self.http.ping(bytes(8))
                    self.flush()
                    continue
                if not data:
                    return
                unanswered = 0
                for event in self.http.receive_data(data):
                    if isinstance(event, ConnectionTerminated):
                        return
                    if isinstance(event, StreamEvent) and event.stream_id in self.streams:
                        self.streams[event.stream_id].events.put_nowait(event)
                self.flush()
                self.changed.set()
        finally:
            self._writer.transport.abort()
            for stream in self.streams.values():
                stream.events.put_nowait(None)
            self.changed.set()

    def flush(self) -> None:
        """Write what h2 has ready."""
        data = self.http.data_to_send()
        if data and not self._writer.is_closing():
            self._writer.write(data)

    async def drain(self) -> None:
        """Wait until the server has taken most of what was written; raises OSError."""
        await self._writer.drain()

    def is_open(self, number: int) -> bool:
        """Whether the server still reads or writes a stream."""
        stream = self.http.streams.get(number)
        return stream is not None and not stream.closed and not self._writer.is_closing()

    def request(self, headers: Headers, *, has_body: bool) -> "Stream":
        """Send a request's headers. The caller closes the stream. Raises ConnectionLost."""
        if self._writer.is_closing():
            raise ConnectionLost("the connection is closed")
        number = self.http.get_next_available_stream_id()
        self.http.send_headers(number, headers, end_stream=not has_body)
        self.flush()
        stream = self.streams[number] = Stream(self, number)
        return stream


class Stream:
    """One request and its response."""

    def __init__(self, client: Client, number: int) -> None:
        self._client, self._number = client, number
        # None: the connection is closed.
        self.events: asyncio.Queue[StreamEvent | None] = asyncio.Queue()

    async def send(self, data: bytes) -> None:
        """Send a part of the request's body, as fast as the server reads it; nothing once the server has closed it.

        Raises ConnectionLost.
        """
        http, view = self._client.http, memoryview(data)
        while view and self._client.is_open(self._number):
            size = min(http.local_flow_control_window(self._number), http.max_outbound_frame_size, len(view))
            if size:
                http.send_data(self._number, bytes(view[:size]))
                self._client.flush()
                view = view[size:]
            else:
                self._client.changed.clear()
                await self._client.changed.wait()
        try:
            await self._client.drain()
        except OSError as error:
            raise ConnectionLost(str(error)) from error

    def finish(self) -> None:
        """End the request's body."""
        if self._client.is_open(self._number):
            self._client.http.end_stream(self._number)
            self._client.flush()

    async def headers(self) -> dict[str, str]:
        """Wait for the response's headers; raises ConnectionLost."""
        while not isinstance(event := await self._next(), ResponseReceived):
            pass
        return {str(name): str(value) for name, value in event.headers}

    async def body(self) -> AsyncIterator[bytes]:
        """The response's body, as it comes; raises ConnectionLost."""
        while not isinstance(event := await self._next(), StreamEnded):
            if isinstance(event, DataReceived):
                self._acknowledge(event)
                yield event.data

    @property
    def has_ended(self) -> bool:
        """Whether nothing more will arrive, so that `body` does not wait for the server."""
        return not self._client.is_open(self._number)

    async def _next(self) -> StreamEvent:
        event = await self.events.get()
        if event is None:
            raise ConnectionLost("the connection was closed")
        if isinstance(event, StreamReset):
            raise ResponseAborted("the response broke off")
        return event

    def _acknowledge(self, event: DataReceived) -> None:
        """Let the server send as much again."""
        if event.flow_controlled_length:
            self._client.http.acknowledge_received_data(event.flow_controlled_length, self._number)
            self._client.flush()

    def close(self) -> None:
        """Forget the request, and cancel it if it is still in progress."""
        del self._client.streams[self._number]
        self._client.changed.set()
        while not self.events.empty():
            if isinstance(event := self.events.get_nowait(), DataReceived):
                self._acknowledge(event)
        if self._client.is_open(self._number):
            self._client.http.reset_stream(self._number, ErrorCodes.CANCEL)
            self._client.flush()
