"""Nights with made-up results, and real receivers on loopback."""

import email
import email.policy
import json
import socket
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from aiosmtpd.controller import Controller

from certificate.history.archive import Archive
from certificate.record import Record
from common.verdict import Finding, Verdict
from environments.load import load_environment
from nightly.night import Night
from tests.sabotage.features import CLAIMS, SCENARIOS

SAMPLE = Record.read(Path(__file__).parents[1] / "samples/certificate-2")
FIRST_NIGHT = datetime(2026, 12, 14, 3, tzinfo=UTC)  # a Monday
TOKEN = "t0ken-of-the-receiver"


class MailServer:
    """An SMTP server that keeps its port while it is down."""

    def __init__(self):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port = listener.getsockname()[1]
        self.messages, self._controller = [], None

    async def handle_DATA(self, _server, _session, envelope):
        self.messages.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"

    def start(self):
        self._controller = Controller(self, "127.0.0.1", self.port, server_hostname="localhost", ready_timeout=60)
        self._controller.start()

    def stop(self):
        if self._controller:
            self._controller.stop()
        self._controller = None

    @property
    def titles(self):
        return [message["Subject"] for message in self.messages]


class Webhook(BaseHTTPRequestHandler):
    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status = 400 if self.server.refuses(message["message"]) else self.server.status
        if status == 200:
            self.server.messages.append(message)
        self.send_response(status)
        self.end_headers()

    def do_GET(self):
        self.server.heartbeats += 1
        self.send_response(self.server.status)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.fixture
def mail():
    server = MailServer()
    server.start()
    yield server
    server.stop()


@pytest.fixture
def webhook():
    with ThreadingHTTPServer(("127.0.0.1", 0), Webhook) as server:
        server.status, server.messages, server.heartbeats = 200, [], 0
        server.refuses = lambda _: False
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def site_file(tmp_path, monkeypatch, mail, webhook):
    """An environment file in the current folder, with both receivers."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    monkeypatch.setenv("MAIL_URL", f"mailto://127.0.0.1:{mail.port}?from=haproof@example.org&to=owner@example.org")
    monkeypatch.setenv("HOOK_URL", f"json://127.0.0.1:{webhook.server_port}/{TOKEN}")
    monkeypatch.setenv("HEARTBEAT_URL", f"http://127.0.0.1:{webhook.server_port}/{TOKEN}")
    (tmp_path / "site.toml").write_text(
        'extends = ["lab"]\n[nightly]\nnotify = { mail = "env:MAIL_URL", hook = "env:HOOK_URL" }\n'
        f'heartbeat = "env:HEARTBEAT_URL"\nmetrics_file = "{tmp_path}/haproof.prom"\ndrill_hours = "02:00-05:00"\n'
    )
    return tmp_path / "site.toml"


@dataclass
class Nights:
    """Stands for `nightly.runs.Commands`: each night has the results that the test gives it."""

    environment: object
    now: datetime = FIRST_NIGHT
    env: str = "site.toml"
    folder: Path = Path("out/nights/lab")
    drill_finding: Finding = field(default_factory=lambda: Finding(Verdict.PROVEN))
    slower: str = ""
    drills: list = field(default_factory=list)
    restore_tests: list = field(default_factory=list)

    def run(self, outcome=None, warnings=(), chaos=""):
        """`outcome`: findings by scenario, or the finding of a check that wrote no certificate."""
        self._outcome, self._warnings = outcome or {}, tuple(warnings)
        summary = Night(self.environment, self, chaos, lambda: self.now).run()
        self.now += timedelta(days=1)
        return summary

    def check(self, *, restore_test):
        self.restore_tests.append(restore_test)
        if isinstance(self._outcome, Finding):
            return self._outcome
        findings = {"A scenario": Finding(Verdict.PROVEN)} | self._outcome
        scenarios = tuple(
            SAMPLE.scenarios[0].model_copy(
                update={"name": name, "verdict": one.verdict, "reason": one.reason}
                | ({"promises": tuple(CLAIMS[name]), "tags": tuple(SCENARIOS[name])} if name in SCENARIOS else {})
            )
            for name, one in findings.items()
        )
        record = SAMPLE.model_copy(update={"scenarios": scenarios, "warnings": self._warnings, "began": self.now})
        with Archive.of_user() as archive:
            archive.add(self.folder / f"{self.now:%Y%m%d}", record)
        return record

    def drill(self, name):
        self.drills.append(name)
        return self.drill_finding

    def read_slower(self, name):
        return self.slower

    def status(self):
        return "The site is down: a cause."


@pytest.fixture
def nights(site_file):
    return Nights(load_environment(site_file))
