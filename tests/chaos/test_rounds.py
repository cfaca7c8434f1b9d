"""Each round of a drill gets the losses of its own fault, also those of requests that were in flight."""

import re

import pytest

from chaos.evaluation.drill import evaluate_record
from chaos.evaluation.timeline import render_svg
from chaos.evaluation.visitors import measure_impact, measure_rounds
from common.verdict import Verdict
from tests.chaos.test_chaos_judgement import budget, history, power_cut, probes
from tests.chaos.test_chaos_visitors import ROLES
from tests.support.drill_records import Loss, create_record

FIRST, SECOND, SECOND_AT_S = "srvdbm-mgm01", "srvdbm01", 22.0


def record_rounds(service, sent_s, *others, ended_s, error=""):
    """The requests between the times `sent_s` end at `ended_s`. Only the second round allows an outage."""
    first = [event.model_copy(update={"targets": (FIRST,)}) for event in power_cut(11.0, 16.0)]
    hit = {"ended_s": ended_s, "error": error}
    sent = [p.model_copy(update=hit) if sent_s[0] <= p.intended_s < sent_s[1] else p for p in probes(service, None)]
    limits = [*budget(0, service, machine=FIRST), *budget(4.5, service, machine=SECOND)]
    return history(first, power_cut(SECOND_AT_S, 30.0), sent, limits, *others, roles=ROLES)


@pytest.mark.parametrize("sent_s", [(22.0, 25), (21.8, 25), (20.1, 25), (21.4, 21.9)], ids=str)
def test_requests_in_flight_belong_to_the_fault_that_hits_them(sent_s):
    record = record_rounds("vip", sent_s, ended_s=25.0, error="TimeoutError")
    result = evaluate_record(record)
    first, second = measure_rounds(record, result)
    assert result.finding.verdict is Verdict.PROVEN
    assert str(first.worst) == "visitors notice nothing"
    assert second.worst.down_s + second.worst.partial_s > 0.4


@pytest.mark.parametrize(
    ("sent_s", "ended_s", "machine"),
    [((20.0, 25), 25.0, FIRST), ((21.4, 21.9), 21.95, FIRST), ((21.5, 27), 27.0, SECOND)],
    ids=["late before the fault", "failed before the fault", "beyond the fault's own limit"],
)
def test_next_fault_excuses_nothing_else(sent_s, ended_s, machine):
    finding = evaluate_record(record_rounds("vip", sent_s, ended_s=ended_s, error="TimeoutError")).finding
    assert finding.verdict is Verdict.REFUTED
    assert finding.reason.endswith(f"(power cut of {machine})")


@pytest.mark.parametrize("since_s", [22.0, 21.5])
def test_slow_page_is_shown_in_the_round_that_delayed_it(since_s):
    record = record_rounds("page/vip", (since_s, 26), ended_s=26.0)
    slow_s = [impact.worst.slow_s for impact in measure_rounds(record, evaluate_record(record))]
    assert slow_s == [0, pytest.approx(26 - since_s)]


def test_round_shows_the_limit_of_pages_if_the_address_has_none():
    record = record_rounds("page/vip", (22, 26), probes("vip", None), ended_s=26.0)
    assert measure_rounds(record, evaluate_record(record))[1].worst.allowed_s == 4.5


def test_drill_of_several_roles_is_not_named_after_its_first_machine():
    record = record_rounds("vip", (22, 25), ended_s=25.0)
    result = evaluate_record(record)
    assert measure_impact(record, result).component == "2 machines in turn"
    assert [impact.component for impact in measure_rounds(record, result)] == ["NDB management node", "NDB data node"]


def test_timeline_marks_a_limit_only_in_its_own_round():
    record = record_rounds("vip", (22, 25), ended_s=25.0)
    picture = render_svg(record, evaluate_record(record))
    first, second = map(float, re.findall(r'class="edge" d="M([\d.]+)', picture))
    mark, _legend = map(float, re.findall(r'class="due" d="M([\d.]+)', picture))
    assert (mark - second) / (second - first) == pytest.approx(4.5 / (SECOND_AT_S - 11), abs=0.01)


@pytest.mark.parametrize(("at_s", "is_left"), [(11.0, False), (37.0, True)])
def test_timeline_names_a_late_fault_on_its_left(at_s, is_left):
    record = history(power_cut(at_s, at_s + 1), probes("vip", None))
    (label,) = re.findall(rf"<text[^>]*>power cut: {SECOND}", render_svg(record, evaluate_record(record)))
    assert ('text-anchor="end"' in label) is is_left


def test_errors_of_one_round_do_not_hide_that_the_site_was_down_in_another():
    errors = Loss(("public",), 0.2, 6, (1, 2), number=0)
    record = create_record("hypervisor-lost", [errors, Loss(("page/public",), 0.2, 7, number=2)], "nas")
    result = evaluate_record(record)
    first, _, last = measure_rounds(record, result)
    assert (first.worst.kind, last.worst.kind) == ("partial", "down")
    assert measure_impact(record, result).worst == last.worst
