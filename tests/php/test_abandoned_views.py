"""The real Apache drops page views whose visitors have left while they waited, and nothing else."""

import socket
from contextlib import ExitStack, contextmanager

import pytest

from common.poll import poll
from lab.mirror.recipes.wordpress import WordPress
from lab.mirror.store import builds
from lab.paths import Paths
from tests.support.live_site import VIP, live_site, private_network, use_loopback

pytestmark = pytest.mark.emulation
# Notes each request that reaches plugins. `block` keeps the only process of Apache busy while its file exists.
PLUGIN = """
file_put_contents(ABSPATH . 'loaded', ($_SERVER['HTTP_X_NAME'] ?? '') . "\\n", FILE_APPEND);
while ($_SERVER['REQUEST_URI'] === '/index.php/block' && @fopen(ABSPATH . 'block', 'r')) usleep(20000);
add_action('template_redirect', fn() => $_SERVER['REQUEST_URI'] === '/index.php/callback/' && exit, 0);
"""
DROPPED = {
    "front page": ("GET /", ""),
    "post": ("GET /?p=1", ""),
    "another search": ("GET /?s=other&utm_source=mail", ""),
    "statistics": ("GET /", "Cookie: _ga=1\r\n"),
}
KEPT = {
    "form": ("POST /", "Content-Length: 0\r\n"),
    "cron": ("GET /wp-cron.php", ""),
    "runner": ("GET /wp-admin/admin-ajax.php?action=as_async_request_queue_runner", ""),
    "cart": ("GET /?add-to-cart=1", ""),
    "nonce": ("GET /?p=1&_wpnonce=1", ""),
    "callback": ("GET /index.php/callback/", ""),
    "API": ("GET /?rest_route=/", ""),
    "login": ("GET /", "Cookie: wordpress_logged_in_1=a\r\n"),
    "session": ("GET /", "Cookie: _ga=1; PHPSESSID=a\r\n"),
    "password": ("GET /", "Authorization: Basic YTpi\r\n"),
}


@pytest.fixture(scope="module")
def site(environment, tmp_path_factory):
    builds(Paths.default()).ensure(WordPress(), {}, print)
    environment = use_loopback(environment, tmp_path_factory.mktemp("secrets")).model_copy(update={"mail": None})
    with private_network(), live_site(environment, tmp_path_factory.mktemp("site")) as site, site.plugin(PLUGIN):
        site.replace(args=["apache2-foreground", "-c", "MaxRequestWorkers 1", "-c", "Include /etc/haproof/apache.conf"])
        for line, headers in (*DROPPED.values(), *KEPT.values()):  # the replica has seen them all
            with send("", line.replace("other", "word"), headers) as connection:
                assert read_status(connection) != 503
        yield site


def send(name, line="GET /", headers=""):
    connection = socket.create_connection((str(VIP), 80), timeout=60)
    connection.sendall(
        f"{line} HTTP/1.1\r\nHost: {VIP}\r\nX-Name: {name}\r\nConnection: close\r\n{headers}\r\n".encode()
    )
    return connection


def read_status(connection):
    with connection.makefile("rb") as response:
        return int(response.read().split()[1])


@contextmanager
def outage(site):
    """Requests of the block wait in the listen backlog. Yields a list that then gets the names of those that ran."""
    loaded, names = site.volume / "loaded", []
    loaded.unlink(missing_ok=True)
    (site.volume / "block").touch()
    with ExitStack() as stack:
        stack.enter_context(send("block", "GET /index.php/block"))
        poll("the blocking request", loaded.exists, timeout_s=30, interval_s=0.02)
        second = int(loaded.stat().st_mtime)
        yield names
        last = stack.enter_context(send("waiting"))
        poll(
            "the next second",
            lambda: loaded.touch() or loaded.stat().st_mtime > second + 1,
            timeout_s=5,
            interval_s=0.1,
        )
        (site.volume / "block").unlink()
        assert read_status(last) == 200
    names += loaded.read_text().splitlines()


def test_only_page_views_are_dropped(site):
    with outage(site) as loaded:
        for name, request in (DROPPED | KEPT).items():
            send(name, *request).close()
    assert set(loaded) - {""} == {"block", *KEPT, "waiting"}


def test_visitor_behind_a_proxy_is_dropped_only_after_leaving(site):
    forwarded = "X-Forwarded-For: 192.0.2.9\r\n"
    with ExitStack() as stack:
        with outage(site) as loaded:
            send("left", headers=forwarded).close()
            connection = stack.enter_context(send("stayed", headers=forwarded))
        assert read_status(connection) == 200
    assert "left" not in loaded


def test_view_is_dropped_after_a_reset(site):
    with outage(site) as loaded, send("reset") as connection:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, bytes([1, 0, 0, 0, 0, 0, 0, 0]))
    assert "reset" not in loaded


def test_loopback_request_that_waits_for_no_response_runs(site):
    request = "['blocking' => false, 'timeout' => 0.5, 'user-agent' => 'plugin', 'headers' => 'X-Name: loopback']"
    code = f"require 'wp-load.php'; wp_remote_get(home_url('/'), {request});"
    with outage(site) as loaded:
        assert site.execute(None, None, None, ["php", "-r", code]).exit_code == 0
    assert "loopback" in loaded


def test_half_closed_client_is_served_without_a_queue(site):
    with send("half") as connection:
        connection.shutdown(socket.SHUT_WR)
        assert read_status(connection) == 200
