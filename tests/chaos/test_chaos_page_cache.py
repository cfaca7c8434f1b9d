"""A page cache cannot fool probes, limits, `status` or the certificate."""

import re
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from certificate.limits import describe_page_cache
from certificate.output.page import render_certificate
from certificate.verdict import Outcome
from chaos.budgets import BudgetContext
from chaos.drills import DRILLS, FaultStep
from chaos.evaluation.report import build_verdict, format_result, write_report
from chaos.faults.selection import select_machines
from chaos.record import services
from chaos.record.history import CLOUDFLARE, EMULATED, FILE, History, StateChange
from chaos.record.probe import PageProbe, run_probe
from chaos.schedule import create_drill
from clients.local_state import State
from clients.public import PublicHost, PublicResponse
from clients.wordpress import WordPressClient
from common.poll import DeadlineExceeded
from common.verdict import Verdict
from diagnosis import checks as status
from diagnosis.answer import conclude
from diagnosis.cause import Checks, Findings, MachineReport, SiteState
from diagnosis.output import parts
from environments.placement import place_machines
from environments.roles import Role
from health import page_cache
from health.built import CACHES, METALLB
from health.part_state import HEALTHY_STATE, PartState
from health.roles import RoleSnapshot
from provisioning.session import Session
from results.drill_verdict import DrillVerdict
from results.services import ORIGIN, READERS
from results.timers import NO_OUTAGE, Timers
from tests.chaos.test_chaos_fault import create_target
from tests.diagnosis.test_status import PARTS
from tests.support import certified
from tests.support.drill_records import HEALTHY, SITE, Loss, certify, create_record, evaluate, load
from tests.support.live_cache import IGNORE_COOKIES, run_cache, run_pages

CACHED = load("cached")
FIRST, SECOND = CACHED.cache_machines
ROLES = RoleSnapshot(
    CACHED.machines,
    CACHED.first_control_plane.name,
    holders={Role.TUNNEL: SECOND.name},
    replicas={machine.name: 1 for machine in CACHED.with_role(Role.WORKER)},
    caches=CACHED.cache_machines,
)


# Probes and checks, through Varnish


@pytest.fixture(scope="module")
def servers():
    with (
        run_pages() as pages,
        run_cache(pages.server_port) as right,
        run_cache(pages.server_port, IGNORE_COOKIES) as wrong,
    ):
        yield SimpleNamespace(pages=pages, right=right, wrong=wrong)


@pytest.fixture
def site(servers):
    servers.pages.status = 200
    return servers


def create_page_probe(port):
    (probe,) = (
        one for one in services.create_visitor_probes(CACHED.model_copy(update={"edge": None})) if one.whole_page
    )
    return PageProbe.model_validate({**probe.model_dump(), "host": "127.0.0.1", "port": port})


@pytest.mark.slow
def test_dead_wordpress_fails_its_probe_and_not_that_of_readers(site, monkeypatch):
    monkeypatch.setattr(services, "STORED_WITHIN_S", 1)
    pages = create_page_probe(site.right).model_copy(update={"other_pages": {"/private": (), "/post": ()}})
    reader = services.create_reader_probe(pages)
    assert (reader.service, [*reader.other_pages]) == ("reader/vip", ["/post"])
    assert run_probe(pages, 0).ok
    site.pages.status = 500
    assert [run_probe(reader, 0).error for _ in range(2)] == ["", ""]
    assert run_probe(pages, 0).error.startswith("OSError: HTTP 500")


def test_stored_page_fails_a_probe_of_wordpress(site):
    probe = create_page_probe(site.wrong)
    assert [run_probe(probe, 0).error for _ in range(2)][-1] == "OSError: a page from the cache on cache01"


def test_readers_are_not_probed_where_nothing_is_stored(site, monkeypatch):
    monkeypatch.setattr(services, "PAGE_TIMEOUT_S", 0.1)
    with pytest.raises(DeadlineExceeded, match=r"the page / in the page cache .* no cache has stored"):
        services.create_reader_probe(create_page_probe(site.pages.server_port))


def look_through(port, monkeypatch):
    """The target whose addresses all lead to this port."""
    monkeypatch.setattr(page_cache, "WordPressClient", lambda *_: WordPressClient(f"http://127.0.0.1:{port}"))
    return create_target(environment=CACHED.model_copy(update={"edge": None}))


def test_site_is_not_healthy_while_only_stored_pages_are_served(site, monkeypatch):
    target = look_through(site.right, monkeypatch)
    assert (target.readers(), target.front_page(), target._caches()) == (
        {"inside": HEALTHY_STATE},
        HEALTHY_STATE,
        HEALTHY_STATE,
    )
    site.pages.status = 500
    assert (target.readers(), target.front_page()) == ({"inside": HEALTHY_STATE}, PartState("HTTP 500"))
    assert str(target._caches()) == f"{FIRST.name} (HTTP 500); {SECOND.name} (HTTP 500)"


def test_cache_that_answers_for_wordpress_is_named(site, monkeypatch):
    target = look_through(site.wrong, monkeypatch)
    assert target.readers() == {"inside": HEALTHY_STATE}
    assert str(target.front_page()) == "a page from the cache on cache01 instead of WordPress's response"


def test_stored_page_does_not_make_the_public_host_healthy(monkeypatch):
    label = {"x-cache": ("stale",), "x-cache-name": ("cache01",)}
    get = Mock(return_value=PublicResponse(200, label, b"<html><body><p>Hello</p></body></html>"))
    monkeypatch.setattr(PublicHost, "get", get)
    assert str(create_target(environment=CACHED).public_host()).startswith("a page from the cache on cache01")
    assert "Cookie" in get.call_args.args[1]


def test_each_way_has_its_address():
    origin, vip = str(CACHED.page_cache.origin), str(CACHED.wordpress.vip)
    clients = (page_cache.connect_to_service(CACHED), page_cache.connect_reader(CACHED, SECOND))
    assert [(one.url, one.host) for one in clients] == [(f"http://{origin}", vip), ("http://172.31.0.251", vip)]
    (probe,) = services.create_cache_probes(CACHED, ())
    assert (probe.service, probe.host, probe.authority) == (ORIGIN, origin, vip)
    assert not page_cache.connect_to_wordpress(load("lab")).session.cookies


# Limits


def compute_budgets(drill, *targets, roles=ROLES):
    return drill.compute_budgets(BudgetContext(Timers(), roles, targets, 60))


@pytest.mark.parametrize("machine", CACHED.machines, ids=lambda machine: machine.name)
def test_readers_may_notice_only_the_loss_of_a_cache(machine):
    budgets = compute_budgets(DRILLS["each-machine"], machine)
    assert [(budgets[name].full_outage or budgets[name]).total_s for name in READERS] == (
        [3, 14] if machine.role is Role.TUNNEL else [0, 0]
    )
    without_cache = compute_budgets(DRILLS["each-machine"], machine, roles=replace(ROLES, caches=()))
    assert budgets.get(ORIGIN) == without_cache.get("vip")
    assert not {*READERS, ORIGIN} & {*without_cache}


def test_killed_connector_costs_the_inside_nothing():
    budgets = compute_budgets(DRILLS["connector-killed"], FIRST)
    assert (budgets["vip"], budgets["reader/vip"], budgets["reader/public"].total_s) == (NO_OUTAGE, NO_OUTAGE, 14)


def test_readers_wait_for_wordpress_if_no_other_cache_takes_over():
    single = replace(ROLES, machines=tuple(m for m in CACHED.machines if m != SECOND), caches=(FIRST,))
    for budgets in (
        compute_budgets(DRILLS["connector-power"], FIRST, roles=single),
        compute_budgets(DRILLS["everything-off"], *CACHED.machines),
        compute_budgets(create_drill([FaultStep("packet loss", FIRST.name)], 1), FIRST),
    ):
        assert budgets["reader/vip"] == budgets["page/vip"]
        assert budgets["page/vip"].during_fault_s == 60


def test_readers_do_not_wait_for_a_file_server_that_is_lost_with_its_host():
    cluster = load("cluster")
    roles = replace(ROLES, machines=cluster.machines, caches=cluster.cache_machines).placed(
        cluster, place_machines(cluster)
    )
    for machines in roles.hosts.values():
        has_cache = any(machine.role is Role.TUNNEL for machine in machines)
        reader = compute_budgets(DRILLS["hypervisor-lost"], *machines, roles=roles)["reader/vip"]
        assert reader.total_s - reader.pending_s == 5 * has_cache


def test_drills_of_the_connector_hit_the_cache_with_the_address():
    assert {select_machines("connector", ROLES, seed) for seed in range(20)} == {(SECOND,)}
    assert len({select_machines("connector", replace(ROLES, holders={}), seed) for seed in range(20)}) == 2


# Records


def test_healthy_target_with_a_cache_is_certified():
    assert certify("cached", {}).outcome is Outcome.LIMITED


@pytest.mark.parametrize(
    ("drill", "loss", "reason"),
    [
        ("sql-power", Loss(("reader/public",), 5, 0.2), "cached pages, public: back after"),
        ("connector-power", Loss(("reader/vip",), 0.2, 3.6, how="wait"), "cached pages, LAN: unavailable for 3.6"),
        ("connector-power", Loss(("origin",), 0.2, 4), "site, MetalLB's address: back after"),
        ("announcer-power", Loss(("origin",), 0.2, 30), "site, MetalLB's address: back after"),
        ("worker-power", Loss(("vip",), 1, 5, (1, 4)), "only those in flight may"),
        ("worker-power", Loss(("write/post",), 2, 5), "only those in flight may"),
        ("sql-power", Loss(SITE, 0.2, 100), "pages, public: back after"),
    ],
)
def test_loss_beyond_a_limit_of_a_cache_refuses_the_certificate(drill, loss, reason):
    result = evaluate(create_record(drill, (loss, *HEALTHY["cached"][drill]), "cached"))
    assert (result.finding.verdict, reason in result.finding.reason) == (Verdict.REFUTED, True), result.finding
    assert certify("cached", {drill: result}).outcome is Outcome.NOT_CERTIFIED


def record_healthy(drill):
    events = create_record(drill, HEALTHY["cached"][drill], "cached").events
    return History([*events, StateChange(subject=CLOUDFLARE, state=EMULATED, at_s=0)])


def test_result_tells_readers_from_people_who_need_wordpress():
    history = record_healthy("file-server-power")
    verdict = build_verdict(history, evaluate(history)).model_dump()
    sentence = "Readers of cached pages noticed nothing. Visitors who need WordPress were without the site for 36"
    assert verdict["visitors"]["sentence"].startswith(sentence)
    assert DrillVerdict(**verdict).visitors.sentence == verdict["visitors"]["sentence"]
    text = format_result(history, evaluate(history))
    assert "cached pages, LAN" in text
    assert "…" not in text


def test_readers_who_wait_while_others_are_served_are_reported():
    history = create_record("connector-power", [Loss(("reader/public",), 0.2, 8, (1, 2), how="wait")], "cached")
    sentence = build_verdict(history, evaluate(history)).visitors.sentence.replace("\N{NO-BREAK SPACE}", " ")
    assert re.match(r"Readers of cached pages: at the public host, slow pages, (7\.[89]|8\.0) s\.", sentence)


def test_certificate_names_the_way_of_visitors_and_the_emulated_figure(tmp_path):
    record = certified.write_run(tmp_path)
    assert "cache" not in render_certificate(record, tmp_path).partition("<h2")[0]
    folder = tmp_path / "drills" / "connector-power"
    (folder / FILE).write_text(
        "".join(f"{one.model_dump_json()}\n" for one in record_healthy("connector-power").events)
    )
    write_report(folder)
    page = render_certificate(record.model_copy(update={"page_cache": describe_page_cache(CACHED)}), tmp_path)
    more = page.partition('<h2 id="more">')[2].partition("<h2")[0]
    assert "not through MetalLB. P4 is tested at MetalLB&#39;s own address, 172.31.0.110." in more
    assert "At worst site down 2.6\N{NO-BREAK SPACE}s through the emulated Cloudflare, without" in more


# Status

WELL = Checks(
    states=dict.fromkeys((*PARTS, CACHES, METALLB), HEALTHY_STATE),
    power={machine.name: "running" for machine in CACHED.machines},
    inside={machine.name: MachineReport() for machine in CACHED.machines},
    public=HEALTHY_STATE,
    access=HEALTHY_STATE,
    account=HEALTHY_STATE,
    readers=dict.fromkeys(("inside", "public"), HEALTHY_STATE),
)
DEAD = {
    "replicas": PartState("0 of 3 are Ready"),
    "site": PartState("HTTP 503"),
    CACHES: PartState("a (HTTP 503)"),
    METALLB: PartState.unread("Timeout"),
}


@pytest.mark.parametrize(
    ("states", "public", "site", "words"),
    [
        ({}, HEALTHY_STATE, SiteState.HEALTHY, "every part is healthy"),
        (
            DEAD,
            PartState("HTTP 503"),
            SiteState.DOWN,
            "down, apart from cached pages: Kubernetes reports of its replicas: 0 of 3",
        ),
        (
            {CACHES: PartState("a (HTTP 503)")},
            HEALTHY_STATE,
            SiteState.REDUCED,
            "not through the page cache on a (HTTP 503)",
        ),
        ({METALLB: PartState("HTTP 503")}, HEALTHY_STATE, SiteState.REDUCED, "MetalLB's address 172.31.0.110 fails"),
        (
            {"site": PartState.unread("Timeout")},
            HEALTHY_STATE,
            SiteState.REDUCED,
            "the virtual address 172.31.0.100 fails",
        ),
    ],
)
def test_status_names_the_part_that_fails(states, public, site, words):
    checks = replace(WELL, states={**WELL.states, **states}, public=public)
    answer = conclude(Findings(CACHED, "cached", checks))
    assert (answer.site, words in answer.sentence) == (site, True), answer.sentence
    assert parts(CACHED, checks)["readers, public"] == HEALTHY_STATE


def test_status_asks_for_the_units_of_the_cache():
    assert "set -- all cloudflared varnish keepalived\n" in status.build_report_script(CACHED, FIRST)
    assert "set -- all cloudflared\n" in status.build_report_script(load("ha"), FIRST)


def test_status_lists_the_vms_of_a_cluster_once(tmp_path, monkeypatch):
    hypervisor = Mock(**{"vms.return_value": {}})
    monkeypatch.setattr(Session, "hypervisor", hypervisor)
    for name in ("cluster", "shell"):
        monkeypatch.setattr(Session, name, property(Mock(side_effect=OSError)))
    monkeypatch.setattr(status.TargetState, "_site", lambda _: HEALTHY_STATE)
    monkeypatch.setattr(status.Tracer, "trace", lambda _: status.Trace())
    for name in ("_read_machine_report", "read_holder"):
        monkeypatch.setattr(status, name, Mock(return_value=None))
    environment = load("cluster").model_copy(update={"edge": None, "page_cache": None})
    checks = status.run_checks(Session(environment, State(tmp_path)), 30)
    assert {*checks.power.values()} == {"missing"}
    assert str(checks.states["machines"]).startswith("down: ")
    assert hypervisor.vms.call_count == 1
