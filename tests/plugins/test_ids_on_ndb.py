"""Ids rise through a failover and back, on a real cluster with two SQL nodes."""

import shlex
import subprocess

import pytest

from provisioning.nodes.texts import render
from tests.support.live_ndb import LiveNdb, create_command

pytestmark = pytest.mark.plugins


def test_ids_rise_when_the_address_comes_back(cluster: LiveNdb, tmp_path) -> None:
    def insert(node: LiveNdb, source: str = "VALUES (1)") -> int:
        return int(node.query(f"INSERT `t``` (a) {source}; SELECT LAST_INSERT_ID()", "ids")[0][0])

    def notify(state: str) -> None:
        client = shlex.join([*create_command("mysql"), "-S", str(cluster.socket)])
        script = f'mysql() {{ {client} "$@"; }}\n' + render("release-ids.j2", served=tmp_path / "served")
        subprocess.run(["sh", "-c", script, "sh", "INSTANCE", "virtual_address", state, "150"], check=True)

    other = LiveNdb(cluster.folder / "other", cluster.management_port)
    other.folder.mkdir()
    with other.run_sql_node():
        cluster.query("CREATE DATABASE ids")
        cluster.query("CREATE TABLE `t``` (id bigint AUTO_INCREMENT PRIMARY KEY, a int NOT NULL)", "ids")
        notify("BACKUP")
        assert [insert(node) for node in 2 * (cluster, other)] == [1, 2, 3, 4]
        notify("MASTER")
        ids = [insert(cluster, "SELECT 1")]
        notify("BACKUP")
        ids += [insert(node) for node in (other, cluster, other)]
        assert ids == sorted(ids)
        assert other.query("SELECT COUNT(*) FROM `t```", "ids") == [["8"]]
