"""What the plan of an import has counted, and the comparison of the new site with it."""

import shlex
from collections.abc import Mapping
from dataclasses import dataclass

from clients.ssh import Shell
from common.errors import ActionFailed
from common.text import escape_line, limit_list
from environments.model import Machine
from provisioning.actions.sql_node import MYSQL_COMMAND, Database
from provisioning.dumps.tokens import quote_name
from provisioning.nas.jobs import on_files

COUNT_TIMEOUT_S = 3600
TABLES_MAX = 5  # in a message
ADVICE = "The old site's folder may have changed during the import"


@dataclass(frozen=True)
class Inventory:
    """`rows` has the least and the most rows of each table: REPLACE and INSERT IGNORE may merge some."""

    files: int
    size_bytes: int
    rows: Mapping[str, tuple[int, int]]

    def __str__(self) -> str:
        rows = sum(most for _, most in self.rows.values())
        return f"{_describe_files(self.files, self.size_bytes)}, and {rows} rows in {len(self.rows)} tables"

    def check_files(self, shell: Shell, machine: Machine, folder: str) -> None:
        """Raise ActionFailed unless `folder` on the machine has the planned files and bytes."""
        total = """awk '{ bytes += $1 } END { printf "%.0f %.0f", NR, bytes }'"""
        script = rf"find {shlex.quote(folder)} -type f -printf '%s\n' | {total}"
        files, size_bytes = map(int, shell.check(machine, on_files(script), timeout_s=COUNT_TIMEOUT_S).split())
        if (files, size_bytes) != (self.files, self.size_bytes):
            planned = _describe_files(self.files, self.size_bytes)
            raise ActionFailed(
                f"the plan has {planned}, but {folder} has {_describe_files(files, size_bytes)}. {ADVICE}",
                machine=machine.name,
            )

    def check_rows(self, database: Database) -> None:
        """Raise ActionFailed unless each table of the site has the planned rows."""
        names, schema = [*map(_decode_name, self.rows)], quote_name(database.site.database)
        # SUM reads the rows. An engine may answer COUNT(*) from its statistics.
        queries = "".join(f"SELECT COALESCE(SUM(1), 0) FROM {schema}.{quote_name(name)};\n" for name in names)
        command = f"{MYSQL_COMMAND} --default-character-set=utf8mb4"
        counts = database.shell.check(database.machine, command, stdin=queries, timeout_s=COUNT_TIMEOUT_S).split()
        differences = [
            f"{escape_line(name)} has {count} rows instead of {most}"
            for name, (least, most), count in zip(names, self.rows.values(), map(int, counts), strict=True)
            if not least <= count <= most
        ]
        if differences:
            listed = ", ".join(limit_list(differences, TABLES_MAX))
            raise ActionFailed(f"the database differs from the plan: {listed}. {ADVICE}", machine=database.machine.name)


def _describe_files(files: int, size_bytes: int) -> str:
    return f"{files} file{'s' * (files != 1)} of {size_bytes} bytes"


def _decode_name(name: str) -> str:
    """A name that is not UTF-8 is imported as MySQL's latin1."""
    encoded = name.encode(errors="surrogateescape")
    try:
        return encoded.decode()
    except UnicodeDecodeError:
        return encoded.decode("cp1252", errors="replace")
