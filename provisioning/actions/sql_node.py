"""The site's schema and accounts on the SQL node."""

import hashlib
import json
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any

from clients.ssh import CommandResult, Shell
from common.errors import ActionFailed
from common.poll import NotYet
from common.verdict import FailureSeen
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.action import Interruption
from provisioning.actions import session_table
from provisioning.actions.addons import retry_until_done
from provisioning.actions.ndb import NdbCluster, Running
from provisioning.dumps.tokens import quote_name
from provisioning.durability import table

READY_TIMEOUT_S = 120
PORT = 3306
SHARED = "NDB_STORED_USER"  # the privilege of accounts that all SQL nodes share
ATTRIBUTE, MARK_ROUNDS = "haproof", 5000
RESERVED_IDS = "ndb_autoincrement_prefetch_sz"
# A read by a unique key locks the key in the replica that it asks. A DELETE locks the key in the primary replica, then
# the row, and then the key in the backup replica. So a read from the backup replica can deadlock with a DELETE.
READ_BACKUP = "ndb_read_backup"
# With its default `sql_mode`, MySQL changes no table that has a default date of zeros. While ALTER TABLE waits for a
# table that a long transaction uses, all other statements on that table wait too.
BEFORE_ALTER = "SET NAMES utf8mb4, sql_mode = '', lock_wait_timeout = 5;\n"
ACCESS_DENIED = "ERROR 1045"  # ER_ACCESS_DENIED_ERROR
# Run as the machine's root: auth_socket lets it in, or root's ~/.my.cnf on targets that were built by other means.
# Without --raw, it would double each backslash of its output.
MYSQL_COMMAND = "mysql --user=root --batch --raw --skip-column-names"


def quote_sql(text: str) -> str:
    """A string literal of SQL."""
    return "'" + text.replace("\\", "\\\\").replace("'", "\\'") + "'"


def quote_schema(name: str) -> str:
    """A schema's name, escaped for GRANT, where `_` and `%` are wildcards."""
    return "`" + re.sub(r"([_%\\])", r"\\\1", name).replace("`", "``") + "`"


GRANT_CLOCK = f"GRANT SELECT, INSERT, UPDATE ON {quote_schema(table.SCHEMA)}.*"
GRANT_SESSIONS = f"GRANT SELECT, INSERT, UPDATE, DELETE ON {quote_schema(session_table.SCHEMA)}.*"
# The privileges of the site's account outside of its schema, by their purpose.
FURTHER_GRANTS = {"read NDB's checkpoints": GRANT_CLOCK, "store PHP's sessions": GRANT_SESSIONS}


class QueryRefused(ActionFailed, FailureSeen):
    """The database responded to the site's account with an error."""


@dataclass(frozen=True)
class MysqlAccount:
    """A row of mysql.user: name, allowed hosts, authentication plugin."""

    user: str
    host: str
    plugin: str


class Database:
    """The MySQL server on `machine`, by default the first SQL node of the environment, queried as root.

    The site reaches it, or another SQL node, at `address`.
    """

    def __init__(self, environment: Environment, shell: Shell, machine: Machine | None = None) -> None:
        self.environment = environment
        self.site = environment.wordpress
        self.shell = shell
        self.machine = machine or environment.with_role(Role.NDB_SQL)[0]
        self.address = environment.sql_address

    @property
    def own_address(self) -> IPv4Address:
        """The machine's own address in the site's network."""
        return self.environment.address_from(self.environment.with_role(Role.WORKER)[0], self.machine)

    @property
    def nodes(self) -> tuple["Database", ...]:
        """The servers on all SQL nodes, this one first."""
        others = (machine for machine in self.environment.with_role(Role.NDB_SQL) if machine != self.machine)
        return (self, *(Database(self.environment, self.shell, machine) for machine in others))

    @property
    def account(self) -> str:
        """The site's account, in SQL syntax."""
        return f"{quote_sql(self.site.database_user)}@{quote_sql(self.site.database_clients)}"

    @property
    def grants(self) -> tuple[str, ...]:
        """The declared privileges of the site's account, as SHOW GRANTS prints them but without backticks."""
        account = f"{self.site.database_user}@{self.site.database_clients}"
        schema = quote_schema(self.site.database)
        granted = ("GRANT USAGE ON *.*", f"GRANT ALL PRIVILEGES ON {schema}.*", *FURTHER_GRANTS.values())
        own = tuple(f"{grant.replace('`', '')} TO {account}" for grant in granted)
        # Accounts are in each server's own tables; with this privilege, the data nodes keep one for all SQL nodes.
        return (*own, f"GRANT {SHARED} ON *.* TO {account}") if len(self.nodes) > 1 else own

    def query(self, sql: str) -> list[tuple[str, ...]]:
        """The rows that `sql` returns, as text. It is sent by standard input. Raises ActionFailed."""
        output = self.shell.check(self.machine, MYSQL_COMMAND, stdin=sql, timeout_s=60)
        return [tuple(line.split("\t")) for line in output.splitlines()]

    def select(self, columns: str, source: str, before: str = "") -> list[list[Any]]:
        """The rows of a query after the statements `before`. JSON keeps values with tabs and line breaks apart."""
        rows = self.query(f"SET NAMES utf8mb4; {before}SELECT JSON_ARRAY({columns}) FROM {source}")
        return [json.loads(row[0]) for row in rows]

    def accounts(self) -> list[MysqlAccount]:
        """All accounts of root and of the site's user, for any host."""
        users = ", ".join(quote_sql(user) for user in ("root", self.site.database_user))
        return [
            MysqlAccount(*row)
            for row in self.query(f"SELECT user, host, plugin FROM mysql.user WHERE user IN ({users})")
        ]

    def granted(self) -> tuple[str, ...]:
        """The actual privileges of the site's account, in the form of `grants`."""
        return tuple(row[0].replace("`", "") for row in self.query(f"SHOW GRANTS FOR {self.account}"))

    def passwords(self) -> tuple[bool, str]:
        """Whether the site's account has a second password, and the mark that was stored with the first one."""
        rows = self.query(
            "SELECT IF(user_attributes->'$.additional_password' IS NULL, 0, 1), "
            f"COALESCE(user_attributes->>'$.metadata.{ATTRIBUTE}', '') FROM mysql.user "
            f"WHERE user = {quote_sql(self.site.database_user)} AND host = {quote_sql(self.site.database_clients)}"
        )
        return next(((row[0] == "1", row[1] if row[1:] else "") for row in rows), (False, ""))

    def reserves_ids(self) -> bool:
        """Whether the server takes ids for later rows in advance; another SQL node would then overtake them."""
        return bool(self.query(f"SELECT @@GLOBAL.{RESERVED_IDS} FROM DUAL WHERE @@GLOBAL.{RESERVED_IDS} > 1"))

    def creates_backup_reads(self) -> bool:
        """Whether NDB would read the server's new tables from backup replicas."""
        return bool(self.query(f"SELECT @@GLOBAL.{READ_BACKUP} FROM DUAL WHERE @@GLOBAL.{READ_BACKUP}"))

    def list_backup_reads(self) -> dict[str, str]:
        """The comments of the site's tables that NDB reads from backup replicas, unless they have options for NDB."""
        schema = quote_sql(self.site.database)
        source = (
            "information_schema.tables "
            f"WHERE table_schema = {schema} AND LOCATE('NDB_TABLE=', table_comment) = 0 AND BINARY table_name IN "
            f"(SELECT BINARY table_name FROM ndbinfo.dictionary_tables WHERE database_name = {schema} AND read_backup)"
        )
        return dict(self.select("table_name, table_comment", source))

    def serves_site(self) -> bool:
        """Whether the site's address for the database leads to this server; raises Unreachable."""
        password = self.site.database_password.reveal()
        done = self.run_as_site_account(
            "SELECT @@hostname", machine=self.machine, address=self.address, password=password
        )
        return done.stdout.strip() == self.machine.name

    @property
    def create_statement(self) -> str:
        """The SQL that creates the site's schema where it does not exist."""
        return f"CREATE DATABASE IF NOT EXISTS `{self.site.database}` CHARACTER SET utf8mb4;\n"

    def exists(self) -> bool:
        """Whether the site's schema exists."""
        name = quote_sql(self.site.database)
        return bool(self.query(f"SELECT 1 FROM information_schema.schemata WHERE schema_name = {name}"))

    def has_clock(self) -> bool:
        """Whether the table exists by which writes wait for the disks, and is kept in memory only."""
        return bool(self.query(table.FIND_CLOCK))

    def has_sessions(self) -> bool:
        """Whether the table of PHP's sessions exists, and is in NDB."""
        return bool(self.query(session_table.FIND_SESSIONS))

    def run_as_site_account(self, sql: str, *, machine: Machine, address: IPv4Address, password: str) -> CommandResult:
        """Run `sql` at `address` as the site's account, from `machine`; raises Unreachable.

        The password is sent by standard input. If the exit code is not 0, `stderr` has MySQL's error.
        """
        value = password.replace("\\", "\\\\").replace('"', '\\"')
        options = f'[client]\nuser={self.site.database_user}\npassword="{value}"\n'
        command = (
            f"mysql --defaults-extra-file=/dev/stdin --host={address} --port={PORT} --batch --skip-column-names "
            f"--execute={shlex.quote(sql)}"
        )
        return self.shell.run(machine, command, stdin=options, timeout_s=60)

    def as_site(self, sql: str) -> list[tuple[str, ...]]:
        """The rows that `sql` returns to the site's account in its schema; raises QueryRefused and Unreachable."""
        statement = f"USE `{self.site.database}`; {sql}"
        password = self.site.database_password.reveal()
        done = self.run_as_site_account(statement, machine=self.machine, address=self.own_address, password=password)
        if done.exit_code:
            raise QueryRefused(
                f"a query as the site's account failed on the SQL node: {done.stderr.strip()}",
                machine=self.machine.name,
                command=statement,
            )
        return [tuple(line.split("\t")) for line in done.stdout.splitlines()]

    def admits(self, password: str) -> bool:
        """Whether the site's account can log in with `password` from the SQL node itself; raises ActionFailed."""
        done = self.run_as_site_account("SELECT 1", machine=self.machine, address=self.own_address, password=password)
        if done.exit_code and ACCESS_DENIED not in done.stderr:
            raise ActionFailed(
                f"the site's password cannot be tested on the SQL node: {done.stderr.strip()}",
                machine=self.machine.name,
            )
        return done.exit_code == 0

    def _unready(self) -> str:
        """Why the server is not ready; empty if it is. Raises Unreachable."""
        done = self.shell.run(
            self.machine, MYSQL_COMMAND, stdin="SHOW STATUS LIKE 'Ndb_number_of_ready_data_nodes'", timeout_s=30
        )
        if done.exit_code:
            return done.stderr.strip()
        return "it has no data node yet" if done.stdout.split()[-1:] in ([], ["0"]) else ""

    def ready(self) -> bool:
        """Whether the server responds and has data nodes; raises Unreachable."""
        return not self._unready()

    def await_ready(self) -> None:
        """Wait until the server is ready; raises ActionFailed with its last state."""

        def require_ready() -> None:
            if why := self._unready():
                raise NotYet(why)

        hint = "; see journalctl -u mysql there"
        retry_until_done("the SQL node answers", require_ready, READY_TIMEOUT_S, hint=hint, machine=self.machine.name)


@dataclass(frozen=True)
class DatabaseDeclared:
    """Creates the schemas and the site's account, and lets only the machine's root log in as MySQL's root."""

    database: Database
    running_machines: Callable[[], Collection[Machine]]
    name: str = "database and its user"

    def pending(self) -> Sequence[str]:
        """A line for each difference, without passwords."""
        lines: list[str] = []
        for node in self.database.nodes:
            if node.machine not in self.running_machines() or not node.ready():
                lines += [f"create the database {node.site.database}", f"create the user {node.account}"]
            else:
                lines += [line for line, _ in self._changes(node)]
        return list(dict.fromkeys(lines))

    def _changes(self, database: Database) -> Iterator[tuple[str, str]]:
        """Each difference on an SQL node, with the SQL that removes it. The SQL contains the password."""
        site, account = database.site, database.account
        password = quote_sql(site.database_password.reveal())
        accounts = database.accounts()
        roots = [found for found in accounts if found.user == "root"]
        if roots != [MysqlAccount("root", "localhost", "auth_socket")]:
            others = [f"DROP USER 'root'@{quote_sql(root.host)};\n" for root in roots if root.host != "localhost"]
            tied = "ALTER USER 'root'@'localhost' IDENTIFIED WITH auth_socket;\n"
            yield "let only the machine's root log in as MySQL's root", "".join([*others, tied])
        if database.reserves_ids():
            yield f"let {database.machine.name} take one id at a time", f"SET GLOBAL {RESERVED_IDS} = 1;\n"
        yield from self._list_backup_reads(database)
        if not database.exists():
            yield f"create the database {site.database}", database.create_statement
        if database is self.database:  # NDB gives them to the other SQL nodes
            yield from self._list_missing_tables()
        share = f"GRANT {SHARED} ON *.* TO {account};\n" if len(database.nodes) > 1 else ""
        further = "".join(f"{grant} TO {account};\n" for grant in FURTHER_GRANTS.values())
        grant = f"GRANT ALL PRIVILEGES ON {quote_schema(site.database)}.* TO {account};\n{further}{share}"
        if not any((found.user, found.host) == (site.database_user, site.database_clients) for found in accounts):
            yield f"create the user {account}", f"CREATE USER {account} IDENTIFIED BY {password};\n{grant}"
            return
        # With two passwords, the declared one may be accepted only as the old one, which is discarded later. The mark
        # shows which one is the new one.
        second, mark = database.passwords()
        is_admitted = database.admits(site.database_password.reveal())
        if not is_admitted or (second and mark != self._mark):
            # Replicas use the old one until they are replaced (see `AccountsTidied`).
            statement = (
                f"ALTER USER {account} IDENTIFIED BY {password} RETAIN CURRENT PASSWORD "
                f"ATTRIBUTE {quote_sql(json.dumps({ATTRIBUTE: self._mark}))};\n"
            )
            step = f"set the password of {account}"
            if second and not is_admitted:  # MySQL keeps only two, and a build was cut off before it replaced replicas
                yield Interruption(step, "no site on replicas that still have the oldest one,", 60), statement
            else:
                yield f"{step}; replicas use the old one until they are replaced", statement
        granted, declared = {*database.granted()}, {*database.grants}
        # Without REVOKE, which would fail the site's queries for a moment.
        for purpose, statement in FURTHER_GRANTS.items():
            if missing := {line for line in declared - granted if line.startswith(statement.replace("`", ""))}:
                yield f"let {account} {purpose}", f"{statement} TO {account};\n"
                granted |= missing
        if share and granted == {grant for grant in declared if SHARED not in grant}:
            yield f"share {account} with all SQL nodes", share
        elif granted != declared:
            revoke = f"REVOKE ALL PRIVILEGES, GRANT OPTION FROM {account};\n"
            yield f"limit {account} to its schema", revoke + grant

    def _list_missing_tables(self) -> Iterator[tuple[str, str]]:
        if not self.database.has_clock():
            yield f"create the table {table.CLOCK}, by which writes wait for the disks", table.CREATE_CLOCK
        if not self.database.has_sessions():
            yield (
                f"create the table {session_table.SESSIONS} in NDB, for PHP's sessions",
                session_table.define_sessions(),
            )

    def _list_backup_reads(self, database: Database) -> Iterator[tuple[str, str]]:
        if database.creates_backup_reads():
            yield f"let {database.machine.name} read from primary replicas", f"SET GLOBAL {READ_BACKUP} = OFF;\n"
        schema, comments = quote_name(database.site.database), database.list_backup_reads()
        statements = "".join(
            f"ALTER TABLE {schema}.{quote_name(name)} ALGORITHM=INPLACE, "
            f"COMMENT={quote_sql(f'{comment} NDB_TABLE=READ_BACKUP=0'.lstrip())};\n"
            for name, comment in comments.items()
        )
        if statements:
            yield "read the site's tables from primary replicas", BEFORE_ALTER + statements

    @property
    def _mark(self) -> str:
        """A digest of the declared password, to recognise it later; as hard to reverse as MySQL's own."""
        secret, account = self.database.site.database_password.reveal(), self.database.account
        return hashlib.pbkdf2_hmac("sha256", secret.encode(), account.encode(), MARK_ROUNDS).hex()

    def apply(self) -> None:
        """Run the SQL on one SQL node after another: a change of a shared account also reaches those that follow.

        Raises ActionFailed.
        """
        secret = self.database.site.database_password.reveal()
        for node in self.database.nodes:
            node.await_ready()
            try:
                if changes := "".join(statements for _, statements in self._changes(node)):
                    node.query(changes)
            except ActionFailed as error:
                # MySQL's error quotes the failed SQL.
                error.output = error.output.replace(quote_sql(secret), "***").replace(secret, "***")
                raise


@dataclass(frozen=True)
class AccountsTidied:
    """Removes the site's old password and old accounts, which replicas no longer use.

    `former` returns the accounts that the last build recorded, as `user@host`.
    """

    database: Database
    running_machines: Callable[[], Collection[Machine]]
    former: Callable[[], Sequence[str]]
    name: str = "former passwords and accounts"

    def _changes(self, database: Database) -> Iterator[tuple[str, str]]:
        if database.passwords()[0]:
            statement = f"ALTER USER {database.account} DISCARD OLD PASSWORD;\n"
            yield f"discard the old password of {database.account}", statement
        for name in self.former():
            user, _, host = name.rpartition("@")
            account = f"{quote_sql(user)}@{quote_sql(host)}"
            if account != database.account and database.query(
                f"SELECT 1 FROM mysql.user WHERE user = {quote_sql(user)} AND host = {quote_sql(host)}"
            ):
                yield f"drop the site's old account {account}", f"DROP USER {account};\n"

    def pending(self) -> Sequence[str]:
        """A line for each password and account to remove."""
        nodes = [node for node in self.database.nodes if node.machine in self.running_machines() and node.ready()]
        return list(dict.fromkeys(line for node in nodes for line, _ in self._changes(node)))

    def apply(self) -> None:
        """Remove them on one SQL node after another; raises ActionFailed."""
        for node in self.database.nodes:
            if changes := "".join(statements for _, statements in self._changes(node)):
                node.query(changes)


@dataclass(frozen=True)
class SqlNodesRestarted:
    """Restarts SQL nodes with an outdated configuration one at a time, if there are several.

    Run it after the site uses their virtual address: then another SQL node serves the site during each restart.
    `declared` returns the digest of the configuration that a node should have.
    """

    database: Database
    ndb: NdbCluster
    running_machines: Callable[[], Collection[Machine]]
    declared: Callable[[Machine], str]
    name: str = "SQL nodes restarted"

    def _outdated(self) -> list[Database]:
        nodes = self.database.nodes if len(self.database.nodes) > 1 else ()
        running = self.running_machines()
        return [
            node
            for node in nodes
            if node.machine in running
            and self.ndb.running(node.machine, self.declared(node.machine)) is Running.OUTDATED
        ]

    def pending(self) -> Sequence[str]:
        """A line for each."""
        return [f"restart {node.machine.name}: configuration changed" for node in self._outdated()]

    def apply(self) -> None:
        """Restart them; raises ActionFailed if one is not ready in time.

        The one that serves the site is last: its address then moves once, to a node that has no reserved ids.
        """
        for node in sorted(self._outdated(), key=Database.serves_site):
            self.ndb.restart(node.machine)
            node.await_ready()
