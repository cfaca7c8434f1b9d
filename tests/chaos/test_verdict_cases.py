"""Records that are easy to misjudge, with their verdicts. Plans, limits and the judge are the real ones."""

from dataclasses import replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from math import inf
from pathlib import Path

import pytest

from chaos.evaluation.recovery import list_unrecovered
from chaos.existing.drills import create_machine_drills, fit_own_drill
from chaos.existing.runner import plan_site_probes
from chaos.own.drills import load_own_drills
from chaos.record.history import ProbeResult
from chaos.record.probe import run_probe
from chaos.record.services import create_reader_probe, create_visitor_probes, learn_content
from environments.roles import Role
from existing.cluster.session import open_site
from tests.support import existing_site
from tests.support.drill_records import (
    API,
    DATA,
    EDITORS,
    FILES,
    PAGES,
    READERS,
    SITE,
    WITH_CACHE_S,
    Loss,
    certify,
    read_target,
)
from tests.support.planned_records import (
    EXISTING,
    built,
    certify_site,
    existing,
    judge,
    maintenance,
    owners,
    site_plan,
    write_feature,
)
from tests.support.served import run_server

PUBLIC = ("public", "page/public")
FILES_AWAY = (Loss((*FILES, *SITE, "origin"), 0.2, 47), Loss(EDITORS, 0.2, 47, how="wait"))
NODE_AWAY = Loss(("origin",), 0.2, 9, (1, 3))
HOSTS_AWAY = (
    Loss((*FILES, *SITE, "origin"), 0.2, 210, number=2),
    Loss(EDITORS, 0.2, 210, how="wait", number=2),
    Loss((*DATA, *API), 0.2, 6, how="wait"),
)
DRAIN, REBOOT = ("drain", 10, 0.1), ("planned restart", 3, 60)


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def only(plan, *services):
    return replace(plan, intervals_s={service: plan.intervals_s[service] for service in services})


def test_control_cache():
    """The file server is off for 30 s, and WordPress is back after 47 s."""
    judged = judge(built("cached", "file-server-power"), *FILES_AWAY)
    assert judged.word == "passed", judged.text


def test_control_hosts():
    """Each host is lost; Proxmox HA has restarted the file server after 210 s."""
    judged = judge(built("cluster", "hypervisor-lost"), *HOSTS_AWAY)
    assert judged.word == "passed", judged.text


def test_control_update():
    """A worker is drained and restarted, and nothing fails."""
    judged = judge(maintenance("supported", "update", Role.WORKER, DRAIN, REBOOT))
    assert judged.word == "passed", judged.text


def test_control_upgrade():
    """A node is upgraded, and nothing fails."""
    judged = judge(maintenance("supported", "upgrade", Role.WORKER, ("kubelet upgrade", 30, 20)))
    assert judged.word == "passed", judged.text


def test_control_own():
    """The owner allows 10 s without pages, and they fail for 5 s."""
    steps = (
        'When the power of "srvdbm01" is cut for 30 seconds',
        "Then visitors are without pages for at most 10 seconds",
    )
    judged = judge(owners("lab", *steps), Loss((*PAGES, *DATA), 0.2, 5))
    assert judged.word == "passed", judged.text


def test_control_site():
    """A third of the requests fail for 45 s."""
    judged = certify_site(Loss((*PUBLIC, *EDITORS), 0.2, 45, (1, 3)))
    assert judged.word == "certified with limits", judged.text
    assert "34 % of requests" in judged.text


# Page caches


def test_cache_hides_wordpress():
    """Without a worker, readers are served, and WordPress is down for 50 s."""
    judged = judge(built("cached", "worker-power"), Loss(SITE, 0.2, 50), NODE_AWAY)
    assert judged.word == "failed", judged.text
    assert "back after 50.2 s" in judged.text


def test_cache_fails_readers():
    """Without the file server, readers of cached pages get errors for 3 s."""
    judged = judge(built("cached", "file-server-power"), *FILES_AWAY, Loss(READERS, 12, 3))
    assert judged.word == "failed", judged.text
    assert "cached pages, public: back after" in judged.text


def test_cache_takes_over_late():
    """The second cache serves readers inside only after 8 s."""
    judged = judge(built("cached", "connector-power"), Loss(("reader/vip",), 0.2, 8, how="wait"))
    assert judged.word == "failed", judged.text
    assert "5.0 s allowed" in judged.text


def test_cache_errors_never_end():
    """After the file server is back, a third of all requests fail, until the record ends."""
    lasting = Loss((*SITE, "origin", *EDITORS), 47.2, inf, (1, 3))
    judged = judge(built("cached", "file-server-power").changed(recovery_s=35), *FILES_AWAY, lasting)
    assert judged.word == "failed", judged.text
    assert "failures did not end" in judged.text


def test_cache_stale_for_ever():
    """After the recovery, readers still get a page that is five hours old. The reader's probe is the real one."""

    class Cache(BaseHTTPRequestHandler):
        def do_GET(self):
            label = f"X-Cache: {self.server.label}\r\nX-Cache-Name: cache\r\nAge: {self.server.age_s}"
            status = "200 OK" if self.path == "/" else "404 Not Found"
            self.wfile.write(f"HTTP/1.0 {status}\r\n{label}\r\n\r\n".encode() + existing_site.PAGE)

    probes = create_visitor_probes(read_target("cached")[0].model_copy(update={"edge": None}))
    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Cache)) as server:
        (pages,) = (one for one in probes if one.service == "page/vip")
        server.label, server.age_s = "bypass", 0
        pages = learn_content(pages.model_copy(update={"host": "127.0.0.1", "port": server.server_port}))
        server.label = "hit"
        reader = create_reader_probe(pages)
        server.label, server.age_s = "stale", 5 * 3600
        stale = Loss(READERS, 47.2, inf, how="like", like=run_probe(reader, 0.0))
    judged = judge(built("cached", "file-server-power").changed(recovery_s=60), *FILES_AWAY, stale)
    assert judged.word == "failed", judged.text
    assert "up to 18000 s from cache" in judged.text


def test_cache_half_wait_unreported():
    """Without a worker, every second page of WordPress takes 9 s, for a minute. The result must mention it."""
    judged = judge(built("cached", "worker-power"), Loss(PAGES, 0.2, 60, (1, 2), "slow", delay_s=9), NODE_AWAY)
    assert judged.word == "passed", judged.text
    assert "waited up to 9.0 s" in judged.text


def test_cache_readers_wait():
    """Without the file server, each cached page takes 9 s for 47 s, where readers are allowed no outage."""
    judged = judge(built("cached", "file-server-power"), *FILES_AWAY, Loss(READERS, 0.2, 47, how="slow", delay_s=9))
    assert judged.word == "failed", judged.text
    assert "9.0 s, 4 s allowed" in judged.text


def test_cache_certified_with_one_file_server():
    """One machine takes WordPress down until it is repaired, here for 105 s."""
    losses = [replace(loss, length_s=105) for loss in FILES_AWAY]
    judged = judge(built("cached", "file-server-power").changed(recovery_s=80), *losses)
    assert certify("cached", {"file-server-power": judged.result}).outcome == "certified with limits"


# Faults, guards and probes


def test_fault_without_effect():
    """The hypervisor accepts the power cut, and the drill's own monitor sees every machine running throughout."""
    judged = judge(built("cached", "worker-power").changed(down_s=0))
    assert judged.word == "inconclusive", judged.text
    assert "was not seen to go down" in judged.text


def test_guard_stops_drill():
    """A guard stops a drill in which nothing has failed."""
    judged = judge(built("cached", "worker-power"), stop=(20, "more machines are down than allowed"))
    assert judged.word == "inconclusive", judged.text


def test_guard_stops_bad_drill():
    """A guard stops a drill when the site has been down for a minute."""
    judged = judge(built("cached", "worker-power"), Loss(SITE, 0.2, inf), stop=(59, "visitors had been without"))
    assert judged.word == "failed", judged.text


def test_probes_of_readers_missing():
    """Readers are not probed while the file server is off."""
    judged = judge(built("cached", "file-server-power"), *FILES_AWAY, Loss(READERS, 1, 20, how="not sent"))
    assert judged.word == "inconclusive", judged.text
    assert "not probed for 20.2 s" in judged.text


def test_probes_starved():
    """The tester stalls for the first 8 s of the fault; then it sends all probes that were due, and they succeed."""
    judged = judge(built("cached", "worker-power"), Loss(tuple(WITH_CACHE_S), 0.05, 8, how="late"))
    assert judged.word == "inconclusive", judged.text
    assert "sent late, from 10.2 to 18.1 s" in judged.text


def test_probes_late_once_excuse_all():
    """The site is down for 50 s, with probes on time. Twenty seconds later, this computer stalls for 11 s."""
    plan = built("cached", "worker-power").changed(recovery_s=40)
    judged = judge(plan, Loss(SITE, 0.2, 50), Loss(tuple(WITH_CACHE_S), 70, 11, how="late"))
    assert judged.word == "failed", judged.text
    assert "back after 50.2 s" in judged.text


# Several hosts


def test_hosts_file_server_not_restarted():
    """The file server is back only with its host."""
    plan = built("cluster", "hypervisor-lost")
    length_s = plan.rounds[2].hold_s + 5
    judged = judge(plan, *(replace(one, length_s=length_s) for one in HOSTS_AWAY[:2]), HOSTS_AWAY[2])
    assert judged.word == "failed", judged.text


def test_hosts_lost_upload():
    """The last upload before the file server's host is lost does not exist afterwards."""
    lost = Loss(("write/upload",), -2, 2, how="lost", number=2)
    judged = judge(built("cluster", "hypervisor-lost"), lost, *HOSTS_AWAY)
    assert judged.word == "failed", judged.text
    assert "acknowledged and lost" in judged.text


@pytest.mark.slow
def test_hosts_down_despite_peers():
    """Every machine of the lost host has a peer. No public page for 45 s, and again for 50 s after the repair."""
    plan = built("cluster", "hypervisor-lost").changed(recovery_s=80)
    again_s = plan.rounds[0].hold_s + 10
    twice = (Loss(("page/public",), 0.2, 45, number=0), Loss(("page/public",), again_s, 50, number=0))
    judged = judge(plan, *twice, *HOSTS_AWAY)
    assert judged.word == "failed", judged.text
    assert "pages, public: after the repair, unavailable for 50.0 s" in judged.text


def test_hosts_round_missing():
    """The record has limits for three hosts, and faults for two."""
    plan = built("cluster", "hypervisor-lost")
    judged = judge(replace(plan, rounds=plan.rounds[:2]), HOSTS_AWAY[2])
    assert judged.word == "inconclusive", judged.text
    assert "no fault hit" in judged.text


# Update and upgrade


def test_update_outage_before_first_step():
    """The site is down for 50 s while apt installs packages on the first worker, before its drain."""
    plan = maintenance("supported", "update", Role.WORKER, DRAIN, REBOOT, lead_s=60)
    judged = judge(plan, Loss((*SITE, *EDITORS), -55, 50, number=0))
    assert judged.word == "failed", judged.text
    assert "no outage is allowed (preparation of" in judged.text


def test_upgrade_short_outage():
    """The site is down for 3 s while a kubelet is upgraded."""
    judged = judge(maintenance("supported", "upgrade", Role.WORKER, ("kubelet upgrade", 30, 20)), Loss(SITE, 9, 3))
    assert judged.word == "failed", judged.text


def test_update_costs_two_power_cuts():
    """A third of the requests fail for 44 s in a worker's drain, and for 44 s in its restart; a power cut gets 47 s."""
    plan = maintenance("supported", "update", Role.WORKER, ("drain", 46, 0.1), REBOOT)
    judged = judge(plan, Loss(SITE, 0.2, 44, (1, 3)))
    assert judged.word == "failed", judged.text
    assert "no outage is allowed (drain of" in judged.text


def test_update_without_takeover():
    """Two SQL nodes, and no page until the restarted one is back after 20 s. The drill sql-power fails for that."""
    judged = judge(maintenance("cached", "update", Role.NDB_SQL, REBOOT), Loss(PAGES, 0.2, 20))
    assert judged.word == "failed", judged.text
    assert "20.0 s of 22.5 s allowed; nothing took over" in judged.text


# Existing sites


def test_site_lost_upload():
    """Two acknowledged uploads do not exist afterwards."""
    judged = certify_site(Loss(("write/upload",), 1, 4, how="lost"))
    assert judged.word == "not certified", judged.text
    assert "acknowledged and lost" in judged.text


def test_site_machine_skipped():
    """One node has no drill."""
    judged = certify_site(skipped="node2")
    assert judged.word == "checked, not certified", judged.text
    assert "5 not tested" in judged.text


def test_site_cdn_with_user():
    """A cache in front answers all visitors, and no draft is saved until the machine is back."""
    judged = certify_site(Loss(EDITORS, 0.2, 490), hold_s=inf)
    assert judged.word == "not certified", judged.text
    assert "posts by editors: back after" in judged.text


def test_site_cdn_no_user():
    """WordPress is down. A CDN answers the real probes and says so in its headers; there is no site.user."""

    class Cdn(existing_site.Handler):
        def do_GET(self):
            stored = {"/": existing_site.PAGE, "/wp-includes/version.php": b""}
            if site.is_up() or self.path not in stored or self.headers["Cookie"]:
                return super().do_GET()
            return self.wfile.write(b"HTTP/1.0 200 OK\r\nCF-Cache-Status: HIT\r\nAge: 900\r\n\r\n" + stored[self.path])

    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Cdn)) as server:
        server.site = site = existing_site.ServedSite(Path.cwd(), server.server_port)
        session = open_site(site.write_file("[chaos]\nallowed = true\nprobes_per_second = 5"))
        probes = plan_site_probes(session).probes
        site.is_up = lambda: False
        results = [run_probe(one, 0.0) for one in probes if one.service not in API]
    drill = next(drill for machine, drill in create_machine_drills(session.facts).items() if machine.name == "node2")
    plan = site_plan(session, drill, "node2", hold_s=90 if all(one.ok for one in results) else inf)
    plan = replace(plan, intervals_s={one.service: one.interval_s for one in probes})
    down_s = plan.rounds[0].hold_s + 10
    judged = judge(plan, *(Loss((one.service,), 0.2, down_s, how="like", like=one) for one in results))
    assert judged.word == "failed", judged.text
    assert "site, public: back after" in judged.text


def test_site_unknown_database():
    """The database's address is in a Secret, and its machine is never down. `other_machines` has only the NAS."""
    objects = {"database": "$(FROM_A_SECRET)", "volume": {"nfs": {"server": "127.0.0.2", "path": "/srv"}}}
    judged = certify_site(more='other_machines = { nas = "127.0.0.2" }', objects=objects)
    assert judged.word == "checked, not certified", judged.text
    assert "not tested: P5" in judged.text


def test_site_slow_plug_excuses_all():
    """A person pulls the plug. The site is down throughout, and the machine answers 75 s after the request."""
    judged = certify_site(Loss((*PUBLIC, *EDITORS), 0.2, 550), hold_s=inf, fault="plug pulled", heal_s=75)
    assert judged.word == "not certified", judged.text


def test_site_nine_of_ten_fail():
    """Nine of ten requests fail for seven minutes. Even the default chaos.stop_after_s does not stop that."""
    judged = certify_site(Loss((*PUBLIC, *EDITORS), 0.2, 420, (9, 10)), hold_s=451)
    assert judged.word == "not certified", judged.text
    assert "50 % of the replicas were lost" in judged.text


def test_site_may_wait_for_its_only_replica_to_move():
    judged = certify_site(Loss((*PUBLIC, *EDITORS), 0.2, 420), hold_s=451, objects={"replicas": ("node3",)})
    assert judged.word == "certified with limits", judged.text


@pytest.mark.parametrize(("share", "word"), [((1, 94), "inconclusive"), ((2, 94), "not certified")])
def test_site_with_failures_that_may_be_the_networks(share, word):
    """They go on with or without the machine. So the fault never ends early, and one fails near its end."""
    judged = certify_site(Loss(("public",), 0.2, inf, share), hold_s=inf)
    assert judged.word == word, judged.text


def test_site_down_after_repair():
    """The site does without the machine, and is down for four minutes when it returns. No guard is active then."""
    judged = certify_site(Loss((*PUBLIC, *EDITORS), 110, 240), recovery_s=265)
    assert judged.word == "not certified", judged.text
    assert "after the repair, unavailable for 240.0 s" in judged.text


# Drills of owners


def test_own_limit_broken():
    """The owner allows 10 s without pages; they fail for 7 s, and for 7 s after the repair."""
    steps = (
        'When the power of "srvdbm01" is cut for 30 seconds',
        "Then visitors are without pages for at most 10 seconds",
    )
    judged = judge(owners("lab", *steps), Loss(PAGES, 0.2, 7), Loss(PAGES, 33, 7))
    assert judged.word == "failed", judged.text


def test_own_lenient_limit():
    """The owner allows ten minutes; without a data node, pages fail for 40 s."""
    steps = (
        'When the power of "srvdbm01" is cut for 30 seconds',
        "Then visitors are without pages for at most 10 minutes",
    )
    judged = judge(owners("lab", *steps), Loss(PAGES, 0.2, 40))
    assert judged.word == "failed", judged.text


def test_own_no_then():
    """A scenario without Then. One of two data nodes has no network for 30 s, and the site is down for 200 s."""
    plan = owners("cached", 'When the network of "srvdbm01" is down for 30 seconds')
    judged = judge(plan.changed(recovery_s=180), Loss((*PAGES, *DATA, *EDITORS), 0.2, 200))
    assert judged.word == "failed", judged.text
    assert "25.0 s allowed" in judged.text


def test_own_on_site_demands_less():
    """On an existing site, a node is off for ten minutes, and so is the site. The built-in drill fails for that."""
    write_feature('When the power of "node3" is cut for 10 minutes', "Then no acknowledged write is lost")
    with existing() as session:
        (own,) = load_own_drills(str(Path.cwd() / "home.toml"))
        plan = site_plan(session, fit_own_drill(own.drill, session.facts, EXISTING), "node3", recovery_s=40)
    judged = judge(plan, Loss((*PUBLIC, *EDITORS), 0.2, 630))
    assert judged.word == "failed", judged.text


# Good targets


def test_good_but_this_computer_offline():
    """The tester has no network for 3 s: every probe fails at once, with an error of its own kernel."""
    offline = Loss(tuple(WITH_CACHE_S), 10, 3, error="OSError: [Errno 101] Network is unreachable")
    judged = judge(built("cached", "other-master-power"), offline)
    assert judged.word == "inconclusive", judged.text
    assert "Network is unreachable" in judged.text


@pytest.mark.parametrize(("length_s", "word"), [(1, "passed"), (7, "failed")])
def test_outages_after_the_repair_add_up(length_s, word):
    """While a host's machines boot, the Kubernetes API fails twice, 25 s apart. 12 s are allowed."""
    plan = only(built("cluster", "hypervisor-lost").changed(recovery_s=60), *API)
    blips = (Loss(API, plan.rounds[0].hold_s + after_s, length_s, number=0) for after_s in (10, 35))
    judged = judge(plan, *blips, *HOSTS_AWAY)
    assert judged.word == word, judged.text
    assert ("for 14.0 s" in judged.text) == (word == "failed")


def test_good_one_stray_request():
    """The site is well 37 s after a worker's loss. One more request fails 18 s later."""
    judged = judge(built("lab", "worker-power"), Loss(("public",), 54.95, 0.1), Loss(SITE, 0.2, 37, (1, 3)))
    assert judged.word == "passed", judged.text
    assert "failed for 37.0 s" in judged.text
    assert [one.forgiven.failed for one in judged.result.services if one.forgiven] == [1]


@pytest.mark.parametrize(
    ("outage_s", "strays"),
    [
        pytest.param(37, [(54.95, 0.3)], id="several requests"),
        pytest.param(37, [(49.95, 0.1), (54.95, 0.1)], id="twice"),
        pytest.param(46, [(49.95, 0.1)], id="too few were served before"),
        pytest.param(37, [(54.95, 0.1), (69.95, 0.1)], id="another one is forgiven"),
    ],
)
def test_more_than_one_stray_request_prolongs_the_outage(outage_s, strays):
    losses = (Loss(("public",), after_s, length_s) for after_s, length_s in strays)
    judged = judge(built("lab", "worker-power"), *losses, Loss(SITE, 0.2, outage_s, (1, 3)))
    assert judged.word == "failed", judged.text
    assert "back after 5" in judged.text


def test_good_cache_takes_over():
    """Everybody waits 2.6 s while the address moves to the second cache."""
    judged = judge(built("cached", "connector-power"), Loss((*SITE, *READERS, *EDITORS), 0.2, 2.6, how="wait"))
    assert judged.word == "passed", judged.text


def test_good_site_with_noise():
    """Over the internet, one request in 200 fails at any time after the fault."""
    judged = certify_site(Loss(("public",), 0.2, inf, (1, 200)))
    assert judged.word == "certified with limits", judged.text


@pytest.mark.parametrize(
    ("after_s", "error", "word"),
    [
        (6, "the volume is not mounted here", "passed"),
        (6, "Stale file handle", "failed"),
        (-30, "the volume is not mounted here", "failed"),
    ],
)
def test_drain_may_take_the_volume_in_which_files_are_probed(after_s, error, word):
    plan = maintenance("supported", "update", Role.WORKER, DRAIN, REBOOT, lead_s=60)
    lost = Loss(("nfs/read", "nfs/write"), after_s, 3, error=f"OSError: {error}", number=0)
    judged = judge(plan, lost)
    assert judged.word == word, judged.text


@pytest.mark.parametrize(
    "errors", [("the volume is not mounted here", "I/O error"), ("I/O error", "the volume is not mounted here")]
)
def test_missing_mount_hides_no_other_error_of_a_drain(errors):
    plan = maintenance("supported", "update", Role.WORKER, DRAIN, REBOOT, lead_s=60)
    lost = [
        Loss(("nfs/read",), after_s, 2, error=f"OSError: {error}", number=0)
        for after_s, error in zip((4, 6), errors, strict=True)
    ]
    judged = judge(plan, *lost)
    assert judged.word == "failed", judged.text


# Old pages, and recoveries that only seem whole


def create_old_page(age_s):
    return ProbeResult(service="", intended_s=0, started_s=0, ended_s=0, status=200, cache="cache-1", age_s=age_s)


@pytest.mark.parametrize(
    ("age_s", "trouble", "word"),
    [
        (5 * 3600, (), "failed"),
        (30, (), "failed"),
        (20, (), "passed"),
        (600, (Loss(PAGES, 0, 12, how="slow", delay_s=1.6),), "passed"),
        (600, (Loss(PAGES, 0, 2, how="slow", delay_s=1.6),), "failed"),
        (7 * 3600, (Loss(PAGES, 0, 30, how="slow", delay_s=1.6),), "failed"),
    ],
)
def test_pages_may_be_old_only_while_wordpress_is_in_trouble(age_s, trouble, word):
    """A control-plane node is off, and readers get old pages for 30 s."""
    plan = only(built("cached", "other-master-power"), *PAGES, *READERS)
    judged = judge(plan, Loss(READERS, 0.2, 30, how="like", like=create_old_page(age_s)), *trouble)
    assert judged.word == word, judged.text
    assert (f"up to {age_s} s from cache-1" in judged.text) == (word == "failed")


@pytest.mark.parametrize("service", ["vip", "page/public", "write/post"])
def test_cache_errors_when_the_worker_returns(service):
    """With a page cache, only requests in flight may fail. When the worker returns, half fail for 12 s."""
    plan = only(built("cached", "worker-power").changed(recovery_s=30), service)
    judged = judge(plan, Loss((service,), 62, 12, (1, 2) if service != "vip" else (1, 3)))
    assert judged.word == "failed", judged.text
    assert "only those in flight may" in judged.text


@pytest.mark.parametrize(
    ("slow", "word"),
    [
        (Loss(PAGES, 62, inf, how="slow", delay_s=9), "failed"),
        (Loss(PAGES, 62, inf, (2, 3), how="slow", delay_s=3), "failed"),
        (Loss(("write/post",), 62, inf, how="slow", delay_s=9), "failed"),
        (Loss(PAGES, 62, 40, how="slow", delay_s=9), "passed"),
        (Loss(PAGES, 62, inf, how="slow", delay_s=1.5), "passed"),
        (Loss(PAGES, -10, inf, how="slow", delay_s=2.5), "passed"),
    ],
    ids=["pages", "most pages", "posts", "for a while", "a little", "as before the fault"],
)
def test_recovery_includes_response_times(slow, word):
    judged = judge(only(built("lab", "worker-power").changed(recovery_s=60), *PAGES, "write/post"), slow)
    assert judged.word == word, judged.text
    assert ("it stayed slow" in judged.text) == (word == "failed")


def test_drill_waits_for_a_service_that_is_still_slow():
    def list_waited_for(*took_s):
        results = [ProbeResult(service="vip", intended_s=0, started_s=0, ended_s=one_s) for one_s in took_s]
        return list_unrecovered(results, ["vip"], 0, {"vip": 2})

    assert (list_waited_for(1, 1, 3), list_waited_for(1, 1, 1, 3), list_waited_for()) == (["vip"], [], ["vip"])


@pytest.mark.parametrize("drill", ["worker-power", "sql-power", "file-server-power"])
@pytest.mark.parametrize(
    ("loss", "word"),
    [(Loss(API, 0.2, 60), "failed"), (Loss(API, 0.2, 20, (9, 10)), "failed"), (Loss(API, 5, 3), "passed")],
)
def test_api_needs_only_control_plane_nodes(drill, loss, word):
    judged = judge(only(built("ha", drill).changed(recovery_s=60), *API, "vip"), loss)
    assert judged.word == word, judged.text
    assert ("Kubernetes API" in judged.text) == (word == "failed")


@pytest.mark.parametrize(("share", "word"), [((1, 1), "failed"), ((1, 3), "passed")])
def test_loss_of_one_replica_excuses_only_its_share_of_writes(share, word):
    judged = judge(only(built("lab", "worker-power"), "vip", *EDITORS), Loss(EDITORS, 0.2, 45, share))
    assert judged.word == word, judged.text
    assert ("33 % of the replicas were lost" in judged.text) == (word == "failed")


@pytest.mark.parametrize(
    ("crashes_s", "recovery_s", "word"),
    [
        pytest.param(range(66, 130, 12), 122, "inconclusive", id="the record ends in a pause"),
        pytest.param(range(66, 130, 12), 150, "passed", id="the crashes have ended"),
        pytest.param([90, 125], 122, "passed", id="two are no pattern"),
        pytest.param(range(75, 130, 25), 150, "inconclusive", id="longer pauses need a longer wait"),
    ],
)
def test_site_that_keeps_crashing_has_not_recovered(crashes_s, recovery_s, word):
    plan = only(built("lab", "everything-off").changed(recovery_s=recovery_s), *SITE)
    judged = judge(plan, Loss(SITE, 0.2, 55), *(Loss(SITE, after_s, 3) for after_s in crashes_s))
    assert judged.word == word, judged.text
    assert ("failed anew" in judged.text) == (word != "passed")


def test_crash_of_a_healthy_target_fails_the_drill():
    def become_healthy_early(events):
        return [one | {"at_s": one["at_s"] - 40} if one.get("name") == "afterwards" else one for one in events]

    plan = replace(only(built("lab", "everything-off").changed(recovery_s=124), *SITE), edit=become_healthy_early)
    judged = judge(plan, Loss(SITE, 0.2, 55), *(Loss(SITE, after_s, 3) for after_s in range(66, 130, 12)))
    assert judged.word == "failed", judged.text
    assert "failed anew 6 times after the repair, also when the target was healthy again" in judged.text


def test_drill_waits_for_twice_the_pause_between_relapses():
    def create_result(at_s):
        error = "refused" if at_s < 40 and at_s % 12 < 3 else ""
        return ProbeResult(service="vip", intended_s=at_s, started_s=at_s, ended_s=at_s, error=error)

    def is_waited_for(now_s):
        return bool(list_unrecovered(map(create_result, range(now_s)), ["vip"], now_s - 6, repaired_s=5))

    assert [is_waited_for(now_s) for now_s in (47, 63, 65)] == [True, True, False]
