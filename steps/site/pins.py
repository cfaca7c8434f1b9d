"""Requests for the PINs of Cloudflare Access, for the steps of `steps.site.logins`."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import requests

from clients.access import PIN_LIFE_S, AccessLogin
from clients.pins import PinSource
from clients.public import PublicHost
from common.poll import poll

ADMINISTRATION = "/wp-admin/"
EXPIRY_MARGIN_S = 10  # the clocks of Cloudflare's servers may differ


@dataclass(frozen=True)
class PinRequest:
    """The request for a PIN: the login, the page that followed, and the PIN, or None if no e-mail arrived.

    `requested_s` is a time of `time.monotonic`, when Access had already made the PIN.
    """

    login: AccessLogin
    page: requests.Response
    pin: str | None
    address: str = ""
    requested_s: float = field(default_factory=time.monotonic)


def submit_address(public: PublicHost, address: str) -> PinRequest:
    """Open the administration, and request a PIN at the login page, without waiting for it."""
    login = AccessLogin(public)
    login.begin(ADMINISTRATION)
    return PinRequest(login, login.request_pin(address), None, address)


def request_pin(public: PublicHost, inbox: PinSource, address: str, timeout_s: float | None = None) -> PinRequest:
    """Request a PIN and wait for it, by default as long as its delivery may take."""
    wait_for_pin = inbox.expect_pin(address)
    pin_request = submit_address(public, address)
    return replace(pin_request, pin=wait_for_pin(inbox.delivery_s if timeout_s is None else timeout_s))


def require_pin(pin_request: PinRequest) -> str:
    """The PIN; raises AssertionError if none arrived."""
    assert pin_request.pin, (
        "expected a PIN at an authorised address, found no e-mail; if it is in a spam folder, see edge.imap.folders"
    )
    return pin_request.pin


def wait_for_expiry(pin_request: PinRequest, say: Callable[[str], None]) -> None:
    """Wait until the PIN is older than Cloudflare allows."""
    expired_s = pin_request.requested_s + PIN_LIFE_S + EXPIRY_MARGIN_S
    if (remaining_s := expired_s - time.monotonic()) > 0:
        say(f"waiting {remaining_s:.0f} s for a PIN to expire; do not request another one")
        poll("the PIN's expiry", lambda: time.monotonic() >= expired_s, timeout_s=remaining_s + 60, interval_s=1)
    pin_request.login.browser.close()  # drops its idle connections; the cookies stay
