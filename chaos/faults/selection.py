"""Selects the machines that a fault hits: by a selector such as “API endpoint”, and a seed."""

import difflib
import random
from collections.abc import Callable, Collection, Mapping
from operator import methodcaller

from common.errors import CommandError
from environments.model import Machine
from environments.roles import ROLES, Role
from health.roles import RoleSnapshot

HOST = "hypervisor"  # selects all machines of one host


class NoSuchTarget(CommandError):
    """No machine matches the selector; the message suggests similar names."""


class TargetUnavailable(NoSuchTarget):
    """The selector is valid, but at the moment too few machines match it."""


def _workers_with_replica(roles: RoleSnapshot) -> list[Machine]:
    return [machine for machine in roles.with_role(Role.WORKER) if roles.replicas.get(machine.name)]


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
    **{ROLES[role].selector: methodcaller("with_role", role) for role in Role},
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
