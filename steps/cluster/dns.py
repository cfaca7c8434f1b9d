"""Names in the cluster: who resolves them, and what happens if no DNS server responds."""

import re

from pytest_bdd import then, when

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from environments.layout import NAMESPACE
from provisioning.actions.addons import DNS_LABEL
from results.tolerances import PAGE_RESPONSE_MAX_S
from steps.assertions import assert_no_failures, failure_unless
from steps.cluster.pods import Pod, describe_state, retry_until, run_in_pods

API_NAME = "kubernetes.default.svc.cluster.local."


def parse_nslookup(text: str) -> list[str]:
    """The addresses in the output of busybox's nslookup; the one before the name is the DNS server's."""
    _, name, answer = text.partition("Name:")
    return re.findall(r"^Address(?: \d+)?:\s*(\S+)", answer, re.MULTILINE) if name else []


@when("every Pod resolves the name of the Kubernetes API", target_fixture="addresses")
def pods_resolve(namespace: str, pods: tuple[Pod, ...], cluster: Cluster) -> dict[str, list[str]]:
    """The addresses that each Pod gets from DNS. Ignores nslookup's exit code: a missing AAAA record fails it."""

    def send_requests() -> dict[str, list[str]]:
        outputs = run_in_pods(cluster.core, namespace, pods, ["nslookup", API_NAME])
        return {name: parse_nslookup(text) for name, text in outputs.items()}

    return retry_until("every Pod resolves a name", send_requests, lambda addresses: all(addresses.values()))


@then("every answer is the address of that Service")
def every_answer_is_right(addresses: dict[str, list[str]], cluster: Cluster) -> None:
    """Compares with the Service's cluster IP."""
    service = cluster.core.read_namespaced_service("kubernetes", "default", _request_timeout=REQUEST_TIMEOUT_S)
    address = str(service.spec.cluster_ip)
    assert_no_failures(
        {
            name: failure_unless(
                found == [address], f"expected the address {address}, got {', '.join(found) or 'none'}"
            )
            for name, found in addresses.items()
        }
    )


@then("Ready Pods on several machines answer for the cluster's names")
def names_outlive_a_machine(cluster: Cluster) -> None:
    """The Pods behind CoreDNS's Service."""
    pods = cluster.core.list_namespaced_pod("kube-system", label_selector=DNS_LABEL, _request_timeout=REQUEST_TIMEOUT_S)
    nodes = sorted({pod.spec.node_name for pod in pods.items if describe_state(pod) == "Ready"})
    assert len(nodes) > 1, f"expected CoreDNS on several machines, found it on {', '.join(nodes) or 'none'}"


def parse_resolver_timeout_s(resolv_conf: str) -> int:
    """Seconds until the resolver gives up a name if no DNS server responds, by its options (resolv.conf(5)).

    Twice `attempts` (default 2) times `timeout` (default 5 s), for each server. Measured: 20 s with the defaults, 4 s
    with `timeout:1 attempts:2`, 6 s with three attempts (glibc 2.36, curl 7.88, one server).
    """
    options = dict(re.findall(r"\b(timeout|attempts):(\d+)", resolv_conf))
    servers = max(1, len(re.findall(r"^nameserver ", resolv_conf, re.MULTILINE)))
    return 2 * servers * int(options.get("timeout", 5)) * int(options.get("attempts", 2))


@then("every replica gives such a name up before a visitor gives up the page")
def names_are_given_up(cluster: Cluster, replicas: tuple[Pod, ...]) -> None:
    """WordPress resolves names while it renders a page, and has no timeout of its own for that."""
    files = run_in_pods(cluster.core, NAMESPACE, replicas, ["cat", "/etc/resolv.conf"])
    assert_no_failures(
        {
            name: failure_unless(
                0 < (found_s := parse_resolver_timeout_s(text)) < PAGE_RESPONSE_MAX_S,
                f"expected the resolver to give up within {PAGE_RESPONSE_MAX_S:g} s, found {found_s} s",
            )
            for name, text in files.items()
        }
    )
