"""No lost write has an excuse, and rows of drills count by the rule of the site's own wait."""

import threading
from dataclasses import replace
from unittest import mock

import pymysql
import pytest

from certificate.verdict import DURABILITY, Outcome
from chaos.drills import DRILLS, FaultStep
from chaos.faults.kinds import KINDS, FaultTarget
from chaos.planning import select_targets, stops_database
from chaos.record.history import History, SaveResult, StoredItem, WriteResult
from chaos.record.sql import SiteDatabase
from chaos.record.workload import RowWriter, write_item
from common.verdict import Verdict
from tests.support.drill_records import DATA, HEALTHY, Loss, certify, create_record, evaluate, read_target

COLD = Loss(DATA, 0.2, 60)
LAST_ROWS = Loss(("write/row",), -0.35, 0.4, how="lost")


@pytest.mark.parametrize(("env", "drill"), [("ha", "everything-off"), ("nas", "everything-off"), ("ha", "sql-power")])
def test_lost_write_refutes_the_promise_in_any_drill(env, drill):
    lost = Loss(("write/post", "write/row"), -1.8, 1.8, how="lost")
    result = evaluate(create_record(drill, (lost, *HEALTHY[env][drill]), env))
    record = certify(env, {drill: result})
    (promise,) = (row for row in record.promises if row.promise.id == DURABILITY)
    assert (record.outcome, promise.verdict) == (Outcome.NOT_CERTIFIED, Verdict.REFUTED)
    assert any(reason.startswith(DURABILITY) and "acknowledged and lost" in reason for reason in record.reasons)


def test_power_cut_of_everything_begins_with_the_data_nodes(environment):
    stopped, session = [], mock.Mock(environment=environment)
    session.hypervisor.stop = stopped.append
    KINDS["power cut"].inject_all(session, [FaultTarget(machine) for machine in environment.machines])
    assert (sorted(stopped[:2]), len(stopped)) == ([211, 212], 11)


def test_outage_of_another_drill_leaves_the_promise_proven():
    result = evaluate(create_record("sql-power", (Loss(DATA, 0.2, 200),), "ha"))
    verdicts = {row.promise.id: row.verdict for row in certify("ha", {"sql-power": result}).promises}
    assert (verdicts["P5"], verdicts[DURABILITY]) == (Verdict.REFUTED, Verdict.PROVEN)


@pytest.mark.parametrize(("is_saved", "lost"), [(False, 0), (True, 4), (None, 4)])
def test_committed_row_counts_unless_its_wait_had_no_result(is_saved, lost):
    record = create_record("database-off", (LAST_ROWS, COLD), services=DATA)
    kept = {item.name for item in record.select(StoredItem)}
    gone = tuple(one.name for one in record.select(WriteResult) if one.acknowledged and one.name not in kept)
    saves = [] if is_saved is None else [SaveResult(names=gone, is_saved=is_saved, ended_s=70)]
    result = evaluate(History([*record.events, *saves]))
    assert (len(result.writes[0].lost), result.finding.verdict) == (lost, Verdict.REFUTED if lost else Verdict.PROVEN)
    assert result.services == evaluate(record).services  # outages are those of the commits


@pytest.mark.parametrize(
    ("steps", "stops"),
    [
        ([FaultStep("hang", "srvdbm01")], False),
        ([FaultStep("hang", "srvdbm01"), FaultStep("power cut", "srv-nfs01")], False),
        ([FaultStep("hang", "srvdbm01"), FaultStep("power cut", "srvdbm-mgm01")], True),
        ([FaultStep("ndbmtd killed", "srvdbm01"), FaultStep("ndbmtd killed", "srvdbm02")], True),
        ([FaultStep("network down", "database")], True),
        (DRILLS["logs-full"].steps, False),
    ],
)
def test_rows_wait_only_where_the_database_may_stop(steps, stops):
    environment, roles, _ = read_target("lab")
    faults = select_targets(replace(DRILLS["worker-power"], steps=tuple(steps)), roles, 0)
    assert stops_database(environment, faults) is stops


@pytest.fixture
def writer():
    database = SiteDatabase(host="127.0.0.1", port=1, user="site", password="", schema_name="site")
    with mock.patch.object(SiteDatabase, "connect"):
        yield RowWriter(database=database, table="rows", interval_s=0.1)


def list_saves(saver):
    saves, stop = [], threading.Event()
    stop.set()
    saver.run(saves.append, stop)
    return [(save.names, save.is_saved) for save in saves]


def test_rows_from_before_a_restart_are_unknown_and_later_ones_are_saved(writer):
    saver = writer.attach_saver()
    with mock.patch("chaos.record.saving.Clock") as clock:
        clock.return_value.read_life.side_effect = [1, 2]
        clock.return_value.wait_until_saved.side_effect = lambda life, _: life == 2
        before = tuple(write_item(writer, 0).name for _ in range(2))
        writer.reset(OSError())
        after = (write_item(writer, 0).name,)
        assert list_saves(saver) == [(before, False), (after, True)]


@pytest.mark.parametrize(("number", "is_written"), [(1142, True), (1146, True), (2003, False)])
def test_rows_of_a_target_without_the_clock_count_from_their_commit(writer, number, is_written):
    saver = writer.attach_saver()
    with mock.patch("chaos.record.saving.Clock.read_life", side_effect=pymysql.err.OperationalError(number, "no")):
        assert (write_item(writer, 0).acknowledged, list_saves(saver)) == (is_written, [])
