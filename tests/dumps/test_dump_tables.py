"""The rules for MariaDB and NDB change a table's definition, and report each change."""

import pytest

from provisioning.dumps.definitions import parse_table
from provisioning.dumps.findings import Findings
from provisioning.dumps.mariadb import translate_table
from provisioning.dumps.ndb import adapt_table
from provisioning.dumps.tokens import Tokens

# Definitions; a part of the adapted table; a part of the remark.
ADAPTED = [
    ("a varchar(8000) DEFAULT NULL, b varchar(191)", "`a` text DEFAULT NULL,\n  `b` varchar(191)", "store a of t as"),
    ("a varchar(8000) NOT NULL DEFAULT 'x'", "`a` text NOT NULL DEFAULT ('x')", "as text"),
    ("a varchar(16384)", "`a` mediumtext", "as text"),
    ("a varchar(7498)", "`a` text", "as text"),  # NDB adds a hidden key
    ("a varchar(7498), b int PRIMARY KEY", "`a` varchar(7498)", ""),
    ("a varbinary(40000)", "`a` blob", "as text"),
    ("a varchar(8000) CHARACTER SET latin1", "`a` varchar(8000) CHARACTER SET latin1", ""),
    ("a varchar(200), UNIQUE KEY u (a(191))", "UNIQUE KEY `u` (`a`)", "make whole values unique"),
    ("a varchar(200) NOT NULL, PRIMARY KEY (a(191))", "PRIMARY KEY (`a`)", "make whole values unique"),
    ("a varchar(255), KEY k (a(191) DESC) USING HASH", "KEY `k` (`a`(191))\n", ""),
    ("a text, KEY k (a(191))", "`a` text\n)", "leave out the index k of t: NDB does not index texts"),
    ("a varchar(2000), KEY k (a(191))", "`a` varchar(2000)\n)", "up to 3072 bytes"),
    ("a int, KEY k ((a + 1))", "`a` int\n)", "does not index expressions"),
    ("a bit(1), KEY k (a)", "`a` bit(1)\n)", "does not index bits"),
    (
        "a int, b varchar(255), c text, KEY k (a, b(100), c(80))",
        "  KEY `k` (`a`,`b`(100))\n",
        "shorten the index k of t to a, b: NDB does not index texts",
    ),
    ("a int, b text, c int, KEY k (a, b(9), c)", "  KEY `k` (`a`)\n", "shorten the index k of t to a:"),
    ("a text, b int, KEY k (a(9), b)", "`b` int\n)", "leave out the index k"),
    (
        "a varchar(500), b varchar(500), c text, KEY k (a(9), b(9), c(9))",
        "KEY `k` (`a`(9))\n",
        "to a: NDB indexes whole",
    ),
    ("a int, KEY k (a, (a + 1))", "KEY `k` (`a`)\n", "to a: NDB does not index expressions"),
    ("a int, b bit(1), KEY (a, b)", "KEY (`a`)\n", "shorten the index on a, b of t to a: NDB does not index bits"),
    ("a int, b int AS (a + 1), KEY k (a, b)", "KEY `k` (`a`)\n", "to a: NDB does not index virtual columns"),
    ("a int, b text, KEY k (a), KEY l (a, b(9))", "KEY `k` (`a`),\n  KEY `l` (`a`)\n", "shorten the index l"),
    (
        "a text COLLATE utf8mb4_bin, b int, UNIQUE KEY u (b, a(100))",
        "`a_first_100` varchar(100) COLLATE utf8mb4_bin GENERATED ALWAYS AS (left(`a`,100)) STORED INVISIBLE,\n"
        "  UNIQUE KEY `u` (`b`,`a_first_100`)",
        "keep the index u of t unique",
    ),
    (
        "a varchar(2000) NOT NULL, PRIMARY KEY (a(100))",
        "UNIQUE KEY `former_primary_key` (`a_first_100`)",
        "keep the index PRIMARY",
    ),
    ("a text BINARY, UNIQUE KEY u (a(9))", "`a_first_9` varchar(9) binary GENERATED", "keep the index u"),
    ("a int NOT NULL AUTO_INCREMENT, UNIQUE KEY a (a)", "PRIMARY KEY (`a`),\n  UNIQUE KEY", "add a primary key"),
    ("a int, FOREIGN KEY (a) REFERENCES p (id) ON UPDATE CASCADE", "REFERENCES `p` (`id`)\n", "no ON UPDATE CASCADE"),
    ("a text NOT NULL DEFAULT 'none'", "DEFAULT ('none')", ""),
    ("a uuid NOT NULL DEFAULT uuid()", "varchar(36) NOT NULL DEFAULT (uuid())", "MySQL has no type uuid"),
    ("a datetime DEFAULT current_timestamp() ON UPDATE now()", "DEFAULT current_timestamp() ON UPDATE now()", ""),
    ("a text COLLATE utf8mb4_uca1400_ai_ci", "COLLATE utf8mb4_unicode_520_ci", "no collation utf8mb4_uca1400_ai_ci"),
    ("a text COLLATE utf8mb4_nopad_bin", "COLLATE utf8mb4_bin", "no collation"),
    ("a longtext CHECK (json_valid(`a`))", "CHECK (json_valid(`a`))", ""),
    (
        "a enum('x,y','it''s') DEFAULT 'x,y' COMMENT 'KEY (\n'",
        "enum('x,y','it''s') DEFAULT 'x,y' COMMENT 'KEY (\\n'",
        "",
    ),
    ("a decimal(9,2) DEFAULT -1.50e0, b bit(2) DEFAULT b'1'", "-1.50e0,\n  `b` bit(2) DEFAULT b'1'", ""),
]
# Definitions; a part of the problem.
REFUSED = [
    ("a text, FULLTEXT KEY f (a)", "the FULLTEXT index f"),
    ("a text, UNIQUE KEY u (a) USING HASH", "the unique index u, and NDB does not index texts"),
    ("a int NOT NULL AUTO_INCREMENT, KEY a (a)", "AUTO_INCREMENT and no primary key"),
    ("a int, b text, FOREIGN KEY (a) REFERENCES p (id) ON DELETE CASCADE", "a foreign key that NDB cannot have"),
    ("a vector(3)", "the unknown type vector"),
    ("a int, KEY k (b)", "no such column"),
    (", ".join(f"c{number} char(255)" for number in range(30)), "rows of up to 30608 bytes"),
]
# A row that is too wide, and whose strings all have an index.
NARROWED = ", ".join(["a int", *(f"c{number} varchar(700), KEY k{number} (a, c{number})" for number in range(11))])


def adapt(definitions: str) -> tuple[str, Findings]:
    table = parse_table("t", Tokens.parse(f"({definitions}) ENGINE=MyISAM ROW_FORMAT=FIXED CHARSET=utf8mb4".encode()))
    findings = Findings()
    translate_table(table, findings)
    adapt_table(table, findings)
    return table.render(), findings


@pytest.mark.parametrize(("definitions", "expected", "remark"), ADAPTED)
def test_table_is_adapted(definitions: str, expected: str, remark: str) -> None:
    sql, findings = adapt(definitions)
    assert expected in sql
    assert sql.endswith("\n) ENGINE=ndbcluster DEFAULT CHARSET=utf8mb4;\n")
    assert findings.problems == []
    assert [remark in line for line in findings.remarks] == ([True] if remark else [])


@pytest.mark.parametrize("definitions", [case[0] for case in ADAPTED])
def test_adapted_table_stays_as_it_is(definitions: str) -> None:
    sql, _ = adapt(definitions)
    assert adapt(sql[sql.index("(") + 1 : sql.rindex(")")]) == (sql, Findings())


def test_index_ends_before_a_column_that_becomes_a_text() -> None:
    sql, findings = adapt(NARROWED)
    assert "`c0` text" in sql
    assert "KEY `k0` (`a`),\n  KEY `k1` (`a`,`c1`)" in sql
    assert findings.remarks[1:] == ["shorten the index k0 of t to a: NDB does not index texts"]


@pytest.mark.parametrize(("definitions", "problem"), REFUSED)
def test_table_that_cannot_be_adapted_is_a_problem(definitions: str, problem: str) -> None:
    assert [problem in line for line in adapt(definitions)[1].problems] == [True]
