"""Publishes the site: Access, which protects the administration, the tunnel, its DNS record, and cloudflared."""

import socket
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from fnmatch import fnmatch

import requests

from clients.access import refuses_token
from clients.cloudflare import (
    ORIGIN_TIMEOUTS,
    PROTECTED,
    Account,
    Application,
    IngressRule,
    Policy,
    Record,
    ServiceToken,
    Tunnel,
    find_named,
)
from clients.local_state import State
from clients.public import PublicHost
from clients.public_name import NoRecord, explain_failed_lookup
from common.errors import ActionFailed
from common.page_cache import BYPASS_HEADERS
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Environment, Machine
from provisioning.action import Interruption, OnlyForUser
from provisioning.edge.connector import Connector
from provisioning.page_cache.layout import TUNNEL_LISTENER

CONNECTED_TIMEOUT_S, PUBLIC_TIMEOUT_S, ACCEPTED_TIMEOUT_S = 60, 120, 15
# XML-RPC accepts passwords, hundreds of them in one request. An Access application guards five paths at most, of all
# hosts together, so the tunnel refuses this one. The site refuses these passwords too (php/hosts.php).
XMLRPC_RULE = IngressRule("", "http_status:403", r"xmlrpc\.php")
CLOSING_RULE = IngressRule("", "http_status:404")


def build_ingress_rules(environment: Environment) -> list[IngressRule]:
    """The tunnel's rules: the public host and its former names lead to the site, other requests get an error."""
    edge = environment.public_side
    hosts = (edge.public_host, *edge.former_hosts)
    site = TUNNEL_LISTENER if environment.page_cache else environment.wordpress.vip
    return [XMLRPC_RULE, *(IngressRule(host, f"http://{site}") for host in hosts), CLOSING_RULE]


def build_people_policy(environment: Environment) -> Policy:
    """The policy that admits people by their e-mail addresses and domains."""
    edge = environment.public_side
    emails = [{"email": {"email": email}} for email in edge.admin_emails]
    domains = [{"email_domain": {"domain": domain}} for domain in edge.admin_domains]
    return Policy(f"{environment.tag} people", "allow", (*emails, *domains))


def build_suite_policy(environment: Environment, token: str) -> Policy:
    """The policy that admits the service token with which haproof's own tests open protected pages."""
    return Policy(f"{environment.tag} suite", "non_identity", ({"service_token": {"token_id": token}},))


def load_suite_token(environment: Environment, state: State) -> ServiceToken | None:
    """The service token that a build saved for this user, renewed if it expires soon.

    A build by another user or computer replaces the secret, and the saved one is refused. Then it is replaced again.
    Raises ActionFailed.
    """
    token, name = ServiceToken.load(state.service_token), f"{environment.tag} suite"
    if token is None:
        return None
    account, public = Account(environment), PublicHost.of(environment.public_side)
    if not token.is_fresh:
        token = account.renew_service_token(token, name)
        token.save(state.service_token)
    if refuses_token(public, token) and account.service_token(name):
        replaced = account.make_service_token(name)
        replaced.save(state.service_token)
        with suppress(DeadlineExceeded):  # the caller's own requests show that it is refused
            poll("the new secret", lambda: not refuses_token(public, replaced), timeout_s=ACCEPTED_TIMEOUT_S)
        return replaced
    return token


def find_host_record(environment: Environment, records: Sequence[Record], tunnels: Sequence[Tunnel]) -> Record | None:
    """The public host's record, if this target may set it; raises ActionFailed if the host belongs to another site.

    A record of this target leads to its tunnel. One that leads to a deleted tunnel may be replaced, too.
    """
    host = environment.public_side.public_host
    by_target = {tunnel.target: tunnel for tunnel in tunnels}
    for record in records:
        owner = by_target.get(record.content)
        if record.kind == "CNAME" and owner is None and record.content.endswith(".cfargotunnel.com"):
            return record
        if owner is None or owner.name not in (environment.tag, environment.former_tag):
            holder = f"the tunnel {owner.name}" if owner else f"the record {record.kind} {record.content}"
            raise ActionFailed(
                f"{host} already belongs to {holder}; nothing was changed: "
                "choose another edge.public_host, or remove that record yourself"
            )
        return record
    return None


def _require_published(account: Account, public: PublicHost) -> Record:
    """The public host's record; raises NotYet until a look-up would find it."""
    for record in account.records():
        if public.address or record.is_published:
            return record
    raise NotYet("its DNS record is not published yet")


@dataclass(frozen=True)
class HostNamed:
    """Creates the DNS record before replicas run under that name; the tunnel does not lead to them yet.

    WordPress and its plugins send requests to their own address, also from scheduled work. Without a record, the
    resolver of the machines would remember that the name does not exist.
    """

    account: Account
    name: str = "public host named"

    def pending(self) -> Sequence[str]:
        """One line if there is no record. None if one would publish the site: Access comes first."""
        account, host = self.account, self.account.environment.public_side.public_host
        if account.records():
            return []
        tunnel = account.tunnel()
        routes = [rule for rule in account.ingress(tunnel) if "http_status:" not in rule.service] if tunnel else []
        if any(fnmatch(host, rule.host or "*") for rule in routes):
            return []
        return [f"create the DNS record of {host}, which does not lead to the site yet"]

    def apply(self) -> None:
        """Create the record, and the tunnel that it names; raises ActionFailed and DeadlineExceeded."""
        account, public = self.account, PublicHost.of(self.account.environment.public_side)
        account.set_record(account.tunnel() or account.make_tunnel(), None)
        poll("the DNS record", lambda: _require_published(account, public), timeout_s=PUBLIC_TIMEOUT_S, interval_s=1)


@dataclass(frozen=True)
class AccessDeclared:
    """Protects the administration with Access, before the tunnel makes the site public."""

    account: Account
    state: State
    name: str = "administration guarded"

    @property
    def _environment(self) -> Environment:
        return self.account.environment

    @property
    def token_name(self) -> str:
        """The name of the suite's service token."""
        return f"{self._environment.tag} suite"

    @property
    def application_name(self) -> str:
        """The name of the Access application."""
        return f"{self._environment.tag} administration"

    @property
    def google_name(self) -> str:
        """The name of the identity provider for Google logins."""
        return f"{self._environment.tag} Google"

    @property
    def _declared_providers(self) -> dict[str, tuple[str, dict[str, str]]]:
        """The declared identity providers by type: name and configuration."""
        google = self._environment.public_side.google
        declared: dict[str, tuple[str, dict[str, str]]] = {"onetimepin": ("One-time PIN", {})}
        if google:
            config = {"client_id": google.client_id, "client_secret": google.client_secret.reveal()}
            declared["google"] = (self.google_name, config)
        return declared

    def _providers(self) -> tuple[dict[str, str], list[str]]:
        """The ids of existing identity providers by type, and the types of those that differ from the declaration.

        An account has one provider for PINs. A Google provider with another name belongs to another site. Cloudflare
        never returns a client's secret, so a changed secret is not noticed.
        """
        account, existing, outdated = self.account, self.account.providers(), []
        ids = {kind: id_ for kind, id_ in existing.items() if kind == "onetimepin"}
        for kind, (name, config) in self._declared_providers.items():
            provider = account.google(name) if kind == "google" else None
            if provider:
                ids[kind] = provider[0]
            if kind not in ids or (provider and provider[1] != config["client_id"]):
                outdated.append(kind)
        return ids, outdated

    def _application(self, policies: Sequence[str], providers: Sequence[str]) -> Application:
        edge = self._environment.public_side
        uris = tuple(f"{host}/{path}" for host in (edge.public_host, *edge.former_hosts) for path in PROTECTED)
        return Application(self.application_name, uris, tuple(policies), tuple(providers), edge.session_duration)

    def pending(self) -> Sequence[str]:
        """A line for each thing that is not as declared; raises ActionFailed if the host belongs to another site."""
        account, (providers, outdated) = self.account, self._providers()
        find_host_record(self._environment, account.records(), account.tunnels())
        token = account.service_token(self.token_name)
        stored_token = ServiceToken.load(self.state.service_token)
        lines = [f"identity provider {kind}" for kind in outdated]
        if token is None or not token.is_short_lived or (stored_token and stored_token.client_id != token.client_id):
            lines.append(f"service token {self.token_name}")
        elif stored_token is None:
            lines.append(OnlyForUser(f"service token {self.token_name}"))
        policies = account.policies()
        declared = [
            build_people_policy(self._environment),
            build_suite_policy(self._environment, token.id if token else ""),
        ]
        existing = [find_named(self._environment, policies, policy.name) for policy in declared]
        lines += [f"policy {policy.name}" for policy in declared if policy not in existing]
        application = self._application(
            [policy.id for policy in existing if policy],
            [providers[kind] for kind in self._declared_providers if kind in providers],
        )
        if account.application(application.name) != application:
            lines.append(f"application {application.name} over {', '.join(application.uris)}")
        return lines

    def apply(self) -> None:
        """Create or change what differs; raises ActionFailed."""
        account, (providers, outdated) = self.account, self._providers()
        for kind in outdated:
            name, config = self._declared_providers[kind]
            providers[kind] = account.set_provider(kind, name, config, providers.get(kind, ""))
        token, stored_token = account.service_token(self.token_name), ServiceToken.load(self.state.service_token)
        if token is None or stored_token is None or stored_token.client_id != token.client_id:
            token = stored_token = account.make_service_token(self.token_name)
            token.save(self.state.service_token)
        if not token.is_short_lived:
            # With Cloudflare's duration: the one in the saved token may be out of date.
            account.renew_service_token(replace(stored_token, duration=token.duration), self.token_name).save(
                self.state.service_token
            )
        policies = account.policies()
        ids = []
        for policy in (build_people_policy(self._environment), build_suite_policy(self._environment, token.id)):
            found = find_named(self._environment, policies, policy.name)
            id_ = found.id if found else ""
            ids.append(id_ if found == policy else account.set_policy(replace(policy, id=id_)))
        application = self._application(ids, [providers[kind] for kind in self._declared_providers])
        existing = account.application(application.name)
        account.set_application(replace(application, id=existing.id if existing else ""))


@dataclass(frozen=True)
class TunnelDeclared:
    """Creates the tunnel from the public host to the VIP, and the DNS record."""

    account: Account
    name: str = "tunnel declared"

    def pending(self) -> Sequence[str]:
        """A line for each thing that is not as declared; raises ActionFailed if the host belongs to another site."""
        account, environment = self.account, self.account.environment
        record = find_host_record(environment, account.records(), account.tunnels())
        tunnel = account.tunnel()
        lines = [] if tunnel and tunnel.name == environment.tag else [f"tunnel {environment.tag}"]
        if tunnel is None or account.ingress(tunnel) != build_ingress_rules(environment):
            lines += [
                f"{rule.path or rule.host or 'every other host'} leads to {rule.service}"
                for rule in build_ingress_rules(environment)
            ]
        if tunnel and account.origin_timeouts(tunnel) != ORIGIN_TIMEOUTS:
            lines.append("timeouts of cloudflared's connections to the site")
        if tunnel is None or record is None or (record.content, record.proxied) != (tunnel.target, True):
            lines.append(f"{environment.public_side.public_host} is the tunnel's, proxied")
        return lines

    def apply(self) -> None:
        """Create or change what differs; raises ActionFailed."""
        account, environment = self.account, self.account.environment
        record = find_host_record(environment, account.records(), account.tunnels())
        tunnel = account.tunnel() or account.make_tunnel()
        if tunnel.name != environment.tag:
            account.rename_tunnel(tunnel)
        account.set_ingress(tunnel, build_ingress_rules(environment))
        account.set_record(tunnel, record)


@dataclass(frozen=True)
class ConnectorRunning:
    """Every connector serves the tunnel, also after a reboot."""

    account: Account
    connectors: Sequence[Connector]
    running_machines: Callable[[], Collection[Machine]]
    name: str = "connector running"

    def _missing(self, connector: Connector, tunnel: Tunnel | None) -> list[str]:
        """The plan lines for one connector."""
        label = f"the connector on {connector.machine.name}" if len(self.connectors) > 1 else "the connector"
        if tunnel is None or connector.machine not in self.running_machines():
            return [f"give {label} its token, and start it"]
        lines = []
        if not connector.has_token(self.account.token(tunnel)):
            lines.append(f"give {label} the tunnel's token")
        if not connector.is_running():
            lines.append(f"start {label}")
        return lines

    def pending(self) -> Sequence[str]:
        """The plan lines for all connectors."""
        tunnel, running = self.account.tunnel(), self.running_machines()
        lines = [line for connector in self.connectors for line in self._missing(connector, tunnel)]
        if tunnel is None or not tunnel.connected:
            return lines or ["start the connector again: no connector is connected to the tunnel"]
        if [connector.machine in running for connector in self.connectors] == [True]:
            # The public host is up, and each of these lines restarts its only connector.
            return [Interruption(line, "no public host", 10) for line in lines]
        return lines

    def apply(self) -> None:
        """Start them one by one; raises ActionFailed with the log of one that does not connect."""
        tunnel = self.account.tunnel()
        if tunnel is None:
            raise ActionFailed("the tunnel was deleted during the build; run the same command again")
        for connector in [each for each in self.connectors if self._missing(each, tunnel)] or self.connectors:
            connector.start(self.account.token(tunnel))
            self._wait_until_connected(connector)

    def _wait_until_connected(self, connector: Connector) -> None:
        """Wait until Cloudflare and the machine both report a connection; raises ActionFailed."""

        def connected() -> bool:
            tunnel = self.account.tunnel()
            if tunnel is None or not tunnel.connected or not connector.is_connected():
                raise NotYet("no connector is connected")
            return True

        try:
            poll("the connector is connected", connected, timeout_s=CONNECTED_TIMEOUT_S, interval_s=0.5)
        except DeadlineExceeded as error:
            raise ActionFailed(
                f"{error}; the machine must reach the edge",
                machine=connector.machine.name,
                command="cloudflared tunnel run",
                output=connector.read_log(),
            ) from error


@dataclass(frozen=True)
class PublicHostReady:
    """Visitors get the site at the public host.

    The name is not looked up before its DNS record is published: resolvers would remember for many minutes that it does
    not exist.
    """

    account: Account
    public: PublicHost
    cluster_exists: Callable[[], bool]
    name: str = "public host answers"

    def _answers(self) -> bool:
        """True; raises NotYet unless visitors get the front page from WordPress, not from a page cache."""
        record = _require_published(self.account, self.public)
        try:
            status = self.public.get("/", BYPASS_HEADERS).status
        except OSError as error:
            # With a proxy, this computer looks up only the proxy's name.
            if isinstance(error, socket.gaierror) and not isinstance(error, NoRecord) and not self.public.proxy:
                raise NotYet(explain_failed_lookup(self.public.name, error, record.created_on)) from error
            raise NotYet(str(error)) from error
        if status != requests.codes.ok:
            raise NotYet(f"it answers {status}")
        return True

    def pending(self) -> Sequence[str]:
        """One line unless it answers."""
        with suppress(NotYet):
            if self.cluster_exists() and self._answers():
                return []
        return [f"wait for https://{self.public.name}/"]

    def apply(self) -> None:
        """Wait; raises ActionFailed with the last answer."""
        try:
            poll(f"https://{self.public.name}/ answers", self._answers, timeout_s=PUBLIC_TIMEOUT_S, interval_s=1)
        except DeadlineExceeded as error:
            raise ActionFailed(str(error)) from error
