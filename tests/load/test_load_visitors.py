"""A load test counts what visitors get, and stops when the site asks for that or stays down."""

import itertools
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import pytest

from environments.model import Objective, Visit
from load import campaign
from load.brake import Brake, compute_hopeless_percentile
from load.results import report
from load.results.objective import summarize_record
from load.results.record import VISIT, End, LoadCounters, read
from load.run import run
from load.workers.arrivals import Shape, build_segments
from tests.load.test_load import HEADER, create_plan, write_record
from tests.load.test_load_command import run_command, session  # noqa: F401 - a fixture
from tests.support.served import run_server

pytestmark = pytest.mark.slow
CHALLENGE = "<html><head><title>Just a moment...</title></head><body>Wait.</body></html>"


def create_page(assets=(), links=("/hello/",), text="Some text to read, and more of it."):
    tags = [f'<img src="{path}">' for path in assets]
    tags += [f'<h2 class="entry-title"><a href="{link}">Post</a></h2>' for link in links]
    form = "<input type='hidden' name='comment_post_ID' value='1'>"
    return f"<html><body><main>{''.join(tags)}<p>{text}</p>{form}</main></body></html>"


def serve(respond):
    """`respond` gets a request's path and number, and returns a body, or status, body and headers."""
    numbers, paths = itertools.count(), []

    class Handler(BaseHTTPRequestHandler):
        protocol_version, wbufsize = "HTTP/1.1", -1

        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            paths.append(self.path)
            reply = respond(self.path, next(numbers))
            status, body, headers = reply if isinstance(reply, tuple) else (200, reply, {})
            self.send_response(status)
            for name, value in {"Content-Type": "text/html", "Content-Length": len(body), **headers}.items():
                self.send_header(name, str(value))
            self.end_headers()
            self.wfile.write(body.encode())

        do_POST = do_GET

        def log_message(self, *_):
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads, server.paths, server.url = True, paths, f"http://127.0.0.1:{server.server_port}/"
    return run_server(server)


@pytest.fixture
def visit(session, tmp_path, monkeypatch):  # noqa: F811
    """Runs `load run` against a site, for one second by default."""
    session.environment = session.environment.model_copy(
        update={"load": session.environment.load.model_copy(update={"think_s": 0})}
    )
    monkeypatch.setattr(report, "render_page", lambda *_: "")

    def run_load(respond, *options, folder=""):
        with serve(respond) as site:
            defaults = ("--visits", "read", "--duration", "1", "--out", str(tmp_path / "run"))
            result = run_command("run", "--to", site.url + folder, *defaults, *options)
        file = tmp_path / "run" / report.DATA
        summary = json.loads(file.read_text())["summary"] if file.exists() else None
        return SimpleNamespace(code=result.exit_code, output=result.output, summary=summary, paths=site.paths)

    return run_load


def test_broken_pages_with_status_200_are_failures(visit):
    error_page = '<html><body id="error-page">Critical error</body></html>'
    broken = ("", create_page()[:70], error_page, create_page(text="Nothing found."))
    result = visit(lambda _, number: broken[number - 2] if 2 <= number < 6 else create_page(links=()))
    assert result.summary["errors"] == {
        "an empty page": 1,
        "a page that is cut off": 1,
        "an error page of WordPress": 1,
        "a page without the site's content": 1,
    }


def test_visitors_load_all_assets_go_on_after_a_missing_one_and_stay_in_the_sites_folder(visit):
    assets = [f"/blog/{name}" for name in ("old.png", "a.webp", "b.avif", *(f"{n}.css?ver=1" for n in range(8)))]
    page = create_page(assets, links=("/shop/", "/blog/hello/"))
    options = ("--visits", "read,search,comment", "--rate", "15", "--chaos", "lab")

    def respond(path, _):
        status = {"/blog/old.png": 404, "/blog/wp-comments-post.php": 429}.get(path, 200)
        return status, page, {}

    result = visit(respond, *options, folder="blog/")
    kinds = result.summary["kinds"]
    assert {*assets, "/blog/hello/", "/blog/wp-comments-post.php"} <= set(result.paths)
    assert [path for path in result.paths if not path.startswith("/blog/")] == []
    assert kinds["post"]["requests"] == kinds["front page"]["requests"]
    assert set(result.summary["errors"]) == {"HTTP 404"}
    refused = result.paths.count("/blog/wp-comments-post.php")
    assert f"{refused} of {refused} comments were refused with HTTP 429" in result.output


def test_many_assets_stay_within_the_limit_of_a_run_without_permission(visit):
    result = visit(lambda *_: create_page([f"/{number}.png" for number in range(30)]))
    assert result.summary["requests"] == 100
    assert "visitors loaded only 8 assets of a page" in result.output


def test_each_kind_of_request_must_meet_the_objective(tmp_path):
    def judge(post_s, error="", broken_visits=0):
        counters = LoadCounters()
        for number in range(300):
            counters.count_visitor(1)
            counters.count_request("post", 1, 1 + (0.1 if number % 3 else post_s), "" if number % 30 else error)
            for _ in range(10):
                counters.count_request("asset", 1, 1.005)
        for _ in range(broken_visits):
            counters.count_request(VISIT, 1, 1.1, "KeyError")
        return summarize_record(write_record(tmp_path, counters)).misses(Objective(p95_ms=1000))

    assert judge(1.5) == "post: p95 is 1500 ms, limit 1000 ms"
    assert judge(0.1, "HTTP 500") == "post: 3.3% of requests failed, limit 1.0%"
    assert judge(0.1, broken_visits=3) == ""
    assert judge(0.1, broken_visits=6) == "visit: 2.0% of requests failed, limit 1.0%"


def test_throughput_of_an_overloaded_site_is_what_it_can_answer(tmp_path):
    counters = LoadCounters()
    for number in range(200):
        counters.count_request("page", number / 20, number / 12)
    assert summarize_record(write_record(tmp_path, counters)).throughput == 12


@pytest.mark.parametrize(
    ("reply", "name"),
    [((429, "", {}), "a rate limit (HTTP 429)"), ((403, "", {"Cf-Mitigated": "challenge"}), "a bot check")],
)
def test_run_stops_when_the_site_asks_it_to_slow_down(visit, reply, name):
    result = visit(lambda _, number: reply if number > 4 else create_page(), "--duration", "60")
    assert (result.code, f"invalid: {name} has refused requests" in result.output) == (3, True)
    assert len(result.paths) < 300


@pytest.mark.parametrize(
    ("reply", "message"),
    [
        ((403, CHALLENGE, {}), "a bot check has refused requests"),
        ((429, "", {}), "a rate limit (HTTP 429) has refused requests"),
        ((200, "", {}), "returns 200 with an empty page"),
    ],
)
def test_site_that_refuses_or_is_broken_before_the_run_gets_no_load(visit, reply, message):
    result = visit(lambda *_: reply)
    assert (result.code, message in result.output, result.paths) == (2, True, ["/"])


def test_run_stops_and_fails_when_the_site_stays_down(tmp_path):
    with serve(lambda *_: (503, "down", {})) as site:
        plan = create_plan(site.url, segments=build_segments(Shape.CONSTANT, 5, 60), stop_after_down_s=0.5)
        run(plan, HEADER, tmp_path / "run", lambda _: None)
    summary = summarize_record(read(tmp_path / "run"))
    assert summary.visitors < 150
    assert summary.failure == "the site was down for 0.5 s, so the load was stopped"
    lines = write_record(tmp_path, count_one_failure(), end=End(failure=summary.failure))
    without_objective = HEADER.model_copy(update={"objective": {}})
    assert report.describe_result(without_objective, summarize_record(lines)).startswith(report.MISSED)


def test_run_stops_when_it_can_no_longer_meet_its_objective(tmp_path):
    with serve(lambda *_: (200, create_page(), {})) as site:
        plan = create_plan(site.url, segments=build_segments(Shape.CONSTANT, 5, 60), stop_p95_ms=0.001)
        run(plan, HEADER, tmp_path / "run", lambda _: None)
    summary = summarize_record(read(tmp_path / "run"))
    assert (summary.visitors < 200, summary.invalid_reason) == (True, "")
    assert summary.failure.endswith(" s, limit 0.001 ms")


@pytest.mark.parametrize(
    ("requests", "elapsed_s", "percentile"),
    [(1000, 60, 88), (1000, 12, 40), (10, 60, 50), (5, 60, None), (1000, 9, None), (0, 60, None), (1000, 120, None)],
)
def test_run_is_hopeless_only_if_no_later_request_could_save_it(requests, elapsed_s, percentile):
    assert compute_hopeless_percentile(requests, elapsed_s, 120) == pytest.approx(percentile)


def count_one_failure():
    counters = LoadCounters()
    counters.count_request("page", 0, 0.1, "HTTP 503")
    return counters


def test_brake_starts_to_count_again_when_the_site_is_back():
    brake, failed, stops = Brake(10), 0, []
    for second in range(1, 25):
        failed += 5 if second == 10 else 10
        if brake.explain_stop(second, 10 * second, failed):
            stops.append(second)
    assert stops[0] == 21


@pytest.mark.parametrize(("options", "patience_s"), [("", 10), ("--rate 11", 60), ("--rolling-update", 600)])
def test_brake_waits_longer_if_the_run_may_be_the_reason(visit, monkeypatch, options, patience_s):
    plans = []

    def note(_campaign, plan, *_):
        plans.append(plan)
        raise campaign.LoadNotStarted("this test sends nothing")

    monkeypatch.setattr(campaign.Campaign, "_run_and_report", note)
    visit(lambda *_: create_page(), "--chaos", "lab", *options.split())
    assert [plan.stop_after_down_s for plan in plans] == [patience_s]


def test_readers_whom_the_end_cuts_short_are_counted(tmp_path):
    readers = {"weights": {Visit.READ: 1}, "think_s": 1e6, "timeout_s": 1}
    with serve(lambda *_: create_page()) as site:
        plan = create_plan(site.url, segments=build_segments(Shape.CONSTANT, 5, 1), **readers)
        run(plan, HEADER, tmp_path / "run", lambda _: None)
    summary = summarize_record(read(tmp_path / "run"))
    assert summary.unfinished == summary.visitors - summary.failed > 0
