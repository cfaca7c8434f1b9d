"""Which host of a cluster runs which machine, and what the loss of a host would take with it."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain

from environments.model import Environment, Machine
from environments.roles import ROLES, Role
from environments.target import Target

Placement = Mapping[Machine, str]  # the host of each machine
QUORUM_HOSTS = 3  # of two hosts, the one that is left has no majority, and resets itself
# The first machine of these roles goes to the second host: the first one has a data node and the file server.
SECOND_HOST_FIRST = (Role.NDB_SQL, Role.TUNNEL)
ONE_IS_NEEDED = (Role.WORKER, Role.NDB_SQL, Role.NFS, Role.TUNNEL)


def place_machines(environment: Environment) -> Placement:
    """The host that the file names for each machine, or else one with the fewest machines of its role.

    A machine with a higher VM id, or of another role, does not change the host of the others.
    """
    hosts = environment.hypervisor.host_names
    placement = {machine: machine.host for machine in environment.machines if machine.host}
    # Data nodes come first, because management nodes keep away from them.
    for role in sorted(Role, key=lambda role: role is not Role.NDB_DATA):
        order = [*hosts[1:], hosts[0]] if role in SECOND_HOST_FIRST else list(hosts)
        if role is Role.NDB_MANAGEMENT:
            order.sort(key=lambda host: _needs_arbitrator(environment, placement, host))
        for machine in environment.with_role(role):
            taken = Counter(host for other, host in placement.items() if other.role is role)
            placement.setdefault(machine, min(order, key=taken.__getitem__))
    return {machine: placement[machine] for machine in environment.machines}


def select_managed(environment: Target) -> tuple[Machine, ...]:
    """The machines that Proxmox HA restarts on another host: those of roles that cannot have a second machine.

    The others keep local disks: their peers take over sooner, and do not depend on the shared storage.
    """
    if not (environment.hypervisor and environment.hypervisor.shared_storage):
        return ()
    return tuple(machine for machine in environment.machines if ROLES[machine.role].single)


def list_needed_roles(environment: Environment) -> tuple[Role, ...]:
    """The roles of which visitors need one machine; with a NAS, the file server is none of them."""
    return tuple(role for role in ONE_IS_NEEDED if not (role is Role.NFS and environment.nfs.server))


def choose_storage(environment: Environment, machine: Machine) -> str:
    """The storage for the disks of a machine."""
    hypervisor = environment.hypervisor
    return (hypervisor.shared_storage if machine in select_managed(environment) else None) or hypervisor.storage


def select_arbitrators(environment: Environment) -> tuple[Machine, ...]:
    """The management nodes that may arbitrate: those that are not lost together with half of the database, if any.

    NDB keeps an arbitrator for as long as it runs. With a lower rank, such a node would stay in charge
    after one failure of the other.
    """
    nodes, placement = environment.with_role(Role.NDB_MANAGEMENT), place_machines(environment)
    return tuple(node for node in nodes if not _needs_arbitrator(environment, placement, placement[node])) or nodes


def list_weak_points(environment: Environment, placement: Placement) -> dict[str, list[str]]:
    """What the target would not survive, by the host whose loss causes it; a sentence each."""
    points: dict[str, list[str]] = {}
    for host in sorted({*placement.values()}):
        for loss in _list_losses(environment, placement, host):
            points.setdefault(host, []).append(f"{host} has {loss}")
    return points


def explain_weak_design(environment: Environment) -> list[str]:
    """Why the machines, as the file places them, do not survive the loss of every host; empty if they do."""
    reasons = list(chain.from_iterable(list_weak_points(environment, place_machines(environment)).values()))
    if len(environment.hypervisor.host_names) < QUORUM_HOSTS:
        reasons.insert(0, "of two hosts, one has no majority without the other")
    return reasons


def list_new_weak_points(environment: Environment, placement: Placement) -> list[str]:
    """The weak points of machines where they are now, apart from those that the file declares."""
    declared = explain_weak_design(environment)
    points = chain.from_iterable(list_weak_points(environment, placement).values())
    return [point for point in points if point not in declared]


def _list_losses(environment: Environment, placement: Placement, host: str) -> Iterator[str]:
    def on_host(machines: Sequence[Machine]) -> list[Machine]:
        return [machine for machine in machines if placement.get(machine) == host]

    def name(machines: Sequence[Machine]) -> str:
        return ", ".join(machine.name for machine in machines)

    groups = [group for group in _list_node_groups(environment) if len(on_host(group)) == len(group)]
    yield from (f"every copy of the database's data ({name(group)})" for group in groups)
    arbitrators = on_host(select_arbitrators(environment))
    if arbitrators and not groups and _needs_arbitrator(environment, placement, host):
        yield f"a data node and the arbitrator ({name(arbitrators)}), without which the other data node stops"
    members = environment.with_role(Role.CONTROL_PLANE)
    if 2 * len(on_host(members)) >= len(members):
        yield f"{len(on_host(members))} of {len(members)} members of etcd ({name(on_host(members))})"
    for role in list_needed_roles(environment):
        machines = [machine for machine in environment.with_role(role) if machine not in select_managed(environment)]
        if machines and len(on_host(machines)) == len(machines):
            yield f"{'every' if len(machines) > 1 else 'the only'} {ROLES[role].label} ({name(machines)})"


def _list_node_groups(environment: Environment) -> list[Sequence[Machine]]:
    """Data nodes that have the same data; NDB forms the groups in the order of its configuration."""
    nodes, size = environment.with_role(Role.NDB_DATA), environment.ndb.replicas
    return [nodes[at : at + size] for at in range(0, len(nodes), size)]


def _needs_arbitrator(environment: Environment, placement: Placement, host: str) -> bool:
    """Whether a host has a node of each group: the other nodes cannot know that it does not go on without them."""
    return all(host in {placement.get(node) for node in group} for group in _list_node_groups(environment))
