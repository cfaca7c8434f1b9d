"""Requests that are open at a lost worker or cache end, in network namespaces on a bridge of their own."""

import os
import subprocess
import sys
from contextlib import ExitStack

import pytest

from common.poll import poll
from provisioning.page_cache import resets

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="needs root for network namespaces")]
ADDRESSES = {"cache": "192.0.2.1", "peer": "192.0.2.2", "worker": "192.0.2.3", "visitor": "192.0.2.4"}
VIP, NODE_PORT = "192.0.2.100", 30080
SERVE = "import socket, sys; s = socket.create_server(('', int(sys.argv[1]))); print(flush=True); sys.stdin.read()"
WAIT = """
import socket, sys
connection = socket.create_connection((sys.argv[1], int(sys.argv[2])))
print(flush=True)
try:
    connection.recv(1)
except OSError as error:
    print(type(error).__name__)
"""


class Network:
    def __init__(self, processes):
        self.processes, self.pids = processes, {}
        for name in ("switch", *ADDRESSES):
            self.pids[name] = self.start(None, "unshare", "--net", "sh", "-c", "echo; exec cat").pid
        self.run("switch", "ip link add lan up type bridge")
        for name, address in ADDRESSES.items():
            self.run("switch", f"ip link add {name} up master lan type veth peer eth0 netns {self.pids[name]}")
            self.run(name, f"ip link set lo up; ip link set eth0 up; ip address add {address}/24 dev eth0")

    def enter(self, name):
        return ["nsenter", f"--net=/proc/{self.pids[name]}/ns/net"] if name else []

    def run(self, name, script):
        return subprocess.run(
            [*self.enter(name), "sh", "-ec", script], check=True, capture_output=True, text=True
        ).stdout

    def start(self, name, *command, says_ready=True):
        process = subprocess.Popen(
            [*self.enter(name), *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.processes.enter_context(process)
        self.processes.callback(process.kill)
        assert not says_ready or process.stdout.readline() == "\n"
        return process

    def start_python(self, name, code, *arguments):
        return self.start(name, sys.executable, "-c", code, *map(str, arguments))

    def start_resets(self, name, peer):
        arguments = (VIP, str(NODE_PORT), ADDRESSES["worker"], ADDRESSES[peer])
        self.start(name, sys.executable, "-I", resets.__file__, *arguments, says_ready=False)
        self.await_pings(name, 2)

    def await_pings(self, name, more):
        def count():
            names, values = (line.split() for line in self.run(name, "grep ^Icmp: /proc/net/snmp").splitlines())
            return int(values[names.index("OutEchos")])

        wanted = count() + more
        poll("its rounds", lambda: count() >= wanted, timeout_s=60, interval_s=0.2)


@pytest.fixture
def network():
    with ExitStack() as processes:
        yield Network(processes)


@pytest.mark.parametrize("dropped", ["", "icmp", "tcp"], ids=["no firewall", "no pings", "no SSH"])
def test_request_ends_at_a_lost_worker_and_not_at_a_slow_one(network, dropped):
    network.start_python("worker", SERVE, NODE_PORT)
    request = network.start_python("cache", WAIT, ADDRESSES["worker"], NODE_PORT)
    if dropped:
        network.run("worker", f"iptables -A INPUT -p {dropped} -j DROP")
    network.start_resets("cache", "peer")
    network.await_pings("cache", resets.ROUNDS_UNTIL_LOST + 2)
    assert request.poll() is None
    network.run("switch", "ip link set worker down")
    assert request.communicate(timeout=60)[0] == "ConnectionAbortedError\n"


def test_visitor_of_a_lost_cache_gets_a_reset_from_the_next_one(network):
    network.run("cache", f"ip address add {VIP}/24 dev eth0")
    network.start_python("cache", SERVE, resets.HTTP_PORT)
    network.start_resets("cache", "peer")
    network.start_resets("peer", "cache")
    request = network.start_python("visitor", WAIT, VIP, resets.HTTP_PORT)
    network.await_pings("peer", 2)
    assert request.poll() is None
    network.run("switch", "ip link set cache down")
    network.run("visitor", "ip neighbour flush all")  # keepalived announces the address
    network.run("peer", f"ip address add {VIP}/24 dev eth0")
    assert request.communicate(timeout=60)[0] == "ConnectionResetError\n"
