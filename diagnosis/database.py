"""Explains an error that the site gets from its database, with what the SQL node says about itself."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from pymysql.constants import ER

from clients.mysql_settings import QUERY, READ_CONFIGURED, ChangedSetting, list_changed
from common.quotes import group_by_kind, select_errors, shorten
from common.scripts import read_script
from diagnosis.cause import Cause
from diagnosis.replicas import Probe
from environments.model import Environment, Machine
from provisioning.actions.site import RECOVERY
from provisioning.actions.sql_node import MYSQL_COMMAND, Database, quote_sql
from provisioning.target import manual

READ_ONLY_MODE, ACCOUNT_LOCKED = 1836, 3118  # errors that PyMySQL has no name for
NAMED_MAX, KILLED_MAX = 3, 20
QUERIES_TIMEOUT_S = 10
LONG_S = 30  # a client that has had a lock for less may be a backup, for which editors just wait
# In one connection: MySQL keeps only one free for root. Each row starts with its kind.
QUERIES = """
SELECT 'client', id, user, SUBSTRING_INDEX(host, ':', 1), command, time, IFNULL(state, ''),
    REGEXP_REPLACE(LEFT(IFNULL(info, ''), 60), '[[:space:]]+', ' ')
    FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND user NOT IN ('system user', 'event_scheduler')
    ORDER BY time DESC;
SELECT 'setting', 'read_only', @@read_only UNION ALL SELECT 'setting', 'max_connections', @@max_connections;
SELECT 'table', IFNULL(parent_fq_name, fq_name),
    SUM(fixed_elem_alloc_bytes + var_elem_alloc_bytes + hash_index_alloc_bytes) DIV COUNT(DISTINCT node_id)
    FROM ndbinfo.memory_per_fragment GROUP BY 2;
"""
# Every client occupies root's free connection until MySQL has refused it, so visitors make some attempts fail.
ATTEMPTS_MAX = 50


@dataclass(frozen=True)
class Client:
    """A row of MySQL's process list."""

    id: int
    account: str
    command: str
    time_s: int
    doing: str


@dataclass(frozen=True)
class Server:
    """What an SQL node says about itself.

    `settings` are those that remedies need. `table_bytes` is the memory of each table on one data node.
    `errors` say why it does not respond.
    """

    machine: Machine
    clients: tuple[Client, ...] = ()
    settings: Mapping[str, str] = field(default_factory=dict)
    changed: tuple[ChangedSetting, ...] = ()
    table_bytes: Mapping[str, int] = field(default_factory=dict)
    errors: tuple[str, ...] = ()


def read_server(database: Database) -> Server | None:
    """The state of an SQL node; None if the site uses another one. Raises Unreachable."""
    limits = (ATTEMPTS_MAX, QUERIES_TIMEOUT_S)
    script = read_script(__file__, "database.sh", database.address, *limits, *MYSQL_COMMAND.split())
    script += f"{READ_CONFIGURED} 2> /dev/null; true"
    result = database.shell.run(database.machine, script, stdin=QUERY + QUERIES)
    return None if result.exit_code == 9 else parse_server(database.machine, result.stdout, result.stderr)


def parse_server(machine: Machine, output: str, errors: str = "") -> Server:
    """Parse what the script of `read_server` prints."""
    grouped = group_by_kind(output.split("\n"), "\t")
    rows = {kind: [line.split("\t") for line in lines] for kind, lines in grouped.items()}
    clients = (
        Client(int(id_), f"{user}@{host}", command, int(time_s), ": ".join(filter(None, doing)))
        for id_, user, host, command, time_s, *doing in rows.get("client", ())
    )
    touched = [[kind, *row] for kind in ("now", "persisted") for row in rows.get(kind, ())]
    return Server(
        machine,
        tuple(clients),
        {row[0]: row[1] for row in rows.get("setting", ())},
        tuple(list_changed(touched, output)),
        {name.replace("/def/", "."): int(size) for name, size in rows.get("table", ())},
        select_errors(errors.splitlines()),
    )


@dataclass(frozen=True)
class DatabaseError:
    """The error of a `probe`, and the `server` that sent it. `build` are the commands that build the target."""

    environment: Environment
    build: tuple[str, ...]
    probe: Probe
    server: Server

    def explain(self) -> Cause:
        """MySQL's own error; for the kinds of errors that have a remedy, also that."""
        probe, server = self.probe, self.server
        said = f"error {probe.number}, {probe.error}" if probe.number else probe.error or "no response in time"
        changed = dict.fromkeys(f"{setting.name} = {setting.value}" for setting in server.changed)
        evidence = [f"{server.machine.name}: {line}" for line in server.errors]
        evidence += [f"changed by SET on {server.machine.name}: {shorten(', '.join(changed))}"] if changed else []
        cause = Cause(f"the database on {server.machine.name}: {shorten(said)}", (), certain=bool(probe.error))
        remedies: Mapping[tuple[int, ...], Callable[[Cause], Cause]] = {
            (ER.OPTION_PREVENTS_STATEMENT, READ_ONLY_MODE): self._allow_writes,
            (ER.CON_COUNT_ERROR, ER.TOO_MANY_USER_CONNECTIONS, ER.USER_LIMIT_REACHED): self._free_connections,
            (ER.RECORD_FILE_FULL,): self._add_memory,
            (ER.LOCK_WAIT_TIMEOUT, 0): self._find_locks,
            (ER.NO_SUCH_TABLE, ER.BAD_DB_ERROR): self._restore,
            (ACCOUNT_LOCKED,): self._unlock_account,
            (ER.ACCESS_DENIED_ERROR, ER.DBACCESS_DENIED_ERROR, ER.TABLEACCESS_DENIED_ERROR, ER.HOST_NOT_PRIVILEGED): (
                lambda cause: replace(cause, commands=self.build)  # a build declares the account
            ),
        }
        cause = next((remedy(cause) for numbers, remedy in remedies.items() if probe.number in numbers), cause)
        return replace(cause, evidence=(*cause.evidence, *evidence))

    def _run(self, statement: str) -> tuple[str, ...]:
        return (manual.on_database(self.environment, self.server.machine, statement),)

    def _set(self, name: str, value: str) -> tuple[str, ...]:
        is_persisted = any(setting.name == name and setting.is_persisted for setting in self.server.changed)
        reset = f"; RESET PERSIST {name}" if is_persisted else ""
        return self._run(f"SET GLOBAL {name} = {value}{reset}")

    def _kill(self, clients: list[Client]) -> tuple[str, ...]:
        return self._run("; ".join(f"KILL {client.id}" for client in clients[:KILLED_MAX])) if clients else ()

    def _allow_writes(self, cause: Cause) -> Cause:
        if self.server.settings.get("read_only") != "1":
            return cause
        return replace(cause, what=f"read_only is ON in {cause.what}", commands=self._set("read_only", "OFF"))

    def _free_connections(self, cause: Cause) -> Cause:
        clients = self.server.clients
        holders = Counter((client.account, "idle" if client.command == "Sleep" else "busy") for client in clients)
        limit = self.server.settings.get("max_connections", "unknown")
        evidence = [
            f"{account} has {count} {state} connections; max_connections is {limit}"
            for (account, state), count in holders.most_common(NAMED_MAX)
        ]
        idle = sorted((client for client in clients if client.command == "Sleep"), key=lambda client: client.id)
        holder = Counter(client.account for client in idle).most_common(1)
        killed = [client for client in idle if client.account == holder[0][0]]
        commands = self._kill(killed) if self.probe.number == ER.CON_COUNT_ERROR else ()
        for setting in self.server.changed:
            if setting.name.endswith("_connections") and setting.configured.isdecimal():
                commands += self._set(setting.name, setting.configured)
        if commands and self.probe.number == ER.CON_COUNT_ERROR:
            evidence.append("repeat a command that gets the same error: visitors compete for root's connection")
        return replace(cause, commands=commands, evidence=tuple(evidence))

    def _add_memory(self, cause: Cause) -> Cause:
        size_mib = self.environment.ndb.data_memory_mib
        largest = Counter(self.server.table_bytes).most_common(NAMED_MAX)
        tables = ", ".join(f"{name} {size / 2**20:.0f} MiB" for name, size in largest)
        return replace(
            cause,
            what=f"{cause.what}; delete data, or raise ndb.data_memory_mib ({size_mib} now) and build",
            commands=self.build,
            evidence=(f"the largest tables: {shorten(tables)}",) if tables else (),
        )

    def _find_locks(self, cause: Cause) -> Cause:
        """MySQL does not say who holds a lock. If one client is old and waits for none, it is that one."""
        if self.probe.error and not self.probe.number:
            return cause
        clients = list(self.server.clients)
        old = [client for client in clients if client.time_s >= LONG_S and "lock" not in client.doing]
        is_stuck = bool(self.probe.number and old)
        commands = self._kill(old) if is_stuck and len(old) == 1 else ()
        return replace(cause, commands=commands, certain=is_stuck, evidence=tuple(_describe_clients(old or clients)))

    def _restore(self, cause: Cause) -> Cause:
        return replace(cause, what=f"{cause.what}; {RECOVERY} says how to restore it")

    def _unlock_account(self, cause: Cause) -> Cause:
        site = self.environment.wordpress
        account = f"{quote_sql(site.database_user)}@{quote_sql(site.database_clients)}"
        return replace(cause, commands=self._run(f"ALTER USER {account} ACCOUNT UNLOCK"))


def _describe_clients(clients: list[Client]) -> Iterator[str]:
    for client in clients[:NAMED_MAX]:
        yield shorten(
            f"connection {client.id} of {client.account}, {client.command} for {client.time_s} s {client.doing}"
        )
