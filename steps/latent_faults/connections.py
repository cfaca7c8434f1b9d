"""Whether each part could connect to the others again. A new firewall rule leaves open connections alone."""

from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address
from typing import NamedTuple

from pytest_bdd import then

from common.scripts import read_script
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.nodes.job import SPEAKER_PORT
from provisioning.page_cache.layout import NODE_PORT
from provisioning.session import Session
from steps.assertions import assert_in_parallel

NODES, NDB_CLIENTS = (Role.CONTROL_PLANE, Role.WORKER), (Role.NDB_DATA, Role.NDB_SQL)
# The roles of the clients, and the role, the TCP port and the name of the server.
NEEDED = (
    (NODES, Role.CONTROL_PLANE, 6443, "the Kubernetes API"),
    ((Role.CONTROL_PLANE,), Role.CONTROL_PLANE, 2380, "etcd"),
    *(((Role.CONTROL_PLANE,), role, 10250, "kubelet") for role in NODES),
    ((Role.WORKER,), Role.WORKER, SPEAKER_PORT, "MetalLB's speaker"),
    ((Role.WORKER,), Role.NDB_SQL, 3306, "MySQL"),
    ((Role.WORKER,), Role.NFS, 2049, "NFS"),
    ((*NDB_CLIENTS, Role.NDB_MANAGEMENT), Role.NDB_MANAGEMENT, 1186, "NDB's management server"),
    (NDB_CLIENTS, Role.NDB_DATA, 11860, "NDB's data node"),
)


class Connection(NamedTuple):
    """A TCP port that a machine needs; `server` says what listens there."""

    address: IPv4Address
    port: int
    server: str


def list_connections(environment: Environment, client: Machine) -> Iterator[Connection]:
    """The connections that `client` needs, also to each machine that may get a virtual address later."""
    cached = [((Role.TUNNEL,), Role.WORKER, NODE_PORT, "the site")] if environment.page_cache else []
    for clients, role, port, name in (*NEEDED, *cached):
        for server in environment.with_role(role) if client.role in clients else ():
            if role is Role.NFS and environment.nfs.server:
                yield Connection(environment.nfs.server, port, f"{name} on the NAS")
            elif server != client:
                yield Connection(_find_address(environment, client, server), port, f"{name} on {server.name}")


def _find_address(environment: Environment, client: Machine, server: Machine) -> IPv4Address:
    """The server's address that a build configures on the client."""
    if client.role in NODES and server.role in NODES:
        return environment.address(server)
    if server.role in (Role.NDB_MANAGEMENT, Role.NDB_DATA):
        return environment.address_from(environment.with_role(Role.NDB_MANAGEMENT)[0], server)
    return environment.address_from(client, server)


def open_connections(target: Session, client: Machine, connections: Sequence[Connection]) -> list[str]:
    """A failure for each connection that `client` cannot open. No data are sent. Raises ActionFailed."""
    script = read_script(__file__, "connections.sh", *(f"{one.address}:{one.port}" for one in connections))
    errors = dict(line.split(" ", 1) for line in target.shell.check(client, script, timeout_s=60).splitlines())
    return [
        f"expected a new connection to {one.server} ({where}), found: {errors[where].lower()}"
        for one in connections
        if (where := f"{one.address}:{one.port}") in errors
    ]


@then("each of them can open the connections that it needs after a restart")
def connections_can_be_opened(machines: tuple[Machine, ...], target: Session) -> None:
    """Connects from the machine itself, so the connection passes every firewall on the path."""

    def check(machine: Machine) -> list[str]:
        connections = list(list_connections(target.environment, machine))
        return open_connections(target, machine, connections) if connections else []

    assert_in_parallel(machines, check)
