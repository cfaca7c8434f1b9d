"""The lab as a cluster of `pve`, `pve2` and `pve3` in the test's process, with a fake driver and a manual clock.

    lab = LabCluster(tmp_path)               # release="8.4"; hosts=1 to grow it later by `lab.cluster.resize(3)`
    with lab.served_hosts() as ca:           # not needed for `lab.call`, `lab.task` and the rest of `LabClient`
        lab.api_url("pve2")                  # https://127.0.9.12:PORT; a single host: `lab.api_url(None)`
        lab.bmc_url("pve2")                  # https://127.0.9.22:PORT, user haproof, password BMC_PASSWORD
        lab.cluster.power_off("pve2")        # its address refuses connections; `power_on` needs 30 s of the clock
        lab.cluster.switch_nas(on=False)     # its guests hang, and none starts
        lab.advance(130)                     # lets 130 s pass for HA, boots and `cluster/resources`
        with lab.running_clock():            # about 200 s pass in a second, for code that polls by real time
            ...
    lab.find_host(101), lab.is_running(101)

Without `advance` or `running_clock`, HA does nothing. Migrations, and the 595 for a lost host, take no time.
"""

import socket
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from ipaddress import IPv4Network
from pathlib import Path

from lab.api import redfish
from lab.api.endpoints import Endpoints
from lab.daemon import certificates
from lab.pve.cluster import RELEASE, Wiring
from lab.pve.hosts import Clock, Hosts, create_hosts
from tests.support.fake_driver import FakeDriver
from tests.support.lab_client import LabClient

NETWORK = IPv4Network("127.0.9.0/24")
SINGLE_ADDRESS = "127.0.9.1"
BMC_PASSWORD = "the password of the BMCs"


class ManualClock(Clock):
    def __init__(self) -> None:
        self.elapsed_s = 0.0

    def now_s(self) -> float:
        return self.elapsed_s

    def wait(self, duration_s: float) -> None:
        """Return at once."""


class LabCluster(LabClient):
    def __init__(
        self, folder: Path, driver: FakeDriver | None = None, *, release: str = RELEASE, hosts: int = 3
    ) -> None:
        self.clock = ManualClock()
        self.port = 0
        super().__init__(folder, driver, hosts=Hosts(folder / "state", self.clock, NETWORK), release=release)
        self.cluster.resize(hosts)

    @contextmanager
    def served_hosts(self, *, with_quirks: bool = False) -> Iterator[Path]:
        """Serve each host and each BMC over TLS at a loopback address of its own; yields the CA certificate."""
        addresses = [address for host in create_hosts(NETWORK) for address in (host.address, host.bmc_address)]
        certificate, key, ca = certificates.ensure_certificate(self.paths.state, [SINGLE_ADDRESS, *addresses])
        # This socket keeps the port from other tests, which ask for theirs at the same address.
        with socket.create_server((str(NETWORK[2]), 0)) as reservation:
            self.port = reservation.getsockname()[1]
            endpoints = Endpoints(
                self.cluster.hosts,
                self.app,
                redfish.create_app(self.cluster, BMC_PASSWORD, with_quirks=with_quirks),
                (certificate, key),
                single_address=SINGLE_ADDRESS,
                api_port=self.port,
                bmc_port=self.port,
                with_quirks=with_quirks,
            )
            with closing(endpoints):
                endpoints.rewire(lambda: None)
                self.cluster.wiring = endpoints
                try:
                    yield ca
                finally:
                    self.cluster.wiring = Wiring()

    def api_url(self, name: str | None) -> str:
        """The URL of a host of the cluster, also before the lab has grown; None: of the single host."""
        addresses = {None: SINGLE_ADDRESS, **{host.name: host.address for host in create_hosts(NETWORK)}}
        return f"https://{addresses[name]}:{self.port}"

    def bmc_url(self, name: str) -> str:
        return next(f"https://{host.bmc_address}:{self.port}" for host in create_hosts(NETWORK) if host.name == name)

    def advance(self, seconds: int) -> None:
        """Let time pass; what HA and booting hosts begin is finished within its second."""
        for _ in range(seconds):
            self.clock.elapsed_s += 1
            self.cluster.tick()
            for upid in self.cluster.ha.list_jobs():
                self.hypervisor.tasks.wait(upid, 30)
            for thread in self.cluster.autostarts.values():
                thread.join(30)

    @contextmanager
    def running_clock(self) -> Iterator[None]:
        """Let time pass fast while the block runs."""
        stop = threading.Event()

        def run() -> None:
            while not stop.wait(0.005):
                self.advance(1)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join(60)

    def find_host(self, vmid: int) -> str:
        return self.hypervisor.inventory.get(vmid).node

    def is_running(self, vmid: int) -> bool:
        return self.driver.status(vmid).state == "running"
