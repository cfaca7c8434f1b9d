"""Test Pods: small web servers that return their own name, and the requests between them."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from kubernetes import client
from pytest_bdd import given, then, when

from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster
from clients.pods import execute
from common.poll import DeadlineExceeded, NotYet, poll
from environments.model import Environment
from environments.roles import Role
from steps.assertions import assert_no_failures

IMAGE = "registry.k8s.io/e2e-test-images/busybox:1.36.1-1"
PORT = 8080
READY_TIMEOUT_S = 120
REACH_TIMEOUT_S = 10  # routes and rules for new Pods take a few seconds
# The shell needs `trap`: the first process of a container ignores SIGTERM unless it has a handler, and a reboot of the
# machine would wait 90 s for it.
SERVE = (
    "mkdir -p /tmp/www && hostname > /tmp/www/index.html && trap exit TERM && "
    f"{{ httpd -f -p {PORT} -h /tmp/www & wait $!; }}"
)


@dataclass(frozen=True)
class Pod:
    """A running Pod with its address and its node."""

    name: str
    address: str
    node: str


def build_web_server() -> dict[str, Any]:
    """Metadata and spec of a Pod with a web server that returns the Pod's name; its label `app` is `web`."""
    return {
        "metadata": {"labels": {"app": "web"}},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": False,
            "enableServiceLinks": False,
            "containers": [
                {
                    "name": "web",
                    "image": IMAGE,
                    "imagePullPolicy": "IfNotPresent",
                    "command": ["sh", "-c", SERVE],
                    "ports": [{"containerPort": PORT}],
                    "readinessProbe": {"tcpSocket": {"port": PORT}, "periodSeconds": 1},
                }
            ],
        },
    }


def describe_state(pod: Any) -> str:
    """`Ready`, or the reason why the Pod is not."""
    if any(c.type == "Ready" and c.status == "True" for c in pod.status.conditions or []):
        return "Ready"
    for status in pod.status.container_statuses or []:
        if status.state and status.state.waiting:
            return str(status.state.waiting.reason)
    return str(pod.status.phase)


def wait_for_pods(core: client.CoreV1Api, namespace: str, count: int) -> tuple[Pod, ...]:
    """Wait for `count` Ready Pods in `namespace` and return them; raises DeadlineExceeded with their last state."""

    def ready() -> tuple[Pod, ...]:
        pods = core.list_namespaced_pod(namespace, _request_timeout=REQUEST_TIMEOUT_S).items
        states = {pod.metadata.name: describe_state(pod) for pod in pods}
        if list(states.values()) != ["Ready"] * count:
            raise NotYet(", ".join(f"{name} {state}" for name, state in states.items()) or "no Pod yet")
        return tuple(Pod(pod.metadata.name, pod.status.pod_ip, pod.spec.node_name) for pod in pods)

    return poll(f"{count} Ready Pods in {namespace}", ready, timeout_s=READY_TIMEOUT_S, interval_s=0.3)


def run_in_pods(core: client.CoreV1Api, namespace: str, pods: Sequence[Pod], argv: list[str]) -> dict[str, str]:
    """The output of `argv` in each Pod by name, run in parallel; raises the errors of `execute`."""
    with ThreadPoolExecutor(max(1, len(pods))) as pool:
        outputs = pool.map(lambda pod: execute(core, namespace, pod.name, argv), pods)
        return {pod.name: output.stdout for pod, output in zip(pods, outputs, strict=True)}


@given("a web server Pod on every worker", target_fixture="pods")
def pod_on_every_worker(namespace: str, environment: Environment, cluster: Cluster) -> tuple[Pod, ...]:
    """A node selector places one Pod on each worker."""
    workers = environment.with_role(Role.WORKER)
    for worker in workers:
        body = build_web_server()
        body["metadata"]["name"] = f"web-{worker.name}"
        body["spec"]["nodeSelector"] = {"kubernetes.io/hostname": worker.name}
        cluster.core.create_namespaced_pod(namespace, body, _request_timeout=REQUEST_TIMEOUT_S)
    return wait_for_pods(cluster.core, namespace, len(workers))


def build_request_script(addresses: Iterable[str]) -> str:
    """A script that requests all addresses in parallel, and prints each with its response.

    It uses `timeout` because `wget -T` crashes in Debian 12's busybox.
    """
    joined = " ".join(addresses)
    return f'for a in {joined}; do echo "$a $(timeout 3 wget -q -O - http://$a:{PORT}/ 2>&1)" & done; wait'


def parse_responses(text: str, pods: Iterable[Pod]) -> dict[str, str]:
    """The responses in the output of `build_request_script`, by the name of the requested Pod."""
    responses = dict(line.partition(" ")[::2] for line in text.splitlines())
    return {pod.name: responses.get(pod.address, "").strip() for pod in pods}


def retry_until(
    what: str, send_requests: Callable[[], Mapping[str, Any]], is_complete: Callable[[Mapping[str, Any]], bool]
) -> dict[str, Any]:
    """Retry until the responses are complete. After a timeout, returns the last ones for the next step."""
    last_result: dict[str, Any] = {}

    def attempt() -> bool:
        last_result.update(send_requests())
        return is_complete(last_result)

    with suppress(DeadlineExceeded):
        poll(what, attempt, timeout_s=REACH_TIMEOUT_S, interval_s=0.5)
    return last_result


@when("every Pod calls every Pod", target_fixture="responses")
def pods_call_pods(namespace: str, pods: tuple[Pod, ...], cluster: Cluster) -> dict[str, dict[str, str]]:
    """The response by requesting and requested Pod; each Pod also calls itself."""
    script = build_request_script(pod.address for pod in pods)

    def send_requests() -> dict[str, dict[str, str]]:
        outputs = run_in_pods(cluster.core, namespace, pods, ["sh", "-c", script])
        return {caller: parse_responses(text, pods) for caller, text in outputs.items()}

    def is_complete(responses: Mapping[str, Any]) -> bool:
        return all(name == answer for row in responses.values() for name, answer in row.items())

    return retry_until("every Pod reaches every Pod", send_requests, is_complete)


@then("every call is answered by the Pod that was called")
def every_call_is_answered(responses: dict[str, dict[str, str]]) -> None:
    """Each page is the name of the Pod that served it."""
    assert_no_failures(
        {
            caller: [f"expected {name} to answer, got {a!r}" for name, a in row.items() if a != name]
            for caller, row in responses.items()
        }
    )
