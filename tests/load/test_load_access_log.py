"""The peak and the pages of an access log, and their replay."""

import bz2
import gzip
import lzma
import random
import shutil
import subprocess
import time
from datetime import UTC, datetime

import pytest

from load.access_log import read_access_log
from load.logs import traffic
from load.logs.files import LogUnreadable
from tests.load.test_load_capacity import TwoTiers, search  # noqa: F401 - a fixture
from tests.load.test_load_command import run_command, session  # noqa: F401 - a fixture
from tests.load.test_load_visitors import create_page, serve

MIDNIGHT_S, ADDRESS = int(datetime(2026, 12, 25, tzinfo=UTC).timestamp()), "203.0.113.77"


def create_line(path="/", at_s=MIDNIGHT_S, status=200, method="GET", agent="Firefox"):
    at = time.strftime("%d/%b/%Y:%H:%M:%S +0000", time.gmtime(at_s))
    return f'{ADDRESS} - - [{at}] "{method} {path} HTTP/1.1" {status} 512 "-" "{agent}"\n'


def create_steady_log(rate, paths=("/",)):
    return "".join(create_line(path, MIDNIGHT_S + number / rate) for number in range(300 * rate) for path in paths)


@pytest.fixture
def read(tmp_path):
    def read_content(content, **options):
        (tmp_path / "log").write_bytes(content.encode() if isinstance(content, str) else content)
        return read_access_log(tmp_path / "log", **options)

    return read_content


@pytest.mark.parametrize("start_s", [-1000, -152.5, 33])
def test_planted_peak_is_found_at_any_time_and_in_any_order(read, start_s):
    times_s = [*range(-1800, 1800), *(start_s + number / 5 for number in range(1500))]
    lines = [create_line(path, MIDNIGHT_S + at_s) for at_s in times_s for path in ("/a/", "/a.css?ver=1")]
    random.Random(1).shuffle(lines)
    log = read("".join(lines))
    assert (log.peak.rate, log.replay.assets_per_page) == (pytest.approx(6, rel=0.02), 1)
    assert log.peak.began.timestamp() == pytest.approx(MIDNIGHT_S + start_s, abs=5)


@pytest.mark.parametrize(
    ("keys", "rate"),
    [
        ({"path": "/a/?utm_source=newsletter&fbclid=1"}, 2),
        ({"status": 304}, 2),
        ({"status": 499}, 2),
        ({"status": 503}, 2),
        ({"status": 429}, 2),
        *(({"path": path}, 2) for path in ("/a/?ref=news", "/?lang=de", "/?add-to-cart=1", "/a.php", "//a/")),
        *(({"path": path}, 2) for path in ("/?wc-ajax=1", "/wp-json/wp/v2/posts", "/wp-admin/", "/wp-login.php")),
        *(({"path": path}, 2) for path in ("/members/ann.lee", "/menu.pdf")),
        ({"path": "/wp-comments-post.php", "method": "POST", "status": 302}, 2),
        *(({"status": status}, 1) for status in (301, 302, 403, 404)),
        *(({"method": method}, 1) for method in ("HEAD", "OPTIONS")),
        *(({"path": path}, 1) for path in ("/a.ttf", "/a.css?v=2", "/wp-cron.php?doing_wp_cron=1", "/cdn-cgi/rum")),
        *(({"path": path, "method": "POST"}, 1) for path in ("/xmlrpc.php", "/wp-login.php")),
        *(
            ({"agent": agent}, 1)
            for agent in ("Uptime-Kuma/1.23", "WordPress/6.8; https://example.org", "haproof-load")
        ),
        ({"agent": "Mozilla/5.0+(compatible; UptimeRobot/2.0; http://www.uptimerobot.com/)"}, 1),
    ],
)
def test_peak_counts_all_visitors_and_nobody_else(read, keys, rate):
    log = read(create_steady_log(1) + "".join(create_line(at_s=MIDNIGHT_S + second, **keys) for second in range(300)))
    assert (log.peak.rate, set(log.replay.pages), log.left_out) == (rate, {"/"}, 300)


def test_rush_that_cannot_be_replayed_is_the_peak(read):
    quiet = "".join(create_line("/about/", MIDNIGHT_S + at_s) for at_s in range(300, 3600, 5))
    log = read(quiet + create_steady_log(3, ("/launch/?ref=news", "/launch/?lang=de")))
    assert (log.peak.rate, set(log.replay.pages)) == (6, {"/about/"})


def test_safe_paths_stand_in_for_the_others(read):
    log = read(
        create_steady_log(1, ("/blog/?lang=de", "/blog/a.css", "/blog/b.css?v=2", "/blog/c.ttf")), folder="/blog/"
    )
    assert (log.replay.pages, set(log.replay.assets), log.replay.assets_per_page) == (("/blog/",), {"/blog/a.css"}, 3)


def test_log_of_less_than_five_minutes_has_its_own_rate(read):
    log = read("".join(create_line(at_s=MIDNIGHT_S + second) for second in range(60)))
    assert "a peak of 1 pages per second, for 60 s" in log.describe()


def test_only_public_pages_are_replayed(read):
    public = ["/blog/", "/blog/?s=plums&paged=2", "/blog/index.php?p=1", "/blog/caf%C3%A9/"]
    private = [
        "film.mp4",
        "?p=1&utm_source=a",
        "?add-to-cart=1",
        "?p=1&key=secret",
        "wp-cron.php",
        "wp-cron%2Ephp",
        "wp-admin/",
        "../shop/",
    ]
    lines = [
        *map(create_line, [*public, *(f"/blog/{path}" for path in private), "/shop/"]),
        create_line("/blog/a/", method="POST"),
        create_line("/blog/b/", status=404),
        create_line("/blog/c/", agent="kube-probe/1.37"),
        create_line("/blog/d/", agent="Mozilla/5.0 (compatible; haproof-crawler)"),
        "AH00558: apache2: Could not reliably determine the server's name\n",
        "x" * 100_000,
    ]
    log = read("".join(lines), folder="/blog/")
    assert (log.replay.pages, log.left_out, log.unreadable) == (tuple(public), 13, 0)


@pytest.mark.parametrize(
    "line",
    [
        # After allinurl/goaccess 1109 and 1635. In the first, the size follows the request, and looks like a status.
        'remote=192.0.2.1 [25/Dec/2026:00:00:00 +0000] status=404 host=example.org request="GET /a/ HTTP/1.1" 200 "-"',
        "25/Dec/2026:00:00:00 +0000|192.0.2.1|GET /a/ HTTP/1.1|200|-|192.0.2.2",
    ],
)
def test_other_formats_are_refused_and_not_misread(read, line):
    with pytest.raises(LogUnreadable, match="expected the common or combined log format"):
        read(f"{line}\n" * 10)


@pytest.mark.parametrize(
    "line",
    [
        'example.org:443 2001:db8::1 - ann [25/Dec/2026:01:00:00 +0100] "GET /café/ HTTP/2.0" 200 5',
        r'192.0.2.1, 192.0.2.2 - - [24/Dec/2026:19:00:00 -0500] "GET /caf\xC3\xA9/ HTTP/1.1" 200 5 "-" "a \"b\""',
        '192.0.2.1 - - [25/Dec/2026:00:00:00 +0000] "GET http://example.org/caf%C3%A9/ HTTP/1.1" 200 5 "-" "-"',
        '[pod/wordpress-1/wordpress] 192.0.2.1 - - [2026-12-25T00:00:00+00:00] "GET /caf%C3%A9/ HTTP/1.1" 200 5',
        '192.0.2.1 - - [25/Dec/2026:09:00:00 +0900] [0.003] [PORT 80] "GET /café/ HTTP/1.1" 200 5 "-" "-"',
        '"192.0.2.1" - "-" "[25/DEC/2026:00:00:00 +0000]" "GET /café/ HTTP/1.0" "200" "5" "-" "-"',
        'example.org 192.0.2.1 [25/Dec/2026:00:00:00 +0000] GET "/café/" HTTP/1.1 200 "-" "-" - "/index.php" - 5',
        '[25/Dec/2026:00:00:00 +0000] - - 200 - GET https example.org "/café/" [Client 192.0.2.1] [Length 5]',
        # After reports to GoAccess: allinurl/goaccess 2053, 1546, 1660 and 1352.
        '[25/Dec/2026:00:00:00 +0000] 200 - GET http example.org "/café/" [Client 192.0.2.1] [Length 5] [Gzip -]',
        '192.0.2.1 - - [25/Dec/2026:00:00:00 +0000]  "GET /café/ HTTP/1.1" 200 5 "-" "-" 1.2 "192.0.2.2, 192.0.2.2"',
        '192.0.2.1 - - [25/Dec/2026:00:00:00 +0000] "GET /café/ HTTP/1.1" 200 5 "-" "-" 7 "web" "http://10.0.0.3" 2ms',
        '127.0.0.1 192.0.2.1, 2001:db8::1 - [24/Dec/2026:19:00:00 -0500] "GET /café/ HTTP/1.1" 200 - "-" "-"',
    ],
)
def test_formats_of_apache_nginx_and_varnish(read, line):
    log = read(line)
    assert (log.replay.pages, log.peak.began.timestamp()) == (("/caf%C3%A9/",), MIDNIGHT_S)


def test_requests_of_scanners_are_read_and_left_out(read):
    requests = ["", "-", "MGLNDD_192.0.2.1_443", r"\x16\x03\x01", "GET /?s=a&function=b c HTTP/1.1", "a" * 16_000]
    log = read(create_line(r"/?s=\"a\"") + "".join(create_line().replace("GET / HTTP/1.1", one) for one in requests))
    assert (log.replay.pages, log.left_out, log.unreadable) == (("/?s=%22a%22",), 6, 0)


def compress_by_zstd(data):
    if not shutil.which("zstd"):
        pytest.skip("needs zstd")
    return subprocess.run(["zstd"], input=data, capture_output=True, check=True).stdout


@pytest.mark.parametrize("compress", [gzip.compress, bz2.compress, lzma.compress, compress_by_zstd])
def test_compressed_log_is_read_whole_or_not_at_all(read, compress):
    data = compress(create_steady_log(2).encode())
    assert read(data).peak.rate == 2
    with pytest.raises(LogUnreadable, match="log cannot be read"):
        read(data[:-20])
    with pytest.raises(LogUnreadable, match="log cannot be read"):
        read(data[:30] + bytes(byte ^ 0xFF for byte in data[30:60]) + data[60:])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('{"uri": "/"}\n' * 2 + create_line(), "2 lines cannot be read, .*\n.*log, line 1: expected the common"),
        (create_line().replace("25/Dec", "31/Feb"), "log, line 1: its date does not exist"),
        (create_line().replace('" 200', '" 200.123 471 404'), "log, line 1: expected the common"),
        (create_line(status=301), "none of its 1 requests is a visitor's page"),
        (create_line().encode("utf-16"), "in UTF-8"),
        ("", "none of its 0 requests"),
    ],
)
def test_log_without_traffic_is_one_clear_error(read, content, message):
    with pytest.raises(LogUnreadable, match=message):
        read(content)


@pytest.mark.parametrize(
    "message",
    [
        "[Tue Dec 01 00:00:00.1 2026] [php:warn] [pid 20] [client 192.0.2.1:4000] PHP Warning:  Undefined array key",
        '2026/12/25 00:00:00 [error] 7#7: *1 upstream timed out, client: 192.0.2.1, request: "GET / HTTP/1.1"',
        '127.0.0.1 -  25/Dec/2026:00:00:00 +0000 "GET /index.php" 200',
        "#0 /var/www/html/index.php(17): require()",
        '{"level":"error","ts":1798156800,"logger":"http.log.error","msg":"dial tcp","status":502,'
        '"request":{"method":"GET","host":"example.org","uri":"/"}}',
    ],
)
def test_messages_of_a_server_may_outnumber_the_requests(read, message):
    log = read(create_steady_log(1).replace("\n", f"\n{message}\n{message}\n"))
    assert (log.peak.rate, log.unreadable) == (1, 0)


@pytest.mark.parametrize("other", [b"25/Dec/2026:00:00:00 +0000|GET /a/ HTTP/1.1|200", b"\x1f\x8b\x08\0", b'{"ts":1,'])
def test_lines_that_could_hide_a_peak_are_refused(read, other):
    log = create_steady_log(1).encode()
    assert "3 more lines could not be read" in read(log + (other + b"\n") * 3).describe()
    with pytest.raises(LogUnreadable, match=r"30 lines cannot be read, so the peak is unknown.*\n.*line 301"):
        read(log + (other + b"\n") * 30)


def test_sample_of_a_large_log_keeps_its_mix_and_its_rare_pages(read, monkeypatch):
    monkeypatch.setattr(traffic, "SAMPLE_MAX", 500)
    pages = read(create_line() * 3000 + "".join(create_line(f"/{number}/") for number in range(1000))).replay.pages
    assert (len(pages), len(set(pages))) == (500, pytest.approx(125, rel=0.25))


@pytest.mark.slow
def test_run_replays_the_log_at_its_peak_and_keeps_no_address_or_path(session, tmp_path):  # noqa: F811
    (tmp_path / "log").write_text(create_steady_log(4, ("/?s=rare-illness", "/a.css")))
    with serve(lambda *_: create_page()) as site:
        options = ("--access-log", str(tmp_path / "log"), "--duration", "1", "--out", str(tmp_path / "run"))
        result = run_command("run", "--to", site.url, *options)
    assert sorted(site.paths) == ["/"] * 2 + ["/?s=rare-illness"] * 4 + ["/a.css"] * 4
    stored = result.output + "".join(file.read_text() for file in (tmp_path / "run").iterdir())
    assert ("a peak of 4 pages per second" in stored, ADDRESS in stored, "illness" in stored) == (True, False, False)


def test_public_host_counts_in_a_run_at_the_virtual_address(session, tmp_path):  # noqa: F811
    host = session.environment.edge.public_host
    (tmp_path / "log").write_text(create_steady_log(1, (f"http://{host}/", "http://cloud.example/")))
    assert "a peak of 1 pages" in run_command("run", "--access-log", str(tmp_path / "log"), "--dry-run").output


def test_peak_of_a_log_needs_permission_like_any_rate(session, tmp_path):  # noqa: F811
    (tmp_path / "log").write_text(create_steady_log(11))
    result = run_command("run", "--access-log", str(tmp_path / "log"), "--dry-run")
    assert (result.exit_code, "may overload the site (11 visitors per second)" in result.output) == (2, True)


def test_peak_that_fits_only_the_healthy_site_fails_the_search(search, tmp_path):  # noqa: F811
    (tmp_path / "log").write_text(create_steady_log(12))
    result = search(TwoTiers(), "--visits", "", "--access-log", str(tmp_path / "log"))
    assert (result.code, result.data["peak_rate"]) == (1, 12)
    assert result.texts[0].startswith("Only with all machines")
