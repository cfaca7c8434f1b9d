"""An excuse needs its evidence in the record: for lost writes in old records, and for machines that did not stop."""

from dataclasses import replace
from functools import cache
from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.record.history import History, StateChange, StoredItem, WriteResult
from common.verdict import Verdict
from tests.support.drill_records import DATA, STEADY_S, Loss, create_record, create_requests, evaluate, plan
from tests.support.planned_records import built, judge

WRITES = ("write/row", "write/post", "write/upload")
SECOND_FAULT_S = 15  # of arbitrator-trap
TAKEOVER = Loss(DATA, SECOND_FAULT_S + 0.2, 6, how="wait")
COLD = Loss((*DATA, *WRITES), 0.2, 60)


def lose(after_s, length_s):
    return Loss(("write/row",), after_s, length_s, how="lost")


@pytest.mark.parametrize(
    ("name", "env", "losses", "counts"),
    [
        ("arbitrator-trap", "ha", (lose(SECOND_FAULT_S - 0.95, 1), TAKEOVER), (10, 0)),
        (
            "arbitrator-trap",
            "lab",
            (lose(SECOND_FAULT_S - 0.95, 1), replace(TAKEOVER, length_s=60, how="fail")),
            (0, 10),
        ),
        ("arbitrator-trap", "lab", (lose(SECOND_FAULT_S - 0.95, 1), Loss(DATA, SECOND_FAULT_S + 9, 60)), (10, 0)),
        ("everything-off", "lab", (lose(-0.95, 1), COLD), (0, 10)),
        ("everything-off", "lab", (lose(-6.05, 0.1), COLD), (1, 0)),
        ("everything-off", "lab", (COLD, lose(60.25, 1)), (10, 0)),
        ("database-off", "lab", (lose(-0.95, 1),), (10, 0)),
    ],
    ids=[
        *("a data node takes over", "the other data node stops too", "it stops nine seconds later"),
        *("the last second", "before the checkpoint", "after the cold start", "the database serves throughout"),
    ],
)
def test_old_record_excuses_writes_only_since_the_checkpoint_before_all_data_nodes_stopped(name, env, losses, counts):
    (rows,) = evaluate(create_record(name, losses, env, services=DATA, is_old=True)).writes
    assert (len(rows.lost), len(rows.unsaved)) == counts


@pytest.mark.parametrize(("down_s", "lost"), [(0, True), (inf, False)])
def test_database_that_is_down_excuses_nothing_while_a_data_node_is_seen_running(down_s, lost):
    stopped = plan("arbitrator-trap", "ha")[1][0][1].machines[0].name
    member = "ndb/" + ({"srvdbm01", "srvdbm02"} - {stopped}).pop()
    losses = (lose(SECOND_FAULT_S - 0.95, 1), Loss(DATA, SECOND_FAULT_S + 0.2, 60))
    record = create_record("arbitrator-trap", losses, "ha", services=DATA, is_old=True)
    asked = create_requests(member, 0.2, [Loss((member,), SECOND_FAULT_S + 5, down_s)], [STEADY_S], record.ended_s)
    header = record.header.model_copy(update={"intervals_s": {**record.header.intervals_s, member: 0.2}})
    (rows,) = evaluate(History([header, *record.events[1:], *asked])).writes
    assert (bool(rows.lost), bool(rows.unsaved)) == (lost, not lost)


def test_data_node_that_answers_during_its_power_cut_has_not_stopped():
    record = create_record("database-off", (lose(-0.95, 1), COLD), services=DATA, is_old=True)
    answer = StateChange(subject="machine/srvdbm02", state="answers", at_s=STEADY_S + 5)
    member = "ndb/srvdbm02"
    header = record.header.model_copy(update={"intervals_s": {**record.header.intervals_s, member: 0.2}})
    asked = create_requests(member, 0.2, [], [], record.ended_s)
    assert evaluate(record).finding.verdict is Verdict.PROVEN
    assert "acknowledged and lost" in evaluate(History([header, *record.events[1:], answer, *asked])).finding.reason


def test_lost_write_is_no_matter_of_doubt():
    def overload(events):
        full = {"kind": "pressure", "cpu_wait_percent": 97, "steal_percent": 30, "began_s": 0, "at_s": 94}
        return [*events, full, full | {"machine": "srvdbm01"}]

    judged = judge(replace(built("lab", "worker-power"), edit=overload), Loss(("write/post",), 5, 1.5, how="lost"))
    assert judged.word == "failed", judged.text


@cache
def create_survival(name, env):
    """The record of a drill in which a data node serves after a pause."""
    after_s = plan(name, env)[0].steps[-1].after_s + 0.2
    record = create_record(name, [Loss(DATA, after_s, 3, how="wait")], env, services=WRITES)
    assert evaluate(record).finding.verdict is Verdict.PROVEN
    return record, STEADY_S + after_s


@settings(derandomize=True, database=None, max_examples=60, deadline=None)
@given(
    st.sampled_from([("arbitrator-trap", "ha"), ("arbitrator-trap", "cluster"), ("data-node-power", "lab")]),
    st.sampled_from(["row", "post", "upload"]),
    st.floats(-2.5, 0) | st.floats(-10, 40),
    st.integers(1, 25),
)
def test_removing_confirmed_writes_never_passes_if_a_data_node_survived(drill, item_type, after_s, count):
    record, fault_s = create_survival(*drill)
    writes = [one for one in record.select(WriteResult) if one.item_type == item_type and one.acknowledged]
    nearest = sorted(writes, key=lambda one: abs(one.ended_s - fault_s - after_s))[:count]
    gone = {StoredItem(item_type=item_type, name=one.name, digest=one.digest) for one in nearest}
    result = evaluate(History(one for one in record.events if not (isinstance(one, StoredItem) and one in gone)))
    assert result.finding.verdict is Verdict.REFUTED
    assert sum(len(one.lost) for one in result.writes) == len(gone)


@pytest.mark.parametrize(
    ("last", "reason"),
    [
        ([(1, "silent")], ""),
        ([(1, "answers"), (3, "silent")], ""),
        ([(1, "silent"), (150, "answers")], ""),
        ([(1, "silent"), (20, "answers")], "was up 20 s after the fault began"),
        ([(1, "answers"), (30, "answers")], "was not seen to go down"),
        ([(1, "answers"), (400, "silent")], "was not seen to go down"),
        ([], "was not seen to go down"),
    ],
)
def test_every_machine_of_a_lost_host_must_be_seen_silent(last, reason):
    whole = built("cluster", "hypervisor-lost")
    lost = max(whole.rounds, key=lambda one: one.hold_s)
    *others, name = lost.targets

    def add_sightings(events):
        seen = [*((other, 1, "silent") for other in others), *((name, *one) for one in last)]
        asked = [
            {"kind": "seen", "subject": f"machine/{who}", "state": state, "at_s": STEADY_S + after_s}
            for who, after_s, state in seen
        ]
        return [*(one for one in events if one.get("subject") != "machines"), *asked]

    judged = judge(replace(whole, rounds=[lost], limits=[], intervals_s={"page/vip": 1.0}, edit=add_sightings))
    assert judged.word == ("inconclusive" if reason else "passed"), judged.text
    assert reason in judged.text


@pytest.mark.parametrize(("down", "counts"), [(Loss(DATA, 0.2, 0.4), (10, 0)), (Loss(DATA, 0.2, 9), (0, 10))])
def test_killed_data_nodes_excuse_writes_only_if_the_database_went_down(down, counts):
    killed = built("lab", "database-off").changed(fault="ndbmtd killed", down_s=0)
    (rows,) = judge(
        replace(killed, intervals_s=dict.fromkeys(DATA, 0.1), loss_window_s=2.0), lose(-0.95, 1), down
    ).result.writes
    assert (len(rows.lost), len(rows.unsaved)) == counts
