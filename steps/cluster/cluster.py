"""The Kubernetes cluster: its nodes, its workloads, and the members of its etcd."""

import base64
import json
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest
from pytest_bdd import given, then, when

from chaos.evaluation.drill import DrillResult
from clients.kubernetes import REQUEST_TIMEOUT_S, Cluster, unready_nodes, unready_workloads
from clients.pods import read_etcd
from common.verdict import NotApplicable
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.actions.addons import METALLB_NAMESPACE, WORKER_LABEL
from provisioning.session import Session
from steps.assertions import assert_no_failures, failure_unless
from steps.drills import visitors_throughout

TOKEN_LIFETIME_MAX = timedelta(days=1)
TOKEN_TYPE = "bootstrap.kubernetes.io/token"
UPLOADED_CERTIFICATES = "kubeadm-certs"


def check_etcd(
    names: set[str],
    members: Sequence[Mapping[str, Any]],
    health: Sequence[Mapping[str, Any]],
    status: Sequence[Mapping[str, Any]],
) -> dict[str, list[str]]:
    """Failures of the etcd cluster, from the expected member names and the output of three etcdctl commands."""
    voters = {str(member.get("name") or member["peerURLs"]) for member in members if not member.get("isLearner")}
    healthy = {str(row["endpoint"]) for row in health if row.get("health") is True}
    urls = {str(url) for member in members for url in member.get("clientURLs", [])}
    leaders = {int(row["Status"].get("leader", 0)) for row in status}
    return {
        "members": failure_unless(
            voters == names, f"expected etcd on {', '.join(sorted(names))}, found {', '.join(sorted(voters)) or 'none'}"
        ),
        "health": [f"expected the member at {url} to be healthy, found it unhealthy" for url in sorted(urls - healthy)],
        "leader": [
            *failure_unless(
                len(status) == len(names), f"expected the status of {len(names)} members, found {len(status)}"
            ),
            *failure_unless(
                len(leaders) == 1 and 0 not in leaders, f"expected one leader, found {sorted(leaders)} (0: none)"
            ),
        ],
    }


def list_unready_workloads(cluster: Cluster) -> dict[str, list[str]]:
    """The workloads with too few Pods, by namespace of Kubernetes, the pod network and MetalLB."""
    listed = cluster.core.list_namespace(_request_timeout=REQUEST_TIMEOUT_S).items
    names = sorted(namespace.metadata.name for namespace in listed)
    system = [name for name in names if name.startswith("kube-") or name.endswith("-system")]
    return {name: list(unready_workloads(cluster.apps, name)) for name in system}


def list_unready_nodes(cluster: Cluster, names: set[str]) -> dict[str, str]:
    """Those of `names` that are not Ready nodes, with their state."""
    return unready_nodes(cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items, names)


@pytest.fixture(scope="session")
def cluster(target: Session) -> Cluster:
    """The API of the target's cluster."""
    return target.cluster


@then("each of them is a Ready node")
def each_is_ready(machines: tuple[Machine, ...], cluster: Cluster) -> None:
    """The node's Ready condition."""
    found = list_unready_nodes(cluster, {machine.name for machine in machines})
    assert_no_failures(
        {m.name: [f"expected Ready True, found {found[m.name]}"] if m.name in found else [] for m in machines}
    )


@given("the time since which each worker is Ready", target_fixture="ready_since")
def read_ready_since(environment: Environment, cluster: Cluster) -> dict[str, datetime]:
    """When the Ready condition of each worker last changed, by the cluster's own clock."""
    workers = {machine.name for machine in environment.with_role(Role.WORKER)}
    return {
        node.metadata.name: condition.last_transition_time
        for node in cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
        for condition in node.status.conditions or ()
        if node.metadata.name in workers and condition.type == "Ready"
    }


@then("visitors notice nothing, and each worker stays Ready")
def workers_stayed_ready(
    result: DrillResult, ready_since: dict[str, datetime], environment: Environment, cluster: Cluster
) -> None:
    """The replicas of a NotReady worker leave their Service. If that is brief, only chance lets visitors notice."""
    visitors_throughout(result)
    now = read_ready_since(environment, cluster)
    failure = "expected it to stay Ready, found that it was NotReady in between"
    assert_no_failures({name: failure_unless(now.get(name) == since, failure) for name, since in ready_since.items()})


@then("each of them carries the worker's role label")
def each_is_labelled(machines: tuple[Machine, ...], cluster: Cluster) -> None:
    """The label has an empty value."""
    nodes = cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items
    found = {node.metadata.name: node.metadata.labels.get(WORKER_LABEL) for node in nodes}
    assert_no_failures(
        {
            m.name: failure_unless(found.get(m.name) == "", f'expected {WORKER_LABEL}="", found {found.get(m.name)!r}')
            for m in machines
        }
    )


@then("each of them takes new Pods")
def each_takes_pods(machines: tuple[Machine, ...], cluster: Cluster) -> None:
    """A cordoned or tainted node can be Ready, but it cannot replace another one."""
    nodes = {node.metadata.name: node for node in cluster.core.list_node(_request_timeout=REQUEST_TIMEOUT_S).items}
    assert_no_failures(
        {
            m.name: [
                f"expected it to take new Pods, found the taint {taint.key}:{taint.effect}"
                for taint in (nodes[m.name].spec.taints or [] if m.name in nodes else [])
                if taint.effect in ("NoSchedule", "NoExecute")
            ]
            for m in machines
        }
    )


def read_secrets(cluster: Cluster) -> dict[str, Any]:
    """The Secrets of kube-system by name."""
    found = cluster.core.list_namespaced_secret("kube-system", _request_timeout=REQUEST_TIMEOUT_S).items
    return {secret.metadata.name: secret for secret in found}


def check_token_secret(secret: Any) -> str:
    """Why the bootstrap token in a Secret is valid for too long; empty if it is not.

    Kubernetes deletes expired tokens, but never one without an expiry date. kubeadm's own tokens last a day.
    """
    expiration = (secret.data or {}).get("expiration")
    if expiration is None:
        return "it has no expiry date"
    left = datetime.fromisoformat(base64.b64decode(expiration).decode()) - datetime.now(UTC)
    return f"it is valid for another {left}" if left > TOKEN_LIFETIME_MAX else ""


@then("every token that nodes join by expires within a day")
def tokens_expire(cluster: Cluster) -> None:
    """Reads the Secrets of kubeadm's bootstrap tokens; having none is fine."""
    tokens = [secret for secret in read_secrets(cluster).values() if secret.type == TOKEN_TYPE]
    reasons = {secret.metadata.name: check_token_secret(secret) for secret in tokens}
    assert_no_failures(
        {"tokens": [f"expected {name} to expire within a day: {why}" for name, why in reasons.items() if why]}
    )


@then("no certificates for further masters outlive their token")
def certificates_expire(cluster: Cluster) -> None:
    """`kubeadm init --upload-certs` makes a token the owner of their Secret; both are deleted after two hours."""
    secrets = read_secrets(cluster)
    uploaded = secrets.get(UPLOADED_CERTIFICATES)
    owners = [owner.name for owner in (uploaded.metadata.owner_references or [] if uploaded else [])]
    expires = uploaded is None or any(name in secrets and not check_token_secret(secrets[name]) for name in owners)
    assert expires, (
        f"expected the Secret {UPLOADED_CERTIFICATES} to be owned by a token that expires, "
        f"found {', '.join(owners) or 'no owner'}"
    )


@then("Helm on the first master knows the declared repositories and no others")
def charts(target: Session, environment: Environment) -> None:
    """The output of `helm repo list`."""
    if environment.helm is None:
        raise NotApplicable("the environment has no [helm] section, so Helm is not installed")
    master = environment.first_control_plane
    done = target.shell.run(master, "helm repo list --output json", timeout_s=30)
    found = {row["name"]: row["url"] for row in json.loads(done.stdout)} if done.exit_code == 0 else {}
    wanted = {name: str(url) for name, url in environment.helm.repositories.items()}
    assert found == wanted, (
        f"expected Helm repositories {wanted} on {master.name}, found {found or done.stderr.strip()}"
    )


@then("no workload of the system is short of Pods")
def system_is_whole(cluster: Cluster) -> None:
    """All Deployments and DaemonSets have their Pods, and the required ones exist."""
    failures = list_unready_workloads(cluster)
    daemons = cluster.apps.list_daemon_set_for_all_namespaces(_request_timeout=REQUEST_TIMEOUT_S).items
    deployments = cluster.apps.list_deployment_for_all_namespaces(_request_timeout=REQUEST_TIMEOUT_S).items
    found = {(item.metadata.namespace, item.metadata.name) for item in [*daemons, *deployments]}
    for namespace, name in (
        ("kube-system", "kube-proxy"),
        ("kube-system", "coredns"),
        (METALLB_NAMESPACE, "controller"),
        (METALLB_NAMESPACE, "speaker"),
    ):
        failures.setdefault(namespace, []).extend(
            failure_unless((namespace, name) in found, f"expected a workload {name}, found none")
        )
    assert_no_failures(failures)


@when("etcd is asked for its members", target_fixture="etcd")
def ask_etcd(machines: tuple[Machine, ...], cluster: Cluster) -> dict[str, Any]:
    """The output of etcdctl by sub-command, run in the etcd Pod of the first machine."""
    etcdctl = partial(read_etcd, cluster.core, machines[0].name)
    return {
        "members": etcdctl("member", "list")["members"],
        "health": etcdctl("endpoint", "health", "--cluster"),
        "status": etcdctl("endpoint", "status", "--cluster"),
    }


@then("they are these machines, all healthy and with one leader")
def etcd_is_whole(machines: tuple[Machine, ...], etcd: dict[str, Any]) -> None:
    """One voting member on each control-plane node, no other members, and one leader."""
    names = {machine.name for machine in machines}
    assert_no_failures(check_etcd(names, etcd["members"], etcd["health"], etcd["status"]))
