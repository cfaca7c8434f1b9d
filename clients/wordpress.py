"""A client of WordPress: installer, login and REST API, as used by an editor's browser."""

import re
import zlib
from dataclasses import dataclass, field
from typing import Any, Self
from urllib.parse import urlsplit

import requests
from bs4 import BeautifulSoup

from clients.private_route import Route, RouteAdapter
from clients.signed_cookies import CookieSigner
from common.verdict import FailureSeen

TIMEOUT_S = 30
INSTALL_TIMEOUT_S = 240  # NDB creates tables slowly
NO_DATABASE = "Error establishing a database connection"
INSTALLER = "/wp-admin/install.php"  # WordPress redirects every page here if the tables are missing
# WordPress accepts application passwords over HTTPS only, and trusts this header of a proxy.
BEHIND_TLS = {"X-Forwarded-Proto": "https"}
# The status of test posts. Only editors can read private posts, and plugins send subscribers no notifications.
PRIVATE = "private"
PER_PAGE = 100  # the most that the REST API lists at once
LOOPBACK = re.compile(r"localhost|127(\.\d+){3}|::1")


class WordPressError(Exception):
    """A request failed; the message has the request and the response."""


class SiteFailed(WordPressError, FailureSeen):
    """The response is a server error, or empty. A refusal, such as for a wrong password, is not a SiteFailed."""


class NoSuchPost(WordPressError):
    """The REST API has no post with this id."""


def create_error(request: str, reply: requests.Response) -> WordPressError:
    """The error for an unexpected response."""
    is_empty = reply.status_code == requests.codes.ok and not reply.text.strip()
    kind = SiteFailed if is_empty or reply.status_code >= requests.codes.server_error else WordPressError
    return kind(f"{request} returned {reply.status_code}: {summarize_page(reply.text)}")


def is_confidential(url: str) -> bool:
    """Whether requests for this URL are encrypted, or stay on this computer."""
    parts = urlsplit(url)
    return parts.scheme == "https" or bool(LOOPBACK.fullmatch(parts.hostname or ""))


@dataclass(frozen=True)
class Post:
    """A post that the site has saved."""

    id: int
    title: str


@dataclass(frozen=True)
class Media:
    """An uploaded file; `path` is below the site's root."""

    id: int
    path: str


@dataclass(frozen=True)
class ApplicationPassword:
    """A password for REST requests by programs."""

    id: str
    password: str = field(repr=False)


@dataclass
class WordPressClient:
    """A visitor of a WordPress site, with cookies.

    `url` is the address to connect to, and `host` overrides the Host header, for requests to one replica.
    Passwords go through `route`. After a login, `signer` keeps the cookies' secrets out of all other requests.
    """

    url: str
    host: str = ""
    session: requests.Session = field(default_factory=requests.Session)
    route: Route | None = None
    signer: CookieSigner | None = None
    _nonce: str = field(default="", init=False, repr=False)

    def __post_init__(self) -> None:
        """Ignore proxies of the runner's environment: passwords and measurements need a direct connection."""
        self.session.trust_env = False

    def request(self, method: str, path: str, *, timeout_s: float = TIMEOUT_S, **arguments: Any) -> requests.Response:
        """Send one request, without following redirects; raises requests.RequestException."""
        # The server could close a keep-alive connection just when the next request arrives.
        headers = {"Connection": "close", **arguments.pop("headers", {}), **({"Host": self.host} if self.host else {})}
        # Set here, because a session would select cookies by the address in `url`, not by `host`.
        if self.session.cookies:
            headers["Cookie"] = "; ".join(f"{cookie.name}={cookie.value}" for cookie in self.session.cookies)
            arguments.setdefault("auth", self.signer)
        return self.session.request(
            method, f"{self.url}{path}", headers=headers, timeout=timeout_s, allow_redirects=False, **arguments
        )

    def at(self, url: str) -> Self:
        """The same visitor, cookies included, at another address of the same site."""
        other = type(self)(url, self.host or self.url.partition("://")[2], route=self.route, signer=self.signer)
        for cookie in self.session.cookies:
            other.session.cookies.set(cookie.name, cookie.value or "")
        return other

    def privately(self) -> Self:
        """The same visitor, for requests or responses with a password; raises ValueError without a safe route."""
        if self.route:
            session = requests.Session()
            session.cookies, session.headers = self.session.cookies, self.session.headers
            session.mount("http://", RouteAdapter(self.route))
            return type(self)(self.url, self.host, session, self.route)
        if not is_confidential(self.url):
            raise ValueError(f"no password is sent to {self.url} in clear text; the client needs a route")
        return self

    def installed(self) -> bool:
        """Whether the login page does not redirect to the installer; raises WordPressError and RequestException."""
        reply = self.request("GET", "/wp-login.php")
        if reply.is_redirect and INSTALLER in reply.headers["Location"]:
            return False
        if reply.status_code != requests.codes.ok:
            raise create_error("GET /wp-login.php", reply)
        return True

    def install(self, title: str, user: str, password: str, email: str) -> None:
        """Submit the installer's form; raises WordPressError and RequestException."""
        form = {
            "weblog_title": title,
            "user_name": user,
            "admin_password": password,
            "admin_password2": password,
            "pw_weak": "on",
            "admin_email": email,
            "blog_public": "1",
            "language": "",
        }
        reply = self.privately().request("POST", f"{INSTALLER}?step=2", data=form, timeout_s=INSTALL_TIMEOUT_S)
        if reply.status_code != requests.codes.ok or not self.installed():
            raise create_error("the installer", reply)

    def log_in(self, user: str, password: str) -> None:
        """Submit the login form; raises WordPressError and RequestException."""
        self._nonce = ""
        self.session.cookies.set("wordpress_test_cookie", "WP Cookie check")
        form = {"log": user, "pwd": password, "wp-submit": "Log In", "testcookie": "1"}
        reply = self.privately().request("POST", "/wp-login.php", data=form)
        self.signer = CookieSigner.accept_offer(reply)
        if not self.logged_in_cookies():
            raise create_error("the login", reply)

    def logged_in_cookies(self) -> list[str]:
        """Names of the cookies that prove a login."""
        return [cookie.name for cookie in self.session.cookies if cookie.name.startswith("wordpress_logged_in")]

    def is_logged_in(self) -> bool:
        """Whether the profile page opens."""
        return bool(self.request("GET", "/wp-admin/profile.php").status_code == requests.codes.ok)

    def _rest(self, method: str, path: str, **arguments: Any) -> Any:
        """Send a REST request as the logged-in user; raises WordPressError and RequestException."""
        if not self._nonce and not self.session.auth:  # an application password needs no nonce
            # Valid for half a day; an editor's browser also reuses the nonce.
            nonce = self.request("GET", "/wp-admin/admin-ajax.php?action=rest-nonce")
            if nonce.status_code != requests.codes.ok:
                raise create_error("the request for a nonce", nonce)
            self._nonce = nonce.text.strip()
        headers = {**arguments.pop("headers", {}), **({"X-WP-Nonce": self._nonce} if self._nonce else {})}
        # With a query parameter: paths below /wp-json work only with pretty permalinks.
        parameters = {"rest_route": f"/wp/v2/{path}", **arguments.pop("params", {})}
        reply = self.request(method, "/index.php", params=parameters, headers=headers, **arguments)
        if reply.status_code == requests.codes.not_found and '"rest_post_invalid_id"' in reply.text:
            raise NoSuchPost(*create_error(f"{method} {path}", reply).args)
        if not reply.ok or reply.is_redirect or "json" not in reply.headers.get("Content-Type", ""):
            raise create_error(f"{method} {path}", reply)
        return reply.json()

    def publish(self, title: str, content: str, timeout_s: float = TIMEOUT_S) -> Post:
        """Publish a post; raises WordPressError and RequestException."""
        return self._create_post(title, content, "publish", timeout_s)

    def save_private(self, title: str, content: str, timeout_s: float = TIMEOUT_S) -> Post:
        """Save a post that only editors can read; raises WordPressError and RequestException."""
        return self._create_post(title, content, PRIVATE, timeout_s)

    def save_draft(self, title: str, content: str, timeout_s: float = TIMEOUT_S) -> Post:
        """Save a draft, which reaches no feed and no newsletter; raises WordPressError and RequestException."""
        return self._create_post(title, content, "draft", timeout_s)

    def overwrite(self, post: int, content: str, timeout_s: float = TIMEOUT_S) -> None:
        """Replace the content of a post; raises WordPressError and RequestException."""
        self._rest("POST", f"posts/{post}", json={"content": content}, params={"_fields": "id"}, timeout_s=timeout_s)

    def read_content(self, post: int, timeout_s: float = TIMEOUT_S) -> str | None:
        """The raw content of a post, or None if the post is missing; raises WordPressError and RequestException."""
        query = {"context": "edit", "_fields": "content.raw"}
        try:
            return str(self._rest("GET", f"posts/{post}", params=query, timeout_s=timeout_s)["content"]["raw"])
        except NoSuchPost:
            return None

    def list_authored(self, kind: str, search: str) -> list[Any]:
        """The user's drafts (`posts`) or files (`media`) with this text; raises WordPressError and RequestException."""
        author = self._rest("GET", "users/me")["id"]
        query = {"search": search, "author": author, "context": "edit", "orderby": "id", "per_page": PER_PAGE}
        query |= {"status": "draft"} if kind == "posts" else {}
        items: list[Any] = []
        while True:
            items += (page := self._rest("GET", kind, params={**query, "offset": len(items)}))
            if len(page) < PER_PAGE:
                return items

    def publish_with_password(self, title: str, content: str, password: str) -> Post:
        """Publish a post whose content needs a password; raises WordPressError and RequestException."""
        return self._create_post(title, content, "publish", TIMEOUT_S, password=password)

    def _create_post(self, title: str, content: str, status: str, timeout_s: float, **fields: str) -> Post:
        body = {"title": title, "content": content, "status": status, **fields}
        made = self._rest("POST", "posts", json=body, timeout_s=timeout_s)
        return Post(int(made["id"]), title)

    def upload(self, name: str, image: bytes, timeout_s: float = TIMEOUT_S) -> Media:
        """Upload a PNG image; raises WordPressError and RequestException."""
        headers = {"Content-Disposition": f'attachment; filename="{name}"', "Content-Type": "image/png"}
        made = self._rest("POST", "media", data=image, headers=headers, timeout_s=timeout_s)
        return Media(int(made["id"]), re.sub(r"^https?://[^/]+", "", str(made["source_url"])))

    def make_application_password(self, name: str) -> ApplicationPassword:
        """Create an application password for the logged-in user; raises WordPressError and RequestException."""
        made = self.privately()._rest("POST", "users/me/application-passwords", json={"name": name}, headers=BEHIND_TLS)
        return ApplicationPassword(str(made["uuid"]), str(made["password"]))

    def revoke(self, password: ApplicationPassword) -> None:
        """Delete an application password; raises WordPressError and RequestException."""
        self.privately()._rest("DELETE", f"users/me/application-passwords/{password.id}", headers=BEHIND_TLS)

    def delete(self, kind: str, number: int) -> None:
        """Permanently delete a post (`posts`) or a file (`media`); raises WordPressError and RequestException."""
        self._rest("DELETE", f"{kind}/{number}", params={"force": "true"})


def read_title(page: str) -> str:
    """The text of the `title` element, without escapes of HTML; empty if there is none."""
    title = BeautifulSoup(page, "html.parser").title
    return title.get_text().strip() if title else ""


def summarize_page(page: str) -> str:
    """The text of a page, shortened to one line."""
    soup = BeautifulSoup(page, "html.parser")
    for noise in soup(["script", "style"]):
        noise.decompose()
    return " ".join(soup.get_text(" ").split())[:200] or "nothing"


def png(colour: bytes) -> bytes:
    """A PNG image of one pixel; `colour` has its red, green and blue (PNG specification, section 5)."""

    def chunk(kind: bytes, data: bytes) -> bytes:
        return len(data).to_bytes(4, "big") + kind + data + zlib.crc32(kind + data).to_bytes(4, "big")

    header = (1).to_bytes(4, "big") * 2 + bytes((8, 2, 0, 0, 0))
    return (
        b"\x89PNG\r\n\x1a\n"
        + chunk(b"IHDR", header)
        + chunk(b"IDAT", zlib.compress(b"\0" + colour))
        + chunk(b"IEND", b"")
    )
