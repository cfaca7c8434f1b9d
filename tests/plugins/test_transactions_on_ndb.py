"""A transaction is whole or absent, and its COMMIT says which."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.live_ndb import OPERATIONS_MAX
from tests.support.live_plugins import SCRIPTS, PluginSite

pytestmark = pytest.mark.plugins
LOCKED = "!UPDATE u SET a = 1 WHERE id = 1"
DUPLICATE = "!INSERT u (id) VALUES (2)"
TOO_MANY = "!INSERT t VALUES " + ",".join(f"({number})" for number in range(100, OPERATIONS_MAX + 200))


def around(*steps: str, begin: str = "BEGIN") -> list[str]:
    """A transaction that `steps` break, and a write after it."""
    return [begin, "1", *steps, "!2", "!COMMIT", "3"]


# The steps of php/transaction.php, and the rows that are stored. A number inserts that row; a step with `!` must fail.
CASES = {
    "no error": (["BEGIN", "1", "SELECT * FROM t", "2", "COMMIT", "BEGIN", "3", "ROLLBACK"], [1, 2]),
    "lock wait": (around(LOCKED), [3]),
    "lock wait in the first statement": (["BEGIN", LOCKED, "!2", "!COMMIT"], []),
    "lock wait in a read": (around("!SELECT a FROM u WHERE id = 1 FOR UPDATE"), [3]),
    "duplicate key": (around(DUPLICATE, "SELECT * FROM t", "SET @a = 1"), [3]),
    "foreign key": (around("!INSERT u (id, parent) VALUES (3, 99)"), [3]),
    "foreign key that COMMIT checks": (["BEGIN", "1", "INSERT u (id, late) VALUES (3, 99)", "2", "!COMMIT", "3"], [3]),
    "second BEGIN that cannot commit": (around("INSERT u (id, late) VALUES (3, 99)", "!BEGIN"), [3]),
    "implicit commit that fails": (around("INSERT u (id, late) VALUES (3, 99)", "!DROP TABLE t"), [3]),
    "value out of range": (around("SET sql_mode = TRADITIONAL", "!INSERT t VALUES (1e30)"), [3]),
    "failed read": (around("!SELECT (SELECT id FROM u)"), [3]),
    "too many rows": (around(TOO_MANY), [3]),
    "duplicate key in the first statement": (["BEGIN", DUPLICATE, "1", "COMMIT"], [1]),
    "mistakes that NDB does not see": (["BEGIN", "1", "!SELEC", "!SELECT * FROM absent", "2", "COMMIT"], [1, 2]),
    "comments": (around(DUPLICATE, "!/* a */ REPLACE t VALUES (4)", begin="--\n# b\nstart/**/transaction;"), [3]),
    "comment that runs": (around(DUPLICATE, begin="/*!40101 BEGIN */"), [3]),
    "prepared autocommit": (
        ["PREPARE s FROM 'SET autocommit = 0'", "EXECUTE s", "1", DUPLICATE, "!2", "!COMMIT", "3", "COMMIT"],
        [3],
    ),
    "second COMMIT": (["BEGIN", "1", DUPLICATE, "!COMMIT", "!commit work", "3", "COMMIT"], [3]),
    "new attempt": (["BEGIN", "1", DUPLICATE, "ROLLBACK", "BEGIN", "1", "2", "COMMIT"], [1, 2]),
    "second BEGIN": (["BEGIN", "1", "BEGIN", "2", DUPLICATE, "BEGIN", "3", "COMMIT"], [1, 3]),
    "chain": (["BEGIN", "4", *around(DUPLICATE, "!COMMIT AND CHAIN", begin="COMMIT AND CHAIN")], [3, 4]),
    "autocommit": ([*around(DUPLICATE, begin="SET @@session.autocommit = OFF"), "COMMIT"], [3]),
    "autocommit as the commit": (["SET autocommit = 0", "1", DUPLICATE, "!2", "!SET autocommit = 1", "3"], [3]),
    "autocommit without a change": (around(DUPLICATE, "SET autocommit = 1"), [3]),
    "autocommit restored": (["SET @a = @@autocommit, autocommit = 0", "1", "SET autocommit = @a", "2"], [1, 2]),
    "implicit commit": (["BEGIN", "1", "!DROP TABLE absent", DUPLICATE, "2", "COMMIT"], [1, 2]),
    "implicit commit after the error": (around(DUPLICATE, "!DROP TABLE t", "!LOCK TABLES t WRITE"), [3]),
    "savepoint without a rollback": (["BEGIN", "1", "!SAVEPOINT s", "2", "!RELEASE SAVEPOINT s", "COMMIT"], [1, 2]),
    "rollback to a failed savepoint": (around("!SAVEPOINT s", "4", "!ROLLBACK TO s"), [3]),
    "rollback to the start": (["BEGIN", "SAVEPOINT s", "1", "ROLLBACK TO SAVEPOINT s", "2", "COMMIT"], [2]),
    "savepoint after the error": (["BEGIN", "SAVEPOINT s", "1", DUPLICATE, "!ROLLBACK TO s", "!2", "!COMMIT"], []),
    "connection lost": (around("disconnect"), [3]),
    "connection lost before a read": (around("disconnect", "SELECT 1"), [3]),
    "connection lost in a write": (around("!disconnect during: INSERT t VALUES (4)"), [3]),
    "connection lost before COMMIT": (["BEGIN", "1", "disconnect", "!COMMIT", "3"], [3]),
    "connection lost in COMMIT": (["BEGIN", "1", "!disconnect during: COMMIT", "3"], [3]),
    "connection lost in BEGIN": (["disconnect during: BEGIN", "1", "ROLLBACK", "2"], [2]),
    "connection lost without autocommit": ([*around("disconnect", begin="SET autocommit = 0"), "ROLLBACK"], []),
    "connection lost outside": (["1", "disconnect", "2"], [1, 2]),
    "handle": (["handle: BEGIN", "1", DUPLICATE, "!2", "handle: ROLLBACK", "3"], [3]),
    "handle with a prompt rollback": (["handle: BEGIN", "1", DUPLICATE, "handle: ROLLBACK", "3"], [3]),
    "handle after the error": (around(DUPLICATE, "handle: DO 1"), [3]),
}


@pytest.fixture(scope="module", params=["wpdb", "own db.php"])
def shop(installed_site: PluginSite, request: pytest.FixtureRequest) -> Iterator[PluginSite]:
    """A site in which another connection locks the row 1 of `u`."""
    site, drop_in = installed_site, Path(installed_site.root / "wp-content/db.php")
    if request.param != "wpdb":
        shutil.copy(SCRIPTS / "db.php", drop_in)
    site.query(
        "DROP TABLE IF EXISTS u, t; CREATE TABLE t (id int PRIMARY KEY);"
        "CREATE TABLE u (id int PRIMARY KEY, a int, parent int, late int, FOREIGN KEY (late) REFERENCES u (id),"
        " FOREIGN KEY (parent) REFERENCES u (id) ON DELETE RESTRICT ON UPDATE RESTRICT);"
        "INSERT u (id) VALUES (1), (2)"
    )
    with site.locking("SELECT id FROM u WHERE id = 1 FOR UPDATE"):
        yield site
    drop_in.unlink(missing_ok=True)


@pytest.mark.parametrize(("steps", "stored"), CASES.values(), ids=CASES)
def test_transaction_is_whole_or_absent(shop: PluginSite, steps: list[str], stored: list[int]) -> None:
    shop.query("DELETE FROM t")
    plain = [step.removeprefix("!") for step in steps]
    results = shop.run("transaction", *(f"INSERT t VALUES ({step})" if step.isdigit() else step for step in plain))
    assert [step if succeeded else f"!{step}" for step, succeeded in zip(plain, results, strict=True)] == steps
    assert [int(row[0]) for row in shop.query("SELECT id FROM t ORDER BY id")] == stored


def test_statements_still_see_the_outcome_of_the_one_before(shop: PluginSite) -> None:
    shop.query("DELETE FROM t")
    reads = "SELECT 1 FROM DUAL WHERE ROW_COUNT() = 3", "SELECT 1 FROM DUAL WHERE FOUND_ROWS() = 3"
    page = "SELECT SQL_CALC_FOUND_ROWS id FROM t LIMIT 1"
    replies = shop.run("query", "BEGIN", "INSERT INTO t VALUES (1), (2), (3)", reads[0], page, reads[1])
    assert [reply["result"] for reply in replies[1:]] == [3, 1, 1, 1]


def test_refusal_and_notice_say_what_has_happened(shop: PluginSite) -> None:
    replies = shop.run("query", "BEGIN", "INSERT t VALUES (9)", DUPLICATE[1:], "COMMIT")
    assert "rolled this transaction back" in replies[-1]["error"]
    assert any("NDB cannot undo a single statement" in line for line in shop.list_notices())
