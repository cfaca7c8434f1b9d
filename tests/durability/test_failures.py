"""The wait ends in time, outlasts failovers, and confirms nothing that it does not know."""

import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from common.poll import poll
from provisioning.actions.sql_node import Database
from provisioning.durability.clock import Clock
from provisioning.durability.probe import COMMAND, explain_result
from provisioning.durability.table import CLOCK, CREATE_CLOCK
from steps.latent_faults.supplies import CHECKPOINTS_MAX, measure_checkpoints
from tests.support.saving_site import LIMIT_S, PROCESSES

pytestmark = pytest.mark.emulation
UNKNOWN = "Your change may not have been saved. Check before you send it again."
ATTEMPT_S = 5  # as in saving-clock.php


@pytest.fixture
def pool():
    with ThreadPoolExecutor(4 * PROCESSES) as threads:
        yield threads


def assert_unknown(reply) -> None:
    assert (reply.status_code, reply.text) == (503, f"{UNKNOWN}\n")
    assert not {"Location", "Set-Cookie", "Retry-After"} & {*reply.headers}


@pytest.mark.parametrize(
    ("trial", "status", "body"),
    [
        ("write,redirect", 503, f"{UNKNOWN}\n"),
        ("write,length,say,flush-all", 503, f"{UNKNOWN}\n"),
        ("write,redirect,say,flush", 503, f"{UNKNOWN}\n"),
        ("write,say-3-MB,say", 503, f"{UNKNOWN}\n"),
        ("write,drop-buffers,redirect", 503, ""),
        ("write,mail,call,say", 503, f"{UNKNOWN}\n"),
        ("write,say-json", 503, f'{{"code":"haproof_not_saved","message":"{UNKNOWN}","data":{{"status":503}}}}'),
        ("progress,write,say", 200, f"working<p>{UNKNOWN}</p>"),
    ],
)
def test_unknown_result_replaces_the_response(saving, pool, trial: str, status: int, body: str) -> None:
    with saving.without_checkpoints():
        request = pool.submit(saving.try_out, trial)
        saving.await_writes()
        saving.cluster.query(f"DELETE FROM {CLOCK}")  # as a restart does
        reply = request.result()
    assert (reply.status_code, reply.text) == (status, body)
    assert not {"Location", "Set-Cookie", "Retry-After"} & {*reply.headers}
    assert [event for event, _ in saving.list_events()] == ["write"]
    assert "may not have been saved: the cluster has restarted" in saving.site.log


def test_stall_ends_in_time_for_requests_and_commands(saving, pool) -> None:
    with saving.without_checkpoints():
        command = pool.submit(saving.site.php, "trial_run('write,mail,say');")
        reply = saving.try_out("write,mail,write,call,redirect")
        done = command.result()
    assert_unknown(reply)
    assert LIMIT_S <= reply.elapsed.total_seconds() < LIMIT_S + ATTEMPT_S
    assert (done.exit_code, done.stdout, done.stderr.splitlines()[-1]) == (1, "", UNKNOWN)


def test_readers_are_served_while_writers_wait(saving, pool) -> None:
    visitor, writers = saving.site.visit(), []

    def is_refused() -> bool:
        writers.append(pool.submit(saving.try_out, "write,say", id=f"crowd-{len(writers)}"))
        assert visitor.request("GET", "/wp-includes/version.php", timeout_s=5).ok
        return any(writer.done() for writer in writers)

    with saving.without_checkpoints():
        poll("a refusal", is_refused, timeout_s=LIMIT_S, interval_s=0.8)
        flood = [pool.submit(saving.try_out, "write,say", id=f"flood-{number}") for number in range(2 * PROCESSES)]
        assert visitor.request("GET", "/", timeout_s=5).ok
        assert {(one.result().status_code, one.result().headers["Retry-After"]) for one in flood} == {(503, "60")}
    stored = {name for (name,) in saving.query("SELECT id FROM wp_trials")}
    replies = {f"crowd-{number}": writer.result() for number, writer in enumerate(writers)}
    assert not any(name.startswith("flood") for name in stored)
    assert not any(name in stored for name, reply in replies.items() if "was not saved" in reply.text)
    assert sum(reply.ok for reply in replies.values()) >= PROCESSES // 2
    assert saving.try_out("write,say").text == "DONE"


def test_server_that_does_not_respond_ends_the_wait(saving, pool) -> None:
    with saving.without_checkpoints(), socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(path := saving.cluster.folder / "silent.sock"))
        path.chmod(0o777)
        silent.listen()
        request = pool.submit(saving.try_out, "write,say")
        saving.await_writes()
        try:
            saving.site.lead_to(path)
            for (number,) in saving.cluster.query(
                "SELECT id FROM information_schema.processlist WHERE user = 'wordpress'"
            ):
                saving.cluster.query(f"KILL {number}")
            reply = request.result()
        finally:
            saving.site.lead_to(saving.cluster.socket)
    assert_unknown(reply)
    assert reply.elapsed.total_seconds() < LIMIT_S + 2 * ATTEMPT_S


def test_write_is_confirmed_after_its_sql_node_is_lost(saving, pool) -> None:
    with saving.second_sql_node() as (process, path), closing(Clock(lambda: saving.connect(servers[-1]))) as clock:
        servers = [path]
        life = clock.read_life()
        try:
            saving.site.lead_to(path)
            with saving.without_checkpoints():
                request = pool.submit(saving.try_out, "write,say")
                saving.await_writes()
                process.kill()
                time.sleep(1)
        finally:
            saving.site.lead_to(saving.cluster.socket)
            servers.append(saving.cluster.socket)
        assert request.result().text == "DONE"
        assert clock.wait_until_saved(life, LIMIT_S)


def test_missing_clock_confirms_nothing_until_a_build(saving) -> None:
    assert saving.database.has_clock()
    saving.cluster.query(f"ALTER TABLE {CLOCK} ALGORITHM=COPY, COMMENT='NDB_TABLE=NOLOGGING=0'")
    assert not saving.database.has_clock()
    assert "would outlast a restart" in explain_result(saving.site.execute(None, None, None, COMMAND))
    saving.cluster.query(f"DROP TABLE {CLOCK}")
    assert_unknown(saving.try_out("write,say"))
    assert saving.site.visit().request("GET", "/", headers={"X-View-Counter": "on"}).ok
    assert "doesn't exist" in explain_result(saving.site.execute(None, None, None, COMMAND))
    saving.cluster.query(CREATE_CLOCK)
    assert saving.database.has_clock()
    assert saving.try_out("write,say").text == "DONE"


def test_declared_grants_are_as_the_server_shows_them(saving) -> None:
    site = saving.site.environment.wordpress.model_copy(update={"database_clients": "%"})
    database = Database(saving.site.environment.model_copy(update={"wordpress": site}), saving.database.shell)
    assert sorted(database.granted()) == sorted(database.grants)


def test_used_checkpoints_are_measured(saving) -> None:
    with saving.connect() as database:
        index = saving.read_checkpoint(database.cursor())
    assert index - 2 <= measure_checkpoints(saving.database).share * CHECKPOINTS_MAX <= index + 50


def test_write_is_confirmed_after_a_data_node_is_lost(saving, pool) -> None:
    saving.start_data_nodes()
    with closing(Clock(saving.connect)) as clock:
        life = clock.read_life()
        with saving.without_checkpoints():
            request = pool.submit(saving.try_out, "write,say")
            saving.await_writes()
            saving.cluster.data_nodes[0].kill()  # the master; its successor gets the usual interval
            saving.cluster.data_nodes[0].wait()
        assert request.result().text == "DONE"
        saving.start_data_nodes()
        assert clock.wait_until_saved(life, LIMIT_S)


def test_restart_of_the_cluster_confirms_nothing(saving) -> None:
    """NDB then uses the indexes of checkpoints again, and soon reaches the awaited one."""
    with closing(Clock(saving.connect)) as clock:
        life = clock.read_life()
        saving.set_interval(1_000_000)
        time.sleep(0.5)
        saving.query("INSERT INTO wp_trials VALUES ('unsaved')")
        for node in saving.cluster.data_nodes:
            node.send_signal(signal.SIGSTOP)
        for node in saving.cluster.data_nodes:
            node.kill()
            node.wait()
        saving.start_data_nodes()
        assert saving.query("SELECT id FROM wp_trials WHERE id = 'unsaved'") == ()
        assert not clock.wait_until_saved(life, LIMIT_S)
        assert clock.wait_until_saved(clock.read_life(), LIMIT_S)
    assert saving.try_out("write,say").text == "DONE"
