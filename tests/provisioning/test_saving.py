"""Which statements wait for the disks, and the settings of the wait. tests/durability/ has the wait on real NDB."""

import json
import subprocess
from unittest.mock import Mock

import pytest
from pydantic import ValidationError

from clients.ssh import CommandResult
from common.errors import ActionFailed
from environments.roles import Role
from environments.sections.storage import CHECKPOINT_INTERVAL_MIN_MS
from provisioning.durability import probe
from provisioning.durability.probe import explain_result
from provisioning.nodes.texts import ndb_config
from provisioning.php import SOURCES, create_settings
from tests.provisioning.test_ids import JOB

ADD_OPTION = (
    "INSERT INTO `wp_options` (`option_name`, `option_value`, `autoload`) VALUES ('{}', '{}', 'no') "
    "ON DUPLICATE KEY UPDATE `option_name` = VALUES(`option_name`), `option_value` = VALUES(`option_value`)"
)
SET_OPTION = "UPDATE `wp_options` SET `option_value` = '{1}' WHERE `option_name` = '{0}'"
WITHOUT_WAIT = (
    "SELECT * FROM wp_posts WHERE post_title = 'UPDATE'",
    " /* a plugin */ (SELECT 1) UNION (SELECT 2)",
    "WITH a AS (SELECT 1) SELECT * FROM a",
    "SHOW FULL COLUMNS FROM `wp_options`",
    "SET NAMES utf8mb4",
    ADD_OPTION.format("_transient_timeout_a", r"it\'s (1, 2) \\"),
    SET_OPTION.format("_site_transient_a", r"\"a\"; -- \'" * 200_000),
    SET_OPTION.format("action_scheduler_lock_async-request-runner", 1),
    "DELETE FROM `wp_options` WHERE `option_name` = '_transient_doing_cron'",
    "INSERT INTO wp_woocommerce_sessions (`session_key`) VALUES ('a')\n\tON DUPLICATE KEY UPDATE a = 1",
    "UPDATE `wp_usermeta` SET `meta_value` = '1' WHERE `user_id` = 2 AND `meta_key` = 'wc_last_active'",
    "INSERT INTO `wp_postmeta` (`post_id`, `meta_key`, `meta_value`) VALUES (7, '_new_order_email_sent', 'true')",
    "UPDATE wp_statistics_pages SET hits = hits + 1",
)
WITH_WAIT = (
    ADD_OPTION.format("blogname", "_transient_a"),
    SET_OPTION.format("blogname", r"\' WHERE `option_name` = \'_transient_a"),
    SET_OPTION.format("my_transient_a", 1),
    SET_OPTION.format("cron", 1),
    SET_OPTION.format("_transient_a", 1) + " OR option_name = 'blogname'",
    SET_OPTION.format("blogname", 1) + " -- WHERE option_name = '_transient_a'",
    "UPDATE wp_options SET option_value = \"'\" WHERE option_name = '_transient_a'",
    "INSERT INTO wp_options (option_name, option_value) VALUES ('_transient_a', '1'), ('blogname', '2')",
    "INSERT INTO wp_options (option_value, option_name) VALUES ('_transient_a', 'blogname')",
    "UPDATE wp_woocommerce_sessions s, wp_posts SET post_title = ''",
    "DELETE FROM wp_woocommerce_sessions, wp_posts USING wp_woocommerce_sessions JOIN wp_posts",
    "INSERT INTO wp_woocommerce_sessions_log VALUES (1)",
    "WITH a AS (SELECT 1) UPDATE wp_posts SET post_title = ''",
    "/* SELECT */ DELETE FROM wp_posts",
    "/*!80000 REPLACE */ INTO wp_posts VALUES (1)",
    "CALL save_order()",
    "TRUNCATE wp_posts",
)


def change_ndb(environment, **values):
    ndb = type(environment.ndb).model_validate(environment.ndb.model_dump() | values)
    return environment.model_copy(update={"ndb": ndb})


def test_only_reads_and_repeatable_writes_go_without_a_wait(environment) -> None:
    settings = create_settings(change_ndb(environment, tables_without_wait=["wp_statistics_*"]))
    code = rf"""
        [$settings, $statements] = json_decode(stream_get_contents(STDIN));
        define('HAPROOF_SETTINGS', json_encode($settings));
        require '{SOURCES}/hooks.php';
        require '{SOURCES}/saving-writes.php';
        echo json_encode(array_map(fn($sql) => Haproof\Saving\must_wait_for($sql, 'wp_'), $statements));"""
    statements = [*WITHOUT_WAIT, *WITH_WAIT]
    output = subprocess.check_output(["php", "-n", "-r", code], input=json.dumps([settings, statements]), text=True)
    assert [sql[:300] for sql, waits in zip(statements, json.loads(output), strict=True) if waits] == [*WITH_WAIT]


@pytest.mark.parametrize(
    ("parameters", "interval_ms"), [({}, CHECKPOINT_INTERVAL_MIN_MS), ({"TimeBetweenGlobalCheckpoints": "500"}, 500)]
)
def test_data_nodes_get_one_interval(parameters: dict[str, str], interval_ms: int) -> None:
    config = ndb_config(JOB.model_copy(update={"parameters": parameters}), Role.NDB_DATA, "node2")
    lines = [line for line in config.splitlines() if "GlobalCheckpoints" in line]
    assert lines == [f"TimeBetweenGlobalCheckpoints={interval_ms}"]


@pytest.mark.parametrize("name", ["TimeBetweenGlobalCheckpoints", "Timebetweenglobalcheckpoints"])
@pytest.mark.parametrize("value", ["199", "0200", "0x20", "-300", ""])
def test_short_interval_is_refused(environment, name: str, value: str) -> None:
    change_ndb(environment, parameters={name: "200"})
    with pytest.raises(ValidationError, match="expected 200 or more"):
        change_ndb(environment, parameters={name: value})


@pytest.mark.parametrize("pattern", ["*", "wp_*", "wp_posts", "*orders"])
def test_content_always_waits(environment, pattern: str) -> None:
    with pytest.raises(ValidationError, match="whose writes must wait"):
        change_ndb(environment, tables_without_wait=[pattern])


@pytest.mark.parametrize(("heartbeat_ms", "limit_s"), [(1500, 30), (5000, 42.5)])
def test_wait_outlasts_the_loss_of_a_data_node(environment, heartbeat_ms: int, limit_s: float) -> None:
    assert create_settings(change_ndb(environment, heartbeat_interval_ms=heartbeat_ms))["wait_limit_s"] == limit_s


def test_probe_without_a_result_is_unknown() -> None:
    with pytest.raises(ActionFailed, match="unknown"):
        explain_result(CommandResult(0, "Error establishing a database connection", ""))


def test_probe_of_the_wait_runs_as_the_sites_user(monkeypatch):
    """On a NAS that squashes root, root cannot read wp-config.php."""
    pod, execute = Mock(), Mock(return_value=CommandResult(0, "haproof checkpoints: 2", ""))
    pod.metadata.deletion_timestamp, pod.status.container_statuses = None, [Mock(ready=True)]
    monkeypatch.setattr(probe, "site_pods", lambda _: [pod])
    monkeypatch.setattr(probe, "execute", execute)
    assert probe.list_wait_problems(Mock()) == []
    assert execute.call_args.args[3][:2] == ["setpriv", "--reuid=33"]
