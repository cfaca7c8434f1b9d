"""The rules of the page cache in a real Varnish, with a scripted WordPress."""

import shlex
from ipaddress import IPv4Network

import pytest

from common.page_cache import BYPASS_HEADERS, GRACE_S, LIFETIME_S, OUTAGE_GRACE_S
from provisioning.page_cache.crawler import CRAWL_HEADER, STORED_BYTES_MAX
from provisioning.page_cache.layout import CHECK_PATH, URL_HEADER
from provisioning.page_cache.withdraw import EVERYTHING, create_ban, create_pattern
from tests.support.varnish import DEAD, SHORT, TOO_OLD, WORDPRESS, bypassed, count, reply, run_script, visit

pytestmark = pytest.mark.slow
LOGIN = "Cookie: wordpress_logged_in_ab=editor"
CLOSES = "rxreq"  # WordPress has got the request, and its replica dies
CUT_OFF = 'rxreq\ntxresp -nolen -hdr "Content-Length: 100"\nsend "<html>"'
NO_RESPONSE = "WordPress does not respond."


def test_changes_appear_within_20_s_and_nonces_outlive_pages():
    assert LIFETIME_S + GRACE_S <= 20
    assert LIFETIME_S + OUTAGE_GRACE_S < 12 * 3600


def test_public_pages_are_stored_and_labelled():
    urls = ["/", "/?p=1", "/index.php?page_id=2&paged=3", "/cartoons/", "/caf%C3%A9%20x/", "/wp-includes/a.css?ver=6.1"]
    hidden = [f"http.{name} == <undef>" for name in (URL_HEADER, "Via", "X-Varnish")]
    run_script(
        *(visit(url, label=label, body=url, gets=hidden) for label in ("miss", "hit") for url in urls),
        visit("/", method="HEAD", label="hit", body=None),
        *(visit("/old", label=label, status=301) for label in ("miss", "hit")),
        replies=[
            *(reply(url, gets=[f'url == "{url}"', "http.Connection == close"]) for url in urls),
            reply(status=301),
        ],
    )


def test_tracking_does_not_split_the_cache_and_does_not_reach_stored_pages():
    cookies = "Cookie: _ga=1; _ga_X1=2; wordpress_test_cookie=WP%20Cookie%20check; __cf_bm=3;"
    run_script(
        visit("/?utm_source=a&p=1&gclid=b", cookies, label="miss"),
        visit("/?p=1", label="hit"),
        visit("/?fbclid=c", label="miss"),
        visit("/", label="hit"),
        replies=[reply(gets=['url == "/?p=1"', "http.Cookie == <undef>"]), reply(gets=['url == "/"'])],
    )


def test_personal_requests_neither_get_nor_leave_a_stored_page():
    cookies = ["wp-postpass_ab=1", "comment_author_ab=1", "woocommerce_items_in_cart=1", "wp_woocommerce_session_a=1"]
    cookies += ["CF_Authorization=1", "_ga=1; own=2", "own=_ga=1", "x_ga=1", "nameless", BYPASS_HEADERS["Cookie"]]
    names = ["Authorization", "X-WP-Nonce", "Origin", "X-HTTP-Method-Override", "Cart-Token", "Nonce"]
    names += ["Cf-Access-Jwt-Assertion", "Cf-Access-Client-Id", "Cf-Access-Authenticated-User-Email"]
    headers = [*(("Cookie", cookie) for cookie in cookies), *((name, "1") for name in names)]
    run_script(
        visit(label="miss"),
        *(visit("/", f"{name}: {value}", label="bypass", body="personal") for name, value in headers),
        visit("/", "Cookie: _ga=1", LOGIN, label="bypass", body="personal"),
        visit(label="hit"),
        replies=[
            reply(),
            *(bypassed("personal", gets=[f'http.{name} == "{value}"']) for name, value in headers),
            bypassed("personal"),
        ],
    )


def test_paths_queries_and_methods_that_are_never_stored():
    urls = ["/wp-admin", "/wp-admin/css/a.css", "//WP-Admin/", "/wp-json/wp/v2/posts", "/index.php/wp-json/", "/cart/"]
    urls += ["/wp-login.php", "/wp-cron.php/x", "/a/index.php", "/wp-cron%2ephp", "/checkout?p=1", "/en/my-account/x"]
    urls += ["/?p=1&preview=true", "/?rest_route=/", "/?add-to-cart=1&utm_source=a", "/?s=word", "/?p=1;preview=1"]
    requests = [*(("GET", url) for url in urls), ("DELETE", "/"), ("POST", "/"), ("PURGE", "/")]
    run_script(
        *(visit(url, method=method, label="bypass") for method, url in requests),
        visit("/", sends="body", label="bypass"),
        replies=[
            *(bypassed(gets=[f"method == {method}", f'url == "{url}"']) for method, url in requests),
            reply(gets=["body == body"]),
        ],
    )


def test_personal_responses_are_not_stored_and_keep_their_headers():
    headers = ["Set-Cookie: a=1", "Cache-Control: private", "Cache-Control: no-cache", "Cache-Control: No-Store"]
    headers += ["Cache-Control: s-maxage=0", "Vary: *"]
    steps, replies = [], []
    for number, header in enumerate(headers):
        kept = ['http.{} == "{}"'.format(*header.split(": "))]
        steps += [visit(f"/{number}", label="miss", body=body, gets=kept) for body in ("mine", "yours")]
        replies += [reply("neutral", header, "Surrogate-Control: max-age=60")]
        replies += [bypassed(body, header) for body in ("mine", "yours")]
    for status in (302, 403, 404, 410, 500):
        steps += [visit(f"/{status}", label="miss", status=status)] * 2
        replies += [reply(status=500)] * 2 if status == 500 else [reply(status=status), *[bypassed(status=status)] * 2]
    steps += [visit("/second", label="miss")] * 2
    replies += [reply("neutral", "Cache-Control: public", "Cache-Control: private"), bypassed(), bypassed()]
    run_script(*steps, replies=replies)


def test_key_has_host_and_scheme_and_a_visitor_chooses_no_links():
    forged = ("X-Forwarded-Proto: https", "X-Forwarded-Host: evil.example", "X-Haproof-Step: send")
    run_script(
        visit("/", *forged, label="miss", body="inside"),
        visit("/", "X-Forwarded-Proto: http", at="tunnel", label="miss", body="public"),
        visit("/", "Host: WWW.Example.org:443", at="tunnel", label="hit", body="public"),
        visit("/", label="hit", body="inside"),
        visit("/", "Host: 172.31.0.100", label="miss", body="address"),
        replies=[
            reply("inside", gets=["http.X-Forwarded-Proto == http", "http.X-Forwarded-Host == <undef>"]),
            reply("public", gets=["http.X-Forwarded-Proto == https"]),
            reply("address"),
        ],
    )


def test_address_and_scheme_of_a_visitor_reach_wordpress():
    """Apache skips the private addresses at the end of the list."""
    headers = ("X-Forwarded-For: 203.0.113.9", "X-Forwarded-Proto: https", LOGIN)
    gets = ['http.X-Forwarded-For == "203.0.113.9, 127.0.0.1"', "http.X-Forwarded-Proto == https"]
    run_script(
        *(visit("/", *headers, at=at, label="bypass") for at in ("tunnel", "inside")), replies=[bypassed(gets=gets)] * 2
    )


def test_others_than_the_declared_clients_are_refused():
    run_script(
        visit(label="bypass", status=403, body="Forbidden"),
        visit(at="tunnel", label="miss"),
        replies=[reply()],
        clients=[IPv4Network("192.0.2.0/24")],
    )


def test_check_and_crawler_send_nothing_that_may_write():
    check = f'client c2 -connect ${{v1_tunnel_sock}} {{\nsend "GET {CHECK_PATH} HTTP/1.0\\r\\n\\r\\n"\nrxresp\n'
    crawls = f"{CRAWL_HEADER}: 1"
    run_script(
        check + "expect resp.status == 200\n} -run",
        *(
            visit(url, crawls, label="bypass", status=412, body=None)
            for url in ("/?add-to-cart=1", "/wp-content/a.mp4")
        ),
        visit("/", crawls, label="miss"),
        visit("/", label="hit"),
        replies=[reply()],
    )


def test_large_files_are_not_kept_in_memory():
    large = f'rxreq\ntxresp -nolen -hdr "Content-Length: {STORED_BYTES_MAX + 1}"\nsend "x"'
    film = (
        "client c2 -connect ${v1_inside_sock} {\ntxreq -url /wp-content/a.mp4\nrxresp\nexpect resp.body == page\n} -run"
    )
    headers_only = "client c3 -connect ${v1_inside_sock} {\ntxreq -url /a.pdf\nrxresphdrs\n} -run"
    run_script(film, count("s_pipe", 1), headers_only, count("s_pipe", 2), replies=[reply(), large, large])


# Freshness


def test_reader_within_the_grace_gets_the_old_page_and_the_next_one_the_new():
    run_script(
        visit(label="miss", body="old"),
        TOO_OLD,
        visit(label="stale", body="old"),
        "server s1 -wait\nserver s1 {\n" + reply("newer") + "\n} -start",
        count("fetch_length", 2),
        TOO_OLD,
        visit(label="stale", body="new"),
        replies=[reply("old"), reply("new")],
        lifetime_s=0.001,
        grace_s=600,
    )


def test_pages_are_fetched_without_conditions_and_files_with_them():
    dated = ("Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT", 'ETag: "a"')
    unconditional = ["http.If-Modified-Since == <undef>", "http.If-None-Match == <undef>"]
    run_script(
        visit("/feed/", label="miss", body="old"),
        visit("/wp-content/a.css", label="miss"),
        TOO_OLD,
        visit("/feed/", label="hit", body="new"),
        visit("/wp-content/a.css", label="hit"),
        replies=[
            reply("old", *dated),
            reply("page", *dated),
            reply("new", *dated, gets=unconditional),
            "rxreq\nexpect req.http.If-Modified-Since ~ 2026\ntxresp -status 304 -nolen",
        ],
        **SHORT,
    )


@pytest.mark.parametrize(
    "failures",
    [[reply(status=500)], [reply("", "Content-Type: text/html")], [reply(status=503), CLOSES, CUT_OFF]],
    ids=["error", "empty page", "three replicas fail"],
)
def test_old_page_outlasts_failures_of_wordpress(failures):
    """A reader after a pause causes two fetches: one for itself, and one in the background."""
    run_script(
        visit(label="miss"),
        TOO_OLD,
        visit(label="stale"),
        "server s1 -wait\nserver s1 {\n" + "\naccept\n".join(failures * 2) + "\n} -start",
        TOO_OLD,
        visit(label="stale"),
        replies=[reply(), *failures * 2],
        **SHORT,
    )


def test_readers_of_an_old_page_do_not_add_to_the_work_of_a_busy_wordpress():
    """They come for longer than one gate lasts. Then the one fetch finds the page withdrawn."""
    is_released, gone = "barrier b1 sync", bypassed("gone", status=404)
    run_script(
        visit(label="miss"),
        "delay 2.1",
        *[visit(label="stale"), "delay 0.2"] * 15,
        count("backend_req", 3),  # with that of the gate
        is_released,
        count("bans_added", 3),  # Varnish starts with one; the status and the refusal add one each
        visit(label="miss", status=404, body="gone"),
        replies=[reply(), f"rxreq\n{is_released}\ntxresp -status 404 -body gone", gone],
        before="barrier b1 cond 2",
        patience_s=0.2,
        lifetime_s=1,
        grace_s=1,
    )


def test_replicas_that_fail_their_probes_are_still_asked_and_readers_do_not_wait():
    run_script(
        'varnish v1 -cliok "backend.set_health checked_* sick"',
        visit(label="miss", body="old"),
        visit("/", LOGIN, label="bypass"),
        TOO_OLD,
        visit(label="stale", body="old"),
        replies=[reply("old"), bypassed(), reply("new")],
        **SHORT,
    )


def test_without_any_replica_visitors_get_an_error_of_the_cache():
    run_script(
        visit(label="miss", status=503, body=NO_RESPONSE),
        visit("/", LOGIN, label="bypass", status=503, body=NO_RESPONSE),
        visit("/", method="POST", sends="a=1", label="bypass", status=503, body=NO_RESPONSE),
        visit("/", at="tunnel", label="miss", status=503, body=NO_RESPONSE),
        "client c2 -connect ${s1_sock} {\ntxreq\nrxresp\n} -run",
        replies=[reply()],
        replicas=[DEAD] * 2,
        probes=True,
    )


# Retries


def test_public_page_is_fetched_three_times_at_most():
    run_script(
        visit("/a", label="miss"),
        visit("/b", label="miss"),
        visit("/c", label="miss", status=504),
        replies=[CLOSES, CUT_OFF, reply(), reply(status=502), reply(status=503), reply(), *[reply(status=504)] * 3],
    )


def test_every_request_finds_the_one_worker_that_is_there():
    rounds = range(12)
    run_script(
        *(visit(f"/{number}", label="miss") for number in rounds),
        *(visit("/", LOGIN, label="bypass") for _ in rounds),
        *(visit("/", method="POST", sends="a=1", label="bypass") for _ in rounds),
        replies=[each for each in (reply(), bypassed(), reply(gets=['body == "a=1"'])) for _ in rounds],
        replicas=[DEAD, WORDPRESS, DEAD],
    )


@pytest.mark.parametrize("body", ["", "a=1"])
def test_chunked_body_reaches_wordpress(body):
    chunks = f'chunked "{body}"\n' * bool(body) + "chunkedlen 0"
    request = f'txreq -method POST -nolen -hdr "Transfer-Encoding: chunked"\n{chunks}'
    run_script(
        f"client c2 -connect ${{v1_inside_sock}} {{\n{request}\nrxresp\nexpect resp.status == 200\n}} -run",
        replies=[reply(gets=["method == POST", f"bodylen == {len(body)}"])],
    )


def test_request_that_may_have_written_is_never_sent_again():
    found = reply("", gets=["method == OPTIONS"])
    failed = {"label": "bypass", "status": 503, "body": None}
    run_script(
        visit("/?add-to-cart=1", **failed),
        visit("/", method="DELETE", **failed),
        visit("/", method="POST", sends="a=1", **failed),
        visit("/", method="PUT", sends="a=1", **failed),
        visit("/wp-cron.php", **failed),
        visit("/", "X-Haproof-Attempt: find", method="POST", sends="a=1", label="bypass"),
        visit("/last", label="miss"),
        replies=[
            found,
            CLOSES,
            found,
            CLOSES,
            CLOSES,
            CLOSES,
            bypassed(status=503),
            reply(),
            reply(gets=["url == /last"]),
        ],
    )


def test_withdrawal_drops_a_page_under_all_hosts_and_no_other():
    urls = ["/", "/?p=1", "/?p=12", "/it's/caf%C3%A9/", "/it's/caf%C3%A9/2/"]
    pages = [(url, at) for url in urls for at in ("inside", "tunnel")]

    def ban(pattern):
        return f"shell {{varnishadm -n ${{v1_name}} {shlex.quote(create_ban(pattern))}}}"

    run_script(
        *(visit(url, at=at, label="miss") for url, at in pages),
        *(ban(create_pattern(page)) for page in ("https://www.example.org/?p=1&utm_source=a", "/it's/café")),
        *(visit(url, at=at, label="miss" if url in urls[1::2] else "hit") for url, at in pages),
        ban(EVERYTHING),
        visit("/", label="miss"),
        replies=[reply()] * (len(pages) + 5),
    )


# Public reports of other caches


def test_two_shoppers_and_a_reader_share_no_cart():
    """https://github.com/EasyEngine/easyengine/pull/745; the shop has renamed its cart page."""
    private = "Cache-Control: no-cache, must-revalidate, max-age=0"
    run_script(
        visit("/basket/", label="miss", body="new session"),
        *(visit("/basket/", f"Cookie: wp_woocommerce_session_a={who}", label="bypass", body=who) for who in "ab"),
        visit("/basket/", label="miss", body="empty", gets=["http.Set-Cookie == <undef>"]),
        replies=[
            reply("neutral", "Set-Cookie: wp_woocommerce_session_a=neutral"),
            bypassed("new session", "Set-Cookie: wp_woocommerce_session_a=a"),
            *(bypassed(who) for who in "ab"),
            bypassed("empty", private),
        ],
    )


def test_readers_get_no_toolbar_after_a_visit_of_an_editor():
    """See https://github.com/keycdn/cache-enabler/issues/312."""
    run_script(
        visit("/", LOGIN, label="bypass", body="toolbar"), visit(label="miss"), replies=[bypassed("toolbar"), reply()]
    )


def test_draft_stays_forbidden_after_a_read_with_a_password():
    """https://github.com/WordOps/WordOps/pull/548; the site has renamed the prefix of its API."""
    run_script(
        visit("/api/wp/v2/posts/5", "Authorization: Basic YTpi", label="bypass", body="draft"),
        visit("/api/wp/v2/posts/5", label="miss", status=401),
        replies=[bypassed("draft", "Cache-Control: public, max-age=60"), reply(status=401), bypassed(status=401)],
    )


def test_post_that_one_reader_has_unlocked_asks_the_next_for_the_password():
    """See https://github.com/tlovett1/simple-cache/issues/72."""
    run_script(
        visit("/?p=5", "Cookie: wp-postpass_ab=hash", label="bypass", body="secret"),
        visit("/?p=5", label="miss", body="form"),
        replies=[bypassed("secret"), reply("form")],
    )


@pytest.mark.parametrize(("status", "header"), [(404, "A: b"), (302, "Location: /"), (200, "Cache-Control: private")])
def test_unpublished_page_is_gone_and_does_not_return_in_an_outage(status, header):
    """See https://github.com/roots/trellis/issues/1551."""
    run_script(
        visit(label="miss"),
        "delay 0.5",
        visit(label="miss", status=status, body="gone"),
        "delay 0.5",
        visit(label="miss", status=500, body="down"),
        replies=[
            reply(),
            *(one("gone", header, status=status) for one in (reply, bypassed)),
            reply("down", status=500),
        ],
        lifetime_s=0.3,
        grace_s=0.1,
    )


def test_cache_hides_no_outage_from_a_client_that_asks_for_wordpress():
    """See https://github.com/mosamlife/wpmgr/issues/291."""
    run_script(
        visit(label="miss"),
        visit("/", f"Cookie: {BYPASS_HEADERS['Cookie']}", label="bypass", status=500, body="no database"),
        visit(label="hit"),
        replies=[reply(), bypassed("no database", status=500)],
    )
