"""Imitates Cloudflare Access: which application protects a path, whom its policies admit, tokens and PINs of logins."""

import hmac
import posixpath
import re
import secrets
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any
from urllib.parse import unquote

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

from common.duration import parse_duration_s
from lab.edge.store import Resource

ALGORITHM = "RS256"
PIN_LIFE_S, PIN_ATTEMPTS = 600, 3
DECODE_ROUNDS = 4  # paths may be percent-encoded several times


@lru_cache
def normalize_path(path: str) -> str:
    """A path as the most lenient server may read it: decoded, slashes and dots resolved, in lower case.

    Paths that no server accepts are protected, too.
    """
    path = path.partition("?")[0].partition("#")[0]
    for _ in range(DECODE_ROUNDS):
        path = unquote(path)
    path = re.sub(r";[^/]*", "", path.replace("\\", "/").replace("\0", ""))
    path = "/".join(word.strip(" ") for word in path.split("/"))
    path = posixpath.normpath(re.sub(r"/+", "/", f"/{path}")).lower()
    # Some servers ignore dots at the end of a name.
    return "/" + "/".join(word for word in (w.rstrip(" .") for w in path.split("/")) if word)


def covers_path(protected: str, path: str) -> bool:
    """Whether a protected path covers a requested one: `/x/*` covers only the paths below /x, `/x` also /x itself."""
    if protected.endswith("/*"):
        return path.startswith(normalize_path(protected[:-2]).rstrip("/") + "/")
    exact = normalize_path(protected).rstrip("/")
    # A URL may continue after a script's name: /wp-login.php/more also runs wp-login.php.
    return path == exact or path.startswith(f"{exact}/")


def list_destinations(app: Resource) -> list[tuple[str, str]]:
    """The (host, path) pairs that an application protects."""
    uris = [d["uri"] for d in app.get("destinations") or [] if d.get("type", "public") == "public" and d.get("uri")]
    parts = [uri.partition("/") for uri in uris or [app.get("domain") or ""]]
    return [(host.lower(), f"/{path}") for host, _, path in parts]


def find_application(apps: Sequence[Resource], host: str, path: str) -> Resource | None:
    """The application with the most specific destination for a request, if any."""
    requested = normalize_path(path)
    matches = [
        (len(normalize_path(protected)), app)
        for app in apps
        for name, protected in list_destinations(app)
        if name == host.lower() and covers_path(protected, requested)
    ]
    return max(matches, key=lambda pair: pair[0])[1] if matches else None


def get_policies(app: Resource, policies: Mapping[str, Resource]) -> list[Resource]:
    """An application's policies in order; `policies` has the shared ones by id."""
    return [policies.get(policy["id"], {}) for policy in app.get("policies") or []]


def admits_email(app: Resource, policies: Mapping[str, Resource], email: str) -> bool:
    """Whether the application's policies admit an e-mail address: the first policy that includes it decides."""
    address = email.strip().lower()
    for policy in get_policies(app, policies):
        if policy.get("decision") not in ("allow", "deny"):
            continue
        for rule in policy.get("include") or []:
            listed = (rule.get("email") or {}).get("email", "").lower()
            domain = (rule.get("email_domain") or {}).get("domain", "").lower()
            if "everyone" in rule or (listed and address == listed) or (domain and address.endswith(f"@{domain}")):
                return bool(policy["decision"] == "allow")
    return False


def is_bypassed(app: Resource, policies: Mapping[str, Resource]) -> bool:
    """Whether a policy lets everybody pass without a login. Such policies apply before all others."""
    return any(
        "everyone" in rule
        for policy in get_policies(app, policies)
        if policy.get("decision") == "bypass"
        for rule in policy.get("include") or []
    )


def admits_service(app: Resource, policies: Mapping[str, Resource], token: Resource) -> bool:
    """Whether the application's policies admit a service token."""
    return any(
        "any_valid_service_token" in rule or (rule.get("service_token") or {}).get("token_id") == token["id"]
        for policy in get_policies(app, policies)
        if policy.get("decision") == "non_identity"
        for rule in policy.get("include") or []
    )


def find_service_token(tokens: Sequence[Resource], client_id: str, client_secret: str) -> Resource | None:
    """The service token with this id and secret, if it is enabled and has not expired."""
    for token in tokens:
        if token["client_id"] == client_id and hmac.compare_digest(token["client_secret"], client_secret):
            expires_at = token.get("expires_at")  # none: never
            expired = expires_at and datetime.fromisoformat(expires_at) <= datetime.now(UTC)
            return None if expired or not token.get("enabled", True) else token
    return None


def get_session_duration_s(app: Resource) -> int:
    """How long a login to an application is valid."""
    return int(parse_duration_s(app.get("session_duration") or "24h"))


@dataclass(frozen=True)
class Signer:
    """Signs and verifies the tokens of one team; `issuer` is the URL of its login host."""

    key: rsa.RSAPrivateKey
    issuer: str

    def sign(self, app: Resource, claims: Mapping[str, Any]) -> str:
        """A token for an application, valid as long as its sessions."""
        now_s = int(time.time())
        fields = {
            "aud": [app["aud"]],
            "iss": self.issuer,
            "iat": now_s,
            "nbf": now_s,
            "exp": now_s + get_session_duration_s(app),
            "type": "app",
        }
        return jwt.encode({**fields, **claims}, self.key, ALGORITHM)

    def read_email(self, token: str, app: Resource) -> str | None:
        """The user in a valid token of this team and application, else None."""
        try:
            claims = jwt.decode(token, self.key.public_key(), [ALGORITHM], audience=app["aud"], issuer=self.issuer)
        except jwt.InvalidTokenError:
            return None
        return str(claims["email"])


@dataclass
class LoginAttempt:
    """A login in progress: the application (`aud`), the page to return to, and the e-mail address.

    `pin` is the PIN, if one was sent. It expires at `until_s` of `time.monotonic`.
    """

    aud: str
    host: str
    path: str
    email: str
    pin: str | None
    until_s: float
    pin_attempts: int = 0


@dataclass
class Logins:
    """Logins in progress by their random state, and those with a verified PIN by a random one-time token, the proof."""

    started: dict[str, LoginAttempt] = field(default_factory=dict)
    verified: dict[str, LoginAttempt] = field(default_factory=dict)

    def begin(self, aud: str, host: str, path: str, email: str, *, admitted: bool) -> tuple[str, str | None]:
        """Start a login; returns its state and PIN. An address that is not admitted gets no PIN.

        The address's earlier PINs are no longer valid.
        """
        for attempt in self.started.values():
            if attempt.email.lower() == email.lower():
                attempt.pin = None
        state, pin = secrets.token_urlsafe(24), f"{secrets.randbelow(10**6):06d}" if admitted else None
        self.started[state] = LoginAttempt(aud, host, path, email, pin, time.monotonic() + PIN_LIFE_S)
        return state, pin

    def age(self, email: str, older_s: float) -> None:
        """Make the PINs that were sent to an address so many seconds older, so that tests need not wait."""
        for attempt in self.started.values():
            if attempt.email.lower() == email.lower():
                attempt.until_s -= older_s

    def verify_pin(self, state: str, pin: str) -> str | None:
        """The proof of a login with the right PIN, else None. A PIN is valid once, for PIN_LIFE_S and PIN_ATTEMPTS."""
        attempt = self.started.get(state)
        if attempt is None or time.monotonic() > attempt.until_s:
            return None
        attempt.pin_attempts += 1
        if (
            attempt.pin_attempts > PIN_ATTEMPTS
            or attempt.pin is None
            or not hmac.compare_digest(attempt.pin, pin.strip())
        ):
            return None
        attempt.pin = None
        return self.prove(attempt)

    def prove(self, attempt: LoginAttempt) -> str:
        """A new proof that the visitor of `attempt` is logged in."""
        proof = secrets.token_urlsafe(24)
        self.verified[proof] = attempt
        return proof

    def redeem(self, proof: str, host: str) -> LoginAttempt | None:
        """The login of a proof at this host; a proof is valid once."""
        attempt = self.verified.get(proof)
        if attempt is None or attempt.host != host:
            return None
        return self.verified.pop(proof)
