"""JSON logs, and the hosts of a log. `samples/` has the output of real servers for the same five requests."""

# ruff: noqa: F811 - `read` is a fixture
import json
from pathlib import Path

import pytest

from load.logs.files import LogUnreadable
from tests.load.test_load_access_log import MIDNIGHT_S, create_line, create_steady_log, read  # noqa: F401 - a fixture

SAMPLES, OWN = Path(__file__).with_name("samples"), {"site_hosts": ["example.org"]}
# The fields of Logpush's data set http_requests.
CLOUDFLARE = {
    "ClientRequestHost": "example.org",
    "ClientRequestMethod": "GET",
    "ClientRequestURI": "/",
    "EdgeResponseStatus": 200,
    "EdgeStartTimestamp": MIDNIGHT_S * 10**9,
    "RayID": "3a6050bcbe121a87",
}


def create_record(**fields):
    return json.dumps(CLOUDFLARE | fields) + "\n"


def create_host_log(host, rate):
    return "".join(f"{host} {line}" for line in create_steady_log(rate, (f"/{rate}/",)).splitlines(keepends=True))


@pytest.mark.parametrize("name", ["caddy-2.6", "caddy-2.11", "traefik-3.7"])
@pytest.mark.parametrize(
    "wrap", [str, "[pod/a/b] {}".format, lambda line: json.dumps({"log": line, "stream": "stdout"})]
)
def test_real_server_counts_a_page_and_a_visitor_who_left_but_no_probe_and_no_other_host(read, name, wrap):
    log = read("\n".join(map(wrap, (SAMPLES / f"{name}.txt").read_text().splitlines())), **OWN)
    assert (log.requests, log.pages, log.other_pages, log.unreadable) == (5, 2, 1, 0)
    assert (log.replay.pages, log.replay.assets) == (("/caf%C3%A9/?p=1&paged=2",), ("/a.css",))
    assert f"{log.peak.began:%F %H}" == "2027-01-05 21"


def test_routers_of_traefik_stand_for_hosts(read):
    text = (SAMPLES / "traefik-3.7-common.txt").read_text()
    with pytest.raises(LogUnreadable, match=r"3  blog@file\n +1  cloud@file\nAdd --log-host"):
        read(text, **OWN)
    assert read(text, chosen_hosts=["cloud@file"]).replay.pages == ("/apps/",)


@pytest.mark.parametrize(
    "time",
    [
        *(MIDNIGHT_S, MIDNIGHT_S + 0.5, MIDNIGHT_S * 1000.0, MIDNIGHT_S * 10**9, f"{MIDNIGHT_S}.5"),
        *("2026-12-25T00:00:00Z", "2026-12-25T00:00:00.123456789Z", "2026-12-25T01:00:00.483+0100"),
        *("2026/12/25 00:00:00.057", "25/Dec/2026:00:00:00 +0000"),
    ],
)
def test_each_format_of_time(read, time):
    assert read(create_record(EdgeStartTimestamp=time)).peak.began.timestamp() == MIDNIGHT_S


@pytest.mark.parametrize(
    ("fields", "pages"),
    [
        ({"ClientRequestSource": "eyeball", "ParentRayID": "00", "WorkerSubrequest": False}, 2),
        ({"EdgeResponseStatus": 522, "ParentRayID": "", "ClientRequestSource": None}, 2),
        ({"ClientRequestSource": "earlyHintsCache", "EdgeResponseStatus": 504}, 1),
        ({"WorkerSubrequest": True}, 1),
        ({"ParentRayID": "3a6050bcbe121a86"}, 1),
        ({"ClientRequestUserAgent": "haproof"}, 1),
    ],
)
def test_requests_of_cloudflare_itself_do_not_count(read, fields, pages):
    assert read(create_record() + create_record(**fields)).pages == pages


def test_missing_field_is_named(read):
    with pytest.raises(LogUnreadable, match="line 1: expected the field EdgeResponseStatus"):
        read(create_record().replace("EdgeResponseStatus", "OriginResponseStatus"))


@pytest.mark.parametrize("value", [None, [], {"a": 1}, float("nan"), float("inf"), "\ud800"])
@pytest.mark.parametrize("name", ["ClientRequestURI", "EdgeResponseStatus", "EdgeStartTimestamp"])
def test_value_of_another_type_is_an_unreadable_line(read, name, value):
    log = read(create_record() + create_record(**{name: value}))
    assert (log.pages, log.unreadable) == (1, 1)


@pytest.mark.parametrize(
    "line",
    [
        'HOST:443 192.0.2.1 - - TIME "GET PATH HTTP/1.1" 200 5 "https://a.example/" "Jetpack by WordPress.com"',
        '[pod/a/b] HOST 2001:db8::1 - ann.lee TIME "GET PATH HTTP/1.1" 200 5',
        '192.0.2.1 - - TIME "GET http://HOST:8080PATH HTTP/1.1" 200 5 "-" "-"',
        '192.0.2.1 - - TIME HOST "GET PATH HTTP/1.1" 200 5 "-" "-"',
        '192.0.2.1 - - TIME "GET PATH HTTP/1.1" 200 5 "-" "Jetpack by WordPress.com" "192.0.2.2" "HOST" rt=0.1',
        '192.0.2.1 - - TIME "GET PATH HTTP/1.1" 200 5 "-" "-" host=HOST',
        '192.0.2.1 - - TIME "GET PATH HTTP/1.1" 200 5 "-" "-" 81 0.002 [HOST] [] 10.0.0.3:80 5 0.002 200 4f',
        'HOST 192.0.2.1 TIME GET "PATH" HTTP/1.1 200 "-" "-" - "/index.php" - 5',
        'TIME - - 200 - GET https HOST "PATH" [Client 192.0.2.1] [Length 5] "Firefox/1" "-"',
    ],
)
def test_only_the_own_host_counts_wherever_a_line_names_it(read, line):
    line = line.replace("TIME", "[25/Dec/2026:00:00:00 +0000]")
    hosts = {"example.org": "/a/", "WWW.Example.org": "/b/", "cloud.example.org": "/c/"}
    log = read("\n".join(line.replace("HOST", host).replace("PATH", path) for host, path in hosts.items()), **OWN)
    assert (log.replay.pages, log.other_pages) == (("/a/", "/b/"), 1)


@pytest.mark.parametrize("start", ["crawl.example.net - ann.lee", "2026-12-25T00:00:00Z stdout F 192.0.2.1 - -"])
def test_client_is_no_host(read, start):
    assert read(f'{start} [25/Dec/2026:00:00:00 +0000] "GET / HTTP/1.1" 200 5', **OWN).hosts == ()


@pytest.mark.parametrize(
    ("rates", "options", "rate"),
    [
        ({"old.example": 2}, OWN, 2),
        ({"example.org": 1, "example.net": 2, "a.example": 4}, {"site_hosts": ["example.org", "example.net"]}, 3),
        ({"example.org": 1, "example.net": 2, "a.example": 4}, OWN | {"chosen_hosts": ["example.net", "a.example"]}, 6),
        ({"example.org": 1, "": 2}, OWN | {"chosen_hosts": ["-"]}, 2),
    ],
)
def test_hosts_that_need_no_guess(read, rates, options, rate):
    assert read("".join(create_host_log(*pair) for pair in rates.items()), **options).peak.rate == rate


@pytest.mark.parametrize(
    ("rates", "options"),
    [
        ({"a.example": 1, "b.example": 2}, OWN),
        ({"example.org": 1, "": 2}, OWN),
        ({"a.example": 1, "": 2}, OWN),
        ({"192.0.2.9:80": 1, "a.example": 2}, {"site_hosts": ["192.0.2.9"]}),
        ({"a.example": 1, "b.example": 2}, {"chosen_hosts": ["a.example", "typo.example"]}),
    ],
)
def test_guess_between_hosts_is_a_question(read, rates, options):
    with pytest.raises(LogUnreadable, match=r"host\n +600  \S+.*\n +300  \S+\nAdd --log-host HOST"):
        read("".join(create_host_log(*pair) for pair in rates.items()), **options)


def test_other_host_does_not_stand_in_for_a_site_without_pages(read):
    with pytest.raises(LogUnreadable, match="Add --log-host"):
        read(f"example.org {create_line(status=301)}" + create_host_log("a.example", 1), **OWN)


def test_scanner_for_open_proxies_raises_no_question(read):
    log = read(create_steady_log(1) + create_line("http://a.example/x/") + create_line("http://b.example/x/"), **OWN)
    assert (log.peak.rate, set(log.replay.pages)) == (1, {"/"})


def test_proxy_and_its_server_do_not_count_a_visitor_twice(read):
    def create_proxy_log(start_s):
        return "".join(create_record(EdgeStartTimestamp=start_s + second) for second in range(300))

    assert read(create_host_log("example.org", 2) + create_proxy_log(MIDNIGHT_S + 300)).peak.rate == 2
    with pytest.raises(LogUnreadable, match="Cloudflare and a web server have logged pages at the same time"):
        read(create_host_log("example.org", 2) + create_proxy_log(MIDNIGHT_S))
