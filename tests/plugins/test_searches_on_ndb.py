"""A search that NDB cannot run is an error, not an empty list."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests

from provisioning.failed_searches import QUERY, parse_failed_searches
from tests.support.live_plugins import SCRIPTS, PluginSite

pytestmark = pytest.mark.plugins
ERROR = "The search of this site does not work"
RELATED = "0 related posts"
THEME = "<?php echo '<html>'; wp_head(); while (have_posts()) { the_post(); the_content(); } wp_footer();"


@pytest.fixture(scope="module", params=["wpdb", "own db.php"])
def finder(installed_site: PluginSite, request: pytest.FixtureRequest) -> Iterator[PluginSite]:
    site, content = installed_site, installed_site.root / "wp-content"
    if request.param == "wpdb":
        (content / "db.php").unlink(missing_ok=True)
    else:
        shutil.copy(SCRIPTS / "db.php", content)
    shutil.copytree(Path(__file__).parent / "finder", content / "plugins/finder", dirs_exist_ok=True)
    (content / "themes/plain").mkdir(parents=True, exist_ok=True)
    (content / "themes/plain/index.php").write_text(THEME)
    (content / "themes/plain/style.css").write_text("/* Theme Name: Plain */")
    site.query("UPDATE wp_options SET option_value = 'plain' WHERE option_name IN ('template', 'stylesheet')")
    site.run("activate", "finder")
    with site.serving():
        yield site


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/?s=plums", {}),
        ("/?s=plums&feed=rss2", {}),
        ("/?s=plums&like&late", {}),
        ("/?rest_route=/wp/v2/search&search=plums", {}),
        ("/?rest_route=/finder/find", {"json": {"filter": {"words": "Süße Pflaumen"}}}),
        ("/wp-admin/admin-ajax.php", {"data": {"action": "finder", "term": "plums"}}),
    ],
)
def test_search_shows_an_error(finder: PluginSite, path: str, body: dict) -> None:
    reply = requests.request("POST" if body else "GET", finder.url + path, timeout=60, **body)
    assert reply.status_code == 500
    assert ERROR in (reply.json()["message"] if "rest_route" in path else reply.text)


@pytest.mark.parametrize(
    "path",
    [
        "/",
        "/?name=hello-world",
        "/?p=1&utm_source=hello",
        "/?rest_route=/wp/v2/posts&slug=hello-world",
        "/?s=first&like",
    ],
)
def test_page_with_related_posts_renders(finder: PluginSite, path: str) -> None:
    reply = requests.get(finder.url + path, timeout=60)
    assert (reply.status_code, RELATED in reply.text, ERROR in reply.text) == (200, True, False)


def test_post_is_saved_although_a_plugin_searches_for_its_title(finder: PluginSite) -> None:
    with requests.Session() as editor:
        finder.log_in(editor)
        nonce = editor.get(f"{finder.url}/wp-admin/admin-ajax.php?action=rest-nonce").text
        post = {"title": "Plums", "content": "Plums", "_wpnonce": nonce}
        reply = editor.post(f"{finder.url}/?rest_route=/wp/v2/posts", data=post)
    assert (reply.status_code, RELATED in reply.text) == (201, True)


def test_failed_search_counts_after_its_notice_until_its_plugin_is_inactive(finder: PluginSite) -> None:
    def list_failed() -> list[tuple[str, str]]:
        return [(search.source, search.table) for search in parse_failed_searches(finder.query(QUERY))]

    finder.query("DELETE FROM wp_options WHERE option_name LIKE 'haproof%'")
    finder.run("query", "SELECT ID FROM wp_posts WHERE post_title = 'MATCH (a) AGAINST (b)'")
    assert list_failed() == []
    for path in ("/?s=plums", "/?p=1"):
        requests.get(finder.url + path, timeout=60)
        assert list_failed() == [("the plugin finder", "wp_posts")]
    assert finder.list_notices() == [
        "error finder: a search with MATCH in the table wp_posts has failed: NDB has no FULLTEXT index"
    ]
    finder.query("UPDATE wp_options SET option_value = '' WHERE option_name LIKE 'haproof_ndb_notice_%'")
    assert list_failed() == [("the plugin finder", "wp_posts")]
    finder.query("UPDATE wp_options SET option_value = 'a:0:{}' WHERE option_name = 'active_plugins'")
    assert list_failed() == []
