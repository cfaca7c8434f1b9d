"""Visits of readers and editors to an emulated WordPress, which checks logins as strictly as the real one."""

import json
import random
import sqlite3
import threading
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.cookies import SimpleCookie
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock
from urllib.parse import parse_qs, urlsplit

import pytest
import requests

from environments.model import Visit
from load.leftovers import build_comment_cleanup, delete_written_content
from load.plan import Editor
from load.results.objective import summarize_record
from load.results.record import RequestTotals, read
from load.run import run
from load.workers import visit
from load.workers.arrivals import Shape, build_segments
from load.workers.visit import (
    COMMENT_MARK,
    OK,
    EditorJourneys,
    RequestFailed,
    find_assets,
    find_post_links,
)
from tests.load.test_load import HEADER, create_plan
from tests.support.served import run_server

PAGE = """<link rel='stylesheet' href='http://x/wp-includes/style.css?ver=6'><script src="/wp.js"></script>
<img src="//elsewhere.org/a.png"><a href="http://x/?p=12">A post</a><a href='http://x/?p=13'>Another</a>
<input type='hidden' name='comment_post_ID' value='12' id='comment_post_ID' /></html>"""
EDITOR = Editor(user="editor", password="word")
MARK = "haproof-drill-load-"


# The emulated WordPress


@dataclass
class BlogState:
    """What the emulated WordPress stores, and how often each path was requested."""

    posts: dict[int, dict[str, str]] = field(default_factory=dict)
    media: list[bytes] = field(default_factory=list)
    comments: list[str] = field(default_factory=list)
    logins: set[str] = field(default_factory=set)
    request_counts: Counter[str] = field(default_factory=Counter)
    lock: threading.Lock = field(default_factory=threading.Lock)


class Blog(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 256
    state: BlogState


class WordPressHandler(BaseHTTPRequestHandler):
    """Without a login, redirects from the administration and rejects REST requests. Each nonce belongs to one login."""

    protocol_version = "HTTP/1.1"
    server: Blog

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        with self.server.state.lock:
            self.server.state.request_counts[f"GET {url.path}"] += 1
            if url.path == "/wp-admin/admin-ajax.php":
                self._respond(
                    200 if self._find_login() else 400, f"nonce-{self._find_login()}" if self._find_login() else "0"
                )
            elif url.path.startswith("/wp-admin/"):
                number = parse_qs(url.query).get("post", [""])[0]
                exists = not number or int(number) in self.server.state.posts
                self._respond((200 if exists else 404) if self._find_login() else 302, "the administration")
            else:
                self._respond(200, PAGE)

    def do_POST(self) -> None:
        url, body = urlsplit(self.path), self.rfile.read(int(self.headers["Content-Length"]))
        with self.server.state.lock:
            self.server.state.request_counts[f"POST {url.path}"] += 1
            match url.path:
                case "/wp-login.php":
                    self._log_in(parse_qs(body.decode()))
                case "/wp-comments-post.php":
                    form = parse_qs(body.decode())
                    self.server.state.comments.append(form["comment"][0])
                    status = 302 if len(self.server.state.comments) == 1 else 429
                    self._respond(status if form["comment_post_ID"] == ["12"] else 200, "")
                case _:
                    self._handle_rest(parse_qs(url.query)["rest_route"][0], body)

    def _find_login(self) -> str:
        cookie = SimpleCookie(self.headers.get("Cookie", "")).get("wordpress_logged_in_x")
        return cookie.value if cookie and cookie.value in self.server.state.logins else ""

    def _log_in(self, form: Mapping[str, list[str]]) -> None:
        if (form["log"], form["pwd"]) != (["editor"], ["word"]) or "test_cookie" not in self.headers.get("Cookie", ""):
            self._respond(200, "the form once more")
            return
        login = f"{self.server.state.request_counts['POST /wp-login.php']:04d}"
        self.server.state.logins.add(login)
        self._respond(302, "", {"Set-Cookie": f"wordpress_logged_in_x={login}; path=/", "Location": "/wp-admin/"})

    def _handle_rest(self, route: str, body: bytes) -> None:
        state, (resource, _, number) = self.server.state, route.removeprefix("/wp/v2/").partition("/")
        if not self._find_login() or self.headers.get("X-WP-Nonce") != f"nonce-{self._find_login()}":
            self._respond(403, '{"code": "rest_cookie_invalid_nonce"}')
        elif resource == "media":
            state.media.append(body)
            self._respond(201, '{"id": 7}')
        elif number:
            state.posts[int(number)] |= json.loads(body)
            self._respond(200, json.dumps({"id": int(number)}))
        else:
            state.posts[len(state.posts) + 1] = json.loads(body)
            self._respond(201, json.dumps({"id": len(state.posts)}))

    def _respond(self, status: int, text: str, headers: Mapping[str, str] = {}) -> None:
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(text.encode()))}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, format: str, *args: Any) -> None:
        """Log nothing."""


@contextmanager
def run_blog() -> Iterator[Blog]:
    blog = Blog(("127.0.0.1", 0), WordPressHandler)
    blog.state = BlogState()
    with run_server(blog):
        yield blog


@pytest.fixture
def blog() -> Iterator[Blog]:
    with run_blog() as server:
        yield server


class RecordingBrowser:
    """Sends requests without delay, and records their names and the pauses."""

    rng = random.Random(1)  # shared, so that no two browsers get the same numbers

    def __init__(self, server: Blog) -> None:
        self.host = f"127.0.0.1:{server.server_address[1]}"
        self.url = f"http://{self.host}"
        self.session = requests.Session()
        self.session.trust_env = False
        self.steps: list[str] = []

    def send(
        self,
        name: str,
        method: str,
        path: str,
        *,
        body: bytes | str = "",
        headers: Mapping[str, str] | None = None,
        expected: tuple[int, ...] = (OK,),
    ) -> str:
        self.steps.append(name)
        response = self.session.request(method, f"{self.url}{path}", data=body, headers=headers, allow_redirects=False)
        if response.status_code not in expected:
            raise RequestFailed(f"HTTP {response.status_code}")
        return response.text

    def cookies(self) -> dict[str, str]:
        return {name: str(value) for name, value in self.session.cookies.items()}

    def think(self) -> None:
        self.steps.append("thinks")


# Visitors


def test_reader_loads_the_assets_of_the_page_and_opens_a_post(blog: Blog) -> None:
    browser = RecordingBrowser(blog)
    visit.read(browser)
    assert browser.steps == ["front page", "asset", "thinks", "post"]
    assert blog.state.request_counts["GET /wp.js"] == 1
    assert find_post_links(PAGE) == ["/?p=12", "/?p=13"]


def test_reader_opens_the_sites_own_pages(blog: Blog) -> None:
    visit.list_visit_functions(None, ["/product/plums/"])[Visit.READ](RecordingBrowser(blog))
    assert blog.state.request_counts["GET /product/plums/"] == 1


def test_posts_are_found_with_any_permalinks() -> None:
    """Titles as in Twenty Twenty-Five and in older themes; the site's title leads to no post."""
    page = """<p class="wp-block-site-title"><a href="http://x/en/" rel="home">Blog</a></p>
    <h2 class="wp-block-post-title has-x-large"><a href="http://x/2026/12/24/new/" target="_self" >New</a></h2>
    <h2 class="entry-title">
        <a href="https://x/old/" rel="bookmark">Old</a></h2><a href="http://x/category/news/">News</a>"""
    assert find_post_links(page) == ["/2026/12/24/new/", "/old/"]


def test_assets_on_other_hosts_are_ignored() -> None:
    assert find_assets(PAGE, "x") == ["/wp-includes/style.css?ver=6", "/wp.js"]
    assert find_assets(PAGE, "y") == ["/wp.js"]
    assert find_assets("no page", "x") == []


def test_comments_start_with_the_cleanup_mark_and_may_be_rate_limited(blog: Blog) -> None:
    for _ in range(3):
        visit.comment(RecordingBrowser(blog))
    assert len(set(blog.state.comments)) == 3
    assert all(text.startswith(COMMENT_MARK) for text in blog.state.comments)


# Editors


def test_editors_share_one_login_and_mark_their_posts(blog: Blog) -> None:
    journeys = EditorJourneys(EDITOR, MARK)
    for _ in range(2):
        journeys.publish(RecordingBrowser(blog))
        journeys.upload(RecordingBrowser(blog))
    assert blog.state.request_counts["POST /wp-login.php"] == 1
    assert [post["title"].startswith(MARK) for post in blog.state.posts.values()] == [True, True]
    assert {post["status"] for post in blog.state.posts.values()} == {"private"}
    assert all(image.startswith(b"\x89PNG") for image in blog.state.media)


def test_editor_opens_a_post_and_changes_it(blog: Blog) -> None:
    journeys, browser = EditorJourneys(EDITOR, MARK), RecordingBrowser(blog)
    journeys.edit(browser)
    assert browser.steps == [
        "login", "nonce", "publish", "list of posts", "thinks", "editor", "thinks", "change",
    ]  # fmt: skip
    assert blog.state.posts[1]["content"].startswith("load, changed: ")
    journeys.edit(RecordingBrowser(blog))
    assert len(blog.state.posts) == 1


def test_simultaneous_editors_do_not_end_each_others_login(blog: Blog) -> None:
    """WordPress reads and writes all logins of an account together: of simultaneous ones, only the last remains."""

    class LastLogin(set[str]):
        def add(self, login: str) -> None:
            self.clear()
            super().add(login)

    blog.state.logins = LastLogin()
    journeys, browser = EditorJourneys(EDITOR, MARK), RecordingBrowser(blog)
    browser.think = lambda: journeys.edit(RecordingBrowser(blog))  # type: ignore[method-assign]
    journeys.edit(browser)
    assert browser.steps[-1] == "change"


@pytest.mark.slow
def test_editors_who_arrive_during_a_slow_login_wait_for_it(blog, tmp_path, monkeypatch):
    log_in = WordPressHandler._log_in
    monkeypatch.setattr(WordPressHandler, "_log_in", lambda *given: threading.Event().wait(0.5) or log_in(*given))
    url, segments = f"http://127.0.0.1:{blog.server_address[1]}/", build_segments(Shape.CONSTANT, 10, 1)
    plan = create_plan(url, segments=segments, weights={Visit.PUBLISH: 1.0}, editor=EDITOR, name_prefix=MARK)
    run(plan, HEADER, tmp_path / "run", lambda _: None)
    assert (blog.state.request_counts["POST /wp-login.php"], len(blog.state.posts)) == (1, 10)


@pytest.mark.parametrize("error", ["TimeoutError", "HTTP 503"])
def test_overloaded_site_gets_no_further_logins(blog, error):
    journeys, failing = EditorJourneys(EDITOR, MARK), RecordingBrowser(blog)
    failing.send = Mock(side_effect=RequestFailed(error))
    for _ in range(2):  # before the first login, and after it
        with pytest.raises(RequestFailed):
            journeys.publish(failing)
        journeys.publish(RecordingBrowser(blog))
    assert blog.state.request_counts["POST /wp-login.php"] == 1


def test_expired_login_fails_once_and_is_renewed(blog: Blog) -> None:
    journeys = EditorJourneys(EDITOR, MARK)
    journeys.publish(RecordingBrowser(blog))
    for visit_function, status in ((journeys.edit, 302), (journeys.publish, 403)):
        blog.state.logins.clear()
        with pytest.raises(RequestFailed, match=f"HTTP {status}"):
            visit_function(RecordingBrowser(blog))
        journeys.publish(RecordingBrowser(blog))
    assert len(blog.state.posts) == 3


@pytest.mark.slow
def test_every_kind_of_visit_succeeds_in_the_generator(blog: Blog, tmp_path: Path) -> None:
    weights = dict.fromkeys((Visit.READ, Visit.SEARCH, Visit.COMMENT, Visit.EDIT, Visit.PUBLISH, Visit.UPLOAD), 1.0)
    url = f"http://127.0.0.1:{blog.server_address[1]}/"
    segments = build_segments(Shape.CONSTANT, 10, 4)
    run(
        create_plan(url, segments=segments, weights=weights, editor=EDITOR, name_prefix=MARK),
        HEADER,
        tmp_path / "run",
        lambda _: None,
    )
    lines = read(tmp_path / "run")
    summary = summarize_record(lines)
    assert (summary.errors, summary.invalid_reason, summary.visitors) == ({}, "", 40)
    names = {line.name for line in lines if isinstance(line, RequestTotals)}
    assert {"front page", "search", "comment", "login", "editor", "change", "publish", "upload"} <= names
    assert any(post["content"].startswith("load, changed") for post in blog.state.posts.values())


# Clean-up


def test_cleanup_deletes_comments_after_posts() -> None:
    queries: list[str] = []

    def query(sql: str) -> list[tuple[str, ...]]:
        queries.append(sql)
        return []

    database = SimpleNamespace(query=query, site=SimpleNamespace(database="blog"))
    shell = SimpleNamespace(check=lambda *_: "")
    environment = SimpleNamespace(
        with_role=lambda _: ["nfs"], nfs=SimpleNamespace(export="/srv"), wordpress=SimpleNamespace(test_shop=False)
    )
    delete_written_content(SimpleNamespace(database=database, shell=shell, environment=environment))  # type: ignore[arg-type]
    assert queries[-1] == build_comment_cleanup("`blog`")
    assert any("wp_posts WHERE post_title" in sql for sql in queries[:-1])


def test_comment_cleanup_changes_nothing_that_the_load_test_did_not_write() -> None:
    """Shops count reviews differently, and plugins keep metadata of deleted comments."""
    blog = sqlite3.connect(":memory:")
    blog.executescript(
        f"""ATTACH ':memory:' AS blog;
        CREATE TABLE blog.wp_posts (ID, comment_count);
        CREATE TABLE blog.wp_comments (comment_ID, comment_post_ID, comment_approved, comment_content);
        CREATE TABLE blog.wp_commentmeta (comment_id, meta_value);
        INSERT INTO blog.wp_posts VALUES (1, 7), (2, 42);
        INSERT INTO blog.wp_comments VALUES
            (1, 1, '1', '{COMMENT_MARK}tests are slow'), (2, 2, '1', 'five stars'), (3, 1, '1', '{COMMENT_MARK}a'),
            (4, 1, '1', '{COMMENT_MARK}b'), (5, 1, '0', '{COMMENT_MARK}c');
        INSERT INTO blog.wp_commentmeta VALUES (1, 'reader'), (3, 'load'), (999, 'plugin')"""
    )
    for _ in range(2):
        blog.executescript(build_comment_cleanup("blog"))
        assert blog.execute("SELECT ID, comment_count FROM wp_posts").fetchall() == [(1, 5), (2, 42)]
        comments = blog.execute("SELECT comment_content FROM wp_comments").fetchall()
        assert comments == [(f"{COMMENT_MARK}tests are slow",), ("five stars",)]
        assert blog.execute("SELECT meta_value FROM wp_commentmeta").fetchall() == [("reader",), ("plugin",)]


@pytest.mark.parametrize(
    ("weights", "writes"), [({Visit.READ: 1.0, Visit.COMMENT: 0.0}, False), ({Visit.COMMENT: 0.1}, True)]
)
def test_plan_writes_only_if_a_writing_visit_has_a_weight(weights: dict[Visit, float], *, writes: bool) -> None:
    assert bool(create_plan("http://127.0.0.1/", weights=weights).writes) is writes
