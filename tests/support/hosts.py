"""The environment `cluster` on the lab's API in the test's process: hosts, HA and Redfish, without real guests."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

from clients.local_state import State
from clients.proxmox import ProxmoxClient, locate_machines
from clients.proxmox_transport import RetryPolicy
from environments.load import find_environment, merge_settings, read_settings
from environments.model import Environment
from provisioning.actions.machines import MachineContext, MachinesReachable, TemplateMade, list_creation_actions
from provisioning.actions.proxmox_ha import MachinesManaged
from provisioning.build import run_actions
from provisioning.session import Session
from provisioning.target.preflight import HypervisorFit
from tests.support.lab_client import SECRET
from tests.support.lab_cluster import BMC_PASSWORD, LabCluster

HOSTS = ("pve", "pve2", "pve3")
IMPATIENT = RetryPolicy(response_timeout_s=30, retry_timeout_s=30, pause_s=0.05)


def load_cluster(**changes):
    """The environment `cluster` with these tables merged into it."""
    return Environment.model_validate(merge_settings(read_settings(find_environment("cluster")), changes))


def put_on(**hosts):
    """The `machines` of a file that names hosts; `_` in a name stands for a dash."""
    return [{"name": name.replace("_", "-"), "host": host} for name, host in hosts.items()]


@dataclass
class Site:
    lab: LabCluster
    folder: Path
    ca: Path

    def load(self, hosts=HOSTS, **changes):
        """`cluster` with the addresses of this API; without `hosts`, as a file for one host has it."""
        ca, settings = str(self.ca), read_settings(find_environment("cluster"))
        if not hosts:
            del settings["hypervisor"]["hosts"], settings["hypervisor"]["shared_storage"]
        bmc = {"user": "haproof", "password": f"file:{self.folder}/bmc", "ca": ca}
        access = {
            "api_url": self.lab.api_url("pve" if hosts else None),
            "ca": ca,
            "token": f"file:{self.folder}/token",
            "hosts": {h: {"api_url": self.lab.api_url(h), "bmc": {**bmc, "url": self.lab.bmc_url(h)}} for h in hosts},
        }
        settings = merge_settings(settings, {"hypervisor": access})
        return Environment.model_validate(merge_settings(settings, changes)).identified("0123456789ab")

    def open(self, environment=None):
        return Session(environment or self.load(), State(self.folder))

    def build(self, environment=None, *, plan=False):
        """Run the actions of a build that need no guest."""
        environment = environment or self.load()
        hypervisor, shell = ProxmoxClient(environment.hypervisor, IMPATIENT), mock.Mock(state=State(self.folder))
        shell.public_key.return_value = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIExample"
        context = MachineContext(environment, environment.machines, hypervisor, shell)
        actions = [
            HypervisorFit(context),
            TemplateMade(context),
            *(action for action in list_creation_actions(context) if not isinstance(action, MachinesReachable)),
            *([MachinesManaged(environment, hypervisor)] if environment.hypervisor.hosts else []),
        ]
        with mock.patch("provisioning.actions.machines.is_responding", return_value=False):
            return run_actions(actions, mock.Mock(), plan=plan)

    def locate(self):
        """The host of each machine, by name."""
        session = self.open()
        return {m.name: host for m, host in locate_machines(session.environment, session.hypervisor.vms()).items()}


@contextmanager
def serve_site(folder, *, with_quirks=False, **options) -> Iterator[Site]:
    lab = LabCluster(folder, **options)
    lab.put_image("debian-13-genericcloud-amd64.raw")
    (folder / "token").write_text(SECRET)
    (folder / "bmc").write_text(BMC_PASSWORD)
    with lab.served_hosts(with_quirks=with_quirks) as ca:
        yield Site(lab, folder, ca)
