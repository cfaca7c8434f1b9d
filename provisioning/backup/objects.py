"""Restores what MySQL keeps on each SQL node itself: tables outside of NDB, views, triggers, routines and events.

The backup of a target with several SQL nodes has a folder for each, with the files TABLES, PROGRAMS and VIEWS. The node
that served the site has no TABLES: the main dump has all that this node had.
"""

import logging
import re
import shlex
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath

from common.errors import ActionFailed
from provisioning.actions.sql_node import quote_sql
from provisioning.backup.settings import NODES
from provisioning.dumps.tokens import quote_name

LOG = logging.getLogger(__name__)
TABLES, PROGRAMS, VIEWS = "tables.sql", "programs.sql", "views.sql"
STAGING_SCHEMA = "haproof_restored"
NAME_LENGTH_MAX = 64
SERVER_ERROR = re.compile(r"^ERROR (?!2\d{3}\b)\d+.*", re.MULTILINE)  # the client's own errors are 2000 to 2999


@dataclass(frozen=True)
class SqlServer:
    """A server that gets a backup; `mysql` is its client's command. Both functions raise ActionFailed.

    `query` returns the rows of SQL. `load` runs a script there, with a restored file as its input.
    """

    name: str
    mysql: str
    query: Callable[[str], Sequence[Sequence[str]]]
    load: Callable[[str, str], object]


def create_dump_filter(engine: str, account: str) -> str:
    """The command that fits a dump to a server: NDB's tables get `engine`, and all objects belong to `account`.

    A view or trigger fails if its definer does not exist, and the target may have another account than the lost one.
    """
    before = r"(CREATE |/\*!50013 |/\*!50(003|106) CREATE\*/ /\*!50[01]17 )"
    definer = re.sub(r"[\\&#]", r"\\\g<0>", account)
    edits = (
        rf"/^\) ENGINE=/s/ENGINE=ndbcluster/ENGINE={engine}/",
        rf"s#^{before}DEFINER=`[^`]*`@`[^`]*`#\1DEFINER={definer}#",
        r"s/^ALTER DATABASE `[^`]*` /ALTER DATABASE /",  # around routines; the schema may have another name now
    )
    return f"LC_ALL=C sed -E {shlex.quote('; '.join(edits))}"


def create_list_script(folder: str) -> str:
    """The script that prints the SQL nodes' files of the backup that was restored into `folder`."""
    return f"! test -d {folder}{NODES} || find {folder}{NODES} -type f"


@dataclass(frozen=True)
class ObjectImport:
    """Imports the SQL nodes' files after the main dump, which the first of `servers` has got."""

    servers: Sequence[SqlServer]
    schema: str
    engine: str
    account: str

    def run(self, listing: str) -> None:
        """Give the objects of each node in `listing` to a server of its own; raises ActionFailed.

        The first server also gets those of nodes that are left over. There, objects of the main dump keep their names.
        """
        files = {PurePosixPath(line) for line in listing.splitlines()}
        others = sorted(file.parent for file in files if file.name == TABLES)
        places = [*zip(others, self.servers[1:], strict=False)]
        left_over = [(folder, self.servers[0]) for folder in others[len(places) :]]
        for folder, server in (*places, *left_over):
            self._import_tables(folder, server)
            self._import_definitions(folder, server)
        for folder, server in left_over:
            LOG.warning(
                "%s also gets the objects of %s. If both had a view, trigger, routine or event of one name, that of "
                "%s is only in the backup: see docs/backups.md",
                *(server.name, folder.name, folder.name),
            )
        if left_over:
            for folder in {file.parent for file in files} - {*others}:
                self._import_definitions(folder, self.servers[0])
        self._disable_repeated_events()

    def list_shared_names(self) -> list[str]:
        """The names that several servers have, each for a table or view of its own: NDB cannot have these tables."""
        local = "COALESCE(engine, '') <> 'ndbcluster'"
        counts = Counter(name for server in self.servers for name in self._list_tables(server, self.schema, local))
        return sorted(name for name, count in counts.items() if count > 1)

    def _list_tables(self, server: SqlServer, schema: str, condition: str = "TRUE") -> list[str]:
        rows = server.query(
            "SELECT HEX(table_name) FROM information_schema.tables "
            f"WHERE table_schema = {quote_sql(schema)} AND {condition}"
        )
        return [bytes.fromhex(row[0]).decode() for row in rows]

    def _import_tables(self, folder: PurePosixPath, server: SqlServer) -> None:
        """Through another schema: the dump would drop a table of the same name, also one in NDB."""
        server.query(f"DROP DATABASE IF EXISTS {STAGING_SCHEMA}; CREATE DATABASE {STAGING_SCHEMA}")
        fit = create_dump_filter(self.engine, self.account)
        server.load(str(folder / TABLES), f"{fit} | {server.mysql} --database={STAGING_SCHEMA}")
        taken, statements = {*self._list_tables(server, self.schema)}, ["SET NAMES utf8mb4"]
        for table in self._list_tables(server, STAGING_SCHEMA):
            name, suffix = table, f"@{folder.name}"[: NAME_LENGTH_MAX // 2]
            while name in taken:
                name, suffix = table[: NAME_LENGTH_MAX - len(suffix)] + suffix, f"{suffix}_"
            if name != table:
                LOG.warning(
                    "the table %s of %s is restored as %s: another table has its name", table, folder.name, name
                )
            taken.add(name)
            statements.append(
                f"RENAME TABLE {STAGING_SCHEMA}.{quote_name(table)} TO {quote_name(self.schema)}.{quote_name(name)}"
            )
        server.query("; ".join([*statements, f"DROP DATABASE {STAGING_SCHEMA}"]))

    def _import_definitions(self, folder: PurePosixPath, server: SqlServer) -> None:
        """A definition that the server refuses is named, and does not keep the site from being restored."""
        fit = create_dump_filter(self.engine, self.account)
        mysql = f"{server.mysql} --force --database={shlex.quote(self.schema)}"
        # Before a view, mysqldump drops the table of that name.
        for name, edit in ((PROGRAMS, ""), (VIEWS, "/^DROP TABLE IF EXISTS /d")):
            script = (
                f"errors=$({fit} | sed '{edit}' | {mysql} 2>&1); code=$?; printf '%s\\n' \"$errors\" >&2; "
                'case "$errors" in *ERROR*) exit 1 ;; esac; exit $code'
            )
            try:
                server.load(str(folder / name), script)
            except ActionFailed as error:
                refusals = SERVER_ERROR.findall(error.output)
                if len(refusals) < max(1, len(re.findall("^ERROR", error.output, re.MULTILINE))):
                    raise
                LOG.warning("a part of %s of %s is only in the backup: %s", name, folder.name, "; ".join(refusals))

    def _disable_repeated_events(self) -> None:
        """Each SQL node runs its own events, and all of them work on the same tables."""
        enabled = set()
        for server in self.servers:
            for name, definition in server.query(
                "SELECT HEX(event_name), HEX(event_definition) FROM information_schema.events "
                f"WHERE event_schema = {quote_sql(self.schema)} AND status = 'ENABLED'"
            ):
                if (name, definition) in enabled:
                    event = f"{quote_name(self.schema)}.{quote_name(bytes.fromhex(name).decode())}"
                    server.query(f"SET NAMES utf8mb4; ALTER DEFINER = {self.account} EVENT {event} DISABLE")
                    LOG.warning("the event %s is disabled on %s: another SQL node runs it", event, server.name)
                enabled.add((name, definition))
