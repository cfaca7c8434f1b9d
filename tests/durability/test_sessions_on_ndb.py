"""PHP's sessions on NDB: its limits, its failures, and the wait for its disks."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from provisioning.actions.session_table import SESSIONS, define_sessions
from provisioning.durability.table import CLOCK
from tests.support.live_ndb import OPERATIONS_MAX
from tests.support.sessions import COUNT, WORDPRESS, Visitor

pytestmark = pytest.mark.emulation
AT_BOTH = pytest.mark.parametrize("start", ["", WORDPRESS], ids=["script", "WordPress"])


@pytest.fixture
def visitor(saving):
    return Visitor(saving.site)


@pytest.fixture
def pool():
    with ThreadPoolExecutor(8) as threads:
        yield threads


def test_simultaneous_requests_of_a_new_session_lose_no_change(visitor, pool):
    assert sorted(map(int, pool.map(lambda _: visitor.count(), range(60)))) == list(range(1, 61))


def test_large_binary_data_come_back(visitor):
    data = "str_repeat(implode(array_map('chr', range(0, 255))), 8192)"  # 2 MiB
    assert visitor.send(f"session_start(); $_SESSION['data'] = {data};", "POST").ok
    assert visitor.send(f"session_start(); var_export($_SESSION['data'] === {data});").text == "true"


def test_more_sessions_expire_than_one_transaction_can_delete(saving, visitor):
    count, parts = OPERATIONS_MAX // 10, 10
    for _ in range(count // 10):
        rows = (f"(X'{os.urandom(32).hex()}', 1, 0, 0, REPEAT('a', {14000 * parts}))" for _ in range(10))
        saving.query(f"INSERT INTO {SESSIONS} VALUES {', '.join(rows)}")
    assert visitor.send("ini_set('session.gc_probability', 0); session_start(); echo session_gc();").text == str(count)


@pytest.mark.parametrize(("end", "rows"), [("ROLLBACK", 0), ("SELECT 1", 0), ("COMMIT", 1)])
def test_session_and_a_transaction_of_a_plugin_are_independent(saving, visitor, end, rows):
    begin = f"$wpdb->query('BEGIN'); $wpdb->query(\"INSERT INTO wp_trials VALUES ('{visitor.id}')\");"
    assert (
        visitor.send(f"{WORDPRESS} {begin} {COUNT} session_write_close(); $wpdb->query('{end}');", "POST").text == "1"
    )
    assert visitor.count() == "2"
    assert len(saving.query(f"SELECT 1 FROM wp_trials WHERE id = '{visitor.id}'")) == rows


@AT_BOTH
@pytest.mark.parametrize(
    ("method", "parameters", "code", "waits"),
    [
        ("POST", "", COUNT, True),
        ("GET", "?step=2", COUNT, True),
        ("GET", "", "session_start(); session_destroy();", True),
        ("POST", "", "ob_start(fn() => $_SESSION['n'] = 9); session_start();", True),
        ("POST", "", "session_start();", False),
        ("GET", "", COUNT, False),
    ],
)
def test_which_requests_wait_for_the_disks(saving, visitor, pool, start, method, parameters, code, waits):
    visitor.count()
    with saving.without_checkpoints():
        request = pool.submit(visitor.send, start + code, method, parameters)
        if waits:
            time.sleep(1.5)
            assert not request.done()
        else:
            assert request.result().ok
    assert request.result().ok


def test_reader_whose_page_changes_a_session_does_not_wait(saving):
    with saving.site.plugin("session_start(); $_SESSION['seen'] = microtime();"), saving.without_checkpoints():
        assert saving.site.visit().request("GET", "/?s=news&utm_source=mail").ok


@AT_BOTH
def test_change_that_a_restart_may_have_lost_is_not_confirmed(saving, visitor, pool, start):
    with saving.without_checkpoints():
        request = pool.submit(visitor.send, f"{start} header('Location: /done'); {COUNT}", "POST")
        saving.await_rows(f"SELECT 1 FROM {SESSIONS} WHERE holder AND data = 'n|i:1;'")
        saving.cluster.query(f"DELETE FROM {CLOCK}")  # as a restart does
        assert (request.result().status_code, request.result().headers.get("Location")) == (503, None)


def test_lock_and_change_outlast_their_sql_node(saving, visitor, pool):
    with saving.second_sql_node() as (process, path):
        try:
            saving.site.lead_to(path)
            held, second = visitor.hold(pool), pool.submit(visitor.count)
            time.sleep(2)
            process.kill()
            time.sleep(5)  # longer than a lock lasts without beats
        finally:
            saving.site.lead_to(saving.cluster.socket)
        time.sleep(5)
        visitor.let_go()
        assert (held.result().status_code, held.result().text, second.result()) == (200, "1", "2")


def test_build_moves_the_table_back_to_ndb_with_its_rows(saving, visitor):
    visitor.count()
    assert saving.database.has_sessions()
    saving.cluster.query(f"ALTER TABLE {SESSIONS} ENGINE=InnoDB")
    assert not saving.database.has_sessions()
    saving.cluster.query(define_sessions())
    assert saving.database.has_sessions()
    assert visitor.count() == "2"
