"""Logs in through Cloudflare Access as a person does: login page, PIN by e-mail, session cookie."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from urllib.parse import quote, urljoin, urlsplit

import requests
from bs4 import BeautifulSoup

from clients.cloudflare import PERMISSION_DENIED, ServiceToken
from clients.public import PublicHost, redirects_to_login
from common.poll import DeadlineExceeded, poll
from environments.secret import Secret
from environments.sections.edge import OtpInbox

SESSION_COOKIE = "CF_Authorization"
PIN = re.compile(r"\b\d{6}\b")
# Cloudflare does not document its forms. The PIN's field is called `code`; a field without a type takes text.
PIN_FIELDS = 'input[name="code"], input[name]:not([type])'
PIN_LIFE_S = 600  # a PIN also expires when a new PIN is requested for the same address
TIMEOUT_S = 30
REDIRECTS = 5


class LoginError(Exception):
    """The login returned an unexpected page; the message names the page."""


def refuses_token(public: PublicHost, token: ServiceToken) -> bool:
    """Whether Access refuses a service token; False if the public host does not respond."""
    try:
        reply = public.get("/wp-login.php", token.headers)
    except OSError:
        return False
    return reply.status in PERMISSION_DENIED or redirects_to_login(reply.status, reply.header("location"), public.name)


@dataclass(frozen=True)
class InboxClient:
    """The test inbox. Methods raise requests.RequestException."""

    mailbox: OtpInbox
    ca: str | None
    delivery_s: float = 20
    silence_s: float = 3

    def receives(self, address: str) -> bool:
        """Always True: the test inbox receives the e-mails to every address."""
        return True

    def expect_pin(self, address: str) -> Callable[[float], str | None]:
        """See `PinSource.expect_pin`."""
        return partial(self.pin, address, len(self.to(address)))

    def to(self, address: str) -> list[str]:
        """The e-mails to an address, oldest first."""
        return [str(letter) for letter in self._request("GET", address).json()["letters"]]

    def age(self, address: str, older_s: float) -> None:
        """Make the PINs that were sent to an address older; only for an emulated inbox."""
        self._request("POST", address, {"older_s": older_s})

    def _request(self, method: str, address: str, body: Mapping[str, float] | None = None) -> requests.Response:
        reply = requests.request(
            method,
            f"{str(self.mailbox.url).rstrip('/')}/{quote(address)}",
            json=body,
            headers={"Authorization": f"Bearer {self.mailbox.token.reveal()}"},
            verify=self.ca or True,
            timeout=TIMEOUT_S,
        )
        reply.raise_for_status()
        return reply

    def pin(self, address: str, before: int, timeout_s: float) -> str | None:
        """Wait for a PIN, ignoring the first `before` e-mails; None if none arrives within `timeout_s`."""

        def find_pin() -> str | None:
            pins = [match[0] for email in self.to(address)[before:] if (match := PIN.search(email))]
            return pins[-1] if pins else None

        with suppress(DeadlineExceeded):
            return poll(f"a PIN for {address}", find_pin, timeout_s=timeout_s, interval_s=0.2)
        return None


def _describe(reply: requests.Response) -> str:
    """The URL and status of a response, without the query, which may contain a token."""
    return f"{reply.url.partition('?')[0]} returned {reply.status_code}"


def outline_page(page: requests.Response, address: str) -> list[object]:
    """The visible features of a login page, without the e-mail address and the tokens that differ per login."""
    document = BeautifulSoup(page.text, "html.parser")
    elements = [(tag.name, tag.get("name"), tag.get("class")) for tag in document.select("*")]
    text = re.sub(re.escape(address), "", document.get_text(" ", strip=True), flags=re.IGNORECASE)
    return [page.status_code, urlsplit(page.url).path, sorted(page.headers), elements, text]


@dataclass
class AccessLogin:
    """One login in one browser session: call `begin`, `request_pin` and `enter_pin` in this order.

    These methods raise LoginError and requests.RequestException.
    """

    public: PublicHost
    browser: requests.Session = field(init=False)
    page: requests.Response = field(init=False)

    def __post_init__(self) -> None:
        self.browser = self.public.session()

    def begin(self, target: str) -> None:
        """Open the protected path `target` of the public host, and follow its redirect to the login form."""
        first = self._open(f"https://{self.public.name}{target}")
        where = first.headers.get("Location", "")
        if not redirects_to_login(first.status_code, where, self.public.name):
            raise LoginError(f"GET {target} returned {first.status_code} {where}; expected a redirect to the login")
        self.page = self._open(where)

    def submit_field(self, field_type: str, value: str) -> requests.Response:
        """Submit the form that has a field of type `field_type`, set to `value`. Redirects are not followed."""
        selector = f'input[name][type="{field_type}"]' + (f", {PIN_FIELDS}" if field_type == "text" else "")
        for form in BeautifulSoup(self.page.text, "html.parser").select("form"):
            if wanted := form.select_one(selector):
                values = {str(field["name"]): str(field.get("value", "")) for field in form.select("input[name]")}
                action = urljoin(self.page.url, str(form.get("action") or ""))
                data = {**values, str(wanted["name"]): value}
                return self.browser.post(action, data=data, allow_redirects=False, timeout=TIMEOUT_S)
        raise LoginError(f"{_describe(self.page)}, without a field of type {field_type}")

    def request_pin(self, address: str) -> requests.Response:
        """Request a PIN for an address; returns the page with the PIN form, to which Access redirects."""
        *_, self.page = self._follow(self.submit_field("email", address))
        return self.page

    def enter_pin(self, pin: str) -> Secret | None:
        """Enter a PIN; returns the session cookie, or None if the PIN is rejected. You can then try another PIN."""
        # With the team's session of an earlier login, the login page would let the browser in whatever the PIN is.
        del self.browser.cookies[SESSION_COOKIE]  # of all hosts, if any
        for reply in self._follow(self.submit_field("text", pin)):
            # The team's host sets a cookie of the same name, which does not open the public host.
            if urlsplit(reply.url).hostname == self.public.name and (session := reply.cookies.get(SESSION_COOKIE)):
                return Secret(session)
        return None

    def _follow(self, reply: requests.Response) -> Iterator[requests.Response]:
        """`reply`, and the response to each redirect. A failure of the service is an error, never a rejection."""
        for _ in range(REDIRECTS + 1):
            if (
                reply.status_code == HTTPStatus.TOO_MANY_REQUESTS
                or reply.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR
            ):
                raise LoginError(_describe(reply))
            yield reply
            if not reply.is_redirect:
                return
            reply = self._open(urljoin(reply.url, reply.headers["Location"]))
        raise LoginError(f"more than {REDIRECTS} redirects; {_describe(reply)}")

    def _open(self, url: str) -> requests.Response:
        return self.browser.get(url, allow_redirects=False, timeout=TIMEOUT_S)
