"""Drains and lost hosts of a site that haproof did not build."""

import pytest

from chaos import traffic
from chaos.evaluation.report import format_result, write_report
from chaos.existing import drills
from chaos.existing.gate import FaultRefused, Gate
from chaos.existing.runner import SiteDrillRun
from chaos.faults import hosts
from chaos.faults.drain import evict_pods
from chaos.faults.healer import start_healer
from chaos.faults.journal import Journal
from chaos.record.history import History
from common.verdict import NotTested, Verdict
from existing.cluster.session import open_site
from health.existing import SiteState
from tests.support.clusters import sound
from tests.support.existing_site import serve_site
from tests.support.lab_client import SECRET, TOKEN
from tests.support.lab_cluster import BMC_PASSWORD, LabCluster
from tests.support.short_drills import shorten_drills

pytestmark = pytest.mark.slow
ALLOWED = "[chaos]\nallowed = true\nprobes_per_second = 5\nsettle_s = 0.1\n"
POD = "press-5d9-node3"


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with serve_site(tmp_path) as served:
        yield served


@pytest.fixture
def pve(site, tmp_path):
    """node1 is on the first of three hosts, and the workers are on the second."""
    lab = LabCluster(tmp_path / "pve")
    lab.make_template()
    for number in (1, 2, 3):
        lab.make_vm(100 + number, name=f"node{number}", tags="haproof-home", start=True)
    (tmp_path / "token").write_text(SECRET)
    (tmp_path / "bmc").write_text(BMC_PASSWORD)
    with lab.served_hosts() as ca, lab.running_clock():
        lab.tables = f'[hypervisor]\napi_url = "{lab.api_url("pve")}"\nca = "{ca}"\n'
        lab.tables += f'token_id = "{TOKEN}"\ntoken = "file:{tmp_path}/token"\n'
        lab.tables += "".join(f'hosts.{name}.api_url = "{lab.api_url(name)}"\n' for name in ("pve", "pve2"))
        bmc = f'url = "{lab.bmc_url("pve2")}", user = "haproof", password = "file:{tmp_path}/bmc", ca = "{ca}"'
        lab.tables += f'hosts.pve2.bmc = {{ {bmc} }}\n{ALLOWED}shared_hosts = ["pve", "pve2"]\n'
        for vmid in (102, 103):
            open_site(site.write_file(lab.tables)).hypervisor.migrate(vmid, "pve2")
        yield lab


def plan(session, name):
    (drill,) = (group[name] for group in drills.create_drill_groups(session).values() if name in group)
    return drills.plan_fault(session, drill, SiteState(session).roles(), 1)[0]


def inject(session, name):
    fault, journal = plan(session, name), Journal(session.state.journal_file)
    journal.add(fault.pending_heals)
    fault.kind.inject_all(session, fault.targets)
    return journal


def is_cordoned(site):
    return site.find("nodes", "node3")["spec"]["unschedulable"]


@pytest.mark.parametrize("is_blocked", [False, True])
def test_drain_passes_or_names_its_budget(site, monkeypatch, is_blocked):
    shorten_drills(monkeypatch)
    monkeypatch.setattr(traffic, "AFTERWARDS_S", 2)
    selector = {"matchExpressions": [{"key": "app", "operator": "In", "values": ["press"]}]}
    budgets = [
        {"metadata": {"namespace": one, "name": "keep"}, "spec": {"selector": selector}} for one in ("a", "blog")
    ]
    site.objects["/apis/policy/v1/poddisruptionbudgets"], site.protected = {"items": budgets}, [POD] * is_blocked
    file = site.write_file(f"{ALLOWED}drain_timeout_s = {1 if is_blocked else 60}")
    session, folder = open_site(file), site.folder / "record"
    with start_healer(session.state, file) as healer:
        drill = drills.create_drill_groups(session)["drain"]["drain node3"]
        SiteDrillRun(session, healer, drill, 1, folder, "again", print).run()
    result = write_report(folder)
    finding, text = result.finding, format_result(History.read(folder), result)
    assert ("Cause:" in text, "  failed" in text) == (False, False)
    assert finding.verdict is (Verdict.REFUTED if is_blocked else Verdict.PROVEN), finding
    assert (f"the disruption budget blog/keep refuses the eviction of blog/{POD}" in finding.reason) is is_blocked
    assert (site.find("pods", POD)["spec"]["nodeName"] == "node3", is_cordoned(site)) == (is_blocked, False)


def test_pod_without_a_controller_blocks_all_evictions(site):
    (reason,) = evict_pods(open_site(site.write_file()).writer, "node2")
    assert reason.startswith("the Pod blog/mariadb-0 has no controller")
    assert {method for method, _ in site.requests} == {"GET"}


def test_another_process_lifts_only_the_cordon_of_a_drill(site):
    file = site.write_file(ALLOWED)
    journal = inject(open_site(file), "drain node3")
    pending = journal.list_pending()
    assert is_cordoned(site)
    assert (journal.heal(open_site(file, recall=True)), is_cordoned(site)) == (["drain of node3"], False)
    site.find("nodes", "node3")["spec"]["unschedulable"] = True
    journal.add(pending)
    journal.heal(open_site(file))
    with pytest.raises(NotTested, match="cordoned already"):
        plan(open_site(file), "drain node3")


def test_drain_needs_its_rights_and_passes_the_gate(site):
    site.find("pods", POD)["spec"]["volumes"] = [{"name": "files", "emptyDir": {}}]
    with pytest.raises(FaultRefused, match="data:blog/press"):
        plan(open_site(site.write_file()), "drain node3")
    site.may_drain = False
    with pytest.raises(NotTested, match="pods/eviction"):
        plan(open_site(site.write_file()), "drain node1")


def test_only_what_the_file_asks_for_is_certified(site, pve):
    assert [*drills.select_further_drills(open_site(site.write_file(pve.tables)))] == ["host pve2"]
    session = open_site(site.write_file(f"{pve.tables}manual_power = true\ndrain = true"))
    drains = ["drain node1", "drain node2", "drain node3"]
    assert [*drills.select_further_drills(session)] == ["host pve", "host pve2", *drains]
    assert [*drills.select_further_drills(session, is_attended=False)] == ["host pve2", *drains]


def test_host_is_cut_and_healed_after_its_guards(site, pve, monkeypatch):
    monkeypatch.setattr(hosts, "is_up", lambda *_: pve.is_running(102))  # on loopback, a lost host refuses
    monkeypatch.setattr(hosts, "SILENT_S", 0)
    session = open_site(site.write_file(pve.tables))
    for vmid in (102, 103):
        with pytest.raises(NotTested, match=f"node3 would not start again .*: qm set {vmid} --onboot 1"):
            plan(session, "host pve2")
        session.hypervisor.call("put", f"qemu/{vmid}/config", onboot=1)
    with pytest.raises(NotTested, match="machines_down_max = 2"):
        plan(open_site(site.write_file(pve.tables)), "host pve2")
    session = open_site(site.write_file(f"{pve.tables}machines_down_max = 2"))
    with pytest.raises(NotTested, match="pve has no bmc"):
        plan(session, "host pve")
    journal = inject(session, "host pve2")
    assert SiteState(session).list_machines_down() == ["node2", "node3"]
    with pytest.raises(NotTested, match="no quorum"):
        plan(session, "host pve")
    assert journal.heal(session) == ["hypervisor lost of pve2"]


def test_machines_that_hold_a_quorum_are_refused_together(site):
    gate = Gate(sound().open())
    gate.check(["n1"])
    with pytest.raises(FaultRefused, match=r'blog/db would lose its quorum.*\["degraded:blog/db"\]'):
        gate.check(["n1", "n2"])
