"""Incidents from public bug reports: `status` names each cause, and the commands that it prints repair the site."""

import json
import re
import socket
import subprocess
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
from pymysql.constants import COMMAND

from certificate.record import Record
from chaos.record.services import _site_database
from common.errors import ActionFailed
from common.poll import NotYet, poll
from environments.roles import Role
from tests.support.live_lab import ROOT, changed, run_haproof

pytestmark = [pytest.mark.lab, pytest.mark.incidents]
DOWN, REDUCED = "down", "reduced"
IP_MINTTL = 21  # of <linux/in.h>
THEME = "UPDATE wordpress.wp_options SET option_value = {} WHERE option_name IN ('template', 'stylesheet')"
CONTENT = "SELECT (SELECT COUNT(*) FROM wordpress.wp_posts), (SELECT COUNT(*) FROM wordpress.wp_postmeta)"


def await_status(site):
    """Some faults take seconds to reach visitors."""

    def read():
        result = run_haproof("status", "--json")
        answer = json.loads(result.stdout or pytest.fail(result.stderr))
        if answer["site"] != site or "did not finish" in answer["sentence"]:
            raise NotYet(result.stdout)
        return answer

    return poll(f"a site that is {site}", read, timeout_s=120, interval_s=1)


def assert_named(site, pattern):
    answer = await_status(site)
    said = "\n".join([answer["sentence"], *answer["evidence"]])
    assert re.search(pattern, said, re.DOTALL), said
    return answer


def assert_named_and_repaired(site, pattern):
    for command in assert_named(site, pattern)["commands"]:
        subprocess.run(["sh", "-c", command], cwd=ROOT, check=True, timeout=600)
    await_status("healthy")


@pytest.fixture
def sql(lab_target):
    return lab_target.database.query


@pytest.fixture
def on(lab_target):
    """Returns a function that runs a script on all machines of a role; that of the file server in the site's folder."""

    def run(role, script):
        start = f"cd {lab_target.environment.nfs.export}; " if role is Role.NFS else ""
        return [lab_target.shell.check(m, f"set -e; {start}{script}") for m in lab_target.environment.with_role(role)]

    return lambda role: lambda script: run(role, script)


def test_status_leaves_nothing_on_the_site(sql, on):
    before = sql(CONTENT), on(Role.NFS)("find wp-content")
    await_status("healthy")
    assert (sql(CONTENT), on(Role.NFS)("find wp-content")) == before


def test_theme_is_missing(sql):
    ((theme,),) = sql("SELECT option_value FROM wordpress.wp_options WHERE option_name = 'stylesheet'")
    with changed(sql, THEME.format(f"'{theme}-next'"), THEME.format(f"'{theme}'")):
        assert_named_and_repaired(DOWN, f'an empty page: The theme directory "{theme}-next" does not exist')


def test_database_is_read_only(sql):
    with changed(sql, "SET GLOBAL read_only = ON", "SET GLOBAL read_only = OFF"):
        assert_named_and_repaired(REDUCED, "editors cannot write: read_only is ON in the database on srvdbm-sql01")


def test_locks_of_clients_that_lost_power_are_released(lab_target, sql):
    def list_held():
        return [name for name in clients if sql(f"SELECT IS_FREE_LOCK('{name}')") == [("0",)]]

    database = _site_database(lab_target.environment)
    with ExitStack() as stack:
        clients = {name: stack.enter_context(database.connect(10)) for name in ("alive", "idle", "waiting")}
        for name, client in clients.items():
            client.query(f"DO GET_LOCK('{name}', 0)")
        assert list_held() == [*clients]
        clients["waiting"]._execute_command(COMMAND.COM_QUERY, "DO SLEEP(5)")
        for name in ("idle", "waiting"):  # from now on, Linux drops the server's packets without a reply
            clients[name]._sock.setsockopt(socket.IPPROTO_IP, IP_MINTTL, 255)
        poll("the release of two locks", lambda: list_held() == ["alive"], timeout_s=150, interval_s=2)


def test_idle_clients_hold_all_connections(sql, on):
    # One more, such as that of a worker in an earlier drill, would exceed the limit below and lock root out.
    others = "SELECT id FROM information_schema.processlist WHERE command = 'Sleep'"
    poll("no other idle connection", lambda: not sql(others), timeout_s=150, interval_s=2)
    change = (
        "systemd-run --quiet --collect --unit=incident sh -c \"seq 20 | xargs -P 20 -n 1 sh -c 'sleep 900 | mysql'\"; "
        "until [ $(mysql -N -e 'SHOW PROCESSLIST' | grep -c 'root.*Sleep') -ge 20 ]; do sleep 0.5; done; "
        "mysql -e 'SET GLOBAL max_connections = 20'"
    )
    undo = "systemctl stop incident; sleep 1; mysql -e 'SET GLOBAL max_connections = 1000'"
    with changed(on(Role.NDB_SQL), change, undo):
        assert_named_and_repaired(DOWN, "error 1040, Too many connections.*root@localhost has 20 idle connections")


def test_workers_do_not_forward(on):
    with changed(on(Role.WORKER), "sysctl net.ipv4.ip_forward=0", "sysctl net.ipv4.ip_forward=1"):
        assert_named_and_repaired(DOWN, "respond on their nodes, and not through them: net.ipv4.ip_forward is 0")


def test_data_memory_fills_up(sql, tmp_path):
    def add_rows(count):
        sql("INSERT INTO wordpress.wp_filler (text) VALUES (REPEAT('x', 100000));" * count)

    def check_supplies():
        result = run_haproof("check", "-k", "nothing_has_run_out", cwd=tmp_path)
        assert "1 passed" in result.stdout, result.stdout
        return {notice.subject: notice.text for notice in Record.read(Path(tmp_path, "out/lab/latest")).warnings}

    used = "SELECT MAX(used / total) FROM ndbinfo.memoryusage WHERE memory_type = 'Data memory'"
    table = "CREATE TABLE wordpress.wp_filler (id SERIAL PRIMARY KEY, text LONGTEXT)"
    with changed(sql, table, "DROP TABLE wordpress.wp_filler"):
        assert "NDB's DataMemory" not in check_supplies()
        while float(sql(used)[0][0]) < 0.91:
            add_rows(25)
        assert re.search(r"is 9\d % full, .* it is full on 20\d\d-\d\d-\d\d", check_supplies()["NDB's DataMemory"])
        with suppress(ActionFailed):
            add_rows(1000)
        assert_named(REDUCED, "editors cannot write: .*error 1114.*ndb.data_memory_mib.*tables: wordpress.wp_filler")
    await_status("healthy")


def test_plugin_is_half_updated(sql, on):
    """helm/charts#18766."""
    folder, where = "wp-content/plugins/half", "WHERE option_name = 'active_plugins'"
    ((active,),) = sql(f"SELECT option_value FROM wordpress.wp_options {where}")
    activate = "UPDATE wordpress.wp_options SET option_value = '{}' " + where
    install = f"mkdir {folder}; echo '<?php require __DIR__ . \"/lost.php\";' > {folder}/half.php"
    with (
        changed(on(Role.NFS), install, f"rm -rf {folder} {folder}.off"),
        changed(sql, activate.format('a:1:{i:0;s:13:"half/half.php";}'), activate.format(active)),
    ):
        assert_named_and_repaired(DOWN, "HTTP 500: PHP Fatal error.*half/lost.php")


def test_uploads_belong_to_root(on):
    """docker-library/wordpress#906."""
    change = "mkdir -p wp-content/uploads; chown -R root: wp-content/uploads"
    with changed(on(Role.NFS), change, "chown -R www-data: wp-content/uploads"):
        assert_named_and_repaired(REDUCED, "editors cannot write: PHP cannot store an upload: .*Permission denied")


def test_update_has_left_maintenance_mode(on):
    """bitnami/vms#714."""
    with changed(on(Role.NFS), "echo '<?php $upgrading = time();' > .maintenance", "rm -f .maintenance*"):
        assert_named_and_repaired(DOWN, "HTTP 503: WordPress is in maintenance mode")


def test_speakers_do_not_hear_each_other(on):
    """metallb/metallb#740."""
    change = (
        "nft add table inet incident; for hook in input output; do "
        'nft "add chain inet incident $hook { type filter hook $hook priority 0; }"; '
        "nft add rule inet incident $hook meta l4proto '{ tcp, udp }' th dport 7946 drop; done"
    )
    with changed(on(Role.WORKER), change, "nft delete table inet incident"):
        assert_named(REDUCED, "several nodes announce 172.31.0.100.*7946")
    await_status("healthy")


def test_network_configuration_of_a_node_is_deleted(lab_target):
    """containerd/containerd#11209."""
    run = partial(lab_target.shell.check, lab_target.environment.with_role(Role.WORKER)[-1])
    change = "cp -a /etc/cni/net.d /tmp/net.d; rm -r /etc/cni/net.d"
    undo = "mkdir -p /etc/cni/net.d; mv /tmp/net.d/* /etc/cni/net.d; rmdir /tmp/net.d; systemctl restart containerd"
    with changed(run, change, undo):
        assert_named(REDUCED, "srvk8s-worker03.*cni plugin not initialized")
    await_status("healthy")


def test_network_plugin_of_a_node_is_missing(lab_target, tmp_path):
    """openshift/origin#15210. Running Pods are not affected."""
    run = partial(lab_target.shell.check, lab_target.environment.with_role(Role.WORKER)[-1])
    with changed(run, "mv /opt/cni/bin/loopback /var/tmp", "mv /var/tmp/loopback /opt/cni/bin"):
        result = run_haproof("check", "--tb=no", "-k", "would", cwd=tmp_path)
    assert re.search(r"P12: .*srvk8s-worker03: .*/opt/cni/bin/loopback", " ".join(result.stdout.split())), result.stdout
