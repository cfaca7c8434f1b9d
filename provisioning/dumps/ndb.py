"""The rules that adapt a table to NDB. They need only its definition: no dump, no rows and no server.

No value gets shorter, and every change is a remark. The limits are in the MySQL manual under “Known Limitations of NDB
Cluster”.

The running site has the same rules in provisioning/php/ndb-rules.php. Change both: tests/plugins/test_same_rules.py
requires the same tables and the same messages.
"""

from dataclasses import replace

from provisioning.dumps.findings import Findings
from provisioning.dumps.tables import BLOB_TYPES, FIXED_BYTES, STRING_TYPES, TEXT_TYPES, Column, Key, KeyPart, Table
from provisioning.dumps.tokens import quote_name

KEY_SIZE_MAX, ROW_SIZE_MAX = 3072, 30000  # bytes
COLUMNS_MAX = 512
# The bytes of a text or blob in the row itself, with its header; NDB stores the rest in another table.
TEXT_BYTES, JSON_BYTES = 272, 4016
HIDDEN_KEY_BYTES = 8  # in a table without a primary key
TEXT_MAX_BYTES = 65535  # in the types text and blob
FORMER_PRIMARY_KEY = "former_primary_key"  # the name of a primary key that has become a unique index
CHARACTER_SIZES = {"latin1": 1, "ascii": 1, "binary": 1, "utf8": 3, "utf8mb3": 3}  # bytes; any other has at most 4


def adapt_table(table: Table, findings: Findings) -> None:
    """Change `table` so that NDB accepts it. What needs the owner's decision is added to the problems."""
    if unknown := [p.column for key in table.keys for p in key.parts if p.column.lower() not in {"", *table.columns}]:
        findings.problems.append(f"the table {table.name} has an index on {unknown[0]}, and no such column")
        return
    _adapt_keys(table, findings)
    _require_primary_key(table, findings)
    _narrow_row(table, findings)
    _adapt_foreign_keys(table, findings)
    for column in table.columns.values():
        if column.type in BLOB_TYPES and column.default.upper() not in ("", "NULL") and column.default[0] != "(":
            column.default = f"({column.default})"  # MySQL accepts only an expression there
    if len(table.columns) > COLUMNS_MAX:
        findings.problems.append(f"the table {table.name} has more than the {COLUMNS_MAX} columns that NDB allows")


def _count_string_bytes(table: Table, column: Column) -> int:
    charset = column.charset or column.collation or table.charset or table.collation
    return column.length * (1 if "binary" in column.type else CHARACTER_SIZES.get(charset.partition("_")[0], 4))


def count_column_bytes(table: Table, column: Column) -> int:
    """The most bytes that a column needs in a row or in a key. NDB aligns columns to four bytes."""
    if column.type in BLOB_TYPES:
        return JSON_BYTES if column.type == "json" else TEXT_BYTES
    if column.type in STRING_TYPES:
        count = _count_string_bytes(table, column) + (2 if column.type.startswith("var") else 0)
    else:
        count = FIXED_BYTES.get(column.type, 8)
    return -(-count // 4) * 4


def _explain_key(table: Table, key: Key) -> str:
    """Why NDB cannot index the whole columns of `key`; empty if it can."""
    if not all(part.column for part in key.parts):
        return "NDB does not index expressions"
    columns = [table.columns[part.column.lower()] for part in key.parts]
    if any(column.type in BLOB_TYPES for column in columns):
        return "NDB does not index texts"
    if any(column.type == "bit" for column in columns):
        return "NDB does not index bits"
    if any(column.expression and not column.is_stored for column in columns):
        return "NDB does not index virtual columns"
    if sum(count_column_bytes(table, column) for column in columns) > KEY_SIZE_MAX:
        return f"NDB indexes whole columns, up to {KEY_SIZE_MAX} bytes"
    return ""


def _adapt_keys(table: Table, findings: Findings) -> None:
    kept = []
    for key in table.keys:
        reason = _explain_key(table, key)
        if key.kind in ("FULLTEXT", "SPATIAL"):
            findings.problems.append(
                f"the table {table.name} has the {key.kind} index {key}, and NDB has none of this kind: remove the "
                "index, and the plugin that searches with it"
            )
        elif reason and not key.is_unique:
            kept += shorten_key(table, key, findings)
        elif reason:
            kept.append(_index_copies(table, key, reason, findings))
        elif key.is_unique and any(part.length for part in key.parts):
            findings.remarks.append(
                f"make whole values unique in the index {key} of {table.name}, not their start: NDB indexes whole "
                "columns"
            )
            kept.append(replace(key, parts=[KeyPart(part.column) for part in key.parts]))
        else:
            kept.append(key)
    table.keys = kept


def shorten_key(table: Table, key: Key, findings: Findings) -> list[Key]:
    """The index on the columns before the first one that NDB cannot index; none if no column is left.

    It keeps its name, also if another index has the same columns: plugins look for the name, and may drop the other.
    """
    short, reason = key, ""
    while obstacle := _explain_key(table, short):
        short, reason = replace(short, parts=short.parts[:-1]), obstacle
    if not short.parts:
        findings.remarks.append(f"leave out the index {key} of {table.name}: {reason}")
        return []
    columns = ", ".join(part.column for part in short.parts)
    findings.remarks.append(f"shorten the index {key} of {table.name} to {columns}: {reason}")
    return [short]


def _index_copies(table: Table, key: Key, reason: str, findings: Findings) -> Key:
    """The same uniqueness, on invisible columns in which MySQL keeps a copy of the indexed characters."""
    parts = []
    for part in key.parts:
        if not part.length:
            parts.append(part)
            continue
        source = table.columns[part.column.lower()]
        copy = Column(
            f"{source.name[:50]}_first_{part.length}",
            "varchar" if source.type in TEXT_TYPES | {"char", "varchar"} else "varbinary",
            f"({part.length})",
            modifiers=source.modifiers,
            charset=source.charset,
            collation=source.collation,
            expression=f"(left({quote_name(source.name)},{part.length}))",
            is_stored=True,
            attributes=["INVISIBLE"],
        )
        if table.columns.setdefault(copy.name.lower(), copy) != copy:
            findings.problems.append(f"the table {table.name} has a column {copy.name}; its index {key} needs the name")
        parts.append(KeyPart(copy.name))
    adapted = Key("UNIQUE", FORMER_PRIMARY_KEY if key.kind == "PRIMARY" else key.name, parts)
    if _explain_key(table, adapted):
        findings.problems.append(f"the table {table.name} has the unique index {key}, and {reason}")
    else:
        findings.remarks.append(f"keep the index {key} of {table.name} unique with an invisible column: {reason}")
    return adapted


def _narrow_row(table: Table, findings: Findings) -> None:
    """Store the widest strings as texts until the row fits. Columns of an index come last, and end it."""

    def count_row_bytes() -> int:
        hidden_bytes = 0 if table.primary_key else HIDDEN_KEY_BYTES
        return hidden_bytes + sum(count_column_bytes(table, column) for column in table.columns.values())

    indexed = {part.column.lower() for key in table.keys for part in key.parts}
    needed = {part.column.lower() for key in table.keys if key.is_unique for part in key.parts}
    needed |= {name.lower() for key in table.foreign_keys for name in key.columns}
    candidates = [
        column
        for name, column in table.columns.items()
        if column.type in ("varchar", "varbinary") and name not in needed
        if count_column_bytes(table, column) > TEXT_BYTES
    ]
    candidates.sort(key=lambda column: (column.name.lower() in indexed, -count_column_bytes(table, column)))
    changed = []
    while candidates and count_row_bytes() > ROW_SIZE_MAX:
        column = candidates.pop(0)
        prefix = "medium" if _count_string_bytes(table, column) > TEXT_MAX_BYTES else ""
        column.type, column.arguments = prefix + ("text" if column.type == "varchar" else "blob"), ""
        changed.append(column.name)
    if count_row_bytes() > ROW_SIZE_MAX:
        findings.problems.append(
            f"the table {table.name} has rows of up to {count_row_bytes()} bytes, and NDB allows {ROW_SIZE_MAX}"
        )
    elif changed:
        findings.remarks.append(
            f"store {', '.join(changed)} of {table.name} as text: NDB's rows end at {ROW_SIZE_MAX} bytes"
        )
        if indexed & {name.lower() for name in changed}:
            _adapt_keys(table, findings)


def _require_primary_key(table: Table, findings: Findings) -> None:
    """NDB numbers the rows of a table without a primary key itself, and has one counter per table."""
    counter = next((column for column in table.columns.values() if column.is_auto_increment), None)
    if table.primary_key or not counter:
        return
    for key in table.keys:
        columns = [table.columns.get(part.column.lower()) for part in key.parts]  # an expression has none
        if key.is_unique and all(column and not column.is_nullable for column in columns):
            # The index stays: WordPress's dbDelta would add it again.
            table.keys.insert(0, Key("PRIMARY", "PRIMARY", key.parts))
            findings.remarks.append(f"add a primary key like the index {key} to {table.name}: NDB needs one")
            return
    findings.problems.append(
        f"the table {table.name} has a column with AUTO_INCREMENT and no primary key: make {counter.name} that key"
    )


def _adapt_foreign_keys(table: Table, findings: Findings) -> None:
    has_blob = any(column.type in BLOB_TYPES for column in table.columns.values())
    for key in table.foreign_keys:
        if key.on_delete == "CASCADE" and has_blob:
            findings.problems.append(
                f"the table {table.name} has a foreign key that NDB cannot have, with ON DELETE CASCADE in a table "
                f"with a text: remove the key {key.name or key.columns[0]}"
            )
        elif key.on_update == "CASCADE":
            key.on_update = ""
            findings.remarks.append(
                f"forbid changes of keys of {key.parent} that {table.name} refers to: NDB has no ON UPDATE CASCADE"
            )
