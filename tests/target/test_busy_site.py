"""A busy site goes through a plugin's update, and is back when its file server is: `make long SUITE=busy-site`.

HAPROOF_DESIGN selects a design with a file server. HAPROOF_CAPACITY, in visitors per second, saves the measurement.
"""

import json
import os
import socket
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from chaos.drills import DRILLS
from clients.pods import execute
from clients.wordpress import WordPressClient
from common.page_cache import BYPASS_HEADERS
from common.poll import poll
from environments.layout import NAMESPACE
from environments.roles import Role
from load import campaign
from load.brake import FAULT_PATIENCE_S
from load.capacity.result import NO_FAULT
from load.disruptions import MachineOutage, keep_outage
from load.results import record
from load.results.report import DATA
from load.run import create_header
from load.run import run as send_load
from load.subject import create_subject
from load.workers.arrivals import Shape, build_segments
from provisioning.actions.site import site_pods
from provisioning.nas.jobs import AS_SITE_ARGV
from provisioning.session import open_session
from steps.site.wordpress import FILES
from tests.support.lab_plugins import LabSite
from tests.support.live_lab import build_target, wait_until_healthy
from tests.support.versioned_plugin import HEADER, OFFER, create_files, describe_version, pack
from tests.target.test_owner import run

pytestmark = [pytest.mark.lab, pytest.mark.capacity]
DESIGN, VISITS = os.environ.get("HAPROOF_DESIGN", "lab"), "read,search"
NAME = f"trial{os.urandom(4).hex()}"
PLUGIN = f"{NAME}/{NAME}.php"
EMPTY_SCRIPT = "/wp-content/plugins/index.php"  # it costs nothing, and is closed when the site is
BEFORE_S, RETURN_MAX_S, NFS_PORT = 15, 10, 2049
WATCH_S = 0.02  # a small plugin closes the site for less than 0.1 s


@pytest.fixture(scope="module")
def session():
    session = open_session(DESIGN)
    build_target(session)
    wait_until_healthy(session)
    return session


@pytest.fixture(scope="module")
def capacity(session, tmp_path_factory):
    """Visitors per second who get their pages from WordPress."""
    if rate := os.environ.get("HAPROOF_CAPACITY"):
        return float(rate)
    assert not session.environment.page_cache, "set HAPROOF_CAPACITY to the capacity without the cache"
    folder = tmp_path_factory.mktemp("capacity") / "search"
    options = ("--env", DESIGN, "--chaos", session.environment.name, "--visits", VISITS, "--out", str(folder))
    code, output = run(print, "haproof", "load", "capacity", *options, "--duration", "10", "--hold", "60")
    assert code == 0, output
    wait_until_healthy(session)
    return next(
        one["holds"] for one in json.loads((folder / DATA).read_text())["conditions"] if one["condition"] == NO_FAULT
    )


@contextmanager
def under_load(session, rate, duration_s, folder):
    """Starts the block after BEFORE_S of load, and yields a clock with the seconds of the load's record."""
    planner = campaign.Campaign(DESIGN, "vip", session.environment.name, 1, VISITS)
    planner.subject = create_subject(session)
    plan = planner.plan(build_segments(Shape.CONSTANT, rate, duration_s), 1)
    plan = plan.model_copy(update={"stop_after_down_s": FAULT_PATIENCE_S, "bypass_cache": True})
    started = threading.Event()
    with session.locked("a test of the lab"), ThreadPoolExecutor(1) as pool:
        plan = planner._inspect_site(plan)
        header = create_header(session, plan, "make long SUITE=busy-site")
        load = pool.submit(send_load, plan, header, folder, print, on_start=started.set)
        poll("the load", lambda: started.is_set() or (load.done() and load.result()), timeout_s=120, interval_s=0.02)
        started_s = time.monotonic()
        time.sleep(BEFORE_S)
        yield lambda: time.monotonic() - started_s
        load.result()


@contextmanager
def watching(is_up, clock, interval_s=0.1):
    """Yields a list that gets the time of each check that has found something down."""
    times_s, ended = [], threading.Event()

    def watch():
        while not ended.wait(interval_s):
            began_s = clock()
            if not is_up():
                times_s.append(began_s)

    with ThreadPoolExecutor(1) as pool:
        watcher = pool.submit(watch)
        try:
            yield times_s
        finally:
            ended.set()
        watcher.result()


def read_record(folder, kind):
    return [line for line in record.read(folder) if isinstance(line, kind)]


def run_php(session, code):
    """In a replica, as WP-CLI does."""
    start = f"$_SERVER['HTTP_HOST'] = '{session.environment.wordpress.vip}'; require '{FILES}/wp-load.php';"
    start += "foreach (['admin', 'class-wp-upgrader'] as $name) require_once ABSPATH . \"wp-admin/includes/$name.php\";"
    pod = site_pods(session.cluster)[0].metadata.name
    done = execute(session.cluster.core, NAMESPACE, pod, [*AS_SITE_ARGV, "php", "-r", start + code], 120)
    assert done.exit_code == 0, done
    return done.stdout


@pytest.fixture
def _plugin(session, tmp_path):
    """Version 1 is active, and WordPress can install version 2 from a file."""
    site = LabSite(session)
    (tmp_path / NAME).mkdir()
    for path, text in create_files(NAME, 1).items():
        (tmp_path / path).write_text(text)
    (tmp_path / f"{NAME}.zip").write_bytes(pack(create_files(NAME, 2)))
    site.copy(tmp_path, [NAME, f"{NAME}.zip"], "wp-content/plugins")
    archive = f"WP_CONTENT_DIR . '/{NAME}.zip'"
    try:
        activate = f"echo json_encode(activate_plugin('{PLUGIN}'));"
        poll("the plugin", lambda: run_php(session, activate) == "null", timeout_s=90, interval_s=3)
        run_php(session, f"rename(WP_PLUGIN_DIR . '/{NAME}.zip', {archive});")
        yield
    finally:
        run_php(session, f"deactivate_plugins('{PLUGIN}'); delete_plugins(['{PLUGIN}']); @unlink({archive});")


@pytest.mark.usefixtures("_plugin")
def test_only_the_maintenance_page_shows_while_a_plugin_is_updated(session, capacity, tmp_path, say):
    visitor, folder = WordPressClient(LabSite(session).vip_url), tmp_path / "load"
    update = f"(new Plugin_Upgrader(new Automatic_Upgrader_Skin()))->bulk_upgrade(['{PLUGIN}']);"

    def read_versions():
        return {visitor.request("GET", "/", headers=BYPASS_HEADERS).headers.get(HEADER) for _ in range(12)}

    def is_open():
        page = visitor.request("GET", EMPTY_SCRIPT)
        assert page.ok or "scheduled maintenance" in page.text, page.status_code
        return page.ok

    assert read_versions() == {describe_version(1)}
    with under_load(session, capacity / 2, 60, folder) as clock, watching(is_open, clock, WATCH_S) as closed_s:
        began_s = clock()
        run_php(session, OFFER.format(name=NAME) + update)
        ended_s = clock()
        assert read_versions() == {describe_version(2)}
    errors = sum((Counter(totals.errors) for totals in read_record(folder, record.RequestTotals)), Counter())
    assert closed_s, "the site was never closed"
    say(
        f"at {capacity / 2:.1f} visitors per second, the update took {ended_s - began_s:.1f} s, and the maintenance "
        f"page showed for {closed_s[-1] - closed_s[0] + WATCH_S:.2f} s; failed requests: {dict(errors)}"
    )
    assert set(errors) <= {"HTTP 503"}
    failed_s = [second.at_s for second in read_record(folder, record.Second) if second.failed]
    assert [at_s for at_s in failed_s if not began_s - 2 <= at_s <= ended_s + 1] == []


def test_pages_are_served_soon_after_the_file_server_is_back(session, capacity, tmp_path, say):
    environment, folder, duration_s = session.environment, tmp_path / "load", 160
    (step,) = DRILLS["file-server-power"].steps
    address = (str(environment.address(environment.with_role(Role.NFS)[0])), NFS_PORT)

    def is_listening():
        with socket.socket() as probe:
            probe.settimeout(0.4)
            return probe.connect_ex(address) == 0

    assert is_listening()
    with (
        under_load(session, capacity * 4 / 5, duration_s, folder) as clock,
        watching(is_listening, clock) as down_s,
        keep_outage(session, DESIGN, MachineOutage(step.selector, step.hold_s), 1),
    ):
        pass
    back_s, seconds = down_s[-1], read_record(folder, record.Second)
    assert back_s + RETURN_MAX_S + 20 < duration_s, "the load has ended too early to tell"
    # A response counts in the second of its arrival, and a failure in the second in which its request was due.
    served_s = next((second.at_s + 1 for second in seconds if second.at_s >= back_s and second.served), duration_s)
    failed_s = max(second.at_s + 1 for second in seconds if second.failed)
    say(
        f"at {capacity * 4 / 5:.1f} visitors per second, the file server was away for {back_s - down_s[0]:.0f} s; "
        f"after its return, responses came within {served_s - back_s:.0f} s, and no request failed that was sent after "
        f"{failed_s - back_s:.0f} s"
    )
    assert served_s - back_s <= RETURN_MAX_S
    assert failed_s - back_s <= RETURN_MAX_S
