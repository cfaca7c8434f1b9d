"""Visitors like real ones at a real Varnish. No copy grows old here: see test_page_cache_waits.py for that."""

import gzip
import re
import threading
from urllib.parse import urlsplit

import pytest

from provisioning.nodes.texts import render
from provisioning.page_cache.crawler import REASON_HEADER
from tests.support.cached_site import MIB, Page, run_sites
from tests.support.varnish import JOB

OWN_RULES = {
    "ignored_cookies": ("popup.*",),
    "private_cookies": ("members_area",),
    "ignored_query_keys": ("partner",),
    "page_query_keys": ("lang",),
    "private_query_keys": ("utm_voucher",),
    "private_paths": ("/büro/", '/a"b'),
}
CONSENT, LOGIN = {"Cookie": "cookieyes-consent=a"}, {"Cookie": "wordpress_logged_in_a=b"}
PHONE = {"User-Agent": "Mozilla/5.0 (iPhone) Mobile/15E148"}


@pytest.fixture(scope="module")
def create_site():
    job = JOB.model_copy(update=OWN_RULES)
    with run_sites(job=job, lifetime_s=600, patience_s=40, worker_names={"127.0.0.1": "worker01"}) as create:
        yield create


@pytest.fixture
def site(create_site):
    return create_site()


def show_cookie(request):
    return Page(request.headers.get("Cookie", "public"), headers={"Vary": "Cookie"})


# Nothing leaks, and nothing comes back


def test_crawler_does_not_publish_a_page_for_local_addresses(site):
    def wordpress(request):
        if request.path != "/staff/":
            return Page('<a href="/staff/">')
        return Page("salaries") if request.headers["X-Forwarded-For"].startswith("127.") else Page("no", 403)

    site.wordpress = wordpress
    assert "/staff/" not in site.crawl()
    assert site.get("/staff/").status == 403


@pytest.mark.parametrize("member", [LOGIN, {"Cookie": "unknown_login=1"}, {"Authorization": "Basic YTpi"}])
@pytest.mark.parametrize("path", ["/wp-content/uploads/contract.png", "/wp-content/themes/a/members.css"])
def test_protected_file_is_never_stored(site, member, path):
    site.wordpress = lambda request: Page("secret") if set(member) & set(request.headers) else Page("no", 403)
    assert [site.get(path, who).text for who in (member, {}, member)] == ["secret", "no", "secret"]
    site.fail()
    assert {site.get(path, who).text for who in (member, {}, CONSENT)} == {"error"}


@pytest.mark.parametrize(
    "path", ["/b%C3%BCro", "/index.php/b%c3%bcro/a?p=1", "//b%C3%BCro/", "/x/../b%C3%BCro/", "/?utm_voucher=1"]
)
def test_private_paths_and_keys_of_the_owner_are_never_stored(site, path):
    site.get()
    site.get(path)
    site.fail()
    assert site.get(path).status == 500


def test_only_visitors_inside_learn_the_names_of_machines(site):
    for who in ({}, {}, LOGIN):
        inside, public = (site.get("/", who, inside=is_inside).headers for is_inside in (True, False))
        assert (inside["X-Cache-Name"], inside["X-Replica"]) == ("cache01", "worker01")
        assert (public["X-Cache-Name"], public["X-Replica"]) == ("cache-1", None)
        assert "haproof" not in str(public).lower()


def test_visitor_cannot_choose_the_address_of_a_copy(site):
    site.wordpress = lambda request: Page(request.path)
    forged = {
        "X-Haproof-Page": "/",
        "X-Haproof-Host": site.host,
        "X-Haproof-Scheme": "https",
        "X-Haproof-Step": "refresh",
    }
    site.get("/other", forged)
    site.get("/other", {**forged, "Host": "gate.invalid"}, inside=True)
    assert [request.path for request in site.requests] == ["/other"]
    assert site.get().text == "/"


@pytest.mark.parametrize(
    ("url", "headers"),
    [
        ("/?p=5", {"Link": "<https://a.org/?p=5>; rel=shortlink"}),
        ("/?page_id=5", {"X-Haproof-Post": "5"}),
        ("https://a.org/café", {"X-Haproof-Post": "5", "X-Haproof-Permalink": "/caf%c3%a9/"}),
    ],
)
def test_withdrawal_removes_and_counts_all_addresses_and_variants(site, url, headers):
    site.wordpress = lambda _: Page(headers={"X-Haproof-Post": "55"})
    site.get("/other/")
    site.wordpress = lambda _: Page("secret", headers={**headers, "Vary": "User-Agent"})
    visits = [(path, who) for path in ("/caf%C3%A9/", "/caf%c3%a9/2/", "/?p=5") for who in ({}, PHONE)]
    assert {site.get(*visit).text for visit in visits} == {"secret"}
    assert [site.withdraw(url), site.withdraw(url)] == ["9", "0"]  # with those of the neutral browser
    site.fail()
    assert {site.get(*visit).text for visit in visits} == {"error"}
    assert site.get("/other/").text == "public"


@pytest.mark.parametrize(("status", "who"), [(404, {}), (410, {}), (404, CONSENT)])
def test_deleted_post_is_gone_under_all_addresses_once_a_visitor_has_seen_that(site, status, who):
    site.wordpress = lambda _: Page(headers={"X-Haproof-Post": "7", "Vary": "User-Agent"})
    visits = [(path, device) for path in ("/news/", "/news/feed/") for device in ({}, PHONE)]
    assert {site.get(*visit).status for visit in visits} == {200}
    site.wordpress = lambda _: Page("gone", status)
    with site.failing_probes("edition"):
        assert site.get("/news/", who).status == status
    site.fail()
    assert {site.get(*visit).status for visit in visits} == {500}


# Outages


@pytest.mark.parametrize(
    "cookie", ["CookieConsent=a", "pll_language=de", "_ga=1; never_seen=1", "popups=1", "nameless"]
)
@pytest.mark.parametrize("failure", [Page("error", 500), Page(""), Page("cut", headers={"Content-Length": "99"})])
def test_unknown_cookie_gets_its_own_page_and_in_an_outage_the_public_one(site, cookie, failure):
    site.wordpress = show_cookie
    assert [site.get("/", who).text for who in ({"Cookie": cookie}, {}) * 2] == [cookie, "public"] * 2
    site.wordpress = lambda _: failure
    assert site.get("/", {"Cookie": cookie}).text == "public"


@pytest.mark.parametrize(
    "name", ["wordpress_logged_in_a", "wp_woocommerce_session_a", "haproof_bypass", "members_area"]
)
def test_login_and_cart_never_get_a_copy(site, name):
    site.get()
    site.fail()
    assert site.get("/", {"Cookie": f"consent=1; {name}=1"}).status == 500


def test_known_tracking_costs_wordpress_nothing(site):
    for query in ("", "gad_source=1&gclid=a", "srsltid=a", "msclkid=a", "mc_cid=a&mc_eid=b", "_gl=1*a", "partner"):
        assert site.get(f"/?{query}", {"Cookie": "sbjs_first=a%7C; tk_ai=1; popup.a=1"}).text == "public"
    for query in ("v=1", "lang=de") * 2:
        site.get(f"/?{query}")
    assert [request.path for request in site.requests] == ["/", "/?v=1", "/?lang=de"]


def test_unknown_key_gets_the_page_without_it_only_in_an_outage(site):
    site.wordpress = lambda request: Page(request.path)
    paths = ["/", "/?p=1", "/?new_click=a&p=1", "/?unapproved=7&moderation-hash=ab"]
    assert [site.get(path).text for path in paths] == paths
    site.fail()
    reply = site.get("/?new_click=a&p=1")
    assert (reply.text, reply.headers["Cache-Control"]) == ("/?p=1", "no-store")
    assert {site.get(f"/?{key}=1").status for key in ("s", "add-to-cart", "rest_route", "%73")} == {500}
    assert site.get("/?hook=1", {"Accept": "*/*"}).status == 500


@pytest.mark.parametrize("file", ["a.css?ver=1", "a.woff2?5.30.0", "a.js?minify=false&ver=1", "cart/a.css"])
def test_files_of_plugins_are_fetched_without_cookies_and_cached_for_everybody(site, file):
    site.wordpress = show_cookie
    for who in (LOGIN, CONSENT, {}, {"Origin": f"https://{site.host}"}):
        assert site.get(f"/wp-content/plugins/a/{file}", who).text == "public"
    assert len(site.requests) == 1


def test_known_outage_sends_no_guest_to_wordpress_but_videos(site):
    site.get()
    with site.failing_probes("checked"):
        assert [site.get(path, CONSENT).status for path in ("/", "/wp-content/uploads/a.mp4")] == [200, 200]
    assert [request.path for request in site.requests] == ["/", "/wp-content/uploads/a.mp4"]
    assert site.requests[1].headers["X-Forwarded-For"] == "203.0.113.9, 127.0.0.1"


def test_copies_of_the_crawler_fit_browsers_and_nobody_else(site):
    def wordpress(request):
        if request.path == "/":
            return Page("moved", 302, {"Location": "/en/"})
        device = "phone" if "Mobile" in request.headers["User-Agent"] else "desktop"
        return Page(device, headers={"Vary": "Accept,User-Agent", "Cache-Control": "max-age=0"})

    site.wordpress = wordpress
    assert "/en/" in site.crawl()
    site.fail()
    visitors = ({"Accept": "application/activity+json"}, {}, PHONE)
    assert [site.get("/en/", who).text for who in visitors] == ["error", "desktop", "phone"]
    assert site.get("/en/").headers["Vary"] == "Accept,User-Agent"


def test_crawler_does_not_count_what_is_not_stored(site):
    site.wordpress = lambda _: Page(headers={"Set-Cookie": "PHPSESSID=secret"})
    assert site.crawl() == []
    assert site.get().headers[REASON_HEADER] == "sets the cookie PHPSESSID"


def test_long_headers_survive_all_steps(site):
    site.wordpress = lambda _: Page(headers={"Content-Security-Policy": "a" * 20000})
    path, cookies = "/?utm_content=" + "a" * 7000, "; ".join(f"_ga_{number}={'b' * 90}" for number in range(80))
    site.get()
    site.fail()
    with site.failing_probes("edition"):
        for cookie in (cookies, f"{cookies}; a=1"):
            assert site.get(path, {"Cookie": cookie, "Referer": "c" * 8000}).text == "public"


# A new edition, and new rules


def test_readers_share_one_fetch_of_a_changed_page(site):
    site.get()
    site.slow_down(0.2, "new")
    with site.failing_probes("edition"):
        assert (site.crowd(30), len(site.requests)) == ({"new"}, 2)


@pytest.mark.parametrize(("status", "requests"), [(429, 12), (500, 2)])
def test_copy_outlasts_a_failed_refresh(site, status, requests):
    """Status 429 may be meant only for the neutral address, so each reader asks too."""
    site.get()
    site.wordpress = lambda _: Page("no", status)
    with site.failing_probes("edition"):
        assert (site.crowd(10), len(site.requests)) == ({"public"}, requests)


def test_reload_keeps_the_copies_and_only_the_new_rules():
    with run_sites(lifetime_s=600) as create:
        site = create()
        site.get()
        site.fail()
        site.varnish.run(render("reload-page-cache.j2", config=f"{site.varnish.folder}/../rules.vcl"))
        assert site.get().text == "public"
        assert re.findall(r"(active|available) .* (boot|rules)", site.varnish.run("varnishadm vcl.list")) == [
            ("active", "rules")
        ]


# What works without a cache


@pytest.mark.parametrize(
    ("location", "expected"),
    [("https://HOST/a/", "https://HOST/a/?KEYS"), ("/?p=1#top", "/?p=1&KEYS#top"), ("//b.org/", "//b.org/")],
)
def test_redirect_within_the_site_keeps_the_campaign_of_each_visitor(site, location, expected):
    location, expected = (text.replace("HOST", site.host) for text in (location, expected))
    site.wordpress = lambda _: Page("moved", 301, {"Location": location})
    for keys in ("utm_source=letter&gclid=a", r"utm_source=\0"):
        assert site.get(f"/a?{keys}").headers["Location"] == expected.replace("KEYS", keys)
    assert site.get("/a").headers["Location"] == location


@pytest.mark.parametrize("status", [301, 302])
@pytest.mark.parametrize("location", ["/offer/?utm_source=flyer", "https://HOST/offer/?p=1&gclid=a#top", "?partner=a"])
def test_redirect_that_adds_a_campaign_is_followed_once(site, status, location):
    redirect = Page("moved", status, {"Location": location.replace("HOST", site.host)})
    site.wordpress = lambda request: Page() if re.search("utm_|gclid|partner", request.path) else redirect
    query = urlsplit(site.get("/offer/").headers["Location"]).query
    assert site.get(f"/offer/?{query}").text == "public"


def test_encoding_of_a_personal_request_is_not_changed(site):
    site.wordpress = lambda request: Page(request.headers["Accept-Encoding"])
    assert [site.get("/", {"Accept-Encoding": "br", **who}).text for who in (LOGIN, {})] == ["br", "gzip"]


def test_copy_serves_head_encodings_conditions_and_ranges(site):
    site.wordpress = lambda _: Page([gzip.compress(b"text")], headers={"Content-Encoding": "gzip", "ETag": '"a"'})
    assert [site.get("/feed/", who, "HEAD").status for who in ({}, CONSENT, LOGIN)] == [200] * 3
    assert site.get("/feed/").text == "text"
    assert gzip.decompress(site.get("/feed/", {"Accept-Encoding": "br, gzip"}).content) == b"text"
    assert site.get("/feed/", {"If-None-Match": '"a"'}).status == 304
    assert site.get("/feed/", {"Range": "bytes=1-2"}).text == "ex"


def test_ranges_of_a_large_file_reach_wordpress(site):
    whole = Page("x", headers={"Content-Length": str(12 * MIB)})
    site.wordpress = lambda request: Page("part", 206) if request.headers["Range"] else whole
    assert {site.get("/wp-content/uploads/a.pdf", {"Range": "bytes=4-7"}).text for _ in range(3)} == {"part"}
    assert len(site.requests) == 4


def test_download_of_unknown_size_is_not_stored(site):
    site.wordpress = lambda _: Page([b"x"], headers={"Content-Type": "application/pdf"})
    assert [site.get().headers["X-Cache"] for _ in range(2)] == ["miss", "miss"]


def test_large_page_of_a_guest_and_large_upload_arrive_whole(site):
    site.get()
    site.wordpress = lambda request: Page([request.data or bytes(3 * MIB)])
    assert len(site.get("/", CONSENT).content) == 3 * MIB
    assert len(site.get("/wp-admin/async-upload.php", LOGIN, "POST", bytes(16 * MIB)).content) == 16 * MIB


def test_events_arrive_as_they_are_sent(site):
    has_arrived = threading.Event()

    def send_events():
        yield b"5\r\nfirst\r\n"
        yield b"4\r\n%s\r\n0\r\n\r\n" % (b"next" if has_arrived.wait(30) else b"late")

    site.wordpress = lambda _: Page(send_events(), headers={"Transfer-Encoding": "chunked"})
    with site.connect() as connection:
        connection.request("GET", "/wp-admin/admin-ajax.php", headers={"Host": site.host})
        reply = connection.getresponse()
        assert reply.read(5) == b"first"
        has_arrived.set()
        assert reply.read() == b"next"
