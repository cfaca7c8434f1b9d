"""Drills and load tests find a site's own pages, and request nothing else."""

import http.server
import json

import pytest

from chaos.record.probe import PageProbe, ProbePlan, run_probe
from chaos.record.services import learn_content
from common.site_pages import SEARCH, find_site_pages
from environments.model import Visit
from load.run import list_pages
from tests.common.test_page import render_posts
from tests.load.test_load import create_plan
from tests.support.served import run_server

SITE = "https://www.example.org"


def write_page(path):
    return f"<html><body><main>This is the text of {path}</main></body></html>"


def write_sitemap(*paths, tag="urlset"):
    return f"<?xml version='1.0'?><{tag}>{''.join(f'<url><loc>{SITE}{path}</loc></url>' for path in paths)}</{tag}>"


def find(documents, pages, count=10):
    texts = documents | {path: write_page(path) for path in pages}
    return find_site_pages(lambda path: (200, texts[path].encode()) if path in texts else (404, b""), count)


SITES = {
    "plain permalinks": (
        {
            "/?sitemap=index": write_sitemap("/?sitemap=posts&amp;paged=1", "/?sitemap=users", tag="sitemapindex"),
            "/?sitemap=posts&paged=1": write_sitemap("/?p=1", "/?p=2", "/"),
            "/?sitemap=users": write_sitemap("/?author=1"),
        },
        ["/?p=1", "/?author=1", "/?p=2"],
    ),
    "named in robots.txt": (
        {"/?robots=1": f"User-agent: *\r\nSITEMAP: {SITE}/map.xml\r\n", "/map.xml": write_sitemap("/2026/12/a/")},
        ["/2026/12/a/"],
    ),
    "a plugin's, with images and CDATA": (
        {"/sitemap.xml": f"<urlset><loc>\n<![CDATA[{SITE}/?a=1&copy=2]]></loc><image:loc>{SITE}/a.png</image:loc>"},
        ["/?a=1&copy=2"],
    ),
    "accents and spaces": (
        {"/wp-sitemap.xml": write_sitemap("/köln/", "/a b/%c3%a4/")},
        ["/k%C3%B6ln/", "/a%20b/%c3%a4/"],
    ),
    "hidden from search engines": ({SEARCH: json.dumps([{"url": f"{SITE}/index.php/a/"}])}, ["/index.php/a/"]),
    "a sitemap of pages that are gone": (
        {"/sitemap.xml": write_sitemap("/old/"), SEARCH: "\ufeff" + json.dumps([{"url": f"{SITE}/new/"}])},
        ["/new/"],
    ),
    "a closed API": ({SEARCH: '{"code": "rest_disabled"}'}, []),
    "the front page at every path": ({SEARCH: write_page("/"), "/?sitemap=index": write_page("/")}, []),
}


@pytest.mark.parametrize(("documents", "pages"), SITES.values(), ids=SITES)
def test_pages_are_found(documents, pages):
    assert find(documents, [*pages, "/"]) == pages


def test_pages_that_are_not_whole_are_left_out():
    documents = {"/sitemap.xml": write_sitemap("/gone/", "/blank/", "/a/", "/b/", "/c/"), "/blank/": ""}
    assert find(documents, ["/a/", "/b/", "/c/"], count=2) == ["/a/", "/b/"]


def test_listed_urls_lead_to_no_other_host_and_add_no_header():
    urls = ("https://cdn.example.net//example.net/a", "http://[broken/", "/b HTTP/1.0\r\nCookie: c", "/\\example.net")
    requested = []

    def fetch(path):
        requested.append(path)
        if path != SEARCH:
            raise TimeoutError
        return 200, json.dumps([{"url": url} for url in urls]).encode()

    assert find_site_pages(fetch, 10) == []
    assert requested[-3:] == ["/example.net/a", "/b%20HTTP/1.0Cookie:%20c", "/%5Cexample.net"]


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status = "200 OK" if self.path in self.server.texts else "404 Not Found"
        self.wfile.write(f"HTTP/1.0 {status}\r\n\r\n{self.server.texts.get(self.path, '')}".encode())


@pytest.fixture
def server():
    with run_server(http.server.HTTPServer(("127.0.0.1", 0), Handler)) as running:
        running.texts = {path: write_page(path) for path in ("/", "/shop/", "/about/")}
        running.texts["/wp-sitemap.xml"] = write_sitemap("/shop/", "/about/")
        yield running


def test_drill_notices_a_broken_page_behind_a_working_front_page(server):
    probe = learn_content(PageProbe(service="page/vip", host="127.0.0.1", port=server.server_port, whole_page=True))
    (probe,) = ProbePlan.model_validate_json(ProbePlan(probes=(probe,)).model_dump_json()).probes
    server.texts["/shop/"] = write_page("/")
    errors = [run_probe(probe, 0.0).error for _ in range(6)]
    assert errors == 2 * ["", "OSError: a page without the site's content at /shop/", ""]


def test_drill_accepts_pages_on_which_editors_have_published(server):
    def publish(ids):
        server.texts |= {path: render_posts(ids, title=path).decode() for path in ("/", "/shop/")}

    publish(range(1, 11))
    probe = learn_content(PageProbe(service="page/vip", host="127.0.0.1", port=server.server_port, whole_page=True))
    (probe,) = ProbePlan.model_validate_json(ProbePlan(probes=(probe,)).model_dump_json()).probes
    publish(range(11, 21))
    assert [run_probe(probe, 0.0).error for _ in range(3)] == ["", "", ""]
    publish([])
    assert [bool(run_probe(probe, 0.0).error) for _ in range(3)] == [True, True, False]


def test_load_test_lists_the_pages_for_readers(server, environment):
    plan = create_plan(f"http://127.0.0.1:{server.server_port}/")
    assert list_pages(environment, plan.model_copy(update={"weights": {Visit.READ: 1}})) == ("/shop/", "/about/")
    assert list_pages(environment, plan.model_copy(update={"weights": {Visit.SEARCH: 1}})) == ()
