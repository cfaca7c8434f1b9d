"""The visit `order` in a small emulated shop. tests/plugins/test_load_in_a_shop.py sends it to WooCommerce itself."""

import json
import re
import secrets
import sys
from contextlib import suppress
from http.cookies import SimpleCookie
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

from chaos.record.ledger import PREFIX, RUN
from chaos.record.shop import NAME, Shop
from chaos.record.shoppers import WARM_UP_ORDERS
from common.errors import ActionFailed
from common.page_cache import BYPASS_COOKIE_NAME
from environments.model import Visit
from load import campaign, outcome
from load.capacity import report as capacity_report
from load.capacity.answers import CAUSE, LIMIT, ORDERS, PEAK, REMEDY
from load.capacity.result import CapacityResult
from load.plan import ShopPlan
from load.results import record, report
from load.results.objective import summarize_record
from load.run import LoadIncomplete, run
from load.workers.arrivals import Shape, build_segments, compute_arrivals
from provisioning.php import read_files
from tests.compare.results import compare, list_figures
from tests.load.test_load import HEADER, create_plan
from tests.load.test_load_command import run_command
from tests.support.served import run_server
from tests.support.shop_target import aim_at_shop

PAGE = '<html><body>Plums<script src="/all.js"></script>{}</body></html>'
BLOCK = """<script src="/checkout.js"></script> createRootURLMiddleware( "/api/" ) storeApiNonce: 'a1'"""
FORM = '<input name="woocommerce-process-checkout-nonce" value="b2">'
ADDRESS = {"country": "DE"}


class Storefront(BaseHTTPRequestHandler):
    """Takes an order only with the cookie of a cart. `server.refusals` are its next replies to orders."""

    def do_GET(self):
        self.reply(200, PAGE.format(self.server.checkout if self.path == "/checkout/" else ""))

    def do_POST(self):
        shop, body = self.server, self.rfile.read(int(self.headers["Content-Length"])).decode()
        if self.path == "/?wc-ajax=add_to_cart":
            self.reply(200, json.dumps({"error": not shop.has_product}), cart=secrets.token_hex(4))
        elif "cart" not in SimpleCookie(self.headers["Cookie"]):
            self.reply(401, "")
        elif self.path.endswith("update-customer"):
            self.reply(200, "{}")
        elif shop.refusals:
            self.reply(*shop.refusals.pop())
        else:
            shop.orders.append(re.findall(r"([\w-]+)(?:@|%40)example\.org", body)[0])
            paid = {
                "payment_result": {"payment_status": "success", "redirect_url": "http://shop.invalid/thanks/?key=1"}
            }
            classic = {"result": "success", "redirect": "/thanks/?key=1"}
            self.reply(200, json.dumps({"order_id": 7} | (classic if "wc-ajax" in self.path else paid)))

    def reply(self, status, text, cart=""):
        self.server.requests.append((self.path, self.headers["Cookie"] or ""))
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        if cart:
            self.send_header("Set-Cookie", f"cart={cart}; Path=/")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def shop(monkeypatch):
    """The server, which also does the work of shop.php. It deletes five orders in each call."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Storefront)
    vars(server).update(checkout=BLOCK, has_product=False, orders=[], refusals=[], requests=[], calls=[])
    server.state = {"withholds_mail": True, "is_coming_soon": False}

    def call(part, action, *_):
        server.calls.append(action)
        if server.state is None:
            raise ActionFailed("wordpress.test_shop is set, and WooCommerce is not active")
        if action == "delete":
            batch = [name for name in server.orders if re.fullmatch(part.prefix + part.run + NAME, name)][:5]
            server.orders, server.has_product = [name for name in server.orders if name not in batch], False
            return batch
        server.has_product |= action == "open"
        opened = {"product": 5, "scarce_product": 6, "checkout": "http://shop.invalid/checkout/", "address": ADDRESS}
        return {"inspect": server.state, "open": opened, "locate": ["/plums/", "/cart/"]}[action]

    monkeypatch.setattr(Shop, "_call", call)
    with run_server(server):
        yield server


def send_orders(shop, folder, count, **changes):
    """With the real generator; returns the summary."""
    shop.has_product = True
    pages = {"product_page": "/plums/", "cart_page": "/cart/", "checkout_page": "/checkout/"}
    plan = create_plan(
        f"http://127.0.0.1:{shop.server_port}/",
        weights={Visit.ORDER: 1},
        segments=build_segments(Shape.CONSTANT, count, 1),
        shop=ShopPlan(product=5, address=ADDRESS, prefix=campaign.MARK, mail_domain="example.org", **pages),
        **changes,
    )
    header = HEADER.model_copy(update={"weights": {"order": 1}, "segments": ((1, count, count),)})
    run(plan, header, folder / "run", lambda _: None)
    return summarize_record(record.read(folder / "run"))


@pytest.mark.slow
def test_run_orders_as_a_browser_does_and_removes_its_orders_and_those_of_a_killed_run(shop, monkeypatch, tmp_path):
    aim_at_shop(monkeypatch, shop.server_port)
    shop.orders += [f"{campaign.MARK}{16 * 'a'}", "customer"]
    options = ["--visits", "order", "--rate", "4", "--duration", "1", "--chaos", "lab", "--out", str(tmp_path / "run")]
    result = run_command("run", *options, "--json")
    data = json.loads(result.stdout)
    steps = ["product", "add to cart", "cart", "checkout", "address", "place order", "confirmation"]
    counts = {row["name"]: (row["count"], row["failed"]) for row in data["requests"]}
    assert counts == dict.fromkeys(steps, (4, 0)) | {"asset": (8, 0)}
    assert (data["summary"]["orders"], data["summary"]["orders_per_hour"]) == (4, 14400)
    assert "confirmed: 4 in 1 s, which is 14,400 an hour" in result.stderr
    assert "<b>14,400</b> confirmed orders an hour" in (tmp_path / "run" / report.PAGE).read_text()
    assert sum(path.endswith("v1/checkout") for path, _ in shop.requests) == WARM_UP_ORDERS + 4
    assert (shop.orders, shop.has_product) == (["customer"], False)


@pytest.mark.slow
def test_only_confirmed_orders_count_also_by_the_classic_form_and_past_a_cache(shop, tmp_path):
    shop.checkout = FORM
    shop.refusals = [(200, '{"result": "failure", "messages": "<li>No stock</li>"}'), (200, "Fatal error"), (500, "")]
    summary = send_orders(shop, tmp_path, 5, bypass_cache=True)
    assert summary.errors == {"refused: No stock": 1, "a response that is not from WooCommerce": 1, "HTTP 500": 1}
    assert (summary.orders, len(shop.orders), summary.kinds["confirmation"].requests) == (2, 2, 2)
    seconds = [line for line in record.read(tmp_path / "run") if isinstance(line, record.Second)]
    assert (sum(one.served for one in seconds), sum(one.failed for one in seconds)) == (summary.requests - 3, 3)
    assert [path for path, cookies in shop.requests if BYPASS_COOKIE_NAME not in cookies] == []


def test_last_customer_has_time_for_long_pauses():
    plans = [create_plan("http://127.0.0.1/", weights={visit: 1}, think_s=2) for visit in (Visit.READ, Visit.ORDER)]
    assert [plan.last_visits_s for plan in plans] == [15, 60]


@pytest.mark.slow
def test_rate_limit_of_the_store_api_is_no_capacity(shop, tmp_path):
    shop.refusals = [(400, '{"code": "rate_limit_exceeded", "message": "Too many requests."}')]
    with suppress(LoadIncomplete):  # unless the run has ended before the brake looks
        send_orders(shop, tmp_path, 1)
    summary = summarize_record(record.read(tmp_path / "run"))
    assert (summary.orders, summary.invalid_reason.startswith("a rate limit")) == (0, True)


@pytest.mark.parametrize("words", ["run --visits read,order", "capacity --orders"])
@pytest.mark.parametrize(
    ("options", "test_shop", "state", "message"),
    [
        ("--chaos lab", False, {}, "set wordpress.test_shop = true"),
        ("", True, {}, "--chaos lab"),
        ("--chaos lab --to http://127.0.0.1:9/", True, {}, "use --to vip or --to public"),
        ("--chaos lab", True, None, "WooCommerce is not active"),
        ("--chaos lab", True, {"withholds_mail": False}, "run `haproof build` first"),
        ("--chaos lab", True, {"is_coming_soon": True}, "Site visibility"),
    ],
)
def test_orders_are_refused_before_any_request(words, options, test_shop, state, message, shop, monkeypatch, tmp_path):
    aim_at_shop(monkeypatch, shop.server_port, test_shop=test_shop)
    shop.state = None if state is None else shop.state | state
    result = run_command(*words.split(), *options.split(), "--out", str(tmp_path / "run"))
    assert (result.exit_code, message in result.output.splitlines()[-1]) == (2, True), result.output
    assert (shop.requests, set(shop.calls) - {"inspect"}, list(tmp_path.iterdir())) == ([], set(), [])


def test_orders_exclude_other_visits():
    result = run_command("capacity", "--orders", "--visits", "read")
    assert (result.exit_code, "give only one of them" in result.output) == (2, True)


def test_shop_that_takes_no_order_gets_no_load_and_keeps_no_product(shop, monkeypatch, tmp_path):
    aim_at_shop(monkeypatch, shop.server_port)
    shop.refusals = [(400, '{"code": "guest", "message": "You must be logged in"}')]
    result = run_command("capacity", "--orders", "--chaos", "lab", "--out", str(tmp_path / "run"))
    assert (result.exit_code, "You must be logged in" in result.output, shop.has_product) == (2, True, False)


def test_order_that_cannot_be_deleted_ends_the_clean_up(monkeypatch):
    monkeypatch.setattr(Shop, "_call", lambda *_: [7])
    with pytest.raises(ActionFailed, match="did not delete the order 7"):
        Shop(None, PREFIX, RUN).delete()


def test_site_withholds_the_mail_of_products_with_the_mark_of_load_tests():
    assert f"'{campaign.MARK}'" in read_files()["mail.php"]


@pytest.fixture
def search(shop, monkeypatch, tmp_path_factory):
    """Runs `load capacity` on a shop that is slow above `limit` visitors a second. One visitor in `every` orders."""
    monkeypatch.setattr(report, "write", lambda folder: summarize_record(record.read(folder)))
    monkeypatch.setattr(capacity_report, "draw_curves", lambda *_: "")
    monkeypatch.setattr("load.capacity.trials.measure_core_speed", lambda: 1.0)
    monkeypatch.setattr("load.capacity.trials.explain_unsteady", lambda *_: "")
    monkeypatch.setattr("chaos.record.shoppers.WARM_UP_ORDERS", 1)

    def run_search(limit, *options, every=1, trials_max=100, **keys):
        plans = []

        def generate(plan, header, folder, *_):
            if len(plans) == trials_max:
                raise KeyboardInterrupt
            assert (shop.has_product, plan.shop.product) == (True, 5)
            plans.append(plan)
            counters = record.LoadCounters()
            for number, _ in enumerate(compute_arrivals(plan.segments, plan.poisson_seed), 1):
                counters.count_visitor(0)  # in one second: each has a large histogram
                name = "page" if number % every else record.PLACE_ORDER
                counters.count_request(name, 0, 3 if plan.peak_rate > limit else 0.1)
            folder.mkdir(parents=True)
            record.write(folder / record.FILE, [header, *counters.lines(), record.End()])

        aim_at_shop(monkeypatch, shop.server_port, **keys)
        monkeypatch.setattr(campaign, "run", generate)
        folder = tmp_path_factory.mktemp("search") / "run"
        result = run_command("capacity", "--chaos", "lab", "--out", str(folder), *options)
        assert (shop.orders, shop.has_product) == ([], False)
        data = json.loads((folder / report.DATA).read_text())
        answers = {one["question"]: one["text"] for one in data["answers"]}
        found = CapacityResult.read(folder).healthy
        return SimpleNamespace(result=result, folder=folder, data=data, answers=answers, found=found, plans=plans)

    return run_search


def test_search_answers_in_confirmed_orders_an_hour_which_compare_judges(search, monkeypatch, tmp_path):
    fast, slow = search(2.1, "--orders", peak_rate=50), search(0.3, "--orders")
    assert (fast.result.exit_code, list(fast.answers)) == (0, [ORDERS, CAUSE, REMEDY])
    for one, limit in ((fast, 2.1), (slow, 0.3)):
        held, hourly = one.found.held, one.data["orders_per_hour"]
        assert 0.6 * 3600 * limit < hourly <= 3600 * min(limit, held.orders / held.duration_s) + 1e-6
        stated = re.fullmatch(r"([\d,]+) confirmed orders an hour\.", one.answers[ORDERS])
        assert 0.99 * hourly < int(stated[1].replace(",", "")) <= hourly + 1e-6
        assert stated[0] in one.result.output
        assert stated[0] in (one.folder / report.PAGE).read_text()
    assert slow.found.held.rate * slow.found.held.duration_s == pytest.approx(60, abs=1)
    monkeypatch.chdir(tmp_path)
    fast.folder.rename("before")
    slow.folder.rename("after")
    _, answer = compare()
    assert list_figures(answer, "worse") == ["capacity: all is well, orders/h"]


def test_shop_that_misses_the_objective_is_told_the_lowest_rate(search):
    done = search(0, "--orders")
    assert (done.result.exit_code, done.data["orders_per_hour"]) == (1, None)
    assert done.answers[ORDERS] == "None: even 450 orders an hour miss the objective."


def test_search_that_ends_before_the_limit_says_at_least(search):
    assert re.fullmatch(
        r"At least 3,\d\d0 confirmed orders an hour\.", search(9, "--orders", rate_max=1).answers[ORDERS]
    )


@pytest.mark.parametrize(("every", "text"), [(10, r"At least 1,\d\d0 confirmed .*"), (10**6, "Unknown: no order .*")])
def test_mix_has_both_answers(search, every, text):
    done = search(9, every=every, weights={Visit.PAGE: 9, Visit.ORDER: 1}, rate_max=4)
    assert list(done.answers) == [PEAK, LIMIT, ORDERS, CAUSE, REMEDY]
    assert re.fullmatch(text, done.answers[ORDERS])


def test_interrupted_search_has_no_figure_and_removes_its_orders(search):
    done = search(9, "--orders", trials_max=3)
    assert (done.result.exit_code, done.data["orders_per_hour"]) == (3, None)
    assert done.answers[ORDERS] == "Unknown: no rate was held."


def test_answers_fit_a_terminal(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    for stream in ("stdout", "stderr"):
        monkeypatch.setattr(sys, stream, SimpleNamespace(isatty=lambda: True))
    text = outcome._fit_terminal("Why?\n  " + "orders " * 12)
    assert text.splitlines() == ["Why?", "  " + " ".join(["orders"] * 11), "  orders"]
