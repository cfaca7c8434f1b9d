"""How full the file systems of a machine are, and whether a disk stalls."""

import re
import shlex
from dataclasses import dataclass

from environments.model import Environment, Machine
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.nas.jobs import DEFINE_WITHOUT_NAS

READ_USAGE = "stat -f -c 'disk %i %a %b %d %c %n'"  # and directories
STALL_S = 5
# A write that hangs cannot be killed, so nothing waits for the writer; its unnamed file disappears with the process.
# Only a process that waits in the kernel (state D) counts: on a busy machine, the process may not have got that far.
FIND_STALL = """\
import os, select, subprocess, sys
directory, limit_s = sys.argv[1], float(sys.argv[2])
ended, held = os.pipe()
if not (child := os.fork()):
    os.closerange(0, 3)
    try:
        file = os.open(directory, os.O_WRONLY | os.O_TMPFILE)
        os.write(file, bytes(4096))
        os.fsync(file)
    finally:
        os._exit(0)
os.close(held)
if not select.select([ended], [], [], limit_s)[0] and ") D " in open(f"/proc/{child}/stat").read():
    print("stalled", subprocess.getoutput(f"findmnt --noheadings --output SOURCE,TARGET --target {directory}"))
"""


@dataclass(frozen=True)
class Disk:
    """The file system of a directory, and the shares of its space and inodes that are used or reserved for root."""

    directory: str
    used: float
    inodes_used: float


@dataclass(frozen=True)
class Stall:
    """A disk to which a small write has not finished."""

    device: str
    mount_point: str


def build_disk_script(environment: Environment, machine: Machine) -> str:
    """A script that prints the usage of named local directories: remote mounts hang while their server is down."""
    directories = " ".join(dict.fromkeys(("/", "/var", DATA_DIRECTORY, environment.nfs.export, *machine.disks_gib)))
    return f"{DEFINE_WITHOUT_NAS}; without_nas {READ_USAGE} {directories} 2>/dev/null; true"


def parse_disks(output: str) -> list[Disk]:
    """Each file system in the output of `build_disk_script`'s script, once."""
    disks: dict[str, Disk] = {}
    for id_, *numbers, directory in re.findall(r"^disk (\S+) (\d+) (\d+) (\d+) (\d+) (\S+)$", output, re.MULTILINE):
        blocks_free, blocks, inodes_free, inodes = map(int, numbers)
        used, inodes_used = 1 - blocks_free / blocks if blocks else 0, 1 - inodes_free / inodes if inodes else 0
        disks.setdefault(id_, Disk(directory, used, inodes_used))
    return list(disks.values())


def build_stall_script(directory: str) -> str:
    """A script that writes and syncs one block in a directory, and ends after STALL_S at the latest."""
    return shlex.join(["python3", "-IS", "-c", FIND_STALL, directory, str(STALL_S)])


def parse_stall(output: str) -> Stall | None:
    """The stall in the output of `build_stall_script`'s script; None if the output reports no stall."""
    match = re.search(r"^stalled (\S+) +([\w./-]+)$", output, re.MULTILINE)
    return match and Stall(*match.groups())
