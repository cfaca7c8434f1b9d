"""A drill sees each change of the database's members, and logs in to a management node only then."""

import pytest

from common.errors import ActionFailed
from health import database_members
from health.database_members import MemberWatch
from provisioning.actions.ndb import NdbCluster
from tests.chaos.test_chaos_fault import ENVIRONMENT, create_target


class Cluster:
    """Stands for `NdbCluster`. Its first management server is down; without `is_reachable`, the second hangs up."""

    management, shell = ("down", "up"), None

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

    class Channel(str):
        def read_node_states(self, *_):
            cluster.looks += 1
            if self == "down" or not cluster.is_reachable:
                raise OSError
            return dict(cluster.states)

    monkeypatch.setattr(database_members, "build_login", lambda _, server: server)
    monkeypatch.setattr(database_members, "StatusChannel", Channel)
    return cluster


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


STARTED = "@10.20.20.212  (mysql-8.0.36 ndb-8.0.36, Nodegroup: 0)"
CONNECTED = "@10.20.20.220  (mysql-8.0.36 ndb-8.0.36)"
ABSENT = "(not connected, accepting connect from {})"
SHOWN = """\
[ndbd(NDB)]     2 node(s)
id=2    @10.20.20.211  (mysql-8.0.36 ndb-8.0.36, Nodegroup: 0, *)
id=3    {data}
[ndb_mgmd(MGM)] 1 node(s)
id=1    @10.20.20.210  (mysql-8.0.36 ndb-8.0.36)
[mysqld(API)]   1 node(s)
id=4    {sql}
"""


class Machines:
    """Stands for the shell: the management node shows `data` and `sql`, and the SQL node returns `neighbours`."""

    def __init__(self):
        self.data, self.sql, self.neighbours = STARTED, CONNECTED, "3\n2\n"
        self.queries = 0

    def check(self, _machine, _command, stdin="", **_):
        self.queries += bool(stdin)
        return self.neighbours if stdin else SHOWN.format(data=self.data, sql=self.sql)


@pytest.fixture
def machines(monkeypatch):
    monkeypatch.setattr(MemberWatch, "_look", lambda _: [])
    return Machines()


@pytest.fixture
def read_state(machines):
    """It has seen the second data node absent, which the management node now reports as started."""
    target = create_target(ndb=NdbCluster(ENVIRONMENT, machines))

    def read_state():
        return target._database().text

    assert read_state() == "healthy"
    machines.data = ABSENT.format("srvdbm02")
    assert read_state() == "down: srvdbm02"
    machines.data = STARTED
    return read_state


@pytest.mark.parametrize("neighbours", ["0\n", "0\n2\n", ""], ids=["alone", "excluded node answers", "no rows"])
def test_data_node_has_returned_only_when_the_others_accept_it(machines, read_state, neighbours):
    machines.neighbours = neighbours
    assert [read_state(), read_state()] == ["down: srvdbm02 (starting)"] * 2
    machines.neighbours = "3\n2\n"
    assert read_state() == "healthy"


def test_return_of_a_data_node_costs_one_query(machines, read_state):
    assert [read_state(), read_state()] == ["healthy"] * 2
    assert machines.queries == 1


def test_return_is_confirmed_when_an_sql_node_has_joined(machines, read_state):
    machines.sql, machines.neighbours = ABSENT.format("srvdbm-sql01"), "0\n"
    assert (read_state(), machines.queries) == ("down: srvdbm-sql01", 0)
    machines.sql = CONNECTED
    assert read_state() == "down: srvdbm02 (starting)"
