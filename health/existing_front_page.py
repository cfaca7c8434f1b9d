"""Requests the front page of an existing site, and finds out whether the site itself has answered."""

import re
import secrets
from collections.abc import Mapping
from dataclasses import dataclass, replace
from http import HTTPStatus
from urllib.parse import urldefrag, urljoin, urlsplit

import requests
from requests.utils import requote_uri

from clients.wordpress import INSTALLER, WordPressClient
from common.cdn import explain_stored
from common.page import explain_incomplete_page
from common.page_cache import BYPASS_HEADERS
from common.tls_adapter import PrivateCaAdapter
from environments.site import Site
from health.front_page import REDIRECTS_MAX, VISIT_TIMEOUT_S
from health.part_state import HEALTHY_STATE, NO_TABLES, PartState

WORDPRESS = re.compile(r"/wp-(content|includes|json)\b|api\.w\.org|content=.WordPress")
LOGIN_URL = re.compile(r"cloudflareaccess\.com|\b(log-?in|sign[_-]?in|oauth2?|sso|auth(elia|orize)?|goauthentik)\b")
LOGIN_FORM = re.compile(r"""<input[^>]+type=["']?password""", re.IGNORECASE)
BOT_CHECK = re.compile(r"just a moment|checking your browser|not a (ro)?bot|are human|captcha|anubis", re.IGNORECASE)
UNTRUSTED = re.compile(r"self.signed certificate|unable to get local issuer|mismatch|doesn't match")
OTHER_PATH = "set site.probe to a path that the application answers with 200"
LET_PASS = "let this computer pass, or give site.url an address behind that"


@dataclass(frozen=True)
class FrontPage:
    """The `path` after redirects, and its `state`. `is_mistake`: the environment file does not lead to the site.

    `doubt` says why a healthy response may not be the site's own.
    """

    path: str
    state: PartState = HEALTHY_STATE
    is_mistake: bool = False
    doubt: str = ""
    is_stored: bool = False


def connect_visitor(site: Site, url: str) -> WordPressClient:
    """A client without a login that trusts the site's CA."""
    client = WordPressClient(url)
    client.session.mount("https://", PrivateCaAdapter())
    client.session.verify = site.ca or True
    client.session.headers["User-Agent"] = "haproof"
    return client


def visit(site: Site, timeout_s: float = VISIT_TIMEOUT_S) -> tuple[str, PartState]:
    """The path of the front page or of `probe`, after redirects, and its state; raises OSError."""
    page = read_front_page(site, timeout_s)
    return page.path, page.state


def read_front_page(site: Site, timeout_s: float = VISIT_TIMEOUT_S) -> FrontPage:
    """Request the front page; after a cached response, retry with a cache-busting URL. Raises OSError."""
    path = urlsplit(site.base).path + (site.probe or "/")
    try:
        page = _follow(site, path, timeout_s, {})
    except requests.exceptions.SSLError as error:
        if not UNTRUSTED.search(str(error)):  # visitors are stopped by an expired certificate too
            raise
        state = "its certificate is not trusted for this name; if it is from your own CA, name that file in site.ca"
        return _mistake(path, state)
    if not page.is_stored:
        return page
    unique = f"{page.path}{'&' if '?' in page.path else '?'}haproof={secrets.token_hex(8)}"
    return replace(_follow(site, unique, timeout_s, BYPASS_HEADERS), path=page.path)


def _mistake(path: str, text: str) -> FrontPage:
    return FrontPage(path, PartState(text), is_mistake=True)


def _follow(site: Site, path: str, timeout_s: float, headers: Mapping[str, str]) -> FrontPage:
    visitor = connect_visitor(site, site.origin)
    for _ in range(REDIRECTS_MAX):
        reply = visitor.request("GET", path, timeout_s=timeout_s, headers=headers)
        if not reply.is_redirect:
            return _examine(site, path, reply)
        url = requote_uri(urldefrag(urljoin(f"{site.origin}{path}", reply.headers["Location"])).url)
        if INSTALLER in url:
            return FrontPage(path, NO_TABLES)
        plain, is_inside = url.partition("?")[0], site.probe and url.startswith(f"{site.origin}/")
        if LOGIN_URL.search(plain.removeprefix(site.origin)) and not is_inside:
            advice = "use the address of a public page" if "wp-login.php" in plain else LET_PASS
            return _mistake(path, f"it is behind a login, {plain}; {advice}")
        if not url.startswith(f"{site.origin}/"):
            return _mistake(path, f"it redirects to {plain}; correct site.url")
        path = url.removeprefix(site.origin)
    return FrontPage(path, PartState(f"endless redirects, to {path}"))


def _examine(site: Site, path: str, reply: requests.Response) -> FrontPage:
    status, text = reply.status_code, reply.content.decode(errors="replace")
    is_foreign = not (site.probe or WORDPRESS.search(text + reply.headers.get("Link", "")))
    if status == HTTPStatus.UNAUTHORIZED:
        advice = OTHER_PATH if site.probe else LET_PASS
        return _mistake(path, f"it is behind a login (HTTP 401, authentication); {advice}")
    if "wp-login.php" in path or (is_foreign and LOGIN_FORM.search(text)):
        return _mistake(path, "it is a login page; use the address of a public page")
    if "cf-mitigated" in reply.headers or (is_foreign and status < 500 and BOT_CHECK.search(text)):
        return _mistake(path, f"a bot check answers with a challenge (HTTP {status}); {LET_PASS}")
    if not (site.probe and status == HTTPStatus.OK) and (state := explain_incomplete_page(status, reply.content)):
        return FrontPage(
            path, PartState(f"{state}; if that is usual, {OTHER_PATH}" if site.probe and status < 500 else state)
        )
    if stored := explain_stored(reply.headers):
        return FrontPage(path, doubt=f"a cache answers in place of the site ({stored})", is_stored=True)
    doubt = "the front page has no sign of WordPress; a proxy may have answered" * is_foreign
    if site.probe and LOGIN_URL.search(path.partition("?")[0]):
        doubt = f"site.url leads to a login page; if a proxy serves that, {OTHER_PATH}"
    return FrontPage(path, doubt=doubt)
