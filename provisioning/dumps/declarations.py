"""Finds the indexes that the source files of plugins declare, and those of them that a table in NDB lacks.

No code of a plugin runs. A declaration only ever becomes an index that is not unique, which changes no query's rows.
"""

import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace

from provisioning.dumps.findings import Findings
from provisioning.dumps.ndb import shorten_key
from provisioning.dumps.tables import Key, KeyPart, Table

# The start of an index with several parts. `grep -P` reads this pattern too.
INDEX_START = r"\b(?:KEY|INDEX)\b[\s`]*+(\w*+)[\s`]*+(?=\([\s`]*+\w++[\s`]*+(?:\([^()]*+\)\s*+)?(?:ASC|DESC)?\s*+,)"
NOT_COLUMNS = frozenset(
    {"", "primary", "unique", "fulltext", "spatial", "key", "index", "constraint", "foreign", "check"}
)
SPECIAL_KIND = re.compile(r"\b(?:PRIMARY|UNIQUE|FULLTEXT|SPATIAL|FOREIGN)\s+$", re.IGNORECASE)
# PHP's variables and escapes, and comments and strings of SQL or PHP that stand between columns.
NOISE = re.compile(r"\$\w+(?:->\w+)*|\\[nrt]|/\*.*?\*/|(?:-- |//|#)[^\n]*|\b(?:COMMENT|DEFAULT) '[^'\n]*'", re.I | re.S)
TABLE_NAME = re.compile(r"""(?<![\w%])(?!EXISTS\b|TABLE\b)(\w+)[\s`'"=>]*$""", re.IGNORECASE)
DEFINITION_LENGTH_MAX = 20000  # characters


@dataclass(frozen=True)
class Declaration:
    """An index in a source file, with what stands around it.

    `table` is the end of its table's name, and is empty if PHP computes that. `columns` are those of the list that the
    index is in. Both are in small letters.
    """

    key: Key
    table: str
    columns: frozenset[str]

    def fits(self, table: Table) -> bool:
        """Whether it is a part of the table's definition. A table with a known name may have got more columns."""
        if not self.columns.issuperset(part.column for part in self.key.parts if part.column):
            return False
        columns = {name for name, column in table.columns.items() if "INVISIBLE" not in column.attributes}
        if self.table:
            return table.name.lower().endswith(f"_{self.table.lstrip('_')}") and self.columns <= columns
        return self.columns == columns


def list_declarations(source: str) -> Iterator[Declaration]:
    """The indexes with several parts in a file of PHP or SQL, apart from unique ones and those for searches."""
    for match in re.finditer(INDEX_START, source, re.IGNORECASE | re.ASCII):
        before = source[max(0, match.start() - DEFINITION_LENGTH_MAX) : match.start()]
        after = NOISE.sub(" ", source[match.end() : match.end() + DEFINITION_LENGTH_MAX])
        if SPECIAL_KIND.search(before[-100:]):
            continue
        parts = [KeyPart("" if item.lstrip()[:1] == "(" else _read_name(item)) for item in _split_list(after[1:])]
        before = NOISE.sub(" ", before)
        start = _find_start_of_list(before)
        columns = frozenset(map(_read_name, _split_list(f"{before[start:]}KEY {after}"))) - NOT_COLUMNS
        name = TABLE_NAME.search(before[:start].removesuffix("(")[-200:])
        yield Declaration(Key("", match[1], parts), name[1].lower() if name else "", columns)


def _read_name(item: str) -> str:
    word = re.search(r"\w+", item)
    return word[0].lower() if word else ""


def _find_start_of_list(text: str) -> int:
    """The position after the last bracket that is still open at the end of `text`; that end if there is none."""
    depth = 0
    for bracket in reversed(list(re.finditer(r"[()]", text))):
        depth += 1 if bracket[0] == ")" else -1
        if depth < 0:
            return bracket.end()
    return len(text)


def _split_list(text: str) -> Iterator[str]:
    """The items before the bracket that closes a list."""
    depth = start = 0
    for sign in re.finditer(r"[(),]", text):
        if depth == 0 and sign[0] != "(":
            yield text[start : sign.start()]
            start = sign.end()
        depth += {"(": 1, ")": -1, ",": 0}[sign[0]]
        if depth < 0:
            return


def list_missing_keys(table: Table, declarations: Iterable[Declaration], left_out: Collection[str]) -> list[Key]:
    """The shortened indexes that the table lacks. `left_out` names indexes of it, wherever they are declared.

    An index that NDB could have whole is not among them: the plugin or the owner has not wanted it.
    """
    missing: list[Key] = []
    for declaration in declarations:
        key = declaration.key
        has_columns = all(part.column in {"", *table.columns} for part in key.parts)
        if not has_columns or not (key.name in left_out or declaration.fits(table)):
            continue
        for short in shorten_key(table, key, Findings()):
            if short != key and not any(_is_same_key(short, other) for other in (*table.keys, *missing)):
                missing.append(replace(short, parts=[KeyPart(table.columns[p.column].name) for p in short.parts]))
    return missing


def _is_same_key(wanted: Key, other: Key) -> bool:
    if wanted.name:
        return wanted.name.lower() == other.name.lower()
    return [part.column for part in wanted.parts] == [part.column.lower() for part in other.parts]
