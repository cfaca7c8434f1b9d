"""The reader returns the values that a dump has, in every spelling and wherever its chunks end."""

from collections.abc import Callable, Iterator

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st
from pymysql.converters import escape_string

from provisioning.dumps import statements
from provisioning.dumps.errors import DumpError
from provisioning.dumps.statements import Row, Statement, escape_line_breaks, parse_value, read_statements

PIECES = ["'", '"', "`", "\\", "\n", "\r\n", "\0", "\x1a", ";", "),(", ");\n", "-- ", "#", "/*", "*/", "ü", "🌳", "%"]
TEXTS = st.lists(st.sampled_from([*PIECES, "\n) ENGINE=ndbcluster", "a" * 300]), max_size=6).map("".join)
Spelling = Callable[[str], str]
SPELLINGS: list[Spelling] = [
    lambda text: f"'{escape_string(text)}'",
    lambda text: f"_binary '{escape_string(text)}'",
    lambda text: "'" + text.replace("\\", "\\\\").replace("'", "''") + "'",
    lambda text: '"' + text.replace("\\", "\\\\").replace('"', '""') + '"',
    lambda text: f"X'{text.encode().hex()}'",
    lambda text: f"UNHEX('{text.encode().hex()}')",
]
ROWS = st.lists(st.lists(TEXTS, min_size=1, max_size=3), min_size=1, max_size=4)
SEEDED = settings(max_examples=150, deadline=None, database=None)


def split(sql: bytes, chunk_bytes: int) -> list[bytes]:
    return [sql[start : start + chunk_bytes] for start in range(0, len(sql), chunk_bytes)]


def write_insert(rows: list[list[str]], spelling: Spelling, gap: str) -> bytes:
    values = f",{gap}".join(f"({f',{gap}'.join(map(spelling, row))})" for row in rows)
    return f"INSERT INTO `a;'(values` VALUES{gap}{values}{gap};".encode()


@seed(47)
@SEEDED
@given(ROWS, st.sampled_from(SPELLINGS), st.sampled_from(["", " ", "\t", "\r\n"]), st.integers(1, 400))
def test_values_are_read_and_written_unchanged(
    rows: list[list[str]], spelling: Spelling, gap: str, chunk_bytes: int
) -> None:
    sql = b"-- it's\n/* ; */ SET a = ';' # ;\n;" + write_insert(rows, spelling, gap) + b"COMMIT;"
    parts = list(read_statements(split(sql, chunk_bytes)))
    assert parts == list(read_statements([sql]))
    assert [part.text.split()[0] for part in parts if isinstance(part, Statement)] == [b"SET", b"INSERT", b"COMMIT"]
    written = [[escape_line_breaks(value) for value in part.values] for part in parts if isinstance(part, Row)]
    assert [[parse_value(value).decode() for value in row] for row in written] == rows
    assert not set(b"\0\r\n") & {byte for row in written for value in row for byte in value}
    assert parts[-1].line == sql.count(b"\n") + 1


@seed(47)
@SEEDED
@given(ROWS, st.sampled_from(SPELLINGS), st.data())
def test_statement_that_is_cut_off_anywhere_is_an_error(
    rows: list[list[str]], spelling: Spelling, data: st.DataObject
) -> None:
    sql = write_insert(rows, spelling, " ")
    with pytest.raises(DumpError, match="cut off"):
        list(read_statements([sql[: data.draw(st.integers(1, len(sql) - 1))]]))


@pytest.mark.parametrize("rest", ["(1,)", "()", "((SELECT 1))", "(sleep(1))", "(1) ON DUPLICATE KEY UPDATE a=1", "1"])
def test_anything_but_plain_values_is_an_error(rest: str) -> None:
    with pytest.raises(DumpError, match="line 2 has an INSERT with something other"):
        list(read_statements([f"\nINSERT INTO a VALUES {rest};".encode()]))


def test_rows_arrive_before_their_statement_ends() -> None:
    def generate() -> Iterator[bytes]:
        yield b"INSERT INTO a VALUES "
        yield from [b"(1,'text'),"] * 100
        pytest.fail("the reader has read far beyond the first row")

    assert next(part for part in read_statements(generate()) if isinstance(part, Row)).values == [b"1", b"'text'"]


def test_string_without_an_end_is_read_only_up_to_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(statements, "ROW_MIB_MAX", 1)
    chunks = iter([b"INSERT INTO a VALUES ('", *[b"a" * 2**18] * 20])
    with pytest.raises(DumpError, match="more than 1 MiB"):
        list(read_statements(chunks))
    assert len(list(chunks)) >= 15
