"""Replaces the types, collations and defaults that only MariaDB has by those of MySQL."""

import re

from provisioning.dumps.findings import Findings
from provisioning.dumps.tables import BLOB_TYPES, FIXED_BYTES, STRING_TYPES, Table

# A dump has the values of these types as text, of at most this many characters.
TEXT_LENGTHS = {"uuid": 36, "inet4": 15, "inet6": 45}
COLLATION = re.compile(r"(utf8(?:mb[34])?|latin1)_\w*(?:uca1400|nopad)\w*")
CALL = re.compile(r"(?!current_timestamp|now\b|localtime)\w+\(", re.IGNORECASE)


def translate_table(table: Table, findings: Findings) -> None:
    """Change `table` so that MySQL accepts it."""
    table.collation = _translate_collation(table.collation, findings)
    for column in table.columns.values():
        column.collation = _translate_collation(column.collation, findings)
        if length := TEXT_LENGTHS.get(column.type):
            findings.remarks.append(
                f"store {table.name}.{column.name} as varchar({length}): MySQL has no type {column.type}"
            )
            column.type, column.arguments = "varchar", f"({length})"
        elif column.type not in BLOB_TYPES | STRING_TYPES | FIXED_BYTES.keys():
            findings.problems.append(f"the table {table.name} has the unknown type {column.type} in {column.name}")
        if CALL.match(column.default):
            column.default = f"({column.default})"


def _translate_collation(name: str, findings: Findings) -> str:
    match = COLLATION.fullmatch(name)
    if not match:
        return name
    if name.endswith(("_bin", "_cs")):
        ending = "bin"
    elif match[1] == "latin1":
        ending = "swedish_ci"
    else:
        ending = "0900_as_ci" if name.startswith("utf8mb4") and name.endswith("_as_ci") else "unicode_520_ci"
    findings.remarks.append(f"compare texts by {match[1]}_{ending}: MySQL has no collation {name}")
    return f"{match[1]}_{ending}"
