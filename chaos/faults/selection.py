"""Selects the machines that a fault hits: by a selector such as “API endpoint”, and a seed."""

import difflib
import random
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace

from common.errors import CommandError
from environments.model import Environment, Machine
from environments.placement import Placement, list_weak_points, place_machines, select_managed
from environments.roles import ROLES, Role

HOST = "hypervisor"  # selects all machines of one host


class NoSuchTarget(CommandError):
    """No machine matches the selector; the message suggests similar names."""


class TargetUnavailable(NoSuchTarget):
    """The selector is valid, but at the moment too few machines match it."""


@dataclass(frozen=True)
class RoleSnapshot:
    """The machines of a target, and which of them has which role at the moment.

    `endpoint` is the control-plane node at which the API is reached. `holders` are the machines that have virtual
    addresses, by their role; `endpoint` is one of them if the API has such an address. `announcer` announces the
    site's VIP. `arbitrator` decides which NDB data nodes go on after a split. `replicas` is the number of the site's
    replicas on each machine.

    `hosts` has the machines on each host, and is empty if the environment declares no hosts. Proxmox HA restarts the
    `managed` machines. By the design of the target, the site needs each of the `vital_hosts`.

    `caches` are the machines with a page cache. Then one of them is among the `holders`, with the VIP, and `announcer`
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
        """With the hosts of `placement`; those with managed machines come last, because their loss moves these."""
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


def _workers_with_replica(roles: RoleSnapshot) -> list[Machine]:
    return [machine for machine in roles.with_role(Role.WORKER) if roles.replicas.get(machine.name)]


def _all_of(role: Role) -> Callable[[RoleSnapshot], list[Machine]]:
    return lambda roles: roles.with_role(role)


def _group(name: str) -> Callable[[RoleSnapshot], list[Machine]]:
    return lambda roles: [
        machine for machine in roles.machines if (spec := ROLES.get(machine.role)) and spec.group == name
    ]


def _one_of_each_role_with_log_disk(roles: RoleSnapshot) -> list[Machine]:
    machines = [machine for machine in roles.machines if "/var/log" in machine.disks_gib]
    # Reversed, so that the first machine of each role replaces the others.
    return list({machine.role: machine for machine in reversed(machines)}.values())


# The machines that match each selector; `select_machines` picks as many as needed.
CANDIDATES: Mapping[str, Callable[[RoleSnapshot], list[Machine]]] = {
    **{ROLES[role].selector: _all_of(role) for role in Role},
    "API endpoint": lambda roles: roles.named(roles.endpoint),
    "API endpoint that announces": lambda roles: [m for m in roles.named(roles.endpoint) if m.name == roles.announcer],
    "other master": lambda roles: [m for m in roles.with_role(Role.CONTROL_PLANE) if m.name != roles.endpoint],
    # The node that has the database's virtual address. Without such an address, there is only one SQL node.
    "SQL node in use": lambda roles: roles.named(roles.holders.get(Role.NDB_SQL)) or roles.with_role(Role.NDB_SQL),
    "standby SQL node": lambda roles: [
        m for m in roles.with_role(Role.NDB_SQL) if m.name != roles.holders.get(Role.NDB_SQL, m.name)
    ],
    "announcer": lambda roles: roles.named(roles.announcer),
    "etcd leader": lambda roles: roles.named(roles.etcd_leader),
    "arbitrator": lambda roles: roles.named(roles.arbitrator),
    "worker with a replica": _workers_with_replica,
    "worker with a replica that announces": lambda roles: [
        m for m in _workers_with_replica(roles) if m.name == roles.announcer
    ],
    "worker with a replica that does not announce": lambda roles: [
        m for m in _workers_with_replica(roles) if m.name != roles.announcer
    ],
    "kubernetes": _group("Kubernetes"),
    "database": _group("Database"),
    "machine": lambda roles: list(roles.machines),
    "a log disk of each role": _one_of_each_role_with_log_disk,
    "everything": lambda roles: list(roles.machines),
    HOST: lambda roles: list(roles.machines),
}
# Selectors that always mean all of their machines.
GROUPS = {"kubernetes", "database", "a log disk of each role", "everything", HOST}


def select_machines(
    selector: str, roles: RoleSnapshot, seed: int, count: int = 1, round_number: int = 0
) -> tuple[Machine, ...]:
    """Select `count` machines by a selector, by name, or by the name of their host; the same for the same seed.

    Another `round_number` selects other machines, if there are enough. A group is never split, and a `count` of -1
    selects all machines that match. Raises NoSuchTarget and TargetUnavailable.
    """
    if selector == HOST and roles.hosts:
        return list(roles.hosts.values())[round_number % len(roles.hosts)]
    if selector not in CANDIDATES:
        if named := roles.named(selector) or roles.hosts.get(selector):
            return tuple(named)
        names = [*CANDIDATES, *(machine.name for machine in roles.machines), *roles.hosts]
        raise NoSuchTarget(f"no target is called “{selector}”; {suggest_names(selector, names)}")
    machines = CANDIDATES[selector](roles)
    if machines and (selector in GROUPS or count < 0):
        return tuple(machines)
    if len(machines) < count:
        found = ", ".join(machine.name for machine in machines) or "none"
        raise TargetUnavailable(f"need {count} of “{selector}”, found {found} ({roles.summary})")
    shuffled = random.Random(seed).sample(machines, len(machines))
    if selector == ROLES[Role.TUNNEL].selector:  # visitors inside notice only the loss of the cache with the VIP
        shuffled.sort(key=lambda machine: machine.name != roles.holders.get(Role.TUNNEL))
    picked = [shuffled[(round_number * count + at) % len(shuffled)] for at in range(count)]
    return tuple(machine for machine in roles.machines if machine in picked)


def suggest_names(word: str, names: Collection[str]) -> str:
    """Suggest names that are similar to a wrong one; all names if none is."""
    close = difflib.get_close_matches(word, names, n=3, cutoff=0.5)
    return f"did you mean {' or '.join(close)}?" if close else f"expected one of: {', '.join(names)}"
