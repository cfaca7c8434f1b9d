"""A drill sees each change of the database's members, and logs in to a management node only then."""

import socketserver
import threading
from types import SimpleNamespace

import pytest

from chaos import database_members
from chaos.database_members import MemberWatch
from provisioning.action import ActionFailed


class Cluster:
    """Stands for `NdbCluster`. Its first management server is down; without `is_reachable`, the second hangs up."""

    management = ("127.0.0.2", "127.0.0.1")
    environment = SimpleNamespace(address=str)

    def __init__(self):
        self.states = {3: "STARTED", 5: "CONNECTED"}
        self.logins = self.looks = 0
        self.is_reachable = True
        self.during_login = lambda: None

    def show(self):
        self.logins += 1
        self.during_login()
        return dict(self.states)


@pytest.fixture
def cluster(monkeypatch):
    cluster = Cluster()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            cluster.looks += 1
            if self.request.recv(100) == b"get status\ntypes: NDB MGM API\n\n" and cluster.is_reachable:
                lines = "".join(f"node.{number}.status: {state}\n" for number, state in cluster.states.items())
                self.request.sendall(f"node status\n{lines}\n".encode())

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        monkeypatch.setattr(database_members, "MANAGEMENT_PORT", server.server_address[1])
        monkeypatch.setattr(database_members, "TIMEOUT_S", 30)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield cluster
        server.shutdown()


@pytest.fixture
def watch(cluster):
    """It knows the healthy cluster."""
    watch = MemberWatch(cluster)
    watch.read()
    watch.read()
    cluster.logins = 0
    return watch


def test_single_check_does_not_use_the_management_port(cluster):
    assert MemberWatch(cluster).read() == cluster.states
    assert cluster.looks == 0


def test_each_change_costs_one_login(cluster, watch):
    for change in ({}, {3: "NO_CONTACT"}, {3: "STARTING"}, {5: "NO_CONTACT"}):
        cluster.states |= change
        assert [watch.read(), watch.read()] == [cluster.states] * 2
    assert cluster.logins == 3


def test_without_the_management_port_each_check_logs_in(cluster, watch):
    cluster.is_reachable = False
    for state in ("NO_CONTACT", "STARTING", "STARTED"):
        cluster.states[3] = state
        assert watch.read()[3] == state


def test_members_that_changed_during_the_login_are_read_again(cluster, watch):
    cluster.states[3], cluster.during_login = "STARTING", lambda: cluster.states.update({3: "STARTED"})
    assert watch.read()[3] == "STARTED"
    cluster.states[3], cluster.during_login = "STARTING", lambda: None
    assert watch.read()[3] == "STARTING"


def test_failed_login_does_not_bring_back_older_members(cluster, watch):
    def fail():
        raise ActionFailed("no login")

    cluster.states[3], cluster.during_login = "NO_CONTACT", fail
    for _ in range(2):
        with pytest.raises(ActionFailed, match="no login"):
            watch.read()
