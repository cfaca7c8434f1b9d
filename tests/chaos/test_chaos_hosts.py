"""Drills that hit a whole host: which hosts they refuse, how they are undone, and what they demand."""

import shutil
import threading
import time
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from certificate.verdict import Outcome
from chaos.drills import DRILLS, Drill, FaultStep
from chaos.evaluation.report import format_result
from chaos.faults import hosts, marks
from chaos.faults.heal import heal_target
from chaos.faults.journal import HealFailed, Journal
from chaos.faults.kinds import PendingHeal
from chaos.faults.owner import Owner
from chaos.planning import forecast_gaps, plan_rounds
from chaos.runner import plan_drill
from clients.proxmox import OFFLINE, locate_machines
from clients.ssh import Shell
from common.errors import ActionFailed
from common.verdict import NotTested, Verdict
from diagnosis.answer import conclude
from diagnosis.cause import Checks, Findings, MachineReport
from environments.placement import place_machines
from health.part_state import HEALTHY_STATE
from health.roles import RoleSnapshot
from nightly.rotation import list_due_drills
from provisioning.session import Session
from provisioning.target.identity import identify_target
from results.timers import Timers, data_node_unreachable, in_sequence, sql_node_lost
from tests.support.drill_records import DATA, FILES, HEALTHY, PAGES, SITE, Loss, certify, create_record, evaluate
from tests.support.hosts import HOSTS, load_cluster, serve_site

pytestmark = pytest.mark.slow
LOST, EMPTIED = DRILLS["hypervisor-lost"], DRILLS["hypervisor-emptied"]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with serve_site(tmp_path_factory.mktemp("hosts")) as served:
        served.build()
        served.lab.advance(30)
        yield served


def read_roles(session):
    environment = session.environment
    placement = locate_machines(environment, session.hypervisor.vms())
    return RoleSnapshot(environment.machines, "").placed(environment, placement)


def inject(session, drill, number=0):
    """Inject the fault of a round as a drill does; returns its journal, as another process reads it."""
    (fault,) = plan_rounds(session, drill, read_roles(session), 1)[number]
    Journal(session.state.journal_file).add(fault.pending_heals)
    fault.kind.await_start(session, fault.targets)
    fault.kind.inject_all(session, fault.targets)
    return Journal(session.state.journal_file)


def test_host_of_the_file_server_is_lost_last_and_until_proxmox_ha_must_have_acted(site):
    session = site.open()
    _, rounds = plan_drill(session, LOST, read_roles(session), Timers(node_grace_s=16, nfs_grace_s=20), 1)
    assert [(fault.kind.host, fault.step.hold_s) for (fault,) in rounds] == [("pve2", 63), ("pve3", 60), ("pve", 321)]


def test_built_target_is_healed_with_a_damaged_state_or_an_unusable_one(site, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr("chaos.faults.heal.recall_any", lambda _: Session(*identify_target(site.load())))
    monkeypatch.setattr(Owner, "has_ended", lambda *_: True)
    monkeypatch.setattr(Shell, "check", lambda *_, **__: "")  # it would set the machine's clock
    session, lines = Session(*identify_target(site.load())), []
    for file in (*tmp_path.glob("haproof/*/*"), session.state.journal_file):
        file.write_bytes(b"\xff\0")
    for error in ("broken.json is damaged", "unknown whether a journal"):
        marks._write_first(session, [PendingHeal("hang", 212)])
        session.hypervisor.suspend(212)
        with pytest.raises(HealFailed, match=error):
            heal_target("any", lines.append)
        assert (session.hypervisor.power(212), marks.read_marks(session)) == ("running", [])
        shutil.move(tmp_path / "haproof", tmp_path / error)
        (tmp_path / "haproof").touch()
    assert [line.startswith("healed: hang") for line in lines] == [True, True]


def test_power_is_cut_by_redfish_and_restored_from_the_journal(site, monkeypatch):
    def is_up(_, host):
        return site.lab.cluster.hosts.get(host).is_up  # on loopback, a host without power refuses connections

    monkeypatch.setattr(hosts, "is_up", is_up)
    monkeypatch.setattr(hosts, "SILENT_S", 0.1)
    session = site.open()
    journal = inject(session, LOST)
    assert not site.lab.is_running(212)
    assert journal.heal(session) == ["hypervisor lost of pve2"]
    site.lab.advance(60)
    assert site.lab.is_running(212)
    assert journal.list_pending() == []


def test_fault_by_hand_starts_when_the_host_last_responded(monkeypatch):
    pulled = threading.Event()
    monkeypatch.setattr(hosts, "is_up", lambda *_: not pulled.is_set())
    monkeypatch.setattr(hosts, "SILENT_S", 0.3)
    with pytest.raises(ActionFailed, match=r"pve still responds after 0\.2 s, so its power was not cut"):
        hosts.await_silence(load_cluster(), "pve", 0.2)
    began_s = time.monotonic()
    threading.Timer(0.2, pulled.set).start()
    assert began_s <= hosts.await_silence(load_cluster(), "pve", 30) <= time.monotonic() - 0.3


def test_host_is_emptied_and_filled_again_but_guests_of_others_stay(site):
    site.lab.make_vm(700, start=True, template=site.load().hypervisor.template.vmid)
    before = site.locate()
    try:
        for drill in (LOST, EMPTIED):
            with pytest.raises(NotTested, match=r'pve has guests of others: vm700 \(700\); .* add "pve" to chaos'):
                inject(site.open(), drill)
        session = site.open(site.load(chaos={"shared_hosts": ["pve"]}))
        with site.lab.running_clock():
            journal = inject(session, EMPTIED, -1)
            assert "pve" not in site.locate().values()
            assert (site.locate()["srvdbm01"], site.lab.find_host(700)) == ("pve3", "pve")
            assert journal.heal(session) == ["hypervisor emptied of pve"]
        assert site.locate() == before
    finally:
        site.lab.task("POST", "/nodes/pve/qemu/700/status/stop")
        site.lab.task("DELETE", "/nodes/pve/qemu/700")


@pytest.mark.parametrize("name", ["pve3.example.org", "srv-tunnel02"])
def test_host_that_runs_haproof_is_refused(site, monkeypatch, name):
    monkeypatch.setattr("socket.gethostname", lambda: name)
    with pytest.raises(NotTested, match="haproof itself runs on pve3"):
        inject(site.open(), LOST)


@pytest.mark.parametrize(
    ("bmc", "reason"),
    [
        (None, "pve3 has no bmc; declare one, or set chaos.manual_power"),
        ({"user": "other"}, r"refuses other \(401\); check that user's role, and the password in file:"),
        ({"ca": None}, "the certificate of .* is not accepted"),
    ],
)
def test_no_host_is_lost_unless_all_can_be_switched(site, bmc, reason):
    with pytest.raises(NotTested, match=reason):
        inject(site.open(site.load(hypervisor={"hosts": {"pve3": {"bmc": bmc}}})), LOST)


def test_power_cut_of_the_file_server_waits_for_proxmox_ha_and_leaves_it_started(site):
    session = site.open()
    with site.lab.running_clock():
        journal = inject(session, Drill("x", "x", (FaultStep("power cut", "file server"),), LOST.budgets))
        assert not site.lab.is_running(240)
        journal.heal(session)
    assert site.lab.is_running(240)
    assert site.lab.call("GET", "/cluster/ha/resources/vm:240")["state"] == "started"


def test_three_hosts_are_certified_with_all_promises():
    record = certify("cluster", {})
    assert (record.outcome, record.summary) == (Outcome.LIMITED, "18 of 18 promises tested, 1 failed by design: P3")


@pytest.mark.parametrize(
    ("loss", "reason"),
    [
        (Loss((*FILES, *SITE), 0.2, 330, number=2), "allowed"),
        (Loss(SITE, 0.2, 60, number=0), "site, public: back after 60"),
        (Loss(SITE, 0.2, 25, number=1), "unavailable for 25.0 s"),
        (Loss(SITE, 0.2, 48, (9, 10), number=0), "33 % of the replicas"),
        (Loss((*DATA, *PAGES), 0.2, 40, number=0), "allowed"),
        (Loss(DATA, 0.2, 200, number=2), "database reads: back after 200"),
        (Loss(("write/row",), 0.0, 1, how="lost", number=0), "acknowledged and lost"),
    ],
)
def test_each_host_has_limits_of_its_own(loss, reason):
    history = create_record(LOST.name, (loss, *HEALTHY["cluster"][LOST.name]), "cluster")
    result = evaluate(history)
    assert (result.finding.verdict, reason in result.finding.reason) == (Verdict.REFUTED, True), result.finding.reason
    assert all(f"host {host} " in format_result(history, result) for host in HOSTS)


def test_slower_heartbeat_of_two_decides():
    timers = Timers(ndb_heartbeat_s=5)
    assert in_sequence(data_node_unreachable(timers), sql_node_lost(timers)).total_s == 25 + 7.5 + 2 + 3


def test_plan_names_what_a_drill_of_hosts_needs():
    environment = load_cluster(
        hypervisor={"hosts": {"pve2": {"bmc": None}}}, chaos={"machines_down_max": 1, "stop_after_s": 60}
    )
    lines = {gap.line for gap in forecast_gaps(environment, [LOST])}
    assert lines == {"manual_power = true", "machines_down_max = 5", "stop_after_s = 410"}


def test_night_asks_no_person_to_pull_a_plug():
    settings = {"nightly": {"drill_hours": "02:00-06:00"}, "chaos": {"manual_power": True}}
    now = datetime(2026, 12, 26, 3, tzinfo=UTC)
    assert LOST in list_due_drills(load_cluster(**settings), {}, now)
    assert LOST not in list_due_drills(load_cluster(hypervisor={"hosts": {"pve": {"bmc": None}}}, **settings), {}, now)


def test_status_names_a_lost_host_once_and_sends_commands_to_the_right_one():
    environment = load_cluster(hypervisor={"provider": None}).model_copy(update={"page_cache": None})
    placed = {machine.name: host for machine, host in place_machines(environment).items()}
    parts = ("machines", "nodes", "restarts", "endpoints", "replicas", "add-ons", "database", "site")

    def answer(power):
        checks = Checks(dict.fromkeys(parts, HEALTHY_STATE), {}, {}, HEALTHY_STATE, HEALTHY_STATE, HEALTHY_STATE)
        inside = {name: MachineReport() for name in placed if name not in power}
        checks = replace(checks, power=dict.fromkeys(placed, "running") | power, inside=inside, hosts=placed)
        return conclude(Findings(environment, "cluster", checks))

    lost = answer({name: OFFLINE for name, host in placed.items() if host == "pve2"})
    assert lost.sentence == "The site works, without redundancy: the host pve2 is offline."
    assert answer({"srvk8s-worker03": "stopped"}).commands == ("ssh root@172.31.9.13 qm start 123",)
