"""Puts the machines that have no peer under Proxmox HA, which restarts them on another host."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property

from clients.proxmox import ProxmoxClient
from clients.proxmox_ha import HaManager
from environments.model import Environment, Machine
from environments.placement import place_machines, select_managed


@dataclass(frozen=True)
class MachinesManaged:
    """Declares a resource for each such machine, and a rule or group with the hosts of the file."""

    environment: Environment
    hypervisor: ProxmoxClient
    name: str = "Proxmox HA declared"

    @cached_property
    def _manager(self) -> HaManager:
        return HaManager(self.hypervisor)

    def _declare(self, machine: Machine) -> tuple[int, str, dict[str, int]]:
        """The VM id, the name of its rule or group, and the priority of each host."""
        home = place_machines(self.environment)[machine]
        priorities = {host: 2 if host == home else 1 for host in self.environment.hypervisor.host_names}
        return machine.vmid, f"{self.environment.tag}-{machine.vmid}", priorities

    def _compare(self) -> Iterator[tuple[Machine, list[str]]]:
        for machine in select_managed(self.environment):
            if differences := self._manager.list_differences(*self._declare(machine)):
                yield machine, differences

    def pending(self) -> Sequence[str]:
        """A line for each machine that Proxmox HA lacks, or has with other settings."""
        managed = self._manager.read_resources()
        return [
            f"set {', '.join(sorted(keys))} of {machine.name} in Proxmox HA"
            if machine.vmid in managed
            else f"let Proxmox HA restart {machine.name} on another host"
            for machine, keys in self._compare()
        ]

    def apply(self) -> None:
        """Write the settings; raises HypervisorError."""
        for machine, _ in self._compare():
            self._manager.manage(*self._declare(machine))
