"""The indexes, transactions, reservations and background jobs of WooCommerce 11.4, on a real NDB cluster."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from common.poll import poll
from tests.plugins.test_real_plugins import FOLDER, require_plugin
from tests.plugins.test_retries_on_ndb import INCREMENT, locked_row
from tests.support.current_wordpress import build_current_image
from tests.support.live_machines import create_index_action
from tests.support.live_ndb import live_ndb
from tests.support.live_plugins import PluginSite

pytestmark = [pytest.mark.plugins, pytest.mark.skipif(not FOLDER, reason="needs a folder: make plugins PLUGINS=FOLDER")]
META_INDEXES = {"meta_key_value": "meta_key", "order_id_meta_key_meta_value": "order_id,meta_key"}
OTHER_ROW = "UPDATE t SET a = 1 WHERE id = 2"


@pytest.fixture(scope="module")
def installed_site(environment, tmp_path_factory) -> Iterator[PluginSite]:
    """With a cluster of its own, which loses a data node in the last test."""
    require_plugin("woocommerce")
    with live_ndb(environment) as cluster:
        site = PluginSite.install(cluster, tmp_path_factory.mktemp("shop"), "shop", build_current_image())
        site.add_plugins([Path(FOLDER) / "woocommerce"], [])
        with site.serving():
            site.open_first_pages()
        yield site


def start_paused(site: PluginSite, script: str, *arguments) -> subprocess.Popen:
    process = site.start(script, *arguments, stdin=subprocess.PIPE)
    assert "paused\n" in iter(process.stdout.readline, ""), site.log[-2000:]
    return process


def resume(process: subprocess.Popen) -> None:
    print(file=process.stdin, flush=True)


def await_lock_timeouts(site: PluginSite, count: int) -> None:
    poll("a failed attempt", lambda: site.log.count("Lock wait timeout") >= count, timeout_s=90, interval_s=0.1)


def list_meta_indexes(site: PluginSite) -> dict[str, str]:
    rows = site.query(
        "SELECT index_name, GROUP_CONCAT(column_name ORDER BY seq_in_index) FROM information_schema.statistics "
        "WHERE table_schema = SCHEMA() AND table_name = 'wp_wc_orders_meta' AND non_unique GROUP BY index_name"
    )
    return dict(rows)


def test_meta_data_of_orders_have_indexes_and_a_build_adds_them(site: PluginSite) -> None:
    action = create_index_action(site)
    assert (list_meta_indexes(site), action.pending()) == (META_INDEXES, [])
    site.query("".join(f"DROP INDEX {name} ON wp_wc_orders_meta;" for name in META_INDEXES))
    assert action.pending() == [
        "add the index meta_key_value on meta_key to wp_wc_orders_meta",
        "add the index order_id_meta_key_meta_value on order_id, meta_key to wp_wc_orders_meta",
    ]
    action.apply()
    assert (list_meta_indexes(site), action.pending()) == (META_INDEXES, [])


def test_update_asks_for_the_whole_indexes_and_changes_nothing(site: PluginSite) -> None:
    objects = (
        "SELECT id, version FROM ndbinfo.dict_obj_info WHERE fq_name LIKE '%meta_key%' OR fq_name LIKE '%orders_meta'"
    )
    before = sorted(site.query(objects))
    assert site.run("woocommerce-tables") == []
    assert (sorted(site.query(objects)), list_meta_indexes(site)) == (before, META_INDEXES)
    assert "wc_orders_meta" not in "".join(line for line in site.log.splitlines() if "database error" in line)


@pytest.mark.parametrize(
    ("statements", "is_stored"), [([OTHER_ROW], True), ([OTHER_ROW, "INSERT t (id) VALUES (2)"], False)]
)
def test_transaction_has_the_right_result_and_statements_are_repeated_afterwards(
    site: PluginSite, statements: list[str], is_stored: bool
) -> None:
    with locked_row(site):
        script = site.start("woocommerce-request", statements, INCREMENT)
        await_lock_timeouts(site, 1)
    assert site.finish(script) == [is_stored, 0, 1]
    assert site.query("SELECT a FROM t ORDER BY id") == [["1"], [str(int(is_stored))]]


def test_runners_of_action_scheduler_run_each_action_once(site: PluginSite) -> None:
    count = len(site.run("scheduler", 150))
    runners = [start_paused(site, "scheduler") for _ in range(3)]
    for runner in runners:
        resume(runner)
    shares = [site.finish(runner) for runner in runners]
    assert sorted(number for share in shares for number in share) == list(range(1, count + 1))
    assert sum(map(bool, shares)) > 1
    assert re.findall("database error .{0,300}", site.log) == []


def fill_queue(site: PluginSite, count: int) -> list[int]:
    """Add actions that come before all others; returns their ids."""
    rows = ",".join(count * ["('first', 'pending', '2020-01-01', 0)"])
    site.query("DELETE FROM wp_actionscheduler_actions WHERE hook = 'first'")
    site.query(f"INSERT IGNORE wp_actionscheduler_actions (hook, status, scheduled_date_gmt, priority) VALUES {rows}")
    return sorted(
        int(row[0]) for row in site.query("SELECT action_id FROM wp_actionscheduler_actions WHERE priority = 0")
    )


def test_claims_at_the_same_moment_get_different_actions_without_an_error(site: PluginSite) -> None:
    ids = fill_queue(site, 1000)
    runners = [start_paused(site, "claim", 30, 5) for _ in range(2)]
    for runner in runners:
        resume(runner)
    claimed = sorted(number for runner in runners for number in site.finish(runner))
    assert re.findall("database error .{0,300}", site.log) == []
    assert claimed == ids[: len(claimed)]
    assert len(claimed) > 250  # a claim ends empty if it has lost ten times in a row


def test_claim_locks_only_the_actions_that_it_takes(site: PluginSite) -> None:
    ids = fill_queue(site, 6)
    runner = start_paused(site, "claim", 1, 5)
    with site.locking(f"SELECT action_id FROM wp_actionscheduler_actions WHERE action_id = {ids[5]} FOR UPDATE"):
        assert site.finish(runner, "\n") == ids[:5]


def count_reservations(site: PluginSite) -> int:
    latest = "SELECT MAX(ID) FROM wp_posts WHERE post_type = 'product'"
    return int(site.query(f"SELECT COUNT(*) FROM wp_wc_reserved_stock WHERE product_id = ({latest})")[0][0])


def lock_stock(site: PluginSite):
    [[row]] = site.query("SELECT MAX(meta_id) FROM wp_postmeta WHERE meta_key = '_stock'")
    return site.locking(f"SELECT meta_id FROM wp_postmeta WHERE meta_id = {row} FOR UPDATE")


def test_reservation_outlasts_a_lock(site: PluginSite) -> None:
    script = start_paused(site, "reservations", 1)
    with lock_stock(site):
        resume(script)
        await_lock_timeouts(site, 3)  # as many attempts as WooCommerce makes by itself
    assert (site.finish(script), count_reservations(site)) == ([], 1)


def test_reservation_outlasts_the_loss_of_a_data_node(site: PluginSite) -> None:
    script = start_paused(site, "reservations", 5)
    waiting = "SELECT 1 FROM ndbinfo.cluster_locks WHERE waiting_for IS NOT NULL"
    with lock_stock(site):
        resume(script)
        poll("a reservation that waits", lambda: bool(site.query(waiting)), timeout_s=60, interval_s=0.1)
        site.cluster.data_nodes[1].kill()
        poll("a failed attempt", lambda: "database error" in site.log, timeout_s=60, interval_s=0.1)
    assert (site.finish(script), count_reservations(site)) == ([], 5)
