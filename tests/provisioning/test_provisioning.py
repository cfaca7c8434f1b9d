"""Build logic, tested without a target."""

import json
import multiprocessing
import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest import mock

import pytest
import requests
import yaml
from kubernetes import client
from kubernetes.client.exceptions import ApiException
from kubernetes.dynamic.exceptions import DynamicApiError
from rich.console import Console
from urllib3 import HTTPConnectionPool
from urllib3.exceptions import MaxRetryError

from clients.kubernetes import (
    Cluster,
    changed_fields,
    find_manual_settings,
    nodes_under_pressure,
    remove_server_fields,
    unready_nodes,
)
from clients.local_state import EnvironmentLocked, State
from clients.proxmox import ProxmoxClient, Vm, select_tagged_vms
from clients.reachability import is_responding
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet, poll
from common.provider_interface import import_provider
from environments.load import find_environment
from environments.model import Environment, Machine
from environments.roles import Role
from environments.secret import SecretMissing
from provisioning.action import BuildFailed
from provisioning.actions.addons import (
    CONFIG_DIGEST,
    ClusterReady,
    DnsSpread,
    StrictArp,
    configure_flannel,
    keep_address_steady,
    pool_documents,
)
from provisioning.actions.control_plane import CONFIGURE, READ_SETTINGS, RECORD, ControlPlaneConfigured
from provisioning.actions.kubeadm import JoinSecrets, Progress, cluster_documents, init_document, join_document
from provisioning.actions.machines import (
    TEMPLATE_TAG,
    MachineContext,
    MachinesConfigured,
    MachinesRunning,
    config_changes,
    desired_config,
    find_checksum,
    find_conflicts,
    size_gib,
)
from provisioning.actions.restarts import MachinesRestarted
from provisioning.build import run_actions
from provisioning.nodes import texts
from provisioning.report import WOULD_CHANGE, print_build_result
from tests.support import powers
from tests.support.leases import create_coordination

ROOT = Path(__file__).parents[2]


class SilentReporter:
    """A reporter that prints nothing."""

    def begin(self, action: str) -> None: ...

    def end(self, action: str, changes: Sequence[str], elapsed_s: float) -> None:
        assert elapsed_s >= 0


class FakeAction:
    """An action that is done after one `apply`, or fails."""

    def __init__(self, name: str, failure: Exception | None = None) -> None:
        self.name = name
        self.done = False
        self.failure = failure

    def pending(self) -> Sequence[str]:
        return [] if self.done else [f"do {self.name}"]

    def apply(self) -> None:
        if self.failure:
            raise self.failure
        self.done = True


def test_second_run_changes_nothing() -> None:
    actions = [FakeAction("one"), FakeAction("two")]
    assert run_actions(actions, SilentReporter()).changed == 2
    assert run_actions(actions, SilentReporter()).changed == 0


def test_plan_lists_all_changes_and_applies_none() -> None:
    actions = [FakeAction("one"), FakeAction("two")]
    assert run_actions(actions, SilentReporter(), plan=True).changes == {"one": ("do one",), "two": ("do two",)}
    assert not any(action.done for action in actions)


def test_action_is_retried_while_etcd_has_no_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("provisioning.build.ETCD_PAUSE_S", 0.0)

    class Interrupted(FakeAction):
        def apply(self) -> None:
            if self.failure:
                error, self.failure = self.failure, None
                raise error
            self.done = True

    error = ApiException(500, "Internal Server Error")
    error.body = '{"message":"etcdserver: leader changed","code":500}'
    action = Interrupted("one", error)
    assert run_actions([action], SilentReporter()).changes == {"one": ("do one",)}
    assert action.done


def test_build_failure_has_details_and_next_run_continues() -> None:
    second = FakeAction("second", ActionFailed("it broke", machine="m1", command="c1", output="last words"))
    actions = [FakeAction("first"), second, FakeAction("third")]
    with pytest.raises(BuildFailed) as raised:
        run_actions(actions, SilentReporter())
    for part in ("second", "it broke", "machine: m1", "command: c1", "last words", "to continue"):
        assert part in str(raised.value)
    assert [action.done for action in actions] == [True, False, False]
    second.failure = None
    result = run_actions(actions, SilentReporter())
    assert result.changes == {"first": (), "second": ("do second",), "third": ("do third",)}


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (ApiException(403, "Forbidden"), "the Kubernetes API returned 403 Forbidden"),
        (MaxRetryError(HTTPConnectionPool("m1"), "/", Exception("refused")), "MaxRetryError"),
        (DeadlineExceeded("the task", 5, "running"), "last seen: running"),
        (SecretMissing("the token is gone"), "the token is gone"),
        (PermissionError(13, "Permission denied", "/root/x"), "/root/x"),
        (ValueError("no JSON"), "no JSON"),
        (yaml.YAMLError("no YAML"), "no YAML"),
        (subprocess.TimeoutExpired("ssh-keygen", 5), "ssh-keygen"),
        (requests.ConnectionError("no route"), "no route"),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else "",
)
@pytest.mark.parametrize("method", ["pending", "apply"])
def test_target_error_is_reported_as_build_failure(
    monkeypatch: pytest.MonkeyPatch, method: str, error: Exception, message: str
) -> None:
    action = FakeAction("second")
    monkeypatch.setattr(action, method, mock.Mock(side_effect=error))
    with pytest.raises(BuildFailed) as raised:
        run_actions([FakeAction("first"), action], SilentReporter())
    assert "stopped at “second”" in str(raised.value)
    assert message in str(raised.value)
    assert "to continue" in str(raised.value)


def test_kubernetes_api_error_is_reported_without_headers() -> None:
    response = mock.Mock(status=409, reason="Conflict", data=b'{"message": "in use"}')
    response.getheaders.return_value = {"audit-id": "1"}
    with pytest.raises(BuildFailed) as raised:
        run_actions(
            [FakeAction("one", DynamicApiError(ApiException(http_resp=response), "a traceback"))], SilentReporter()
        )
    assert "returned 409 Conflict" in str(raised.value)
    assert "in use" in str(raised.value)
    assert not any(text in str(raised.value) for text in ("audit-id", "a traceback"))


def test_programming_error_is_not_reported_as_build_failure() -> None:
    with pytest.raises(KeyError):
        run_actions([FakeAction("one", KeyError("x"))], SilentReporter())


def run_provisioning(*options: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """Run `python -m provisioning` without this process's variables, except PATH."""
    command = [sys.executable, "-m", "provisioning", *options]
    env = {"PATH": os.environ["PATH"], **variables}
    return subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True, timeout=60, check=False)


def test_plan_lists_missing_secrets(tmp_path: Path) -> None:
    result = run_provisioning("--env", "seed", "--plan", HOME=str(tmp_path))
    assert result.returncode == 1
    lines = result.stderr.splitlines()
    assert [line.split(": ")[1] for line in lines] == [
        "edge.api_token",
        "hypervisor.token",
        "ssh.private_key",
        "wordpress.admin_password",
        "wordpress.database_password",
    ]
    assert "HAPROOF_PVE_TOKEN is not set; set it to the secret" in result.stderr


@pytest.mark.slow
def test_unknown_provider_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "other.toml"
    path.write_text(find_environment("lab").read_text().replace('provider = "lab"', 'provider = "nobody"'))
    result = run_provisioning("--env", str(path), "--plan", HOME=str(tmp_path))
    assert (result.returncode, "Traceback" in result.stderr) == (1, False)
    assert "hypervisor.provider is “nobody”, but there is no module nobody.provider" in result.stderr


def test_missing_library_of_provider_is_not_reported_as_unknown_provider(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "incomplete").mkdir()
    (tmp_path / "incomplete/provider.py").write_text("import no_such_library\n")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ModuleNotFoundError, match="no_such_library"):
        import_provider("incomplete")


def test_poll_timeout_names_condition_and_last_state() -> None:
    def probe() -> bool:
        raise NotYet("2 of 3")

    with pytest.raises(DeadlineExceeded, match=r"all Pods: timed out after 0 s; last seen: 2 of 3"):
        poll("all Pods", probe, timeout_s=0.01, interval_s=0.001)


def test_poll_returns_first_true_result() -> None:
    results = iter([None, False, "it"])
    assert poll("it", lambda: next(results), timeout_s=5, interval_s=0.001) == "it"


def test_poll_raises_other_errors() -> None:
    with pytest.raises(ZeroDivisionError):
        poll("x", lambda: 1 / 0, timeout_s=5)


PUBLIC_KEY, MAC = "ssh-ed25519 AAAA", "BC:24:11:00:00:01"


def create_vm(vmid: int, name: str, *tags: str, template: bool = False) -> Vm:
    return Vm(vmid, name, "stopped", frozenset(tags), template, on_node=True)


def test_own_machines_do_not_conflict(environment: Environment) -> None:
    vms = {
        111: create_vm(111, "srvk8s-master01", "haproof-lab"),
        9000: create_vm(9000, "debian-12-haproof", TEMPLATE_TAG, template=True),
    }
    assert find_conflicts(environment, environment.cluster_machines, vms) == []


@pytest.mark.parametrize(
    ("existing", "expected"),
    [
        (create_vm(111, "srvk8s-master01"), "instead of haproof-lab"),
        (create_vm(111, "payroll", "haproof-lab"), "is “payroll”"),
        (create_vm(555, "srvk8s-master01", "haproof-lab"), "of this target is VM 555, not 111"),
        (replace(create_vm(111, "srvk8s-master01", "haproof-lab"), on_node=False), "on another node"),
        (create_vm(9000, "payroll"), "meant for the template"),
    ],
)
def test_conflicting_machines_are_reported(environment: Environment, existing: Vm, expected: str) -> None:
    conflicts = find_conflicts(environment, environment.cluster_machines, {existing.vmid: existing})
    assert len(conflicts) == 1
    assert expected in conflicts[0]


def test_select_own_vms_requires_exact_tag(environment: Environment) -> None:
    vms = {1: create_vm(1, "a", "haproof-lab"), 2: create_vm(2, "b", "haproof-laboratory"), 3: create_vm(3, "c")}
    assert set(select_tagged_vms(environment, vms)) == {1}


def test_applied_vm_configuration_needs_no_change(environment: Environment) -> None:
    machine = environment.machine("srvdbm-sql01")
    desired = desired_config(environment, machine, "ssh-ed25519 AAAA")
    assert desired["ipconfig0"] == "ip=10.20.20.220/24,gw=10.20.20.1"
    assert desired["ipconfig1"] == "ip=172.31.0.120/24"
    actual: dict[str, Any] = {
        **desired,
        "cores": 2,
        "tags": "b;haproof-lab",
        "net0": "virtio=BC:24:11:00:00:01,bridge=vmbr2",
        "net1": "virtio=BC:24:11:00:00:02,bridge=vmbr1",
    }
    assert config_changes(actual, desired) == {}
    assert set(config_changes({}, desired)) == set(desired)


def test_machine_without_declared_cpu_units_gets_default(environment: Environment) -> None:
    machine = environment.machine("srvdbm-sql01").model_copy(update={"cpu_units": None})
    desired = desired_config(environment, machine, PUBLIC_KEY)
    settings = {key: value for key, value in desired.items() if not key.startswith("net")}
    assert config_changes({**settings, "cpuunits": 400}, settings) == {"cpuunits": "100"}
    del settings["cpuunits"]
    assert "cpuunits" not in config_changes(settings, desired)


def test_machine_uses_name_servers_of_its_network(environment: Environment) -> None:
    """Otherwise Proxmox VE sets those of the host, which an isolated network may not reach."""
    machine = environment.machine("srvdbm-sql01")
    assert "nameserver" not in desired_config(environment, machine, PUBLIC_KEY)
    servers = (IPv4Address("10.20.20.1"), IPv4Address("9.9.9.9"))
    network = environment.networks["database"].model_copy(update={"nameservers": servers})
    changed = environment.model_copy(update={"networks": {**environment.networks, "database": network}})
    assert desired_config(changed, machine, PUBLIC_KEY)["nameserver"] == "10.20.20.1 9.9.9.9"


def test_network_card_keeps_mac_address_when_bridge_changes(environment: Environment) -> None:
    desired = desired_config(environment, environment.machine("srvk8s-master01"), "ssh-ed25519 AAAA")
    changes = config_changes({**desired, "net0": "virtio=BC:24:11:00:00:01,bridge=vmbr9"}, desired)
    assert changes == {"net0": "virtio=BC:24:11:00:00:01,bridge=vmbr1"}


def test_template_tag_is_removed_from_clone(environment: Environment) -> None:
    desired = desired_config(environment, environment.machine("srvk8s-master01"), "ssh-ed25519 AAAA")
    assert config_changes(
        {**desired, "tags": f"x;{TEMPLATE_TAG}", "net0": "virtio=BC:24:11:00:00:01,bridge=vmbr1"}, desired
    ) == {"tags": "haproof-lab;x"}


def test_find_checksum_selects_line_by_file_name() -> None:
    assert find_checksum("aa  one.raw\nbb *two.raw\n", "two.raw") == "bb"
    with pytest.raises(KeyError):
        find_checksum("aa  one.raw\n", "three.raw")


def test_host_with_closed_port_is_responding() -> None:
    assert is_responding("127.0.0.1", port=1)


def test_kubeadm_configuration_has_declared_settings(environment: Environment) -> None:
    cluster, kubelet = cluster_documents(environment, "v1.30.4")
    assert cluster["controlPlaneEndpoint"] == "srvk8s-master01:6443"
    assert cluster["networking"]["podSubnet"] == "10.244.0.0/16"
    assert kubelet["cgroupDriver"] == "systemd"


@pytest.mark.parametrize(
    ("version", "api", "flags"),
    [
        ("1.30", "kubeadm.k8s.io/v1beta3", {"master": "https://api:6443", "node-monitor-period": "3s"}),
        (
            "1.37",
            "kubeadm.k8s.io/v1beta4",
            [{"name": "master", "value": "https://api:6443"}, {"name": "node-monitor-period", "value": "3s"}],
        ),
    ],
)
def test_kubeadm_of_each_release_accepts_its_configuration(
    environment: Environment, version: str, api: str, flags: object
) -> None:
    changes = {"version": version, "controller_manager": {"master": "https://api:6443", "node-monitor-period": "3s"}}
    changed = environment.model_copy(update={"kubernetes": environment.kubernetes.model_copy(update=changes)})
    cluster, _ = cluster_documents(changed, f"v{version}.1")
    node = changed.machine("srvk8s-master02")
    others = init_document(changed, node, "key"), join_document(changed, node, JoinSecrets("token", "sha256:0", "key"))
    assert {document["apiVersion"] for document in (cluster, *others)} == {api}
    assert cluster["controllerManager"] == {"extraArgs": flags}


def test_flags_are_recorded_before_they_are_set(environment: Environment) -> None:
    """Otherwise, a build that is killed in between never records them: the next one finds them on every node."""
    flags = {"node-monitor-period": "3s"}
    kubernetes = environment.kubernetes.model_copy(update={"controller_manager": flags})
    changed = environment.model_copy(update={"kubernetes": kubernetes})
    kubeadm = mock.Mock(environment=changed, first=environment.first_control_plane)
    kubeadm.progress.return_value = Progress.FINISHED
    kubeadm.create_documents.return_value = [{}, {}, {}]
    kubeadm.shell.check.return_value = f"endpoint {kubernetes.control_plane_endpoint}\n"
    ControlPlaneConfigured(kubeadm, mock.Mock()).apply()
    scripts = [call.args[1] for call in kubeadm.shell.check.call_args_list if call.args[1] != READ_SETTINGS]
    assert scripts == [RECORD, *[CONFIGURE] * len(environment.with_role(Role.CONTROL_PLANE))]


def test_flag_removed_from_file_is_removed_from_nodes(environment: Environment) -> None:
    kubeadm = mock.Mock(environment=environment, first=environment.first_control_plane)
    kubeadm.progress.return_value = Progress.FINISHED
    kubeadm.create_documents.return_value = [{}, {}, {}]
    endpoint = environment.kubernetes.control_plane_endpoint
    kubeadm.shell.check.return_value = (
        f"endpoint {endpoint}\nflag leader-elect=true\nflag node-monitor-period=2s\nflag master=https://{endpoint}:6443"
    )
    action = ControlPlaneConfigured(kubeadm, mock.Mock(), lambda _: ["node-monitor-period=2s"])
    nodes = environment.with_role(Role.CONTROL_PLANE)
    assert action.pending() == [
        f"remove node-monitor-period=2s from kube-controller-manager on {node.name}" for node in nodes
    ]
    action.apply()
    scripts = [call.args[1] for call in kubeadm.shell.check.call_args_list if call.args[1] != READ_SETTINGS]
    assert scripts == [RECORD, *[CONFIGURE] * len(nodes)]


def test_only_control_plane_nodes_get_certificate_key(environment: Environment) -> None:
    secrets = JoinSecrets("token", "sha256:0", "key")
    worker = join_document(environment, environment.machine("srvk8s-worker01"), secrets)
    control_plane = join_document(environment, environment.machine("srvk8s-master02"), secrets)
    assert "controlPlane" not in worker
    assert control_plane["controlPlane"]["certificateKey"] == "key"
    assert control_plane["controlPlane"]["localAPIEndpoint"]["advertiseAddress"] == "172.31.0.12"


def test_kubeadm_init_token_expires_after_15_minutes(environment: Environment) -> None:
    tokens = init_document(environment, environment.machine("srvk8s-master01"), "key")["bootstrapTokens"]
    assert tokens == [{"ttl": "15m"}], "with an empty list, kubeadm creates a token that is valid for a day"


PROXY_CONFIG = "ipvs:\n  strictARP: {}\nmode: ''\n"


def create_strict_arp(config: str, digest: str | None) -> tuple[Any, StrictArp]:
    """Return a mock cluster with this kube-proxy `config`, and its action. `digest` is of the config that Pods use."""
    cluster = mock.Mock()
    cluster.core.read_namespaced_config_map.return_value.data = {"config.conf": config}
    template = cluster.apps.read_namespaced_daemon_set.return_value.spec.template
    template.metadata.annotations = {CONFIG_DIGEST: digest} if digest else None
    return cluster, StrictArp(cluster)


@pytest.mark.parametrize(
    ("config", "digest", "pending"),
    [
        (PROXY_CONFIG.format("false"), None, "set strictARP"),
        ("ipvs: null\n", None, "set strictARP"),
        (PROXY_CONFIG.format("true"), None, "restart kube-proxy"),
        (PROXY_CONFIG.format("true"), "another digest", "restart kube-proxy"),
        (PROXY_CONFIG.format("true"), texts.digest(PROXY_CONFIG.format("true")), None),
    ],
)
def test_kube_proxy_restart_is_pending_until_pods_use_strict_arp(
    config: str, digest: str | None, pending: str | None
) -> None:
    lines = create_strict_arp(config, digest)[1].pending()
    assert [line.startswith(pending) for line in lines] == [True] if pending else lines == []


def test_strict_arp_has_nothing_pending_after_apply() -> None:
    cluster, action = create_strict_arp(PROXY_CONFIG.format("false"), None)
    action.apply()
    config = cluster.core.patch_namespaced_config_map.call_args.args[2]["data"]["config.conf"]
    template = cluster.apps.patch_namespaced_daemon_set.call_args.args[2]["spec"]["template"]
    assert yaml.safe_load(config) == {"ipvs": {"strictARP": True}, "mode": ""}
    assert create_strict_arp(config, template["metadata"]["annotations"][CONFIG_DIGEST])[1].pending() == []


def create_dns_pod(name: str, node: str | None, terminating: bool = False) -> client.V1Pod:
    """Return a CoreDNS Pod on `node`; None if it is not scheduled yet."""
    meta = client.V1ObjectMeta(name=name, deletion_timestamp=datetime.now(UTC) if terminating else None)
    return client.V1Pod(metadata=meta, spec=client.V1PodSpec(containers=[], node_name=node))


def create_node(name: str, taint: str = "") -> client.V1Node:
    """Return a node; a taint keeps Pods away."""
    taints = [client.V1Taint(key=taint, effect="NoSchedule")] if taint else None
    return client.V1Node(metadata=client.V1ObjectMeta(name=name), spec=client.V1NodeSpec(taints=taints))


def create_dns_cluster(replicas):
    cluster, deployment = mock.Mock(), mock.Mock()
    deployment.spec.replicas = replicas
    cluster.apps.list_namespaced_deployment.return_value.items = [deployment]
    cluster.core.list_node.return_value.items = [create_node("master01"), create_node("worker01")]
    return cluster


@pytest.mark.parametrize(
    ("pods", "deleted"),
    [
        ([create_dns_pod("a", "master01"), create_dns_pod("b", "master01")], ["b"]),
        ([create_dns_pod("a", "master01"), create_dns_pod("b", "worker01")], []),
        ([create_dns_pod("a", "master01")], []),
        (
            [
                create_dns_pod("a", "master01"),
                create_dns_pod("b", "master01"),
                create_dns_pod("c", "worker01", terminating=True),
            ],
            ["b"],
        ),
    ],
    ids=["same node", "spread", "one Pod", "Pod on other node terminates"],
)
def test_dns_pods_are_spread_if_all_run_on_one_node(pods: list[client.V1Pod], deleted: list[str]) -> None:
    """One Pod stays. The build first waits for a second node, and then until the replacement Pods are scheduled."""
    cluster = create_dns_cluster(replicas=min(len(pods), 2))
    new_node = create_node("worker02", "node.kubernetes.io/not-ready")
    control_plane = create_node("master01", "node-role.kubernetes.io/control-plane")
    cluster.core.list_node.side_effect = [
        mock.Mock(items=[control_plane, new_node]),
        mock.Mock(items=[control_plane, create_node("worker02")]),
    ]
    node_lists_before_deletion = []
    cluster.core.delete_namespaced_pod.side_effect = lambda *_, **__: node_lists_before_deletion.append(
        cluster.core.list_node.call_count
    )
    cluster.core.list_namespaced_pod.side_effect = [
        mock.Mock(items=pods),
        mock.Mock(items=pods),
        mock.Mock(items=[pods[0], create_dns_pod("new", None)]),
        mock.Mock(items=[pods[0], create_dns_pod("new", "worker02")]),
    ]
    action = DnsSpread(cluster)
    assert [line.split()[1] for line in action.pending()] == deleted
    if deleted:
        action.apply()
    assert [call.args[0] for call in cluster.core.delete_namespaced_pod.call_args_list] == deleted
    assert cluster.core.list_namespaced_pod.call_count == (4 if deleted else 1)
    assert node_lists_before_deletion == [2 for _ in deleted]


@pytest.mark.parametrize(
    "at_first",
    [{}, {"a": None, "b": None}, {"a": "master01"}, {"a": "master01", "b": None}],
    ids=["none created", "none scheduled", "one created", "one scheduled"],
)
@pytest.mark.parametrize(("second_node", "deleted"), [("master01", ["b"]), ("worker01", [])])
def test_dns_pods_are_spread_if_they_are_scheduled_late(at_first, second_node, deleted):
    cluster = create_dns_cluster(replicas=2)
    cluster.core.list_namespaced_pod.side_effect = [
        mock.Mock(items=[create_dns_pod(name, node) for name, node in nodes.items()])
        for nodes in (at_first, at_first, {"a": "master01", "b": second_node}, {"a": "master01", "c": "worker01"})
    ]
    action = DnsSpread(cluster)
    assert action.pending() == ["wait until the Pods of CoreDNS are scheduled, and spread them"]
    action.apply()
    assert [call.args[0] for call in cluster.core.delete_namespaced_pod.call_args_list] == deleted


def test_build_fails_and_keeps_the_only_dns_pod_if_no_other_is_scheduled(monkeypatch):
    monkeypatch.setattr("provisioning.actions.addons.READY_TIMEOUT_S", 0)
    cluster = create_dns_cluster(replicas=2)
    cluster.core.list_namespaced_pod.return_value.items = [create_dns_pod("a", "master01"), create_dns_pod("b", None)]
    with pytest.raises(ActionFailed, match=r"two scheduled Pods of CoreDNS.*found 1; see why"):
        DnsSpread(cluster).apply()
    cluster.core.delete_namespaced_pod.assert_not_called()


def create_metallb_pod(name: str, waiting: str | None = None, owner: str = "DaemonSet") -> client.V1Pod:
    """Return a MetalLB Pod; `waiting` is the reason why its container does not run."""
    state = client.V1ContainerState(waiting=client.V1ContainerStateWaiting(reason=waiting) if waiting else None)
    status = client.V1ContainerStatus(
        name="one", state=state, image="i", image_id="i", ready=not waiting, restart_count=1
    )
    owners = [client.V1OwnerReference(api_version="v1", kind=owner, name="o", uid="o")]
    meta = client.V1ObjectMeta(name=name, namespace="metallb-system", uid=f"uid of {name}", owner_references=owners)
    return client.V1Pod(metadata=meta, status=client.V1PodStatus(container_statuses=[status]))


def test_only_pods_that_crashed_before_the_build_are_deleted(environment: Environment) -> None:
    """A Pod that crashes again has a lasting cause. The mirror Pod of a static Pod cannot be replaced."""
    crashed = "CrashLoopBackOff"
    pod_lists = iter(
        [
            [
                create_metallb_pod("before", crashed),
                create_metallb_pod("starting", "ContainerCreating"),
                create_metallb_pod("static", crashed, "Node"),
            ],
            [create_metallb_pod("before", crashed), create_metallb_pod("static", crashed, "Node")],
            [create_metallb_pod("instead", crashed), create_metallb_pod("static", crashed, "Node")],
        ]
    )
    pods: list[client.V1Pod] = []
    cluster = mock.Mock(environment=environment)
    cluster.core.list_namespaced_pod.side_effect = lambda name, **_: mock.Mock(
        items=pods if name == "metallb-system" else []
    )
    unready = iter([["daemonset/speaker 4 of 5"], ["daemonset/speaker 4 of 5"], []])

    def list_unready(_: ClusterReady) -> list[str]:
        pods[:] = next(pod_lists, [])
        return next(unready)

    pods[:] = next(pod_lists)
    with mock.patch.object(ClusterReady, "_unready", list_unready):
        ClusterReady(cluster).apply()
    deleted = [call.args for call in cluster.core.delete_namespaced_pod.call_args_list]
    assert deleted == [("before", "metallb-system")]


class ConfiguredHypervisor:
    """A fake hypervisor: all machines have the same configuration. It records calls and tasks."""

    def __init__(self, machines: Sequence[Machine], config: dict[str, Any]) -> None:
        self._machines = machines
        self._config = config
        self.calls: list[tuple[str, str]] = []
        self.tasks: list[tuple[str, str, dict[str, str]]] = []

    def vms(self) -> dict[int, Vm]:
        return {machine.vmid: create_vm(machine.vmid, machine.name, "haproof-lab") for machine in self._machines}

    def config(self, vmid: int) -> dict[str, Any]:
        return {**self._config}

    def call(self, method: str, path: str, **_: str) -> None:
        self.calls.append((method, path))

    def task(self, method: str, path: str, **parameters: str) -> None:
        self.tasks.append((method, path, parameters))
        if path.endswith("/resize"):
            self._config[parameters["disk"]] = f"volume,size={parameters['size']}"


@pytest.mark.parametrize(
    ("disk", "size", "grows"),
    [
        ("local-lvm:vm-111-disk-0,size=3G", 3, True),
        ("local-lvm:vm-111-disk-0,size=2252M", 2252 / 1024, True),
        ("local-lvm:vm-111-disk-0", 0, True),
        ("local-lvm:vm-111-disk-0,size=20G", 20, False),
        ("local-lvm:vm-111-disk-0,size=20480M", 20, False),
        ("local-lvm:vm-111-disk-0,size=1T", 1024, False),
    ],
)
def test_small_disk_is_grown_and_task_is_awaited(environment: Environment, disk: str, size: float, grows: bool) -> None:
    """After an interrupted build, the settings may be correct and only the disk too small."""
    machine = environment.machine("srvk8s-master01").model_copy(update={"disks_gib": {}})
    desired = desired_config(environment, machine, PUBLIC_KEY)
    settings = {key: value.replace("virtio,", f"virtio={MAC},") for key, value in desired.items()}
    hypervisor = ConfiguredHypervisor([machine], {**settings, "scsi0": disk})
    shell = mock.Mock()
    shell.public_key.return_value = PUBLIC_KEY
    action = MachinesConfigured(MachineContext(environment, (machine,), cast(ProxmoxClient, hypervisor), shell))
    assert size_gib(disk) == size
    assert list(action.pending()) == (["grow the disk scsi0 of srvk8s-master01 to 20 GiB"] if grows else [])
    action.apply()
    assert hypervisor.tasks == ([("put", "qemu/111/resize", {"disk": "scsi0", "size": "20G"})] if grows else [])
    assert hypervisor.calls == []


class PoweredHypervisor(powers.Powers):
    """A fake hypervisor with the power state of each machine."""

    def __init__(self, states: dict[Machine, str]) -> None:
        super().__init__({machine.vmid: state for machine, state in states.items()})
        self.machines = list(states)

    def vms(self) -> dict[int, Vm]:
        vms = {machine.vmid: create_vm(machine.vmid, machine.name, "haproof-lab") for machine in self.machines}
        return {vmid: replace(vm, status=self.states[vmid]) for vmid, vm in vms.items()}


def test_stopped_machines_are_started_and_paused_ones_resumed(
    environment: Environment, monkeypatch: pytest.MonkeyPatch
) -> None:
    machines = environment.cluster_machines[:3]
    hypervisor = PoweredHypervisor(dict(zip(machines, ("running", "paused", "stopped"), strict=True)))
    action = MachinesRunning(MachineContext(environment, machines, cast(ProxmoxClient, hypervisor), mock.Mock()))
    probed: list[str] = []
    monkeypatch.setattr("provisioning.actions.machines.is_responding", probed.append)
    assert list(action.pending()) == [f"resume {machines[1].name}", f"start {machines[2].name}"]
    action.apply()
    assert list(action.pending()) == []
    assert probed == [str(environment.address(machines[2]))]  # a paused machine still has its address


def test_used_address_prevents_start_but_not_resume(environment: Environment, monkeypatch: pytest.MonkeyPatch) -> None:
    machines = environment.cluster_machines[:2]
    hypervisor = PoweredHypervisor(dict(zip(machines, ("paused", "stopped"), strict=True)))
    action = MachinesRunning(MachineContext(environment, machines, cast(ProxmoxClient, hypervisor), mock.Mock()))
    monkeypatch.setattr("provisioning.actions.machines.is_responding", lambda _: True)
    with pytest.raises(ActionFailed, match=f"although {machines[1].name} is off"):
        action.apply()
    assert list(hypervisor.states.values()) == ["running", "stopped"]


def test_plan_starts_machines_that_do_not_exist_yet(environment: Environment) -> None:
    machines = environment.cluster_machines[:1]
    context = MachineContext(environment, machines, cast(ProxmoxClient, PoweredHypervisor({})), mock.Mock())
    assert list(MachinesRunning(context).pending()) == [f"start {machines[0].name}"]


def test_join_secrets_are_not_in_repr() -> None:
    assert "token" not in repr(JoinSecrets("token", "sha256:0", "key"))


def test_metallb_pool_matches_design_document(environment: Environment) -> None:
    pool, advertisement = pool_documents(environment)
    assert (pool["metadata"]["name"], pool["spec"]["addresses"]) == ("first-pool", ["172.31.0.100-172.31.0.110"])
    assert advertisement["metadata"]["name"] == "metallb-pool-advertise"
    assert advertisement["spec"]["ipAddressPools"] == ["first-pool"]


def test_server_fields_are_removed_before_comparison() -> None:
    live = {"kind": "X", "metadata": {"name": "a", "uid": "1", "resourceVersion": "5"}, "spec": {}, "status": {"n": 1}}
    assert remove_server_fields(live) == {"kind": "X", "metadata": {"name": "a"}, "spec": {}}


def test_generation_of_a_daemon_set_is_no_change():
    live = {"metadata": {"annotations": {"deprecated.daemonset.template.generation": "2", "own": "1"}}}
    assert remove_server_fields(live) == {"metadata": {"annotations": {"own": "1"}}}


def test_manually_added_fields_are_reported() -> None:
    """Server-side apply keeps undeclared fields; controllers complete objects, and restarts add annotations."""
    declared = {"spec": {"type": "LoadBalancer", "ports": [{"port": 80, "protocol": "TCP"}], "template": {}}}
    port: dict[str, Any] = {'k:{"port":80,"protocol":"TCP"}': {".": {}, "f:port": {}, "f:nodePort": {}}}
    manual_fields = {
        "f:sessionAffinity": {},
        "f:type": {},
        "f:ports": port,
        "f:template": {"f:annotations": {"f:x": {}}},
    }
    live = {
        "metadata": {
            "managedFields": [
                {"manager": "haproof", "fieldsV1": {"f:spec": {"f:type": {}}}},
                {"manager": "kube-controller-manager", "fieldsV1": {"f:spec": {"f:claimRef": {}}}},
                {"manager": "MetalLB", "fieldsV1": {"f:spec": {"f:conversion": {}}}},
                {"manager": "kubectl-scale", "subresource": "scale", "fieldsV1": {"f:spec": {"f:replicas": {}}}},
                {"manager": "kubectl-edit", "fieldsV1": {"f:metadata": {}, "f:spec": manual_fields}},
            ]
        }
    }
    assert find_manual_settings(declared, live) == [
        "spec.sessionAffinity, set by kubectl-edit",
        'spec.ports.{"port":80,"protocol":"TCP"}.nodePort, set by kubectl-edit',
    ]


def test_plan_lists_changes_and_manual_settings() -> None:
    class ManuallyChanged(FakeAction):
        def list_manual_settings(self) -> Sequence[str]:
            return ["Service wordpress: spec.sessionAffinity, set by kubectl-edit"]

    action = ManuallyChanged("site")
    action.done = True
    console = Console(record=True, width=200)
    assert print_build_result(console, run_actions([action], SilentReporter(), plan=True), plan=True) == WOULD_CHANGE
    assert (
        print_build_result(console, run_actions([FakeAction("one")], SilentReporter(), plan=True), plan=True)
        == WOULD_CHANGE
    )
    assert print_build_result(console, run_actions([], SilentReporter(), plan=True), plan=True) == 0
    assert console.export_text().splitlines() == [
        "added manually, kept by a build: Service wordpress: spec.sessionAffinity, set by kubectl-edit",
        "nothing to change",
        "changes that a build would make: 1",
        "nothing to change",
    ]


@pytest.mark.parametrize(
    ("status", "address", "lines"),
    [(500, "a", []), (503, "b", ["apply Pool first: spec.ranges[0].start"]), (422, "a", ["apply Pool first"])],
)
def test_webhook_that_does_not_respond_is_no_difference(monkeypatch, status, address, lines):
    document = {"apiVersion": "v1", "kind": "Pool", "metadata": {"name": "first"}, "spec": {"ranges": [{"start": "a"}]}}
    dynamic = mock.Mock()
    dynamic.resources.get().get().to_dict.return_value = document | {"spec": {"ranges": [{"start": address, "own": 1}]}}
    dynamic.server_side_apply.side_effect = DynamicApiError(ApiException(status))
    monkeypatch.setattr(Cluster, "dynamic", dynamic)
    assert Cluster(None, None).differing([document]) == lines


@pytest.mark.parametrize(("status", "reason"), [(404, ""), (503, ": it could not be read (HTTP 503)")])
def test_object_that_cannot_be_read_is_told_from_a_missing_one(monkeypatch, status, reason):
    dynamic = mock.Mock()
    dynamic.resources.get().get.side_effect = DynamicApiError(ApiException(status))
    monkeypatch.setattr(Cluster, "dynamic", dynamic)
    document = {"apiVersion": "v1", "kind": "Pool", "metadata": {"name": "first"}}
    assert Cluster(None, None).differing([document]) == [f"apply Pool first{reason}"]


def test_changed_fields_are_listed_without_values() -> None:
    current = {"kind": "X", "spec": {"ports": [{"port": 80}, {"port": 81}], "type": "A", "more": ["a", "b"]}}
    declared = {"kind": "X", "spec": {"ports": [{"port": 80}, {"port": 82}], "type": "A", "more": ["a"], "new": {}}}
    assert changed_fields(current, declared) == ["spec.more", "spec.new", "spec.ports[1].port"]
    assert changed_fields(current, current) == []


def test_absent_node_is_not_ready() -> None:
    assert unready_nodes([], {"a"}) == {"a": "absent"}


def test_node_under_pressure_is_reported_with_resource() -> None:
    def create_node_with_conditions(name: str, **conditions_by_type: str) -> SimpleNamespace:
        conditions = [SimpleNamespace(type=type_, status=status) for type_, status in conditions_by_type.items()]
        return SimpleNamespace(metadata=SimpleNamespace(name=name), status=SimpleNamespace(conditions=conditions))

    nodes = [
        create_node_with_conditions("a", Ready="True", DiskPressure="True", PIDPressure="True"),
        create_node_with_conditions("b", Ready="True", DiskPressure="False", MemoryPressure="Unknown"),
        create_node_with_conditions("stranger", DiskPressure="True"),
    ]
    assert nodes_under_pressure(nodes, {"a", "b", "absent"}) == {"a": "DiskPressure and PIDPressure"}


def hold_lock(folder: str, locked: Any, release: Any) -> None:
    with State(Path(folder)).locked("building"):
        locked.set()
        release.wait(10)


def test_second_run_is_rejected_with_name_of_lock_holder(tmp_path: Path) -> None:
    context = multiprocessing.get_context("fork")
    locked, release = context.Event(), context.Event()
    first = context.Process(target=hold_lock, args=(str(tmp_path), locked, release))
    first.start()
    assert locked.wait(10)
    try:
        with pytest.raises(EnvironmentLocked) as raised, State(tmp_path).locked("building"):
            pass
    finally:
        release.set()
        first.join()
    assert f"in use by building (process {first.pid} of " in str(raised.value)
    with State(tmp_path).locked("building"):
        assert json.loads((tmp_path / "lock").read_text())["doing"] == "building"


@pytest.mark.parametrize("manually_cordoned", [True, False])
def test_restarted_worker_stays_cordoned_only_if_its_owner_cordoned_it(
    environment: Environment, manually_cordoned: bool
) -> None:
    worker = environment.with_role(Role.WORKER)[0]
    node = client.V1Node(
        metadata=client.V1ObjectMeta(name=worker.name, annotations={}),
        spec=client.V1NodeSpec(unschedulable=manually_cordoned),
        status=mock.Mock(conditions=[mock.Mock(type="Ready", status="True", last_heartbeat_time=datetime.now(UTC))]),
    )

    def patch_node(_: str, body: dict[str, Any], **__: Any) -> None:
        node.metadata.annotations = {k: v for k, v in body["metadata"]["annotations"].items() if v}
        node.spec.unschedulable = body["spec"]["unschedulable"]

    core = mock.Mock(**{"read_node.return_value": node, "list_node.return_value.items": [node]})
    core.configure_mock(**{"patch_node": patch_node, "list_pod_for_all_namespaces.return_value.items": []})
    survey = mock.Mock(environment=environment, contents={}, **{"running.return_value": {worker}})
    survey.hypervisor.call.return_value = [{"key": "memory", "value": "1"}]
    survey.shell.check.return_value = "@1000"  # when kubelet started
    MachinesRestarted(survey, mock.Mock(core=core, coordination=create_coordination()), ()).apply()
    survey.hypervisor.reboot.assert_called_once_with(worker.vmid)
    assert bool(node.spec.unschedulable) is manually_cordoned


def test_build_waits_while_machine_copies_files_to_its_new_disk(environment: Environment) -> None:
    """The machine copies them before it starts SSH: 10 GB of uploads take several minutes."""
    server = environment.with_role(Role.NFS)[0].model_copy(update={"disks_gib": {"/mnt/shared/wordpress": 50}})
    contents = mock.Mock(mounted_gib={"/": 19.5})
    survey = mock.Mock(environment=environment, contents={server: contents}, **{"running.return_value": {server}})
    survey.hypervisor.call.return_value = []
    cluster = mock.Mock(**{"core.list_node.return_value.items": [], "exists.return_value": False})
    MachinesRestarted(survey, cluster, ()).apply()
    (call,) = survey.shell.wait.call_args_list
    assert call.args[0] == server
    assert call.args[1] >= 600


def test_flannel_checks_iptables_rules_each_minute() -> None:
    containers = [{"name": "kube-flannel", "args": ["--ip-masq"]}]
    document = {"kind": "DaemonSet", "spec": {"template": {"spec": {"containers": containers}}}}
    changed = configure_flannel(document, IPv4Network("10.244.0.0/16"))["spec"]["template"]["spec"]["containers"][0]
    assert changed["args"] == ["--ip-masq", "--iptables-resync=60"]
    assert containers[0]["args"] == ["--ip-masq"]


@pytest.mark.parametrize(("refusals", "attempts"), [(0, 1), (3, 4), (1000, 30)])
def test_flannel_starts_when_api_service_is_reachable_or_wait_is_over(tmp_path, refusals, attempts):
    for name, script in {"busybox": f'echo "$*" >>calls; test $(wc -l <calls) -gt {refusals}', "sleep": ""}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    containers = [{"command": ["printf", "%s,"], "args": ["--iface-regex=a *"]}]
    document = {"kind": "DaemonSet", "spec": {"template": {"spec": {"containers": containers}}}}
    (changed,) = configure_flannel(document, IPv4Network("10.244.0.0/16"))["spec"]["template"]["spec"]["containers"]
    service = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": "443"}
    output = subprocess.check_output(
        changed["command"] + changed["args"], cwd=tmp_path, env=service | {"PATH": f"{tmp_path}:/usr/bin"}, text=True
    )
    assert output == "--iface-regex=a *,--iptables-resync=60,"
    assert (tmp_path / "calls").read_text() == "nc -w 1 127.0.0.1 443\n" * attempts


def test_flannel_uses_declared_pod_subnet() -> None:
    text = '{\n  "Network": "10.244.0.0/16",\n  "EnableNFTables": false,\n  "Backend": {\n    "Type": "vxlan"\n  }\n}\n'
    document = {"kind": "ConfigMap", "data": {"cni-conf.json": "{}", "net-conf.json": text}}
    assert configure_flannel(document, IPv4Network("10.244.0.0/16")) == document
    changed = configure_flannel(document, IPv4Network("10.200.0.0/16"))
    assert changed["data"] == {"cni-conf.json": "{}", "net-conf.json": text.replace("10.244", "10.200")}


def test_metallb_speaker_waits_for_pod_network_and_requests_cpu_time(environment: Environment) -> None:
    """The manifest stays unchanged: the plan and the build share one download."""
    document = {"kind": "DaemonSet", "spec": {"template": {"spec": {"containers": [{"name": "speaker"}]}}}}
    cni = environment.kubernetes.cni
    pod_spec = keep_address_steady(document, cni)["spec"]["template"]["spec"]
    (init_container,), (volume,) = pod_spec["initContainers"], pod_spec["volumes"]
    assert init_container["image"].endswith(f":v{cni.version}")
    assert pod_spec["containers"][0]["resources"] == {"requests": {"cpu": "100m"}}
    assert init_container["volumeMounts"][0]["name"] == volume["name"]
    assert document["spec"] == {"template": {"spec": {"containers": [{"name": "speaker"}]}}}
    assert keep_address_steady({"kind": "Service"}, cni) == {"kind": "Service"}
