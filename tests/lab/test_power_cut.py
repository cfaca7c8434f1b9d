"""A power cut drops what was not synced, and only ever on a disk of the lab."""

import os
import threading
from unittest import mock

import pytest

from lab.guests import unsynced
from lab.guests.disk import GuestDisk
from tests.support.loop_disk import mount_loop_disk, needs_loop_devices


@pytest.fixture
def mounted(tmp_path):
    with mount_loop_disk(tmp_path / "guest") as disk:
        yield disk


@pytest.fixture
def ioctl(monkeypatch):
    """Replaces the call that shuts a file system down: a broken check must not be able to do harm."""
    monkeypatch.setattr(unsynced, "fcntl", mock.Mock())
    return unsynced.fcntl.ioctl


def test_file_system_of_this_computer_is_never_shut_down(tmp_path, ioctl):
    """A mount point whose disk is gone is a folder of this computer, beside the disk's own file."""
    disk = GuestDisk(tmp_path / "disk.raw")
    disk.create_empty()
    assert not unsynced.drop_unsynced(tmp_path, [disk])
    ioctl.assert_not_called()


@needs_loop_devices
def test_loop_device_of_another_file_is_never_shut_down(mounted, tmp_path, ioctl):
    assert not unsynced.drop_unsynced(mounted.root, [GuestDisk(tmp_path / "disk.raw")])
    assert not unsynced.drop_unsynced(mounted.root, [])
    ioctl.assert_not_called()


@needs_loop_devices
def test_link_that_leads_out_of_the_disk_is_refused(mounted, tmp_path, ioctl):
    (mounted.root / "link").symlink_to(tmp_path)
    assert not unsynced.drop_unsynced(mounted.root / "link", [mounted.disk])
    ioctl.assert_not_called()


@needs_loop_devices
def test_checked_descriptor_is_the_one_that_is_shut_down(mounted, tmp_path, ioctl, monkeypatch):
    link, is_on_disk, devices = tmp_path / "link", unsynced.is_on_disk, []
    link.symlink_to(mounted.root)

    def check_and_swap(descriptor, disks):
        result = is_on_disk(descriptor, disks)
        link.unlink()
        link.symlink_to(tmp_path)
        return result

    monkeypatch.setattr(unsynced, "is_on_disk", check_and_swap)
    ioctl.side_effect = lambda descriptor, *_: devices.append(os.fstat(descriptor).st_dev)
    assert unsynced.drop_unsynced(link, [mounted.disk])
    assert devices == [mounted.root.stat().st_dev]


@needs_loop_devices
def test_power_cut_keeps_only_what_was_synced(mounted):
    (mounted.root / "named").write_text("its name is in the journal")
    with (mounted.root / "synced").open("w") as file:
        file.write("on disk")
        file.flush()
        os.fsync(file.fileno())
    (mounted.root / "unsynced").write_text("only in memory")
    mounted.cut_power()
    contents = {path.name: path.read_text() for path in mounted.root.iterdir() if path.is_file()}
    assert {name: text for name, text in contents.items() if text} == {"synced": "on disk"}


def set_writeback(monkeypatch, folder, expiry_s, pause_s):
    (folder / "dirty_expire_centisecs").write_text(f"{expiry_s * 100}\n")
    (folder / "dirty_writeback_centisecs").write_text(f"{pause_s * 100}\n")
    monkeypatch.setattr(unsynced, "VM_SETTINGS", folder)


@needs_loop_devices
@pytest.mark.parametrize(("expiry_s", "pause_s"), [(600, 5), (0, 0)])
def test_old_writes_survive_where_the_kernel_would_keep_them_longer(mounted, tmp_path, monkeypatch, expiry_s, pause_s):
    set_writeback(monkeypatch, tmp_path, expiry_s, pause_s)
    monkeypatch.setattr(unsynced, "WRITEBACK_S", 0.05)
    (mounted.root / "old").write_text("written back")
    listed = threading.Event()
    with unsynced.writing_back(lambda: listed.set() or [mounted.root]):
        assert listed.wait(10)
    mounted.cut_power()
    assert (mounted.root / "old").read_text() == "written back"


def test_lab_does_not_sync_where_the_kernel_has_its_defaults(tmp_path, monkeypatch):
    set_writeback(monkeypatch, tmp_path, 30, 5)
    with unsynced.writing_back(list):
        assert "writeback" not in {thread.name for thread in threading.enumerate()}
