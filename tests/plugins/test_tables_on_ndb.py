"""Plugins create and change their tables through WordPress, on a real NDB cluster."""

import html
import re
import shutil
from pathlib import Path

import pytest
import requests

from tests.support.live_plugins import SCRIPTS, PluginSite

pytestmark = pytest.mark.plugins
ID = "id int PRIMARY KEY"
UNIQUE_TEXT = f"{ID}, a text, UNIQUE KEY u (a(3))"


def run_all(site: PluginSite, *statements: str) -> None:
    assert [reply for reply in site.run("query", *statements) if reply["error"]] == []


def test_wordpress_itself_needs_no_change(installed_site: PluginSite) -> None:
    assert set(installed_site.list_engines().values()) == {"ndbcluster"}
    assert (installed_site.list_notices(), installed_site.log) == ([], "")


def test_plugin_is_installed_and_updated(site: PluginSite) -> None:
    shutil.copytree(Path(__file__).parent / "shapes", site.root / "wp-content/plugins/shapes")
    assert site.run("activate", "shapes") is None
    assert [engine for name, engine in site.list_engines().items() if "shapes" in name] == 5 * ["ndbcluster"]
    run_all(
        site,
        "INSERT INTO wp_shapes_jobs (hook, args) VALUES ('full', REPEAT('🍐', 8000)), ('default', DEFAULT)",
        "INSERT INTO wp_shapes_classes (slug) VALUES ('a')",
        "INSERT INTO wp_shapes_redirects (url) VALUES (REPEAT('u', 100))",
        "INSERT INTO wp_shapes_entries VALUES (REPEAT('a', 1000), REPEAT('m', 5000))",
    )
    assert site.run("shapes", 2)
    for duplicate in (
        "wp_shapes_classes (slug) VALUES ('A')",
        "wp_shapes_redirects (url) VALUES (REPEAT('u', 101))",
        "wp_shapes_entries (address) VALUES (REPEAT('a', 150))",
    ):
        with pytest.raises(RuntimeError, match="Duplicate entry"):
            site.query(f"INSERT INTO {duplicate}")
    # dbDelta finds differences again, and each of its statements is left without a clause.
    assert {re.sub(r"`\w+`$", "", sql) for sql in site.run("shapes", 2) if "ALTER" in sql} == {"ALTER TABLE "}
    assert site.query("SELECT CHAR_LENGTH(args) FROM wp_shapes_jobs ORDER BY id") == [["8000"], ["4"]]
    assert site.query("SELECT LENGTH(address), LENGTH(message), reply FROM wp_shapes_entries") == [
        ["1000", "5000", "NULL"]
    ]
    assert "database error" not in site.log
    assert any(line.startswith("info shapes: make whole values unique") for line in site.list_notices())


# The table; a statement; patterns that its definition then matches, or with `!` does not match.
ALTERATIONS = [
    (f"{ID}, a text", "ALTER TABLE t ADD KEY k (a(9)), ADD b int AFTER id", ["!`k`", "`b` int.*`a` text"]),
    (f"{ID}, a text, KEY k (a(9))", "DROP INDEX k ON t", ["!`k`"]),
    (f"{ID}, a int, b text, KEY l (a)", "CREATE INDEX k ON t (a, b(9))", [r"KEY `k` \(`a`\)", r"KEY `l` \(`a`\)"]),
    (f"{ID}, a int, b varchar(9), KEY k (a, b)", "ALTER TABLE t MODIFY b text", [r"KEY `k` \(`a`\)"]),
    (f"{ID}, a text", "CREATE UNIQUE INDEX u USING BTREE ON t (a(3))", [r"UNIQUE KEY `u` \(`a_first_3`\)"]),
    (f"{ID}, a int", "ALTER TABLE t ADD KEY k (a DESC) USING HASH, ALGORITHM=INSTANT", [r"KEY `k` \(`a`\)"]),
    (f"{ID}, a int", "ALTER TABLE t ENGINE=MyISAM ROW_FORMAT=COMPRESSED COMMENT 'v2'", ["COMMENT='v2'"]),
    (f"{ID}, engine int", "ALTER TABLE t ALTER engine SET DEFAULT 3, ADD (b int, c int)", ["DEFAULT '3'", "`c` int"]),
    (f"{ID}, a varchar(99), KEY k (a)", "ALTER TABLE t MODIFY a text", ["`a` text", "!`k`"]),
    (f"{ID}, a int, KEY k (a)", "ALTER TABLE t CHANGE a b bigint", [r"KEY `k` \(`b`\)"]),
    (f"{ID}, a int, KEY k (a)", "ALTER TABLE t RENAME INDEX k TO l, RENAME COLUMN a TO b", [r"KEY `l` \(`b`\)"]),
    (f"{ID}, a int, b int, KEY k (a, b), KEY l (a)", "ALTER TABLE t DROP a", [r"KEY `k` \(`b`\)", "!`l`"]),
    (UNIQUE_TEXT, "ALTER TABLE t CHANGE a b longtext", [r"UNIQUE KEY `u` \(`b_first_3`\)", "!a_first"]),
    (UNIQUE_TEXT, "ALTER TABLE t DROP COLUMN a", ["!a_first", "!UNIQUE"]),
    (UNIQUE_TEXT, "ALTER TABLE t DROP KEY u, ADD UNIQUE u (a(5))", [r"`u` \(`a_first_5`\)", "!a_first_3"]),
    (UNIQUE_TEXT, "ALTER TABLE t MODIFY a text COLLATE utf8mb4_bin", [r"`a_first_3`[^\n]*utf8mb4_bin", "UNIQUE"]),
    (f"{ID}, a text, UNIQUE (a(3))", "ALTER TABLE t DROP INDEX a", ["!UNIQUE"]),
    ("a text NOT NULL, PRIMARY KEY (a(3))", f"ALTER TABLE t DROP PRIMARY KEY, ADD {ID}", ["!UNIQUE", "PRIMARY KEY"]),
    ("a int NOT NULL AUTO_INCREMENT UNIQUE, b int", "ALTER TABLE t ADD PRIMARY KEY (b)", [r"PRIMARY KEY \(`b`\)"]),
    (f"{ID}, a varchar(9000) DEFAULT 'x'", "ALTER TABLE t ALTER COLUMN a SET DEFAULT 'y'", ["'y'"]),
    (f"{ID}, a text", "ALTER TABLE t MODIFY a varchar(9)", [r"`a` varchar\(9\)"]),
    (
        f"{ID}, a varchar(9000) CHARSET latin1",
        "ALTER TABLE t CONVERT TO CHARACTER SET utf8mb4",
        ["`a` text", "!latin1"],
    ),
    (
        f"{ID}, a int",
        "ALTER TABLE t ADD CONSTRAINT f FOREIGN KEY (a) REFERENCES t (id) ON UPDATE CASCADE",
        ["`f` FOREIGN"],
    ),
]


@pytest.mark.parametrize(("definitions", "statement", "patterns"), ALTERATIONS, ids=[case[1] for case in ALTERATIONS])
def test_table_is_altered(site: PluginSite, definitions: str, statement: str, patterns: list[str]) -> None:
    run_all(site, f"CREATE TABLE t ({definitions})", statement)
    definition = site.describe("t")
    for pattern in [*patterns, "ENGINE=ndbcluster"]:
        assert bool(re.search(pattern.removeprefix("!"), definition, re.DOTALL)) != pattern.startswith("!"), definition


def test_shortened_index_is_used_by_its_name_and_is_not_added_again(site: PluginSite) -> None:
    run_all(site, f"CREATE TABLE t ({ID}, a int, b text, KEY k (a, b(9)))", "INSERT t VALUES (1, 1, 'x'), (2, 1, 'x')")
    again = "ALTER TABLE t ADD KEY k (a, b(9))", "ALTER TABLE t DROP INDEX k, ADD INDEX k (a, b(20))"
    *changes, read = site.run("query", *again, "SELECT id FROM t USE INDEX (k) WHERE a = 1 AND b = 'x'")
    assert [(reply["sent"], reply["error"]) for reply in changes] == 2 * [("ALTER TABLE `t`", "")]
    assert read["result"] == 2
    assert site.list_notices() == ["info shorten the index k of t to a: NDB does not index texts"]


def test_text_with_a_longer_value_does_not_become_a_varchar(site: PluginSite) -> None:
    run_all(site, f"CREATE TABLE t ({ID}, a text)", "INSERT t VALUES (1, 'plums')", "ALTER TABLE t MODIFY a varchar(4)")
    assert site.query("SELECT a FROM t") == [["plums"]]
    assert site.list_notices() == ["info keep a of t as text: it has longer values"]


def test_unique_index_that_cannot_be_kept_fails(site: PluginSite) -> None:
    replies = site.run("query", f"CREATE TABLE t ({ID}, a bit(2))", "ALTER TABLE t ADD UNIQUE u (a)")
    assert [reply["result"] for reply in replies] == [True, False]
    assert site.list_notices() == ["error the table t has the unique index u, and NDB does not index bits"]


def test_temporary_table_is_like_a_table_of_ndb(site: PluginSite) -> None:
    run_all(site, f"CREATE TABLE t ({UNIQUE_TEXT})", "CREATE TEMPORARY TABLE u LIKE t", "ALTER TABLE u ADD KEY (a(9))")


def test_table_is_created_without_its_fulltext_index_and_adding_one_fails(site: PluginSite) -> None:
    statements = f"CREATE TABLE t ({ID}, a text, FULLTEXT f (a))", "ALTER TABLE t ENGINE=MyISAM, ADD FULLTEXT g (a)"
    assert [reply["result"] for reply in site.run("query", *statements)] == [True, False]
    assert site.list_engines()["t"] == "ndbcluster"
    assert sorted(line[:43] for line in site.list_notices()) == [
        f"error the table t has the FULLTEXT index {name}," for name in "fg"
    ]


def test_savepoint_fails_and_is_reported_although_its_transaction_stays_open(site: PluginSite) -> None:
    replies = site.run(
        "query", "BEGIN", "UPDATE wp_options SET autoload = 'x' WHERE option_name = 'home'", "SAVEPOINT s"
    )
    assert "SAVEPOINT" in replies[-1]["error"]
    assert [line[:27] for line in site.list_notices()] == ["error NDB has no savepoints"]
    assert site.query("SELECT autoload FROM wp_options WHERE option_name = 'home'") == [["yes"]]


STORED_PROGRAMS = {
    "view v": "CREATE OR REPLACE ALGORITHM=MERGE DEFINER=`root`@`localhost` SQL SECURITY INVOKER VIEW `v` AS SELECT 1",
    "trigger g": "/*!50003 CREATE*/ /*!50003 TRIGGER g BEFORE INSERT ON t FOR EACH ROW BEGIN SET @a = 1; END */",
    "procedure p": "create definer = current_user() procedure if not exists p() begin do 1; do 2; end",
    "function f": "-- plugin\nCREATE DEFINER='root'@'localhost' FUNCTION f() RETURNS int DETERMINISTIC RETURN 1",
    "event e": "CREATE EVENT e ON SCHEDULE EVERY 1 DAY DO DO 1",
}


def test_stored_programs_are_refused_unless_there_is_one_sql_node(site: PluginSite, monkeypatch) -> None:
    run_all(site, f"CREATE TABLE t ({ID}, event int, `view` int)", "CREATE INDEX event ON t (event)")
    assert all("does not replicate" in reply["error"] for reply in site.run("query", *STORED_PROGRAMS.values()))
    assert {line.partition(" is refused")[0] for line in site.list_notices()} == {
        f"error the {name}" for name in STORED_PROGRAMS
    }
    monkeypatch.setenv("SETTINGS", '{"has_one_sql_node": true}')
    run_all(site, *STORED_PROGRAMS.values(), *(f"DROP {name}" for name in STORED_PROGRAMS))


def test_only_administrators_see_and_dismiss_notices(site: PluginSite) -> None:
    view = "CREATE VIEW `<b>` AS SELECT 1"
    site.run("query", view)
    site.query("CREATE TABLE u (a int) ENGINE=InnoDB")
    message = "the view &lt;b&gt; is refused"
    with site.serving(), requests.Session() as administrator, requests.Session() as author:
        site.log_in(administrator)
        site.log_in(author, "author")
        page, authors_page = (browser.get(f"{site.url}/wp-admin/").text for browser in (administrator, author))
        assert message in page
        assert re.search("not replicated, and are lost.*<li>u</li>", page)
        assert "Dashboard" in authors_page
        assert "not replicate" not in authors_page
        link = html.unescape(re.search('href="([^"]*)">Do not show', page)[1])
        assert author.get(link).status_code == 403
        assert administrator.get(link.partition("&_wpnonce")[0]).status_code == 403
        assert site.list_notices()
        assert message not in administrator.get(link).text
    site.run("query", view)
    assert site.list_notices() == []


def test_own_drop_in_stays_and_gets_adapted_tables(site: PluginSite) -> None:
    drop_in = Path(shutil.copy(SCRIPTS / "db.php", site.root / "wp-content"))
    try:
        [reply] = site.run("query", f"CREATE TABLE t ({UNIQUE_TEXT}) ENGINE=InnoDB")
    finally:
        drop_in.unlink()
    assert (reply["class"], site.list_engines()["t"]) == ("OwnDatabase", "ndbcluster")


def test_server_with_another_default_engine_gets_statements_as_they_are(site: PluginSite) -> None:
    statement = f"CREATE TABLE t ({UNIQUE_TEXT})"
    site.query("SET GLOBAL default_storage_engine = InnoDB")
    try:
        assert site.run("query", statement)[0]["sent"] == statement
    finally:
        site.query("SET GLOBAL default_storage_engine = ndbcluster")
