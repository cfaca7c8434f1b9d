"""Who answers at site.url: the site, or something in front of it."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from environments.site import Site
from health.existing_front_page import read_front_page
from health.part_state import PartState
from tests.support.existing_site import serve_by_https, serve_site
from tests.support.served import run_server

BLOG, HIT = "<img src='/wp-content/a.png'>A post about a captcha", {"CF-Cache-Status": "HIT"}


def read(*replies):
    """The last reply is repeated."""
    waiting = list(replies)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status, headers, text = waiting.pop(0) if waiting else replies[-1]
            self.send_response_only(status)
            for header in headers.items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(f"<html><body>{text}</body></html>".encode())

    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as server:
        return read_front_page(Site(url=f"http://127.0.0.1:{server.server_port}"))


@pytest.mark.parametrize(
    ("reply", "state", "is_mistake"),
    [
        ((200, {}, BLOG), "healthy", False),
        ((503, {}, "no healthy upstream"), "HTTP 503", False),
        ((302, {"Location": "/wp-login.php?redirect_to=/"}, ""), "behind a login", True),
        ((302, {"Location": "https://id.example.org/cdn-cgi/access/login/blog"}, ""), "behind a login", True),
        ((301, {"Location": "https://www.example.org/"}, ""), "correct site.url", True),
        ((401, {"WWW-Authenticate": "Basic"}, ""), "behind a login", True),
        ((200, {}, "Welcome <input type='password'>"), "login page", True),
        ((403, {"cf-mitigated": "challenge"}, ""), "bot check", True),
        ((200, {}, "Making sure you're not a bot!"), "bot check", True),
    ],
)
def test_cause_is_named(reply, state, is_mistake):
    page = read(reply)
    assert (state in str(page.state), page.is_mistake, page.doubt) == (True, is_mistake, "")


def test_page_of_a_cache_or_a_proxy_is_not_the_site():
    assert read((200, HIT, BLOG), (502, {}, "")).state == PartState("HTTP 502")
    assert read((200, HIT, BLOG)).is_stored
    assert "no sign of WordPress" in read((200, {}, "Welcome to nginx")).doubt


@pytest.mark.slow
def test_own_ca_is_a_mistake_in_the_file_and_no_failed_promise(tmp_path):
    with serve_site(tmp_path) as site, serve_by_https(site) as (site.url, _):
        site.write_file()
        code, output = site.run("check")
    assert (code, "site.ca" in output, "!!!" in output) == (2, True, False), output
    assert max(map(len, output.splitlines())) <= 80


def test_address_without_a_scheme_gets_one():
    with pytest.raises(ValueError, match=r"write https://blog\.example\.org"):
        Site(url="blog.example.org")
