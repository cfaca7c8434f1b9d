"""Fills the page cache of its machine, so that it also has the pages that no visitor has read lately.

Runs on tunnel machines with Debian's Python, and imports nothing of haproof:
`crawler.py FOLDER BYTES HOST=ADDRESS:PORT...`. It remembers its URLs in FOLDER, and fetches about BYTES of each host.
"""

import html
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from urllib.parse import quote, urljoin, urlsplit

CRAWL_HEADER = "X-Haproof-Crawl"  # with it, the cache refuses requests that it would pass to WordPress unstored
REASON_HEADER = "X-Cache-Reason"  # why the cache has not stored a response of WordPress
# The neutral visitor, for whom the cache fetches what it may store. Nobody has this address (RFC 5737), so it passes no
# rule for local ones. WooCommerce would not locate a browser with "bot" or "crawl" in its name.
OUTSIDE_ADDRESS = "192.0.2.1"
DESKTOP, PHONE = "Mozilla/5.0 (compatible; haproof)", "Mozilla/5.0 (compatible; Mobile; haproof)"
ACCEPT_PAGE, ACCEPT_IMAGE = "text/html,application/xhtml+xml,*/*;q=0.8", "image/avif,image/webp,*/*;q=0.8"
TIMEOUT_S = 30
URLS_MAX = 1000  # of each host
STORED_BYTES_MAX = 8 * 2**20  # the cache stores no larger file
FIRST_PATHS = ("/", "/wp-sitemap.xml")
_LINK = re.compile(r"""\b(?:href|src)=["']([^"']+)|\burl\(["']?([^"')]+)|<loc>([^<]+)""")
_IMAGE = re.compile(r"\.(png|jpe?g|gif|webp|avif)(\?|$)", re.IGNORECASE)
_SOURCE_SET = re.compile(r"""\bsrcset=["']([^"']+)""")


@dataclass(frozen=True)
class Reply:
    """A response; `text` has its links, and `refusal` says why it is not cached. No response has status 503."""

    status: int
    size_bytes: int = 0
    text: str = ""
    refusal: str = ""


def request_path(host: str, listener: str, path: str, user_agent: str = DESKTOP) -> Reply:
    """Request a path of `host` from the cache at `ADDRESS:PORT`; also as a phone, if phones get another page."""
    headers = {"Host": host, "User-Agent": user_agent, "X-Forwarded-For": OUTSIDE_ADDRESS, CRAWL_HEADER: "1"}
    headers["Accept"] = ACCEPT_IMAGE if _IMAGE.search(path) else ACCEPT_PAGE
    connection = HTTPConnection(listener, timeout=TIMEOUT_S)
    try:
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        body = response.read(STORED_BYTES_MAX)
    except (OSError, HTTPException):
        return Reply(HTTPStatus.SERVICE_UNAVAILABLE)
    finally:
        connection.close()
    refusal, size_bytes = response.getheader(REASON_HEADER, ""), len(body)
    if user_agent != PHONE and not refusal and "user-agent" in response.getheader("Vary", "").lower():
        size_bytes += request_path(host, listener, path, PHONE).size_bytes
    if location := response.getheader("Location"):
        return Reply(response.status, text=f"<loc>{location}</loc>", refusal=refusal)
    has_links = re.search("html|xml|css", response.getheader("Content-Type", ""))
    return Reply(response.status, size_bytes, body.decode(errors="replace") if has_links else "", refusal)


def list_links(host: str, path: str, text: str) -> Iterator[str]:
    """The paths on `host` that the text at `path` refers to."""
    links = ["".join(groups) for groups in _LINK.findall(text)]
    links += [words[0] for item in ",".join(_SOURCE_SET.findall(text)).split(",") if (words := item.split())]
    for link in links:
        try:
            url = urlsplit(urljoin(f"http://{host}{path}", html.unescape(link).strip()))
        except ValueError:
            continue
        if url.scheme in ("http", "https") and url.netloc == host:
            yield quote(f"{url.path or '/'}?{url.query}".removesuffix("?"), safe="/?%=&:@+,;~!$'()*")


def crawl(host: str, fetch: Callable[[str], Reply], former: Iterable[str], budget_bytes: int) -> list[str]:
    """Fetch the pages nearest to the front page, then the `former` ones; returns those that may be stored now.

    A former page that nothing links to may be withdrawn, and the cache must learn that. Returns nothing if the front
    page fails.
    """
    queue, stored = list(FIRST_PATHS), []
    seen = set(queue)
    opened = 0
    for path in queue:
        reply = fetch(path)
        if path == "/" and _is_down(reply):
            return []
        opened += reply.status != HTTPStatus.PRECONDITION_FAILED
        stored += [path] if _may_be_stored(reply) else []
        budget_bytes -= reply.size_bytes
        if opened >= URLS_MAX or budget_bytes <= 0:
            break
        for link in list_links(host, path, reply.text) if reply.status < HTTPStatus.BAD_REQUEST else ():
            if link not in seen and len(queue) < 10 * URLS_MAX:
                seen.add(link)
                queue.append(link)
    fetched = set(queue[: queue.index(path) + 1])
    stored += [path for path in former if path not in fetched and _may_be_stored(fetch(path))]
    return stored[: 2 * URLS_MAX]


def _is_down(front_page: Reply) -> bool:
    """A redirect may lead to a language, but also to the installer of a site that is still being built."""
    return front_page.status >= HTTPStatus.BAD_REQUEST or front_page.text.endswith("/install.php</loc>")


def _may_be_stored(reply: Reply) -> bool:
    """After an error of the site, the cache keeps what it has."""
    is_error = reply.status >= HTTPStatus.INTERNAL_SERVER_ERROR or reply.status == HTTPStatus.TOO_MANY_REQUESTS
    return is_error or (reply.status in (HTTPStatus.OK, HTTPStatus.MOVED_PERMANENTLY) and not reply.refusal)


def fill(folder: Path, budget_bytes: int, site: str) -> bool:
    """Crawl `HOST=ADDRESS:PORT` once; returns whether its front page opened."""
    host, _, listener = site.partition("=")
    file = folder / host
    former = re.findall(r"^/[!-~]*$", file.read_text(errors="replace"), re.MULTILINE) if file.exists() else []
    replies: list[Reply] = []

    def fetch(path: str) -> Reply:
        reply = request_path(host, listener, path)
        replies.append(replace(reply, text="") if replies else reply)
        return reply

    stored = crawl(host, fetch, former, budget_bytes)
    if _is_down(replies[0]):
        sys.stderr.write(f"{host}: the front page has status {replies[0].status}\n")
        return False
    file.write_text("\n".join(stored))
    cached = sum(reply.status < HTTPStatus.BAD_REQUEST and not reply.refusal for reply in replies)
    sys.stderr.write(f"{host}: {cached} URLs cached\n")
    for refusal, count in Counter(reply.refusal for reply in replies if reply.refusal).most_common(5):
        sys.stderr.write(f"{host}: {count} not cached: {refusal}\n")
    return True


def main(folder: str, budget_bytes: str, *sites: str) -> int:
    """Crawl all sites, one request at a time; the exit code is 1 if one of them is down."""
    filled = [fill(Path(folder), int(budget_bytes), site) for site in sites]
    return 0 if all(filled) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
