"""A small ext4 file system in a file, whose power can be cut."""

import os
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from lab.guests import unsynced
from lab.guests.disk import GuestDisk

SIZE_BYTES = 256 * 2**20
needs_loop_devices = pytest.mark.skipif(
    os.geteuid() != 0 or not os.access("/dev/loop-control", os.W_OK), reason="needs root and loop devices"
)


@dataclass(frozen=True)
class LoopDisk:
    disk: GuestDisk
    root: Path

    def cut_power(self, kill=lambda: None):
        """Drop what was not synced, call `kill` for the disk's users, and mount it again."""
        assert unsynced.drop_unsynced(self.root, [self.disk])
        kill()
        self.disk.unmount(self.root)
        self.disk.mount(self.root, SIZE_BYTES)


@contextmanager
def mount_loop_disk(folder):
    folder.mkdir(exist_ok=True)
    mounted = LoopDisk(GuestDisk(folder / "disk.raw"), folder / "root")
    command = ["mke2fs", "-q", "-t", "ext4", "-b", "4096", mounted.disk.image, f"{SIZE_BYTES // 1024}k"]
    subprocess.run(command, check=True, capture_output=True)
    mounted.disk.mount(mounted.root, SIZE_BYTES)
    try:
        yield mounted
    finally:
        mounted.disk.unmount(mounted.root)
