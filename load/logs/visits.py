"""Which requests of a log count as pages or assets of visitors, and which of them are safe to replay."""

import re
from dataclasses import dataclass
from functools import lru_cache
from urllib.parse import unquote

from load.logs.formats import CLIENT_LEFT
from load.workers.visit import ASSET_TYPES

# A visitor has wanted the page, also if the site has failed, was too slow, or has turned the visitor away.
FAILED = frozenset({"429", CLIENT_LEFT, *map(str, range(500, 600))})
ANSWERED = FAILED | {"200", "201", "202", "204", "304"}
# After a redirect of a GET, the visitor's next request counts. A form that redirects has done its own work.
STATUSES = {"GET": ANSWERED} | dict.fromkeys(("POST", "PUT", "PATCH", "DELETE"), ANSWERED | {"302", "303"})
# Only programs call these. Cloudflare answers /cdn-cgi/ itself.
FOR_PROGRAMS = re.compile(r"/(?:wp-cron\.php|xmlrpc\.php|cdn-cgi/|\.well-known/)")
LOGIN = "/wp-login.php"
# These need a login, or may change the site although they are requested with GET.
PRIVATE = re.compile(r"/(?:wp-admin|wp-json|\.\.?)(?:/|$)|\.php(?<!/index\.php)(?:/|$)")
# Other files than the usual assets may have any size, and are not replayed.
FILE_NAME = re.compile(
    rf"\.(?:(?P<usual_asset>{ASSET_TYPES})"
    r"|(?P<asset>ttf|otf|eot|map|json|webmanifest|wasm|txt|xsl|bmp|tiff?|heic|jxl|cur|mp4|webm|mov|m3u8|ts|m4s|vtt)"
    r"|(?P<download>(?!php$|html?$)[a-z][a-z0-9]{1,4}|7z))$"
)
# Those of WP::$public_query_vars that select content, and `ver`, which WordPress appends to styles and scripts.
PUBLIC_KEYS = frozenset(
    {
        *("p", "page_id", "name", "pagename", "attachment", "attachment_id", "post_type", "embed", "feed", "s"),
        *("cat", "category_name", "tag", "taxonomy", "term", "author", "author_name", "year", "monthnum", "day"),
        *("m", "w", "page", "paged", "cpage", "order", "orderby", "ver"),
    }
)


@dataclass(slots=True)
class Counted:
    """How a request counts. All that is no asset is a page: also a form, a script's call and a download."""

    is_asset: bool
    is_replayed: bool


@lru_cache(maxsize=1024)
def classify_request(method: str, target: str, status: str) -> Counted | None:
    """None if the request does not count."""
    path, _, query = target.partition("?")
    path = unquote(path).lower()
    if status not in STATUSES.get(method, ()) or FOR_PROGRAMS.search(path):
        return None
    if method == "POST" and path.endswith(LOGIN) and status != "302":  # a guessed password
        return None
    kind = file.lastgroup if (file := FILE_NAME.search(path)) else "page"
    is_replayed = (
        method == "GET"
        and status == "200"
        and kind in ("page", "usual_asset")
        and (not query or PUBLIC_KEYS.issuperset(pair.partition("=")[0] for pair in query.split("&") if pair))
        and not (path.startswith("//") or PRIVATE.search(path))
    )
    return Counted(kind in ("usual_asset", "asset"), is_replayed)
