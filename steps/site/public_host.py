"""The public host and its tunnel: what visitors see, and what they must not see or reach."""

import re

import pytest
import requests
from pytest_bdd import given, then

from clients.cloudflare import Account
from clients.outside import Outside, OutsideUnusable, open_outside
from clients.public import PublicHost, PublicResponse
from clients.wordpress import read_title, summarize_page
from common.poll import DeadlineExceeded, NotYet, poll
from common.verdict import Emulated, NotApplicable, NotTested
from environments.edge_gaps import EdgeNeed, forecast_edge_gaps
from environments.model import NO_EDGE, Environment, Machine
from environments.roles import Role
from health.page_cache import connect_to_wordpress, get_from_wordpress
from provisioning.edge.connector import UNIT
from provisioning.edge.publish import build_ingress_rules
from provisioning.session import Session
from steps.assertions import assert_no_failures
from steps.site.wordpress import read_page

PUBLIC_TIMEOUT_S = 15
SSH_PORT = 22
# SSH, HTTP, HTTPS, rpcbind, etcd, NFS, MySQL, Kubernetes and kubelet.
SERVICE_PORTS = (SSH_PORT, 80, 111, 443, 2049, 2379, 3306, 6443, 10250)
CONNECT_TIMEOUT_S = 3
# Public and protected pages, files, interfaces and errors.
PAGES = (
    "/",
    "/?p=1",
    "/?feed=rss2",
    "/?s=haproof",
    "/index.php?rest_route=/",
    "/index.php?rest_route=/wp/v2/posts",
    "/index.php?rest_route=/wp/v2/media",
    "/wp-includes/css/dashicons.min.css",
    "/wp-content/",
    "/robots.txt",
    "/xmlrpc.php",
    "/no-such-page",
    "/wp-admin/",
    "/wp-login.php",
    "/%",
)


def require(environment: Environment, need: EdgeNeed) -> None:
    """Raise NotTested if the environment file lacks what a scenario needs."""
    if gaps := [str(gap) for gap in forecast_edge_gaps(environment) if gap.need is need]:
        raise NotTested("; ".join(gaps))


@pytest.fixture(autouse=True)
def public_side(request: pytest.FixtureRequest) -> None:
    """Raises NotApplicable for scenarios with the tag `edge` if the environment has no public host."""
    if request.node.get_closest_marker("edge") and request.getfixturevalue("target").environment.edge is None:
        raise NotApplicable(NO_EDGE)


@pytest.fixture
def public(environment: Environment) -> PublicHost:
    """The public host."""
    return PublicHost.of(environment.public_side)


@pytest.fixture
def account(environment: Environment) -> Account:
    """The environment's objects at Cloudflare."""
    return Account(environment)


@pytest.fixture
def connector_machine(environment: Environment) -> Machine:
    """The machine that runs cloudflared."""
    return environment.with_role(Role.TUNNEL)[0]


def build_address_patterns(environment: Environment) -> dict[str, re.Pattern[str]]:
    """Patterns of the addresses that no public response may contain, by a description."""

    def whole(address: object) -> re.Pattern[str]:
        return re.compile(rf"(?<![\d.]){re.escape(str(address))}(?![\d.]*\d)")

    found = {f"{m.name}'s {a}": whole(a) for m in environment.machines for a in m.addresses.values()}
    virtual = (environment.wordpress.vip, environment.service_address, *environment.virtual_addresses.values())
    found |= {f"the virtual address {address}": whole(address) for address in virtual}
    # Pods have the subnet's first two numbers in common; 10.244 alone might be a version.
    pods = re.escape(".".join(str(environment.kubernetes.pod_subnet.network_address).split(".")[:2]))
    return found | {"a Pod's address": re.compile(rf"(?<![\d.]){pods}\.\d+\.\d+")}


def find_addresses(answer: PublicResponse, patterns: dict[str, re.Pattern[str]]) -> list[str]:
    """A failure for each address in the headers or the body of a response."""
    text = "\n".join([f"{name}: {v}" for name, values in answer.headers.items() for v in values] + [answer.text])
    return [f"expected no address, found {what}" for what, pattern in patterns.items() if pattern.search(text)]


@then("the public host shows the site's front page to anybody")
def front_page(public: PublicHost, environment: Environment) -> None:
    """Compares its title with that at the virtual address; sends no cookie of a login."""

    def is_served() -> bool:
        try:
            title = read_title(read_page(connect_to_wordpress(environment)))
            answer = get_from_wordpress(environment, public, "/")
        except (AssertionError, OSError) as error:
            raise NotYet(str(error)) from error
        if answer.status != requests.codes.ok or read_title(answer.text) != title:
            raise NotYet(f"it answers {answer.status}: {summarize_page(answer.text)}")
        return True

    try:
        poll(f"https://{public.name}/", is_served, timeout_s=PUBLIC_TIMEOUT_S, interval_s=1)
    except DeadlineExceeded as error:
        raise AssertionError(str(error)) from error


@then("no address of the target shows in what the public side answers")
def no_address(public: PublicHost, environment: Environment) -> None:
    """Checks headers and bodies of pages, files, interfaces and errors."""
    patterns = build_address_patterns(environment)
    assert_no_failures({page: find_addresses(public.get(page), patterns) for page in PAGES})


@then("the connector's machine listens on no port but that of its administration")
def no_port(target: Session) -> None:
    """For TCP and UDP, on any address that is not the machine's own loopback. A page cache serves the inside."""
    ports = f"({SSH_PORT}|80)" if target.environment.page_cache else SSH_PORT
    for machine in target.environment.with_role(Role.TUNNEL):
        output = target.shell.check(machine, "ss -Hltunp")
        # While systemd-timesyncd waits for a time server, its socket looks like that of a service.
        sockets = [line.split() for line in output.splitlines() if line.strip() and '"systemd-timesyn"' not in line]
        outside = [words for words in sockets if not re.match(r"(127\.|\[::1\]|\[::ffff:127\.)", words[4])]
        listening = {f"{words[0]} {words[4]}" for words in outside}
        unexpected = sorted(place for place in listening if not re.fullmatch(rf"tcp .*:{ports}", place))
        assert sockets, f"expected {machine.name} to listen for SSH at least, found no socket"
        assert not unexpected, f"{machine.name} listens on {', '.join(unexpected)}"


@given("a place outside where visitors are", target_fixture="outside")
def outside(environment: Environment) -> Outside:
    """An SSH server or an HTTP proxy outside the target's networks, from the environment file."""
    require(environment, EdgeNeed.OUTSIDE)
    return open_outside(environment.public_side)


@then("from there the public host answers, and no machine of the target and no virtual address does")
def no_direct_access(outside: Outside, public: PublicHost, environment: Environment) -> None:
    """Tries TCP connections to the ports of their services, also at the router's public addresses."""
    places = {f"{m.name} {a}": str(a) for m in environment.machines for a in m.addresses.values()}
    places["the virtual address"] = str(environment.wordpress.vip)
    places |= {"MetalLB's address": str(environment.service_address)} if environment.page_cache else {}
    places |= {f"the virtual address of {role}": str(a) for role, a in environment.virtual_addresses.items()}
    places |= {f"the router's {a}": str(a) for a in environment.public_side.router_addresses}
    endpoints = [(address, port) for address in places.values() for port in SERVICE_PORTS]
    try:
        if not outside.find_open([(public.address or public.name, public.port)], PUBLIC_TIMEOUT_S):
            raise NotTested("the place outside does not reach the public host, so its other results prove nothing")
        reached = outside.find_open(endpoints, CONNECT_TIMEOUT_S)
    except OutsideUnusable as error:
        raise NotTested(str(error)) from error
    status = get_from_wordpress(environment, public, "/").status
    assert status == requests.codes.ok, f"expected the public host to respond with 200, found {status}"
    assert_no_failures(
        {
            name: [
                f"expected no connection to port {port}, found one"
                for port in SERVICE_PORTS
                if (address, port) in reached
            ]
            for name, address in places.items()
        }
    )


@then("the tunnel leads from the public host to the virtual address, and from every other host to nothing")
def rules(account: Account, environment: Environment) -> None:
    """Reads the tunnel's rules at Cloudflare."""
    tunnel = account.tunnel()
    assert tunnel, f"there is no tunnel {environment.tag}"
    found = account.ingress(tunnel)
    assert found == build_ingress_rules(environment), (
        f"expected the rules {build_ingress_rules(environment)}, found {found}"
    )


@then("the service and the connector are Cloudflare's own")
def genuine(target: Session, connector_machine: Machine) -> None:
    """An emulated service proves the configuration, but nothing about Cloudflare."""
    version = target.shell.check(connector_machine, f"{UNIT} --version").strip()
    assert re.match(r"cloudflared version \d", version), f"expected Cloudflare's cloudflared, found {version}"
    if url := target.environment.public_side.api_url:
        raise Emulated(f"the service at {url} emulates Cloudflare")
