"""The visits of an owner's locustfile. Each is a new user who runs `on_start`, one task and `on_stop`.

Locust would let a user run tasks for ever, and so send less to a slow site. Here the plan decides when users arrive.
"""

import itertools
import random
import re
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from typing import Any, NoReturn, Protocol
from urllib.parse import SplitResult, urlsplit

import gevent
import locust
from gevent import GreenletExit
from locust.argument_parser import get_parser
from locust.env import Environment
from locust.exception import (
    CatchResponseError,
    InterruptTaskSet,
    RescheduleTask,
    RescheduleTaskImmediately,
    ResponseError,
    StopUser,
)
from locust.user.task import LOCUST_STATE_RUNNING, DefaultTaskSet, TaskSet

from load.brake import BOT_CHECK, CHALLENGE_HEADER
from load.plan import REQUEST_RATE_MAX, Plan
from load.results.names import ERRORS_MAX, NAMES_MAX, OTHER_ERRORS, OTHER_REQUESTS, LimitedNames, clean_text
from load.results.record import CUT_OFF, VISIT, LoadCounters, name_local_error
from load.workers.client import Client
from load.workers.locustfile_import import LocustfileError, OwnersCode
from load.workers.locustfile_requests import Gate, find_arrival_s
from load.workers.responses import WholeResponse
from load.workers.visit import path_of

READING = ("GET", "HEAD", "OPTIONS")
ERROR_STATUS = 400
ABSOLUTE = re.compile(r"https?://", re.IGNORECASE)
QUERY_VALUE = re.compile(r"=[^&]*")


class RunningWorker(Protocol):
    """What visits need of the worker that runs them."""

    plan: Plan
    url: SplitResult
    counters: LoadCounters
    waiting_for_site: int

    def elapsed_s(self, at_s: float | None = None) -> float:
        """Seconds since second 0, now or at a time of `time.monotonic()`."""


class VisitEnded(GreenletExit):  # type: ignore[misc]
    """Ends a visit whose result is known; a file's `except Exception` does not catch it."""


@dataclass
class VisitState:
    """A visit in progress. `delay_s` is how late it began, until its first request is counted.

    `failed` has the start and end of its last request that the site failed.
    """

    intended_s: float
    delay_s: float = 0.0
    failed: tuple[float, float] | None = None
    idle: list[Client] = field(default_factory=list)


def count_tasks(tasks: Any) -> int:
    """How many tasks a visit runs of a user class or a task set."""
    owner = tasks.user if isinstance(tasks, DefaultTaskSet) else tasks
    if isinstance(owner, locust.SequentialTaskSet):
        usual = len(owner.tasks)
    else:  # one, unless they are the states of a MarkovTaskSet
        usual = len({member for member in vars(type(owner)).values() if hasattr(member, "transitions")})
    return int(getattr(owner, "tasks_per_visit", usual or 1))


def run_tasks(tasks: Any) -> None:
    """In place of `TaskSet.run`: the same steps, but with an end, and errors are passed on."""
    try:
        tasks.on_start()
    except InterruptTaskSet:
        return
    with suppress(InterruptTaskSet), _stopping(tasks):
        remaining = count_tasks(tasks)
        while remaining > 0 or tasks._task_queue:
            if not tasks._task_queue:
                tasks.schedule_task(tasks.get_next_task())
                remaining -= 1
            with suppress(RescheduleTaskImmediately):
                with suppress(RescheduleTask):
                    tasks.execute_next_task()
                if remaining > 0 or tasks._task_queue:
                    tasks.wait()


@contextmanager
def _stopping(owner: Any) -> Iterator[None]:
    """Call `on_stop` after the block, unless that ends with an error."""
    try:
        yield
    except (StopUser, InterruptTaskSet):
        owner.on_stop()
        raise
    owner.on_stop()


def find_origin(url: str) -> tuple[str, str, int]:
    """Scheme, host and port of a URL."""
    parts = urlsplit(url)
    return parts.scheme, parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)


def name_request(method: object, name: str, url: str) -> str:
    """The name in the report. That of a request without `name=` has no values of the query, which may be secret."""
    if url and url.endswith(name):
        name = QUERY_VALUE.sub("=…", path_of(urlsplit(url)))
    return clean_text(f"{method} {name}")


def name_error(error: object, response: Any) -> str:
    """The type under which a failure is counted: the file's own words, the status, or the type of the error."""
    status = getattr(response, "status_code", 0) or 0
    if status and CHALLENGE_HEADER in (getattr(response, "headers", None) or ()):
        return BOT_CHECK
    if isinstance(error, CatchResponseError | ResponseError | str) and status != HTTPStatus.TOO_MANY_REQUESTS:
        return clean_text(str(error)) or "failed"
    if status >= ERROR_STATUS:
        return f"HTTP {status}"
    return type(getattr(error, "original", None) or error).__name__


class LocustfileVisits:
    """Runs the visits of the plan's locustfile in one worker. Raises LocustfileError if the file cannot be used.

    `stop_run` gets the first error of the file, or what a guard refused. No request is sent after that.
    """

    def __init__(
        self, worker: RunningWorker, index: int, create_client: Callable[[], Client], stop_run: Callable[[str], object]
    ) -> None:
        self._worker, self._plan, self._create_client, self._stop_run = worker, worker.plan, create_client, stop_run
        assert self._plan.locustfile is not None
        self._code = OwnersCode(self._plan.locustfile.name)
        self._problem = ""
        self._site = f"{worker.url.scheme}://{worker.url.netloc}"
        self._origin = find_origin(self._site)
        self._names = LimitedNames(NAMES_MAX, OTHER_REQUESTS, VISIT)
        self._errors = LimitedNames(ERRORS_MAX, OTHER_ERRORS)
        self._outside = VisitState(0.0)  # for the requests of event listeners
        self._budget, self._budget_at_s = REQUEST_RATE_MAX / self._plan.workers, time.monotonic()
        self._gate = Gate(self._refuse)
        self._gate.install()
        TaskSet.run = run_tasks
        description, users = self._code.load()
        if description != self._plan.locustfile:
            raise LocustfileError(
                f"{self._code.name} or a module of it has changed since the command started, or differs on a worker"
            )
        self._gate.send = self._send
        self._users = self._choose_users(users, index)
        self._environment = Environment(user_classes=users, events=locust.events, host=self._site)
        with self._reporting_errors(self._outside):
            self._start_test(users)
        if self._problem:
            raise LocustfileError(self._problem)

    def _choose_users(self, users: list[Any], index: int) -> Iterator[Any]:
        """The class of each visit: as in Locust, those with a `fixed_count` come first."""
        fixed = [user for user in users for _ in range(user.fixed_count)]
        yield from fixed[index :: self._plan.workers]
        others = [user for user in users if not user.fixed_count] or users
        weights = list(itertools.accumulate(user.fixed_count or user.weight for user in others))
        rng = random.Random(f"{self._plan.poisson_seed} {index}")
        while True:
            yield rng.choices(others, cum_weights=weights)[0]

    def _start_test(self, users: list[Any]) -> None:
        hosts = {user: user.host or "" for user in users}
        self._replaced_origins = {find_origin(host) for host in hosts.values() if host}
        for user, host in hosts.items():
            user.host = self._site + (self._worker.url.path.rstrip("/") or urlsplit(host).path.rstrip("/"))
            user.max_retries = 0
        environment = self._environment
        environment.parsed_options = get_parser([]).parse_args(["--headless", "--host", self._site])
        runner = environment.create_local_runner()
        runner.quit = runner.stop = lambda: self._refuse("the file has stopped the run")
        self._fire(locust.events.init, runner=runner, web_ui=None)
        self._fire(locust.events.test_start)
        locust.events.spawning_complete.fire(user_count=0)  # users may wait for it
        locust.events.request._handlers.insert(0, self._count_request)  # a listener of the file may end the task

    def _fire(self, event: Any, **arguments: Any) -> None:
        for listener in tuple(event._handlers):  # `fire` would only log their errors
            listener(environment=self._environment, **arguments)

    def finish(self) -> None:
        """Tell the file that the last visit has ended. By its exit code, it can fail the run."""
        with self._reporting_errors(VisitState(0.0)):
            self._fire(locust.events.test_stop)
            self._fire(locust.events.quitting)
        if code := self._environment.process_exit_code:
            self._worker.counters.failure = clean_text(f"the locustfile has set the exit code {code}")

    def visit(self, intended_s: float) -> None:
        """Run one visit, which was scheduled for that second of the run."""
        state = VisitState(intended_s)
        gevent.getcurrent().spawn_tree_locals = {VISIT: state}  # greenlets that the file starts inherit it
        with self._reporting_errors(state):
            user = next(self._users)(self._environment)
            if hasattr(getattr(user, "client", None), "_build_url"):
                user.client._build_url = partial(self._build_url, user.client)
            user._state, user._taskset_instance = LOCUST_STATE_RUNNING, DefaultTaskSet(user)
            state.delay_s = self._worker.elapsed_s() - intended_s
            with suppress(StopUser), _stopping(user), suppress(RescheduleTask):
                user.on_start()
                user._taskset_instance.run()

    @contextmanager
    def _reporting_errors(self, state: VisitState) -> Iterator[None]:
        try:
            yield
        except VisitEnded:
            pass
        except GreenletExit:
            self._worker.counters.count_unfinished()
        except BaseException as error:  # noqa: BLE001 - the file may raise anything, also SystemExit
            if state.failed and state is not self._outside:
                # Tasks seldom expect an error page. That must not end a search at the very rate that it looks for.
                place = self._code.locate(traceback.extract_tb(error.__traceback__))
                self._count(VISIT, *state.failed, clean_text(f"{type(error).__name__} in {place}"))
            else:
                self._stop(self._code.explain(error))
        finally:
            while state.idle:
                state.idle.pop().close()

    def _stop(self, problem: str) -> None:
        if not self._problem:
            self._problem = problem
            self._stop_run(problem)

    def _refuse(self, problem: str) -> NoReturn:
        self._stop(f"{self._code.locate()}: {problem}")
        raise VisitEnded

    def _get_state(self) -> VisitState:
        locals_ = getattr(gevent.getcurrent(), "spawn_tree_locals", None) or {}
        state: VisitState = locals_.get(VISIT, self._outside)
        return state

    def _build_url(self, client: Any, url: str) -> str:
        """The URL on the site for a path, or for a URL with the `host` of the file."""
        if not ABSOLUTE.match(url):
            url = f"{client.base_url.rstrip('/')}/{url.lstrip('/')}"
        return self._site + path_of(urlsplit(url)) if find_origin(url) in self._replaced_origins else url

    def _check_request(self, method: str, url: str) -> None:
        if self._problem:
            raise VisitEnded
        if (origin := find_origin(url)) != self._origin:
            other = clean_text("{}://{}:{}".format(*origin))
            self._refuse(f"a request or a redirect leads to {other}, but load goes only to {self._site}")
        if denial := self._plan.why_not_permitted:
            if method.upper() not in READING:
                self._refuse(f"{clean_text(method)} may write on the site, and was not sent: {denial}")
            # What a run has not used stays available, but only for as long as a request may hang.
            rate, now_s = REQUEST_RATE_MAX / self._plan.workers, time.monotonic()
            self._budget = min(self._budget + (now_s - self._budget_at_s) * rate, self._plan.timeout_s * rate) - 1
            self._budget_at_s = now_s
            if self._budget < 0:
                self._refuse(f"more than {REQUEST_RATE_MAX:g} requests per second may overload the site: {denial}")

    def _build_headers(self, headers: Iterable[tuple[str, Any]]) -> dict[str, str]:
        """The file's headers, without a `Host` that could name another site at the same address."""
        built = {
            name.title(): value.decode("latin-1") if isinstance(value, bytes) else value for name, value in headers
        }
        for name in ("Host", "Content-Length", "Transfer-Encoding"):  # the client sets the length
            built.pop(name, None)
        if not (agent := built.pop("User-Agent", "python")).startswith("python"):  # the libraries' own start so
            built["User-Agent"] = f"{agent} {self._plan.user_agent}"
        return {**built, **self._plan.headers}

    def _send(self, method: str, url: str, body: bytes, headers: Iterable[tuple[str, Any]]) -> WholeResponse:
        self._check_request(method, url)
        worker, state, began_s = self._worker, self._get_state(), self._worker.elapsed_s()
        client = state.idle.pop() if state.idle else self._create_client()
        worker.waiting_for_site += 1
        self._gate.senders.add(gevent.getcurrent())
        try:
            response = client.exchange(
                method.upper(), path_of(urlsplit(url)) or "/", body, self._build_headers(headers)
            )
        except GreenletExit:
            self._count(name_request(method, url, url), began_s - state.delay_s, worker.elapsed_s(), CUT_OFF)
            raise
        except Exception as error:
            if local_error := name_local_error(error):
                worker.counters.count_unsent(state.intended_s, local_error)
                raise VisitEnded from error
            if not isinstance(error, ValueError | TypeError):  # those are mistakes of the file
                state.failed = began_s, worker.elapsed_s()
            raise
        finally:
            worker.waiting_for_site -= 1
            self._gate.senders.discard(gevent.getcurrent())
            state.idle.append(client)
        if response.status_code >= ERROR_STATUS:
            state.failed = began_s, worker.elapsed_s(response.arrived_s)
        return response

    def _count_request(
        self, request_type: object, name: object, response_time: float | None, exception: object = None, **more: Any
    ) -> None:
        """Count what Locust reports. With `catch_response`, that is after the file has looked at the response."""
        worker, state, response = self._worker, self._get_state(), more.get("response")
        took_s = (response_time or 0) / 1000
        began_s = worker.elapsed_s() - (time.time() - more["start_time"] if more.get("start_time") else took_s)
        arrived_s = find_arrival_s(response)
        ended_s = began_s + took_s if arrived_s is None else worker.elapsed_s(arrived_s)
        began_s, state.delay_s = began_s - state.delay_s, 0.0
        if exception:
            state.failed = began_s, ended_s
        error = name_error(exception, response) if exception else ""
        self._count(name_request(request_type, str(name), str(more.get("url") or "")), began_s, ended_s, error)

    def _count(self, name: str, began_s: float, ended_s: float, error: str) -> None:
        error = error and self._errors.admit(error)
        self._worker.counters.count_request(self._names.admit(name), max(0.0, began_s), ended_s, error)
