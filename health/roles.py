"""Which machine has which role at the moment."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from environments.model import Environment, Machine
from environments.placement import Placement, list_weak_points, place_machines, select_managed
from environments.roles import Role


@dataclass(frozen=True)
class RoleSnapshot:
    """The machines of a target, and which machine has which role at the moment.

    `endpoint` is the control-plane node at which the API is reached. `holders` are the machines that have virtual
    addresses, by their role; `endpoint` is a holder if the API has such an address. `announcer` announces the
    site's VIP. `arbitrator` decides which NDB data nodes go on after a split. `replicas` is the number of the site's
    replicas on each machine.

    `hosts` has the machines on each host, and is empty if the environment declares no hosts. Proxmox HA restarts the
    `managed` machines. By the design of the target, the site needs each of the `vital_hosts`.

    `caches` are the machines with a page cache. With caches, a cache holds the VIP (see `holders`), and `announcer`
    announces MetalLB's own address. With `has_nas`, the site's files do not pass through the file server.
    """

    machines: tuple[Machine, ...]
    endpoint: str
    holders: Mapping[Role, str] = field(default_factory=dict)
    announcer: str | None = None
    arbitrator: str | None = None
    etcd_leader: str | None = None
    replicas: Mapping[str, int] = field(default_factory=dict)
    hosts: Mapping[str, tuple[Machine, ...]] = field(default_factory=dict)
    managed: tuple[Machine, ...] = ()
    vital_hosts: tuple[str, ...] = ()
    caches: tuple[Machine, ...] = ()
    has_nas: bool = False

    def placed(self, environment: Environment, placement: Placement) -> "RoleSnapshot":
        """A copy with the hosts of `placement`. Hosts of managed machines come last: their loss moves the machines."""
        if not environment.hypervisor.hosts:
            return self
        managed = select_managed(environment)
        hosts = {host: tuple(m for m in self.machines if placement.get(m) == host) for host in placement.values()}
        order = sorted(hosts, key=lambda host: (any(machine in managed for machine in hosts[host]), host))
        vital = tuple(list_weak_points(environment, place_machines(environment)))
        return replace(self, hosts={host: hosts[host] for host in order}, managed=managed, vital_hosts=vital)

    def host_of(self, machine: Machine) -> str:
        """The host of a machine; empty if the environment declares no hosts."""
        return next((host for host, machines in self.hosts.items() if machine in machines), "")

    @property
    def summary(self) -> str:
        """The roles in one line, for messages."""
        parts = {"API endpoint": self.endpoint, "announcer": self.announcer, "arbitrator": self.arbitrator}
        return ", ".join(f"{part}: {name or 'none'}" for part, name in parts.items())

    def with_role(self, *roles: Role) -> list[Machine]:
        """Machines with any of these roles, in the order of the environment file."""
        return [machine for machine in self.machines if machine.role in roles]

    def named(self, name: str | None) -> list[Machine]:
        """The machine with this name; empty for None."""
        return [machine for machine in self.machines if machine.name == name]
