"""A build applies other settings to a running site, and the features test the result."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import requests

from clients.wordpress import summarize_page
from common.poll import DeadlineExceeded, poll
from environments.model import Environment
from health.page_cache import connect_to_wordpress
from provisioning.session import Session
from tests.support.live_lab import ROOT, build, build_target, write_variant

pytestmark = [pytest.mark.lab, pytest.mark.edits]
VISIT_TIMEOUT_S = 20
RELOAD_TIMEOUT_S = 3  # a broken connection is not an outage if reloading the page succeeds within this time


@dataclass
class Visits:
    """Results of visits: the number that failed, and the errors of those for which reloading failed, too."""

    total: int = 0
    failed: int = 0
    errors: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.total} visits, {self.failed} failed, {len(self.errors)} of these also after a reload"


def keep_visiting(environment: Environment, is_running: Callable[[], bool]) -> Visits:
    """Request the front page until `is_running` returns false; after an error, reload it as visitors do."""
    visits = Visits()
    while is_running():
        visits.total += 1
        if error := find_visit_error(environment):
            visits.failed += 1
            try:
                poll("the page", lambda: not find_visit_error(environment), timeout_s=RELOAD_TIMEOUT_S, interval_s=0.5)
            except DeadlineExceeded:
                visits.errors.append(error)
    return visits


def find_visit_error(environment: Environment) -> str:
    """Return why the front page did not load; empty if it did."""
    try:
        reply = connect_to_wordpress(environment).request("GET", "/", timeout_s=VISIT_TIMEOUT_S)
    except requests.RequestException as error:
        return f"{type(error).__name__}: {error}"
    return "" if reply.status_code == requests.codes.ok else f"{reply.status_code}: {summarize_page(reply.text)}"


@pytest.fixture
def target(lab_target: Session) -> Iterator[Session]:
    """The lab's target; afterwards a build restores its settings."""
    yield lab_target
    build_target(lab_target)


def test_changed_settings_are_applied_while_site_is_in_use(target: Session, tmp_path: Path) -> None:
    """Visitors may have to reload a page that used the restarting data node.

    The new settings open the virtual address to cloudflared and to this runner only, which is the visitor.
    """
    clients = 'vip_clients = ["172.31.0.250/32", "172.31.0.1/32"]'
    file = write_variant(
        tmp_path,
        {
            "heartbeat_interval_ms = 1500": "heartbeat_interval_ms = 1600",
            'vip = "172.31.0.100"': f'vip = "172.31.0.100"\n{clients}',
        },
    )
    with ThreadPoolExecutor(1) as pool:
        rollout = pool.submit(build, file, "--yes")
        visits = keep_visiting(target.environment, lambda: not rollout.done())
    assert rollout.result().returncode == 0, rollout.result().stderr
    assert "NDB cluster started: 3 changes" in rollout.result().stderr
    assert "site declared: 1 change" in rollout.result().stderr
    assert visits.total
    assert not visits.errors, f"{visits}: {visits.errors[0]}"
    tests = subprocess.run(
        [sys.executable, "-m", "pytest", "features", f"--env={file}", "--no-build", "-q", "-k", "virtual_address_it"],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert "1 passed" in tests.stdout, tests.stdout


def test_address_of_database_changes_while_site_is_in_use(target: Session, tmp_path: Path) -> None:
    """The database gets a virtual address, then another one, and then none. No build asks for consent."""

    def change_address() -> list[subprocess.CompletedProcess[str]]:
        results = []
        for address in ("172.31.0.118", "172.31.0.119"):
            results.append(build(write_variant(tmp_path, {"[ndb]\n": f'[ndb]\nsql_address = "{address}"\n'})))
        return [*results, build()]

    with ThreadPoolExecutor(1) as pool:
        changes = pool.submit(change_address)
        visits = keep_visiting(target.environment, lambda: not changes.done())
    assert [result.returncode for result in changes.result()] == [0, 0, 0], changes.result()
    assert not visits.errors, f"{visits}: {visits.errors[0]}"
