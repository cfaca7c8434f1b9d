"""The load generator against a local web server: it sends every request on schedule and counts every failure."""

import os
import re
import signal
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from clients.local_state import State
from common.poll import poll
from environments.model import Objective, Visit
from lab.daemon.certificates import ensure_certificate
from load.plan import Editor, Plan
from load.results import report
from load.results.objective import LoadSummary, summarize_record
from load.results.record import LINE, RecordHeader, read
from load.run import CoordinatorAddress, LoadIncomplete, LoadNotStarted, check_site, find_free_port, resolve_target, run
from load.subject import create_subject
from load.workers.arrivals import Shape, build_segments
from provisioning.session import Session
from tests.load.test_load import HEADER, LAB, LAB_SUBJECT, create_plan
from tests.support.live_site import private_network
from tests.support.processes import list_children
from tests.support.served import run_server

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
SLOW_S, BUSY_S = 0.8, 1.5
SECRET = "0123456789abcdef" * 2


class SiteServer(ThreadingHTTPServer):
    """Responds at once; can stall for three seconds, or return errors."""

    daemon_threads = True
    request_queue_size = 256
    stalled_s: tuple[float, float] = (0, 0)
    connections = 0

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.agents: set[str] = set()

    def get_request(self) -> tuple[Any, Any]:
        """Count a connection."""
        self.connections += 1
        return super().get_request()


class SiteHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: SiteServer

    def do_GET(self) -> None:
        self.server.agents.add(self.headers["User-Agent"])
        first_s, last_s = self.server.stalled_s
        if first_s <= time.monotonic() < last_s:
            time.sleep(last_s - time.monotonic())
        # These responses close the connection without announcing it.
        self.close_connection = self.path in ("/mute", "/once")
        if self.path == "/mute":
            return
        self.send_response({"/broken": 503, "/moved": 301, "/empty": 204}.get(self.path, 200))
        if self.path == "/moved":
            self.send_header("Location", "/wp/")
        if self.path == "/drip":
            self._drip()
            return
        body = b"<html><body>hello</body></html>"
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.path == "/slowly":
            self.wfile.write(body[:2])
            time.sleep(SLOW_S)
            body = body[2:]
        self.wfile.write(body)

    def _drip(self) -> None:
        self.send_header("Content-Length", "1000")
        self.end_headers()
        with suppress(OSError):
            for _ in range(1000):
                self.wfile.write(b".")
                time.sleep(0.2)

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing."""


@contextmanager
def site() -> Iterator[SiteServer]:
    with run_server(SiteServer(("127.0.0.1", 0), SiteHandler)) as server:
        yield server


def url(server: SiteServer, path: str = "/") -> str:
    return f"http://127.0.0.1:{server.server_address[1]}{path}"


def test_two_workers_send_every_visitor_on_schedule(tmp_path: Path) -> None:
    with site() as server:
        run(create_plan(url(server), workers=2), HEADER, tmp_path / "run", lambda _: None)
    summary = summarize_record(read(tmp_path / "run"))
    assert (summary.requests, summary.failed, summary.visitors_lost) == (60, 0, 0)
    assert summary.incomplete == ""


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0, reason="needs Linux and root to set a real-time priority"
)
def test_workers_have_real_time_priority_and_the_coordinator_has_not(tmp_path: Path) -> None:
    policies: list[int] = []

    def read_policies(line: str) -> None:
        if "requests" in line and not policies:
            policies.extend(os.sched_getscheduler(pid) & ~os.SCHED_RESET_ON_FORK for pid in list_children(os.getpid()))

    with site() as server:
        run(
            create_plan(url(server), segments=build_segments(Shape.CONSTANT, 20, 3), workers=2),
            HEADER,
            tmp_path / "run",
            read_policies,
        )
    assert (policies.count(os.SCHED_RR), policies.count(os.SCHED_OTHER)) == (2, 1)


@pytest.mark.alone
def test_latency_includes_a_stall_and_errors_are_counted_by_type(tmp_path: Path) -> None:
    """The site stalls for three seconds; latency counts from the scheduled arrival of each visitor."""
    with site() as server:
        plan = create_plan(url(server), segments=build_segments(Shape.CONSTANT, 20, 8))

        def stall_site(line: str) -> None:
            if server.stalled_s == (0, 0) and re.search(r"[1-9]\d* requests", line):
                server.stalled_s = (time.monotonic(), time.monotonic() + 3)

        run(plan, HEADER, tmp_path / "run", stall_site)
        run(create_plan(url(server, "/broken")), HEADER, tmp_path / "broken", lambda _: None)
    stalled = summarize_record(read(tmp_path / "run"))
    assert stalled.requests == 160
    # 60 of 160 visitors arrive during the stall, 20 per second: the slowest 16 wait longer than 3 s - 16/20 s = 2.2 s.
    assert 2000 < stalled.percentiles_ms[90.0] < 2500
    broken = summarize_record(read(tmp_path / "broken"))
    assert broken.errors == {"HTTP 503": 60}
    assert broken.failed_share == 1


@pytest.mark.alone
def test_site_that_never_responds_is_overloaded_and_the_run_is_valid(tmp_path: Path) -> None:
    """With `in_flight_max` visits in progress, further visitors count as failed and are not sent."""
    with site() as server:
        server.stalled_s = (0, time.monotonic() + 60)
        run(create_plan(url(server), in_flight_max=5, timeout_s=1.5), HEADER, tmp_path / "run", lambda _: None)
    summary = summarize_record(read(tmp_path / "run"))
    assert (summary.requests, summary.visitors_lost, summary.invalid_reason) == (60, 0, "")
    assert summary.errors["no response: site overloaded"] > 10
    assert summary.misses(Objective(p95_ms=1000)) == "100.0% of requests failed, limit 1.0%"


@pytest.mark.alone
def test_run_is_invalid_if_visits_in_progress_reach_the_plans_limit(tmp_path: Path) -> None:
    """The visitors read pages that were loaded in time, so the site is not the cause."""
    with site() as server:
        slow_readers = {"weights": {Visit.READ: 1}, "pages": ("/",), "think_s": 30, "timeout_s": 0.5}
        run(create_plan(url(server, "/"), in_flight_max=5, **slow_readers), HEADER, tmp_path / "run", lambda _: None)
    summary = summarize_record(read(tmp_path / "run"))
    assert summary.visitors == 60
    assert summary.lost["too many visits in progress"] > 40
    assert "could not send" in summary.invalid_reason


def test_endless_visit_is_stopped_and_counted_as_failed(tmp_path: Path) -> None:
    """A response that arrives byte by byte never reaches the read timeout."""
    with site() as server:
        segments = build_segments(Shape.CONSTANT, 5, 1)
        run(create_plan(url(server, "/drip"), segments=segments, timeout_s=1), HEADER, tmp_path / "run", lambda _: None)
    summary = summarize_record(read(tmp_path / "run"))
    assert summary.errors == {"no response before the end of the run": 5}
    assert summary.percentiles_ms[50.0] > 5000


def test_progress_ends_with_the_load_and_says_once_that_it_waits(tmp_path: Path) -> None:
    printed: list[str] = []
    with site() as server:
        segments = build_segments(Shape.CONSTANT, 5, 2)
        run(create_plan(url(server, "/drip"), segments=segments, timeout_s=1), HEADER, tmp_path / "run", printed.append)
    *progress, last = printed
    assert last == "waiting up to 6 s for the last visits"
    seconds = [line.split("   0 requests")[0].strip() for line in progress]
    assert seconds in (["1 of 2 s", "2 of 2 s"], ["1 of 2 s"], ["2 of 2 s"], [])  # a busy computer skips lines


def test_visitor_who_still_reads_a_page_at_the_end_counts_as_sent() -> None:
    """The site has responded to all requests of this visitor; the generator delayed none."""
    with site() as server:
        slow_readers = {"weights": {Visit.READ: 1}, "pages": ("/",), "think_s": 1000, "timeout_s": 0.5}
        summary = run_worker(
            create_plan(url(server), segments=build_segments(Shape.CONSTANT, 5, 1), **slow_readers), "0"
        )
    assert (summary.visitors, summary.requests, summary.failed) == (5, 5, 0)
    assert (summary.lost, summary.invalid_reason) == ({}, "")


# Runs one worker in its own process. Arguments: spare open files (0: no limit), and a missing key for every visit.
WORKER_PROGRAM = """
import resource, sys, os
from load.workers.generator import Worker
from load.plan import Plan
import load.workers.generator, time
plan = Plan.model_validate_json(sys.stdin.readline())
load.workers.generator.LATE_S = 5.0  # other tests on this machine delay visitors
worker = Worker(plan, 0)
spare = int(sys.argv[1])
if spare:
    probe = os.open("/dev/null", os.O_RDONLY)
    resource.setrlimit(resource.RLIMIT_NOFILE, (probe + spare, probe + spare))
if sys.argv[2:]:
    worker._functions = [lambda browser: {}[sys.argv[2]]]
worker.set_start(time.time() + 0.2)
worker.send_all()
for line in worker.counters.lines():
    print(line.model_dump_json())
print(load.workers.generator.End(lost=worker.counters.lost).model_dump_json())
"""


def run_worker(plan: Plan, *arguments: str) -> LoadSummary:
    process = subprocess.run(
        [sys.executable, "-c", WORKER_PROGRAM, *arguments],
        input=f"{plan.model_dump_json()}\n",
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=True,
    )
    return summarize_record([LINE.validate_json(line) for line in process.stdout.splitlines()])


# Waits for three future times and one past time while another greenlet counts.
TIMER_PROGRAM = """
import time, gevent
from load.workers.precise_timer import PreciseTimer
others = []
gevent.spawn(lambda: [others.append(gevent.sleep(0.001)) for _ in range(20)])
alarm = PreciseTimer()
early = []
for ahead_s in (0.03, 0.0004, 0.03, -1):
    at_s = time.monotonic() + ahead_s
    alarm.wait_until(at_s)
    early.append(time.monotonic() < at_s)
alarm.close()
print(any(early), len(others))
"""


def test_timer_never_fires_early_and_does_not_block_other_greenlets() -> None:
    process = subprocess.run(
        [sys.executable, "-c", TIMER_PROGRAM], cwd=ROOT, capture_output=True, text=True, check=True
    )
    early, other_count = process.stdout.split()
    assert early == "False"
    assert int(other_count) > 5


# Resolves four hosts, and prints those that a thread looked up.
RESOLVER_PROGRAM = """
from gevent.resolver.thread import Resolver
from load.workers.generator import HostResolver
by_thread = []
Resolver.getaddrinfo = lambda self, host, *rest: by_thread.append(host) or [(2, 1, 6, "", ("192.0.2.9", 80))]
names = HostResolver({"site.invalid": "192.0.2.1"})
print(*(names.getaddrinfo(host, 80)[0][4][0] for host in ("192.0.2.7", b"site.invalid", "::1", "other.invalid")))
print(*by_thread)
"""


def test_addresses_and_known_names_are_resolved_without_a_thread() -> None:
    process = subprocess.run(
        [sys.executable, "-c", RESOLVER_PROGRAM], cwd=ROOT, capture_output=True, text=True, check=True
    )
    addresses, by_thread = process.stdout.splitlines()
    assert addresses.split() == ["192.0.2.7", "192.0.2.1", "::1", "192.0.2.9"]
    assert by_thread == "other.invalid"


# Reads a response late; prints seconds from the request to the arrival of the response, and until it was read.
BUSY_PROGRAM = """
import ssl, sys, time, gevent
from load.workers.client import Client
client = Client(sys.argv[1], 5, ssl.create_default_context(), {}, "a test")
sent_s = time.monotonic()
request = gevent.spawn(client.request, "GET", "/slowly", "", {})
gevent.sleep(0.1)
time.sleep(float(sys.argv[2]))
response = request.get()
print(response.arrived_s - sent_s, time.monotonic() - sent_s)
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs the receive timestamps of the Linux kernel")
def test_arrival_time_of_a_response_does_not_depend_on_when_it_is_read() -> None:
    with site() as server:
        command = [sys.executable, "-c", BUSY_PROGRAM, url(server, ""), str(BUSY_S)]
        output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    arrived_s, read_s = map(float, output)
    assert SLOW_S < arrived_s < SLOW_S + 0.4 < BUSY_S < read_s


def test_too_few_open_files_are_an_error_of_the_generator() -> None:
    with site() as server:
        server.stalled_s = (0, time.monotonic() + 600)
        summary = run_worker(create_plan(url(server), timeout_s=2), "8")
    # Visitors that got a file were sent, and the site did not respond to them.
    assert summary.lost["EMFILE"] > 10
    assert summary.errors == {"TimeoutError": 60 - summary.lost["EMFILE"]}
    assert "EMFILE" in summary.invalid_reason


@pytest.mark.parametrize("keep", [False, True])
def test_request_without_response_is_sent_once_and_counted_as_failed(*, keep: bool) -> None:
    with site() as server:
        summary = run_worker(create_plan(url(server, "/mute"), keep_connections=keep), "0")
    assert server.connections == 60
    assert summary.errors == {"HTTPConnectionClosed": 60}


def test_closed_connection_is_replaced_before_the_next_request() -> None:
    with site() as server:
        summary = run_worker(create_plan(url(server, "/once"), keep_connections=True), "0")
    assert server.connections == 60
    assert (summary.requests, summary.failed) == (60, 0)


def test_exception_in_a_visit_is_counted_by_type() -> None:
    with site() as server:
        summary = run_worker(create_plan(url(server)), "0", "no such key")
    assert summary.errors == {"KeyError": 60}


def start_worker(command: list[str]) -> "subprocess.Popen[str]":
    """Start a worker process with the run's secret."""
    process = subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, text=True)
    assert process.stdin is not None
    process.stdin.write(f"{SECRET}\n")
    process.stdin.flush()
    return process


def test_worker_with_too_few_open_files_stops_the_run_before_the_first_request(tmp_path: Path) -> None:
    shell_command = f"ulimit -n 500; exec {sys.executable} -m load.workers.generator worker 127.0.0.1 $0"
    plan = create_plan("http://127.0.0.1:9/", workers=1)
    address = CoordinatorAddress(port=find_free_port(), remote_workers=1, secret=SECRET)
    with start_worker(["sh", "-c", shell_command, str(address.port)]) as process:
        with pytest.raises(
            LoadNotStarted, match="nothing was sent: a worker: this run may need 1100 open files, but the limit is 500"
        ):
            run(plan, HEADER, tmp_path / "run", lambda _: None, address)
        process.kill()
    assert not (tmp_path / "run").exists()


def test_run_without_workers_sends_nothing_and_leaves_no_folder(tmp_path: Path) -> None:
    address = CoordinatorAddress(port=find_free_port(), remote_workers=1, ready_timeout_s=1)
    with pytest.raises(LoadNotStarted, match="nothing was sent: 0 of 1 workers connected within 1 s"):
        run(create_plan("http://127.0.0.1:9/"), HEADER, tmp_path / "run", lambda _: None, address)
    assert not (tmp_path / "run").exists()


# Connects as a worker with a wrong secret, as any local user can, and prints the plan if it receives one.
INTRUDER_PROGRAM = """
import sys
from locust.env import Environment
runner = Environment(user_classes=[]).create_worker_runner("127.0.0.1", int(sys.argv[1]))
runner.register_message("plan", lambda msg, **_: print(msg.data["plan"], flush=True))
runner.send_message("connected", sys.argv[2])
runner.greenlet.join()
"""


@pytest.mark.parametrize("secret", ["", "a guess"])
def test_worker_with_a_wrong_secret_does_not_receive_the_administrators_password(secret: str, tmp_path: Path) -> None:
    address = CoordinatorAddress(port=find_free_port(), remote_workers=1, ready_timeout_s=60)
    plan = create_plan("http://127.0.0.1:9/", editor=Editor(user="editor", password="the password"))
    command = [sys.executable, "-c", INTRUDER_PROGRAM, str(address.port), secret]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as intruder:
        with pytest.raises(LoadNotStarted) as raised:
            run(plan, HEADER, tmp_path / "run", lambda _: None, address)
        intruder.kill()
        assert intruder.stdout is not None
        assert "the password" not in intruder.stdout.read()
    assert "a worker connected without this run's secret" in str(raised.value)


# Remote workers


def test_worker_of_another_release_stops_the_run(tmp_path: Path) -> None:
    address = CoordinatorAddress(port=find_free_port(), remote_workers=1, secret=SECRET, ready_timeout_s=60)
    command = [sys.executable, "-c", INTRUDER_PROGRAM, str(address.port), f"{SECRET}\n0.0.1"]
    with subprocess.Popen(command, cwd=ROOT) as worker:
        with pytest.raises(LoadNotStarted) as raised:
            run(create_plan("http://127.0.0.1:9/"), HEADER, tmp_path / "run", lambda _: None, address)
        worker.kill()
    assert "a worker has another release of haproof (0.0.1)" in str(raised.value)


def create_late_worker(address: CoordinatorAddress) -> list[str]:
    """The command of a worker whose clock is an hour behind."""
    program = (
        "import time; now = time.time; time.time = lambda: now() - 3600\n"
        f"from load.workers.generator import work; work({address.bind!r}, {address.port}, {SECRET!r})"
    )
    return [sys.executable, "-c", program]


def test_worker_whose_clock_is_an_hour_behind_sends_its_share(tmp_path: Path) -> None:
    address = CoordinatorAddress(port=find_free_port(), remote_workers=1, secret=SECRET, ready_timeout_s=60)
    with site() as server, subprocess.Popen(create_late_worker(address), cwd=ROOT) as worker:
        try:
            run(create_plan(url(server)), HEADER, tmp_path / "run", lambda _: None, address)
        finally:
            worker.kill()
    assert summarize_record(read(tmp_path / "run")).requests == 60


@pytest.mark.lab
@pytest.mark.emulation
def test_late_worker_in_another_network_namespace_sends_its_share(tmp_path: Path) -> None:
    address = CoordinatorAddress("192.0.2.1", 5557, remote_workers=1, secret=SECRET)
    connect = (
        f"ip link add far type veth peer name near netns {threading.get_native_id()} && "
        'ip address add 192.0.2.2/24 dev far && ip link set far up && echo && read _ && exec "$@"'
    )
    command = ["unshare", "--net", "sh", "-c", connect, "-", *create_late_worker(address)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    with private_network(), subprocess.Popen(command, cwd=ROOT, **pipes) as worker:
        try:
            worker.stdout.readline()
            subprocess.run(["sh", "-c", f"ip address add {address.bind}/24 dev near; ip link set near up"], check=True)
            worker.stdin.write(b"\n")
            with run_server(SiteServer((address.bind, 80), SiteHandler)):
                run(create_plan(f"http://{address.bind}/"), HEADER, tmp_path / "run", lambda _: None, address)
        finally:
            worker.kill()
    summary = summarize_record(read(tmp_path / "run"))
    assert (summary.requests, summary.failed) == (60, 0)


def test_remote_workers_send_their_share_and_exit_with_the_run(tmp_path: Path) -> None:
    address = CoordinatorAddress(port=find_free_port(), remote_workers=2, secret=SECRET)
    command = [sys.executable, "-m", "load", "work", f"127.0.0.1:{address.port}", "--workers", "2"]
    with site() as server, start_worker(command) as process:
        run(create_plan(url(server), workers=2), HEADER, tmp_path / "run", lambda _: None, address)
        assert process.wait(30) == 0
    lines = read(tmp_path / "run")
    summary = summarize_record(lines)
    assert (summary.visitors, summary.requests, summary.failed, summary.invalid_reason) == (60, 60, 0, "")
    # Second 0 is the arrival of the first visitor.
    assert isinstance(lines[0], RecordHeader)
    assert lines[0].began > HEADER.began


def test_too_many_workers_stop_the_run(tmp_path: Path) -> None:
    """The run stops before the first request, or as soon as an extra worker connects."""
    address = CoordinatorAddress(port=find_free_port(), remote_workers=1, secret=SECRET)
    command = [sys.executable, "-m", "load", "work", f"127.0.0.1:{address.port}", "--workers", "2"]
    with site() as server, start_worker(command) as process:
        plan = create_plan(url(server), segments=build_segments(Shape.CONSTANT, 20, 30))
        with pytest.raises((LoadNotStarted, LoadIncomplete), match="2 workers connected, expected 1: check --workers"):
            run(plan, HEADER, tmp_path / "run", lambda _: None, address)
        assert process.wait(60) == 0


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGKILL], ids=["ctrl-c", "kill -9"])
def test_workers_exit_with_the_command_that_started_them(signal_number: signal.Signals) -> None:
    command = [sys.executable, "-m", "load", "work", f"127.0.0.1:{find_free_port()}", "--workers", "2"]
    # A shell may start background processes so that they ignore Ctrl-C.
    with start_worker(["env", "--default-signal=INT", *command]) as process:
        pids = poll(
            "two workers", lambda: children if len(children := list_children(process.pid)) == 2 else None, timeout_s=60
        )
        poll("workers started", lambda: all(b"generator" in read_command_line(pid) for pid in pids), timeout_s=60)
        process.send_signal(signal_number)
        process.wait(60)
    poll("no worker", lambda: not any(b"generator" in read_command_line(pid) for pid in pids), timeout_s=60)


def test_generator_exits_and_keeps_its_record_if_its_command_is_killed(tmp_path: Path) -> None:
    program = (
        "import sys; from pathlib import Path; from load.plan import Plan; from load.run import run;"
        "from tests.load.test_load import HEADER;"
        "plan, folder = Plan.model_validate_json(sys.argv[1]), Path(sys.argv[2]);"
        "run(plan, HEADER, folder, lambda _: None, on_start=lambda: print(1, flush=True))"
    )
    with site() as server:
        plan_json = create_plan(url(server), segments=build_segments(Shape.CONSTANT, 20, 300)).model_dump_json()
        command = [sys.executable, "-c", program, plan_json, str(tmp_path / "run")]
        with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            process.stdout.readline()
            pids = list_children(process.pid)
            process.kill()
    assert len(pids) == 2
    poll("no generator", lambda: not any(b"generator" in read_command_line(pid) for pid in pids), timeout_s=60)
    assert summarize_record(read(tmp_path / "run")).incomplete == "the process that started the run has exited"


def read_command_line(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return b""


def test_interrupted_run_keeps_an_incomplete_record(tmp_path: Path) -> None:
    """Ctrl-C sends the same signal: the generator receives a message and shuts down in order."""
    pids: list[int] = []

    def stop(line: str) -> None:
        if re.search(r"[1-9]\d* requests", line) and not pids:
            children = Path(f"/proc/self/task/{threading.get_native_id()}/children").read_text().split()
            pids.extend(
                pid for pid in map(int, children) if b"coordinator" in Path(f"/proc/{pid}/cmdline").read_bytes()
            )
            os.kill(pids[0], signal.SIGINT)

    with site() as server, pytest.raises(LoadIncomplete, match="interrupted"):
        run(create_plan(url(server), segments=build_segments(Shape.CONSTANT, 20, 30)), HEADER, tmp_path / "run", stop)
    summary = report.write(tmp_path / "run")
    assert 0 < summary.requests < 600
    assert summary.invalid_reason == "the run is incomplete: interrupted"


def test_no_load_is_sent_to_a_site_that_does_not_work() -> None:
    with pytest.raises(LoadNotStarted, match="does not respond"):
        check_site(LAB_SUBJECT, create_plan("http://127.0.0.1:9/"))
    with site() as server, pytest.raises(LoadNotStarted, match="returns 503 instead of 200 before any load"):
        check_site(LAB_SUBJECT, create_plan(url(server, "/broken")))
    with pytest.raises(LoadNotStarted, match="expected vip, public, or a URL"):
        resolve_target(Session(LAB, None), "elsewhere")


def test_no_load_is_sent_to_a_url_that_redirects_or_has_no_content() -> None:
    with site() as server:
        with pytest.raises(
            LoadNotStarted, match=f"returns 301 and redirects to {url(server, '/wp/')}, .* use that URL as --to"
        ):
            check_site(LAB_SUBJECT, create_plan(url(server, "/moved")))
        with pytest.raises(LoadNotStarted, match="returns 204 instead of 200 before any load is sent"):
            check_site(LAB_SUBJECT, create_plan(url(server, "/empty")))
        check_site(LAB_SUBJECT, create_plan(url(server)))


def test_public_host_may_have_a_private_ca_and_no_fixed_address(tmp_path: Path) -> None:
    certificate, key, ca = ensure_certificate(tmp_path / "tls", ["localhost"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    values = {"public_host": "localhost", "ca": str(ca), "resolve": None, "api_url": "https://127.0.0.1:1/client/v4"}
    edge = LAB.public_side.model_copy(update=values)
    environment = LAB.model_copy(update={"edge": edge})
    session = Session(environment, State(tmp_path))
    target = resolve_target(session, "public")  # type: ignore[arg-type]
    with site() as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        check_site(create_subject(session), create_plan(f"https://localhost:{server.server_address[1]}/", ca=target.ca))


def test_only_the_generator_imports_locust() -> None:
    """Locust patches the standard library at import; only the generator and its modules may use it."""
    files = [
        path
        for path in (ROOT / "load").rglob("*.py")
        if re.search(r"^(from|import) (locust|gevent)", path.read_text(), re.M)
    ]
    assert {path.parent.name for path in files} == {"workers"}
    assert not {"arrivals.py", "visit.py"} & {path.name for path in files}
    assert not list_imported("haproof.commands.load, load.campaign", "locust", "gevent")


def test_load_command_does_not_import_libraries_that_only_a_target_needs() -> None:
    assert not list_imported("haproof.commands.load", "kubernetes", "cloudflare", "provisioning", "pytest")


def list_imported(modules: str, *names: str) -> list[str]:
    """Return those of `names` that a new process imports with `modules`."""
    program = f"import {modules}, sys; print(*({set(names)} & {{name.partition('.')[0] for name in sys.modules}}))"
    process = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True)
    return process.stdout.split()
