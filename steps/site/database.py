"""The database: its nodes, the engine of the site's tables, losing a data node, backups, and access."""

import secrets
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

import pytest
from pytest_bdd import given, then, when

from chaos.drills import DRILLS
from chaos.record.ledger import TABLE_PREFIX
from clients.ssh import CommandResult
from common.errors import ActionFailed
from common.poll import poll
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.actions.ndb import MemberState, NdbCluster, has_joined
from provisioning.actions.sql_node import ACCESS_DENIED, RESERVED_IDS, Database, MysqlAccount, quote_sql
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless
from steps.drills import DrillRunner
from steps.machines import find_outsider
from steps.site.backup import restore_backup

# ER_ACCESS_DENIED_ERROR: no such account for this host; ER_HOST_NOT_PRIVILEGED: no account at all for this host.
LOGIN_ERRORS = (ACCESS_DENIED, "ERROR 1130")
# Writes survive the loss of all data nodes after this many checkpoint intervals: one to start it, one to write it.
CHECKPOINTS = 2
# For each view of information_schema: its name without the s, the prefix of its columns, and the column with the text.
STORED_PROGRAMS = (
    ("view", "table", "view_definition"),
    ("trigger", "trigger", "action_statement"),
    ("routine", "routine", "routine_definition"),
    ("event", "event", "event_definition"),
)


@pytest.fixture
def ndb(target: Session) -> NdbCluster:
    """The nodes of the target's NDB cluster."""
    return target.ndb


@pytest.fixture
def database(target: Session) -> Database:
    """The target's SQL node."""
    return target.database


@pytest.fixture
def table(database: Database, leftovers_deleted: None) -> Iterator[str]:
    """A table that the site's account creates, as a plugin would; dropped at the end, or by the next run."""
    name = f"{TABLE_PREFIX}{secrets.token_hex(4)}"
    database.as_site(f"CREATE TABLE {name} (id INT AUTO_INCREMENT PRIMARY KEY, said VARCHAR(64))")
    yield name
    database.await_ready()
    database.as_site(f"DROP TABLE {name}")


@given("a table that the site makes without naming an engine")
def site_table(table: str) -> None:
    """See `table`."""


@when("the management node is asked for the members", target_fixture="members")
def ask_for_members(ndb: NdbCluster) -> Mapping[int, MemberState]:
    """The output of `ndb_mgm -e SHOW`."""
    return ndb.show()


@then("every declared member is connected")
def all_connected(ndb: NdbCluster, members: Mapping[int, MemberState]) -> None:
    """Each is connected from one of its declared addresses."""

    def check_member(machine: Machine) -> list[str]:
        node = ndb.node_id(machine, members)
        state = members.get(node)
        if state is None or not has_joined(members, node):
            problem = "unknown" if state is None else "starting" if state.starting else "not connected"
            return [f"expected node {node} connected, found it {problem}"]
        declared = {str(address) for address in machine.addresses.values()}
        return failure_unless(
            state.address in declared,
            f"expected node {node} at {' or '.join(sorted(declared))}, found it at {state.address}",
        )

    assert_no_failures({machine.name: check_member(machine) for machine in ndb.members})


@then("as many data nodes as there are replicas form each node group")
def node_groups(ndb: NdbCluster, members: Mapping[int, MemberState], environment: Environment) -> None:
    """Counts the data nodes of each node group."""
    groups: dict[int | None, list[str]] = {}
    for machine in ndb.data:
        state = members.get(ndb.node_id(machine, members))
        groups.setdefault(state.group if state else None, []).append(machine.name)
    wanted = environment.ndb.replicas
    assert_no_failures(
        {
            f"node group {group}": [
                *failure_unless(group is not None, f"expected a node group for {', '.join(names)}, found none"),
                *failure_unless(len(names) == wanted, f"expected {wanted} data nodes, found {', '.join(names)}"),
            ]
            for group, names in groups.items()
        }
    )


@then("all data nodes run with one generation of the configuration")
def one_generation(ndb: NdbCluster, database: Database) -> None:
    """The value in ndbinfo.nodes."""
    rows = database.query("SELECT node_id, config_generation FROM ndbinfo.nodes")
    found = {int(node): generation for node, generation in rows}
    generations = {machine.name: found.get(ndb.node_id(machine)) for machine in ndb.data}
    first = next(iter(generations.values()))
    assert_no_failures(
        {
            name: failure_unless(
                generation is not None and generation == first,
                f"expected configuration generation {first}, found {generation}",
            )
            for name, generation in generations.items()
        }
    )


def read_parameter(database: Database, name: str) -> dict[int, int]:
    """The value of the parameter `name` on each data node, by node id; raises ActionFailed."""
    rows = database.query(
        "SELECT v.node_id, v.config_value FROM ndbinfo.config_values v JOIN ndbinfo.config_params p "
        f"ON v.config_param = p.param_number WHERE p.param_name = '{name}'"
    )
    return {int(node): int(value) for node, value in rows}


@then("all data nodes watch each other at the declared interval")
def heartbeats(ndb: NdbCluster, database: Database, environment: Environment) -> None:
    """The value in use. A node that misses four heartbeats counts as dead (NDB manual, HeartbeatIntervalDbDb)."""
    found, wanted = read_parameter(database, "HeartbeatIntervalDbDb"), environment.ndb.heartbeat_interval_ms
    assert_no_failures(
        {
            machine.name: failure_unless(
                found.get(ndb.node_id(machine)) == wanted,
                f"expected a heartbeat every {wanted} ms, found {found.get(ndb.node_id(machine))}",
            )
            for machine in ndb.data
        }
    )


@then("none of them is a node of the Kubernetes cluster")
def outside_of_kubernetes(machines: tuple[Machine, ...], target: Session) -> None:
    """Compares names and addresses."""
    nodes = target.cluster.core.list_node(_request_timeout=30).items
    taken = {address.address for node in nodes for address in node.status.addresses or []}
    taken |= {node.metadata.name for node in nodes}
    assert_no_failures(
        {
            machine.name: [
                f"expected no Kubernetes node with the name or address {what}, found one"
                for what in (machine.name, *map(str, machine.addresses.values()))
                if what in taken
            ]
            for machine in machines
        }
    )


def read_engines(database: Database, table: str = "%") -> dict[str, str]:
    """The engine of each table of the site whose name matches the SQL pattern `table`."""
    schema = database.site.database
    rows = database.as_site(
        "SELECT table_name, engine FROM information_schema.tables "
        f"WHERE table_schema = '{schema}' AND table_type = 'BASE TABLE' AND table_name LIKE '{table}'"
    )
    return {str(row[0]): str(row[1]) for row in rows}


def check_engines(found: Mapping[str, str]) -> dict[str, list[str]]:
    """Failures for tables that are not in the NDB cluster."""
    return {
        name: failure_unless(engine.lower() == "ndbcluster", f"expected it in the NDB cluster, found it in {engine}")
        for name, engine in found.items()
    }


@then("every table of the site is kept by the data nodes")
def all_tables_replicated(database: Database) -> None:
    """Includes the tables of plugins. A table of another engine is visible on its own SQL node only."""
    for node in database.nodes:
        assert_no_failures(check_engines(read_engines(node)))


def read_stored_programs(database: Database) -> set[tuple[str, ...]]:
    """The kind, the name and a digest of the text of each view, trigger, routine and event in the site's schema."""
    schema = quote_sql(database.site.database)
    sql = " UNION ALL ".join(
        f"SELECT '{kind}', {prefix}_name, SHA2({text}, 256) "
        f"FROM information_schema.{kind}s WHERE {prefix}_schema = {schema}"
        for kind, prefix, text in STORED_PROGRAMS
    )
    return set(database.query(sql))


@then("all SQL nodes have the same views, triggers, routines and events")
def same_stored_programs(database: Database) -> None:
    """NDB does not replicate them. They come from a time with one SQL node, or from a plugin's own connection."""
    programs = {node.machine.name: read_stored_programs(node) for node in database.nodes}
    assert_no_failures(
        {
            name: [
                f"expected the {kind} {program} as on {other}, found another or none; create it here, or drop it there"
                for other, others in programs.items()
                for kind, program, _ in sorted(others - own)
            ]
            for name, own in programs.items()
        }
    )


@when("rows are written to it through each SQL node in turn", target_fixture="ids")
def write_through_each_node(table: str, database: Database) -> list[int]:
    """Twice, as after a failover and the way back."""
    insert = f"INSERT INTO {table} (said) VALUES (''); SELECT LAST_INSERT_ID()"
    return [int(node.as_site(insert)[0][0]) for node in 2 * database.nodes]


@then("each row has a higher id than the one before")
def ids_rise(ids: list[int]) -> None:
    """Code that reads the rows after the last id that it has seen would skip a lower one."""
    assert ids == sorted(ids), f"expected rising ids, found {ids}"


@then("no SQL node reserves ids for later rows")
def no_reserved_ids(database: Database) -> None:
    """Also the only one: a second SQL node can be added."""
    failure = f"expected {RESERVED_IDS} = 1, found more; a build sets it"
    assert_no_failures({node.machine.name: failure_unless(not node.reserves_ids(), failure) for node in database.nodes})


@then("that table is kept by the data nodes")
def that_table_replicated(table: str, database: Database) -> None:
    """The table that was created without an engine."""
    assert_no_failures(check_engines(read_engines(database, table)))


@given("a row of the site that is older than the last global checkpoint", target_fixture="row")
def checkpointed_row(table: str, database: Database) -> tuple[str, ...]:
    """NDB can lose newer rows if all data nodes fail at once. Reads the checkpoint interval from the running nodes."""
    row = ("1", secrets.token_hex(8))
    database.as_site(f"INSERT INTO {table} VALUES ({row[0]}, '{row[1]}')")
    written_s = time.monotonic()
    window_s = CHECKPOINTS * max(read_parameter(database, "TimeBetweenGlobalCheckpoints").values()) / 1000
    poll("the next global checkpoints", lambda: time.monotonic() - written_s > window_s, timeout_s=window_s + 10)
    return row


@when("a row is written to it, and each data node in turn is stopped meanwhile", target_fixture="readings")
def stop_each_in_turn(
    table: str, ndb: NdbCluster, database: Database, drills: DrillRunner, request: pytest.FixtureRequest
) -> dict[str, tuple[list[str], list[str]]]:
    """For each data node: the value written before the drill, and the values read while that node was down."""
    value, readings = secrets.token_hex(8), {}
    database.as_site(f"INSERT INTO {table} VALUES (1, '{value}')")

    def read_row(stopped: Sequence[Machine]) -> None:
        try:
            rows = database.as_site(f"SELECT said FROM {table} WHERE id = 1")
        except ActionFailed as error:
            rows = [(f"nothing ({error.reason})",)]
        readings[stopped[0].name] = ([value], [row[0] for row in rows])

    drills.run_for(request, replace(DRILLS["data-node-stopped"], rounds=len(ndb.data)), read_row)
    return readings


@then("the row was read back with every one of them stopped")
def read_back(readings: Mapping[str, tuple[list[str], list[str]]]) -> None:
    """The value read is the value written."""
    assert_no_failures(
        {
            f"with {name} stopped": failure_unless(
                written == read, f"expected {', '.join(written)}, read {', '.join(read) or 'no row'}"
            )
            for name, (written, read) in readings.items()
        }
    )


@when("a backup is taken and restored into an empty cluster", target_fixture="copies")
def back_up(target: Session, ndb: NdbCluster, database: Database) -> dict[str, tuple[tuple[str, ...], tuple[str, ...]]]:
    """For each table of the site: row count and checksum, in the running cluster and in the restored copy."""
    return restore_backup(target, ndb, database)


@then("all tables of the site have the same rows and checksums there")
def same_tables(copies: Mapping[str, tuple[tuple[str, ...], tuple[str, ...]]]) -> None:
    """Compares each table."""
    assert_no_failures(
        {
            name: failure_unless(here == there, f"expected (rows, checksum) {here}, found {there} in the restored copy")
            for name, (here, there) in copies.items()
        }
    )


@then("the site's user has exactly the grants on its own schema")
def exact_grants(database: Database) -> None:
    """The output of SHOW GRANTS on each SQL node; USAGE is the right to log in."""
    for node in database.nodes:
        found, wanted = sorted(node.granted()), sorted(node.grants)
        assert found == wanted, f"expected the grants {wanted}, found {found} on {node.machine.name}"


@then("the site's user is declared for the cluster's network and for nowhere else")
def one_account(database: Database) -> None:
    """Reads mysql.user on each SQL node."""
    for node in database.nodes:
        hosts = [found.host for found in node.accounts() if found.user == node.site.database_user]
        wanted = [node.site.database_clients]
        where = f"found it for {hosts} on {node.machine.name}"
        assert hosts == wanted, f"expected the site's user for the hosts {wanted}, {where}"


@then("the database's root can log in from the SQL node itself only")
def root_is_local(database: Database) -> None:
    """Reads mysql.user on each SQL node: only root of that machine can log in, over the local socket."""
    for node in database.nodes:
        found = [account for account in node.accounts() if account.user == "root"]
        wanted = [MysqlAccount("root", "localhost", "auth_socket")]
        rows = ", ".join(f"{account.user}@{account.host} ({account.plugin})" for account in found) or "none"
        assert found == wanted, f"expected only root@localhost (auth_socket), found {rows} on {node.machine.name}"


@when("the site's user logs in from the cluster's network", target_fixture="login")
def log_in_inside(database: Database) -> CommandResult:
    """With its password, from the SQL node's address in that network."""
    password = database.site.database_password.reveal()
    return database.run_as_site_account(
        "SELECT 1", machine=database.machine, address=database.address, password=password
    )


@when("the site's user logs in from the database's network", target_fixture="login")
def log_in_outside(database: Database, environment: Environment) -> CommandResult:
    """With its password, from a management node that shares no network with the workers."""
    caller = find_outsider(environment, environment.with_role(Role.WORKER)[0], Role.NDB_MANAGEMENT)
    address = environment.address_from(caller, database.machine)
    return database.run_as_site_account(
        "SELECT 1", machine=caller, address=address, password=database.site.database_password.reveal()
    )


@then("it is let in")
def let_in(login: CommandResult) -> None:
    """The login succeeds, and a query returns."""
    assert login.exit_code == 0, f"expected the site's user to log in, found {login.stderr.strip()}"


@then("it is turned away")
def turned_away(login: CommandResult) -> None:
    """The server refuses the user because of its host; any other error would prove nothing."""
    refused = login.exit_code != 0 and any(code in login.stderr for code in LOGIN_ERRORS)
    assert refused, f"expected the server to refuse the user, found {login.stdout.strip() or login.stderr.strip()}"
