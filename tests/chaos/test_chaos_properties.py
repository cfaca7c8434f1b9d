"""Properties of the judge, over generated records: a worse record never gets a better result."""

import random
from dataclasses import replace
from itertools import accumulate

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from certificate.verdict import Outcome
from chaos.drills import DRILLS
from chaos.evaluation.rules import WINDOW_MIN
from chaos.record.history import History, Pressure, ProbeResult, WriteResult
from common.verdict import Verdict
from tests.support.drill_records import INTERVALS_S, STEADY_S, Loss, certify, create_record, evaluate, plan

pytestmark = pytest.mark.slow
ENVIRONMENTS = ("lab", "ha")
ROUND_S = 130.0
# Each service of each core drill, with a limit or without; and one drill for each other kind of limit.
DRILL_NAMES = [name for name, drill in DRILLS.items() if drill.core] + ["data-node-killed", "announcer-network"]
SERVICES = ["vip", "page/vip", "page/public", "sql", "write/post", "write/upload", "api/write"]
seeded = settings(derandomize=True, database=None, max_examples=150)
# Most losses are short, so that many records pass, and a worse one shows something.
lengths_s = st.sampled_from([0.1, 0.2, 0.3, 1, 2]) | st.floats(0.1, 12) | st.floats(0.1, 50)
shares = st.sampled_from([(1, 1), (1, 3), (1, 2), (9, 10), (1, 10)])
losses = st.builds(Loss, st.just(tuple(SERVICES)), st.just(0.2) | st.floats(0.2, 70), lengths_s, shares)
records = st.fixed_dictionaries(
    {
        "name": st.sampled_from(DRILL_NAMES),
        "env": st.sampled_from(ENVIRONMENTS),
        "services": st.tuples(st.sampled_from(SERVICES)),
        "losses": st.lists(losses, max_size=3),
        "round_s": st.just(ROUND_S),
    }
)


def rank(history):
    """Higher is better."""
    return list(Verdict).index(evaluate(history).finding.verdict)


def get_requests(history):
    requests = (*history.select(ProbeResult), *history.select(WriteResult))
    return [request for request in requests if request.intended_s > STEADY_S]


def fail(history, requests):
    failing = {id(request) for request in requests}
    return History(
        event.model_copy(update={"error": "OSError"}) if id(event) in failing else event for event in history.events
    )


@seeded
@given(records, st.floats(0, 1), st.integers(1, 300), st.sampled_from([1, 2, 3, 30]))
def test_more_failures_never_give_a_better_result(record, start, count, step):
    history = create_record(**record)
    requests = get_requests(history)
    assert rank(fail(history, requests[int(start * len(requests)) :: step][:count])) <= rank(history)


@seeded
@given(records, losses, st.sampled_from(["fail", "wait"]), st.floats(0.1, 5) | st.floats(0.1, 40))
def test_longer_outage_never_gives_a_better_result(record, loss, how, longer_s):
    shorter = replace(loss, how=how, share=loss.share if how == "fail" else (1, 1), length_s=min(loss.length_s, 15))
    longer = replace(shorter, length_s=shorter.length_s + longer_s)
    others = record["losses"] if how == "fail" else []  # a writer that waits would skip their failures
    ranks = [rank(create_record(**record | {"losses": [*others, one]})) for one in (longer, shorter)]
    assert ranks == sorted(ranks)


@seeded
@given(records, st.floats(0, 120), st.floats(0, 1))
@example(
    {"name": "announcer-power", "services": ("vip",), "losses": [Loss(("vip",), 0.2, 6), Loss(("vip",), 70, 6)]}, 10, 1
)
def test_stricter_limit_never_gives_a_better_result(record, promised_s, factor):
    (service,) = record["services"]
    ranks = [
        rank(create_record(promised_s=promise, **record))
        for promise in (((service, promised_s * factor),), ((service, promised_s),), ())
    ]
    assert ranks == sorted(ranks)


@seeded
@given(records, st.sampled_from(["failed", "some", "end", "all"]), st.integers())
def test_missing_probes_never_make_a_drill_pass(record, which, seed):
    history, rng = create_record(**record), random.Random(seed)
    requests = get_requests(history)
    missing = {
        "failed": [request for request in requests if request.error],
        "some": rng.sample(requests, rng.randint(1, len(requests))),
        "end": requests[rng.randrange(len(requests)) :],
        "all": requests,
    }[which]
    dropped = {id(request) for request in missing}
    incomplete = History(event for event in history.events if id(event) not in dropped)
    if evaluate(history).finding.verdict is not Verdict.PROVEN:
        assert evaluate(incomplete).finding.verdict is not Verdict.PROVEN


def add_doubt(history, kind, after_s, length_s):
    began_s, ended_s = STEADY_S + after_s, STEADY_S + after_s + length_s
    if kind.endswith("percent"):
        samples = (Pressure(machine=name, began_s=began_s, at_s=ended_s, **{kind: 99}) for name in ("", "a"))
        return History([*history.events, *samples])

    def change(request):
        late = {"started_s": max(ended_s, request.started_s), "ended_s": max(ended_s, request.ended_s)}
        return request.model_copy(update=late if kind == "late" else {"error": "OSError: [Errno 24] Too many"})

    hit = {id(request) for request in get_requests(history) if began_s <= request.intended_s < ended_s}
    return History(change(event) if id(event) in hit else event for event in history.events)


kinds_of_doubt = st.sampled_from(["late", "own error", "steal_percent", "cpu_wait_percent", "io_wait_percent"])


@seeded
@given(records, st.lists(st.tuples(kinds_of_doubt, st.floats(0, 100), st.floats(2.5, 100)), min_size=1, max_size=3))
def test_more_doubt_never_makes_a_drill_pass(record, doubts):
    histories = accumulate(doubts, lambda history, doubt: add_doubt(history, *doubt), initial=create_record(**record))
    passed = [evaluate(history).finding.verdict is Verdict.PROVEN for history in histories]
    assert passed == sorted(passed, reverse=True)


@seeded
@given(
    records, st.floats(0, 20), st.floats(1, ROUND_S), st.floats(0, 3 * ROUND_S), st.sampled_from(["", "TimeoutError"])
)
@example({"name": "connector-power", "services": ("vip",), "round_s": ROUND_S}, 4, 100, 3 * ROUND_S, "TimeoutError")
def test_overload_from_the_fault_to_the_end_never_fails_a_drill(record, wait_s, stopped_s, pause_s, error):
    """Whatever became of the requests, and also if the probes stopped while some were pending."""
    history = add_doubt(create_record(**record), "cpu_wait_percent", 0, 10 * ROUND_S)
    requests = get_requests(history)
    replaced = {id(request) for request in requests}
    slow = [
        request.model_copy(update={"ended_s": request.ended_s + wait_s, "error": error or request.error})
        for request in requests
        if not 0 <= request.intended_s - STEADY_S - stopped_s < pause_s
    ]
    finding = evaluate(History([*(event for event in history.events if id(event) not in replaced), *slow])).finding
    assert finding.verdict is not Verdict.REFUTED, finding.reason


def list_losses_past(limit, drill):
    """For each part of a limit, the losses that exceed it by the accuracy of the measurement and a little more."""
    service, interval_s, hold_s = (limit.service,), INTERVALS_S[limit.service], drill.hold_s
    fault_s, margin_s = drill.steps[-1].after_s + 0.2, max(3.5 * interval_s, 0.5)
    # As few failures as make one outage, so that the limits for all requests and for their share hold.
    few = (1, max(1, int(1.9 / interval_s))) if limit.full_outage_s is not None else (1, 1)
    yield "seconds", [Loss(service, fault_s, limit.seconds + margin_s + 2 * (few != (1, 1)), few)]
    if limit.full_outage_s is not None:
        yield "full outage", [Loss(service, fault_s, max(limit.full_outage_s, 2) + margin_s)]
    if limit.second_outage_s:
        most_s = max(limit.seconds - limit.during_fault_s, limit.second_outage_s)
        yield "second outage", [Loss(service, hold_s + 3, most_s + margin_s)]
    else:
        yield "after the repair", [Loss(service, hold_s + 3 + limit.seconds - limit.during_fault_s, margin_s)]
    if limit.pending_s and (sent_s := fault_s + limit.seconds - limit.pending_s + interval_s) + margin_s < hold_s:
        yield "pending", [Loss(service, sent_s, margin_s)]
    if limit.takeover and not limit.during_fault_s:
        yield "takeover", [Loss(service, fault_s, hold_s - fault_s + interval_s)]
    shows_share = max(limit.share_exempt_s, WINDOW_MIN * interval_s) < hold_s - fault_s
    if limit.failing_share is not None and limit.failing_share < 0.5 and shows_share:
        yield "share", [Loss(service, fault_s, min(limit.share_exempt_s + 30 * interval_s, hold_s - fault_s))]


# Other designs lack what these drills hit.
DESIGNS_OF = {"hypervisor-partition": ("cluster",), "sql-one-way-partition": ("ha",), "nas-unreachable": ("nas",)}


@pytest.mark.parametrize(("name", "env"), [(one, env) for one in DRILLS for env in DESIGNS_OF.get(one, ENVIRONMENTS)])
def test_record_just_past_any_limit_is_not_certified(name, env):
    drill, _, limits = plan(name, env)
    assert {"write/post", "write/upload", "page/vip", "page/public"} <= {limit.service for limit in limits}
    if env != ENVIRONMENTS[0] and name not in DESIGNS_OF:
        limits = [limit for limit in limits if limit not in plan(name, ENVIRONMENTS[0])[2]]
    for limit in {limit.service: limit for limit in limits if limit.service in INTERVALS_S}.values():
        assert evaluate(create_record(name, (), env, services=(limit.service,))).finding.verdict is Verdict.PROVEN
        for part, past in list_losses_past(limit, drill):
            result = evaluate(create_record(name, past, env, services=(limit.service,)))
            assert result.finding.verdict is Verdict.REFUTED, f"{limit.service}: {part}: {limit.formula}"
            if not drill.own_step:  # its step needs a target, and runs the drill as all others do
                assert certify(env, {name: result}).outcome is Outcome.NOT_CERTIFIED
