"""Requests that read, delete and write the same row do not deadlock, on a real NDB cluster."""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pymysql
import pytest

from provisioning.actions.sql_node import DatabaseDeclared
from tests.support.live_machines import create_index_action
from tests.support.live_plugins import PluginSite

pytestmark = pytest.mark.plugins
LOCK_WAIT_TIMEOUT = 1205
DUPLICATE, ROW_IS_GONE = 1062, 1296  # when a write meets another one
WRITE = "INSERT wp_options (option_name, option_value) VALUES ('a', 1) ON DUPLICATE KEY UPDATE option_value = RAND()"
DELETE = "DELETE FROM wp_options WHERE option_name = 'a'"
READ = "SELECT option_value FROM wp_options WHERE option_name = {} LIMIT 1"
READ_PAIR = "SELECT option_name, option_value FROM wp_options WHERE option_name IN ({},{})"


def count_deadlocks(site: PluginSite, *loops: list[str]) -> int:
    errors, end_s = Counter(), time.monotonic() + 8

    def repeat(statements: list[str]) -> None:
        login = {"unix_socket": str(site.cluster.socket), "user": "root", "database": site.database}
        with pymysql.connect(**login, autocommit=True) as connection, connection.cursor() as cursor:
            while time.monotonic() < end_s:
                for sql in statements:
                    try:
                        cursor.execute(sql)
                    except pymysql.MySQLError as error:
                        errors[error.args[0]] += 1

    with ThreadPoolExecutor(len(loops)) as pool:
        list(pool.map(repeat, loops))
    assert set(errors) <= {LOCK_WAIT_TIMEOUT, DUPLICATE, ROW_IS_GONE}
    return errors[LOCK_WAIT_TIMEOUT]


def test_build_ends_deadlocks_of_reads_with_a_delete(site: PluginSite) -> None:
    columns = "id int PRIMARY KEY, name int UNIQUE, body text, day date DEFAULT '0000-00-00'"
    site.query(
        f"SET GLOBAL ndb_read_backup = ON, SESSION sql_mode = ''; CREATE TABLE t ({columns}) COMMENT 'it''s\\tä'"
    )
    # Several rows, because a read is safe if the nearest replica of its key is the primary one.
    writes = [f"INSERT t VALUES ({name}, {name}, '', CURDATE())" for name in range(1, 5)]
    writes += [f"DELETE FROM t WHERE name = {name}" for name in range(1, 5)]
    loops = [writes, *([f"SELECT day FROM t WHERE name = {name}"] for name in range(1, 5))]
    assert count_deadlocks(site, *loops)
    database = create_index_action(site).database
    assert database.list_backup_reads() == {"t": "it's\tä"}
    action = DatabaseDeclared(database, list)
    database.query("".join(sql for _, sql in action._list_backup_reads(database)))
    assert list(action._list_backup_reads(database)) == []
    comment = "SELECT table_comment FROM information_schema.tables WHERE table_schema = SCHEMA() AND table_name = 't'"
    assert site.query(comment) == [["it's", "ä NDB_TABLE=READ_BACKUP=0"]]
    site.query("DELETE FROM t")
    assert count_deadlocks(site, *loops) == 0


def test_reads_of_options_do_not_deadlock_with_writers(site: PluginSite) -> None:
    reads = [[one["sent"]] for one in site.run("query", READ.format("'a'"), READ_PAIR.format("'a'", "'b'"))]
    assert count_deadlocks(site, [WRITE, DELETE], [WRITE], *reads, *reads) == 0
    assert [sql for [sql] in reads if "BETWEEN" not in sql] == []


@pytest.mark.parametrize("name", ["n", "N ", "n!", "n\\'", "n\\\\", "n','m", "ñ", "", "n" * 191])
def test_read_of_an_option_finds_the_same_rows(site: PluginSite, name: str) -> None:
    literal = "'" + name.replace("','", "\\',\\'") + "'"
    site.query(f"REPLACE wp_options (option_name, option_value) VALUES ('n', 1), ('n!', 2), ('n !', 3), ({literal}, 4)")
    for sql in (READ.format(literal), READ_PAIR.format(literal, "'n!'")):
        (result,) = site.run("query", sql)
        assert result["sent"] != sql
        assert sorted(site.query(result["sent"])) == sorted(site.query(sql)) != []
