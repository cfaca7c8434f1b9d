"""The readers of drills, at a real Varnish."""

import pytest

from chaos.record.browser import CONSENT_EVERY, find_version, plan_visit
from chaos.record.probe import PageProbe, run_probe
from chaos.record.services import create_reader_probe
from tests.support.cached_site import Page, run_sites

FILES = ("/wp-content/themes/a/a.css?ver=1", "/wp-includes/a.js")
PAGE = f'<html><link href="{FILES[0]}"><body><p>Hello</p><script src="{FILES[1]}"></script></body></html>'


@pytest.mark.parametrize("pages", [1, 2, 3, 4])
def test_about_half_of_the_readers_of_each_page_are_tracked(pages):
    for first in range(pages):
        visits = [plan_visit(turn, "/?p=1", ()) for turn in range(first, 6000, pages)]
        tracked = [visit for visit in visits if "Cookie" in visit.headers and visit.path.startswith("/?p=1&utm_")]
        assert 0.45 < len(tracked) / len(visits) < 0.55
        assert any("consent" in visit.headers["Cookie"] for visit in tracked)


@pytest.mark.slow
def test_readers_cost_little_outlast_an_outage_and_notice_a_missing_file():
    with run_sites(lifetime_s=600, patience_s=40) as create_site:
        site = create_site()
        site.wordpress = lambda _: Page(PAGE)
        place = {"host": "127.0.0.1", "port": site.varnish.inside, "authority": site.host}
        reader = create_reader_probe(PageProbe(service="page/vip", whole_page=True, timeout_s=30, **place))

        def read():
            return [run_probe(reader, 0) for _ in range(CONSENT_EVERY)]

        assert reader.files == FILES
        site.requests.clear()
        assert [(one.error, one.cache) for one in read()] == [("", "cache01")] * (CONSENT_EVERY - 1) + [("", "")]
        assert len(site.requests) == 1
        site.fail()
        assert {one.error for one in read()} == {""}
        site.withdraw(FILES[1])
        assert {one.error for one in read()} == {"", f"OSError: HTTP 500 at {FILES[1]}"}


@pytest.mark.parametrize(
    ("page", "file"),
    [
        (b"<link href='http://h/a.css?ver=1' />", "/a.css?ver=1"),
        (b'<link href="/a.css?ver=1&#038;b=2">', "/a.css?ver=1&b=2"),
        (b'<link href="/a.css.map"><link href="/a.css">', "/a.css"),
        (b"<p>none</p>", "/a.css?ver=2"),
    ],
)
def test_reader_loads_the_version_of_a_file_that_its_copy_of_the_page_names(page, file):
    assert find_version("/a.css?ver=2", page) == file
