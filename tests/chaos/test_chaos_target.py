"""Which machines a fault affects, and how long its effects may last."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.faults.selection import CANDIDATES, NoSuchTarget, TargetUnavailable, select_machines
from clients.ssh import CommandResult
from results.timers import (
    Timers,
    address_takeover,
    data_node_disk_full,
    data_node_killed,
    data_node_unreachable,
    disk_full_eviction,
    endpoints_dropped,
    suspicion_s,
)
from tests.chaos.test_chaos_fault import ENVIRONMENT, FACTS, create_target


@pytest.mark.parametrize(
    ("selector", "names"),
    [
        ("API endpoint", {"srvk8s-master01"}),
        ("other master", {"srvk8s-master02"}),
        ("announcer", {"srvk8s-worker02"}),
        ("arbitrator", {"srvdbm-mgm01"}),
        ("worker with a replica that announces", {"srvk8s-worker02"}),
        ("SQL node", {"srvdbm-sql01"}),
        ("srv-nfs01", {"srv-nfs01"}),
        ("database", {"srvdbm-mgm01", "srvdbm01", "srvdbm02", "srvdbm-sql01"}),
    ],
)
def test_selector_selects_machines(selector: str, names: set[str]) -> None:
    assert {machine.name for machine in select_machines(selector, FACTS, seed=0)} == names


@given(seed=st.integers(), count=st.integers(1, 2))
def test_seed_selects_same_machines_again(seed: int, count: int) -> None:
    selector = "worker with a replica that does not announce"
    machines = select_machines(selector, FACTS, seed, count)
    assert machines == select_machines(selector, FACTS, seed, count)
    assert {machine.name for machine in machines} <= {"srvk8s-worker01", "srvk8s-worker03"}
    assert len(machines) == count


def test_seeds_select_every_candidate() -> None:
    names = {select_machines("data node", FACTS, seed)[0].name for seed in range(20)}
    assert names == {"srvdbm01", "srvdbm02"}


@pytest.mark.parametrize(
    ("selector", "count", "message"),
    [
        ("anouncer", 1, "did you mean announcer"),
        ("srvdbm3", 1, "srvdbm"),
        ("zzzzz", 1, "expected one of: master, worker"),
        ("worker", 4, "need 4 of “worker”, found srvk8s-worker01"),
    ],
)
def test_unknown_target_gets_suggestions(selector: str, count: int, message: str) -> None:
    with pytest.raises(NoSuchTarget, match=message):
        select_machines(selector, FACTS, 0, count)


def test_missing_announcer_is_no_target() -> None:
    with pytest.raises(NoSuchTarget, match="found none"):
        select_machines("announcer", replace(FACTS, announcer=None), 0)


@pytest.mark.parametrize("selector", [name for name in CANDIDATES if name != "standby SQL node"])  # see test_splits.py
def test_every_selector_has_a_machine(selector: str) -> None:
    roles = replace(FACTS, announcer=FACTS.endpoint) if selector == "API endpoint that announces" else FACTS
    assert select_machines(selector, roles, seed=3)


def test_error_names_announcer_if_endpoint_does_not_announce() -> None:
    with pytest.raises(TargetUnavailable, match=r"found none .*announcer: srvk8s-worker02"):
        select_machines("API endpoint that announces", FACTS, 0)


def test_budget_is_sum_of_timers() -> None:
    timers = Timers(ndb_heartbeat_s=1.5)
    assert data_node_unreachable(timers).total_s == 4 * 1.5 + 1.5 + 7.5
    assert endpoints_dropped(timers).total_s == 47
    assert disk_full_eviction(timers).total_s == 3 * 10 + 2
    disk_full = data_node_disk_full(timers, 30)
    assert (disk_full.total_s, disk_full.during_fault_s) == (30 + data_node_killed(timers).total_s, 30)
    assert str(endpoints_dropped(Timers(node_grace_s=50))).startswith("node grace period 50 s + ")


@pytest.mark.parametrize(
    ("version", "flags", "grace_s"),
    [("1.30", [], 40), ("1.32", [], 50), ("1.32", ["--node-monitor-grace-period=16s"], 16)],
)
def test_default_node_grace_period_depends_on_version(version: str, flags: list[str], grace_s: float) -> None:
    kubernetes = ENVIRONMENT.kubernetes.model_copy(update={"version": version})
    containers = [SimpleNamespace(command=["kube-controller-manager", *flags])]
    core = SimpleNamespace(
        read_namespaced_pod=lambda *_, **__: SimpleNamespace(spec=SimpleNamespace(containers=containers)),
        read_namespaced_config_map=lambda *_, **__: SimpleNamespace(data={"kubelet": ""}),
    )
    target = create_target(
        environment=ENVIRONMENT.model_copy(update={"kubernetes": kubernetes}),
        database=SimpleNamespace(query=lambda _: [("HeartbeatIntervalDbDb", "1500"), ("ArbitrationTimeout", "7500")]),
        shell=SimpleNamespace(run=lambda *_, **__: CommandResult(0, "90", "")),
        cluster=SimpleNamespace(core=core),
    )
    assert target.timers().node_grace_s == grace_s


def test_suspicion_time_grows_with_number_of_speakers() -> None:
    assert suspicion_s(Timers(), 5) == 4.0
    assert suspicion_s(Timers(), 100) == 8.0
    assert address_takeover(Timers(), 5).total_s == pytest.approx(9.5)
