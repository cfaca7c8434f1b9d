"""`heal` needs nothing but the target, goes on after a failure, and no backup gets in its way."""

import json
import os
import shutil
import threading
import time
from contextlib import contextmanager
from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from chaos.backups import explain_running_backup
from chaos.existing import drills
from chaos.faults import drain, marks
from chaos.faults.journal import Journal
from chaos.faults.kinds import KINDS, PendingHeal
from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError
from clients.ssh import Shell
from common.verdict import NotTested
from existing.cluster.session import open_site
from haproof.commands.chaos import app
from lab.pve import role
from tests.chaos.test_drains_and_hosts import ALLOWED, is_cordoned, plan
from tests.chaos.test_existing_site_drills import pve, run_short_drill, session_with_ssh, site  # noqa: F401 - fixtures
from tests.chaos.test_marks import cut_power, killed, served, session  # noqa: F401 - fixtures
from tests.support.lab_client import TOKEN

pytestmark = pytest.mark.slow
# ruff: noqa: F811 - fixtures
BOTH = "healed: power cut of node2\nhealed: drain of node3\n"
WITHOUT_AUDIT = {"/vms": frozenset({"VM.Audit", "VM.PowerMgmt", "VM.Config.Options"})}


def heal(served):
    result = CliRunner().invoke(app, ["heal", f"--env={served.folder}/home.toml"])
    assert "unexpected error" not in result.output
    return result.exit_code, result.output


def leave_drain(served, name="node3"):
    node = served.find("nodes", name)
    node["metadata"]["annotations"], node["spec"] = {drain.MARK: '{"expires_s": 1}'}, {"unschedulable": True}


def remove(path):
    shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)


DAMAGES = {
    "missing": lambda path, content: None,
    "empty": lambda path, content: path.write_bytes(b""),
    "cut": lambda path, content: path.write_bytes(content[: len(content) // 2]),
    "binary": lambda path, content: path.write_bytes(b"\xff\0\x80/" * 100),
    "other JSON": lambda path, content: path.write_text('{"a": [null]}'),
    "folder": lambda path, content: path.mkdir(),
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_marks_are_healed_whichever_part_of_the_state_is_damaged(served, damage):
    session, state, copy = open_site(served.write_file(ALLOWED)), served.folder / "state", served.folder / "copy"
    Journal(session.state.journal_file).add([PendingHeal(drain.DRAIN.name, 0, name="node3")])
    for name in ("lock", "healed.txt", "healer.log", ".broken.json.new", "known_hosts"):
        (session.state.folder / name).write_text("healed: power cut of node1\n")
    shutil.copytree(state, copy)
    for part in [path.relative_to(copy) for path in copy.rglob("*")]:
        content = (copy / part).read_bytes() if (copy / part).is_file() else b""
        remove(state)
        shutil.copytree(copy, state)
        remove(state / part)
        DAMAGES[damage](state / part, content)
        leave_drain(served)
        code, output = heal(served)
        assert (is_cordoned(served), "healed: drain of node3" in output) == (False, True), (part, output)
        assert code == 0 or (code, str(state) in output) == (1, True), (part, output)


@pytest.mark.parametrize("text", ["", "null", "{}", '[["power cut", 1', '[["power cut"]]', "[" * 100_000])
def test_damaged_journal_is_named_and_kept_and_fails_once(served, text):
    file = open_site(served.write_file(ALLOWED)).state.journal_file
    file.write_text(text)
    leave_drain(served)
    code, output = heal(served)
    assert (code, f"{file} is damaged" in output, is_cordoned(served)) == (1, True, False)
    assert (file.with_suffix(".damaged").read_text(), heal(served)) == (text, (0, "no fault is pending\n"))


@pytest.mark.parametrize("text", ['[["power cut", 102], ["ha', '[["power cut", 102],]', '[7, ["power cut", 102]]'])
def test_readable_faults_of_a_damaged_journal_are_undone(served, session, text):
    session.state.journal_file.write_text(text)
    session.hypervisor.stop(102)
    code, output = heal(served)
    assert (code, output.startswith("healed: power cut of node2\n"), served.pve.runs(102)) == (1, True, True)


def test_drill_undoes_its_fault_after_its_state_was_deleted(served, session):
    journal, faults = Journal(session.state.journal_file), [PendingHeal("power cut", 102)]
    journal.add(faults)
    session.hypervisor.stop(102)
    shutil.rmtree(served.folder / "state")
    assert (journal.heal(session, faults), journal.heal(session)) == (["power cut of node2"], [])
    assert served.pve.runs(102)


def test_damaged_host_keys_leave_the_whole_ones(session):
    machine = session.facts.machines[0]
    address = session.site.address(machine)
    session.state.known_hosts.write_bytes(f"{address}\n{address} a AAAAA\n{address} b AAAA\n".encode() + b"\xff")
    assert [key.split()[1] for key in Shell(session.site, session.state).pinned(machine)] == ["(b)"]


@pytest.mark.parametrize(
    "outdated", [{"machines": []}, {"hypervisor_node": "gone"}, {"context": "renamed"}, {"identity": "former"}], ids=str
)
def test_outdated_facts_hide_no_mark(served, session, killed, outdated):
    (file,) = session.state.folder.glob("facts-*.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | outdated))
    cut_power(session, 102)
    leave_drain(served)
    assert (heal(served), served.pve.runs(102), is_cordoned(served)) == ((0, BOTH), True, False)


def test_fault_that_needs_ssh_is_undone_on_a_machine_that_the_facts_lack(served, session_with_ssh, killed):
    (file,) = session_with_ssh.state.folder.glob("facts-*.json")
    file.write_text(json.dumps(json.loads(file.read_text()) | {"machines": []}))
    marks._write_first(session_with_ssh, [PendingHeal("kubelet stopped", 102)])
    assert heal(served) == (0, "healed: kubelet stopped of node2\n")


def test_marks_are_healed_beside_the_state_of_a_later_version(served, session, killed):
    (session.state.folder / "format").write_text("999")
    cut_power(session, 102)
    leave_drain(served)
    code, output = heal(served)
    assert (code, output.startswith(BOTH), "upgrade haproof" in output) == (1, True, True)
    assert (session.state.folder / "format").read_text() == "999"


def test_user_without_a_home_folder_can_heal(served, session, killed, monkeypatch):
    cut_power(session, 102)
    leave_drain(served)
    monkeypatch.delenv("XDG_STATE_HOME")
    monkeypatch.setattr("pathlib.Path.home", Mock(side_effect=RuntimeError))
    assert heal(served) == (0, BOTH)


def test_drain_is_undone_although_the_site_cannot_be_discovered(served):
    served.write_file(ALLOWED)
    served.objects["/api/v1/pods"]["items"].clear()
    served.objects["/apis/apps/v1/deployments"]["items"].clear()
    leave_drain(served)
    assert (heal(served), is_cordoned(served)) == ((0, "healed: drain of node3\n"), False)


def test_journal_is_healed_without_facts_while_the_api_is_down(served, session, monkeypatch):
    monkeypatch.setattr("clients.kube_retry.REPEAT_MAX_S", 0.5)
    Journal(session.state.journal_file).add([PendingHeal("power cut", 101)])
    session.hypervisor.stop(101)
    next(session.state.folder.glob("facts-*.json")).write_text("")
    assert heal(served) == (0, "healed: power cut of node1\n")


def test_drain_of_a_deleted_node_leaves_the_journal(served, monkeypatch):
    journal = Journal(open_site(served.write_file(ALLOWED)).state.journal_file)
    journal.add([PendingHeal(drain.DRAIN.name, 0, name="gone")])
    monkeypatch.setattr(served, "_respond_to_drain", lambda *_: (404, {}))
    assert (heal(served)[0], journal.list_pending()) == (0, [])


def fail_for_vm(monkeypatch, owner, name, vmid, error):
    former = getattr(owner, name)

    def call(self, *arguments):
        if getattr(arguments[-1], "vmid", arguments[-1]) == vmid:
            raise error
        return former(self, *arguments)

    monkeypatch.setattr(owner, name, call)


@pytest.mark.parametrize("obstacle", ["journal", "description", "power", "bug", "removal"])
def test_heal_goes_on_after_a_failure(served, session, killed, monkeypatch, obstacle):
    marks._write_first(session, [PendingHeal("power cut", 103)])
    cut_power(session, 102)
    leave_drain(served)
    error = HypervisorError("it has failed")
    if obstacle == "journal":
        Journal(session.state.journal_file).add([PendingHeal("power cut", 999)])
    elif obstacle == "bug":
        fail_for_vm(monkeypatch, type(KINDS["power cut"]), "heal", 103, KeyError("a bug"))
    elif obstacle == "removal":
        monkeypatch.setattr(marks, "edit_description", Mock(side_effect=error))
    else:
        fail_for_vm(monkeypatch, ProxmoxClient, {"description": "config"}.get(obstacle, obstacle), 103, error)
    code, output = heal(served)
    assert (code, BOTH in output, served.pve.runs(102), is_cordoned(served)) == (1, True, True, False), output


def test_drain_is_undone_while_the_hypervisor_is_down(served, session, monkeypatch):
    monkeypatch.setattr(ProxmoxClient, "_call", Mock(side_effect=HypervisorError("it is down")))
    for _ in ("with the state", "without"):
        leave_drain(served)
        code, output = heal(served)
        assert (code, "unknown whether" in output, is_cordoned(served)) == (1, True, False), output
        remove(served.folder / "state")


def test_outdated_journal_starts_no_machine_that_was_stopped_again(served, session):
    journal = Journal(session.state.journal_file)
    journal.add([PendingHeal("power cut", 102)])
    os.utime(journal.file, (time.time() - 3600,) * 2)  # the machine was started since
    session.hypervisor.stop(102)
    assert heal(served) == (0, "left alone: VM 102 was started after the drill, and stopped again\n")
    assert (served.pve.runs(102), journal.list_pending()) == (False, [])


@pytest.fixture
def limited(served, session):
    """The session of a token without Sys.Audit; `served.pve` stays the administrator."""
    served.pve.auth.privileges[role.TOKEN] = WITHOUT_AUDIT
    return open_site(served.write_file(served.pve.tables.replace(TOKEN, role.TOKEN)))


def test_token_without_audit_sees_only_its_own_tasks(served, limited):
    limited.hypervisor.stop(102)
    upid = served.pve.call("POST", "/nodes/pve/qemu/102/status/start")
    assert [row["type"] for row in limited.hypervisor.call("get", "tasks", source="all")] == ["qmstop"]
    for part in ("status", "log"):
        with pytest.raises(HypervisorError, match=r"403 .*\(/nodes/pve, Sys.Audit\)"):
            limited.hypervisor.call("get", f"tasks/{upid}/{part}")


def test_drill_asks_for_audit_and_heal_says_first_what_it_cannot_see(served, session, limited, killed):
    fault = plan(limited, [*drills.create_drill_groups(limited)[drills.EACH_MACHINE]][1])
    asks = ["Sys.Audit on /nodes/pve" in " ".join(drills.describe_fault(one, [fault])) for one in (session, limited)]
    assert asks == [False, True]
    cut_power(limited, 102)
    assert heal(served) == (
        0,
        "unknown whether an administrator has stopped VM 102 since the drill:\n"
        "  the token needs Sys.Audit on /nodes/pve\nhealed: power cut of node2\n",
    )


@contextmanager
def backing_up(pve):
    """A backup that has reached no machine of the site yet."""
    ended = threading.Event()
    upid = pve.hypervisor.tasks.start("vzdump", "", "root@pam", lambda _: ended.wait(300))
    try:
        yield
    finally:
        ended.set()
        pve.hypervisor.tasks.wait(upid, 30)


def test_no_drill_starts_during_a_backup(served, session, monkeypatch):
    with backing_up(served.pve), pytest.raises(NotTested, match=r"refused: .*vzdump runs on pve"):
        run_short_drill(served, str(served.folder / "home.toml"), monkeypatch)
    assert explain_running_backup(session) == ""
    assert "qmstop" not in {task.type for task in served.pve.hypervisor.tasks}


def test_token_without_audit_notices_the_lock_of_a_backup(served, limited):
    inventory = served.pve.hypervisor.inventory
    inventory.put(inventory.get(103).with_lock("backup"))
    assert explain_running_backup(limited).endswith("it has locked VM 103")
