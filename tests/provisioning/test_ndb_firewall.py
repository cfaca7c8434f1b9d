"""NDB's firewall in the kernel of a network namespace, and the scenario that tests it from outside."""

import json
import shutil
import socket
import subprocess
import sys
from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest import mock

import pytest

from clients.ssh import Unreachable
from common.verdict import NotTested
from environments.roles import Role
from provisioning.actions.preparation import list_ndb_clients
from provisioning.nodes import ndb_firewall, roles
from steps import ndb_ports
from steps.site import backup
from tests.provisioning.test_nodes import FakeHost, job  # noqa: F401 - a fixture
from tests.suites.process import ONLY_LOOPBACK

# The data node is this namespace. The callers are in a second one, behind a veth pair.
CALLS = """
import ctypes, json, os, select, socket, subprocess, sys
from concurrent.futures import ThreadPoolExecutor

ports, rules = json.loads(sys.argv[1]), sys.stdin.read()
servers = [socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True) for port in ports]
node = os.open("/proc/self/ns/net", os.O_RDONLY)
in_node = {"shell": True, "check": True, "pass_fds": [node], "preexec_fn": lambda: ctypes.CDLL(None).setns(node, 0)}
assert ctypes.CDLL(None).unshare(0x40000000) == 0
subprocess.run(f"ip link add node type veth peer name other netns {os.getpid()} && ip link set node up && "
    "ip address add 10.20.20.211/24 dev node && ip address add fd00::1/64 dev node nodad", **in_node)
subprocess.run("ip link set other up && ip address add 10.20.20.220/24 dev other && "
    "ip address add 10.20.20.1/24 dev other && ip address add fd00::2/64 dev other nodad", shell=True, check=True)

def connect(source, port, timeout_s=1.5):
    return socket.create_connection(("fd00::1" if ":" in source else "10.20.20.211", port), timeout_s, (source, 0))

def accepts(place):
    try:
        return not connect(*place).close()
    except TimeoutError:
        return False

connect("fd00::2", 22, 10).close(), servers[0].accept()  # waits for the link
earlier = {source: (connect(source, 1186), servers[1].accept()[0]) for source in ("10.20.20.220", "10.20.20.1")}
subprocess.run("nft --file -", input=rules.encode(), **in_node)
for client, _ in earlier.values():
    client.send(b"!")
places = [(source, port) for source in (*earlier, "fd00::2") for port in ports]
result = {source: [] for source, _ in places}
for (source, port), is_open in zip(places, ThreadPoolExecutor(len(places)).map(accepts, places)):
    result[source] += [port] * is_open
result["still heard"] = [source for source, (_, server) in earlier.items() if select.select([server], [], [], 0)[0]]
print(json.dumps(result))
"""


@pytest.mark.skipif(not shutil.which("nft"), reason="needs nftables")
def test_only_members_reach_the_ports_and_keep_their_connections(job):  # noqa: F811
    if subprocess.run([*ONLY_LOOPBACK, "true"], check=False).returncode:
        pytest.skip("needs root")
    ports = [22, 1186, 11860, backup.MANAGEMENT_PORT, backup.DATA_PORT]
    command = [*ONLY_LOOPBACK, sys.executable, "-c", CALLS, json.dumps(ports)]
    output = subprocess.check_output(command, input=ndb_firewall.render_rules(job.ndb), text=True)
    assert json.loads(output) == {
        "10.20.20.220": ports,
        "10.20.20.1": [22],
        "fd00::2": [22],
        "still heard": ["10.20.20.220"],
    }


@pytest.mark.parametrize(("role", "unit"), [(Role.NDB_MANAGEMENT, "ndb_mgmd"), (Role.NDB_DATA, "ndbmtd")])
def test_ndb_never_starts_without_its_firewall(monkeypatch, job, role, unit):  # noqa: F811
    host, node = FakeHost(), next(node for node in job.nodes if node.role is role)
    host.plan_operations(monkeypatch, lambda: roles.prepare(job, node))
    names = list(host.planned)
    assert names.index("start NDB's firewall") < names.index(f"write unit {unit}")
    rules = host.planned["write NDB's firewall"]["dest"]
    assert f"\nExecStartPre=+/usr/sbin/nft --file {rules}\n" in host.planned[f"write unit {unit}"]["src"].getvalue()


def test_leaving_member_is_admitted_until_it_has_stopped(environment):
    members = {"10.20.20.210", "10.20.20.211", "10.20.20.212", "10.20.20.220", "172.31.0.120"}
    assert {*list_ndb_clients(environment)} == members
    assert {*list_ndb_clients(environment, ["172.31.0.24", "10.20.20.221"])} == {*members, "10.20.20.221"}


@pytest.fixture
def ports(monkeypatch):
    """On loopback: SSH's port, an open one, and one that refuses."""
    with socket.create_server(("127.0.0.1", 0)) as ssh, socket.create_server(("127.0.0.1", 0)) as opened:  # noqa: SIM117
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            monkeypatch.setattr(ndb_ports, "SSH_PORT", ssh.getsockname()[1])
            yield SimpleNamespace(open=opened.getsockname()[1], closed=closed.getsockname()[1])


def run_scenario(*listeners, address="127.0.0.1"):
    """Each listener is a machine: the port of its data node, or None if it is down."""
    machines = [mock.Mock(addresses={"database": IPv4Address(address)}, port=port) for port in listeners]

    def check(machine, _):
        if machine.port is None:
            raise Unreachable("SSH failed")
        own = f'LISTEN 0 64 *:{machine.port} *:* users:(("ndbmtd",pid=7,fd=9))\n' * bool(machine.port)
        return f'LISTEN 0 128 0.0.0.0:{ndb_ports.SSH_PORT} 0.0.0.0:* users:(("sshd",pid=5,fd=3))\n{own}'

    target = mock.Mock(**{"environment.with_role.return_value": machines, "shell.check": check})
    ndb_ports.no_port_accepts(ndb_ports.call_ndb_ports(target))


def test_scenario_fails_for_any_open_port_of_ndb(ports):
    run_scenario(ports.closed, ports.closed)
    with pytest.raises(AssertionError, match=f"127.0.0.1:{ports.open} to accept only members"):
        run_scenario(None, ports.closed, ports.open)


def test_silence_of_a_stopped_or_unreached_node_proves_nothing(ports):
    with pytest.raises(NotTested, match="cannot list NDB's ports"):
        run_scenario(ports.closed, None)
    with pytest.raises(NotTested, match="listens at no port"):
        run_scenario(ports.closed, 0)
    with pytest.raises(NotTested, match="not even its SSH port"):
        run_scenario(ports.closed, address="127.0.0.2")
