"""The page cache with its real timers: old copies, a hanging WordPress, and slow visitors."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Event
from unittest.mock import Mock

import pytest

from chaos.record.history import EventWriter
from chaos.record.probe import PageProbe, ProbePlan, run_probes
from chaos.record.tail import Tail
from chaos.traffic import Traffic
from common.page_cache import GRACE_S, LIFETIME_S
from provisioning.page_cache.crawler import OUTSIDE_ADDRESS
from results.tolerances import RESPONSE_MAX_S, STORED_PAGE_MAX_S
from tests.support.cached_site import MIB, Page, run_sites

pytestmark = pytest.mark.waits
CONSENT = {"Cookie": "cookieyes-consent=a"}


@pytest.fixture(scope="module")
def create_site():
    with run_sites() as create:
        yield create


@pytest.fixture
def site(create_site):
    return create_site()


@pytest.fixture
def old_site(site):
    """Its front page is too old for readers while WordPress works."""
    site.get()
    time.sleep(LIFETIME_S + GRACE_S + 1)
    site.requests.clear()
    return site


def test_readers_of_an_old_page_share_one_fetch_and_see_the_change(old_site):
    old_site.slow_down(0.5, "new")
    assert (old_site.crowd(50), len(old_site.requests)) == ({"new"}, 1)


def test_readers_wait_less_for_a_busy_wordpress_than_a_drill_calls_an_outage(old_site):
    old_site.slow_down(RESPONSE_MAX_S - 0.1, "new")
    assert old_site.get().text == "public"


def test_hanging_wordpress_gets_one_fetch_and_then_no_guests(old_site):
    old_site.slow_down(9, "late")
    assert old_site.crowd(50) == {"public"}
    assert (old_site.get("/", CONSENT).text, len(old_site.requests)) == ("public", 1)


def test_guest_does_not_wait_for_a_hanging_wordpress(site):
    site.get()
    site.slow_down(5, "late")
    assert site.get("/", CONSENT).text == "public"


def test_browser_without_a_copy_does_not_wait_for_a_hanging_wordpress(site):
    site.wordpress = lambda _: Page(headers={"Vary": "User-Agent"})
    site.crawl()
    site.slow_down(9, "late")
    began_s = time.monotonic()
    assert (site.crowd(10), time.monotonic() - began_s < 5) == ({"public"}, True)


def test_readers_see_a_change_although_a_slow_firewall_has_blocked_the_neutral_address(old_site):
    def wordpress(request):
        time.sleep(0.7)
        return Page("blocked", 503) if request.headers["X-Forwarded-For"] == OUTSIDE_ADDRESS else Page("new")

    old_site.wordpress = wordpress
    assert (old_site.crowd(20), len(old_site.requests)) == ({"new"}, 21)


def test_wait_at_the_gate_and_wait_for_wordpress_share_one_deadline(old_site):
    def wordpress(request):
        time.sleep(1.3 if request.headers["X-Forwarded-For"] == OUTSIDE_ADDRESS else 9)
        return Page("no database", 503)

    old_site.wordpress, began_s = wordpress, time.monotonic()
    assert old_site.get().text == "public"
    assert time.monotonic() - began_s < STORED_PAGE_MAX_S


def test_reader_of_a_young_page_waits_no_longer_after_an_edit_although_its_fetches_were_slow(site):
    site.slow_down(3.5, "public")
    site.get()
    site.slow_down(9, "late")
    with site.failing_probes("edition"):
        began_s = time.monotonic()
        assert site.get().text == "public"
        assert time.monotonic() - began_s < STORED_PAGE_MAX_S


def test_drill_after_an_overload_measures_the_usual_wait_of_readers(site, tmp_path):
    site.slow_down(3.5, "public")
    assert float(site.get().headers["X-Cache-Extra-Wait"]) > STORED_PAGE_MAX_S
    site.slow_down(0, "public")
    reader = PageProbe(service="vip", host="127.0.0.1", port=site.varnish.tunnel, authority=site.host, timeout_s=8)
    record = Mock(start_phase=lambda *_: time.monotonic())
    with closing(EventWriter.into(file := tmp_path / "probes.jsonl")) as writer, ThreadPoolExecutor(1) as pool:
        pool.submit(run_probes, ProbePlan(probes=(reader,)), writer.record, stop := Event())
        try:
            Traffic([Tail(file)], record, {"vip": reader.interval_s}, time.sleep).await_steady()
            site.slow_down(30, "late")
            time.sleep(LIFETIME_S + GRACE_S + 2)
        finally:
            stop.set()
    results = Tail(file).read()
    assert all(one.ok for one in results)
    assert 1 < max(one.ended_s - one.started_s for one in results) < STORED_PAGE_MAX_S


def test_guest_of_a_slow_site_gets_their_own_page(site):
    site.slow_down(3.5, "EUR")
    site.get()
    site.slow_down(3.5, "USD")
    assert site.get("/", {"Cookie": "currency=USD"}).text == "USD"


def run_at_once(create_site, visit, cases):
    """The result of `visit` for each case, on a site of its own."""
    with ThreadPoolExecutor(len(cases)) as pool:
        return dict(zip(cases, pool.map(visit, [create_site() for _ in cases], cases), strict=True))


def test_reader_of_a_slow_site_sees_a_change_that_its_last_fetch_has_just_missed(create_site):
    def visit(site, delay_s):
        site.slow_down(delay_s, "19 EUR")
        site.get()
        site.slow_down(delay_s, "29 EUR")
        time.sleep(LIFETIME_S + GRACE_S + 0.5 - delay_s)
        return site.get().text

    assert run_at_once(create_site, visit, (2, 6)) == {2: "29 EUR", 6: "29 EUR"}


def test_guest_waits_for_the_usual_time_of_a_page_and_not_the_last():
    def visit(site, delays_s):
        for delay_s in delays_s:
            site.slow_down(delay_s, "public")
            site.get()
            time.sleep(delay_s + 1)
        assert len(site.requests) == len(delays_s)
        site.slow_down(4, "late")
        return site.get("/", CONSENT).text

    expected = {(0, 0, 3): "public", (3, 0): "public", (0, 3, 3): "late", (3, 3, 0): "late"}
    with run_sites(lifetime_s=0.5, grace_s=600) as create:
        assert run_at_once(create, visit, expected) == expected


def test_worker_that_was_slow_gets_neither_of_the_next_two_fetches():
    def visit(site, _):
        def respond(request):
            time.sleep(1.2 * (request.server is site.requests[0].server))
            return Page()

        site.wordpress = respond
        while len(site.requests) < 9:
            site.get()
            time.sleep(1.5)
        return "".join("S" if one.server is site.requests[0].server else "-" for one in site.requests)

    with run_sites(workers=2, lifetime_s=0.1, grace_s=600) as create:
        fetches = run_at_once(create, visit, range(4))
    assert [one for one in fetches.values() if "SS" in one or "S-S" in one] == []


@pytest.mark.parametrize(
    ("delay_s", "visit"), [(12, ("/sitemap.xml",)), (65, ("/wp-admin/", {}, "POST", b"a=1"))], ids=["page", "import"]
)
def test_slow_response_is_made_once(site, delay_s, visit):
    site.slow_down(delay_s, "done")
    assert (site.get(*visit).text, len(site.requests)) == ("done", 1)


def test_upload_survives_a_pause(site):
    def send_slowly():
        yield b"first"
        time.sleep(7)
        yield b"last"

    site.wordpress = lambda request: Page(request.data.decode())
    assert site.get("/wp-admin/", {"Content-Length": "9"}, "POST", send_slowly()).text == "firstlast"


@pytest.mark.parametrize("path", ["/?download_file=7", "/wp-content/uploads/a.pdf", "/wp-admin/backup.php"])
def test_slow_download_does_not_sit_in_memory(site, path):
    if path.endswith(".php") and "transit_buffer" not in site.varnish.run("varnishadm param.show"):
        pytest.skip("Varnish 7.1 keeps such a download in its limited transient storage")
    site.wordpress = lambda _: Page([bytes(MIB)] * 96, headers={"Content-Length": str(96 * MIB)})
    with site.connect() as connection:
        connection.request("GET", path, headers={"Host": site.host, **CONSENT})
        reply = connection.getresponse()
        time.sleep(3)
        assert int(site.varnish.run("varnishstat -1 -f SMA.Transient.g_bytes").split()[1]) < 8 * MIB
        assert len(reply.read()) == 96 * MIB
