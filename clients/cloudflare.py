"""Reads and changes an environment's objects at Cloudflare, with Cloudflare's own library."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime, timedelta
from enum import Enum
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import cloudflare
from cloudflare import Cloudflare, DefaultHttpxClient

from clients.public_name import ADDRESS_TYPES, PUBLISHED_AFTER
from common import atomic_file
from common.duration import parse_duration_s
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet, repeat
from common.tls import create_tls_context, share_between_threads
from environments.model import Environment
from environments.secret import SecretMissing

TIMEOUT_S = 30
RETRIES = 4  # the library retries 429, 5xx and cut connections with growing pauses, or as Retry-After says
# Paths of the administration. /wp-admin includes everything below it, also admin-ajax.php: `provisioning.edge.forms`
# makes the exceptions.
PROTECTED = ("wp-admin", "wp-login.php")
# For cloudflared's connections to the site, in seconds. cloudflared reuses connections, and a request fails on a
# connection that the site has closed. So cloudflared must close idle connections before Apache does, after 5 s.
ORIGIN_TIMEOUTS = {"connect_timeout": 10, "keep_alive_timeout": 2}
PERMISSION_DENIED = (401, 403)
ACCESS_DISABLED = "access.api.error.not_enabled"  # with status 403, until the account has a Zero Trust organization
RATE_LIMIT_TIMEOUT_S, RATE_LIMIT_PAUSE_S = 120, 5  # for creations; Cloudflare limits requests per five minutes
TOKEN_DURATION = "168h"  # of the suite's service token; Cloudflare's default is a year
RENEW_BEFORE = timedelta(hours=84)  # a run renews a token that expires within this time
Item = TypeVar("Item")
Created = TypeVar("Created")


class Permission(Enum):
    """A permission of the API token, by its name in the dashboard."""

    TUNNEL = "Account · Cloudflare Tunnel · Edit"
    DNS = "Zone · DNS · Edit"
    ACCESS = "Account · Access: Apps and Policies, Service Tokens, Identity Providers · Edit"


@dataclass(frozen=True)
class Tunnel:
    """A tunnel of the account; `connected`: a cloudflared serves the tunnel."""

    id: str
    name: str
    connected: bool

    @property
    def target(self) -> str:
        """The target of a public host's CNAME record."""
        return f"{self.id}.cfargotunnel.com"


class IngressRule(NamedTuple):
    """Requests for `host` with a path that matches the regular expression `path` go to `service`; empty: any."""

    host: str
    service: str
    path: str = ""

    def as_config(self) -> dict[str, str]:
        """The rule in the format of Cloudflare's API, without an empty path."""
        return {"hostname": self.host, "service": self.service} | ({"path": self.path} if self.path else {})


@dataclass(frozen=True)
class Record:
    """A DNS record of the public host."""

    id: str
    kind: str
    content: str
    proxied: bool
    created_on: datetime | None = None

    @property
    def is_published(self) -> bool:
        """Whether Cloudflare's name servers serve the record yet. A future `created_on` only shows clock skew."""
        return self.created_on is None or not timedelta() <= datetime.now(UTC) - self.created_on < PUBLISHED_AFTER


@dataclass(frozen=True)
class ServiceToken:
    """A token that a program sends instead of logging in. Cloudflare returns the secret only once, at its creation.

    `expires_at` is in ISO 8601, or empty if unknown.
    """

    id: str
    client_id: str
    client_secret: str = field(default="", repr=False)
    duration: str = ""
    expires_at: str = ""

    @classmethod
    def load(cls, path: Path) -> "ServiceToken | None":
        """The token that an earlier run saved, if any."""
        try:
            return cls(**json.loads(path.read_text()))
        except (OSError, ValueError, TypeError):
            return None

    def save(self, path: Path) -> None:
        """Save the token for later runs, readable by this user only."""
        atomic_file.write_bytes(path, json.dumps(asdict(self)).encode(), 0o600, is_shared=True)

    @property
    def is_short_lived(self) -> bool:
        """Whether the token has the declared duration; tokens of earlier versions are valid for a year."""
        with suppress(ValueError):
            return parse_duration_s(self.duration) == parse_duration_s(TOKEN_DURATION)
        return False

    @property
    def is_fresh(self) -> bool:
        """Whether the token stays valid for longer than any run."""
        return bool(self.expires_at) and datetime.fromisoformat(self.expires_at) - datetime.now(UTC) > RENEW_BEFORE

    @property
    def headers(self) -> dict[str, str]:
        """The headers for each request."""
        return {"CF-Access-Client-Id": self.client_id, "CF-Access-Client-Secret": self.client_secret}


@dataclass(frozen=True)
class Policy:
    """An Access policy: `decision` applies if any rule of `include` matches."""

    name: str
    decision: str
    include: tuple[dict[str, Any], ...]
    id: str = field(default="", compare=False)


@dataclass(frozen=True)
class Application:
    """An Access application: the protected URIs, its policies in their order, and how long a login is valid."""

    name: str
    uris: tuple[str, ...]
    policies: tuple[str, ...]
    providers: tuple[str, ...]
    session_duration: str
    id: str = field(default="", compare=False)


class Account:
    """One environment's objects in an account. Every method raises ActionFailed, which names the missing permission.

    Reads and updates are retried, creations are not: after an interrupted creation, the next run checks whether the
    object exists.
    """

    def __init__(self, environment: Environment) -> None:
        self.environment = environment
        self.edge = environment.public_side
        self._id = self.edge.account_id

    @cached_property
    def _client(self) -> Cloudflare:
        tls_context = share_between_threads(create_tls_context(self.edge.ca))
        return Cloudflare(
            api_token=self.edge.api_token.reveal(),
            base_url=str(self.edge.api_url).rstrip("/") if self.edge.api_url else None,
            max_retries=RETRIES,
            timeout=TIMEOUT_S,
            http_client=DefaultHttpxClient(verify=tls_context),
        )

    @contextmanager
    def _convert_errors(self, purpose: str, permission: Permission) -> Iterator[None]:
        try:
            yield
        except cloudflare.APIStatusError as error:
            hint = ""
            if ACCESS_DISABLED in _describe_error(error):
                hint = "; open Zero Trust in Cloudflare's dashboard, and choose a team name and a plan there (once)"
            elif error.status_code in PERMISSION_DENIED:
                hint = (
                    f"; give the token in edge.api_token the permission “{permission.value}”, or replace it if it has "
                    "expired"
                )
            raise ActionFailed(
                f"Cloudflare refuses to {purpose}: {error.status_code} {_describe_error(error)}{hint}",
                command=f"{error.request.method} {error.request.url.path}",
            ) from error
        except cloudflare.APIConnectionError as error:
            cause = error.__cause__ or error
            raise ActionFailed(
                f"Cloudflare's API cannot be reached to {purpose}: {str(cause) or type(cause).__name__}; "
                "check this computer's Internet access, and edge.api_url if it is set",
                command=f"{error.request.method} {error.request.url.path}",
            ) from error
        except (OSError, SecretMissing) as error:
            raise ActionFailed(f"edge.ca or edge.api_token cannot be used to {purpose}: {error}") from error
        # The library accepts responses of another format; missing fields show only where they are used.
        except (cloudflare.CloudflareError, LookupError, TypeError, ValueError, AttributeError) as error:
            raise ActionFailed(
                f"unexpected response of Cloudflare's API, needed to {purpose} ({type(error).__name__}: {error}); "
                "check edge.api_url, and any proxy between it and this computer"
            ) from error

    def _create(self, create: Callable[[Cloudflare], Created]) -> Created:
        """Create an object. Retries only after 429 (too many requests), because then nothing was created."""
        client = self._client.with_options(max_retries=0)

        def attempt() -> Created:
            try:
                return create(client)
            except cloudflare.RateLimitError as error:
                raise NotYet(_describe_error(error)) from error

        try:
            return repeat("too many requests", attempt, timeout_s=RATE_LIMIT_TIMEOUT_S, interval_s=RATE_LIMIT_PAUSE_S)
        except DeadlineExceeded as error:
            raise ActionFailed(f"Cloudflare has too many requests of this account: {error.last_state}") from error

    def _set(self, select: Callable[[Cloudflare], Any], id_: str, **fields: Any) -> str:
        """Replace the object with the id `id_`, or create an object if `id_` is empty; returns the id.

        `select` returns the part of the API that has such objects.
        """
        if id_:
            select(self._client).update(id_, **fields)
            return id_
        return _get_id(self._create(lambda client: select(client).create(**fields)))

    # -- the tunnel

    def tunnels(self) -> list[Tunnel]:
        """The account's tunnels."""
        with self._convert_errors("list tunnels", Permission.TUNNEL):
            found = self._client.zero_trust.tunnels.cloudflared.list(account_id=self._id, is_deleted=False)
            # Not by `connections`: that field is deprecated, and its list will always be empty.
            return [Tunnel(_get_id(t), str(t.name), t.status in ("healthy", "degraded")) for t in found]

    def tunnel(self) -> Tunnel | None:
        """The tunnel of this target."""
        return find_named(self.environment, {tunnel.name: tunnel for tunnel in self.tunnels()}, self.environment.tag)

    def rename_tunnel(self, tunnel: Tunnel) -> None:
        """Rename a tunnel to this target's name."""
        with self._convert_errors("rename a tunnel", Permission.TUNNEL):
            self._client.zero_trust.tunnels.cloudflared.edit(tunnel.id, account_id=self._id, name=self.environment.tag)

    def forget_connections(self, tunnel: Tunnel) -> None:
        """Remove a tunnel's connections; Cloudflare keeps lost connections for minutes. Live connectors reconnect."""
        with self._convert_errors("remove a tunnel's connections", Permission.TUNNEL):
            self._client.zero_trust.tunnels.cloudflared.connections.delete(tunnel.id, account_id=self._id)

    def delete_tunnel(self, tunnel: Tunnel) -> None:
        """Delete a tunnel, which must have no connections."""
        with self._convert_errors("delete a tunnel", Permission.TUNNEL):
            self._client.zero_trust.tunnels.cloudflared.delete(tunnel.id, account_id=self._id)

    def make_tunnel(self) -> Tunnel:
        """Create a tunnel with this target's name; Cloudflare stores the tunnel's configuration."""
        with self._convert_errors("make a tunnel", Permission.TUNNEL):
            created = self._create(
                lambda client: client.zero_trust.tunnels.cloudflared.create(
                    account_id=self._id, name=self.environment.tag, config_src="cloudflare"
                )
            )
            return Tunnel(_get_id(created), self.environment.tag, connected=False)

    def token(self, tunnel: Tunnel) -> str:
        """The secret that cloudflared needs to serve the tunnel."""
        with self._convert_errors("read the tunnel's token", Permission.TUNNEL):
            token = self._client.zero_trust.tunnels.cloudflared.token.get(tunnel.id, account_id=self._id)
            if not isinstance(token, str) or not token:
                raise ValueError("the token is no text")
            return token

    def ingress(self, tunnel: Tunnel) -> list[IngressRule]:
        """The tunnel's rules; the first rule that matches a request applies."""
        with self._convert_errors("read the tunnel's rules", Permission.TUNNEL):
            found = self._client.zero_trust.tunnels.cloudflared.configurations.get(tunnel.id, account_id=self._id)
            rules = (found.config.ingress if found and found.config else None) or []
            return [IngressRule(rule.hostname or "", rule.service, rule.path or "") for rule in rules]

    def origin_timeouts(self, tunnel: Tunnel) -> dict[str, int | None]:
        """The tunnel's values of the settings in `ORIGIN_TIMEOUTS`."""
        with self._convert_errors("read the tunnel's timeouts", Permission.TUNNEL):
            found = self._client.zero_trust.tunnels.cloudflared.configurations.get(tunnel.id, account_id=self._id)
            settings = found.config.origin_request if found and found.config else None
            return {name: getattr(settings, name, None) for name in ORIGIN_TIMEOUTS}

    def set_ingress(self, tunnel: Tunnel, rules: Sequence[IngressRule]) -> None:
        """Replace the tunnel's rules, and set its timeouts."""
        config: Any = {"ingress": [rule.as_config() for rule in rules], "origin_request": ORIGIN_TIMEOUTS}
        with self._convert_errors("set the tunnel's rules", Permission.TUNNEL):
            self._client.zero_trust.tunnels.cloudflared.configurations.update(
                tunnel.id, account_id=self._id, config=config
            )

    # -- the DNS record

    def records(self) -> list[Record]:
        """The A, AAAA and CNAME records of the public host; no other types, such as records for e-mail."""
        with self._convert_errors("list DNS records", Permission.DNS):
            found = self._client.dns.records.list(zone_id=self.edge.zone_id, name={"exact": self.edge.public_host})
            return [
                Record(_get_id(r), str(r.type), str(r.content), bool(r.proxied), getattr(r, "created_on", None))
                for r in found
                if r.type in ADDRESS_TYPES
            ]

    def hosts_of(self, tunnel: Tunnel) -> dict[str, str]:
        """The ids of all DNS records that point to a tunnel, by host; includes former public hosts."""
        with self._convert_errors("list DNS records", Permission.DNS):
            found = self._client.dns.records.list(zone_id=self.edge.zone_id, content={"exact": tunnel.target})
            return {str(r.name): _get_id(r) for r in found if r.content == tunnel.target}

    def set_record(self, tunnel: Tunnel, existing: Record | None) -> None:
        """Point the public host at the tunnel; replaces the record `existing`, if any."""
        record: dict[str, Any] = {
            "zone_id": self.edge.zone_id,
            "type": "CNAME",
            "name": self.edge.public_host,
            "content": tunnel.target,
            "proxied": True,
            "ttl": 1,  # automatic
            "comment": self.environment.tag,
        }
        with self._convert_errors("publish the host", Permission.DNS):
            self._set(lambda client: client.dns.records, existing.id if existing else "", **record)

    def delete_record(self, id_: str) -> None:
        """Delete a DNS record."""
        with self._convert_errors("delete a DNS record", Permission.DNS):
            self._client.dns.records.delete(id_, zone_id=self.edge.zone_id)

    # -- Access

    def google(self, name: str) -> tuple[str, str] | None:
        """The ids of the Google login `name` and of its OAuth client, whose secret the API never returns."""
        with self._convert_errors("list identity providers", Permission.ACCESS):
            found = {
                str(provider.name): provider
                for provider in self._client.zero_trust.identity_providers.list(account_id=self._id)
                if provider.type == "google"
            }
        provider = find_named(self.environment, found, name)
        if provider is None:
            return None
        config: Any = provider.to_dict().get("config") or {}
        return str(provider.id), str(config.get("client_id", ""))

    def providers(self) -> dict[str, str]:
        """The ids of identity providers by type: `onetimepin`, `google`."""
        with self._convert_errors("list identity providers", Permission.ACCESS):
            found = self._client.zero_trust.identity_providers.list(account_id=self._id)
            return {str(provider.type): _get_id(provider) for provider in found}

    def set_provider(self, kind: str, name: str, config: dict[str, str], id_: str = "") -> str:
        """Create an identity provider, or replace the provider with the id `id_`; returns the id."""
        fields = {"account_id": self._id, "type": kind, "name": name, "config": config}
        with self._convert_errors(f"set the identity provider {kind}", Permission.ACCESS):
            return self._set(lambda client: client.zero_trust.identity_providers, id_, **fields)

    def policies(self) -> dict[str, Policy]:
        """The account's reusable policies by name."""
        with self._convert_errors("list policies", Permission.ACCESS):
            found = self._client.zero_trust.access.policies.list(account_id=self._id)
            return {
                str(p.name): Policy(
                    str(p.name), str(p.decision), tuple(rule.to_dict() for rule in p.include or []), _get_id(p)
                )
                for p in found
            }

    def set_policy(self, policy: Policy) -> str:
        """Create a policy, or replace the policy with the same id; returns the id."""
        fields: dict[str, Any] = {
            "account_id": self._id,
            "name": policy.name,
            "decision": policy.decision,
            "include": list(policy.include),
        }
        with self._convert_errors(f"set the policy {policy.name}", Permission.ACCESS):
            return self._set(lambda client: client.zero_trust.access.policies, policy.id, **fields)

    def applications(self) -> list[Application]:
        """All applications of the account."""
        with self._convert_errors("list applications", Permission.ACCESS):
            listed = self._client.zero_trust.access.applications.list(account_id=self._id)
            return [parse_application(application.to_dict()) for application in listed]

    def application(self, name: str) -> Application | None:
        """The application called `name`."""
        return find_named(self.environment, {each.name: each for each in self.applications()}, name)

    def applications_over(self, host: str) -> list[Application]:
        """All applications that protect a path of `host`, even if haproof did not create the application."""
        return [each for each in self.applications() if any(uri.partition("/")[0] == host for uri in each.uris)]

    def set_application(self, application: Application) -> None:
        """Create an application, or replace the application with the same id."""
        fields: dict[str, Any] = {
            "account_id": self._id,
            "type": "self_hosted",
            "name": application.name,
            "domain": application.uris[0],
            "destinations": [{"type": "public", "uri": uri} for uri in application.uris],
            "policies": [{"id": id_, "precedence": n} for n, id_ in enumerate(application.policies, 1)],
            "allowed_idps": list(application.providers),
            "session_duration": application.session_duration,
            "app_launcher_visible": False,
            "http_only_cookie_attribute": True,
        }
        with self._convert_errors(f"set the application {application.name}", Permission.ACCESS):
            self._set(lambda client: client.zero_trust.access.applications, application.id, **fields)

    def delete_access(self, kind: str, id_: str) -> None:
        """Delete an Access object; `kind` is `applications`, `policies`, `service_tokens` or `identity_providers`."""
        zero_trust = self._client.zero_trust
        resource: Any = zero_trust if kind == "identity_providers" else zero_trust.access
        with self._convert_errors(f"delete one of the {kind.replace('_', ' ')}", Permission.ACCESS):
            getattr(resource, kind).delete(id_, account_id=self._id)

    def service_token(self, name: str) -> ServiceToken | None:
        """The service token called `name`, without its secret."""
        with self._convert_errors("list service tokens", Permission.ACCESS):
            listed = self._client.zero_trust.access.service_tokens.list(account_id=self._id)
            found = {
                str(token.name): ServiceToken(_get_id(token), str(token.client_id), duration=str(token.duration or ""))
                for token in listed
            }
        return find_named(self.environment, found, name)

    def make_service_token(self, name: str) -> ServiceToken:
        """Create a service token; if the name exists, rotate that token's secret, which cannot be read again."""
        existing = self.service_token(name)
        with self._convert_errors(f"make the service token {name}", Permission.ACCESS):
            created: Any
            if existing:
                created = self._client.zero_trust.access.service_tokens.rotate(existing.id, account_id=self._id)
            else:
                created = self._create(
                    lambda client: client.zero_trust.access.service_tokens.create(
                        account_id=self._id, name=name, duration=TOKEN_DURATION
                    )
                )
            return ServiceToken(
                _get_id(created), str(created.client_id), str(created.client_secret), str(created.duration or "")
            )

    def renew_service_token(self, token: ServiceToken, name: str) -> ServiceToken:
        """Extend a token to TOKEN_DURATION from now; the secret does not change."""
        with self._convert_errors(f"renew the service token {name}", Permission.ACCESS):
            tokens: Any = self._client.zero_trust.access.service_tokens
            if not token.is_short_lived:
                tokens.update(token.id, account_id=self._id, name=name, duration=TOKEN_DURATION)
            renewed = tokens.refresh(token.id, account_id=self._id)
            return replace(token, duration=TOKEN_DURATION, expires_at=renewed.expires_at.isoformat())


def find_named(environment: Environment, by_name: Mapping[str, Item], name: str) -> Item | None:
    """The target's object `name`, also if the object has the name that earlier versions used."""
    return by_name.get(name) or by_name.get(name.replace(environment.tag, environment.former_tag))


def _describe_error(error: cloudflare.APIStatusError) -> str:
    """The messages in an error response, or the reason phrase of HTTP."""
    errors = error.errors if isinstance(error.errors, list) else []
    messages = [str(item.message) for item in errors if getattr(item, "message", None)]
    return "; ".join(messages) or error.response.reason_phrase


def _get_id(created: Any) -> str:
    """The id in a response; raises ValueError if the id is missing."""
    if not getattr(created, "id", None):
        raise ValueError("an object has no id")
    return str(created.id)


def parse_application(found: dict[str, Any]) -> Application:
    """Parse an application of the API."""
    destinations = found.get("destinations") or [{"uri": found.get("domain", "")}]
    policies = sorted(found.get("policies") or [], key=lambda p: p.get("precedence") or 0)
    return Application(
        str(found.get("name", "")),
        tuple(str(d["uri"]) for d in destinations if d.get("uri")),
        tuple(str(p["id"]) for p in policies),
        tuple(found.get("allowed_idps") or ()),
        str(found.get("session_duration", "")),
        str(found["id"]),
    )
