"""The import, in Python, and the running site, in PHP, adapt a table in the same way and with the same messages."""

import json
import subprocess

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from provisioning.dumps import ndb
from provisioning.dumps.definitions import parse_table
from provisioning.dumps.findings import Findings
from provisioning.dumps.tables import BLOB_TYPES, FIXED_BYTES, Table
from provisioning.dumps.tokens import Tokens
from tests.dumps.test_dump_tables import ADAPTED, NARROWED, REFUSED
from tests.support.live_plugins import SCRIPTS

NAMES = ["a", "B", "c d", "ä" * 60, "7"]
LENGTHS = st.sampled_from([1, 67, 68, 191, 767, 768, 1023, 3070, 3071, 7498, 16383, 16384]) | st.integers(1, 9000)
TYPES = st.one_of(
    st.builds("{}({})".format, st.sampled_from(["varchar", "VARCHAR", "varbinary", "char", "binary"]), LENGTHS),
    st.builds("varchar({})".format, LENGTHS),
    st.sampled_from(sorted(BLOB_TYPES | FIXED_BYTES.keys())),
)
CHARSETS = ["", "", *(f" CHARACTER SET {name}" for name in ndb.CHARACTER_SIZES), " COLLATE utf8_bin"]
ATTRIBUTES = ["", " NOT NULL", " DEFAULT 'x'", " DEFAULT 0", " DEFAULT null", " NOT NULL AUTO_INCREMENT", " UNIQUE"]
ATTRIBUTES += [" AS (1)", " AS (1) STORED"]
ACTIONS = ["", " ON DELETE CASCADE", " ON UPDATE CASCADE", " ON DELETE SET NULL"]


@st.composite
def tables(draw) -> str:
    def choose(choices):
        return draw(st.sampled_from(choices))

    names = [f"`{name}`" for name in draw(st.lists(st.sampled_from(NAMES), min_size=1, unique=True))]
    items = [f"{name} {draw(TYPES)}{choose(CHARSETS)}{choose(ATTRIBUTES)}" for name in names]
    parts = st.sampled_from([*(name + length for name in names for length in ("", "(10)", "(800)")), "(1 + 1)"])
    for kind in draw(st.lists(st.sampled_from(["PRIMARY", "UNIQUE", "", "FULLTEXT"]), max_size=3, unique=True)):
        items.append(f"{kind} KEY {choose(['', 'k'])} ({', '.join(draw(st.lists(parts, min_size=1, max_size=3)))})")
    if draw(st.booleans()):
        items.append(f"FOREIGN KEY ({choose(names)}) REFERENCES p (id){choose(ACTIONS)}")
    return f"({', '.join(items)}){choose(['', ' ENGINE=InnoDB'])}{choose(CHARSETS)}"


@pytest.fixture(scope="module")
def adapt_in_php():
    with subprocess.Popen(["php", SCRIPTS / "adapt.php"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as php:

        def adapt(sql: str) -> list:
            php.stdin.write(json.dumps(sql).encode() + b"\n")
            php.stdin.flush()
            return json.loads(php.stdout.readline())

        yield adapt


def parse(definition: str) -> Table:
    return parse_table("t", Tokens.parse(definition.encode()))


def assert_same_result(adapt_in_php, definition: str) -> None:
    table, findings = parse(definition), Findings()
    ndb.adapt_table(table, findings)
    sql, remarks, problems = adapt_in_php(f"CREATE TABLE t {definition}")
    assert (remarks, problems) == (findings.remarks, findings.problems)
    # The import writes each statement's strings on one line.
    assert sql.replace("(\n'", "(\\n'") + ";\n" == table.render()


@pytest.mark.parametrize(
    "definitions", [NARROWED, *(case[0] for case in ADAPTED + REFUSED)], ids=lambda text: text[:60]
)
def test_cases_of_the_import(adapt_in_php, definitions: str) -> None:
    assert_same_result(adapt_in_php, f"({definitions}) ENGINE=MyISAM ROW_FORMAT=FIXED CHARSET=utf8mb4")


@pytest.mark.parametrize("kind", sorted(BLOB_TYPES | FIXED_BYTES.keys()))
def test_each_type_has_the_same_size(adapt_in_php, kind: str) -> None:
    """The message about a row that is too wide has its size."""
    assert_same_result(adapt_in_php, f"(a {kind}, {', '.join(f'c{number} char(255)' for number in range(30))})")


@pytest.mark.parametrize("count", [ndb.COLUMNS_MAX, ndb.COLUMNS_MAX + 1])
def test_limit_of_columns(adapt_in_php, count: int) -> None:
    assert_same_result(adapt_in_php, f"({', '.join(f'c{number} int' for number in range(count))})")


@pytest.mark.slow
@settings(max_examples=300, derandomize=True)
@given(definition=tables())
def test_generated_tables(adapt_in_php, definition: str) -> None:
    assert_same_result(adapt_in_php, definition)


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        (
            "CREATE TABLE t ENGINE = InnoDB AS SELECT COUNT(*), a>=1 FROM u",
            "CREATE TABLE t ENGINE=ndbcluster AS SELECT COUNT(*), a>=1 FROM u",
        ),
        (
            "CREATE TABLE t (a int) ENGINE MyISAM SELECT engine = 1 FROM u",
            "CREATE TABLE t (a int) ENGINE=ndbcluster SELECT engine = 1 FROM u",
        ),
        (
            "create table d.t (a int) /*!50100 engine='InnoDB' */ comment 'v2';",
            "CREATE TABLE `d`.`t` (\n  `a` int\n) ENGINE=ndbcluster COMMENT='v2'",
        ),
        (
            "CREATE TABLE t (a int, -- it's\n b character varying(9000))",
            "CREATE TABLE `t` (\n  `a` int,\n  `b` text\n) ENGINE=ndbcluster",
        ),
        (
            "CREATE TABLE t (a int REFERENCES p(id))",
            "CREATE TABLE `t` (\n  `a` int REFERENCES p(id)\n) ENGINE=ndbcluster",
        ),
        ("CREATE TABLE t LIKE u", ""),
        ("CREATE TABLE t (LIKE u)", ""),
        ("CREATE TABLE t (a int", ""),
        ("CREATE TABLE t (a int, a text)", ""),
        ("CREATE TEMPORARY TABLE t (a text, KEY (a(9))) ENGINE=InnoDB", ""),
        ("ALTER TABLE missing ADD a int", ""),
        ("CREATE TABLE t (a int); CREATE TABLE u (a int)", ""),
        ("CREATE", ""),
    ],
)
def test_statements_that_only_plugins_write(adapt_in_php, sql: str, expected: str) -> None:
    assert adapt_in_php(sql)[0] == (expected or sql)
