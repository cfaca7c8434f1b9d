"""The script that mounts data disks, tested with loop devices: it formats each disk once and loses no data."""

import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest

from provisioning.nodes import texts
from provisioning.nodes.facts import DisksToMount

pytestmark = pytest.mark.skipif(
    os.geteuid() != 0 or not Path("/dev/loop-control").exists(), reason="needs root and loop devices"
)
# As when a machine boots: the disk is attached and not mounted. All mounts disappear with the namespace.
BOOT = """\
set -eu
mount -t tmpfs none /run
device=$(losetup --find --show {image})
exec 9< $device
losetup --detach $device
touch {folder}/scsi2
mount --bind $device {folder}/scsi2
{script}
{then}
"""


@dataclass(frozen=True)
class DataDisk:
    """A disk image and the directory `log`, where the script mounts it; both are in `folder`."""

    folder: Path

    def boot(self, then: str = "true", script: str = "sh mount-disks") -> subprocess.CompletedProcess[str]:
        """Run the script, and then the commands `then` while the disk is mounted."""
        text = texts.render("mount-disks.sh.j2", disks={f"{self.folder}/log": "scsi2"}, device=f"{self.folder}/")
        (self.folder / "mount-disks").write_text(text)
        commands = BOOT.format(image=self.folder / "disk", folder=self.folder, script=script, then=then)
        return subprocess.run(
            ["unshare", "--mount", "sh", "-c", commands], cwd=self.folder, capture_output=True, text=True, check=False
        )

    def check(self, then: str) -> str:
        """Run `boot`, and return the output of the commands, which must succeed."""
        result = self.boot(f"exec 2>&1; cd {self.folder}; echo OUTPUT; {then}")
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout.partition("OUTPUT\n")[2]


@pytest.fixture
def disk(tmp_path: Path) -> DataDisk:
    (tmp_path / "log").mkdir(mode=0o750)
    os.chown(tmp_path / "log", 33, 33)
    (tmp_path / "log/before").write_text("older")
    with (tmp_path / "disk").open("wb") as image:
        image.truncate(64 * 2**20)
    return DataDisk(tmp_path)


def test_new_disk_gets_directory_contents_and_keeps_new_files(disk: DataDisk) -> None:
    output = disk.check(
        "findmnt -no FSTYPE,FSROOT --mountpoint log; ls -A log; stat -c '%a %u' log; echo new > log/after"
    )
    assert output.split() == ["ext4", "/", "before", "750", "33"]
    assert not (disk.folder / "log/after").exists(), "the file was written to the disk of the directory"
    assert disk.check("cat log/after; ls -A log").split() == ["new", "after", "before"]


def test_second_run_in_same_boot_changes_nothing(disk: DataDisk) -> None:
    assert (
        disk.check("echo new > log/after; sh mount-disks > run 2>&1; cat log/after; findmnt -n log | wc -l")
        == "new\n1\n"
    )


def test_interrupted_copy_starts_again(disk: DataDisk) -> None:
    (disk.folder / "cp").write_text("#!/bin/sh\nexit 1\n")
    (disk.folder / "cp").chmod(0o755)
    assert disk.boot(script="PATH=$PWD:$PATH; sh mount-disks").returncode
    (disk.folder / "cp").unlink()
    assert disk.check("cat log/before") == "older"


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["dd if=/dev/urandom of=disk bs=4096 count=1 conv=notrunc", "mkswap disk"])
def test_used_disk_is_never_formatted(disk: DataDisk, damage: str) -> None:
    disk.check("echo precious > log/after")
    subprocess.run(damage.split(), cwd=disk.folder, capture_output=True, check=True)
    before = (disk.folder / "disk").read_bytes()
    assert disk.boot().returncode, "it must fail: otherwise services start with an empty directory"
    assert (disk.folder / "disk").read_bytes() == before


def test_file_system_grows_with_its_disk(disk: DataDisk) -> None:
    size = "df -B1M --output=size log | tail -n 1"
    assert int(disk.check(size)) < 64
    os.truncate(disk.folder / "disk", 256 * 2**20)
    assert int(disk.check(size)) > 200
    assert disk.check("cat log/before") == "older"


def test_build_notices_disk_that_grew_by_five_percent(disk: DataDisk) -> None:
    """At a tenth more, an owner who enlarges a full disk of 100 GiB by 8 GiB would get none of them."""
    devices, gib = {f"{disk.folder}/log": f"{disk.folder}/scsi2"}, 2**30
    os.truncate(disk.folder / "disk", 20 * gib)
    grown = DisksToMount().command(devices, [])
    assert disk.check(grown) == ""
    os.truncate(disk.folder / "disk", 21 * gib)
    result = disk.boot(grown, script=f"mount {disk.folder}/scsi2 {disk.folder}/log")
    assert result.stdout.split() == [f"{disk.folder}/log"], result.stderr


def test_missing_disk_is_an_error(disk: DataDisk) -> None:
    (disk.folder / "sleep").write_text("#!/bin/sh\n")
    (disk.folder / "sleep").chmod(0o755)
    result = disk.boot(script=f"umount {disk.folder}/scsi2; PATH=$PWD:$PATH; sh mount-disks")
    assert result.returncode
    assert f"{disk.folder}/log has no disk" in result.stderr


def test_file_server_does_not_start_without_its_disk(tmp_path: Path) -> None:
    """It would export the directory below the mount, and accept uploads there."""
    folder = tmp_path / "etc/systemd/system"
    folder.mkdir(parents=True)
    text = texts.render("haproof-disks.service.j2", script="/bin/true", units=["nfs-server", "nfs-ganesha"])
    (folder / "haproof-disks.service").write_text(text)
    enable = ["systemctl", f"--root={tmp_path}", "enable", "haproof-disks"]
    result = subprocess.run(enable, capture_output=True, text=True, check=True)
    assert "not a valid unit name" not in result.stderr
    assert (folder / "nfs-server.service.requires/haproof-disks.service").is_symlink()
