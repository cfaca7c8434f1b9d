"""Backups of whole machines against the lab's API, with the token that the documentation describes."""

from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError
from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from environments.model import Environment, MachineBackups, Period
from provisioning.actions.preparation import NodesPrepared
from provisioning.backup.machines import (
    MachineBackupsDeclared,
    back_up,
    find_freeze_problem,
    read_jobs,
    restore_isolated,
)
from provisioning.nodes.job import NodeResult, PreparationResult
from provisioning.removal import _backup_job
from steps.machine_backups import list_saved_vms
from tests.support.lab_client import SECRET, LabClient

pytestmark = pytest.mark.slow
STORAGE, VMID = "backup", 210
JOBS = "/cluster/backup"


@pytest.fixture
def lab(tmp_path: Path) -> LabClient:
    return LabClient(tmp_path)


@pytest.fixture
def environment(lab: LabClient, tmp_path: Path) -> Iterator[Environment]:
    (tmp_path / "token").write_text(SECRET)
    with lab.served() as (port, ca):
        lab_environment = load_environment(find_environment("lab"))
        access = {"api_url": f"https://127.0.0.1:{port}", "ca": str(ca), "token": f"file:{tmp_path}/token"}
        hypervisor = type(lab_environment.hypervisor).model_validate(lab_environment.hypervisor.model_dump() | access)
        yield lab_environment.model_copy(update={"hypervisor": hypervisor}).identified("0123456789ab")


@pytest.fixture
def hypervisor(environment: Environment) -> ProxmoxClient:
    return ProxmoxClient(environment.hypervisor)


@pytest.fixture
def running_vmid(lab: LabClient, environment: Environment) -> int:
    """Start one machine of the environment; returns its VM id."""
    lab.make_template()
    clone = {"newid": VMID, "name": "srvdbm-mgm01", "pool": "haproof", "full": 1}
    assert lab.task("POST", "/nodes/pve/qemu/9000/clone", **clone) == "OK"
    lab.call("PUT", f"/nodes/pve/qemu/{VMID}/config", tags=environment.tag, ipconfig0="ip=10.20.20.210/24")
    assert lab.task("POST", f"/nodes/pve/qemu/{VMID}/status/start") == "OK"
    return VMID


def apply_backup_job(environment: Environment) -> list[str]:
    """Build the job and return the plan; a second build must change nothing."""
    action = MachineBackupsDeclared(environment, ProxmoxClient(environment.hypervisor))
    lines = list(action.pending())
    if lines:
        action.apply()
    assert action.pending() == []
    return lines


# Backup job


def test_build_creates_one_backup_job(lab: LabClient, environment: Environment) -> None:
    assert apply_backup_job(environment) == ["back up 11 machines at 02:30 on the storage backup"]
    (job,) = lab.call("GET", JOBS)
    assert job["id"] == environment.tag
    assert job["prune-backups"] == {"keep-daily": "7", "keep-weekly": "4"}
    jobs = read_jobs(ProxmoxClient(environment.hypervisor))
    assert list_saved_vms(jobs) == {str(machine.vmid) for machine in environment.machines}


def test_backup_job_follows_edited_environment(lab: LabClient, environment: Environment) -> None:
    apply_backup_job(environment)
    backups = MachineBackups(storage=STORAGE, schedule="sat 03:15", keep={Period.MONTHLY: 2})
    first, *others = environment.machines
    replacement = first.model_copy(update={"name": "srvk8s-worker04", "vmid": 124})
    changes = {"machines": (*others, replacement), "machine_backups": backups}
    assert apply_backup_job(environment.model_copy(update=changes)) == [
        "add srvk8s-worker04 to the backup job",
        "remove VM 111 from the backup job",
        "set prune-backups, schedule of the backup job",
    ]
    (job,) = lab.call("GET", JOBS)
    assert (job["schedule"], job["prune-backups"]) == ("sat 03:15", {"keep-monthly": "2"})


def test_disabled_backup_job_is_enabled_again(lab: LabClient, environment: Environment) -> None:
    apply_backup_job(environment)
    lab.call("PUT", f"{JOBS}/{environment.tag}", enabled=0, comment="a note")
    assert list_saved_vms(read_jobs(ProxmoxClient(environment.hypervisor))) == set()
    assert apply_backup_job(environment) == ["set enabled of the backup job"]
    assert lab.call("GET", JOBS)[0]["comment"] == "a note"


@pytest.mark.parametrize("removed", ["from the file", "with the target"])
def test_only_own_backup_job_is_deleted(lab: LabClient, environment: Environment, removed: str) -> None:
    lab.call("POST", JOBS, id="nightly", vmid="100", schedule="daily", storage=STORAGE)
    apply_backup_job(environment)
    if removed == "from the file":
        without_backups = environment.model_copy(update={"machine_backups": None})
        assert apply_backup_job(without_backups) == ["delete the backup job of the machines; their backups are kept"]
    else:
        (removal,) = _backup_job(environment, ProxmoxClient(environment.hypervisor))
        assert removal.line == "backup job of the machines; their backups are kept"
        removal.delete()
    assert [job["id"] for job in lab.call("GET", JOBS)] == ["nightly"]


def test_missing_privilege_is_reported(
    lab: LabClient, environment: Environment, monkeypatch: pytest.MonkeyPatch
) -> None:
    granted = lab.auth.privileges[environment.hypervisor.token_id]
    monkeypatch.setitem(granted, "/", granted["/"] - {"Sys.Modify"})
    with pytest.raises(ActionFailed, match=r"403 Forbidden: Permission check failed \(/, Sys\.Modify\)"):
        apply_backup_job(environment)


# Single backups


def test_backup_is_restored_as_isolated_copy(
    lab: LabClient, environment: Environment, hypervisor: ProxmoxClient, running_vmid: int
) -> None:
    backup = back_up(hypervisor, running_vmid, STORAGE)
    assert backup.freeze_problem == ""
    machine = environment.machine("srvdbm-mgm01")
    copy = machine.model_copy(update={"name": "restored-1", "vmid": 300})
    restore_isolated(hypervisor, environment, backup, machine, copy)
    hypervisor.start(300)
    assert hypervisor.call("get", "qemu/300/agent/get-host-name") == {"result": {"host-name": "restored-1"}}
    assert [nic.link_down for nic in lab.driver.specs[300].nics] == [True]
    assert lab.driver.specs[300].nics[0].mac != lab.driver.specs[running_vmid].nics[0].mac
    assert lab.driver.disks[300] == lab.driver.disks[running_vmid]
    hypervisor.task("delete", f"storage/{STORAGE}/content/{backup.volume}")
    assert lab.call("GET", f"/nodes/pve/storage/{STORAGE}/content") == []


def test_backup_response_without_task_is_an_error(hypervisor: ProxmoxClient) -> None:
    """Proxmox VE responds with OK and starts no task if the machine is on another node."""
    with (
        mock.patch.object(hypervisor, "call", return_value="OK"),
        pytest.raises(HypervisorError, match="made no backup of VM 210: the host that was asked does not have it"),
    ):
        back_up(hypervisor, VMID, STORAGE)


def test_started_guest_agent_must_respond(lab, environment, hypervisor, running_vmid, monkeypatch, caplog):
    machine, shell = environment.machine("srvdbm-mgm01"), mock.Mock(**{"run.return_value.stdout": ""})
    prepared = NodesPrepared(mock.Mock(hypervisor=hypervisor, shell=shell), (machine,))
    result = PreparationResult(nodes={machine.name: NodeResult(changes=["start the guest agent"])})
    monkeypatch.setattr(NodesPrepared, "_run", lambda *_, **__: result)
    monkeypatch.setattr("provisioning.actions.guest_agent.TIMEOUT_S", 0)
    prepared.apply()
    assert "not checked" not in caplog.text
    lab.driver.failures["execute"] = "no agent"
    with pytest.raises(ActionFailed, match=r"does not respond to Proxmox VE.*agent is not running"):
        prepared.apply()
    assert "systemctl stop qemu-guest-agent" in shell.run.call_args.args[1]
    monkeypatch.setattr(hypervisor, "permissions", lambda _: frozenset())
    prepared.apply()
    assert "was started, but not checked" in caplog.text


def test_backup_without_file_system_freeze_is_reported(
    lab: LabClient, hypervisor: ProxmoxClient, running_vmid: int
) -> None:
    lab.driver.failures["execute"] = "no agent"
    assert "agent configured but not running?" in back_up(hypervisor, running_vmid, STORAGE).freeze_problem


@pytest.mark.parametrize(
    ("log", "problem"),
    [
        (["INFO: issuing guest-agent 'fs-freeze' command", "INFO: issuing guest-agent 'fs-thaw' command"], ""),
        (["INFO: issuing guest-agent 'fs-freeze' command", "ERROR: unable to freeze"], "ERROR: unable to freeze"),
        (["INFO: skipping guest-agent 'fs-freeze', agent configured but not running?"], "skipping"),  # version 8.4
        (["INFO: status = stopped"], "the log has no freeze"),
    ],
)
def test_find_freeze_problem_reads_backup_log(log: list[str], problem: str) -> None:
    assert problem in find_freeze_problem(log)
    assert bool(problem) == bool(find_freeze_problem(log))


def test_failed_backup_is_reported_with_error_from_log(
    lab: LabClient, hypervisor: ProxmoxClient, running_vmid: int
) -> None:
    lab.driver.failures["save_snapshot"] = "No space left on device"
    with pytest.raises(HypervisorError, match=r"the backup of VM 210 failed: ERROR: .*No space left on device"):
        back_up(hypervisor, running_vmid, STORAGE)


def test_unlisted_backup_is_reported_as_missing_privilege(
    lab: LabClient,
    environment: Environment,
    hypervisor: ProxmoxClient,
    running_vmid: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    granted = lab.auth.privileges[environment.hypervisor.token_id]
    storage_path = f"/storage/{STORAGE}"
    monkeypatch.setitem(granted, storage_path, granted[storage_path] - {"Datastore.Allocate"})
    assert back_up(hypervisor, running_vmid, STORAGE).volume, "VM.Backup on the machine suffices"
    call = hypervisor.call

    def return_no_backups(method: str, path: str, **parameters: object) -> object:
        return [] if path.endswith("/content") else call(method, path, **parameters)

    with (
        mock.patch.object(hypervisor, "call", return_no_backups),
        pytest.raises(
            HypervisorError, match=r"does not list .*: the token lacks Datastore\.Allocate on /storage/backup"
        ),
    ):
        back_up(hypervisor, running_vmid, STORAGE)
