"""Restores a backup of the database into a second, empty cluster while the first one keeps running.

The second cluster runs on the database's machines: one node of each kind, with other ports and directories, in
transient units that do not survive a reboot. Its files are removed at the end, and again before the next one starts.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from clients.ssh import Shell
from common.errors import ActionFailed
from common.poll import NotYet, poll
from common.verdict import NotTested
from environments.model import Machine
from provisioning.actions.ndb import DATA_DIRECTORY, NdbCluster
from provisioning.actions.sql_node import Database
from provisioning.session import Session

MANAGEMENT_PORT, DATA_PORT, SQL_PORT = 11186, 11861, 33306
HOME = f"{DATA_DIRECTORY}/haproof-scratch"
SOCKET = "/run/haproof-scratch/mysqld.sock"
START_TIMEOUT_S = 180
MANAGEMENT_NODE, DATA_NODE, SQL_NODE = 1, 2, 3

NO_SUCH_TABLE = ("no such table",)

Tables = dict[str, tuple[str, ...]]


@dataclass(frozen=True)
class SecondCluster:
    """The second cluster: its machines, and the address of its management server."""

    shell: Shell
    management: Machine
    data: Machine
    sql: Machine
    connect: str

    def query(self, sql: str) -> list[tuple[str, ...]]:
        """The rows of a query in the second cluster; raises ActionFailed."""
        command = f"mysql --no-defaults --socket={SOCKET} --user=root --batch --skip-column-names"
        return [tuple(line.split("\t")) for line in self.shell.check(self.sql, command, stdin=sql).splitlines()]

    def start_unit(self, machine: Machine, name: str, command: str, before: str = "true") -> None:
        """Run the shell command `before` as root, then start `command` as the user mysql in a transient unit."""
        script = (
            f"install -d -o mysql -g mysql {HOME} /run/haproof-scratch && {before} && "
            f"systemd-run --quiet --collect --unit=haproof-scratch-{name} --uid=mysql {command}"
        )
        self.shell.check(machine, script, timeout_s=120)

    def clear(self) -> None:
        """Stop its units and remove their files."""
        for machine, name in ((self.sql, "sql"), (self.data, "data"), (self.management, "management")):
            self.shell.check(
                machine,
                f"! systemctl -q is-active haproof-scratch-{name} || systemctl stop haproof-scratch-{name}; "
                f"rm -rf {HOME} /run/haproof-scratch",
                timeout_s=120,
            )


@contextmanager
def start_empty_cluster(target: Session, ndb: NdbCluster, database: Database) -> Iterator[SecondCluster]:
    """A running cluster without tables, removed at the end; raises ActionFailed and DeadlineExceeded."""
    environment = target.environment
    management, data, sql = ndb.management[0], ndb.data[-1], database.machine
    address = {machine: environment.address_from(ndb.management[0], machine) for machine in (management, data, sql)}
    scratch = SecondCluster(target.shell, management, data, sql, f"{address[management]}:{MANAGEMENT_PORT}")
    limits = [f"{name}={value}\n" for name, value in environment.ndb.parameters.items() if name.startswith("MaxNoOf")]
    config = f"""[ndbd default]
{"".join(limits)}NoOfReplicas=1
DataMemory={environment.ndb.data_memory_mib}M
DataDir={HOME}
ServerPort={DATA_PORT}
MaxNoOfExecutionThreads=2
[ndb_mgmd]
NodeId={MANAGEMENT_NODE}
HostName={address[management]}
PortNumber={MANAGEMENT_PORT}
DataDir={HOME}
[ndbd]
NodeId={DATA_NODE}
HostName={address[data]}
[mysqld]
NodeId={SQL_NODE}
HostName={address[sql]}
[api]
[api]
"""
    scratch.clear()
    try:
        target.shell.check(management, f"mkdir -p {HOME} && cat > {HOME}/config.ini", stdin=config)
        scratch.start_unit(
            management,
            "management",
            f"ndb_mgmd --nodaemon --config-cache=false --ndb-nodeid={MANAGEMENT_NODE} --config-file={HOME}/config.ini",
        )
        scratch.start_unit(
            data,
            "data",
            f"ndbmtd --nodaemon --initial --ndb-nodeid={DATA_NODE} --ndb-connectstring={scratch.connect}",
        )
        server = f"mysqld --no-defaults --datadir={HOME}/sql"
        scratch.start_unit(
            sql,
            "sql",
            f"{server} --socket={SOCKET} --port={SQL_PORT} --bind-address=127.0.0.1 --mysqlx=0 --disable-log-bin "
            f"--performance-schema=OFF --innodb-buffer-pool-size=32M --ndbcluster --ndb-nodeid={SQL_NODE} "
            f"--ndb-connectstring={scratch.connect}",
            before=f"install -d -o mysql -g mysql {HOME}/sql && {server} --user=mysql --initialize-insecure",
        )

        def ready() -> bool:
            try:
                rows = scratch.query("SHOW STATUS LIKE 'Ndb_number_of_ready_data_nodes'")
            except ActionFailed as error:
                raise NotYet(error.output.strip() or error.reason) from error
            if rows != [("Ndb_number_of_ready_data_nodes", "1")]:
                raise NotYet(str(rows))
            return True

        poll("the empty cluster", ready, timeout_s=START_TIMEOUT_S, interval_s=1)
        yield scratch
    finally:
        scratch.clear()


def parse_fingerprints(rows: list[tuple[str, ...]], counts: list[tuple[str, ...]]) -> Tables:
    """The row count and checksum of each table, from the results of the two queries of `build_queries`."""
    checksums = {name.rpartition(".")[2]: checksum for name, checksum in rows}
    return {name: (count, checksums[name]) for name, count in counts}


def read_restored_tables(scratch: SecondCluster, schema: str, names: list[str]) -> Tables:
    """The row count and checksum of each table that was restored.

    A server discovers a restored table when a query names it, as CHECKSUM TABLE does (NULL: no such table). SHOW TABLES
    lists it only some time later.
    """
    checksums = scratch.query(build_queries(schema, names)[0])
    there = [name for name, (_, checksum) in zip(names, checksums, strict=True) if checksum != "NULL"]
    return parse_fingerprints(checksums, scratch.query(build_queries(schema, there)[1])) if there else {}


def build_queries(schema: str, names: list[str]) -> tuple[str, str]:
    """The queries for the checksum and the row count of each table."""
    tables = ", ".join(f"`{schema}`.`{name}`" for name in names)
    counts = " UNION ALL ".join(f"SELECT '{name}', COUNT(*) FROM `{schema}`.`{name}`" for name in names)
    return f"CHECKSUM TABLE {tables}", counts


def create_backup(ndb: NdbCluster) -> int:
    """Back up the running cluster and return the number of the backup; raises ActionFailed."""
    script = "ndb_mgm --ndb-connectstring=localhost -e 'START BACKUP WAIT COMPLETED'"
    output = ndb.shell.check(ndb.management[0], script, timeout_s=300)
    match = re.search(r"Backup (\d+) started from node \d+ completed", output)
    if not match:
        raise ActionFailed("the backup did not complete", machine=ndb.management[0].name, command=script, output=output)
    return int(match[1])


def restore_backup(
    target: Session, ndb: NdbCluster, database: Database
) -> dict[str, tuple[tuple[str, ...], tuple[str, ...]]]:
    """The row count and checksum of each table of the site, in the running cluster and restored from its backup.

    Raises NotTested if the site changed during the backup: then the two can differ.
    """
    schema = database.site.database
    names = [row[0] for row in database.query(f"SHOW TABLES FROM `{schema}`")]
    checksums, counts = build_queries(schema, names)
    before = parse_fingerprints(database.query(checksums), database.query(counts))
    number = create_backup(ndb)
    folder = f"{DATA_DIRECTORY}/BACKUP/BACKUP-{number}"
    try:
        here = parse_fingerprints(database.query(checksums), database.query(counts))
        if here != before:
            changed = sorted(name for name in names if here[name] != before[name])
            raise NotTested(f"the site changed during the backup, so the copy can differ: {', '.join(changed)}")
        with start_empty_cluster(target, ndb, database) as scratch:
            scratch.query(f"CREATE DATABASE `{schema}`")
            for index, machine in enumerate(ndb.data):
                common = (
                    f"ndb_restore --ndb-connectstring={scratch.connect} --nodeid={ndb.node_id(machine)} "
                    f"--backupid={number} --backup-path={folder} --include-databases={schema}"
                )
                if index == 0:
                    target.shell.check(machine, f"{common} --restore-meta", timeout_s=300)
                target.shell.check(machine, f"{common} --restore-data", timeout_s=300)
            there = dict.fromkeys(names, NO_SUCH_TABLE) | read_restored_tables(scratch, schema, names)
    finally:
        for machine in ndb.data:
            target.shell.check(machine, f"rm -rf {folder}")
    return {name: (here[name], there[name]) for name in names}
