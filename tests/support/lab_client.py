"""The lab's API in the test's process, with a fake driver, and a client of it."""

import asyncio
import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
from fastapi import FastAPI

from common.poll import poll
from lab.api.app import create_app
from lab.api.auth import Auth
from lab.api.server import create_server
from lab.daemon import certificates
from lab.paths import Paths
from lab.pve import role
from lab.pve.cluster import RELEASE, Cluster
from lab.pve.driver import Driver
from lab.pve.hosts import Hosts
from lab.pve.hypervisor import EmulatedHypervisor
from tests.support.fake_driver import FakeDriver

TOKEN = "root@pam!haproof"
SECRET = "0d6f7b3c-1111-4222-8333-944444444444"
IMAGE = b"a root file system\n" * 1000
TEMPLATE = {
    "vmid": 9000,
    "name": "debian-12",
    "scsi0": "local-lvm:0,import-from=local:import/debian-12.raw",
    "scsi1": "local-lvm:cloudinit",
    "net0": "virtio,bridge=vmbr1",
    "agent": "1",
    "boot": "order=scsi0",
    "serial0": "socket",
    "ostype": "l26",
    "scsihw": "virtio-scsi-pci",
    "cores": 1,
    "memory": 1024,
    "tags": "haproof-template",
}


class LabClient:
    """A lab with its state in `folder`, and a client of it. A new object with the same folder is the restarted lab."""

    def __init__(
        self,
        folder: Path,
        driver: FakeDriver | None = None,
        *,
        lock_timeout_s: float = 10.0,
        hosts: Hosts | None = None,
        release: str = RELEASE,
    ) -> None:
        self.driver = driver or FakeDriver()
        typed_driver: Driver = self.driver
        self.paths = Paths(folder / "state", folder / "run", folder / "cache")
        self.hypervisor = EmulatedHypervisor(self.paths, typed_driver, lock_timeout_s=lock_timeout_s, hosts=hosts)
        self.cluster = Cluster(self.hypervisor, release)
        self.auth = Auth(
            {TOKEN: SECRET, role.TOKEN: SECRET},
            privileges={role.TOKEN: role.GRANTED},
            cluster_privileges={role.TOKEN: role.GRANTED_IN_CLUSTER},
        )
        self.app: FastAPI = create_app(self.cluster, self.auth)
        self.headers = {"Authorization": f"PVEAPIToken={TOKEN}={SECRET}"}

    @contextmanager
    def served(self) -> Iterator[tuple[int, Path]]:
        """Serve the API over TLS on loopback; yields the port and the CA certificate."""
        certificate, key, ca = certificates.ensure_certificate(self.paths.state, ["127.0.0.1", "pve"])
        with socket.create_server(("127.0.0.1", 0)) as listener:
            server = create_server(self.app, listener, certificate, key)
            thread = threading.Thread(target=server.run, kwargs={"sockets": [listener]}, daemon=True)
            thread.start()
            yield listener.getsockname()[1], ca
            server.should_exit = True
            thread.join(30)
            assert not thread.is_alive()

    def put_image(self, name: str = "debian-12.raw") -> None:
        (self.paths.state / "storage/local/import" / name).write_bytes(IMAGE)

    def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        """Send a request without the token to `path` below /api2/json; errors inside the lab are raised here."""

        async def exchange() -> httpx.Response:
            transport = httpx.ASGITransport(self.app)
            async with httpx.AsyncClient(transport=transport, base_url="https://pve:8006/api2/json") as client:
                return await client.request(method, path, **options)

        return asyncio.run(exchange())

    def send(self, method: str, path: str, **parameters: Any) -> httpx.Response:
        """Send a request with the token and form parameters; `__` in a name stands for a hyphen."""
        values = {key.replace("__", "-"): value for key, value in parameters.items()}
        options = {"data": values} if method in ("POST", "PUT") else {"params": values}
        return self.request(method, path, headers=self.headers, **options)

    def call(self, method: str, path: str, **parameters: Any) -> Any:
        """As `send`, but return the data of the response; an HTTP error fails the test."""
        response = self.send(method, path, **parameters)
        assert response.status_code == 200, f"{method} {path}: {response.status_code} {response.text}"
        return response.json()["data"]

    def task(self, method: str, path: str, **parameters: Any) -> str:
        """As `call` for a request that starts a task: wait for the task and return its exit status."""
        task = self.hypervisor.tasks.wait(self.call(method, path, **parameters), 30)
        assert task.exitstatus is not None, f"{method} {path}: still running"
        return task.exitstatus

    def make_template(self) -> None:
        """Create the template with VM id 9000."""
        self.put_image()
        assert self.task("POST", "/nodes/pve/qemu", **TEMPLATE) == "OK"
        assert self.task("POST", "/nodes/pve/qemu/9000/template") == "OK"

    def make_vm(self, vmid: int, *, start: bool = False, template: int = 9000, **options: Any) -> None:
        """Clone the template, change options of the clone, and start it if `start` is true."""
        assert self.task("POST", f"/nodes/pve/qemu/{template}/clone", newid=vmid, name=f"vm{vmid}", full=1) == "OK"
        if options:
            self.call("PUT", f"/nodes/pve/qemu/{vmid}/config", **options)
        if start:
            assert self.task("POST", f"/nodes/pve/qemu/{vmid}/status/start") == "OK"

    def await_running(self, vmid: int) -> None:
        """Wait until the VM runs: the task of a reboot finishes earlier."""
        machine = self.hypervisor.inventory.get(vmid)
        poll(f"VM {vmid}", lambda: self.hypervisor.status(machine).state == "running", timeout_s=10, interval_s=0.01)

    def vm_path(self, vmid: int) -> str:
        """Return the VM's path on the host where it is now."""
        node = self.hypervisor.inventory.get(vmid).node if vmid in self.hypervisor.inventory else "pve"
        return f"/nodes/{node}/qemu/{vmid}"

    def config(self, vmid: int, **parameters: Any) -> Mapping[str, Any]:
        """Return the VM's configuration."""
        options: Mapping[str, Any] = self.call("GET", f"{self.vm_path(vmid)}/config", **parameters)
        return options
