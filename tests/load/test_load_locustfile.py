"""`--locustfile`: ordinary locustfiles run in the open model, stay behind the guards, and get clear errors."""

import gzip
import hashlib
import json
import ssl
import subprocess
import sys
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

import pytest

from lab.daemon.certificates import ensure_certificate
from load import campaign
from load.locustfile import inspect_locustfile
from load.results import report
from load.results.names import NAMES_MAX, OTHER_REQUESTS
from load.results.objective import summarize_record
from load.results.record import End, LoadCounters, read, write
from load.run import LoadNotStarted, run
from load.subject import LoadTarget
from load.workers.arrivals import Shape, build_segments
from tests.load.test_load import HEADER, create_plan
from tests.load.test_load_command import run_command, session, simulate_site  # noqa: F401
from tests.load.test_load_generator import ROOT, url
from tests.support.served import run_server

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("session")]
each_client = pytest.mark.parametrize("client", ["HttpUser", "FastHttpUser"])
SLOW_S = 0.3


class Shop(BaseHTTPRequestHandler):
    """Has a login that sets two cookies and redirects; notes every request."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path, _, query = self.path.partition("?")
        self.server.seen.append(
            SimpleNamespace(line=f"{self.command} {path}", headers=self.headers, body=body, at_s=time.monotonic())
        )
        if path == "/mute":
            self.close_connection = True
            return
        if path == "/slow":
            time.sleep(SLOW_S)
        is_logged_in = set(self.headers.get("Cookie", "").split("; ")) == {"user=ann", "token=1"}
        statuses = {"/login": 302, "/away": 302, "/broken": 503, "/gone": 404, "/account": 200 if is_logged_in else 403}
        self.send_response(403 if path == "/guarded" else statuses.get(path, 200))
        if path == "/guarded":
            self.send_header("Cf-Mitigated", "challenge")
        if path == "/login":
            self.send_header("Set-Cookie", "user=ann")
            self.send_header("Set-Cookie", "token=1")
        self.send_header("Location", query if path == "/away" else "/account")
        content = gzip.compress(b"hello")
        self.send_header("Content-Encoding", "gzip")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_POST = do_GET

    def log_message(self, *_):
        pass


def serve():
    server = ThreadingHTTPServer(("127.0.0.1", 0), Shop, bind_and_activate=False)
    server.seen, server.request_queue_size = [], 256
    server.server_bind()
    server.server_activate()
    return server


@pytest.fixture
def shop():
    with run_server(serve()) as server:
        yield server


@pytest.fixture
def other():
    with run_server(serve()) as server:
        yield server


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    """As the command `haproof` starts its children."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("PYTHONSAFEPATH", "1")


def write_file(source):
    """The name is that of a package of haproof. Line 2 is the first of `source`."""
    Path("load.py").write_text(f"from locust import *; import time\n{dedent(source).lstrip()}")
    return Path("load.py")


def write_task(*lines, client="HttpUser"):
    """Line 5 is the first of the task."""
    return write_file(f"class Reader({client}):\n  @task\n  def read(self):\n    " + "\n    ".join(lines))


def send(server, *arguments, visitors=5):
    arguments = ("--rate", str(visitors), "--duration", "1", "--out", "run", *arguments)
    return run_command("run", "--locustfile", "load.py", "--to", url(server), *arguments)


def read_rows():
    rows = json.loads(Path("run", report.DATA).read_text())["requests"]
    return {row["name"]: (row["count"], row["errors"]) for row in rows}


def count_seen(server):
    return Counter(request.line for request in server.seen)


@each_client
def test_visit_is_a_new_user_who_logs_in_and_runs_one_task(client, shop, other):
    Path("common").mkdir()
    Path("common/account.py").write_text("FORM = {'log': 'ann'}")
    file = write_file(f"""
        from common.account import FORM
        HOST = "{url(other)}"
        print("imported")

        class Customer({client}):
            host = HOST
            wait_time = between(100, 200)

            def on_start(self):
                self.client.post("/login", data=FORM)

            @task
            def look(self):
                self.client.get(HOST + "item?id=7", name="item", headers=dict(Host="other.invalid"))
                self.client.get("account?nonce=secret")
                self.client.get("/broken")
                self.client.get("/mute")
                with self.client.get("/gone", catch_response=True) as response:
                    response.success()
                with self.client.get("/text", catch_response=True) as response:
                    response.failure(f"got {{response.text}}")

            def on_stop(self):
                self.client.get("/logout")
    """)
    send(shop, "--chaos", "lab")
    assert read_rows() == {
        "POST /login": (5, ""),
        "GET item": (5, ""),
        "GET /account?nonce=…": (5, ""),
        "GET /broken": (5, "HTTP 503 5"),
        "GET /mute": (5, "HTTPConnectionClosed 5"),
        "GET /gone": (5, ""),
        "GET /text": (5, "got hello 5"),
        "GET /logout": (5, ""),
    }
    assert (count_seen(shop)["GET /mute"], other.seen) == (5, [])
    assert {(one.body, one.headers["Cookie"]) for one in shop.seen if one.line == "POST /login"} == {(b"log=ann", None)}
    assert {(one.headers["Host"], one.headers["User-Agent"][:12]) for one in shop.seen} == {
        (f"127.0.0.1:{shop.server_port}", "haproof-load")
    }
    described = json.loads(Path("run", report.DATA).read_text())["locustfile"]
    assert described["sha256"] == hashlib.sha256(file.read_bytes()).hexdigest()
    assert (described["name"], list(described["modules"])) == ("load.py", ["common/account.py"])
    assert described["sha256"] in Path("run", report.PAGE).read_text()
    assert not list(Path().rglob("__pycache__"))


def test_weights_task_sets_and_events_work_as_in_locust(shop):
    write_file("""
        import requests, gevent.pool

        @events.init_command_line_parser.add_listener
        def add_option(parser):
            parser.add_argument("--map", default="/sitemap")

        @events.test_start.add_listener
        def prepare(environment, **_):
            requests.get(environment.host + environment.parsed_options.map)

        def get(path):
            return lambda user: user.client.get(path)

        class Checkout(SequentialTaskSet):
            tasks = [get("/cart"), get("/pay"), lambda tasks: tasks.interrupt(), get("/never")]
            on_stop = get("/thanks")

        class Browse(TaskSet):
            tasks = {get("/often"): 9, get("/seldom"): 1}
            tasks_per_visit = 2

        class Buyer(HttpUser):
            tasks = [Checkout]

        class Reader(FastHttpUser):
            weight = 4
            tasks = [Browse]

        class Walk(MarkovTaskSet):
            @transition("back")
            def there(self):
                self.client.get("/there")

            @transition("there")
            def back(self):
                self.client.get("/back")

        class Walker(HttpUser):
            fixed_count = 2
            tasks = [Walk]

        class Admin(HttpUser):
            fixed_count = 1

            @task
            def look(self):
                gevent.pool.Pool().map(self.client.get, ["/admin"] * 3)
    """)
    send(shop, "--chaos", "lab", visitors=103)
    seen = count_seen(shop)
    buyers = seen["GET /cart"]
    assert 5 < buyers == seen["GET /pay"] == seen["GET /thanks"] < 40
    assert seen["GET /often"] + seen["GET /seldom"] == 2 * (100 - buyers)
    assert seen["GET /there"] == seen["GET /back"] == 2
    assert seen["GET /often"] > 3 * seen["GET /seldom"] > 0
    assert (seen["GET /never"], seen["GET /sitemap"], read_rows()["GET /admin"]) == (0, 1, (3, ""))


def test_listener_that_ends_a_task_does_not_hide_the_failure(shop):
    write_file("""
        from locust.exception import RescheduleTask

        @events.request.add_listener
        def leave_after_failure(exception, **_):
            if exception:
                raise RescheduleTask

        class Reader(HttpUser):
            @task
            def read(self):
                self.client.get("/broken")
                self.client.get("/never")
    """)
    assert summarize_record(run_plan(url(shop))).errors == {"HTTP 503": 5}
    assert count_seen(shop) == {"GET /broken": 5}


def run_plan(address, visitors=5, **changes):
    changes = {"weights": {}, "segments": build_segments(Shape.CONSTANT, visitors, 1), **changes}
    run(create_plan(address, **{"locustfile": inspect_locustfile(Path("load.py")), **changes}), HEADER, Path("run"), id)
    return read(Path("run"))


def test_latency_counts_from_the_planned_arrival_and_without_pauses(shop):
    """The first visitor blocks the worker for 1.5 s, so the others begin 1.3, 1.1, 0.9 and 0.7 s late."""
    write_file("""
        from gevent.monkey import get_original
        blocks_s = [1.5]

        class Reader(HttpUser):
            wait_time = constant(1)
            tasks_per_visit = 2

            def on_start(self):
                get_original("time", "sleep")(blocks_s.pop() if blocks_s else 0)
                self.names = ["second", "first"]

            @task
            def read(self):
                self.client.get("/slow", name=self.names.pop())
    """)
    lines = run_plan(url(shop))
    median_s = {row.name: row.percentiles_ms[0] / 1000 for row in report.summarize_requests(lines)}
    assert median_s["GET first"] > 0.9 + SLOW_S
    assert SLOW_S <= median_s["GET second"] < 1 + SLOW_S
    assert shop.seen[5].at_s - shop.seen[0].at_s > 1
    assert summarize_record(lines).visitors_late >= 4


def test_visits_that_outlast_the_run_are_reported(shop):
    write_task("self.client.get('/')", "time.sleep(600)")
    run_plan(url(shop), timeout_s=0.5)
    assert report.write(Path("run")).unfinished == 5
    assert "5 of 5 visits were cut short" in Path("run", report.PAGE).read_text()


@each_client
def test_public_host_is_reached_with_its_address_its_ca_and_its_token(client, monkeypatch, tmp_path):
    certificate, key, ca = ensure_certificate(tmp_path / "tls", ["shop.invalid"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    server = serve()
    server.socket = context.wrap_socket(server.socket, server_side=True)
    monkeypatch.setenv("https_proxy", url(server))
    write_task("self.client.post('/login', data='a')", client=client)
    access = {
        "resolve": {"shop.invalid": "127.0.0.1"},
        "ca": ca.read_text(),
        "headers": {"Token": "t"},
        "why_not_permitted": "",
    }
    with run_server(server):
        summary = summarize_record(run_plan(f"https://shop.invalid:{server.server_port}/", **access))
    assert (summary.requests, summary.errors) == (5, {})
    assert {request.headers["Token"] for request in server.seen} == {"t"}


# The client that both kinds of visits share; prints status and content of three requests.
CLIENT_PROGRAM = """
import ssl, sys
from load.workers.client import Client
client = Client(sys.argv[1], 5, ssl.create_default_context(), {}, "a test")
client.request("POST", "/login", b"x" * 20_000_000, {})
for _ in range(2):
    response = client.request("GET", "/account", "", {})
    print(response.status, response.content.decode())
    client.clear_cookies()
"""


def test_client_sends_a_large_body_keeps_cookies_and_decompresses(shop):
    output = subprocess.check_output([sys.executable, "-c", CLIENT_PROGRAM, url(shop, "")], text=True)
    assert (output, len(shop.seen[0].body)) == ("200 hello\n403 hello\n", 20_000_000)


# Guards


@each_client
def test_write_without_permission_is_not_sent_and_stops_the_run(client, shop):
    write_task("try: self.client.post('/login')", "except Exception: pass", client=client)
    result = send(shop)
    assert (result.exit_code, set(count_seen(shop))) == (3, {"GET /"})
    assert result.output.count("load.py, line 5: POST may write on the site, and was not sent: permit it") == 1


def test_many_requests_in_few_visits_need_permission(shop):
    write_task("for _ in range(2000): self.client.get('/')", client="FastHttpUser")
    result = send(shop, visitors=10)
    assert (result.exit_code, "line 5: more than 100 requests per second may overload" in result.output) == (3, True)


@pytest.mark.parametrize(
    ("client", "line", "message"),
    [
        ("HttpUser", "self.client.get('OTHER')", "a request or a redirect leads to http://127.0.0.1:"),
        ("HttpUser", "self.client.get('/away?OTHER')", "a request or a redirect leads to"),
        ("FastHttpUser", "self.client.get('/away?OTHER')", "a request or a redirect leads to"),
        ("HttpUser", "import urllib.request as u; u.build_opener(u.ProxyHandler({})).open('OTHER')", "a connection of"),
    ],
)
def test_no_request_goes_to_another_address(client, line, message, shop, other):
    write_task(line.replace("OTHER", url(other)), client=client)
    result = send(shop, "--chaos", "lab")
    assert (result.exit_code, other.seen) == (3, [])
    assert f"load.py, line 5: {message}" in result.output


def test_only_a_permitted_run_on_the_own_site_may_write_or_gets_the_token(session, monkeypatch):  # noqa: F811
    def plan(address, chaos):
        monkeypatch.setattr(campaign, "resolve_target", lambda *_: LoadTarget(address, {}, "", {"Token": "t"}))
        planner = campaign.Planner("lab", address, chaos, 1, "", locustfile=write_task("pass"))
        planned = planner.plan(build_segments(Shape.CONSTANT, 1, 1), None)
        return bool(planned.why_not_permitted), planned.headers

    assert plan("http://127.0.0.1/", "lab") == (False, {"Token": "t"})
    assert plan("http://127.0.0.1/", "") == plan("http://127.0.0.2/", "lab") == (True, {})


def test_high_rate_needs_permission_and_a_dry_run_sends_nothing(shop):
    write_task("self.client.get('/')")
    assert "may overload the site (11 visitors per second): permit it" in send(shop, visitors=11).output
    assert "give only one of them" in send(shop, "--visits", "read").output
    result = send(shop, "--dry-run", "--chaos", "lab")
    assert (result.exit_code, shop.seen) == (0, [])
    assert "Visits: Reader of load.py (SHA-256 " in result.output
    assert "This run may write on the site" in result.output


# Errors


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (None, "load.py cannot be read: No such file or directory"),
        ("\nx = 1\ndef f(:", "load.py, line 3: SyntaxError: invalid syntax"),
        ("import helper", "helper.py, line 2: ZeroDivisionError: division by zero"),
        ("import nothing", "load.py, line 2: ModuleNotFoundError: No module named 'nothing'"),
        ("raise SystemExit", "load.py, line 2: SystemExit"),
        ("class Idle(HttpUser): pass", "load.py has no user class: expected a subclass of HttpUser"),
        ("import requests; requests.get('SITE')", "load.py, line 2: a request during the import"),
    ],
)
def test_file_that_cannot_be_used_is_one_clear_error(source, message, shop):
    Path("helper.py").write_text("\n1 / 0")
    if source:
        write_file(source.replace("SITE", url(shop)))
    result = send(shop)
    assert (result.exit_code, len(result.output.splitlines()), shop.seen) == (2, 1, [])
    assert result.output.startswith(message)


def test_task_that_raises_stops_the_run_with_one_error(shop):
    write_task("self.client.get('/')", "{}['[/red] :smile:']")
    result = send(shop)
    assert (result.exit_code, result.output.count("load.py, line 6: KeyError: '[/red] :smile:'")) == (3, 1)


def test_task_that_raises_after_an_error_of_the_site_is_a_failure_of_the_site(shop):
    write_task("with self.client.get('/broken', catch_response=True) as response:", "  response.json()")
    summary = summarize_record(run_plan(url(shop)))
    assert (summary.incomplete, summary.errors) == ("", {"JSONDecodeError in load.py, line 6": 5})


def test_worker_refuses_a_file_whose_module_has_changed(shop):
    Path("helper.py").write_text("A = 1")
    described = inspect_locustfile(write_file("import helper\nclass Reader(HttpUser): tasks = [id]"))
    Path("helper.py").write_text("A = 2")
    with pytest.raises(LoadNotStarted, match=r"load\.py or a module of it has changed since the command started"):
        run_plan(url(shop), locustfile=described)


def test_all_trials_of_a_search_run_the_file_that_its_report_names(shop, monkeypatch):
    checksum, used = hashlib.sha256(write_task("pass").read_bytes()).hexdigest(), set()

    def run_trial(plan, header, folder, *_):
        used.add(plan.locustfile.sha256)
        write_task("'edited'")
        folder.mkdir()
        write(folder / "record.jsonl", [header, *simulate_site(plan)[0].lines(), End(unfinished=1)])

    monkeypatch.setattr(campaign, "run", run_trial)
    monkeypatch.setattr(report, "write", lambda folder: summarize_record(read(folder)))
    result = run_command("capacity", "--locustfile", "load.py", "--chaos", "lab", "--to", url(shop), "--out", "run")
    assert (result.exit_code, used) == (0, {checksum})
    assert checksum in Path("run", report.PAGE).read_text()
    assert "visits were cut short by the end of their trials" in result.output


def test_file_can_fail_the_run_by_its_own_limits(shop):
    write_file("""
        class Reader(HttpUser):
            @task
            def read(self):
                self.client.get("/")

        @events.quitting.add_listener
        def check(environment, **_):
            environment.process_exit_code = 4 if environment.stats.total.num_requests else 0
    """)
    run_command("run", "--locustfile", "load.py", "--to", url(shop), "--duration", "1", "--out", "run")
    assert summarize_record(read(Path("run"))).failure == "the locustfile has set the exit code 4"


@each_client
def test_bot_check_stops_the_run(client, shop):
    write_task("self.client.get('/guarded')", client=client)
    result = run_command("run", "--locustfile", "load.py", "--to", url(shop), "--out", "run")
    assert (result.exit_code, "a bot check has refused requests" in result.output) == (3, True)


# Names


def test_names_stay_text_and_are_limited(shop, recwarn):
    write_task(
        r"for name in ('<script>a</script>', r'$\oops{$ 店', 'a\u2028b\x1b\ud800', 'x' * 999, *range(1, 100)):",
        "  self.environment.events.request.fire(request_type='GET', name=name, response_time=1, response_length=0)",
    )
    send(shop)
    rows, page = read_rows(), Path("run", report.PAGE).read_text()
    assert (len(rows), rows[OTHER_REQUESTS][0]) == (NAMES_MAX + 1, 5 * (103 - NAMES_MAX))
    assert {"GET a b  ", f"GET {'x' * 95}…"} < set(rows)
    assert ("<script>" in page, "GET &lt;script&gt;a&lt;/script&gt;" in page) == (False, True)
    assert not [warning for warning in recwarn if "Glyph" in str(warning.message)]


def test_chart_shows_a_name_as_it_is():
    counters = LoadCounters()
    counters.count_request(r"GET $\oops{$ <b>店", 0, 1)
    assert r"GET $\oops{$ &lt;b&gt;店" in report.draw_latency_distribution(list(counters.lines()), HEADER)


def test_names_of_all_workers_together_are_limited():
    total, worker = LoadCounters(), LoadCounters()
    for number in range(NAMES_MAX + 10):
        worker.count_request(str(number), 0, 1, "failed")
        total.add(worker.drain())
    rows = report.summarize_requests(list(total.lines()))
    assert (len(rows), rows[0].name, rows[0].count, rows[0].failed) == (NAMES_MAX + 1, OTHER_REQUESTS, 10, 10)
