"""What visitors and editors do, request by request, as their browsers would."""

import html
import json
import random
import re
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Protocol
from urllib.parse import SplitResult, urlencode, urlsplit

from clients.signed_cookies import CookieSigner
from clients.wordpress import PRIVATE, WordPressClient, WordPressError, png
from environments.model import Visit
from load.brake import BOT_CHECK, RATE_LIMIT
from load.plan import Editor, Replay
from load.results.record import CUT_OFF

OK, CREATED, FOUND = 200, 201, 302
# WordPress' flood protection: one comment per address is accepted every 15 s, others get 429.
COMMENT_STATUSES = (FOUND, 429)
# With these errors, a login may have expired. After others, a new one would only add to an overload.
LOGIN_ERRORS = ("HTTP 302", "HTTP 401", "HTTP 403")
LOGIN_WAIT_S = 10.0  # for the login of another editor
# Names of requests. The response to a PAGE or a LOGGED_SEARCH need not be HTML: it may be a file or a feed.
FRONT_PAGE, PAGE, LOGGED_SEARCH = "front page", "page", "search of the log"
SEARCH_QUERY = re.compile(r"[?&]s=")
ASSET_NAME, PRODUCT, CART, CONFIRMATION = "asset", "product", "cart", "confirmation"
WORDPRESS_PAGES = frozenset({FRONT_PAGE, "post", "search", PRODUCT, CART, "checkout", CONFIRMATION})
ASSET_TYPES = "css|m?js|png|jpe?g|gif|svg|webp|avif|ico|woff2?"
ASSET = re.compile(
    rf"""<(?:link|script|img)\b[^>]*?\b(?:href|src)=['"]([^'"?#]+\.(?i:{ASSET_TYPES})(?:[?#][^'"]*)?)['"]"""
)
# A post's title that links to it, by the classes that themes use. A pattern that starts with fixed text is a hundred
# times faster. The second pattern finds links to posts in themes without these classes, with plain permalinks.
POST_TITLE = re.compile(
    r"""-title\b(?:(?<=post-title)|(?<=entry-title))[^<>]*>\s*<a\b[^>]*?\bhref=['"](?:https?://[^/'"]+)?(/[^'"]+)"""
)
POST_ID = re.compile(r"""<a\b[^>]*?\bhref=['"](?:https?://[^/'"]+)?((?:/[\w-]+)*/(?:index\.php)?\?p=\d+)['"]""")
COMMENT_FORM = re.compile(r"""name=['"]comment_post_ID['"] value=['"](\d+)['"]""")
COMMENT_MARK = "haproof-load-"  # the start of every comment, so that it can be removed
FORM = {"Content-Type": "application/x-www-form-urlencoded"}


class RequestFailed(Exception):
    """A request failed; the message is the type of error under which it is counted."""


class RequestNotSent(Exception):
    """The generator's own machine could not send a request; the message is the type under which it is counted."""


class Browser(Protocol):
    """One visitor's browser: sends requests to one host, keeps cookies, and counts each request under a name."""

    @property
    def host(self) -> str:
        """The host, with the port if the URL has one."""

    @property
    def rng(self) -> random.Random:
        """Random numbers for the visitor's choices."""

    def send(
        self,
        name: str,
        method: str,
        path: str,
        *,
        body: bytes | str = "",
        headers: Mapping[str, str] | None = None,
        expected: tuple[int, ...] = (OK,),
    ) -> str:
        """Send a request and return the text of the response; an empty `path` means that of the run's URL.

        Raises RequestNotSent, and RequestFailed without a response or for a status that is not in `expected`.
        """

    def reject(self, error: str) -> RequestFailed:
        """Count the latest request other than an asset as failed after all; returns the error to raise."""

    def cookies(self) -> dict[str, str]:
        """The cookies that the site has set."""

    def think(self) -> None:
        """Pause as long as a person looks at a page."""


@dataclass(frozen=True)
class Login:
    """A login: its cookies, and the nonce that WordPress issued for them."""

    cookies: Mapping[str, str]
    nonce: str
    signer: CookieSigner | None = None


def path_of(url: SplitResult) -> str:
    """Path and query of a URL."""
    return f"{url.path}?{url.query}".rstrip("?")


def find_assets(page: str, host: str) -> list[str]:
    """Paths of a page's styles, scripts and images on the same host."""
    urls = [urlsplit(html.unescape(url)) for url in ASSET.findall(page)]
    paths = [path_of(url) for url in urls if url.netloc in ("", host)]
    return list(dict.fromkeys(path for path in paths if path.startswith("/")))


def find_post_links(page: str, folder: str = "/") -> list[str]:
    """Paths of the posts in `folder` that a page links to."""
    paths = dict.fromkeys([*POST_TITLE.findall(page), *POST_ID.findall(page)])
    return [path for path in paths if path.startswith(folder)]


def load_assets(browser: Browser, paths: Sequence[str]) -> None:
    """Request each, also after one has failed, unless the site asks to slow down or the run is over."""
    for path in paths:
        try:
            browser.send(ASSET_NAME, "GET", path)
        except RequestFailed as error:
            if str(error) in (RATE_LIMIT, BOT_CHECK, CUT_OFF):
                raise


def read(browser: Browser, pages: Sequence[str] = (), folder: str = "/", assets_max: int | None = None) -> None:
    """Open the front page with its assets, then one of `pages`, or else a post that it links to."""
    page = browser.send(FRONT_PAGE, "GET", "")
    load_assets(browser, find_assets(page, browser.host)[:assets_max])
    if posts := pages or find_post_links(page, folder):
        browser.think()
        browser.send("post", "GET", browser.rng.choice(posts))


def replay(browser: Browser, log: Replay, assets_max: int | None = None) -> None:
    """Open a page of an access log, and as many of its assets as a page has there on average."""
    path = browser.rng.choice(log.pages)
    browser.send(LOGGED_SEARCH if SEARCH_QUERY.search(path) else PAGE, "GET", path)
    count = int(log.assets_per_page + browser.rng.random())
    load_assets(browser, browser.rng.choices(log.assets, k=count)[:assets_max])


def create_token(browser: Browser) -> str:
    """16 random hexadecimal digits."""
    return f"{browser.rng.getrandbits(64):016x}"


def search(browser: Browser, folder: str = "/") -> None:
    """Search for a word, which may or may not occur."""
    words = browser.rng.choice(("hello", "world", "wordpress", "nowhere"))
    browser.send("search", "GET", f"{folder}?{urlencode({'s': words})}")


def comment(browser: Browser, pages: Sequence[str] = (), folder: str = "/") -> None:
    """Open the newest post of the front page, or else one of `pages`; comment as a new author if it accepts that."""
    page = browser.send(FRONT_PAGE, "GET", "")
    posts = find_post_links(page, folder) or browser.rng.sample(pages, min(1, len(pages)))
    if not posts or not (comment_form := COMMENT_FORM.search(browser.send("post", "GET", posts[0]))):
        return
    browser.think()
    author = create_token(browser)
    form = {
        "comment": f"{COMMENT_MARK}{author}",
        "author": "Visitor",
        "email": f"{author}@example.org",
        "comment_post_ID": comment_form[1],
        "comment_parent": "0",
    }
    body = urlencode(form)
    browser.send("comment", "POST", f"{folder}wp-comments-post.php", body=body, headers=FORM, expected=COMMENT_STATUSES)


@dataclass
class EditorJourneys:
    """What editors do; their posts and files have the run's mark in their names.

    All browsers share one login: WordPress keeps all logins of an account in one value, so simultaneous ones
    overwrite each other. `posts` has the ids of the posts saved so far.
    """

    editor: Editor
    mark: str
    login: Login | None = None
    posts: list[int] = field(default_factory=list)
    _login_ended: threading.Event | None = field(default=None, init=False)  # of the latest attempt
    _prepared: Login | None = field(default=None, init=False)  # it has no nonce yet

    def prepare(self, host: str) -> None:
        """Log in before the run if that takes SSH, whose time is not the site's. After a failure, a visit retries."""
        if self.editor.route:
            with suppress(WordPressError, OSError):
                self._prepared = self._log_in_privately(host)

    def edit(self, browser: Browser) -> None:
        """Open one of the run's posts from the list, and change it; if it has none, save one."""
        if not self.posts:
            self.publish(browser)
        post_id = browser.rng.choice(self.posts)
        self._send_logged_in(browser, "list of posts", "GET", "/wp-admin/edit.php")
        browser.think()
        self._send_logged_in(browser, "editor", "GET", f"/wp-admin/post.php?post={post_id}&action=edit")
        browser.think()
        body = json.dumps({"content": f"load, changed: {create_token(browser)}"})
        self._call_rest_api(browser, "change", f"posts/{post_id}", body, {"Content-Type": "application/json"}, OK)

    def publish(self, browser: Browser) -> None:
        """Save a post over REST. It is private: plugins announce each published post to subscribers."""
        body = json.dumps({"title": f"{self.mark}{create_token(browser)}", "content": "load", "status": PRIVATE})
        post = self._call_rest_api(browser, "publish", "posts", body, {"Content-Type": "application/json"}, CREATED)
        self.posts.append(int(json.loads(post)["id"]))

    def upload(self, browser: Browser) -> None:
        """Upload an image over REST."""
        name = f"{self.mark}{create_token(browser)}.png"
        headers = {"Content-Type": "image/png", "Content-Disposition": f'attachment; filename="{name}"'}
        self._call_rest_api(browser, "upload", "media", png(browser.rng.randbytes(3)), headers, CREATED)

    def _call_rest_api(
        self, browser: Browser, name: str, resource: str, body: bytes | str, headers: Mapping[str, str], expected: int
    ) -> str:
        path = f"/index.php?{urlencode({'rest_route': f'/wp/v2/{resource}'})}"
        return self._send_logged_in(browser, name, "POST", path, body, headers, expected)

    def _send_logged_in(
        self,
        browser: Browser,
        name: str,
        method: str,
        path: str,
        body: bytes | str = "",
        headers: Mapping[str, str] = {},
        expected: int = OK,
    ) -> str:
        login = self.login or self._obtain_login(browser)
        all_headers = self._create_headers(login, method, path, body, {"X-WP-Nonce": login.nonce, **headers})
        try:
            return browser.send(name, method, path, body=body, headers=all_headers, expected=(expected,))
        except RequestFailed as error:
            if self.login is login and str(error) in LOGIN_ERRORS:
                self.login = None
            raise

    def _obtain_login(self, browser: Browser) -> Login:
        """Wait for only one attempt of another editor: a site that hangs must fail a request of each."""
        if self._login_ended and self._login_ended.wait(LOGIN_WAIT_S) and self.login:
            return self.login
        ended = self._login_ended = threading.Event()
        try:
            self.login = self._log_in(browser)
        finally:
            ended.set()
        return self.login

    def _log_in_privately(self, host: str) -> Login:
        client = WordPressClient(f"http://{host}", route=self.editor.route)
        client.log_in(self.editor.user, self.editor.password)
        return Login({cookie.name: cookie.value or "" for cookie in client.session.cookies}, "", client.signer)

    def _log_in(self, browser: Browser) -> Login:
        if self.editor.route:
            login, self._prepared = self._prepared or self._log_in_privately(browser.host), None
        else:
            form = {"log": self.editor.user, "pwd": self.editor.password, "wp-submit": "Log In", "testcookie": "1"}
            headers = {**FORM, **self.editor.headers, "Cookie": "wordpress_test_cookie=WP Cookie check"}
            browser.send("login", "POST", "/wp-login.php", body=urlencode(form), headers=headers, expected=(FOUND,))
            login = Login(browser.cookies(), "")
        path = "/wp-admin/admin-ajax.php?action=rest-nonce"
        nonce = browser.send("nonce", "GET", path, headers=self._create_headers(login, "GET", path, "", {}))
        return replace(login, nonce=nonce.strip())

    def _create_headers(
        self, login: Login, method: str, path: str, body: bytes | str, headers: Mapping[str, str]
    ) -> dict[str, str]:
        cookie = "; ".join(f"{name}={value}" for name, value in login.cookies.items())
        if login.signer:
            cookie = login.signer.sign(method, path, {**headers, "Cookie": cookie}, body)
        return {**self.editor.headers, **({"Cookie": cookie} if cookie else {}), **headers}


VisitFunction = Callable[[Browser], None]


def list_visit_functions(
    journeys: EditorJourneys | None, pages: Sequence[str] = (), folder: str = "/", assets_max: int | None = None
) -> dict[Visit, VisitFunction]:
    """The function for each kind of visit; those of editors need an account."""
    functions: dict[Visit, VisitFunction] = {
        Visit.READ: partial(read, pages=pages, folder=folder, assets_max=assets_max),
        Visit.SEARCH: partial(search, folder=folder),
        Visit.COMMENT: partial(comment, pages=pages, folder=folder),
        Visit.PAGE: page,
    }
    if journeys is not None:
        functions |= {Visit.EDIT: journeys.edit, Visit.PUBLISH: journeys.publish, Visit.UPLOAD: journeys.upload}
    return functions


def page(browser: Browser) -> None:
    """Request only the page in the run's URL, as other load generators do."""
    browser.send(PAGE, "GET", "")
