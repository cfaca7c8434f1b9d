"""Mutations of the public side: the tunnel, the public host, and Cloudflare Access."""

import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from ipaddress import IPv4Interface
from pathlib import Path
from typing import Any

from clients.cloudflare import Account, Application, IngressRule, Policy
from common.errors import ActionFailed
from common.poll import NotYet, poll
from environments.roles import Role
from lab import edge
from lab.paths import Paths
from provisioning.edge.connector import UNIT
from provisioning.edge.forms import list_protecting_applications
from provisioning.edge.publish import (
    CLOSING_RULE,
    CONNECTED_TIMEOUT_S,
    AccessDeclared,
    TunnelDeclared,
    build_ingress_rules,
    build_people_policy,
)
from steps.cluster.growth import find_free_address
from tests.sabotage.features import ROOT
from tests.sabotage.harness import MutationHarness
from tests.sabotage.mutation import Mutation, TargetChange, disable_unit, run_on, select
from tests.support.processes import find_processes

PORTS = (edge.PUBLIC_PORT, edge.API_PORT, edge.TUNNEL_PORT)
UNAUTHORISED_DOMAIN = "example.net"
tunnel_machine = select(Role.TUNNEL)


def change_application(change: Callable[[Application], Application]) -> TargetChange:
    """Change the Access application that protects the administration."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        account = Account(harness.environment)
        (application,) = list_protecting_applications(account)
        try:
            account.set_application(change(application))
            yield
        finally:
            account.set_application(application)

    return apply


def change_policy(change: Callable[[Policy], Policy]) -> TargetChange:
    """Change the Access policy for people; undone by the build's action."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        account = Account(harness.environment)
        policy = account.policies()[build_people_policy(harness.environment).name]
        try:
            account.set_policy(change(policy))
            yield
        finally:
            AccessDeclared(account, harness.session.state).apply()

    return apply


def change_ingress(change: Callable[[Sequence[IngressRule]], Sequence[IngressRule]]) -> TargetChange:
    """Change the tunnel's ingress rules; undone by the build's action."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        account = Account(harness.environment)
        tunnel = account.tunnel()
        assert tunnel is not None
        try:
            account.set_ingress(tunnel, change(build_ingress_rules(harness.environment)))
            yield
        finally:
            TunnelDeclared(account).apply()

    return apply


@contextmanager
def disable_proxy(harness: MutationHarness) -> Iterator[None]:
    """Disable Cloudflare's proxy for the public host's DNS record."""
    account, public_side = Account(harness.environment), harness.environment.public_side
    (record,) = account.records()
    fields: dict[str, Any] = {"type": record.kind, "name": public_side.public_host, "content": record.content, "ttl": 1}
    try:
        account._client.dns.records.update(record.id, zone_id=public_side.zone_id, proxied=False, **fields)
        yield
    finally:
        TunnelDeclared(account).apply()


def admit_also(*rules: dict[str, dict[str, str]]) -> Callable[[Policy], Policy]:
    """Return a change of a policy: it admits the people of these rules, too."""
    return lambda policy: replace(policy, include=(*policy.include, *rules))


def disable_check(defect: str) -> TargetChange:
    """Replace the lab's edge by a defective one with the same account; `defect` is a key of `mutants.edge.DEFECTS`."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        paths, address = Paths.default(), harness.environment.public_side.resolve
        with tempfile.TemporaryDirectory() as folder, ExitStack() as undo:
            shutil.copytree(paths.state / "edge", Path(folder) / "edge")
            for name in ("cloudflare-token", "mailbox-token"):
                shutil.copy(paths.state / name, folder)
            sockets = [undo.enter_context(socket.create_server((str(address), 0))) for _ in PORTS]
            descriptors = [listener.fileno() for listener in sockets]
            command = [sys.executable, "-m", "tests.sabotage.mutants.edge", defect, "serve", "--state", folder, "--fds"]
            process = undo.enter_context(
                subprocess.Popen([*command, *map(str, descriptors)], cwd=ROOT, pass_fds=descriptors)
            )
            undo.callback(reconnect_tunnel, harness)
            undo.callback(process.kill)
            undo.callback(subprocess.run, ["nft", "delete", "table", "ip", "sabotage"], check=False)
            internet = IPv4Interface(edge.NETWORK).network
            rules = [
                f"ip daddr {internet} tcp dport {port} dnat to {address}:{listener.getsockname()[1]}"
                for port, listener in zip(PORTS, sockets, strict=True)
            ]
            chains = "".join(
                f"chain {hook} {{ type nat hook {hook} priority -110; {'; '.join(rules)}; }}\n"
                for hook in ("prerouting", "output")
            )
            subprocess.run(["nft", "-f", "-"], input=f"table ip sabotage {{ {chains} }}", text=True, check=True)
            reconnect_tunnel(harness)
            yield

    return apply


def reconnect_tunnel(harness: MutationHarness) -> None:
    """Restart cloudflared and wait until it is connected; raises DeadlineExceeded."""
    harness.run(tunnel_machine(harness), f"systemctl restart {UNIT}")

    def is_connected() -> bool:
        try:
            tunnel = Account(harness.environment).tunnel()
        except ActionFailed as error:
            raise NotYet(error.reason) from error
        return bool(tunnel and tunnel.connected)

    poll("a connected tunnel", is_connected, timeout_s=CONNECTED_TIMEOUT_S, interval_s=0.5)


@contextmanager
def connect_visitors_to_cluster_network(harness: MutationHarness) -> Iterator[None]:
    """Connect the network namespace of the lab's visitors directly to the cluster's network."""
    network = harness.environment.networks["cluster"]
    proxy_pid = next(find_processes("tinyproxy"), None)
    if proxy_pid is None:
        raise ActionFailed("the lab's network for visitors is missing: tinyproxy does not run")
    address = find_free_address(harness.environment, "cluster")
    ip_in_namespace = ["nsenter", "-t", str(proxy_pid), "-n", "ip"]
    try:
        for command in (
            ["ip", "link", "add", "sabotage0", "type", "veth", "peer", "name", "sabotage1", "netns", str(proxy_pid)],
            ["ip", "link", "set", "sabotage0", "master", network.bridge, "up"],
            [*ip_in_namespace, "addr", "add", f"{address}/{network.cidr.prefixlen}", "dev", "sabotage1"],
            [*ip_in_namespace, "link", "set", "sabotage1", "up"],
        ):
            subprocess.run(command, check=True)
        yield
    finally:
        subprocess.run(["ip", "link", "del", "sabotage0"], check=False)


LOGIN_SCENARIO = ("An authorised address gets in by PIN",)
MUTATIONS = (
    Mutation(
        "administration-unguarded",
        ("No spelling of the administration opens without a login",),
        "expected the login of Access, found",
        change_application(lambda app: replace(app, uris=(app.uris[0].partition("/")[0] + "/elsewhere",))),
    ),
    Mutation(
        "login-page-unguarded",
        ("No spelling of the administration opens without a login",),
        "wp-login.php.*: expected the login of Access, found 200",
        change_application(lambda app: replace(app, uris=app.uris[:1])),
    ),
    Mutation(
        "policy-for-everyone",
        ("Only the declared addresses are admitted, and no longer than declared",),
        "expected the declared addresses only, found",
        change_policy(admit_also({"everyone": {}})),
    ),
    Mutation(
        "pin-for-a-stranger",
        ("An unauthorised address gets no PIN and cannot tell",),
        "expected no PIN for an unauthorised address, found one",
        change_policy(admit_also({"email_domain": {"domain": UNAUTHORISED_DOMAIN}})),
    ),
    Mutation(
        "nobody-admitted",
        LOGIN_SCENARIO,
        "expected a PIN at an authorised address, found no e-mail",
        change_policy(
            lambda policy: replace(policy, include=({"email": {"email": f"somebody@{UNAUTHORISED_DOMAIN}"}},))
        ),
    ),
    Mutation(
        "any-pin-is-right",
        ("Wrong and used PINs are refused",),
        "expected a wrong PIN to be rejected, found it accepted",
        disable_check("any-pin"),
    ),
    Mutation(
        "old-pins-are-right",
        ("An expired PIN is refused",),
        "expected an expired PIN to be rejected, found it accepted",
        disable_check("old-pin"),
    ),
    Mutation(
        "any-session-is-genuine",
        ("Forged sessions are refused",),
        "unsigned: expected the login of Access",
        disable_check("any-session"),
    ),
    Mutation(
        "any-secret-opens",
        ("Programs show a token of their own",),
        "expected a wrong secret to be refused",
        disable_check("any-secret"),
    ),
    Mutation(
        "strangers-are-told",
        ("An unauthorised address gets no PIN and cannot tell",),
        "expected the same page for both addresses, found different ones",
        disable_check("telling"),
    ),
    Mutation(
        "a-way-round-the-tunnel",
        ("No way leads round the tunnel",),
        "expected no connection to port",
        connect_visitors_to_cluster_network,
        may=("P8",),
    ),
    Mutation(
        "session-of-a-year",
        ("Only the declared addresses are admitted, and no longer than declared",),
        "expected 24h, found 8760h",
        change_application(lambda app: replace(app, session_duration="8760h")),
    ),
    Mutation(
        "service-token-not-admitted",
        ("Programs show a token of their own",),
        "expected the site's login, found 403",
        change_application(lambda app: replace(app, policies=app.policies[:1])),
    ),
    Mutation(
        "origin-listening-in-public",
        ("The connector accepts no incoming connections",),
        "listens on tcp .*:8080",
        run_on(
            tunnel_machine,
            "systemd-run -q --collect --unit=sabotage python3 -m http.server 8080 --directory /run/lock",
            "systemctl stop sabotage 2>/dev/null || true",
        ),
    ),
    Mutation(
        "public-name-without-cloudflare",
        ("The tunnel and the public name are as declared",),
        "is the tunnel's, proxied",
        disable_proxy,
        may=("P10",),  # the public host is unreachable, and with it the login
    ),
    Mutation(
        "other-ways-to-log-in",
        ("The login before the administration is as declared",),
        "found: application .* administration",
        change_application(lambda app: replace(app, providers=())),
    ),
    Mutation(
        "closing-rule-missing",
        ("The tunnel leads to the site and to nothing else",),
        "expected the rules",
        change_ingress(lambda rules: [*rules[:-1], rules[-1]._replace(service=rules[-2].service)]),
    ),
    Mutation(
        "public-host-leads-to-nothing",
        ("The public host serves the site without a login",),
        "it answers 404|answers 503",
        change_ingress(lambda rules: [rules[-2]._replace(service="http_status:503"), CLOSING_RULE]),
    ),
    Mutation(
        "connector-not-at-boot",
        ("The connector starts with its machine",),
        f"expected {UNIT} active and enabled, found active and disabled",
        disable_unit(tunnel_machine, UNIT),
    ),
    Mutation(
        "connector-stays-away-after-a-reboot",
        (
            "The connector's machine is rebooted",
            "The public host is back as soon as a connector is, and the inside goes on",
        ),
        "site, public: .*back after|expected a healthy target within",
        disable_unit(tunnel_machine, UNIT),
        may=("P12",),
    ),
)
