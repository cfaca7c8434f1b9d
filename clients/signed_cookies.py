"""Replaces the secret of WordPress's login cookies by a signature of one request, which php/signed-cookies.php checks.

As a result, an eavesdropper on the path to the virtual address cannot take over the session.
"""

import hashlib
import hmac
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self

import requests
from requests.structures import CaseInsensitiveDict

OFFER_HEADER = "X-Haproof-Signed-Cookies"  # in the response to a login; the value is the site's time
VALID_S = 300  # a request may wait that long for a process of Apache
SIGNED_HEADERS = ("Content-Type", "Content-Disposition", "X-HTTP-Method-Override")
# The user, the expiry and the session's token, then the secret.
LOGIN_COOKIE = re.compile(r"(\bwordpress\w*=[^;]+%7C\d+%7C\w+%7C)([0-9a-f]{64})")


@dataclass(frozen=True)
class CookieSigner:
    """Signs for a site whose clock is `ahead_s` ahead of this computer's."""

    ahead_s: float

    @classmethod
    def accept_offer(cls, login: requests.Response) -> Self | None:
        """A signer from the response to a login; None for a site that does not check signatures."""
        offer = login.headers.get(OFFER_HEADER, "")
        return cls(int(offer) - time.time()) if offer.isdecimal() else None

    def sign(self, method: str, path: str, headers: Mapping[str, str], body: bytes | str) -> str:
        """The header `Cookie` of this request, without secrets. `path` has the query."""
        headers, until = CaseInsensitiveDict(headers), int(time.time() + self.ahead_s) + VALID_S
        digest = hashlib.sha256(body.encode() if isinstance(body, str) else body).hexdigest()
        text = "\n".join([str(until), method, path, *(headers.get(name, "") for name in SIGNED_HEADERS), digest])

        def replace_secret(cookie: re.Match[str]) -> str:
            return f"{cookie[1]}{until}.{hmac.digest(cookie[2].encode(), text.encode('latin-1'), 'sha256').hex()}"

        return LOGIN_COOKIE.sub(replace_secret, headers.get("Cookie", ""))

    def __call__(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        """Sign a request; requests calls this method when the signer is passed as `auth`."""
        request.headers["Cookie"] = self.sign(
            str(request.method), request.path_url, request.headers, request.body or b""
        )
        return request
