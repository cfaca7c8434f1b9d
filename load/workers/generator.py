"""Locust's processes: `python -m load.workers.generator worker HOST PORT` or `coordinator HOST PORT FOLDER TIMEOUT_S`.

Each process reads the run's secret from the first line of its standard input, and exits when that input ends. The
coordinator also reads the plan. It contains the editor's password, so only workers that know the secret get it. Each
worker sends its share of the visitors on schedule, and reports its counters every second. The coordinator writes the
record.
"""

import gc
import itertools
import os
import random
import resource
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sized
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from functools import cached_property, partial
from hmac import compare_digest
from http import HTTPStatus
from pathlib import Path
from socket import AI_NUMERICHOST
from typing import Any
from urllib.parse import urlsplit

import gevent
from gevent import GreenletExit
from gevent.hub import RawGreenlet
from gevent.monkey import get_original
from gevent.os import tp_read
from gevent.resolver.thread import Resolver
from locust import FastHttpUser, task
from locust.env import Environment
from locust.exception import StopUser
from locust.runners import MasterRunner, WorkerRunner

from common.cpu_priority import prioritize_thread
from common.errors import describe_error
from common.tls import create_tls_context
from common.version import read_release
from environments.model import Visit
from load.brake import RATE_LIMIT, Brake, compute_hopeless_percentile, explain_throttling
from load.plan import Plan
from load.results.names import ERRORS_MAX, OTHER_ERRORS, LimitedNames, clean_text
from load.results.record import (
    CUT_OFF,
    FILE,
    INTERRUPTED,
    LATE_S,
    NOT_SAVED,
    REFUSED_COMMENT,
    STARTED,
    VISIT,
    End,
    LoadCounters,
    RecordHeader,
    name_local_error,
    write,
)
from load.workers.arrivals import compute_arrivals, duration_s
from load.workers.client import Client, RequestHeads
from load.workers.locustfile_import import LocustfileError
from load.workers.locustfile_visits import LocustfileVisits
from load.workers.order import Customer
from load.workers.page_check import PageCheck
from load.workers.precise_timer import PreciseTimer
from load.workers.visit import (
    ASSET_NAME,
    OK,
    EditorJourneys,
    RequestFailed,
    RequestNotSent,
    VisitFunction,
    list_visit_functions,
    path_of,
    replay,
)

unpatched_getaddrinfo = get_original("socket", "getaddrinfo")
RELEASE = read_release(Path(__file__).parents[2])
HEAD_START_S = 1.0  # from sending the plan to the first visitor
BATCH = 8  # visitors that start together, at most, if all of them are due already
SPARE_FILES = 100  # open files besides the visitors' connections
COORDINATOR_NICENESS = 10  # the coordinator's niceness: writing can wait, but a delayed worker delays visitors
FAILED = 1  # exit code
# When `in_flight_max` visits are in progress, further ones are not sent. The site is the reason if most visits wait for
# it. If most of them pause between requests, the run needs more workers.
SITE_OVERLOADED = "no response: site overloaded"
TOO_MANY_VISITS = "too many visits in progress"


class HostResolver(Resolver):  # type: ignore[misc]
    """Resolves some names to given addresses, like curl's --resolve; IP addresses are resolved without a thread."""

    def __init__(self, addresses: Mapping[str, str]) -> None:
        super().__init__()
        self._addresses = addresses

    def getaddrinfo(self, host: Any, port: Any, family: int = 0, kind: int = 0, proto: int = 0, flags: int = 0) -> Any:
        """Like `socket.getaddrinfo`, after replacing the names."""
        name = host.decode() if isinstance(host, bytes) else host
        address = self._addresses.get(name, name)
        with suppress(OSError):  # not an IP address
            return unpatched_getaddrinfo(address, port, family, kind, proto, flags | AI_NUMERICHOST)
        return super().getaddrinfo(address, port, family, kind, proto, flags)


class VisitorBrowser:
    """One visitor's browser. Latency counts from the time at which the request was scheduled."""

    def __init__(self, client: Client, worker: "Worker", intended_s: float) -> None:
        self._client = client
        self._worker = worker
        self._seed = intended_s
        self._intended_s: float | None = intended_s
        self._latest = VISIT, intended_s, intended_s  # the name and the times of a successful request

    def send(
        self,
        name: str,
        method: str,
        path: str,
        *,
        body: bytes | str = "",
        headers: Mapping[str, str] | None = None,
        expected: tuple[int, ...] = (OK,),
    ) -> str:
        """Send a request and return the text of the response.

        Latency counts from the visitor's arrival for the first one, and from now for later ones.

        Raises RequestFailed and RequestNotSent.
        """
        worker = self._worker
        intended_s = worker.elapsed_s() if self._intended_s is None else self._intended_s
        self._intended_s = None
        worker.waiting_for_site += 1
        try:
            response = self._client.request(method, path or worker.page, body, headers or {})
        except GreenletExit as error:
            raise self._count_failure(name, intended_s, CUT_OFF) from error
        except Exception as error:
            if local_error := name_local_error(error):
                raise RequestNotSent(local_error) from error
            raise self._count_failure(name, intended_s, type(error).__name__) from error
        finally:
            worker.waiting_for_site -= 1
        if failure := worker.page_check.explain_failure(name, "" if path == worker.page else path, response, expected):
            raise self._count_failure(name, intended_s, failure)
        if response.status == HTTPStatus.TOO_MANY_REQUESTS:  # only comments expect it
            name = REFUSED_COMMENT
        ended_s = worker.elapsed_s(response.arrived_s)
        worker.counters.count_request(name, intended_s, ended_s)
        if name != ASSET_NAME:
            self._latest = name, intended_s, ended_s
        return response.content.decode(errors="replace")

    def reject(self, error: str) -> RequestFailed:
        """Count the latest request other than an asset as failed after all; returns the error to raise."""
        kind = self._worker.rejections.admit(clean_text(error))
        self._worker.counters.count_rejection(*self._latest, kind)
        return RequestFailed(kind)

    def _count_failure(self, name: str, intended_s: float, kind: str) -> RequestFailed:
        """Count a failed request, and return the error for the caller to raise."""
        self._worker.counters.count_request(name, intended_s, self._worker.elapsed_s(), kind)
        return RequestFailed(kind)

    @property
    def host(self) -> str:
        """The host in the URL of the run."""
        return self._worker.url.netloc

    @cached_property
    def rng(self) -> random.Random:
        """The visit's random numbers; created on first use, as most visits need none."""
        return random.Random(self._seed)

    def cookies(self) -> dict[str, str]:
        """The cookies that the site has set."""
        return self._client.cookies()

    def think(self) -> None:
        """Pause for an exponentially distributed time."""
        if self._worker.plan.think_s:
            gevent.sleep(self.rng.expovariate(1 / self._worker.plan.think_s))


class ClientPool:
    """A pool of HTTP clients; the plan says whether their connections are reused."""

    def __init__(self, plan: Plan, site: str, on_stored: Callable[[], object] | None = None) -> None:
        self._plan = plan
        self._idle: list[Client] = []
        heads: RequestHeads = {}
        tls_context = create_tls_context(ca_text=plan.ca)
        self.create_client = partial(
            Client,
            site,
            plan.timeout_s,
            tls_context,
            heads,
            plan.user_agent,
            bypass_cache=plan.bypass_cache,
            on_stored=on_stored,
        )

    @contextmanager
    def borrow(self) -> Iterator[Client]:
        """Borrow a client, without cookies of earlier visitors."""
        client = self._idle.pop() if self._idle else self.create_client()
        try:
            yield client
        finally:
            client.clear_cookies()
            if self._plan.keep_connections:
                self._idle.append(client)
            else:
                client.close()


class Worker:
    """Sends one worker's share of a plan. `stop_run` gets the error of a locustfile; raises LocustfileError."""

    def __init__(self, plan: Plan, index: int, stop_run: Callable[[str], object] = lambda _: None) -> None:
        self.counters = LoadCounters()
        self.plan = plan
        self.waiting_for_site = 0
        self.rejections = LimitedNames(ERRORS_MAX, OTHER_ERRORS, RATE_LIMIT)
        self._index = index
        self._started_s = time.monotonic()
        self._in_progress: set[RawGreenlet] = set()
        self._idle: list[RawGreenlet] = []
        self._hub = gevent.get_hub()
        self.url = urlsplit(str(plan.url))
        self.page = path_of(self.url)
        self.page_check = PageCheck(plan.front_pages, checks_pages=plan.checks_pages)
        on_stored = self.counters.count_stored if plan.has_cache else None
        self._clients = ClientPool(plan, f"{self.url.scheme}://{self.url.netloc}", on_stored)
        journeys = EditorJourneys(plan.editor, plan.name_prefix) if plan.editor else None
        if journeys:
            with gevent.Timeout(plan.timeout_s, exception=False):
                journeys.prepare(self.url.netloc)
        functions = list_visit_functions(journeys, plan.pages, plan.folder, plan.assets_max)
        if shop := plan.shop:
            functions[Visit.ORDER] = lambda browser: Customer(browser, shop).order()
        weights = {visit: weight for visit, weight in plan.weights.items() if weight}
        self._functions = [functions[visit] for visit in weights]
        self._weights = list(itertools.accumulate(weights.values()))
        if plan.replay:
            self._functions, self._weights = [partial(replay, log=plan.replay, assets_max=plan.assets_max)], [1.0]
        self._locustfile = plan.locustfile and LocustfileVisits(self, index, self._clients.create_client, stop_run)
        self._chosen = self._choose_functions()

    def set_start(self, start_at: float) -> None:
        """Set second 0. It is given as a time of day by this computer, and kept on the monotonic clock."""
        self._started_s = time.monotonic() + (start_at - time.time())

    def elapsed_s(self, at_s: float | None = None) -> float:
        """Seconds since second 0, now or at a time of `time.monotonic()`."""
        return (time.monotonic() if at_s is None else at_s) - self._started_s

    def send_all(self) -> None:
        """Send all visitors and wait for them; requests without a response at the end count as failed."""
        with closing(PreciseTimer()) as timer:
            arrivals_s = compute_arrivals(self.plan.segments, self.plan.poisson_seed)
            for number, intended_s in enumerate(itertools.islice(arrivals_s, self._index, None, self.plan.workers)):
                self.counters.count_visitor(intended_s)
                if self._started_s + intended_s > time.monotonic() or not number % BATCH:
                    timer.wait_until(self._started_s + intended_s)
                if len(self._in_progress) >= self.plan.in_flight_max:
                    self._count_unsent_visitor(intended_s)
                    continue
                visitor = self._idle.pop() if self._idle else RawGreenlet(self._serve, self._hub)
                self._in_progress.add(visitor)
                self._hub.loop.run_callback(visitor.switch, intended_s)
        self._wait_for_visits()
        # Each killed visit counts its open request as failed.
        for visitor in tuple(self._in_progress):
            gevent.kill(visitor)
        self._wait_for_visits()
        if self._locustfile:
            self._locustfile.finish()

    def _wait_for_visits(self) -> None:
        with gevent.Timeout(self.plan.last_visits_s, exception=False):
            while self._in_progress:
                gevent.sleep(0.05)

    def _count_unsent_visitor(self, intended_s: float) -> None:
        """Count a visitor that exceeds in_flight_max: as failed if the site is overloaded, else as not delivered."""
        if self.waiting_for_site * 2 >= self.plan.in_flight_max:
            self.counters.count_request(VISIT, intended_s, intended_s + self.plan.timeout_s, SITE_OVERLOADED)
        else:
            self.counters.count_unsent(intended_s, TOO_MANY_VISITS)

    def _choose_functions(self) -> Iterator[VisitFunction]:
        rng = random.Random(f"{self.plan.poisson_seed} {self._index}")
        while True:
            yield from rng.choices(self._functions, cum_weights=self._weights, k=64)

    def _serve(self, intended_s: float) -> None:
        """Run one visit after the other: a new greenlet for each would cost as much as half a request."""
        visitor = gevent.getcurrent()
        while True:
            if time.monotonic() - self._started_s - intended_s > LATE_S:
                self.counters.count_late(intended_s)
            try:
                self._visit(intended_s)
            finally:
                self._in_progress.discard(visitor)
            if self._locustfile:
                return  # the next user must not find what this one left in its greenlet
            self._idle.append(visitor)
            intended_s = self._hub.switch()

    def _visit(self, intended_s: float) -> None:
        try:
            if self._locustfile:
                self._locustfile.visit(intended_s)
                return
            function = next(self._chosen)
            with self._clients.borrow() as client:
                function(VisitorBrowser(client, self, intended_s))
        except RequestFailed:
            pass  # its requests are counted already
        except GreenletExit:
            self.counters.count_unfinished()
        except RequestNotSent as error:
            self.counters.count_unsent(intended_s, str(error))
        except Exception as error:  # noqa: BLE001 - every other error is counted by its type
            self.counters.count_request(VISIT, intended_s, self.elapsed_s(), type(error).__name__)


class Visitors(FastHttpUser):  # type: ignore[misc]
    """The Locust user. Each worker runs only one, which sends all visitors of the worker's share."""

    host = "http://plan.invalid"  # Locust needs one, but `worker` uses the plan's URL
    worker: Worker | None = None

    @task  # type: ignore[untyped-decorator]
    def visit(self) -> None:
        """Send everything once; raises StopUser, which Locust expects at the end."""
        assert self.worker is not None
        runner: WorkerRunner = self.environment.runner
        try:
            self.worker.send_all()
        except Exception as error:
            runner.send_message("failed", f"{type(error).__name__}: {error}")
            raise StopUser from error
        finally:
            runner.send_message("counters", self.worker.counters.drain())
        runner.send_message("done")
        raise StopUser


def work(host: str, port: int, secret: str) -> int:
    """Run a worker until the coordinator stops it, or its standard input ends."""
    environment = Environment(user_classes=[Visitors])
    runner = environment.create_worker_runner(host, port)

    def on_plan(environment: Environment, msg: Any, **_: Any) -> None:
        plan = Plan.model_validate_json(msg.data["plan"])
        if problem := raise_file_limit(plan.in_flight_max + SPARE_FILES):
            runner.send_message("failed", problem)
            return
        gevent.get_hub().resolver = HostResolver(plan.resolve)
        stop_run = partial(runner.send_message, "stop_run")
        try:
            Visitors.worker = Worker(plan, msg.data["index"], stop_run)
        except LocustfileError as error:
            stop_run(str(error))
            return
        prioritize_thread()  # a visitor that waits for a processor here would make the site look slow
        gc.collect()
        gc.freeze()  # collecting these objects again and again would delay visitors
        runner.send_message("ready")

    def on_start(environment: Environment, msg: Any, **_: Any) -> None:
        assert Visitors.worker is not None
        Visitors.worker.set_start(time.time() + msg.data["delay_s"])  # the clocks of computers differ

    def send_counters() -> None:
        while True:
            gevent.sleep(1)
            if Visitors.worker is not None:
                runner.send_message("counters", Visitors.worker.counters.drain())

    runner.register_message("plan", on_plan)
    runner.register_message("begin", on_start)
    gevent.spawn(send_counters)
    runner.send_message("connected", f"{secret}\n{RELEASE}")  # only now is this worker ready to receive the plan
    runner.greenlet.join()
    return 0


def watch_stdin(on_end: Callable[[], object]) -> None:
    """Call `on_end` when standard input ends: the process that started this one has exited, or wants it to stop."""

    def read() -> None:
        while tp_read(sys.stdin.fileno(), 1024):
            pass
        on_end()

    gevent.spawn(read)


class Coordinator:
    """Sends the plan to the workers, adds up their counters, and writes the record of every run that has started."""

    def __init__(
        self, plan: Plan, header: RecordHeader, file: Path, bind: str, port: int, ready_timeout_s: float, secret: str
    ) -> None:
        self._plan = plan
        self._secret = secret
        self._ready_timeout_s = ready_timeout_s
        self._header = header
        self._file = file
        self._runner: MasterRunner = Environment(user_classes=[Visitors]).create_master_runner(bind, port)
        self._counters = LoadCounters()
        self._connected: set[str] = set()
        self._ready: list[object] = []  # one item for each worker that sent this message
        self._done: list[object] = []
        self._stop_reason = ""
        self._brake = Brake(plan.stop_after_down_s)
        self._runner.register_message("connected", self._on_connected)
        self._on("counters", self._counters.add)
        self._on("ready", self._ready.append)
        self._on("done", self._done.append)
        self._on("failed", lambda data: self.stop(f"a worker: {data}"))
        self._on("stop_run", self.stop)

    def _on(self, message: str, function: Callable[[Any], object]) -> None:
        """Call `function` with the data of a message, if its worker knows the secret."""
        self._runner.register_message(message, lambda msg, **_: msg.node_id in self._connected and function(msg.data))

    def _on_connected(self, msg: Any, **__: Any) -> None:
        """Add a worker. Stops the run if there is one too many: Locust would let it replace another one."""
        secret, _, release = str(msg.data).partition("\n")
        if not compare_digest(secret.encode(), self._secret.encode()):
            self.stop("a worker connected without this run's secret; give `load run` and `load work` the same one")
            return
        if release != RELEASE:
            self.stop(f"a worker has another release of haproof ({release or 'an older one'}); install {RELEASE} there")
            return
        self._connected.add(msg.node_id)
        if len(self._connected) > self._plan.workers:
            count = f"{len(self._connected)} workers connected, expected {self._plan.workers}"
            self.stop(f"{count}: check --workers and --remote-workers, and that no other run uses this port")

    def stop(self, reason: str) -> None:
        """Stop the run early; the first reason counts."""
        self._stop_reason = self._stop_reason or reason

    def run(self) -> int:
        """Run the load test and return the exit code. Writes no record if the run did not start."""
        started = False
        try:
            self._wait_for_workers("connected", self._connected)
            self._send_plans()
            self._wait_for_workers("became ready", self._ready)
            if not self._stop_reason:
                self._start_load()
                started = True
                self._wait_until_done()
        finally:
            self._runner.quit()
            if started:
                end = End(
                    incomplete=self._stop_reason,
                    lost=self._counters.lost,
                    unfinished=self._counters.unfinished,
                    stored=self._counters.stored if self._plan.has_cache else None,
                    failure=self._counters.failure,
                )
                try:
                    write(self._file, [self._header, *self._counters.lines(), end])
                except OSError as error:
                    sys.stderr.write(f"{NOT_SAVED}: {describe_error(error)}\n")
        if not started:
            sys.stderr.write(f"{self._stop_reason}\n")
        return FAILED if self._stop_reason else 0

    def _wait_for_workers(self, what: str, workers: Sized) -> None:
        """Wait until `workers` has all of them, which have then done `what`; stop the run at the deadline."""
        until = time.monotonic() + self._ready_timeout_s
        while len(workers) < self._plan.workers and not self._stop_reason:
            if time.monotonic() > until:
                self.stop(f"{len(workers)} of {self._plan.workers} workers {what} within {self._ready_timeout_s:g} s")
            gevent.sleep(0.1)

    def _send_plans(self) -> None:
        if self._stop_reason:
            return
        plan = self._plan.model_dump_json()
        for index, client in enumerate(sorted(self._connected)):
            self._runner.send_message("plan", {"plan": plan, "index": index}, client)

    def _start_load(self) -> None:
        """Set second 0 in the near future, start the workers, and return at second 0."""
        start_at = time.time() + HEAD_START_S
        self._header = self._header.model_copy(update={"began": datetime.fromtimestamp(start_at, UTC)})
        self._runner.send_message("begin", {"delay_s": start_at - time.time()})
        self._runner.start(self._plan.workers, spawn_rate=self._plan.workers)
        gevent.sleep(max(0.0, start_at - time.time()))
        sys.stderr.write(f"{STARTED}\n")

    def _wait_until_done(self) -> None:
        load_s = duration_s(self._plan.segments)
        deadline_s = load_s + self._plan.last_visits_s + 10
        began_s = printed_s = time.monotonic()
        draining = False
        while len(self._done) < self._plan.workers and not self._stop_reason:
            gevent.sleep(0.1)
            elapsed_s = time.monotonic() - began_s
            if down := self._brake.explain_stop(elapsed_s, self._counters.requests, self._counters.failed):
                self._counters.failure = down
                return
            if throttling := explain_throttling(self._counters.error_types):
                self.stop(throttling)
            elif len(self._runner.clients.missing):
                self.stop("lost the connection to a worker")
            elif elapsed_s > deadline_s:
                self.stop("the workers did not finish in time")
            elif not draining and time.monotonic() - printed_s >= 1:
                printed_s = time.monotonic()
                draining = round(elapsed_s) > round(load_s)
                if draining:
                    sys.stderr.write(f"waiting up to {self._plan.last_visits_s:.0f} s for the last visits\n")
                else:
                    self._print_progress(elapsed_s, load_s)
                    if hopeless := self._explain_hopeless(elapsed_s, load_s):
                        self._counters.failure = hopeless
                        return

    def _explain_hopeless(self, elapsed_s: float, load_s: float) -> str:
        """Which kind of request can no longer meet `Plan.stop_p95_ms`; empty if all can."""
        if (limit_ms := self._plan.stop_p95_ms) is None:
            return ""
        for name, latencies in self._counters.latencies.items():
            percentile = compute_hopeless_percentile(latencies.get_total_count(), elapsed_s, load_s)
            if percentile and latencies.get_value_at_percentile(percentile) > 1000 * limit_ms:
                p95_ms = latencies.get_value_at_percentile(95) / 1000
                return f"{name}: p95 is {p95_ms:.0f} ms after {elapsed_s:.0f} s, limit {limit_ms:g} ms"
        return ""

    def _print_progress(self, elapsed_s: float, load_s: float) -> None:
        overall = self._counters.overall
        count = overall.get_total_count()
        p95_ms = overall.get_value_at_percentile(95) / 1000 if count else 0
        figures = f"{count} requests   p95 {p95_ms:.0f} ms   {self._counters.failed} failed"
        sys.stderr.write(f"{elapsed_s:5.0f} of {load_s:.0f} s   {figures}\n")


def raise_file_limit(needed: int) -> str:
    """Raise the soft limit of open files to `needed`; returns what to do if the hard limit is lower, else ""."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard != resource.RLIM_INFINITY and hard < needed:
        return (
            f"this run may need {needed} open files, but the limit is {hard}; raise `ulimit -Hn`, or use more workers"
        )
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, needed), hard))
    return ""


def main() -> int:
    """Run one process of the generator."""
    part, host, port, *coordinator_arguments = sys.argv[1:]
    secret = sys.stdin.readline().strip()
    if part == "worker":
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the coordinator handles Ctrl-C and ends the workers
        watch_stdin(lambda: os._exit(FAILED))  # no process is left to report to
        return work(host, int(port), secret)
    os.nice(COORDINATOR_NICENESS)
    header = RecordHeader.model_validate_json(sys.stdin.readline())
    plan = Plan.model_validate_json(sys.stdin.readline())
    folder, ready_timeout_s = coordinator_arguments
    coordinator = Coordinator(plan, header, Path(folder) / FILE, host, int(port), float(ready_timeout_s), secret)
    for number in (signal.SIGINT, signal.SIGTERM):
        gevent.signal_handler(number, coordinator.stop, INTERRUPTED)
    watch_stdin(lambda: coordinator.stop("the process that started the run has exited"))
    return coordinator.run()


if __name__ == "__main__":
    sys.exit(main())
