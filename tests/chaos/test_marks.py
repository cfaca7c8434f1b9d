"""Marks on the target: another computer undoes the faults of a run that has ended, and no others."""

import json
import shutil
import subprocess
import time
from datetime import UTC, datetime

import pytest

from chaos.existing import drills
from chaos.faults import drain, marks, owner
from chaos.faults.journal import Journal
from chaos.faults.kinds import PendingHeal
from chaos.faults.owner import Owner
from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError
from common.poll import poll
from existing.cluster.session import open_site
from tests.chaos.test_drains_and_hosts import ALLOWED, inject, is_cordoned, plan
from tests.chaos.test_existing_site_drills import pve, site  # noqa: F401 - fixtures

pytestmark = pytest.mark.slow
NOTES = "My notes\nhaproof fault {not a mark"


@pytest.fixture
def session(site, pve):  # noqa: F811
    pve.call("put", f"{pve.vm_path(101)}/config", description=NOTES)
    session = open_site(site.write_file(pve.tables))
    session_state = site.folder / "state"

    def run_elsewhere(*words):
        shutil.rmtree(session_state, ignore_errors=True)
        return site.run(*words)

    site.run_elsewhere, site.pve = run_elsewhere, pve
    return session


@pytest.fixture
def served(site):  # noqa: F811
    return site


@pytest.fixture
def killed(monkeypatch):
    """Marks are those of a process that has exited."""
    process = subprocess.Popen(["true"])
    process.wait()
    create = Owner.of_this_process
    monkeypatch.setattr(Owner, "of_this_process", lambda end_s: create(end_s).model_copy(update={"pid": process.pid}))


def cut_power(session, vmid):
    marks._write_first(session, [PendingHeal("power cut", vmid)])
    session.hypervisor.stop(vmid)


def read_notes(served):
    return [served.pve.config(vmid).get("description", "").strip() for vmid in (101, 102, 103)]


def test_heal_starts_the_machine_of_a_killed_drill_and_not_one_that_a_person_has_stopped(served, session, killed):
    cut_power(session, 102)
    session.hypervisor.stop(103)
    answer = json.loads(served.run_elsewhere("status", "--json")[1])
    assert "a drill has left “power cut” on VM 102" in json.dumps(answer, ensure_ascii=False)
    assert answer["commands"][0].endswith("heal --env home.toml")
    assert served.run_elsewhere("heal") == (0, "healed: power cut of node2\n")
    assert ([*map(served.pve.runs, (102, 103))], read_notes(served)) == ([True, False], [NOTES, "", ""])
    assert served.run("heal") == (0, "no fault is pending\n")


def test_heal_needs_no_state_if_the_fault_has_stopped_the_api_of_kubernetes(served, session, killed):
    cut_power(session, 101)
    assert served.run_elsewhere("heal") == (0, "healed: power cut of node1\n")
    assert (served.pve.runs(101), read_notes(served)) == (True, [NOTES, "", ""])


def test_fault_that_journal_and_mark_have_is_reported_once(served, session, killed):
    Journal(session.state.journal_file).add([PendingHeal("power cut", 102)])
    cut_power(session, 102)
    assert (served.run("heal"), read_notes(served)) == ((0, "healed: power cut of node2\n"), [NOTES, "", ""])


def test_machine_that_was_started_and_stopped_again_stays_off(served, session, killed):
    cut_power(session, 102)
    since_s = session.hypervisor.time_s()
    poll("the next second", lambda: session.hypervisor.time_s() > since_s, timeout_s=30, interval_s=0.1)
    session.hypervisor.start(102)
    session.hypervisor.stop(102)
    assert served.run_elsewhere("heal") == (0, "left alone: VM 102 was started after the drill, and stopped again\n")
    assert (served.pve.runs(102), read_notes(served)) == (False, [NOTES, "", ""])


def test_fault_of_a_drill_that_is_at_work_stays(served, session):
    with marks.leave_mark(session, [PendingHeal("power cut", 102)], pytest.fail):
        session.hypervisor.stop(102)
        code, output = served.run("heal")
        assert (code, "a drill is at work" in output, served.pve.runs(102)) == (2, True, False)
    assert read_notes(served) == [NOTES, "", ""]


def test_mark_of_another_computer_counts_until_it_expires(killed, monkeypatch):
    other = Owner.of_this_process(1000)
    monkeypatch.setattr(owner, "_identify_computer", lambda: "another")
    assert [other.has_ended(999), other.has_ended(1000)] == [False, True]


def test_mark_is_renewed_and_expires_at_once_if_its_drill_cannot_undo_the_fault(session, monkeypatch):
    monkeypatch.setattr(marks, "RENEWAL_S", 0.2)
    faults = [PendingHeal("power cut", 102)]
    with marks.leave_mark(session, faults, pytest.fail):
        Journal(session.state.journal_file).add(faults)
        (first,) = marks.read_marks(session)
        poll("a renewal", lambda: marks.read_marks(session) != [first], timeout_s=30, interval_s=0.2)
    (last,) = marks.read_marks(session)
    assert (first.has_ended, last.has_ended, last.line.faults) == (False, True, tuple(faults))


def test_drill_says_first_that_it_can_leave_no_mark(session, monkeypatch):
    def refuse(*_):
        raise HypervisorError("Permission check failed (/vms/101, VM.Config.Options)")

    fault, said = plan(session, [*drills.create_drill_groups(session)[drills.EACH_MACHINE]][1]), []
    assert marks.NO_MARK not in " ".join(drills.describe_fault(session, [fault]))
    monkeypatch.setattr(ProxmoxClient, "permissions", lambda *_: frozenset({"VM.PowerMgmt"}))
    monkeypatch.setattr(marks, "edit_description", refuse)
    assert "needs VM.Config.Options" in " ".join(drills.describe_fault(session, [fault]))
    with marks.leave_mark(session, fault.pending_heals, said.append):
        assert [line.startswith(marks.NO_MARK) for line in said] == [True]


@pytest.mark.parametrize("is_of_earlier_version", [False, True])
def test_heal_uncordons_the_node_of_a_killed_drain_and_no_other(served, killed, is_of_earlier_version):
    inject(open_site(served.write_file(ALLOWED)), "drain node3")
    served.find("nodes", "node2")["spec"] = {"unschedulable": True}
    if is_of_earlier_version:
        served.find("nodes", "node3")["metadata"]["annotations"][drain.MARK] = "true"
    shutil.rmtree(served.folder / "state")
    code, output = served.run("status")
    assert (code, "a drill has left “drain” on node3" in output) == (3, True), output
    assert served.run("heal") == (0, "healed: drain of node3\n")
    assert (is_cordoned(served), served.find("nodes", "node2")["spec"]) == (False, {"unschedulable": True})


def test_cordon_that_is_younger_than_the_drain_stays(served, killed):
    inject(open_site(served.write_file(ALLOWED)), "drain node3")
    node, later = served.find("nodes", "node3"), datetime.fromtimestamp(time.time() + 86400, UTC)
    node["spec"]["taints"] = [{"key": drain.UNSCHEDULABLE, "timeAdded": f"{later:%Y-%m-%dT%H:%M:%SZ}"}]
    assert served.run("heal")[0] == 0
    assert (is_cordoned(served), node["metadata"]["annotations"]) == (True, {})


def test_heal_does_not_call_a_target_fine_that_it_cannot_read(served):
    open_site(served.write_file(ALLOWED))
    served.api_is_up = lambda: False
    code, output = served.run("heal")
    assert (code, output.startswith("unknown whether a run on another computer has left a fault")) == (1, True)
