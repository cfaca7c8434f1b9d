"""What tests write on a site: it is not published, it is found on any site, and only it is removed."""

import re
import sqlite3
import subprocess
from types import SimpleNamespace
from unittest import mock

import pytest

from certificate.features import get_tags, list_scenarios
from chaos.record.ledger import delete_leftovers
from chaos.record.workload import PostWriter
from clients.wordpress import Post, WordPressClient
from steps.site import vip, wordpress
from tests.sabotage.features import FEATURES

SITE = "http://192.0.2.1"
RANDOM = "0123456789abcdef"
MARKED = (f"haproof-drill-98230011-{RANDOM}", f"haproof-drill-load-{RANDOM}-1", "haproof-drill-scenario-0123abcd")
OWNERS = ("haproof-drill-results", "haproof-drill-2026-12", f"haproof-drill-load-{RANDOM}, explained", "News")


def create_recording_client():
    """A logged-in client, and the statuses of the posts that it sends."""
    client, statuses = WordPressClient(SITE), []

    def request(_method, _path, json=None, **_):
        statuses.extend([json["status"]] if json else [])
        headers = {"Content-Type": "application/json"}
        answer = {"id": 7, "source_url": f"{SITE}/a.png"}
        return mock.Mock(status_code=200, is_redirect=False, text="nonce", headers=headers, json=lambda: answer)

    client.request = request
    return client, statuses


def test_drills_and_scenarios_save_private_posts():
    client, statuses = create_recording_client()
    writer = PostWriter(prefix="p-", interval_s=1)
    writer.set_login(SimpleNamespace(client=client))
    writer.put("name", b"text")
    wordpress.save_private(wordpress.SiteEditor(client))
    wordpress.post_and_image(wordpress.SiteEditor(client))
    assert statuses == ["private"] * 3
    client.publish("News", "text")
    assert statuses[-1] == "publish"


def test_scenario_that_publishes_needs_permission():
    publishing = [one for one in list_scenarios(FEATURES) if any("publishes" in step.name for step in one.steps)]
    assert [get_tags(one) & {"acceptance", "disruptive"} for one in publishing] == [{"disruptive"}]


def create_visitor(pages):
    """A visitor of a site with these pages; a text that starts with “->” is a redirect."""

    def request(_method, path):
        text = pages[path]
        if text.startswith("->"):
            return mock.Mock(status_code=301, headers={"Location": text[2:]}, text="")
        page = f"<!doctype html><html><head><title>Site</title></head><body><p>{text}</p></body></html>"
        return mock.Mock(status_code=200, headers={"Content-Type": "text/html"}, text=page, content=page.encode())

    return SimpleNamespace(url="http://127.0.0.1:4000", host="192.0.2.1", request=request)


def test_post_is_read_at_its_permalink_if_the_theme_lists_no_posts():
    pages = {"/": "->/en/", "/en/": "Welcome", "/?post_type=post": "Welcome", "/?p=7": f"->{SITE}/2026/news/"}
    fresh, stale = (create_visitor(pages | {"/2026/news/": text}) for text in ("News", "Nothing"))
    wordpress.check_post_is_shown(Post(7, "News"), {"first": fresh, "second": fresh})
    with pytest.raises(AssertionError, match=r"^second: expected “News” on its own page"):
        wordpress.check_post_is_shown(Post(7, "News"), {"first": fresh, "second": stale})


@pytest.mark.parametrize("location", ["http://other.example.org/", f"{SITE}/wp-admin/install.php", "/"])
def test_redirect_to_another_host_to_the_installer_or_in_a_circle_is_no_page(location):
    with pytest.raises(AssertionError, match="found status 301"):
        wordpress.read_page(create_visitor({"/": f"->{location}"}))


@pytest.fixture
def blog():
    """A published post with a comment and metadata for each title, and a revision of each."""
    blog = sqlite3.connect(":memory:", isolation_level=None)
    blog.create_function("REGEXP", 2, lambda pattern, text: re.search(pattern, text) is not None)
    blog.executescript(
        """ATTACH ':memory:' AS blog;
        CREATE TABLE blog.wp_posts (ID, post_title, post_status);
        CREATE TABLE blog.wp_postmeta (post_id);
        CREATE TABLE blog.wp_term_relationships (object_id);
        CREATE TABLE blog.wp_comments (comment_ID, comment_post_ID);
        CREATE TABLE blog.wp_commentmeta (comment_id)"""
    )
    for number, title in enumerate((*OWNERS, *MARKED)):
        rows = [(number, title, "publish"), (100 + number, title, "inherit")]
        blog.executemany("INSERT INTO wp_posts VALUES (?, ?, ?)", rows)
        blog.execute("INSERT INTO wp_comments VALUES (?, ?)", (number, number))
        for table in ("wp_postmeta", "wp_term_relationships", "wp_commentmeta"):
            blog.execute(f"INSERT INTO {table} VALUES (?)", (number,))
    return blog


def test_cleanup_removes_all_that_tests_wrote_and_nothing_of_the_owner(blog, tmp_path):
    folder = tmp_path / "wp-content/uploads/2026/12"
    folder.mkdir(parents=True)
    endings = (".png", "-150x150.png", ".png.webp")
    for name in (*OWNERS, *MARKED):
        for ending in endings:
            (folder / f"{name}{ending}").touch()

    def query(sql):
        for statement in sql.split("; "):
            if statement.startswith("DELETE"):  # SQLite does not know MySQL's UPDATE with a join
                blog.execute(statement)
        return []

    delete_leftovers(
        SimpleNamespace(
            database=SimpleNamespace(query=query, site=SimpleNamespace(database="blog")),
            shell=SimpleNamespace(check=lambda _, script: subprocess.run(["sh", "-c", script], check=True)),
            environment=SimpleNamespace(
                with_role=lambda _: ["nfs"],
                nfs=SimpleNamespace(export=str(tmp_path)),
                wordpress=SimpleNamespace(test_shop=False),
            ),
        )
    )
    assert {file.name for file in folder.iterdir()} == {name + ending for name in OWNERS for ending in endings}
    assert sorted(title for (title,) in blog.execute("SELECT post_title FROM wp_posts")) == sorted(OWNERS * 2)
    for table in ("wp_postmeta", "wp_term_relationships", "wp_comments", "wp_commentmeta"):
        assert [row[0] for row in blog.execute(f"SELECT * FROM {table}")] == list(range(len(OWNERS))), table


@pytest.mark.parametrize("text", ["", "<html><body><p>The beginning"])
def test_status_200_without_a_whole_page_is_no_page(text):
    visitor = SimpleNamespace(request=lambda *_: SimpleNamespace(status_code=200, text=text))
    with pytest.raises(AssertionError, match=r"found (an empty page|a page that is cut off)"):
        wordpress.read_page(visitor)
    with mock.patch("http.client.HTTPConnection") as connection:
        connection().getresponse.return_value = SimpleNamespace(status=200, read=text.encode)
        assert vip.request_page("192.0.2.1", "/") in ("an empty page", "a page that is cut off")
