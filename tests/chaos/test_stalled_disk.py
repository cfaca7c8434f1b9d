"""`status` names the disk of a data node that stalls."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from common.poll import poll
from diagnosis.cause import SiteState
from diagnosis.checks import build_report_script, parse_machine_report
from environments.roles import Role
from provisioning import disks
from steps.durability import STALL
from tests.chaos.test_chaos_fault import ENVIRONMENT
from tests.diagnosis.test_status import HEALTHY, analyze

NODE = ENVIRONMENT.machine("srvdbm02")


def find_stall(folder):
    script = disks.build_stall_script(str(folder))
    return disks.parse_stall(subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stdout)


def test_stalled_disk_is_the_cause():
    assert "os.fsync" in build_report_script(ENVIRONMENT, NODE)
    report = parse_machine_report(ENVIRONMENT, Role.NDB_DATA, "stalled /dev/sdb /var/lib/mysql-cluster\n")
    answer = analyze(replace(HEALTHY, inside={**HEALTHY.inside, NODE.name: report}))
    assert (answer.site, str(report)) == (SiteState.REDUCED, "/dev/sdb stalls")
    assert answer.sentence == (
        "The site works for readers, but all writers wait: the disk /dev/sdb of the NDB data node srvdbm02 stalls."
    )
    assert answer.commands[-1].endswith("fsfreeze --unfreeze /var/lib/mysql-cluster")


def test_working_disk_is_no_stall_and_keeps_no_file(tmp_path, monkeypatch):
    monkeypatch.setattr(disks, "STALL_S", 60)
    assert (find_stall(tmp_path), find_stall(tmp_path / "missing"), list(tmp_path.iterdir())) == (None, None, [])


@pytest.mark.lab
@pytest.mark.skipif(os.geteuid() != 0, reason="mounts a file system")
def test_frozen_file_system_is_found_and_thaws_by_itself(tmp_path, monkeypatch):
    monkeypatch.setattr(disks, "STALL_S", 0.5)
    image, folder = tmp_path / "disk", tmp_path / "mounted"
    folder.mkdir()
    subprocess.run(["/sbin/mkfs.ext4", "-q", image, "16M"], check=True, capture_output=True)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    try:
        with subprocess.Popen([sys.executable, "-c", STALL, folder, "4"]) as stall:
            found = poll("the stall", lambda: find_stall(folder), timeout_s=4, interval_s=0.1)
            stall.terminate()
        assert (stall.returncode, Path(found.mount_point), found.device[:9]) == (0, folder, "/dev/loop")
        monkeypatch.setattr(disks, "STALL_S", 60)
        assert find_stall(folder) is None
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)
