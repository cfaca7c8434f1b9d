"""Statements that NDB has rolled back are repeated if that is safe, and only then."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from common.poll import poll
from tests.support.live_ndb import OPERATIONS_MAX
from tests.support.live_plugins import PluginSite

pytestmark = pytest.mark.plugins
INCREMENT = "UPDATE t SET a = a + 1 WHERE id = 1"
ROWS = OPERATIONS_MAX + 500


@contextmanager
def locked_row(site: PluginSite) -> Iterator[None]:
    site.query("CREATE TABLE t (id int PRIMARY KEY, a int); INSERT t VALUES (1, 0), (2, 0)")
    with site.locking("SELECT id FROM t WHERE id = 1 FOR UPDATE"):
        yield


def fill_table(site: PluginSite, rows: int, text_bytes: int = 0) -> None:
    site.query(
        f"CREATE TABLE t (id int PRIMARY KEY, a {'longtext' if text_bytes else 'char(1)'});"
        + "".join(
            f"INSERT t VALUES {','.join(f'({n}, REPEAT(1, {text_bytes}))' for n in range(start, start + 50))};"
            for start in range(0, rows, 50)
        )
    )


def test_statement_waits_for_a_lock_and_takes_effect_once(site: PluginSite) -> None:
    with locked_row(site):
        script = site.start("query", "SET autocommit = 0", "BEGIN", "COMMIT", "SET autocommit = 1", INCREMENT)
        poll("two failed attempts", lambda: site.log.count("Lock wait timeout") >= 2, timeout_s=60, interval_s=0.1)
    assert [(reply["result"], reply["error"]) for reply in site.finish(script)][-1] == (1, "")
    assert site.query("SELECT a FROM t WHERE id = 1") == [["1"]]


def test_request_stops_waiting(site: PluginSite) -> None:
    with locked_row(site):
        assert "Lock wait timeout" in site.run("query", INCREMENT)[0]["error"]


@pytest.mark.parametrize(
    "statements",
    [
        ["/* plugin */ START TRANSACTION", "UPDATE t SET a = 1 WHERE id = 2", INCREMENT],
        ["SET autocommit = 0", "UPDATE t SET a = 1 WHERE id = 2", INCREMENT],
        ["UPDATE t SET a = (@count := 1) WHERE id = 1"],
    ],
    ids=lambda statements: statements[0],
)
def test_statement_with_other_effects_is_not_repeated(site: PluginSite, statements: list[str]) -> None:
    with locked_row(site):
        assert site.run("query", *statements)[-1]["result"] is False
    assert site.log.count("Lock wait timeout") == 1
    assert site.query("SELECT SUM(a) FROM t") == [["0"]]


def test_transaction_on_the_handle_is_not_repeated(site: PluginSite) -> None:
    with locked_row(site):
        assert site.run("handle", INCREMENT) is False
    assert site.log.count("Lock wait timeout") == 1


@pytest.mark.parametrize(("rows", "text_bytes"), [(ROWS, 0), (900, 60000)])
def test_large_delete_runs_in_batches(site: PluginSite, rows: int, text_bytes: int) -> None:
    fill_table(site, rows, text_bytes)
    [reply] = site.run("query", "DELETE FROM t WHERE id >= 7 AND a != 'limit; select';")
    assert "LIMIT" in reply["sent"]
    assert (reply["result"], reply["error"], site.list_notices()) == (rows - 7, "", [])
    assert site.query("SELECT COUNT(*), MAX(id) FROM t") == [["7", "6"]]


def test_other_large_statements_change_nothing_and_are_reported(site: PluginSite) -> None:
    fill_table(site, ROWS)
    replies = site.run(
        "query",
        "UPDATE t SET a = 'x'",
        "DELETE FROM t WHERE id > (SELECT first FROM (SELECT MIN(id) AS first FROM t) AS u)",
        "BEGIN",
        "DELETE FROM t WHERE id > 0",
    )
    assert [reply["result"] for reply in replies] == [False, False, 0, False]
    assert site.query("SELECT COUNT(*) FROM t WHERE a = ''") == [[str(ROWS)]]
    assert ["changes too many rows" in line for line in site.list_notices()] == [True]
