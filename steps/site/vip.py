"""The site's virtual address from outside the cluster: who announces it, who reaches it, and which replicas serve.

This is the address that MetalLB announces, also if visitors come through a page cache at another one.
"""

import http.client
import secrets
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any

import yaml
from pytest_bdd import given, then, when

from chaos.record.services import FRONT_PAGE
from clients.arp import find_owners
from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from clients.proxmox import ProxmoxClient, parse_cards
from clients.public import PublicResponse
from clients.wordpress import WordPressClient, summarize_page
from common.page import explain_incomplete_page
from common.poll import DeadlineExceeded, poll
from common.verdict import NotApplicable, NotTested
from environments.layout import NAMESPACE
from environments.model import Environment, Machine
from provisioning.actions.addons import METALLB_NAMESPACE
from provisioning.actions.metallb_key import SPEAKER
from provisioning.session import Session
from provisioning.target.releases import parse_version
from steps.assertions import assert_no_failures, failure_unless
from steps.cluster.pods import Pod, describe_state
from steps.site.logins import shows_site_login

# Each replica must serve a third of its fair share. With three replicas, chance fails this once in a million runs.
VISITS_EACH, SERVED_MIN = 30, 10
VISITS_AT_ONCE = 4
VISIT_TIMEOUT_S = 10
LOGGED_TIMEOUT_S = 10  # logs are available within a second
# Load balancers skip nodes with this label; MetalLB since 0.14. kubeadm sets it on control-plane nodes.
EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"
EXCLUDED_SINCE = (0, 14)


@dataclass(frozen=True)
class VisitResults:
    """Requests to the site: their number, the reasons of failures, and how many each replica served."""

    count: int
    failures: tuple[str, ...]
    served: Mapping[str, int]


@then("kube-proxy is configured with strictARP")
def strict_arp(cluster: Cluster) -> None:
    """Reads its ConfigMap. The setting only matters in IPVS mode."""
    config_map = cluster.core.read_namespaced_config_map(
        "kube-proxy", "kube-system", _request_timeout=REQUEST_TIMEOUT_S
    )
    ipvs = yaml.safe_load(config_map.data["config.conf"]).get("ipvs") or {}
    assert ipvs.get("strictARP") is True, f"expected ipvs.strictARP true, found {ipvs.get('strictARP')}"


@when("the segment is asked by ARP who has the site's virtual address", target_fixture="answerers")
def ask_segment(target: Session) -> set[str]:
    """Returns the MAC addresses that reply."""
    environment = target.environment
    return find_owners(environment.service_address, target.shell, environment.cluster_machines)


@then("exactly one node of the cluster answers")
def one_answers(answerers: set[str], environment: Environment, hypervisor: ProxmoxClient) -> None:
    """The hypervisor's list of network cards maps MAC addresses to machines."""
    owners = {
        card.mac: machine.name
        for machine in environment.machines
        for card in parse_cards(hypervisor.config(machine.vmid)).values()
    }
    names = [owners.get(mac, f"an unknown machine ({mac})") for mac in sorted(answerers)]
    nodes = {machine.name for machine in environment.cluster_machines}
    assert [name in nodes for name in names] == [True], (
        f"expected one node of the cluster to answer, found {', '.join(names) or 'none'}"
    )


def format_selector(selector: Mapping[str, Any]) -> str:
    """A label selector as a request parameter of the API."""
    forms = {
        "In": "{key} in ({values})",
        "NotIn": "{key} notin ({values})",
        "Exists": "{key}",
        "DoesNotExist": "!{key}",
    }
    return ",".join(
        (
            *(f"{key}={value}" for key, value in (selector.get("matchLabels") or {}).items()),
            *(
                forms[one["operator"]].format(key=one["key"], values=",".join(one.get("values") or ()))
                for one in selector.get("matchExpressions") or ()
            ),
        )
    )


def select_names(list_names: Callable[[str], Iterable[str]], selectors: Iterable[Mapping[str, Any]]) -> set[str]:
    """The names that `list_names` returns for any of the selectors; all names if there is no selector."""
    return {name for selector in [*map(format_selector, selectors)] or [""] for name in list_names(selector)}


def list_announcing_nodes(cluster: Cluster, environment: Environment) -> set[str]:
    """The nodes that MetalLB allows to announce an address of the declared pool; raises ApiException."""

    def nodes(selector: str) -> list[str]:
        listed = cluster.core.list_node(label_selector=selector, _request_timeout=REQUEST_TIMEOUT_S)
        return [node.metadata.name for node in listed.items]

    def pools(selector: str) -> list[str]:
        return [one["metadata"]["name"] for one in objects("IPAddressPool", label_selector=selector)]

    def objects(kind: str, **chosen: str) -> list[dict[str, Any]]:
        resource = cluster.dynamic.resources.get(api_version="metallb.io/v1beta1", kind=kind)
        return list(resource.get(namespace=METALLB_NAMESPACE, **chosen).to_dict()["items"])

    speakers = cluster.core.list_namespaced_pod(
        METALLB_NAMESPACE, label_selector=SPEAKER, _request_timeout=REQUEST_TIMEOUT_S
    ).items
    ready = {pod.spec.node_name for pod in speakers if describe_state(pod) == "Ready"}
    advertised: set[str] = set()
    # An L2Advertisement that names and selects no pools applies to all of them.
    for spec in (one.get("spec") or {} for one in objects("L2Advertisement")):
        named, selectors = spec.get("ipAddressPools") or [], spec.get("ipAddressPoolSelectors") or []
        if environment.metallb.pool in {*named, *(select_names(pools, selectors) if selectors or not named else ())}:
            advertised |= select_names(nodes, spec.get("nodeSelectors") or [])
    release = parse_version(environment.metallb.version)
    return advertised & ready - set(nodes(EXCLUDED) if release >= EXCLUDED_SINCE else ())


@then("more than one node can announce the site's virtual address")
def several_can_announce(cluster: Cluster, environment: Environment) -> None:
    """If only one node can announce it, the site is down without that node."""
    found = sorted(list_announcing_nodes(cluster, environment))
    assert len(found) > 1, (
        f"expected several nodes that can announce the site's address, found {', '.join(found) or 'none'}"
    )


def request_page(address: IPv4Address, path: str, host: IPv4Address | None = None) -> str:
    """Request a page of `host` over a new connection; returns why it is no whole page, or an empty string."""
    connection = http.client.HTTPConnection(str(address), 80, timeout=VISIT_TIMEOUT_S)
    try:
        connection.request("GET", path, headers={"Host": str(host or address), "Connection": "close"})
        reply = connection.getresponse()
        status, body = reply.status, reply.read()
    except (OSError, http.client.HTTPException) as error:
        return f"{type(error).__name__}: {error}"
    finally:
        connection.close()
    return explain_incomplete_page(status, body) if status == http.client.OK else f"status {status}"


@when("visitors call the site's virtual address", target_fixture="visits")
def visitors_call(environment: Environment, cluster: Cluster, replicas: tuple[Pod, ...]) -> VisitResults:
    """Send many requests with a random word in the URL, and count that word in the log of each replica."""
    word, count = f"haproof-{secrets.token_hex(8)}", VISITS_EACH * len(replicas)
    path = f"{FRONT_PAGE}?visit={word}"
    address, host = environment.service_address, environment.wordpress.vip
    with ThreadPoolExecutor(VISITS_AT_ONCE) as pool:
        results = list(pool.map(lambda _: request_page(address, path, host), range(count)))
    failures = tuple(result for result in results if result)
    served: dict[str, int] = {}

    def logged() -> bool:
        for replica in replicas:
            log = cluster.core.read_namespaced_pod_log(
                replica.name, NAMESPACE, since_seconds=600, _request_timeout=REQUEST_TIMEOUT_S
            )
            served[replica.name] = str(log).count(word)
        return sum(served.values()) >= count - len(failures)

    with suppress(DeadlineExceeded):  # the next step reports missing visits
        poll("the visits in the replicas' logs", logged, timeout_s=LOGGED_TIMEOUT_S, interval_s=0.5)
    return VisitResults(count, failures, served)


@then("no visit fails and every replica serves its share")
def replicas_share(visits: VisitResults) -> None:
    """The Service balances the requests. Raises NotTested if replicas do not log requests."""
    successes = visits.count - len(visits.failures)
    if successes and not sum(visits.served.values()):
        raise NotTested("no replica logs its requests, so their distribution is unknown")
    assert visits.served, "expected Ready replicas, found none"
    causes = ", ".join(sorted(set(visits.failures)))
    assert_no_failures(
        {
            "visitors": failure_unless(
                not causes, f"expected every visit served, found {len(visits.failures)} failed: {causes}"
            ),
            **{
                name: failure_unless(
                    served >= SERVED_MIN, f"expected {SERVED_MIN} or more of {visits.count} visits here, found {served}"
                )
                for name, served in visits.served.items()
            },
        }
    )


@given("a virtual address that is open to everybody inside")
def open_address(environment: Environment) -> None:
    """Does not apply if the environment restricts the virtual address."""
    if environment.wordpress.vip_clients:
        raise NotApplicable("wordpress.vip_clients restricts the virtual address")


@given("a virtual address that is closed to all but declared clients")
def closed_address(environment: Environment) -> None:
    """Applies only if the environment restricts the virtual address."""
    if not environment.wordpress.vip_clients:
        raise NotApplicable("wordpress.vip_clients is empty: the virtual address is open to everybody inside")


@then("the connector's machine reaches it and a machine that is no client does not")
def closed_inside(target: Session, connector_machine: Machine) -> None:
    """Compares with machines of the same network that are neither clients nor nodes of the cluster."""
    environment = target.environment
    network = next(name for name, net in environment.networks.items() if environment.wordpress.vip in net.cidr)
    other_machines = [
        machine
        for machine in environment.machines
        if machine not in environment.cluster_machines
        and network in machine.addresses
        and not any(machine.addresses[network] in clients for clients in environment.wordpress.vip_clients)
    ]
    if not other_machines:
        raise NotApplicable("every machine of the site's network is a client of the virtual address")
    script = f"timeout 10 bash -c ': </dev/tcp/{environment.wordpress.vip}/80' && echo answered || echo silence"
    failures = {}
    for machine in (connector_machine, *other_machines):
        answer = "answered" if machine == connector_machine else "silence"
        found = target.shell.run(machine, script).stdout.strip()
        failures[machine.name] = failure_unless(found == answer, f"expected {answer}, found {found}")
    assert_no_failures(failures)


@then("it shows the site's own login to visitors inside")
def open_inside(environment: Environment) -> None:
    """Access protects the public host, and nothing protects the virtual address."""
    reply = WordPressClient(f"http://{environment.wordpress.vip}").request("GET", "/wp-login.php")
    answer = PublicResponse(reply.status_code, {}, reply.content)
    assert shows_site_login(answer), f"expected the site's login, found {answer.status}: {summarize_page(answer.text)}"
