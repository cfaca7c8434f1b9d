"""uvicorn for servers that run beside the guests all the time."""

import asyncio
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import uvicorn
from starlette.applications import Starlette

TICK_S = 1.0  # renews the header Date
# Every client of TLS 1.3 has it. Some computers prefer P-384, which takes OpenSSL 3.0 four times as long, and in an
# outage each probe makes a handshake.
TLS_GROUP = "prime256v1"


class WebServer(uvicorn.Server):
    """Is woken up when any thread sets `should_exit`; uvicorn's own server checks that ten times a second."""

    _should_exit = False
    _wake_up: Callable[[], object] | None = None

    @property
    def should_exit(self) -> bool:
        """Whether the server was told to stop."""
        return self._should_exit

    @should_exit.setter
    def should_exit(self, value: bool) -> None:
        """Also ends the wait of the main loop."""
        self._should_exit = value
        if value and self._wake_up:
            with suppress(RuntimeError):  # it has stopped, and its event loop is closed
                self._wake_up()

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start to accept connections."""
        if self.config.ssl:
            self.config.ssl.set_ecdh_curve(TLS_GROUP)
        await super().startup(sockets)

    async def main_loop(self) -> None:
        """Wait until the server must stop."""
        loop = asyncio.get_running_loop()
        woken = loop.create_future()
        self._wake_up = lambda: loop.call_soon_threadsafe(woken.cancel)
        while not await self.on_tick(0):
            await asyncio.wait([woken], timeout=TICK_S)


def serve_folder(create_app: Callable[[Path], Starlette]) -> None:
    """Run `python -m MODULE FOLDER FD`: serve the folder's application on the inherited socket until a signal."""
    _, folder, descriptor = sys.argv
    config = uvicorn.Config(create_app(Path(folder)), log_level="warning", access_log=False)
    with socket.socket(fileno=int(descriptor)) as listening:
        WebServer(config).run(sockets=[listening])
