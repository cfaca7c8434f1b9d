"""Tests of VM backups in the lab: jobs, archives and restores, with the peculiarities of vzdump."""

from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from common.poll import poll
from haproof.commands.lab import app
from lab.guests.base import BaseDriver
from lab.guests.folder import GuestFolder
from lab.paths import Paths
from lab.pve import role
from tests.support.lab_client import SECRET, LabClient

QEMU, JOBS, CONTENT = "/nodes/pve/qemu", "/cluster/backup", "/nodes/pve/storage/backup/content"
BACKUP_OPTIONS = {"storage": "backup", "compress": "zstd"}


@pytest.fixture
def lab(tmp_path: Path) -> LabClient:
    lab = LabClient(tmp_path)
    lab.make_template()
    lab.make_vm(101, start=True, tags="one", ipconfig0="ip=172.31.0.11/24", onboot=1)
    return lab


def back_up(lab: LabClient, vmids: str) -> tuple[str | None, str]:
    """Return a backup's exit status and log."""
    task = lab.hypervisor.tasks.wait(lab.call("POST", "/nodes/pve/vzdump", vmid=vmids, **BACKUP_OPTIONS), 30)
    return task.exitstatus, "\n".join(task.log)


def create_archive(lab: LabClient) -> str:
    """Back up VM 101 and return the volume id."""
    assert back_up(lab, "101")[0] == "OK"
    return str(lab.call("GET", CONTENT)[0]["volid"])


def test_one_failed_vm_does_not_stop_the_others(lab: LabClient) -> None:
    status, log = back_up(lab, "100,101")
    assert status == "job errors"
    assert "ERROR: Backup of VM 100 failed - unable to find VM '100'" in log
    assert "INFO: Finished Backup of VM 101" in log
    assert [row["vmid"] for row in lab.call("GET", CONTENT)] == [101]


def test_vm_is_locked_during_its_backup(lab: LabClient) -> None:
    with lab.driver.held("save_snapshot"):
        upid = lab.call("POST", "/nodes/pve/vzdump", vmid=101, **BACKUP_OPTIONS)
        poll("the start of the copy", lambda: ("save_snapshot", 101) in lab.driver.calls, timeout_s=30, interval_s=0.01)
        assert lab.send("PUT", f"{QEMU}/101/config", cores=2).json()["message"] == "VM is locked (backup)\n"
    lab.hypervisor.tasks.wait(upid, 30)
    assert "lock" not in lab.config(101)
    assert list(lab.driver.snapshots) == []


def test_restart_after_a_killed_backup_removes_its_lock_snapshot_and_file(lab: LabClient) -> None:
    lab.hypervisor.inventory.put(lab.hypervisor.inventory.get(101).with_lock("backup"))
    lab.driver.snapshot(101, "vzdump.tmp")
    (lab.paths.state / "storage/backup/dump/half.dat").touch()
    restarted = LabClient(lab.paths.state.parent, lab.driver)
    assert "lock" not in restarted.config(101)
    assert list(lab.driver.snapshots) == []
    assert list((lab.paths.state / "storage/backup/dump").iterdir()) == []


def test_restored_vm_has_the_configuration_of_the_original(lab: LabClient) -> None:
    volume = create_archive(lab)
    before = lab.config(101)
    assert lab.task("POST", QEMU, vmid=102, archive=volume, cores=4) == "OK"
    after = lab.config(102)
    unchanged_keys = ("name", "tags", "ipconfig0", "net0", "smbios1", "onboot")
    assert {key: after[key] for key in unchanged_keys} == {key: before[key] for key in unchanged_keys}
    assert after["scsi0"] == before["scsi0"].replace("vm-101-", "vm-102-")
    assert after["cores"] == 4
    assert lab.task("POST", QEMU, vmid=103, archive=volume, unique=1) == "OK"
    assert lab.config(103)["net0"] != before["net0"]


def test_failed_restore_leaves_a_vm_without_configuration(lab: LabClient) -> None:
    volume = create_archive(lab)
    lab.driver.failures["restore_disks"] = "unexpected end of file"
    assert "unexpected end of file" in lab.task("POST", QEMU, vmid=102, archive=volume)
    assert lab.config(102).keys() == {"digest"}
    assert lab.task("DELETE", f"{QEMU}/102") == "OK"


def test_backups_of_inaccessible_vms_are_hidden_and_protected(lab: LabClient, monkeypatch: pytest.MonkeyPatch) -> None:
    volume = create_archive(lab)
    monkeypatch.setitem(lab.auth.privileges[role.TOKEN], "/storage/backup", frozenset({"Datastore.AllocateSpace"}))
    lab.headers = {"Authorization": f"PVEAPIToken={role.TOKEN}={SECRET}"}
    assert lab.call("GET", CONTENT) == [], "the VM is not in the token's pool"
    assert lab.send("DELETE", f"{CONTENT}/{volume}").status_code == 403
    assert "VM.Backup" in lab.task("POST", "/nodes/pve/vzdump", vmid=101, **BACKUP_OPTIONS)


@pytest.mark.parametrize(
    ("method", "path", "parameters", "message"),
    [
        ("POST", JOBS, {"vmid": "101"}, "schedule"),
        ("POST", JOBS, {"schedule": "02:30"}, "vmid"),
        ("POST", JOBS, {"schedule": "every night", "vmid": "101"}, "calendar event"),
        ("POST", JOBS, {"schedule": "02:30", "vmid": "101", "prune-backups": "keep-some=1"}, "prune-backups.keep-some"),
        ("POST", JOBS, {"schedule": "02:30", "vmid": "101", "notes-template": "x"}, "required by 'notes-template'"),
        ("POST", JOBS, {"id": "nightly", "schedule": "02:30", "vmid": "101"}, "Job 'nightly' already exists"),
        ("PUT", f"{JOBS}/nightly", {}, "no options specified"),
        ("PUT", f"{JOBS}/other", {"enabled": 0}, "no such vzdump job"),
        ("GET", f"{JOBS}/other", {}, "No such job 'other'"),
        ("DELETE", f"{JOBS}/other", {}, "No such job 'other'"),
        ("POST", "/nodes/pve/vzdump", {"vmid": "101", "storage": "backup"}, "with compress zstd only"),
        ("POST", QEMU, {"vmid": 102, "archive": "local:import/debian-12.raw"}, "needs to be 'backup'"),
    ],
)
def test_invalid_requests_are_rejected(
    lab: LabClient, method: str, path: str, parameters: dict[str, Any], message: str
) -> None:
    lab.call("POST", JOBS, id="nightly", schedule="mon..fri 22:00", vmid="101", storage="backup")
    response = lab.send(method, path, **parameters)
    assert response.status_code in (400, 500)
    assert message in response.text


@pytest.mark.parametrize(("options", "jobs"), [([], 1), (["--delete"], 0)])
def test_jobs_are_deleted_with_the_machines(lab, tmp_path, monkeypatch, options, jobs):
    """A job of an earlier target would contain the next target's machines, which have the same VM ids."""
    monkeypatch.setattr(Paths, "default", lambda: Paths(lab.hypervisor.state, tmp_path / "run", tmp_path / "cache"))
    monkeypatch.setattr("lab.provider.down", lambda _: None)
    lab.call("POST", JOBS, id="nightly", schedule="02:30", vmid="101", storage="backup")
    assert CliRunner().invoke(app, ["down", *options]).exit_code == 0
    assert len(lab.call("GET", JOBS)) == jobs


class StoppedGuests(BaseDriver):
    """A driver for the disks of guests that never run."""

    def _never_called(self, *_: Any, **__: Any) -> Any:
        raise NotImplementedError

    _kill = _request_shutdown = _set_suspended = _find_pid = _sync_disks = _never_called


def test_archive_contains_all_disks_and_stays_sparse(tmp_path: Path) -> None:
    driver = StoppedGuests(Paths(tmp_path / "state", tmp_path / "run", tmp_path / "cache"))
    image, archive_path = tmp_path / "image.raw", tmp_path / "archive"
    with image.open("wb") as file:
        file.write(b"a file system")
        file.truncate(2**30)
    driver.create_disk(101, image)
    driver.create_data_disk(101, "disk-1")
    folder = GuestFolder(tmp_path / "state/guests/101")
    folder.data_disk("disk-1").image.write_text("logs")
    driver.snapshot(101, "vzdump.tmp")
    driver.save_snapshot(101, "vzdump.tmp", archive_path)
    assert archive_path.stat().st_size < 2**20
    driver.restore_disks(102, archive_path)
    restored = GuestFolder(tmp_path / "state/guests/102")
    assert sorted(path.name for path in restored.path.rglob("*")) == ["disk-1", "disk.raw", "disks"]
    assert restored.data_disk("disk-1").image.read_text() == "logs"
    assert restored.root_disk.image.stat().st_size == 2**30
    assert restored.root_disk.image.stat().st_blocks < 100
    with restored.root_disk.image.open("rb") as file:
        assert file.read(13) == b"a file system"
