"""Shoppers, their ledger, and how long they and editors wait."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from urllib.parse import parse_qs

import pytest

from chaos.evaluation.report import build_verdict, format_result
from chaos.record.history import ORDER, SCARCE, FaultEvent, History, StoredItem, WriteResult
from chaos.record.shoppers import Shoppers, digest_order
from common.verdict import Inconclusive, Verdict
from steps.site.nas import people_go_on
from tests.support.drill_records import Loss, create_record, evaluate
from tests.support.served import run_server

EDITORS = ("write/post", "write/upload")


def order(name, at_s, took_s=2.0, *, error="", copies=1, stored="whole", shopper="shopper 1"):
    times = {"intended_s": at_s, "started_s": at_s, "ended_s": at_s + took_s}
    attempt = WriteResult(item_type=ORDER, name=name, digest="whole", error=error, shopper=shopper, **times)
    return [attempt, *[StoredItem(item_type=ORDER, name=name, digest=stored)] * copies]


def judge(create_orders, drill="file-server-power", losses=()):
    """`create_orders` gets the time of the first fault."""
    record = create_record(drill, losses, env="nas")
    orders = [event for events in create_orders(record.select(FaultEvent)[0].at_s) for event in events]
    history = History([*record.events, *order("first", 0), *orders])
    return history, evaluate(history)


@pytest.mark.parametrize(
    ("orders", "reason"),
    [
        ([order("a", 10)], ""),
        ([order("a", 10, copies=0)], "(order) acknowledged and lost: a"),
        ([order("a", 10, copies=2)], "(order) found twice: a"),
        ([order("a", 10, error="503", copies=2), order("b", 13)], "(order) found twice: a"),
        ([order("a", 10, error="503", stored="half"), order("b", 13)], ""),
        ([order("a", 10, stored="half")], "(order) found with different content: a"),
        ([order(f"{SCARCE}{n}", 10 + n) for n in range(2)], ""),
        ([order(f"{SCARCE}{n}", 10 + n) for n in range(3)], f"(order) confirmed without stock: {SCARCE}2"),
        ([order("a", 10, 31)], "shoppers waited 31.0 s; expected at most 30 s"),
    ],
)
def test_ledger_decides_a_drill(orders, reason):
    finding = judge(lambda _: orders)[1].finding
    assert finding.verdict is (Verdict.REFUTED if reason else Verdict.PROVEN), finding.reason
    assert reason in finding.reason


@pytest.mark.parametrize(("wait_s", "holds"), [(15.0, True), (15.1, False)])
def test_wait_counts_from_the_cut_through_all_attempts_of_one_shopper(wait_s, holds):
    history, result = judge(
        lambda cut_s: [
            order("a", cut_s - 1, 5, error="503", copies=0),
            order("other", cut_s + 4, shopper="shopper 2"),
            order("b", cut_s + 5, wait_s - 5),
        ],
        "hypervisor-lost",
    )
    assert f"Longest wait after the fault at pve2: shoppers {wait_s} s, editors" in format_result(history, result)
    assert "Split" not in format_result(history, result)
    assert json.loads(build_verdict(history, result).model_dump_json())["waits"][0]["subject"] == "pve2"
    if holds:
        people_go_on(result)
    else:
        with pytest.raises(
            AssertionError, match=r"after the fault at pve2, shoppers waited 15\.1 s; expected at most 15 s"
        ):
            people_go_on(result)


def test_editors_stand_in_and_a_wait_without_an_end_is_not_known_to_be_short():
    _, result = judge(lambda _: [], "hypervisor-lost", (Loss(EDITORS, 0.1, 20, how="wait", number=2),))
    with pytest.raises(AssertionError, match="after the fault at pve, editors waited"):
        people_go_on(result)
    _, result = judge(lambda cut_s: [order("a", cut_s + 1, error="503", copies=0)])
    with pytest.raises(Inconclusive, match=r"at least 2\.0 s"):
        people_go_on(result)


@pytest.mark.parametrize(
    ("took_s", "errors", "expected"),
    [(1, [""] * 20, (12, "")), (25, [""] * 20, (3, "")), (1, ["", "503", ""], (2, "503"))],
)
def test_warm_up_ends_after_twelve_orders_a_minute_or_an_error(monkeypatch, took_s, errors, expected):
    orders = []
    monkeypatch.setattr("chaos.record.shoppers.time", SimpleNamespace(monotonic=lambda: took_s * len(orders)))
    monkeypatch.setattr(Shoppers, "try_order", lambda _: orders.append(errors[len(orders)]) or orders[-1])
    error = Shoppers(url="", checkout="", product=1, scarce_product=2, address={}, prefix="").warm_up()
    assert (len(orders), error) == expected


def test_shoppers_take_turns_again_after_an_outage(monkeypatch):
    clock = SimpleNamespace(now_s=100.0)

    def wait(seconds):
        clock.now_s += seconds
        return clock.now_s > 130

    def order_after_outage(_, shopper, due_s, *, is_scarce):
        clock.now_s = (115.0 if 105 < clock.now_s < 115 else clock.now_s) + 0.5
        return SimpleNamespace(intended_s=due_s, ended_s=clock.now_s, error=""), False

    monkeypatch.setattr("chaos.record.shoppers.time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(Shoppers, "_order", order_after_outage)
    plan, orders = Shoppers(url="", checkout="", product=1, scarce_product=2, address={}, prefix=""), []
    for number in range(3):
        clock.now_s = 100.0
        plan.shop(number, orders.append, SimpleNamespace(wait=wait))
    assert sorted(one.intended_s for one in orders) == [*range(100, 112, 2), *range(116, 132, 2)]


@pytest.mark.parametrize(
    ("injected_s", "failing_s", "expected"),
    [
        (1, (0, 0), [0]),
        (5, (0, 0), [0, 2, 4]),
        (5, (3, 9), [0, 2, 5, 8]),  # the power goes late, and the shopper tries again after each error
        (900, (0, 0), [*range(0, 22, 2)]),
    ],
)
def test_an_order_is_under_way_whenever_an_injection_takes_effect(monkeypatch, injected_s, failing_s, expected):
    clock, is_injecting, orders = SimpleNamespace(now_s=0), threading.Event(), []

    def wait(seconds):
        clock.now_s += seconds

    def order(_, shopper, due_s, *, is_scarce):
        wait(2)
        if clock.now_s >= injected_s:
            is_injecting.clear()
        error = "503" if failing_s[0] < clock.now_s < failing_s[1] else ""
        return SimpleNamespace(intended_s=due_s, ended_s=clock.now_s, error=error), False

    monkeypatch.setattr("chaos.record.shoppers.time", SimpleNamespace(monotonic=lambda: clock.now_s))
    monkeypatch.setattr(Shoppers, "_order", order)
    is_injecting.set()
    plan = Shoppers(url="", checkout="", product=1, scarce_product=2, address={}, prefix="")
    plan.meet_faults(is_injecting, orders.append, SimpleNamespace(wait=wait, is_set=lambda: not is_injecting.is_set()))
    assert [one.intended_s for one in orders] == expected


def test_shopper_tries_again_and_takes_another_product_when_one_is_sold_out():
    submissions, carts = [], []
    results = iter([503, {"result": "success", "redirect": "/checkout/order-received/77/?key=wc_order_a1"}])

    class Shop(BaseHTTPRequestHandler):
        def respond(self, body, status=200):
            self.send_response(status)
            self.end_headers()
            self.wfile.write((body if isinstance(body, str) else json.dumps(body)).encode())

        def do_GET(self):
            self.respond('<input name="woocommerce-process-checkout-nonce" value="abc">')

        def do_POST(self):
            form = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())
            if "product_id" in form:
                carts.append(form["product_id"][0])
                return self.respond({"error": carts[-1] == "2"})
            submissions.append(form["billing_email"][0])
            result = next(results)
            return self.respond("", result) if result == 503 else self.respond(result)

        def log_message(self, *_):
            pass

    attempts, stop = [], threading.Event()

    def record(attempt):
        attempts.append(attempt)
        if attempt.acknowledged:
            stop.set()

    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Shop)) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        plan = Shoppers(url=url, checkout="/c", product=1, scarce_product=2, address={}, prefix="p-", interval_s=0.1)
        plan.shop(1, record, stop)
    assert carts == ["1", "2", "1"]
    assert submissions == [f"p-{attempts[at].name}@example.org" for at in (0, 2)]
    assert [len(attempt.steps_s) for attempt in attempts] == [3, 1, 3]
    assert attempts[2].digest == digest_order(77, [[1, 1]])
