"""Finds a site's own pages in its sitemap or its REST API, whatever its theme and its permalinks."""

import html
import json
import re
from collections.abc import Callable, Iterator, Sequence
from http import HTTPStatus
from http.client import HTTPException
from itertools import chain, islice, zip_longest
from urllib.parse import quote, urlsplit

from common.page import explain_incomplete_page

# Requests a path of the site and follows no redirect; returns the status and the body, or raises OSError.
Fetch = Callable[[str], tuple[int, bytes]]

ROBOTS = "/?robots=1"  # /robots.txt exists only with pretty permalinks
# WordPress's own with plain and with pretty permalinks, then those of plugins.
SITEMAPS = ("/?sitemap=index", "/wp-sitemap.xml", "/sitemap_index.xml", "/sitemap.xml")
SEARCH = "/index.php?rest_route=/wp/v2/search&per_page=100&_fields=url"  # lists posts of all public types
SITEMAPS_MAX = 6  # read of an index, which has at least one for each type of page
TRIES_PER_PAGE = 3  # listed pages may redirect, as a shop's checkout does, or be gone
_NAMED_SITEMAP = re.compile(r"^sitemap:[ \t]*(\S+)", re.IGNORECASE | re.MULTILINE)
_LOCATION = re.compile(r"<loc>\s*(?:<!\[CDATA\[([^<]*)\]\]>|([^<]*))")


def find_site_pages(fetch: Fetch, count: int) -> list[str]:
    """The paths of up to `count` whole pages other than the front page, of each type in turn.

    Only `fetch` sends requests: hosts that the site names are ignored.
    """
    for list_paths in (_list_from_sitemap, _list_from_rest_api):
        listed = [path for path in dict.fromkeys(list_paths(fetch)) if path != "/"]
        if pages := list(islice((path for path in listed[: TRIES_PER_PAGE * count] if _opens(fetch, path)), count)):
            return pages
    return []


def _list_from_sitemap(fetch: Fetch) -> list[str]:
    named = _to_paths(_NAMED_SITEMAP.findall(_read(fetch, ROBOTS)))[:SITEMAPS_MAX]
    for sitemap in dict.fromkeys((*named, *SITEMAPS)):
        text = _read(fetch, sitemap)
        paths = _list_locations(text)
        if "<sitemapindex" in text:
            paths = list(_take_turns([_list_locations(_read(fetch, part)) for part in paths[:SITEMAPS_MAX]]))
        if paths:
            return paths
    return []


def _list_from_rest_api(fetch: Fetch) -> list[str]:
    try:
        return _to_paths([str(item["url"]) for item in json.loads(_read(fetch, SEARCH))])
    except (ValueError, TypeError, KeyError):  # security plugins close the API in many ways
        return []


def _list_locations(sitemap: str) -> list[str]:
    return _to_paths([literal or html.unescape(escaped) for literal, escaped in _LOCATION.findall(sitemap)])


def _to_paths(urls: Sequence[str]) -> list[str]:
    """Path and query of each valid URL, fit for the first line of a request."""
    paths = []
    for url in urls:
        try:
            parts = urlsplit(url.strip())
            target = f"/{parts.path.lstrip('/')}?{parts.query}".removesuffix("?")
            paths.append(quote(target, safe="/?%=&:@+,;~!$'()*"))
        except ValueError:
            continue
    return paths


def _take_turns(lists: Sequence[Sequence[str]]) -> Iterator[str]:
    return filter(None, chain.from_iterable(zip_longest(*lists)))


def _read(fetch: Fetch, path: str) -> str:
    """The text at a path; empty if there is none."""
    try:
        status, body = fetch(path)
    except (OSError, HTTPException):
        return ""
    return body.decode("utf-8-sig", errors="replace") if status == HTTPStatus.OK else ""


def _opens(fetch: Fetch, path: str) -> bool:
    return not explain_incomplete_page(HTTPStatus.OK, _read(fetch, path).encode())
