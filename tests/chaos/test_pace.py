"""Probes follow the load of this computer, and the judge measures each outage at the rate of its time."""

import random
import socket
import threading
from itertools import pairwise

import pytest

from chaos.evaluation.outages import find_all_outages
from chaos.evaluation.report import build_verdict
from chaos.record import pace
from chaos.record.history import WITHHELD, History, ProbeResult, RateChange
from chaos.record.pace import OPEN_MAX, Pace, PacePlan, Throttle, choose_rate
from chaos.record.probe import PageProbe, ProbePlan, TcpProbe, run_probes
from common.verdict import Verdict
from tests.support.drill_records import HEALTHY, STEADY_S, Loss, create_record, evaluate

PLAN = PacePlan(start=5, most=10)  # made-up records have ten probes a second


@pytest.mark.parametrize(
    ("rate", "most", "idle_cores", "expected"),
    [
        (5, 20, [6, 6], 5),
        (5, 20, [6, 6, 6], 10),
        (5, 20, [6, 1, 6], 5),
        (5, 5, [6, 6, 6], 5),
        (20, 20, [6, 2.5], 10),
        (20, 20, [0.05], 2.5),
        (2.5, 5, [0, 0.5, 0.5], 2.5),
        (2.5, 5, [0, 0.5, 0.5, 0.5], 5),
        (2.5, 2.5, [6, 6, 6], 2.5),
    ],
)
def test_rate_drops_at_once_and_rises_in_steps(rate, most, idle_cores, expected):
    assert choose_rate(rate, most, idle_cores) == expected


def test_no_probe_is_slowed_down_beyond_a_second():
    plan = PacePlan(start=5, most=20)
    assert [plan.stretch_s(one_s, 2.5) for one_s in (0.05, 0.1, 0.2, 0.5, 1.0, 2.0)] == [0.4, 0.8, 0.8, 1.0, 1.0, 2.0]


def run_for(duration_s, probe, plan):
    events, stop = [], threading.Event()
    threading.Timer(duration_s, stop.set).start()
    run_probes(ProbePlan(probes=(probe,), pace=plan), events.append, stop)
    return sorted((one for one in events if isinstance(one, ProbeResult)), key=lambda one: one.intended_s), events


@pytest.fixture
def silent_port(monkeypatch):
    """Accepts connections and never responds, on a computer whose cores are full."""
    monkeypatch.setattr(pace, "SAMPLE_S", 0.1)
    monkeypatch.setattr(pace, "measure_idle_cores", lambda: 0.0)
    with socket.create_server(("127.0.0.1", 0), backlog=500) as server:
        yield server.getsockname()[1]


@pytest.mark.slow
def test_probes_back_off_and_record_it(silent_port):
    probe = TcpProbe(service="nfs", host="127.0.0.1", port=silent_port, timeout_s=0.5)
    probes, events = run_for(3.5, probe, PacePlan(start=5, most=20))
    (change,) = [one for one in events if isinstance(one, RateChange)]
    assert (change.per_second, change.idle_cores) == (2.5, 0)
    for one, later in pairwise(probes):
        apart_s = round(later.intended_s - one.intended_s, 6)
        assert apart_s <= min(one.interval_s, later.interval_s)
        assert apart_s == 0.2 or later.intended_s > change.at_s
        assert apart_s == 0.4 or one.intended_s < change.at_s


@pytest.mark.slow
def test_service_that_hangs_on_full_cores_gets_few_open_requests(silent_port):
    probe = PageProbe(service="vip", host="127.0.0.1", port=silent_port, timeout_s=2, interval_s=0.1)
    probes, _ = run_for(6, probe, PacePlan(start=2.5, most=2.5))
    hangs_s = min(one.ended_s for one in probes if one.error != WITHHELD) + 0.1
    sent_s = [one.intended_s for one in probes if one.error != WITHHELD and one.intended_s > hangs_s]
    assert any(one.error == WITHHELD for one in probes)
    assert not any(one.ok for one in probes)
    assert all(later_s - one_s >= 2 / OPEN_MAX - 1e-6 for one_s, later_s in pairwise(sent_s))


@pytest.mark.parametrize(
    ("results", "is_full", "is_withheld"),
    [
        ([(0, 4, "timeout")], True, True),
        ([(0, 4, "timeout")], False, False),
        ([(3.9, 4, "refused")], True, False),
        ([(2, 2.1, ""), (0, 4, "timeout")], True, False),
        ([(0, 4, "timeout"), (3.9, 4, "")], True, False),
    ],
)
def test_only_a_service_that_serves_nothing_is_throttled(results, is_full, is_withheld):
    throttle = Throttle(timeout_s=4)
    for at_s, ended_s, error in results:
        throttle.note(ProbeResult(service="vip", intended_s=at_s, started_s=at_s, ended_s=ended_s, error=error))
    assert throttle.admit(4.1, is_full=is_full)
    assert throttle.admit(4.3, is_full=is_full) is not is_withheld


def follow(history, seed):
    """The record as it would be if the rate had changed at random."""
    draw, changes, at_s = random.Random(seed), [], 0.0
    while (at_s := at_s + draw.uniform(2, 12)) < history.ended_s:
        changes.append(RateChange(per_second=draw.choice([2.5, 5, 10]), idle_cores=1, at_s=at_s))
    paced, planned_s = Pace(PLAN, _changes=changes), history.header.intervals_s
    first_s = {service: PLAN.stretch_s(interval_s, PLAN.start) for service, interval_s in planned_s.items()}
    events = [history.header.model_copy(update={"intervals_s": first_s}), *changes]
    for event in history.events[1:]:
        if not (isinstance(event, ProbeResult) and (interval_s := planned_s.get(event.service))):
            events.append(event)
        elif paced.is_due(round(event.intended_s / interval_s), interval_s, event.intended_s):
            events.append(event.model_copy(update={"interval_s": paced.get_spacing_s(interval_s, event.intended_s)}))
    return History(events)


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("drill", ["announcer-power", "data-node-power", "sql-power"])
def test_healthy_target_passes_at_changing_rates(drill, seed):
    result = evaluate(follow(create_record(drill, HEALTHY["lab"][drill]), seed))
    assert result.finding.verdict is Verdict.PROVEN, result.finding.reason


@pytest.mark.parametrize("seed", range(20))
def test_outage_is_measured_within_its_stated_error(seed):
    length_s = random.Random(seed).uniform(1, 15)
    history = follow(create_record("announcer-power", [Loss(("vip",), 0.23, length_s, number=0)]), seed)
    (outage,) = find_all_outages(history)[0]["vip"]
    assert abs(outage.length_s(0) - length_s) <= outage.error_s <= 0.4
    assert abs(outage.began_s - STEADY_S - 0.23) <= outage.error_s


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize(
    ("drill", "loss", "verdict"),
    [
        ("other-master-power", Loss(("vip",), 5, 3), Verdict.REFUTED),
        ("worker-power", Loss(("vip",), 0.2, 37, (9, 11)), Verdict.REFUTED),
        ("other-master-power", Loss(("vip",), 5, 1.5, how="not sent"), Verdict.INCONCLUSIVE),
        ("other-master-power", Loss(("vip",), 5, 3, error=WITHHELD), Verdict.INCONCLUSIVE),
    ],
)
def test_changing_rates_hide_no_failure(drill, loss, verdict, seed):
    assert evaluate(follow(create_record(drill, [loss]), seed)).finding.verdict is verdict


def test_withheld_probes_count_as_failed_in_the_figures():
    losses = [Loss(("vip",), 0.2, 3), Loss(("vip",), 3.2, 3, error=WITHHELD)]
    result = evaluate(create_record("announcer-power", losses))
    assert result.finding.verdict is Verdict.PROVEN
    assert next(one.down_s for one in result.services if one.name == "vip") == pytest.approx(6, abs=0.2)


def test_result_has_the_coarsest_resolution():
    history = follow(create_record("data-node-power"), 1)
    verdict = build_verdict(history, evaluate(history))
    assert (history.header.intervals_s["vip"], verdict.intervals_s["vip"]) == (0.2, 0.4)
    assert "times, between 2.5 and 10" in verdict.rates
