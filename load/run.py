"""One load test: checks that the site responds, then runs Locust's processes."""

import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import urljoin

import requests

from clients.wordpress import is_confidential
from common.exits import note_start
from common.interrupts import raising_discarded_interrupts
from common.page import explain_incomplete_page
from common.page_cache import BYPASS_HEADERS
from common.redaction.urls import list_url_secrets
from common.site_pages import find_site_pages
from environments.model import Visit
from load.brake import CHALLENGE_HEADER, explain_throttling, name_refusal
from load.plan import Editor, LoadNotStarted, Plan
from load.results import record
from load.results.record import FILE, NOT_SAVED, STARTED, RecordError, RecordHeader
from load.subject import LoadTarget, Subject, create_subject
from provisioning.actions.site import create_private_route
from provisioning.any_session import AnySession
from provisioning.session import Session
from results.redaction import Redactor

CHECK_TIMEOUT_S = 10
END_TIMEOUT_S = 30  # for a process of the generator to exit
SECRET_MIN = 32
NO_TEXTS = ("kind", "environment", "latencies", "sha256")  # fields of a record that the filter for secrets leaves
FEWER_ASSETS = "visitors loaded only {} assets of a page: all of them need a lower --rate, or --chaos NAME"
PAGES_MAX = 20  # each is opened once before the run


class LoadIncomplete(Exception):
    """The run stopped early; its record has the results so far, marked incomplete."""


def resolve_target(session: AnySession, where: str) -> LoadTarget:
    """The place that `--to` names: `vip`, `public` or a URL; raises LoadNotStarted."""
    if target := create_subject(session).locate(where):
        return target
    if not where.startswith(("http://", "https://")):
        raise LoadNotStarted(f"--to: expected vip, public, or a URL with http:// or https://, got “{where}”")
    return LoadTarget(where)


def create_editor(session: Session, target: LoadTarget) -> Editor:
    """The editor's account, with the headers for Cloudflare Access or the route to the replicas."""
    site = session.environment.wordpress
    route = None if is_confidential(target.url) else create_private_route(session.shell)
    return Editor(user=site.admin_user, password=site.admin_password.reveal(), headers=target.headers, route=route)


def _open_browser(subject: Subject, plan: Plan) -> requests.Session:
    # Only the environment's public host has `resolve` or `ca`.
    browser = subject.open_public_browser() if plan.resolve or plan.ca else requests.Session()
    browser.trust_env = False
    browser.proxies = {}  # visitors use no proxy either
    browser.headers["User-Agent"] = plan.user_agent
    if plan.has_cache:  # a stored page does not show that WordPress responds
        browser.headers.update(BYPASS_HEADERS)
    return browser


@raising_discarded_interrupts()
def list_pages(subject: Subject, plan: Plan) -> tuple[str, ...]:
    """Paths of the site's pages, for `Plan.pages`; sends no request if no visit needs them."""
    if not any(plan.weights.get(visit) for visit in (Visit.READ, Visit.COMMENT)):
        return ()
    with _open_browser(subject, plan) as browser:

        def fetch(path: str) -> tuple[int, bytes]:
            path = path if path.startswith(plan.folder) else plan.folder + path[1:]
            reply = browser.get(urljoin(str(plan.url), path), timeout=CHECK_TIMEOUT_S, allow_redirects=False)
            if not reply.ok:
                _stop_if_throttled(reply, f"HTTP {reply.status_code}")
            return reply.status_code, reply.content

        return tuple(path for path in find_site_pages(fetch, PAGES_MAX) if path.startswith(plan.folder))


def _stop_if_throttled(reply: requests.Response, problem: str) -> None:
    """`problem` is what is wrong with the response."""
    refusal = name_refusal(problem, reply.content, has_challenge_header=CHALLENGE_HEADER in reply.headers)
    if throttling := explain_throttling([refusal]):
        raise LoadNotStarted(f"no load was sent: {throttling}")


@raising_discarded_interrupts()
def check_site(subject: Subject, plan: Plan) -> bytes:
    """Check that the first page is served without a redirect, and return it if it is HTML; raises LoadNotStarted."""
    url, browser = str(plan.url), _open_browser(subject, plan)
    try:
        reply = browser.get(url, timeout=CHECK_TIMEOUT_S, allow_redirects=False)
    except requests.RequestException as error:
        raise LoadNotStarted(
            f"{url} does not respond ({type(error).__name__}); no load was sent. Is the site up?"
        ) from error
    status = f"{url} returns {reply.status_code}"
    if reply.is_redirect:
        to = urljoin(url, reply.headers["location"])
        raise LoadNotStarted(
            f"{status} and redirects to {to}, but visitors follow no redirects; use that URL as --to, or fix the site"
        )
    is_html = reply.headers.get("Content-Type", "").lower().startswith("text/html")
    if reply.status_code == requests.codes.ok and not (is_html and plan.checks_pages):
        return b""
    if not (problem := explain_incomplete_page(reply.status_code, reply.content)):
        return reply.content
    _stop_if_throttled(reply, problem)
    what = f"{status} with {problem}" if reply.status_code == requests.codes.ok else f"{status} instead of 200"
    raise LoadNotStarted(f"{what} before any load is sent; fix the site first")


def find_free_port() -> int:
    """A free port of the loopback."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def read_secret() -> str:
    """Read the secret of a run with remote workers from the first line of standard input. Raises LoadNotStarted."""
    secret = "" if sys.stdin.isatty() else sys.stdin.readline().strip()
    if len(secret) < SECRET_MIN:
        raise LoadNotStarted(
            f"expected the run's secret on standard input, at least {SECRET_MIN} characters; give `load run` and each "
            "`load work` the same one (docs/load.md, “Several machines”)"
        )
    return secret


@dataclass(frozen=True)
class CoordinatorAddress:
    """The address of the coordinator (port 0: any free one), and how many remote workers it waits for."""

    bind: str = "127.0.0.1"
    port: int = 0
    remote_workers: int = 0
    ready_timeout_s: float = 60
    secret: str = field(default="", repr=False)


def run(
    plan: Plan,
    header: RecordHeader,
    folder: Path,
    say: Callable[[str], None],
    listen_at: CoordinatorAddress = CoordinatorAddress(),
    on_start: Callable[[], object] = lambda: None,
) -> None:
    """Run the load test, and leave its record in `folder`.

    Raises LoadIncomplete, OSError, RecordError if load has left no record, and LoadNotStarted if nothing was sent.

    `on_start` is called at second 0. After Ctrl-C, the results so far are saved and marked incomplete.
    """
    folder.mkdir(parents=True, exist_ok=False, mode=0o700)
    port = listen_at.port or find_free_port()
    secret = listen_at.secret or secrets.token_hex(SECRET_MIN)
    with ExitStack() as stack:
        arguments = ["coordinator", listen_at.bind, str(port), str(folder), str(listen_at.ready_timeout_s)]
        lines = (secret, header.model_dump_json(), plan.model_dump_json())
        coordinator = stack.enter_context(start_generator(arguments, *lines, read_stderr=True))
        assert coordinator.stderr is not None
        worker_host = "127.0.0.1" if listen_at.bind in ("0.0.0.0", "127.0.0.1") else listen_at.bind
        for _ in range(plan.workers - listen_at.remote_workers):
            stack.enter_context(start_generator(["worker", worker_host, str(port)], secret))
        last_line, unsaved, has_started = "", "", False
        try:
            for line in coordinator.stderr:
                last_line = line.rstrip("\n")
                if last_line == STARTED:
                    has_started = True
                    note_start()
                    on_start()
                elif last_line.startswith(NOT_SAVED):
                    unsaved = last_line
                else:
                    say(last_line)
        except KeyboardInterrupt:
            coordinator.send_signal(signal.SIGINT)
        code = coordinator.wait(END_TIMEOUT_S)
    if not (folder / FILE).exists():
        folder.rmdir()
        if has_started:
            raise RecordError(unsaved or f"{NOT_SAVED}: the generator exited with code {code}")
        raise LoadNotStarted(f"nothing was sent: {last_line or f'the generator exited with code {code}'}")
    if code:
        ends = [line for line in record.read(folder) if isinstance(line, record.End)]
        raise LoadIncomplete(ends[-1].incomplete if ends else f"the generator exited with code {code}")


@contextmanager
def start_generator(arguments: list[str], *lines: str, read_stderr: bool = False) -> Iterator["subprocess.Popen[str]"]:
    """A process of `load.workers.generator` that reads `lines` from its standard input.

    It stops at the end of the block, or when this process dies.
    """
    process = subprocess.Popen(
        [sys.executable, "-m", "load.workers.generator", *arguments],
        stdin=subprocess.PIPE,
        stderr=subprocess.PIPE if read_stderr else subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        text=True,
        start_new_session=True,
    )
    assert process.stdin is not None
    try:
        process.stdin.writelines(f"{line}\n" for line in lines)
        process.stdin.flush()
        yield process
    finally:
        with suppress(subprocess.TimeoutExpired):
            process.terminate()
            process.wait(END_TIMEOUT_S)
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        with suppress(BrokenPipeError):
            process.stdin.close()


def create_redactor(session: AnySession, plan: Plan) -> Redactor:
    """The filter for a run's results: with the environment's secrets, and those that the run sends."""
    return Redactor.of(session.environment, *list_url_secrets(str(plan.url)), *plan.headers.values())


def create_header(session: AnySession, plan: Plan, command: str, access_log: str = "") -> RecordHeader:
    """The first line of the record."""
    objective = session.environment.load.objective
    header = RecordHeader(
        environment=session.environment.name,
        url=str(plan.url),
        command=command,
        began=datetime.now(UTC),
        segments=tuple((part.duration_s, part.first_rate, part.last_rate) for part in plan.segments),
        workers=plan.workers,
        weights={str(visit): weight for visit, weight in plan.weights.items()},
        objective=objective.model_dump() if objective else {},
        locustfile=plan.locustfile,
        access_log=access_log,
        notes=() if plan.assets_max is None else (FEWER_ASSETS.format(plan.assets_max),),
    )
    return create_redactor(session, plan).data(header, keep=NO_TEXTS)


def insert_lines(
    folder: Path, lines: Sequence[record.AnyLine], incomplete: str = "", redactor: Redactor | None = None
) -> None:
    """Insert marks and samples into a finished record, before its last line.

    `incomplete` is what else went wrong; it makes the run invalid.
    """
    old = record.read(folder)
    others = [line for line in old if not isinstance(line, record.End)]
    ends = [line for line in old if isinstance(line, record.End)]
    ends = [end.model_copy(update={"incomplete": end.incomplete or incomplete}) for end in ends]
    record.write(folder / FILE, (redactor or Redactor()).data([*others, *lines, *ends], keep=NO_TEXTS))
