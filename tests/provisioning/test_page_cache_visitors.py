"""A stored page is made from the cache's key alone, and each visitor still gets their own where the site says so."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from common.poll import poll
from provisioning.page_cache.crawler import CRAWL_HEADER, DESKTOP, OUTSIDE_ADDRESS, REASON_HEADER
from provisioning.php import read_files
from tests.support.cached_site import Page, run_sites
from tests.support.php_site import run_php

OFFICE, OUTSIDE = {"X-Forwarded-For": "198.51.100.7"}, {"X-Forwarded-For": "203.0.113.9"}
PHONE, OTHER_PHONE = {"User-Agent": "Mozilla/5.0 (iPhone) Mobile/15E148"}, {"User-Agent": "Mozilla/5.0 (Android 14)"}
CONSENT = {"Cookie": "cookieyes-consent=a"}
VARY_BROWSER = {"Vary": "User-Agent"}
OLD_S = 0.5  # for `short_site`


@pytest.fixture(scope="module")
def create_site():
    with run_sites(lifetime_s=600, patience_s=40) as create:
        yield create


@pytest.fixture(scope="module")
def create_short_site():
    with run_sites(lifetime_s=0.2, grace_s=0.2, patience_s=40) as create:
        yield create


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    with run_php(tmp_path_factory.mktemp("php")) as use_template:
        yield use_template


@pytest.fixture
def site(create_site):
    return create_site()


@pytest.fixture
def short_site(create_short_site):
    return create_short_site()


def read_address(request):
    return request.headers["X-Forwarded-For"].split(",")[0]


def count_neutral(site):
    return sum(read_address(request) == OUTSIDE_ADDRESS for request in site.requests)


def read_texts(site, *visitors, path="/"):
    return [site.get(path, who).text.removeprefix("<html><body>").removesuffix("</body></html>") for who in visitors]


# The neutral fetch


@pytest.mark.parametrize("path", ["/?utm_source=mark", "/wp-content/uploads/a.png", "/wp-content/themes/a/a.css"])
@pytest.mark.parametrize("inside", [False, True])
def test_neither_a_first_fetch_nor_a_renewal_has_a_header_of_the_visitor(short_site, path, inside):
    names = [
        "User-Agent",
        "Accept",
        "Accept-Language",
        "Accept-Encoding",
        "CF-IPCountry",
        "CF-Connecting-IP",
        "Referer",
    ]
    names += ["X-Forwarded-For", "X-Real-IP", "Forwarded", "X-Varnish", "If-None-Match", "If-Modified-Since", "Range"]
    names += ["X-Unheard-Of", "x_under", "X-Haproof-By-User-Agent", "x-haproof-own", CRAWL_HEADER, "Connection"]
    visitor = {**dict.fromkeys(names, "mark"), "Cookie": "_ga=mark"}
    for pause_s in (0.25, OLD_S, 0):  # then in the background, and then at the gate
        short_site.get(path, visitor, inside=inside)
        time.sleep(pause_s)
    assert count_neutral(short_site) == len(short_site.requests) >= 3
    for request in short_site.requests:
        assert "mark" not in f"{request.path} {request.headers}"
        assert (request.headers["X-Forwarded-For"], request.headers["User-Agent"]) == (OUTSIDE_ADDRESS, DESKTOP)


def test_php_lets_no_cache_store_what_it_has_fetched_for_a_visitor(site, template):
    assert f"NEUTRAL_ADDRESS = '{OUTSIDE_ADDRESS}';" in read_files()["page-cache-verdict.php"]
    forward = template("page('mine');")

    def forward_with_address(request):
        del request.headers["CF-Connecting-IP"]
        return forward(request)

    site.wordpress = forward_with_address
    assert site.get().headers[REASON_HEADER] == "was fetched with the headers of a visitor"


# Refusals

REFUSALS = [
    *(Page("no", status) for status in (401, 403, 404, 406, 410, 429, 451, 503)),
    *(Page("no", status, {"Location": "/wp-login.php?redirect_to=%2F"}) for status in (301, 302, 307)),
    Page("no", 301, {"Location": "https://www.example.org/"}),
    Page("no", headers={"Cache-Control": "no-store"}),
]


@pytest.mark.parametrize("refusal", REFUSALS, ids=lambda page: f"{page.status}{''.join(page.headers.values())}")
def test_only_the_office_gets_the_page_of_the_office(site, refusal):
    site.wordpress = lambda request: Page("salaries") if read_address(request) == "198.51.100.7" else refusal
    assert read_texts(site, OFFICE, OUTSIDE, OFFICE, OUTSIDE, path="/staff/") == ["salaries", "no"] * 2
    assert count_neutral(site) == (3 if refusal.status == 503 else 1)  # another worker might have the page
    site.fail()
    assert read_texts(site, OUTSIDE, OFFICE, path="/staff/") == ["error"] * 2


def test_crowd_at_a_private_page_causes_one_neutral_fetch_and_each_gets_their_own(site):
    def wordpress(request):
        time.sleep(0.1)
        return Page(read_address(request), headers={"Set-Cookie": f"session={read_address(request)}"})

    site.wordpress, addresses = wordpress, [f"203.0.113.{number}" for number in range(20)]
    with ThreadPoolExecutor(len(addresses)) as pool:
        replies = list(pool.map(lambda address: site.get("/", {"X-Forwarded-For": address}), addresses))
    assert [(one.text, one.headers["Set-Cookie"]) for one in replies] == [(one, f"session={one}") for one in addresses]
    assert {(one.headers["X-Cache"], one.headers[REASON_HEADER]) for one in replies} == {
        ("miss", "sets the cookie session")
    }
    assert (count_neutral(site), len(site.requests)) == (1, 21)


def test_page_is_stored_again_soon_after_a_refusal(short_site):
    short_site.wordpress = lambda _: Page("no", 404)
    short_site.get()
    short_site.wordpress = lambda _: Page()
    time.sleep(OLD_S)
    short_site.get()
    short_site.fail()
    assert short_site.get().text == "public"


@pytest.mark.parametrize(
    "path", ["/login/9f86d081884c7d659a2f/", "/file/123e4567-e89b-12d3-a456-426614174000", "/news/unsubscribe/ab/"]
)
def test_link_that_works_once_is_opened_once_by_its_visitor(site, path):
    site.wordpress = lambda _: Page("welcome" if len(site.requests) == 1 else "expired", headers={"Set-Cookie": "a=1"})
    assert (site.get(path).text, count_neutral(site)) == ("welcome", 0)


@pytest.mark.parametrize(
    "path", ["/internationalization/", "/windows-11-23h2-in-2024/", "/confirm/", "/?v=" + "a1" * 9]
)
def test_ordinary_address_is_not_taken_for_such_a_link(site, path):
    assert [site.get(path).headers["X-Cache"] for _ in range(2)] == ["miss", "hit"]


# Firewall plugins


def test_firewall_blocks_a_visitor_on_all_that_is_not_stored(site):
    def wordpress(request):
        if read_address(request) == OUTSIDE["X-Forwarded-For"]:
            return Page("blocked", 503)
        return Page(headers={"Cache-Control": "private"} if request.path == "/form/" else {})

    site.wordpress = wordpress
    assert {site.get(path, OUTSIDE).text for path in ("/form/", "/?s=word", "/wp-login.php")} == {"blocked"}
    assert site.get("/form/", {**OUTSIDE, CRAWL_HEADER: "1"}).text == "blocked"
    assert read_texts(site, OUTSIDE, OFFICE) == ["public"] * 2  # their visit has not stored the firewall's page


@pytest.mark.slow
@pytest.mark.parametrize("status", [429, 503])
def test_blocked_neutral_address_freezes_no_page_and_leaves_its_copy_for_an_outage(short_site, status):
    site = short_site
    site.get()
    for text in ("new", "newer"):
        site.wordpress = lambda request, text=text: (
            Page("blocked", status) if read_address(request) == OUTSIDE_ADDRESS else Page(text)
        )
        time.sleep(OLD_S)
        assert {*site.crowd(5), site.get("/", CONSENT).text, site.get(f"/{text}/").text} == {text}
    site.wordpress = lambda _: Page("maintenance", 503)
    assert read_texts(site, {}, CONSENT) == ["public"] * 2
    site.wordpress = lambda _: Page("open again")
    time.sleep(OLD_S)
    assert site.get().text == "open again"
    site.fail()
    assert site.get().text == "open again"


IF_NEUTRAL = f"if ($_SERVER['HTTP_X_FORWARDED_FOR'] === '{OUTSIDE_ADDRESS}')"
WP_DIE = "apply_filters('wp_die_handler'); http_response_code(500); exit('no');"


@pytest.mark.parametrize("code", [WP_DIE, "throw new Exception('unknown address');", "exit;", "exit('<html>');"])
def test_plugin_that_stops_at_the_neutral_address_locks_nobody_out(site, template, code):
    site.wordpress = template(f"{IF_NEUTRAL} {{ {code} }} page('mine');")
    assert read_texts(site, OFFICE, OUTSIDE) == ["mine"] * 2


@pytest.mark.parametrize(("caller", "text"), [("deny", "new"), ("dead_db", "old")])
def test_wp_die_of_a_plugin_is_a_refusal_and_that_for_the_database_an_outage(short_site, template, caller, text):
    short_site.wordpress = template("page('old');")
    short_site.get()
    short_site.wordpress = template(f"function {caller}() {{ {WP_DIE} }} {IF_NEUTRAL} {caller}(); page('new');")
    time.sleep(OLD_S)
    assert read_texts(short_site, OFFICE) == [text]


def test_block_that_follows_an_outage_freezes_no_page(short_site):
    """Readers who keep coming keep the gate of the outage open."""
    site = short_site
    site.get()
    site.fail()
    time.sleep(OLD_S)
    assert site.get().text == "public"
    site.wordpress = lambda request: Page("no", 503) if read_address(request) == OUTSIDE_ADDRESS else Page("new")
    poll("the new page", lambda: site.get().text == "new", timeout_s=10, interval_s=0.02)


# Vary


@pytest.mark.slow
@pytest.mark.parametrize("header", ["CF-IPCountry", "Accept-Language", "User-Agent", "Accept"])
def test_each_value_has_a_copy_that_is_made_from_that_value_alone(short_site, header):
    site = short_site
    site.wordpress = lambda request: Page(request.headers.get(header, "none"), headers={"Vary": header.lower()})
    visitors = [{"CF-IPCountry": "mark", "Accept-Language": "mark", header: value} for value in ("US", "DE")]
    for pause_s in (0.25, OLD_S, OLD_S):
        assert read_texts(site, *visitors) == ["US", "DE"]
        time.sleep(pause_s)
    assert count_neutral(site) == len(site.requests)
    assert not any("mark" in str(request.headers) for request in site.requests)
    site.fail()
    assert read_texts(site, *visitors) == ["US", "DE"]


def test_readers_of_one_country_share_one_fetch(site):
    def wordpress(request):
        time.sleep(0.1)
        return Page(request.headers.get("CF-IPCountry", "none"), headers={"Vary": "CF-IPCountry"})

    site.wordpress, countries = wordpress, ["US", "DE"] * 15
    with ThreadPoolExecutor(len(countries)) as pool:
        assert list(pool.map(lambda one: site.get("/", {"CF-IPCountry": one}).text, countries)) == countries
    assert len(site.requests) == 3


def test_variant_may_vary_by_more(short_site):
    def wordpress(request):
        country, language = (request.headers.get(name, "") for name in ("CF-IPCountry", "Accept-Language"))
        if country == "CH":
            return Page(f"{country} {language} {version}", headers={"Vary": "CF-IPCountry, Accept-Language"})
        return Page(f"{country} {version}", headers={"Vary": "CF-IPCountry"})

    short_site.wordpress = wordpress
    visitors = [{"CF-IPCountry": one[:2], "Accept-Language": one[3:]} for one in ("CH fr", "CH de", "DE de")]
    for version in (1, 2):
        assert read_texts(short_site, *visitors) == [f"CH fr {version}", f"CH de {version}", f"DE {version}"]
        time.sleep(OLD_S)
    short_site.fail()
    assert read_texts(short_site, *visitors) == ["CH fr 2", "CH de 2", "DE 2"]


@pytest.mark.slow
@pytest.mark.parametrize("header", ["X-Currency", "X-Forwarded-For", "Referer", "CF-IPCity", "Sec-CH-UA-Platform"])
def test_visitor_with_any_other_varied_header_gets_their_own_page_and_in_an_outage_the_default(short_site, header):
    def wordpress(request):
        value = request.headers.get(header, OUTSIDE_ADDRESS).split(",")[0]
        return Page(f"{value.replace(OUTSIDE_ADDRESS, 'default')} {version}", headers={"Vary": f"X-Unused, {header}"})

    short_site.wordpress = wordpress
    for version in (1, 2):
        assert read_texts(short_site, {header: "a"}, {header: "b"}) == [f"a {version}", f"b {version}"]
        time.sleep(OLD_S)
    short_site.fail()
    assert short_site.get("/", {header: "a"}).text == "default 2"


def test_visitors_without_such_a_header_share_the_copy(site):
    site.wordpress = lambda _: Page(headers={"Vary": "HX-Request, Cookie"})
    replies = [site.get("/", who) for who in (OFFICE, OUTSIDE, {"Cookie": "_ga=1"})]
    assert (len(site.requests), replies[1].headers["Vary"]) == (1, "HX-Request, Cookie")


def test_variant_is_stored_although_the_neutral_fetch_is_not(short_site):
    """WooCommerce's "Geolocate (with page caching support)" sends each visitor to the address of their country."""

    def wordpress(request):
        country, vary = request.headers.get("CF-IPCountry", "none"), {"Vary": "CF-IPCountry"}
        if request.path == f"/?v={country}":
            return Page(country, headers=vary)
        return Page("moved", 307, {**vary, "Location": f"/?v={country}"})

    short_site.wordpress = wordpress
    assert short_site.get("/?v=DE", {"CF-IPCountry": "US"}).headers["Location"] == "/?v=US"
    assert short_site.get("/?v=DE", {"CF-IPCountry": "DE"}).text == "DE"
    time.sleep(OLD_S)
    short_site.fail()
    assert short_site.get("/?v=DE", {"CF-IPCountry": "DE"}).text == "DE"


def test_browser_without_a_copy_gets_that_of_its_device_once_all_replicas_are_lost(site):
    site.wordpress = lambda r: Page("phone" if "Mobile" in r.headers["User-Agent"] else "desktop", 200, VARY_BROWSER)
    site.crawl()
    site.requests.clear()
    with site.failing_probes("checked"):
        assert (read_texts(site, PHONE, {}, {**PHONE, **CONSENT}), site.requests) == (["phone", "desktop", "phone"], [])


# What WordPress and WooCommerce do not say themselves


def test_page_that_asks_wp_is_mobile_has_one_copy_for_all_phones(site, template):
    is_mobile = "apply_filters('wp_is_mobile', preg_match('/Mobile|Android/', $_SERVER['HTTP_USER_AGENT']))"
    site.wordpress = template(f"page({is_mobile} ? 'phone' : 'desktop'); header('Vary: Cookie');")
    assert read_texts(site, PHONE, {}, OTHER_PHONE, {"User-Agent": "Edge"}) == ["phone", "desktop"] * 2
    assert (len(site.requests), site.get().headers["Vary"]) == (2, "Cookie, User-Agent")


LOCATE = """apply_filters('woocommerce_geolocate_ip', false);
    page($_SERVER['HTTP_CF_IPCOUNTRY'] ?? explode(',', $_SERVER['HTTP_X_FORWARDED_FOR'])[0]);"""


def test_page_that_woocommerce_has_located_is_stored_by_country_and_never_by_address(site, template):
    site.wordpress = template(LOCATE)
    germans = [{**who, "CF-IPCountry": "DE"} for who in (OFFICE, OUTSIDE)]
    assert (read_texts(site, *germans, {"CF-IPCountry": "US"}), len(site.requests)) == (["DE", "DE", "US"], 3)
    assert read_texts(site, OFFICE, OUTSIDE) == ["198.51.100.7", "203.0.113.9"]


def test_plugin_that_locates_for_woocommerce_gets_the_address_of_each_visitor(site, template):
    plugin = "['woocommerce_get_geolocation' => (object) ['callbacks' => [10 => ['a' => ['function' => 'locate']]]]]"
    site.wordpress = template(f"$wp_filter = {plugin}; {LOCATE}")
    assert site.get("/", {"CF-IPCountry": "DE"}).headers[REASON_HEADER] == "varies by X-Forwarded-For"
