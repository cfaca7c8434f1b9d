"""A guest's disks in sparse files.

A container's root disk is an ext4 file system, a virtual machine's has partitions. Guests format their data disks.
"""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from common.poll import NotYet, poll
from lab.daemon import namespace
from lab.guests import loop
from lab.host_command import run

RELEASE_TIMEOUT_S = 30.0
# discard: files that a guest deletes also free space on the host. noinit_itable: the kernel must not initialise inode
# tables while the disk is copied.
MOUNT_OPTIONS = "discard,noinit_itable"
ERRORS_CORRECTED = 1  # e2fsck(8): errors were found and corrected
EXT4_IOC_CHECKPOINT = 0x4004662B  # linux/ext4.h


@dataclass(frozen=True)
class GuestDisk:
    """A disk and its image file. Methods raise OSError with the output of the program that failed."""

    image: Path

    def create_empty(self) -> None:
        """Replace this disk with an empty one; it gets its size when it is attached."""
        self.image.parent.mkdir(exist_ok=True)
        self.image.unlink(missing_ok=True)
        self.image.touch()

    @property
    def is_partitioned(self) -> bool:
        """Whether it has a partition table (GPT), as only the root disks of virtual machines have."""
        if not self.image.is_file():
            return False
        with self.image.open("rb") as file:
            file.seek(512)
            return file.read(8) == b"EFI PART"

    def copy_from(self, source: Self) -> None:
        """Replace this disk with a copy of `source`, atomically."""
        self.image.parent.mkdir(parents=True, exist_ok=True)
        partial = self.image.with_name(f".{self.image.name}")
        run("cp", "--reflink=auto", "--sparse=always", source.image, partial)
        partial.replace(self.image)

    def enlarge_image(self, size_bytes: int) -> None:
        """Make the disk at least this large. Its partitions and file systems keep their sizes."""
        if self.image.stat().st_size < size_bytes:
            os.truncate(self.image, size_bytes)

    def mount(self, root: Path, size_bytes: int, flags: int = 0) -> None:
        """Grow the disk to `size_bytes`, if it is smaller, and mount it; raises OSError and DeadlineExceeded."""
        root.mkdir(parents=True, exist_ok=True)
        self._wait_for_release()
        self._grow_file_system(size_bytes)
        device = loop.attach(self.image)
        try:
            namespace.mount(str(device), root, "ext4", flags=flags, options=MOUNT_OPTIONS)
        finally:
            loop.release(device)  # takes effect when the disk is unmounted

    @contextmanager
    def attach(self, size_bytes: int) -> Iterator[Path]:
        """Grow the disk to `size_bytes`, if it is smaller, and attach it to a loop device while the block runs.

        The kernel removes the device when this process and the guest no longer use it, even if they are killed. Raises
        OSError and DeadlineExceeded.
        """
        self._wait_for_release()
        self.enlarge_image(size_bytes)
        device = loop.attach(self.image)
        try:
            descriptor = os.open(device, os.O_RDONLY)
        finally:
            loop.release(device)
        try:
            yield device
        finally:
            os.close(descriptor)
            self._wait_for_release()

    def unmount(self, root: Path) -> None:
        """Unmount the disk and wait until no loop device uses it; raises OSError and DeadlineExceeded."""
        if root.is_mount():
            namespace.unmount(root)
        self._wait_for_release()
        if root.is_dir():
            root.rmdir()

    def _wait_for_release(self) -> None:
        """Wait until no loop device uses the disk: two would corrupt it. Raises DeadlineExceeded."""

        def released() -> bool:
            if devices := [name for name, file in loop.list_devices().items() if file == str(self.image)]:
                raise NotYet(f"{devices[0]} uses it")
            return True

        poll(f"release of {self.image}", released, timeout_s=RELEASE_TIMEOUT_S, interval_s=0.01)

    def _grow_file_system(self, size_bytes: int) -> None:
        """Grow the image and its file system, unless the image is larger than `size_bytes`.

        An image of exactly this size is processed as well: an earlier call may have been interrupted.

        cloud-init grows mounted file systems, but root may lack the privilege for that where the lab runs.
        """
        if self.image.stat().st_size > size_bytes:
            return
        run("e2fsck", "-p", self.image, max_exit_code=ERRORS_CORRECTED)
        os.truncate(self.image, size_bytes)
        # Without -f, resize2fs requires a complete check first.
        run("resize2fs", "-f", self.image)


def sync_mounted(root: Path) -> None:
    """Write everything to a mounted disk, including the blocks in its journal; raises OSError.

    Otherwise the kernel could move blocks out of the journal while the disk is copied, and the copy could miss them.
    """
    run("sync", "--file-system", root)
    descriptor = os.open(root, os.O_RDONLY)
    try:
        fcntl.ioctl(descriptor, EXT4_IOC_CHECKPOINT, bytes(4))
    finally:
        os.close(descriptor)
