"""Transactions during the loss of a data node."""

import subprocess

import pytest

from common.poll import poll
from tests.support.live_ndb import live_ndb
from tests.support.live_plugins import PluginSite

pytestmark = pytest.mark.plugins
# Each is what a plugin does next, in a transaction that has written to both data nodes.
NEXT_STEPS = ("INSERT t VALUES (NULL)", "SELECT COUNT(*) FROM t", "SELECT * FROM t WHERE id = 1", "DO 1", "BEGIN")


def test_no_transaction_is_stored_in_part(environment, tmp_path) -> None:
    with live_ndb(environment) as cluster:
        site = PluginSite.install(cluster, tmp_path, "shop")
        site.query("CREATE TABLE t (id int AUTO_INCREMENT PRIMARY KEY)")
        scripts = []
        for step in NEXT_STEPS:
            steps = ["BEGIN", "INSERT t VALUES (NULL)", "pause", step, "INSERT t VALUES (NULL)", "COMMIT"]
            scripts.append(site.start("transaction", *steps, stdin=subprocess.PIPE))
            assert "paused\n" in iter(scripts[-1].stdout.readline, "")
        cluster.data_nodes[1].kill()
        poll(
            "one data node",
            lambda: cluster.query("SHOW STATUS LIKE 'Ndb_number_of_ready_data_nodes'")[0][1] == "1",
            timeout_s=60,
        )
        results = [site.finish(script, "\n") for script in scripts]
        assert [result[-1] for result in results] == len(NEXT_STEPS) * [False]
        assert site.query("SELECT id FROM t") == []
        assert all(site.run("transaction", "BEGIN", "INSERT t VALUES (NULL)", "COMMIT"))
        assert site.query("SELECT COUNT(*) FROM t") == [["1"]]
