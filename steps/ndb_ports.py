"""Whether NDB's ports, which have no password, are closed to a computer that is no member of the cluster."""

import re
import socket
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from ipaddress import IPv4Address

from pytest_bdd import then, when

from common.errors import ActionFailed
from common.verdict import NotTested
from environments.model import Machine
from environments.roles import Role
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless

SSH_PORT = 22
CONNECT_TIMEOUT_S = 4  # Linux sends three requests in this time
LIST_LISTENERS = "ss --no-header --listening --tcp --numeric --processes"
LISTENER = re.compile(r'^LISTEN +\d+ +\d+ +\S+:(\d+) .*"(?:ndb_mgmd|ndbmtd|ndbd)"', re.MULTILINE)

Accepted = dict[tuple[IPv4Address, int], bool]  # by address and port


def accepts(address: IPv4Address, port: int) -> bool:
    """Whether this computer can open a connection. No data are sent."""
    with socket.socket() as connection:
        connection.settimeout(CONNECT_TIMEOUT_S)
        return connection.connect_ex((str(address), port)) == 0


def try_ports(target: Session, machine: Machine) -> Accepted:
    """Connect to each port at which NDB listens on the machine; raises NotTested if silence would prove nothing."""
    try:
        ports = sorted({int(port) for port in LISTENER.findall(target.shell.check(machine, LIST_LISTENERS))})
    except ActionFailed as error:
        raise NotTested(f"cannot list NDB's ports on {machine.name}: {error.reason}") from error
    if not ports:
        raise NotTested(f"NDB listens at no port of {machine.name}")
    places = [(address, port) for address in machine.addresses.values() for port in (SSH_PORT, *ports)]
    with ThreadPoolExecutor(len(places)) as pool:
        accepted = dict(zip(places, pool.map(lambda place: accepts(*place), places), strict=True))
    unreached = [address for address in machine.addresses.values() if not accepted.pop((address, SSH_PORT))]
    if unreached and not any(accepted.values()):
        raise NotTested(f"this computer does not reach {unreached[0]} of {machine.name}, not even its SSH port")
    return accepted


def list_open_ports(accepted: Accepted) -> Iterable[str]:
    """A failure for each connection."""
    for (address, port), is_open in accepted.items():
        yield from failure_unless(not is_open, f"expected {address}:{port} to accept only members, found it open")


@when("this computer calls every port at which NDB listens", target_fixture="ndb_calls")
def call_ndb_ports(target: Session) -> dict[str, Accepted | NotTested]:
    """The result for each management and data node."""

    def call(machine: Machine) -> Accepted | NotTested:
        try:
            return try_ports(target, machine)
        except NotTested as gap:
            return gap

    machines = target.environment.with_role(Role.NDB_MANAGEMENT, Role.NDB_DATA)
    with ThreadPoolExecutor(len(machines)) as pool:
        return dict(zip((machine.name for machine in machines), pool.map(call, machines), strict=True))


@then("none of these ports accepts the call")
def no_port_accepts(ndb_calls: dict[str, Accepted | NotTested]) -> None:
    """An open port fails the scenario, also if another machine could not be tested."""
    gaps = [result for result in ndb_calls.values() if isinstance(result, NotTested)]
    assert_no_failures(
        {
            name: [] if isinstance(result, NotTested) else [*list_open_ports(result)]
            for name, result in ndb_calls.items()
        }
    )
    if gaps:
        raise gaps[0]
