"""What happens to the writes that a container has not synced: they are in this computer's memory, not in its own.

A power cut drops them. Otherwise they reach the disk as soon as on a machine with Linux's default settings.
"""

import fcntl
import os
import struct
from collections.abc import Callable, Collection, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from threading import Event

from common.background import repeating
from lab.guests.disk import GuestDisk
from lab.host_command import run

EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2  # linux/ext4.h
LOOP_MAJOR = 7
WRITEBACK_S = 30.0  # the default of vm.dirty_expire_centisecs
VM_SETTINGS = Path("/proc/sys/vm")


def is_on_disk(descriptor: int, disks: Collection[GuestDisk]) -> bool:
    """Whether an open file is on a loop device whose backing file is one of `disks`."""
    device = os.fstat(descriptor).st_dev
    if os.major(device) != LOOP_MAJOR:
        return False
    try:
        backing_file = Path(f"/sys/dev/block/{LOOP_MAJOR}:{os.minor(device)}/loop/backing_file").read_text()
    except OSError:
        return False
    return backing_file.removesuffix("\n") in {str(disk.image.resolve()) for disk in disks}


def drop_unsynced(mount_point: Path, disks: Collection[GuestDisk]) -> bool:
    """Shut a file system down without a flush; raises OSError. It takes no writes until it is mounted again.

    Returns False, and does nothing, unless it is on one of `disks`: the same call would end this computer's own file
    system. The check is made on the descriptor of that call, because a path can lead elsewhere a moment later.
    """
    descriptor = os.open(mount_point, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if not is_on_disk(descriptor, disks):
            return False
        fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
        return True
    finally:
        os.close(descriptor)


def writing_back(list_mount_points: Callable[[], Iterable[Path]]) -> AbstractContextManager[None]:
    """During the block, sync these file systems every WRITEBACK_S, unless this computer's kernel is as quick."""
    expiry_s, pause_s = (
        int((VM_SETTINGS / f"dirty_{name}_centisecs").read_text()) / 100 for name in ("expire", "writeback")
    )
    if expiry_s <= WRITEBACK_S and 0 < pause_s <= WRITEBACK_S:
        return nullcontext()

    def write_back(_: Event) -> float:
        with suppress(OSError):  # its machine is stopping
            run("sync", "--file-system", *list_mount_points())
        return WRITEBACK_S

    return repeating(write_back, WRITEBACK_S, "writeback")
