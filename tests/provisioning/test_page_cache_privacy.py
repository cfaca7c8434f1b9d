"""A stored page is whole, and says nothing about the visitor who fetched it: real Varnish, and haproof's PHP."""

import random
import string

import pytest

from provisioning.page_cache.crawler import REASON_HEADER, STORED_BYTES_MAX
from provisioning.php import read_files
from tests.support.cached_site import Page, run_sites
from tests.support.php_site import run_php

CODE = "bin2hex(random_bytes(8))"
LOST_NODE = "$EZSQL_ERROR[] = ['query' => 'SELECT 1', 'error_str' => \"Got error 4009 'Cluster Failure' from NDB\"];"
ARTICLE = "<html><body>article</body></html>"


@pytest.fixture(scope="module")
def create_site():
    with run_sites(lifetime_s=600, patience_s=40) as create:
        yield create


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    with run_php(tmp_path_factory.mktemp("php")) as use_template:
        yield use_template


@pytest.fixture
def site(create_site):
    return create_site()


def refresh(site, *visit):
    """The response for a visitor who finds the copy outdated."""
    with site.failing_probes("edition"):
        return site.get(*visit)


# What a visitor sends

KEPT = ("User-Agent", "Accept", "Accept-Language", "CF-IPCountry", "X-Forwarded-For", "CF-Connecting-IP")
OTHERS = (
    "Cookie",
    "CF-Ray",
    "X-Real-IP",
    "Referer",
    "Accept-Encoding",
    "X-Forwarded-Proto",
    "If-None-Match",
    "Cache-Control",
)
OTHERS += ("X-Haproof-Own", "X-Haproof-Varies", "X-Haproof-Took", "X-Haproof-Vary-Accept", "X-Haproof-Edition")
ECHOES = (
    "page($value);",
    "page(htmlspecialchars($value));",
    "page(json_encode(['visitor' => $value]));",
    "page(rawurlencode(json_encode([$value])));",
    "header(\"X-Debug: $value\"); page('');",
    "header('Location: /to/?from=' . urlencode($value), true, 301);",
    "echo '<html>'; flush(); page($value);",
    "while (ob_get_level()) ob_end_clean(); page($value);",
    "ob_start('ob_gzhandler'); page($value);",
    "page(''); register_shutdown_function(fn() => print $value);",
)


def draw_value(rng, name):
    """A value for a header, and the part of it that survives escaping."""
    if name in ("X-Forwarded-For", "CF-Connecting-IP") and rng.random() < 0.7:
        mark = f"198.51.{rng.randrange(100, 256)}.{rng.randrange(100, 256)}"
        return mark, mark
    if name == "CF-IPCountry":
        mark = rng.choice("QZ") + rng.choice("JKQVWZ")
        return mark, mark
    mark = "".join(rng.choices(string.ascii_letters, k=rng.randrange(8, 24)))
    return rng.choice(["", "text/html,", "_ga=", "a/b (c; "]) + mark + rng.choice(["", " <&\"'>", ";q=0.5"]), mark


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_no_visitor_gets_a_header_of_another(site, template, seed):
    """Each round has one page, which prints one header. The copy comes from a first fetch, or from a later one."""
    rng, echoed, stored = random.Random(seed), 0, 0
    for number in range(60):
        name = rng.choice(rng.choice([KEPT, OTHERS, [f"X-{rng.getrandbits(24):x}"]]))
        path, key = f"/{number}/", "HTTP_" + name.upper().replace("-", "_")
        source = rng.choice([f"$_SERVER['{key}']", f"array_change_key_case(getallheaders())['{name.lower()}']"])
        (first, mark), (second, other_mark) = draw_value(rng, name), draw_value(rng, name)
        has_copy = rng.random() < 0.25
        if has_copy:
            site.wordpress = template("page('before');")
            site.get(path)
        site.wordpress = template(code := f"$value = {source} ?? ''; {rng.choice(ECHOES)}")
        own = refresh(site, path, {name: first}) if has_copy else site.get(path, {name: first})
        echoed += mark in f"{own.headers}{own.text}"
        for headers in ({name: second}, {}):
            reply = site.get(path, headers)
            stored += reply.headers["X-Cache"] == "hit"
            assert mark == other_mark or mark not in f"{reply.headers}{reply.text}", (name, first, code, has_copy)
    assert min(echoed, stored) > 5


@pytest.mark.parametrize("header", ["CF-IPCountry", "Accept-Language"])
@pytest.mark.parametrize("rule", ["Vary", "Cache-Control"])
def test_page_that_varies_or_is_private_has_the_country_and_language_of_each(site, header, rule):
    headers = {rule: header if rule == "Vary" else "private"}
    site.wordpress = lambda request: Page(request.headers.get(header, "none"), headers=headers)
    assert [site.get("/", {header: value}).text for value in ("US", "DE", "US")] == ["US", "DE", "US"]
    assert refresh(site, "/", {header: "DE"}).text == "DE"


def test_copy_is_renewed_without_what_it_does_not_vary_by(site):
    """See https://github.com/fabiodalez-dev/FAZ-Cookie-Manager/issues/67."""
    site.get()
    site.wordpress = lambda request: Page(" ".join(request.headers.get(name, "") for name in KEPT[:4]))
    text = refresh(site, "/", dict.fromkeys(KEPT[:4], "unusual")).text
    assert (text != "public", "unusual" in text) == (True, False)
    site.fail()
    assert site.get().text == text


def test_page_that_starts_to_vary_has_the_language_of_each(site):
    site.get()
    site.wordpress = lambda request: Page(request.headers.get("Accept-Language", "en"), headers={"Vary": KEPT[2]})
    assert refresh(site, "/", {"Accept-Language": "de"}).text == "de"
    assert [site.get("/", who).text for who in ({}, {"Accept-Language": "fr"})] == ["en", "fr"]


def test_file_that_needs_a_link_of_the_site_is_not_opened_to_other_sites(site):
    site.wordpress = lambda request: Page() if site.host in request.headers.get("Referer", "") else Page("no", 403)
    referrers = (f"https://{site.host}/?s=word", "https://other.example/")
    assert [site.get("/wp-content/a.png", {"Referer": one}).text for one in referrers] == ["public", "no"]


@pytest.mark.parametrize(
    ("header", "value", "kind"),
    [
        ("Accept", "text/markdown", "text/markdown"),
        ("Accept", "text/html, text/markdown", "text/html"),
        ("Accept", "application/activity+json", "application/activity+json"),
        ("X-Requested-With", "XMLHttpRequest", "text/html"),
    ],
)
def test_browsers_do_not_get_the_format_of_another_client(site, header, value, kind):
    other = Page("other", headers={"Content-Type": kind})
    site.wordpress = lambda request: other if request.headers[header] == value else Page()
    assert [site.get("/", who).text for who in ({header: value}, {})] == ["other", "public"]


# What plugins say


@pytest.mark.parametrize(
    ("code", "reason"),
    [
        ("define('DONOTCACHEPAGE', true);", "defines DONOTCACHEPAGE"),
        ("echo str_repeat(' ', 100000); define('DONOTCACHEPAGE', 1);", "defines DONOTCACHEPAGE"),
        ("add_filter('shutdown', fn() => define('DONOTCACHEPAGE', 'yes'));", "defines DONOTCACHEPAGE"),
        ("define('DONOTCACHEPAGE', true); ob_end_clean();", "defines DONOTCACHEPAGE"),
        ("echo ' '; ob_flush(); flush(); define('DONOTCACHEPAGE', true);", "sends its output before it is complete"),
        ("header_register_callback('time'); ob_end_flush();", "sends its output before it is complete"),
        ("define('LSCACHE_NO_CACHE', true);", "defines LSCACHE_NO_CACHE"),
        ("define('COMET_CACHE_ALLOWED', false);", "defines COMET_CACHE_ALLOWED"),
        ("do_action('litespeed_control_set_nocache');", "runs the action litespeed_control_set_nocache"),
        # https://github.com/10up/restricted-site-access/issues/324
        ("do_action('restrict_site_access_ip_match');", "runs the action restrict_site_access_ip_match"),
        ("add_filter('cache_enabler_bypass_cache', fn() => true);", "sets the filter cache_enabler_bypass_cache"),
        ("header('X-Accel-Expires: 0');", "has X-Accel-Expires: 0"),
        ("header('CDN-Cache-Control: no-store');", "has CDN-Cache-Control: no-store"),
        ("header('X-LiteSpeed-Cache-Control: no-cache');", "has X-LiteSpeed-Cache-Control: no-cache"),
    ],
)
def test_plugin_keeps_a_page_out_of_the_cache_and_removes_its_copy(site, template, code, reason):
    site.wordpress = template(f"define('DONOTMINIFY', true); page({CODE});")
    assert site.get().text == site.get().text
    site.wordpress = template(f"{code} page({CODE});")
    first, second = refresh(site), site.get()
    assert (first.status, first.text != second.text, second.headers[REASON_HEADER]) == (200, True, reason)
    assert "haproof" not in str(second.headers).lower()
    site.fail()
    assert site.get().text == "error"


def test_constant_that_is_false_refuses_nothing(site, template):
    site.wordpress = template(f"define('DONOTCACHEPAGE', false); define('COMET_CACHE_ALLOWED', true); page({CODE});")
    assert site.get().text == site.get().text


@pytest.mark.parametrize("size_mib", [7, 40])
def test_large_response_does_not_exceed_the_memory_limit_of_php(site, template, size_mib):
    assert f"STORED_BYTES_MAX = {STORED_BYTES_MAX >> 20} * 2 ** 20;" in read_files()["page-cache-verdict.php"]
    site.wordpress = template(
        f"ini_set('memory_limit', '32M'); for ($i = {size_mib}; $i--;) echo str_repeat('x', 2 ** 20);"
    )
    assert len(site.get().content) == size_mib * 2**20


# Only a whole page replaces a good copy


@pytest.mark.parametrize(
    "code",
    [
        "echo '<html><body><nav>Menu</nav>'; exit;",
        "echo '<!DOCTYPE html><head></head>';",  # https://github.com/wpsharks/comet-cache/issues/438
        "echo '<html><script>write(\"</html>\")'; exit;",
        "echo '<html><body>'; throw new Exception();",
        # https://github.com/wpsharks/comet-cache/issues/523
        "ini_set('display_errors', '1'); page('most'); trigger_error('out of time', E_USER_ERROR);",
        "exit('Error establishing a database connection');",  # https://github.com/Automattic/jetpack/issues/38034
        'echo "\\n";',
        "header('Content-Type: application/rss+xml'); echo '<?xml version=\"1.0\"?><rss><channel><item/>';",
        "header('Content-Type: application/json'); echo '{\"items\": [1,';",
        f"{LOST_NODE} page('Nothing found');",
        f"{LOST_NODE} header('Cache-Control: no-cache', true, 404); page('Not found');",
        "$wpdb = (object) ['last_error' => 'MySQL server has gone away']; page('Nothing found');",
    ],
)
def test_broken_page_is_not_stored_and_leaves_the_copy(site, template, code):
    site.wordpress = template("page('article');")
    site.get()
    site.wordpress = template(code)
    assert (refresh(site).text, len(site.requests)) == (ARTICLE, 2)
    site.fail()
    assert site.get().text == ARTICLE


def test_half_page_is_not_stored_without_a_copy(site, template):
    site.wordpress = template("echo '<html><body>Menu'; exit;")
    assert [site.get().headers[REASON_HEADER] for _ in range(2)] == ["is cut off"] * 2


def test_failed_query_of_a_guest_leaves_the_copy(site, template):
    site.wordpress = template("page('article');")
    site.get()
    site.wordpress = template(f"{LOST_NODE} http_response_code(404); page('Not found');")
    assert [site.get("/", who).text for who in ({"Cookie": "consent=1"}, {})] == [ARTICLE] * 2


@pytest.mark.parametrize(
    "code",
    [
        "page('new'); echo '<!-- made in 1 s -->';",
        "echo '<!doctype html><p>new'; do_action('wp_footer');",
        "ob_start('ob_gzhandler'); page('new');",
        "ob_end_clean(); do_action('template_redirect'); page('new');",
        "$EZSQL_ERROR[] = ['query' => 'SELECT a', 'error_str' => \"Table 'wp.wp_log' doesn't exist\"]; page('new');",
        "$EZSQL_ERROR[] = ['query' => 'UPDATE a', 'error_str' => 'Deadlock found']; page('new');",
        "header('Content-Type: text/xml'); echo '<?xml version=\"1.0\"?><!-- <a> --><urlset>new</urlset>';",
        "header('Content-Type: text/plain'); echo 'new';",
    ],
)
def test_whole_page_replaces_the_copy(site, template, code):
    site.wordpress = template("page('article');")
    site.get()
    site.wordpress = template(code)
    reply = refresh(site)
    assert ("new" in reply.text, reply.headers["X-Cache"]) == (True, "hit")
