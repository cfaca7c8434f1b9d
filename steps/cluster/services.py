"""Services of type LoadBalancer: their addresses, and the behaviour of an exhausted pool."""

from collections.abc import Mapping
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Any

from kubernetes import client
from pytest_bdd import given, then, when

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from common.poll import DeadlineExceeded, NotYet, poll
from common.verdict import NotApplicable
from environments.model import AddressRange, Environment
from environments.roles import Role
from steps.assertions import assert_no_failures, expecting, failure_unless
from steps.cluster.namespaces import Namespaces
from steps.cluster.pods import PORT, Pod, build_web_server, retry_until, run_in_pods, wait_for_pods

ADDRESS_TIMEOUT_S = 15  # the running controller assigns addresses within a second


def parse_address(service: Any) -> IPv4Address | None:
    """The virtual address of a Service, if it has one."""
    balancer = service.status.load_balancer
    ingress = (balancer.ingress if balancer else None) or []
    return IPv4Address(ingress[0].ip) if ingress and ingress[0].ip else None


def list_addresses(core: client.CoreV1Api, namespace: str) -> dict[str, IPv4Address | None]:
    """The virtual addresses of a namespace's Services, by name."""
    services = core.list_namespaced_service(namespace, _request_timeout=REQUEST_TIMEOUT_S).items
    return {service.metadata.name: parse_address(service) for service in services}


def wait_for_addresses(core: client.CoreV1Api, namespace: str) -> dict[str, IPv4Address | None]:
    """Like `list_addresses`, but waits until every Service has an address; returns incomplete results on a timeout."""

    def all_assigned() -> bool:
        return None not in list_addresses(core, namespace).values()

    with suppress(DeadlineExceeded):
        poll("addresses for Services", all_assigned, timeout_s=ADDRESS_TIMEOUT_S, interval_s=0.2)
    return list_addresses(core, namespace)


def list_holders(core: client.CoreV1Api, pool: AddressRange) -> dict[str, IPv4Address]:
    """The addresses of the pool that are taken, by the namespace and name of their Service."""
    services = core.list_service_for_all_namespaces(_request_timeout=REQUEST_TIMEOUT_S).items
    return {
        f"{service.metadata.namespace}/{service.metadata.name}": address
        for service in services
        if (address := parse_address(service)) and address in pool
    }


def list_reserved(environment: Environment) -> set[IPv4Address]:
    """With a page cache, the site's VIP belongs to the caches, so no Service may get it."""
    return {environment.wordpress.vip} if environment.page_cache else set()


def assert_not_reserved(environment: Environment, addresses: Mapping[str, IPv4Address | None]) -> None:
    """Raise AssertionError if a Service has the address of the page caches."""
    for name, address in addresses.items():
        assert address not in list_reserved(environment), (
            f"expected a free address for {name}, found the site's {address}"
        )


def check_pool_addresses(pool: AddressRange, addresses: Mapping[str, IPv4Address | None]) -> dict[str, list[str]]:
    """Failures for Services without an address of the pool, or with the address of another Service."""
    all_addresses = list(addresses.values())
    return {
        name: [
            *failure_unless(
                address is not None and address in pool, f"expected an address of {pool}, found {address or 'none'}"
            ),
            *failure_unless(
                address is None or all_addresses.count(address) == 1,
                f"expected an address of its own, found the shared {address}",
            ),
        ]
        for name, address in addresses.items()
    }


def create_services(core: client.CoreV1Api, namespace: str, *names: str, kind: str = "LoadBalancer") -> None:
    """Create a Service like the site's for each name, for Pods whose label `app` is this name; raises ApiException."""
    for name in names:
        spec = {"type": kind, "selector": {"app": name}, "ports": [{"port": 80, "targetPort": PORT}]}
        body = {"metadata": {"name": name}, "spec": spec}
        core.create_namespaced_service(namespace, body, _request_timeout=REQUEST_TIMEOUT_S)


@given("a Service with web servers on all workers", target_fixture="pods")
def published_service(namespace: str, environment: Environment, cluster: Cluster) -> tuple[Pod, ...]:
    """One replica on each worker, behind the Service `web`; returns their Pods.

    Raises DeadlineExceeded if they do not become Ready.
    """
    count = len(environment.with_role(Role.WORKER))
    template = build_web_server()
    template["spec"]["topologySpreadConstraints"] = [
        {
            "maxSkew": 1,
            "topologyKey": "kubernetes.io/hostname",
            "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "web"}},
            "nodeTaintsPolicy": "Honor",
        }
    ]
    deployment = {
        "metadata": {"name": "web"},
        "spec": {"replicas": count, "selector": {"matchLabels": {"app": "web"}}, "template": template},
    }
    cluster.apps.create_namespaced_deployment(namespace, deployment, _request_timeout=REQUEST_TIMEOUT_S)
    # A LoadBalancer could get the VIP of the page caches from a wrong pool, and would then take their visitors.
    create_services(cluster.core, namespace, "web", kind="ClusterIP" if environment.page_cache else "LoadBalancer")
    return wait_for_pods(cluster.core, namespace, count)


@given("Services that hold all addresses of the pool", target_fixture="holders")
def full_pool(
    namespace: str, namespaces: Namespaces, environment: Environment, cluster: Cluster
) -> dict[str, IPv4Address]:
    """Create Services until the pool is exhausted, and return all that have an address; raises DeadlineExceeded."""
    # Services of earlier scenarios keep their addresses until they are gone: the pool would not stay full.
    namespaces.await_gone()
    pool = environment.metallb.range
    taken = set(list_holders(cluster.core, pool).values()) | list_reserved(environment)
    create_services(cluster.core, namespace, *(f"holder-{index:03d}" for index in range(len(pool) - len(taken))))
    created = wait_for_addresses(cluster.core, namespace)
    if without_address := [name for name, address in created.items() if address is None]:
        raise DeadlineExceeded("a full pool", ADDRESS_TIMEOUT_S, f"no address for {', '.join(without_address)}")
    return list_holders(cluster.core, pool)


@when("a Service of type LoadBalancer is made")
def create_one_service(namespace: str, cluster: Cluster) -> None:
    """In the scenario's namespace."""
    create_services(cluster.core, namespace, "one")


@when("two Services of type LoadBalancer are made")
def create_two_services(namespace: str, cluster: Cluster) -> None:
    """In the scenario's namespace."""
    create_services(cluster.core, namespace, "one", "two")


@then("it gets an address of the pool")
@then("each of them gets an address of the pool of its own")
def all_get_addresses(namespace: str, environment: Environment, cluster: Cluster) -> None:
    """Waits a while for the addresses. Does not apply if the pool has too few for this scenario."""
    pool, found = environment.metallb.range, wait_for_addresses(cluster.core, namespace)
    assert_not_reserved(environment, found)
    reserved = list_reserved(environment)
    if None in found.values() and len({*list_holders(cluster.core, pool).values(), *reserved}) == len(pool):
        raise NotApplicable(f"all addresses of the pool {pool} are taken")
    assert_no_failures(check_pool_addresses(pool, found))


@then("its events say that no address is left")
def allocation_failed(namespace: str, cluster: Cluster) -> None:
    """The last Service has no address, and MetalLB reports an event with the reason AllocationFailed."""

    def failed() -> bool:
        events = cluster.core.list_namespaced_event(
            namespace,
            field_selector="involvedObject.kind=Service,involvedObject.name=one",
            _request_timeout=REQUEST_TIMEOUT_S,
        ).items
        address = list_addresses(cluster.core, namespace)["one"]
        assert address is None, f"expected no address for a Service beyond the pool, found {address}"
        if not any(event.reason == "AllocationFailed" for event in events):
            raise NotYet(", ".join(str(event.reason) for event in events) or "no event")
        return True

    with expecting("an event AllocationFailed"):
        poll("event AllocationFailed", failed, timeout_s=ADDRESS_TIMEOUT_S, interval_s=0.2)


@then("the other Services keep their addresses")
def addresses_are_kept(holders: dict[str, IPv4Address], environment: Environment, cluster: Cluster) -> None:
    """Compares the addresses from before and after, also that of the site."""
    now = list_holders(cluster.core, environment.metallb.range)
    assert_no_failures(
        {
            name: failure_unless(now.get(name) == address, f"expected it to keep {address}, found {now.get(name)}")
            for name, address in holders.items()
        }
    )


@when("every Pod calls the Service at its address inside the cluster", target_fixture="responses")
def pods_call_service(namespace: str, pods: tuple[Pod, ...], cluster: Cluster) -> dict[str, str]:
    """The response that each Pod gets."""
    service = cluster.core.read_namespaced_service("web", namespace, _request_timeout=REQUEST_TIMEOUT_S)
    script = f"timeout 3 wget -q -O - http://{service.spec.cluster_ip}/ 2>&1"

    def send_requests() -> dict[str, str]:
        outputs = run_in_pods(cluster.core, namespace, pods, ["sh", "-c", script])
        return {name: text.strip() for name, text in outputs.items()}

    names = {pod.name for pod in pods}
    return retry_until(
        "every Pod reaches the Service", send_requests, lambda responses: set(responses.values()) <= names
    )


@then("every call is answered by one of the Pods behind it")
def pods_behind_service_respond(responses: dict[str, str], pods: tuple[Pod, ...]) -> None:
    """The response is the name of a Pod. Each node has its own rules for the address of a Service."""
    nodes = {pod.name: pod.node for pod in pods}
    assert_no_failures(
        {
            f"{caller} on {nodes[caller]}": failure_unless(
                answer in nodes, f"expected one of the Pods behind the Service to answer, got {answer!r}"
            )
            for caller, answer in responses.items()
        }
    )
