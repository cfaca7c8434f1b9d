"""What a drill's readers send: a browser's headers, cookies and tracking keys, and requests for files."""

import html
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from provisioning.page_cache.crawler import list_links

HEADERS = {
    "User-Agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0 haproof",
    "Accept": "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    "Accept-Language": "en-US,en;q=0.5",
}
ANALYTICS_COOKIES = "_ga=GA1.1.1.1; _clck=1; sbjs_session=pgs%3D1"
CONSENT_COOKIE = ("cookieyes-consent", "necessary:yes")  # the cache's rules do not know it
TRACKING_KEYS = "utm_source=haproof&gad_source=1&gclid="
# One reader in so many has the consent cookie, for which WordPress renders the page, and one in so many loads a file.
# Both are primes above the number of pages, so that each page has its turn.
CONSENT_EVERY, FILE_EVERY = 41, 5
FILES_MAX = 6
FILE_WITHIN_S = 0.5  # after a slower page, no file is loaded: time limits are for one response
_FILE = re.compile(r"[^?]*\.(css|m?js)(\?|$)")


class Visit(NamedTuple):
    """A request for a page, and the style sheet or script that follows it, if any."""

    path: str
    headers: Mapping[str, str]
    file: str = ""


def plan_visit(turn: int, path: str, files: Sequence[str]) -> Visit:
    """The visit of the reader with this number. Half of them have cookies and tracking keys."""
    file = files[turn // FILE_EVERY % len(files)] if files and turn % FILE_EVERY == 0 else ""
    has_consented = (turn + 1) % CONSENT_EVERY == 0
    # In runs of twelve, up to four pages that take turns get equal shares.
    if not (has_consented or turn // 12 % 2):
        return Visit(path, HEADERS, file)
    cookies = f"{ANALYTICS_COOKIES}; {'='.join(CONSENT_COOKIE)}" if has_consented else ANALYTICS_COOKIES
    return Visit(f"{path}{'&' if '?' in path else '?'}{TRACKING_KEYS}{turn}", {**HEADERS, "Cookie": cookies}, file)


def list_files(host: str, path: str, page: bytes) -> list[str]:
    """The first style sheets and scripts on `host` that the page at `path` refers to."""
    links = list_links(host, path, page.decode(errors="replace"))
    return list(dict.fromkeys(filter(_FILE.match, links)))[:FILES_MAX]


def find_version(file: str, page: bytes) -> str:
    """The `file` with the query that `page` names it with: an older copy of a page has older versions of its files."""
    path = file.partition("?")[0]
    link = re.search(re.escape(path.encode()) + rb"""(\?[!#-&(-;=?-~]*)?["']""", page)
    return path + html.unescape((link[1] or b"").decode()) if link else file
