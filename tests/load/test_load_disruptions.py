"""A search with a machine down starts from a healthy target, and leaves one."""

from contextlib import nullcontext
from unittest import mock

import pytest

from common.poll import NotYet
from load import disruptions
from load.run import LoadNotStarted
from tests.load.test_load import LAB

UNREADY = NotYet("add-ons: deployment/coredns 1 of 2")


@pytest.fixture(autouse=True)
def without_marks(monkeypatch):
    """The fake sessions have no VMs that could carry one."""
    monkeypatch.setattr("load.disruptions.leave_mark", lambda *_: nullcontext())


@pytest.fixture
def target(monkeypatch):
    calls = mock.Mock(**{"pending.return_value": []})
    for name in ("TargetState", "Journal", "SiteRunning"):
        monkeypatch.setattr(disruptions, name, lambda *_: calls)
    monkeypatch.setattr(disruptions, "KINDS", {"power cut": calls})
    monkeypatch.setattr(disruptions, "PendingHeal", mock.Mock())
    monkeypatch.setattr(disruptions, "start_healer", mock.MagicMock())
    monkeypatch.setattr(disruptions, "select_machines", lambda *_: LAB.machines[:1])
    monkeypatch.setattr(disruptions, "CHECK_INTERVAL_S", 0)
    return calls


def search(target):
    with disruptions.keep_outage(mock.Mock(), "lab", disruptions.MachineOutage("worker", settled_s=0), seed=0):
        target.search()


def list_calls(target):
    shown = ("check_healthy", "inject", "search", "heal", "apply")
    return [name for name, *_ in target.mock_calls if name in shown]


def test_power_cut_waits_until_the_target_has_recovered_from_an_overload(target):
    target.check_healthy.side_effect = [UNREADY, UNREADY, True, True]
    search(target)
    assert list_calls(target) == [*["check_healthy"] * 3, "inject", "search", "heal", "check_healthy"]


def test_no_power_is_cut_if_the_target_stays_unhealthy(target, monkeypatch):
    monkeypatch.setattr(disruptions, "HEALTHY_TIMEOUT_S", 0)
    target.check_healthy.side_effect = UNREADY
    with pytest.raises(LoadNotStarted, match=f"no machine was powered off: {UNREADY}$"):
        search(target)
    assert list_calls(target) == ["check_healthy"]


def test_lost_replica_is_deleted_once_no_pod_can_get_its_node(target, monkeypatch):
    lost, other = (mock.Mock(**{"spec.node_name": one.name}) for one in LAB.machines[:2])
    lost.metadata.deletion_timestamp = other.metadata.deletion_timestamp = None
    taints = [None, *[[mock.Mock(key=disruptions.UNREACHABLE, effect="NoSchedule")]] * 3]
    core = target.cluster.core
    core.read_node.side_effect = [mock.Mock(**{"spec.taints": one}) for one in taints]
    core.delete_namespaced_pod.side_effect = lambda *_, **__: setattr(lost.metadata, "deletion_timestamp", "now")
    monkeypatch.setattr(disruptions, "site_pods", lambda _: [lost, other])
    monkeypatch.setattr(disruptions, "unready_replicas", mock.Mock(side_effect=[["2 of 3 replicas are Ready"], []]))
    with disruptions.keep_outage(target, "lab", disruptions.MachineOutage("worker", 0, replaces_replicas=True), seed=0):
        calls = [name for name, *_ in core.mock_calls]
    assert calls == ["read_node", "read_node", "delete_namespaced_pod", "read_node", "read_node"]
    assert core.delete_namespaced_pod.call_args.args[0] is lost.metadata.name


def test_worker_gets_its_replica_back(target):
    target.pending.return_value = ["move Pod wordpress-1 off srvk8s-worker02, which has another one"]
    search(target)
    assert list_calls(target)[-3:] == ["heal", "check_healthy", "apply"]


def test_worker_gets_its_replica_back_after_an_interrupt(target):
    target.pending.return_value = ["move Pod wordpress-1 off srvk8s-worker02, which has another one"]
    target.search.side_effect = KeyboardInterrupt
    with pytest.raises(KeyboardInterrupt):
        search(target)
    assert list_calls(target)[-1] == "apply"
