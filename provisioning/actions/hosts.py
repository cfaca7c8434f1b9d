"""Migrates machines to their declared hosts, and moves the drives of Proxmox HA's machines to shared storage."""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from clients.proxmox import ProxmoxClient, locate_machines
from environments.model import Environment, Machine
from environments.placement import choose_storage, list_new_weak_points, place_machines, select_managed
from provisioning.target.disks import parse_storages

MOVE_TIMEOUT_S = 4 * 3600  # for all disks of a machine, over a network of 1 Gbit/s that is in use
# A line in a machine's description: the host to which a build has last moved it.
PLACED = re.compile(r"^haproof host (\S+)$\n?", re.MULTILINE)


@dataclass(frozen=True)
class MachinesPlaced:
    """Migrates each machine once to the host that the file gives it; running machines go on running.

    If a person or Proxmox HA moves a machine afterwards, the machine stays there until its declared host changes.
    """

    environment: Environment
    machines: tuple[Machine, ...]
    hypervisor: ProxmoxClient
    name: str = "machines placed"

    def _find_unplaced(self) -> Iterator[tuple[Machine, str, str]]:
        """Yields (machine, current host or "", declared host) for machines that no build has placed there yet."""
        declared, present = place_machines(self.environment), locate_machines(self.environment, self.hypervisor.vms())
        for machine in self.machines:
            notes = str(self.hypervisor.config(machine.vmid).get("description", "")) if machine in present else ""
            if PLACED.findall(notes) != [declared[machine]]:
                yield machine, present.get(machine, ""), declared[machine]

    def pending(self) -> Sequence[str]:
        """A line for each machine to migrate, or to mark as placed."""
        return [
            f"migrate {machine.name} from {now} to {host}"
            if now not in ("", host)
            else f"place {machine.name} on {host}"
            for machine, now, host in self._find_unplaced()
        ]

    def list_manual_settings(self) -> Sequence[str]:
        """A line for each single point of failure that a migration outside of builds has created."""
        placement = place_machines(self.environment)
        moving = {machine for machine, _, _ in self._find_unplaced()}
        present = locate_machines(self.environment, self.hypervisor.vms())
        placement = {**placement, **{machine: host for machine, host in present.items() if machine not in moving}}
        return [f"after a migration, {point}" for point in list_new_weak_points(self.environment, placement)]

    def apply(self) -> None:
        """Migrate one at a time, so that the network has room for the site; raises HypervisorError."""
        for machine, _, host in list(self._find_unplaced()):
            self.hypervisor.migrate(machine.vmid, host, MOVE_TIMEOUT_S)
            config = self.hypervisor.config(machine.vmid)
            notes = PLACED.sub("", str(config.get("description", ""))).strip()
            description = f"{notes}\nhaproof host {host}"
            self.hypervisor.call("put", f"qemu/{machine.vmid}/config", description=description, digest=config["digest"])


@dataclass(frozen=True)
class DrivesShared:
    """Moves the drives of the machines that Proxmox HA manages to the shared storage, without a shutdown."""

    environment: Environment
    machines: tuple[Machine, ...]
    hypervisor: ProxmoxClient
    name: str = "drives on shared storage"

    def _find_local(self) -> Iterator[tuple[Machine, str]]:
        vms = self.hypervisor.vms()
        for machine in select_managed(self.environment):
            if machine in self.machines and machine.vmid in vms:
                yield from ((machine, key) for key in find_local_drives(self.hypervisor, machine))

    def pending(self) -> Sequence[str]:
        """A line for each drive."""
        shared = self.environment.hypervisor.shared_storage
        return [f"move the drive {key} of {machine.name} to {shared}" for machine, key in self._find_local()]

    def apply(self) -> None:
        """Move the drives; Proxmox VE deletes a former volume when its copy is in use. Raises HypervisorError."""
        for machine, key in list(self._find_local()):
            storage = choose_storage(self.environment, machine)
            self.hypervisor.task(
                "post", f"qemu/{machine.vmid}/move_disk", MOVE_TIMEOUT_S, disk=key, storage=storage, delete=1
            )


def find_local_drives(hypervisor: ProxmoxClient, machine: Machine) -> dict[str, str]:
    """The storage of each drive of a machine that is not on shared storage, by drive; raises HypervisorError."""
    rows = hypervisor.on(hypervisor.host_of(machine.vmid)).call("get", "storage")
    shared = {row["storage"] for row in rows if row.get("shared")}
    drives = parse_storages(hypervisor.config(machine.vmid))
    return {key: storage for key, storage in drives.items() if storage not in shared}
