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
