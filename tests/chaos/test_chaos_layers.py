"""How services are probed, and how stored data is listed."""

import json
import subprocess
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from chaos.record import services
from chaos.record.ledger import DrillData, list_uploads
from chaos.record.services import FRONT_PAGE, PATH, create_visitor_probes
from clients import pods
from clients.proxmox import Vm
from clients.ssh import CommandResult
from common.poll import NotYet
from common.scripts import read_script
from environments.model import Machine
from environments.roles import Role
from health import built as target_state
from provisioning.session import Session
from results.services import PAGES, VISITORS
from tests.chaos.test_chaos_fault import ENVIRONMENT, Powers, create_programs, create_target

PREFIX = "haproof-drill-7-"
DIGEST = "0" * 64
# The certificate exists only on machines with a lab.
EDGE = ENVIRONMENT.public_side.model_copy(update={"ca": None})
WITHOUT_CA = ENVIRONMENT.model_copy(update={"edge": EDGE})


def test_visitor_probes_request_small_responses_and_pages() -> None:
    probes = {probe.service: probe for probe in create_visitor_probes(WITHOUT_CA)}
    assert set(probes) == set(VISITORS)
    assert {service for service, probe in probes.items() if probe.path == FRONT_PAGE} == set(PAGES)
    assert {probe.path for service, probe in probes.items() if service not in PAGES} == {PATH}
    # Each page takes a processor for 60 ms.
    assert sum(0.06 / probe.interval_s for service, probe in probes.items() if service in PAGES) < 0.2
    assert {probe.host for probe in probes.values()} == {str(ENVIRONMENT.wordpress.vip), str(EDGE.resolve)}


def test_unreadable_response_does_not_stop_monitoring(monkeypatch: pytest.MonkeyPatch) -> None:
    """A Pod that is stopping can respond like this."""
    monkeypatch.setattr(pods, "execute", lambda *_: CommandResult(1, "", ""))
    monkeypatch.setattr(target_state, "find_owners", lambda *_: set())
    target = create_target(hypervisor=Powers(), shell=None, cluster=SimpleNamespace(core=None))
    assert target.announcer_and_leader() == {"announcer": "nobody", "etcd leader": "no answer: JSONDecodeError"}


def test_monitoring_reads_cards_and_members_only_when_it_meets_a_new_one(monkeypatch: pytest.MonkeyPatch) -> None:
    first, second = ENVIRONMENT.with_role(Role.CONTROL_PLANE)
    hypervisor, asked = Powers(), []
    members = [{"ID": first.vmid, "name": first.name}]

    def read_etcd(_: object, node: str, *words: str) -> Any:
        asked.append(words[0])
        return {"members": members} if words[0] == "member" else [{"Status": {"leader": members[-1]["ID"]}}]

    monkeypatch.setattr(target_state, "read_etcd", read_etcd)
    monkeypatch.setattr(target_state, "find_owners", lambda *_: {f"bc:24:11:00:00:{members[-1]['ID'] % 100}"})
    target = create_target(hypervisor=hypervisor, shell=None, cluster=SimpleNamespace(core=None))
    assert target.announcer_and_leader() == {"announcer": first.name, "etcd leader": first.name}
    hypervisor.network_cards.clear()
    members.append({"ID": second.vmid, "name": second.name})
    for _ in range(2):
        assert target.announcer_and_leader() == {"announcer": second.name, "etcd leader": second.name}
    assert asked == ["endpoint", "member", "endpoint", "member", "endpoint"]


def create_pod(name: str, node: str, *started: str | None, deleted: bool = False) -> dict[str, Any]:
    """Return a Pod as the Kubernetes API does; `None` is a container that does not run."""
    metadata = {"name": name, "namespace": "kube-system"}
    if deleted:
        metadata["deletionTimestamp"] = "2026-11-28T12:00:00Z"
    states = [
        {"running": {"startedAt": started_at}} if started_at else {"waiting": {"reason": "CrashLoopBackOff"}}
        for started_at in started
    ]
    return {
        "metadata": metadata,
        "spec": {"nodeName": node},
        "status": {"containerStatuses": [{"state": state} for state in states], "podIPs": [{"ip": "10.244.0.4"}]},
    }


def create_endpoint(pod_name: str, address: str, *, ready: bool = True) -> dict[str, Any]:
    """Return an endpoint of an EndpointSlice."""
    return {"addresses": [address], "conditions": {"ready": ready}, "targetRef": {"kind": "Pod", "name": pod_name}}


def create_endpoint_slice(service: str, *endpoints: dict[str, Any]) -> dict[str, Any]:
    """Return an EndpointSlice as the Kubernetes API does."""
    labels = {"kubernetes.io/service-name": service}
    metadata = {"name": f"{service}-abcde", "namespace": "kube-system", "labels": labels}
    return {"metadata": metadata, "endpoints": [*endpoints] or None}


def test_pods_from_before_boot_are_stale() -> None:
    """A machine was off for less than the grace period: its node and Pods are still reported as Ready."""
    booted_s = datetime(2026, 11, 28, 12, 0, 0, tzinfo=UTC).timestamp()
    pods = [
        create_pod("speaker-a", "n1", "2026-11-28T11:25:00Z"),
        create_pod("half", "n1", "2026-11-28T12:00:20Z", "2026-11-28T11:25:00Z"),
        create_pod("started", "n1", "2026-11-28T12:00:20Z"),
        create_pod("by another clock", "n1", "2026-11-28T11:59:55Z"),
        create_pod("failing", "n1", None),
        create_pod("replaced", "n1", "2026-11-28T11:25:00Z", deleted=True),
        create_pod("speaker-b", "n2", "2026-11-28T11:25:00Z"),
        {"metadata": {"name": "pending"}, "spec": {}, "status": {}},
    ]
    assert target_state.find_stale_pods(pods, {"n1": booted_s}) == ["half on n1", "speaker-a on n1"]


def test_endpoint_without_pod_is_stale() -> None:
    """After a boot, a Pod gets a new address; the controller that updates the slices may have no API at that time."""
    pods = [
        create_pod("coredns", "n1", "2026-11-28T12:00:00Z"),
        {"metadata": {"name": "pending", "namespace": "kube-system"}, "spec": {}, "status": {}},
    ]
    slices = [
        create_endpoint_slice(
            "kube-dns", create_endpoint("coredns", "10.244.0.2"), create_endpoint("coredns", "10.244.0.4")
        ),
        create_endpoint_slice(
            "gone", create_endpoint("replaced", "10.244.0.3"), create_endpoint("replaced", "10.244.0.5", ready=False)
        ),
        create_endpoint_slice("unmade", create_endpoint("pending", "10.244.0.9")),
        create_endpoint_slice("empty"),
        create_endpoint_slice("outside", {"addresses": ["172.31.0.11"], "conditions": {"ready": True}}),
    ]
    expected = ["gone at 10.244.0.3", "kube-dns at 10.244.0.2", "unmade at 10.244.0.9"]
    assert target_state.find_stale_endpoints(slices, pods) == expected


def test_target_is_healthy_only_after_its_pods_restarted(monkeypatch: pytest.MonkeyPatch) -> None:
    node, machines = ENVIRONMENT.with_role(Role.CONTROL_PLANE)[0], ENVIRONMENT.machines
    tags = frozenset({ENVIRONMENT.tag})
    vms = {
        machine.vmid: Vm(machine.vmid, machine.name, "running", tags, template=False, uptime_s=9000)
        for machine in machines
    }
    pods = [create_pod("speaker", node.name, "2026-11-28T11:25:00Z")]
    core = SimpleNamespace(
        list_pod_for_all_namespaces=lambda **_: SimpleNamespace(data=json.dumps({"items": pods}).encode())
    )
    slices = [create_endpoint_slice("kube-dns", create_endpoint("speaker", "10.244.0.4"))]
    discovery = SimpleNamespace(
        list_endpoint_slice_for_all_namespaces=lambda **_: SimpleNamespace(data=json.dumps({"items": slices}).encode())
    )
    cluster = SimpleNamespace(core=core, discovery=discovery)
    target = create_target(hypervisor=SimpleNamespace(vms=lambda: vms), cluster=cluster)
    noon_s = datetime(2026, 11, 28, 12, 0, 0, tzinfo=UTC).timestamp()
    monkeypatch.setattr(target_state, "time", SimpleNamespace(time=lambda: noon_s))
    for method in ("_nodes", "_replicas", "_addons", "_database", "_site", "public_host"):
        monkeypatch.setattr(target_state.TargetState, method, lambda _: target_state.HEALTHY_STATE)
    assert target.check_healthy()
    with monkeypatch.context() as patch:
        patch.delattr(core, "list_pod_for_all_namespaces")
        assert target.states()["restarts"] == target_state.HEALTHY_STATE, "the same Pods are not listed again"
    pods += [create_pod("new", node.name, "2026-11-28T11:59:00Z")]
    slices += [create_endpoint_slice("kube-dns", create_endpoint("new", "10.244.0.4"))]
    assert target.states()["endpoints"] == target_state.HEALTHY_STATE
    slices += [create_endpoint_slice("kube-dns", create_endpoint("speaker", "10.244.0.2"))]
    with pytest.raises(NotYet, match=r"^endpoints: lead to no Pod: kube-dns at 10\.244\.0\.2$"):
        target.check_healthy()
    del slices[-1]
    vms[node.vmid] = replace(vms[node.vmid], uptime_s=60)
    with pytest.raises(NotYet, match=f"^restarts: not started since the boot: speaker on {node.name}$"):
        target.check_healthy()
    vms[node.vmid] = replace(vms[node.vmid], status="stopped", uptime_s=0)
    with pytest.raises(NotYet, match=f"^machines: down: {node.name}$"):
        target.check_healthy()


def test_unreadable_response_prevents_drill(monkeypatch: pytest.MonkeyPatch) -> None:
    """The drill does not start, and has no result."""
    monkeypatch.setattr(pods, "execute", lambda *_: CommandResult(1, "", ""))
    monkeypatch.setattr(target_state, "find_owners", lambda *_: set())
    monkeypatch.setattr(target_state, "site_pods", lambda _: [])
    target = create_target(
        hypervisor=Powers(),
        shell=None,
        database=SimpleNamespace(query=lambda _: []),
        ndb=SimpleNamespace(members=[]),
        cluster=SimpleNamespace(core=None),
    )
    with pytest.raises(target_state.UnreadableResponse, match="JSONDecodeError"):
        target.roles()


def test_duplicated_upload_is_listed_twice() -> None:
    """WordPress adds a number to names that exist; other sizes of an image are not uploads of their own."""

    def check(machine: Machine, script: str) -> str:
        line_prefix = f"{DIGEST}  /mnt/shared/wordpress/wp-content/uploads/2026/11/{PREFIX}"
        return "".join(f"{line_prefix}{name}.png\n" for name in ("abc", "abc-1", "def", "def-1x1"))

    session = SimpleNamespace(environment=ENVIRONMENT, shell=SimpleNamespace(check=check))
    uploads = list_uploads(cast(Session, session), PREFIX)
    assert [(item.item_type, item.name) for item in uploads] == [
        ("upload", "abc"),
        ("upload", "abc"),
        ("upload", "def"),
    ]


def test_table_accepts_duplicate_rows() -> None:
    queries: list[str] = []
    database = SimpleNamespace(site=ENVIRONMENT.wordpress, query=queries.append)
    fake = SimpleNamespace(database=database, shell=None, environment=ENVIRONMENT)
    DrillData(cast(Session, fake), "7").create_table()
    assert "KEY (name)" in queries[0]
    assert not {"PRIMARY", "UNIQUE"} & set(queries[0].split())


def test_files_are_probed_on_worker_with_two_replicas(tmp_path: Path) -> None:
    for replica in ("a", "b"):
        (tmp_path / replica / "volume").mkdir(parents=True)
    script = read_script(services.__file__, "probe.sh", "write", f"{tmp_path}/*/volume", services.NOT_MOUNTED)
    result = subprocess.run(["bash", "-c", script], input="one\ntwo\n", capture_output=True, text=True, check=True)
    assert result.stdout.split() == ["ok", "ok"]
    assert not list(tmp_path.rglob(".haproof*"))
    unmounted_script = script.replace("/*/volume", "/*/other")
    unmounted_result = subprocess.run(
        ["bash", "-c", unmounted_script], input="one\n", capture_output=True, text=True, check=False
    )
    assert unmounted_result.stdout == "the volume is not mounted here\n"


def test_small_host_gets_fewer_probes_but_as_many_pages() -> None:
    probes = create_visitor_probes(WITHOUT_CA)
    default_intervals_s = {probe.service: probe.interval_s for probe in probes}
    assert {probe.service: services.limit_rate(probe, 20).interval_s for probe in probes} == default_intervals_s
    limited_intervals_s = {probe.service: services.limit_rate(probe, 10).interval_s for probe in probes}
    assert (limited_intervals_s["vip"], limited_intervals_s["page/vip"]) == (
        2 * default_intervals_s["vip"],
        default_intervals_s["page/vip"],
    )


def test_replica_is_not_searched_at_each_probe(tmp_path: Path) -> None:
    searches = tmp_path / "searches"
    env = create_programs(tmp_path, crictl=f"echo >> {searches}")
    script = read_script(services.__file__, "probe.sh", "replica", "/", "site")
    result = subprocess.run(["bash", "-c", script], input="\n" * 5, env=env, capture_output=True, text=True, check=True)
    assert result.stdout.splitlines() == ["no replica is ready here"] * 5
    assert searches.read_text() == "\n"
