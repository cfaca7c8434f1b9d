"""Adds the shortened indexes that the site's tables lack (docs/plugins.md#indexes)."""

import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Any

from common.errors import ActionFailed
from common.scripts import read_script
from environments.model import Machine
from environments.roles import Role
from provisioning.action import Interruption
from provisioning.actions.sql_node import BEFORE_ALTER, MYSQL_COMMAND, Database, quote_sql
from provisioning.dumps.declarations import INDEX_START, Declaration, list_declarations, list_missing_keys
from provisioning.dumps.tables import Column, Key, KeyPart, Table
from provisioning.dumps.tokens import quote_name
from provisioning.nas.jobs import on_files

FOLDERS = ("plugins", "mu-plugins", "themes")
NOTICES = "option_name LIKE 'haproof_ndb_notice_%'"  # see provisioning/php/ndb-notices.php
LEFT_OUT = re.compile(r"leave out the index (\w+) of (\w+):")
ROWS_PER_S = 50_000  # that NDB adds to an index; a data node needed 1.5 s of one core for 100,000
TIMEOUT_S = 3600


def create_search_script(export: str) -> str:
    """The script that prints each source file that may declare an index with several parts, and a NUL after it."""
    folders = (f"{export}/wp-content/{name}" for name in FOLDERS)
    return read_script(__file__, "print-matching-sources.sh", INDEX_START, *folders)


@dataclass(frozen=True)
class IndexesAdded:
    """Adds an index that a plugin declares and NDB can have in part, if its table lacks it. The site goes on.

    The database does not keep what was left out of a table, so the definitions come from the plugins' files.
    """

    database: Database
    running_machines: Callable[[], Collection[Machine]]
    name: str = "indexes of plugins"

    @property
    def _file_server(self) -> Machine:
        return self.database.environment.with_role(Role.NFS)[0]

    def _read(self, columns: str, source: str) -> list[list[Any]]:
        return self.database.select(columns, source, f"USE {quote_name(self.database.site.database)}; ")

    def _read_tables(self) -> dict[str, Table]:
        """The site's tables in NDB, with what decides about their indexes."""
        in_schema = "WHERE table_schema = SCHEMA()"
        names = self._read("table_name", f"information_schema.tables {in_schema} AND engine = 'ndbcluster'")
        tables = {name: Table(name) for [name] in sorted(names)}
        fields = (
            "table_name, column_name, CONVERT(data_type, CHAR), character_maximum_length, character_set_name, extra"
        )
        for table, name, kind, length, charset, extra in self._read(fields, f"information_schema.columns {in_schema}"):
            column = Column(name, kind, f"({length})", charset=charset or "", attributes=extra.split())
            column.expression = extra if "VIRTUAL" in extra else ""
            tables.get(table, Table("")).columns[name.lower()] = column
        source = f"information_schema.statistics {in_schema} ORDER BY table_name, index_name, seq_in_index"
        keys: dict[tuple[str, str], list[KeyPart]] = {}
        for table, index, name in self._read("table_name, index_name, column_name", source):
            keys.setdefault((table, index), []).append(KeyPart(name or ""))
        for (table, index), parts in keys.items():
            tables.get(table, Table("")).keys.append(Key("", index, parts))
        return tables

    def _read_declarations(self) -> list[Declaration]:
        script = on_files(create_search_script(str(self.database.environment.nfs.export)))
        sources = self.database.shell.check(self._file_server, script).split("\0")
        return [declaration for source in sources for declaration in list_declarations(source)]

    def _list_missing(self) -> list[tuple[str, Key]]:
        """Each index with the name of its table; none if there is no site."""
        tables = self._read_tables() if self.database.exists() else {}
        if "wp_options" not in tables:
            return []
        notices = self._read("option_value", f"wp_options WHERE {NOTICES}")
        left_out = [found for [text] in notices for found in LEFT_OUT.findall(text)]
        declarations = self._read_declarations()
        return [
            (name, key)
            for name, table in tables.items()
            for key in list_missing_keys(table, declarations, [index for index, of in left_out if of == name])
        ]

    def _describe(self, table: str, key: Key) -> str:
        columns = ", ".join(part.column for part in key.parts)
        step = f"add the index {f'{key.name} ' if key.name else ''}on {columns} to {table}"
        if len(self.database.nodes) > 1:
            return step
        [[rows]] = self._read("COUNT(*)", quote_name(table))
        seconds = rows // ROWS_PER_S
        return Interruption(step, "writes to this table wait", seconds) if seconds > 1 else step

    def pending(self) -> Sequence[str]:
        """A line for each index; none before the SQL node and the file server run. Raises ActionFailed."""
        if not {self.database.machine, self._file_server} <= {*self.running_machines()} or not self.database.ready():
            return []
        return [self._describe(table, key) for table, key in self._list_missing()]

    def apply(self) -> None:
        """Add them without a copy of the table; raises ActionFailed.

        An SQL node lets its own writes to the table wait meanwhile, so one that does not serve the site is preferred.
        """
        nodes = self.database.nodes
        node = min(nodes, key=Database.serves_site) if len(nodes) > 1 else nodes[0]
        for table, key in self._list_missing():
            outdated = quote_sql(f"leave out the index {key.name} of {table}:")
            statements = (
                f"{BEFORE_ALTER}USE {quote_name(node.site.database)};\n"
                f"ALTER TABLE {quote_name(table)} ALGORITHM=INPLACE, ADD {key.render()};\n"
                f"UPDATE wp_options SET option_value = '' WHERE {NOTICES} AND LOCATE({outdated}, option_value);\n"
            )
            done = node.shell.run(node.machine, MYSQL_COMMAND, stdin=statements, timeout_s=TIMEOUT_S)
            if done.exit_code:
                raise ActionFailed(
                    f"cannot add the index {key} to {table}; if NDB is at a limit, raise ndb.data_memory_mib, or "
                    "MaxNoOfOrderedIndexes in ndb.parameters",
                    machine=node.machine.name,
                    output=done.stderr,
                )
