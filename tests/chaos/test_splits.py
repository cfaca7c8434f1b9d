"""Drills of links that half work: what they inject, and what their records show."""

from typing import get_args

import pytest

from chaos.drills import DRILLS
from chaos.evaluation.report import build_verdict
from chaos.faults.kinds import KINDS, FaultTarget, ShellFault
from chaos.faults.selection import TargetUnavailable
from chaos.record.history import History, StateChange, StoredItem, WriteResult
from common.verdict import Verdict
from environments.sections.nightly import ExtraDrill
from health.part_state import NO_RESPONSE
from results.services import OWNERS
from tests.support.drill_records import DATA, STEADY_S, Loss, create_record, evaluate, load, plan

DRILL, ADDRESS = "sql-one-way-partition", "192.0.2.7"


def record(*events, losses=()):
    return History([*create_record(DRILL, losses, "ha", services=DATA).events, *events])


def own(*states):
    return [StateChange(subject=f"{OWNERS}{ADDRESS}", state=state, at_s=STEADY_S + at_s) for at_s, state in states]


def write_row(machine, after_s, *, is_kept=True, error=""):
    item = {"item_type": "row", "name": f"{machine} {after_s}", "digest": "d"}
    times = dict.fromkeys(("intended_s", "started_s", "ended_s"), STEADY_S + after_s)
    return [WriteResult(machine=machine, error=error, **item, **times), *[StoredItem(**item)] * is_kept]


@pytest.mark.parametrize(
    ("states", "verdict", "line"),
    [
        (((-5, "a"), (2, "b")), Verdict.PROVEN, "no address had two owners"),
        (((-5, "a"), (2, "a and b"), (31, "a")), Verdict.PROVEN, f"a and b both had {ADDRESS} for about 29 s"),
        (((-5, "a"), (2, "a and b")), Verdict.REFUTED, f"a and b both had {ADDRESS}"),
        (((-5, "a"), (2, f"{NO_RESPONSE}NotTested"), (31, "a")), Verdict.PROVEN, "was not always known"),
        (((-5, f"{NO_RESPONSE}NotTested"),), Verdict.INCONCLUSIVE, "was not always known"),
    ],
)
def test_two_owners_are_named_and_must_not_outlast_the_repair(states, verdict, line):
    result = evaluate(history := record(*own(*states)))
    assert result.finding.verdict is verdict, result.finding.reason
    (found,) = build_verdict(history, result).splits
    assert line in found


def test_rows_of_both_sides_must_be_kept():
    result = evaluate(history := record(*write_row("a", 20), *write_row("b", 20, is_kept=False)))
    assert result.finding.reason.endswith("acknowledged and lost: b 20")
    assert build_verdict(history, result).splits == ("during the fault, a and b accepted writes",)


def test_sql_node_that_refuses_writes_is_no_outage_of_the_database():
    refused = [event for at in range(5, 30) for event in write_row("b", at, is_kept=False, error="no cluster")]
    result = evaluate(history := record(*write_row("a", 20), *write_row("b", 1), *refused))
    assert result.finding.verdict is Verdict.PROVEN
    assert build_verdict(history, result).splits == ("during the fault, a accepted writes",)


def test_contested_address_may_not_fail_statements_for_the_whole_fault():
    assert evaluate(record(losses=(Loss(DATA, 2, 27),))).finding.verdict is Verdict.REFUTED


def test_each_machine_gets_one_filter_with_the_whole_other_side(monkeypatch):
    filters = []
    monkeypatch.setattr(ShellFault, "_inject_into", lambda *given: filters.append((given[2], set(given[3]))))
    machines = load("cluster").machines
    side, others = machines[:2], machines[2:5]
    targets = [FaultTarget(machine, others) for machine in side]
    KINDS["partition"].inject_all(None, targets)
    assert len(filters) == len(KINDS["partition"].list_machines_to_heal(targets)) == 5
    assert dict(filters) == {one: set(others) for one in side} | {one: set(side) for one in others}


@pytest.mark.parametrize(("name", "reason"), [("hypervisor-partition", "one hypervisor"), (DRILL, "standby SQL node")])
def test_design_without_the_peers_is_not_drilled(name, reason):
    with pytest.raises(TargetUnavailable, match=reason):
        plan(name, "lab", ())


def test_these_are_no_core_drills_and_a_file_can_name_each_for_nights():
    drills = [drill for drill in DRILLS.values() if drill.splits]
    assert [drill.name for drill in drills] == list(get_args(ExtraDrill))
    assert not any(drill.core for drill in drills)
