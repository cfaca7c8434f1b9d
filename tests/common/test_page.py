"""A visitor is served by a whole page with the site's content, whatever the status says."""

import pytest

from common.page import explain_incomplete_page, find_passages

POSTS = [f"The text of post number {number}, which visitors came to read." for number in range(10)]


def render(*texts, clock="12:00"):
    articles = "".join(f"<article><p>{text}</p></article>" for text in texts)
    return (
        "<!DOCTYPE html><html><head><title>Site</title><style>p > a { color: red }</style></head>"
        f"<body class='home'><header>A long name of the site, and its tag line</header><main>{articles}"
        f"<p>Rendered at {clock}</p><script>var nonce = 'not shown to visitors';</script></main>"
        "<footer>Proudly powered by WordPress</footer></body></html>\n<!-- served from a cache -->"
    ).encode()


@pytest.mark.parametrize(
    ("status", "body", "reason"),
    [
        (200, render(*POSTS), ""),
        (200, b"<HTML><BODY>Old style</BODY></HTML >", ""),
        (503, render(*POSTS), "HTTP 503"),
        (302, b"", "HTTP 302"),
        (200, b"", "an empty page"),
        (200, b" \r\n", "an empty page"),
        (200, render(*POSTS)[:400], "a page that is cut off"),
        (200, b"<br /><b>Fatal error</b>: Allowed memory size exhausted", "a page that is cut off"),
        (200, b"<html><head><title>Site</title></head><body><script>x()</script></body></html>", "a page without text"),
        (200, b'<html><body id="error-page"><p>Critical error</p></body></html>', "an error page of WordPress"),
    ],
)
def test_only_a_whole_page_serves_a_visitor(status, body, reason):
    assert explain_incomplete_page(status, body) == reason


def test_passages_are_the_stable_texts_of_the_main_part():
    assert sorted(find_passages([render(*POSTS), render(*POSTS, clock="12:01")])) == [post.encode() for post in POSTS]


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (render("A post that an editor has just published", *POSTS[:-1], clock="12:05"), ""),
        (render("Nothing here. Perhaps searching can help."), "a page without the site's content"),
        (b"<html><body><h1>Apache2 Debian Default Page</h1></body></html>", "a page without the site's content"),
    ],
)
def test_page_must_keep_most_of_its_content(body, reason):
    assert explain_incomplete_page(200, body, find_passages([render(*POSTS)])) == reason
