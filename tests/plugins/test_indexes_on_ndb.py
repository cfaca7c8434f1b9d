"""A build adds the shortened indexes that the tables of a site lack, on a real NDB cluster."""

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from common.errors import ActionFailed
from common.poll import poll
from provisioning.action import Interruption
from provisioning.actions import indexes
from tests.support.live_machines import create_index_action
from tests.support.live_ndb import LiveNdb
from tests.support.live_plugins import PluginSite

pytestmark = pytest.mark.plugins
COLUMNS = "id int AUTO_INCREMENT PRIMARY KEY, a int, b varchar(255), c text, d date NOT NULL DEFAULT '0000-00-00'"
PLUGIN = f'<?php "CREATE TABLE $t ({COLUMNS}, KEY k (a, b(100), c($length)))"; "ALTER TABLE $t ADD KEY l (b, c(9))";'
LINE = "add the index k on a, b to t"


@pytest.fixture
def old_site(site: PluginSite) -> Iterator[PluginSite]:
    """A site with a plugin whose table `t` has none of the indexes that end in a text."""
    folder = site.root / "wp-content/plugins/old"
    folder.mkdir()
    (folder / "old.php").write_text(PLUGIN)
    site.run("query", f"CREATE TABLE t ({COLUMNS}, UNIQUE KEY u (c(9)))", "INSERT t (a, b) VALUES (1, 'x'), (1, 'x')")
    yield site
    shutil.rmtree(folder)


def read_table_id(site: PluginSite) -> list[list[str]]:
    """A copy of the table would have another one."""
    where = f"database_name = '{site.database}' AND table_name = 't'"
    return site.query(f"SELECT table_id FROM ndbinfo.dictionary_tables WHERE {where}")


def test_build_adds_indexes_once_and_without_a_copy(old_site: PluginSite) -> None:
    notices = [f"info old: leave out the index {name} of t: NDB does not index texts" for name in ("l", "unknown")]
    for number, notice in enumerate(notices):
        old_site.query(
            f"INSERT wp_options (option_name, option_value) VALUES ('haproof_ndb_notice_{number}', '{notice}')"
        )
    action, table_id, definition = create_index_action(old_site), read_table_id(old_site), old_site.describe("t")
    assert action.pending() == [LINE, "add the index l on b to t"]
    assert old_site.describe("t") == definition
    action.apply()
    assert action.pending() == []
    assert read_table_id(old_site) == table_id != []
    assert old_site.query("SELECT COUNT(*) FROM t FORCE INDEX (k) WHERE a = 1 AND b = 'x'") == [["2"]]
    assert [line for line in old_site.list_notices() if "leave out" in line] == notices[1:]
    [reply] = old_site.run("query", "ALTER TABLE t ADD KEY k (a, b(100), c(9))")
    assert (reply["error"], reply["sent"]) == ("", "ALTER TABLE `t`")


def test_long_wait_on_the_only_sql_node_is_an_interruption(old_site: PluginSite, monkeypatch) -> None:
    action = create_index_action(old_site)
    assert not isinstance(action.pending()[0], Interruption)
    monkeypatch.setattr(indexes, "ROWS_PER_S", 1)
    [line] = action.pending()
    assert (type(line), line) == (Interruption, f"{LINE}; writes to this table wait for about 2 s")


def test_build_does_not_queue_behind_a_long_transaction(old_site: PluginSite, monkeypatch) -> None:
    monkeypatch.setattr(indexes, "BEFORE_ALTER", indexes.BEFORE_ALTER.replace("timeout = 5", "timeout = 1"))
    action = create_index_action(old_site)
    with old_site.locking("SELECT id FROM t LIMIT 1 FOR UPDATE"), pytest.raises(ActionFailed, match="Lock wait"):
        action.apply()
    assert action.pending() == [LINE]


def test_writes_go_on_while_another_sql_node_adds_the_index(old_site: PluginSite, monkeypatch) -> None:
    monkeypatch.setattr("environments.secret.SecretRef.reveal", lambda _: "secret")
    old_site.query("SET ndb_use_transactions = OFF, sql_mode = '';" + 16 * "INSERT t (a, b) SELECT id, id FROM t;")
    other = LiveNdb(old_site.cluster.folder / "second", old_site.cluster.management_port)
    other.folder.mkdir()
    altering = "SELECT 1 FROM information_schema.processlist WHERE state = 'altering table'"
    with other.run_sql_node(), ThreadPoolExecutor() as pool:
        action = create_index_action(old_site, [other])
        assert action.pending() == [LINE]
        build, writes, overlaps = pool.submit(action.apply), 0, 0
        while not build.done():
            had_begun = other.query(altering)
            old_site.query("INSERT t (a, d) VALUES (0, NOW())")
            writes, overlaps = writes + 1, overlaps + bool(had_begun and other.query(altering))
        build.result()
        poll("the index on both SQL nodes", lambda: not action.pending(), timeout_s=30)
    assert overlaps > 1
    assert old_site.query("SELECT COUNT(*) FROM t FORCE INDEX (k) WHERE a = 0") == [[str(writes)]]
