"""Serves the API at the address of each host that is up, and Redfish at those of the BMCs."""

import socket
import threading
from collections.abc import Callable
from pathlib import Path

import uvicorn
from fastapi import FastAPI

from common.poll import poll
from lab.api import quirks
from lab.api.server import create_server
from lab.daemon import certificates
from lab.pve.cluster import Wiring
from lab.pve.hosts import Host, Hosts

API_STOP_TIMEOUT_S = 10.0


class Endpoints(Wiring):
    """The servers, each in a thread. A single host has `single_address`; `tls` is the certificate and its key."""

    def __init__(
        self,
        hosts: Hosts,
        api: FastAPI,
        bmc: FastAPI,
        tls: tuple[Path, Path],
        *,
        single_address: str,
        api_port: int,
        bmc_port: int,
        with_quirks: bool = False,
    ) -> None:
        self._with_quirks = with_quirks
        self._hosts = hosts
        self._api, self._bmc, self._tls = api, bmc, tls
        self._single_address, self._api_port, self._bmc_port = single_address, api_port, bmc_port
        self._servers: dict[str, tuple[uvicorn.Server, threading.Thread]] = {}

    def plug(self, host: Host) -> None:
        """Start a host's API; raises OSError."""
        self._start(self._api, host.address, self._api_port)

    def unplug(self, host: Host) -> None:
        """Stop a host's API, and close its connections."""
        self._stop(host.address)

    def rewire(self, move_guests: Callable[[], None]) -> None:
        """Start the servers that the hosts need now, and stop all others; raises OSError."""
        wanted = {self._single_address: (self._api, self._api_port)}
        if self._hosts.is_cluster:
            wanted = {host.address: (self._api, self._api_port) for host in self._hosts if host.is_up}
            wanted |= {host.bmc_address: (self._bmc, self._bmc_port) for host in self._hosts}
        for address in wanted.keys() - self._servers.keys():
            self._start(wanted[address][0], address, wanted[address][1])
        move_guests()
        self._stop(*self._servers.keys() - wanted.keys())

    def is_alive(self) -> bool:
        """Whether no server has stopped by itself."""
        return all(thread.is_alive() or server.should_exit for server, thread in tuple(self._servers.values()))

    def close(self, timeout_s: float = API_STOP_TIMEOUT_S) -> None:
        """Stop all servers, and wait up to `timeout_s` for each."""
        self._stop(*self._servers, timeout_s=timeout_s)

    def _start(self, app: FastAPI, address: str, port: int) -> None:
        tls = self._tls
        if self._with_quirks and any((host.name, host.bmc_address) == (quirks.HOST, address) for host in self._hosts):
            tls = certificates.ensure_factory_certificate(tls[0].parent)
        listening = socket.create_server((address, port))
        server = create_server(app, listening, *tls)  # it closes the socket when it stops
        thread = threading.Thread(target=server.run, kwargs={"sockets": [listening]}, name=address, daemon=True)
        thread.start()
        self._servers[address] = server, thread
        poll(f"the server at {address}", lambda: server.started, timeout_s=30, interval_s=0.01)

    def _stop(self, *addresses: str, timeout_s: float = API_STOP_TIMEOUT_S) -> None:
        stopping = [self._servers.pop(address) for address in addresses if address in self._servers]
        for server, _ in stopping:
            server.should_exit = True
        for _, thread in stopping:
            thread.join(timeout_s)
