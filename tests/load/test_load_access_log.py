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

from load import access_log
from load.access_log import LogUnreadable, read_access_log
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
    def read_content(content, folder="/"):
        (tmp_path / "log").write_bytes(content.encode() if isinstance(content, str) else content)
        return read_access_log(tmp_path / "log", folder)

    return read_content


@pytest.mark.parametrize("start_s", [-1000, -152.5, 33])
def test_planted_peak_is_found_at_any_time_and_in_any_order(read, start_s):
    times_s = [*range(-1800, 1800), *(start_s + number / 5 for number in range(1500))]
    lines = [create_line(path, MIDNIGHT_S + at_s) for at_s in times_s for path in ("/a/", "/a.css?ver=1")]
    random.Random(1).shuffle(lines)
    log = read("".join(lines))
    assert (log.peak_rate, log.replay.assets_per_page) == (pytest.approx(6, rel=0.02), 1)
    assert log.peak_at.timestamp() == pytest.approx(MIDNIGHT_S + start_s, abs=5)


@pytest.mark.parametrize(
    ("keys", "rate"),
    [
        ({"path": "/a/?utm_source=newsletter&fbclid=1"}, 2),
        ({"status": 304}, 2),
        ({"status": 499}, 2),
        ({"status": 503}, 2),
        ({"status": 404}, 1),
        ({"path": "/?wc-ajax=1"}, 1),
    ],
)
def test_peak_counts_visitors_of_a_campaign_and_those_whom_the_site_failed(read, keys, rate):
    log = read(create_steady_log(1) + "".join(create_line(at_s=MIDNIGHT_S + second, **keys) for second in range(300)))
    assert (log.peak_rate, set(log.replay.pages), log.left_out) == (rate, {"/"}, 300)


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
    log = read("".join(lines), "/blog/")
    assert (log.replay.pages, log.left_out, log.unreadable) == (tuple(public), 13, 2)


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
    assert (log.replay.pages, log.peak_at.timestamp()) == (("/caf%C3%A9/",), MIDNIGHT_S)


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
    assert read(data).peak_rate == 2
    with pytest.raises(LogUnreadable, match="log cannot be read"):
        read(data[:-20])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ('{"uri": "/"}\n' * 2 + create_line(), "2 of 3 lines cannot be read; expected the common or combined log"),
        (create_line().replace("25/Dec", "31/Feb"), "1 of 1 lines cannot be read"),
        (create_line().replace('" 200', '" 200.123 471 404'), "1 of 1 lines cannot be read"),
        (create_line(status=301), "none of its 1 lines is a GET of a public page"),
        ("", "none of its 0 lines"),
    ],
)
def test_log_without_traffic_is_one_clear_error(read, content, message):
    with pytest.raises(LogUnreadable, match=message):
        read(content)


def test_sample_of_a_large_log_keeps_its_mix_and_its_rare_pages(read, monkeypatch):
    monkeypatch.setattr(access_log, "SAMPLE_MAX", 500)
    pages = read(create_line() * 3000 + "".join(create_line(f"/{number}/") for number in range(1000))).replay.pages
    assert (len(pages), len(set(pages))) == (500, pytest.approx(125, rel=0.25))


def test_run_replays_the_log_at_its_peak_and_keeps_no_address_or_path(session, tmp_path):  # noqa: F811
    (tmp_path / "log").write_text(create_steady_log(4, ("/?s=rare-illness", "/a.css")))
    with serve(lambda *_: create_page()) as site:
        options = ("--access-log", str(tmp_path / "log"), "--duration", "1", "--out", str(tmp_path / "run"))
        result = run_command("run", "--to", site.url, *options)
    assert sorted(site.paths) == ["/"] * 2 + ["/?s=rare-illness"] * 4 + ["/a.css"] * 4
    stored = result.output + "".join(file.read_text() for file in (tmp_path / "run").iterdir())
    assert ("a peak of 4 pages per second" in stored, ADDRESS in stored, "illness" in stored) == (True, False, False)


def test_peak_of_a_log_needs_permission_like_any_rate(session, tmp_path):  # noqa: F811
    (tmp_path / "log").write_text(create_steady_log(11))
    result = run_command("run", "--access-log", str(tmp_path / "log"), "--dry-run")
    assert (result.exit_code, "may overload the site (11 visitors per second)" in result.output) == (2, True)


def test_peak_that_fits_only_the_healthy_site_fails_the_search(search, tmp_path):  # noqa: F811
    (tmp_path / "log").write_text(create_steady_log(12))
    result = search(TwoTiers(), "--visits", "", "--access-log", str(tmp_path / "log"))
    assert (result.code, result.data["peak_rate"]) == (1, 12)
    assert result.texts[0].startswith("Only with all machines")
