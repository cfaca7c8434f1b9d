"""How full the file systems of a machine are."""

import re
from dataclasses import dataclass

from environments.model import Environment, Machine
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.nas.jobs import DEFINE_WITHOUT_NAS

READ_USAGE = "stat -f -c 'disk %i %a %b %d %c %n'"  # and directories


@dataclass(frozen=True)
class Disk:
    """The file system of a directory, and the shares of its space and inodes that are used or reserved for root."""

    directory: str
    used: float
    inodes_used: float


def build_disk_script(environment: Environment, machine: Machine) -> str:
    """It checks only named directories of the machine itself: others would hang while their server is down."""
    directories = " ".join(dict.fromkeys(("/", "/var", DATA_DIRECTORY, environment.nfs.export, *machine.disks_gib)))
    return f"{DEFINE_WITHOUT_NAS}; without_nas {READ_USAGE} {directories} 2>/dev/null; true"


def parse_disks(output: str) -> list[Disk]:
    """Each file system in the output of that script, once."""
    disks: dict[str, Disk] = {}
    for id_, *numbers, directory in re.findall(r"^disk (\S+) (\d+) (\d+) (\d+) (\d+) (\S+)$", output, re.MULTILINE):
        blocks_free, blocks, inodes_free, inodes = map(int, numbers)
        used, inodes_used = 1 - blocks_free / blocks if blocks else 0, 1 - inodes_free / inodes if inodes else 0
        disks.setdefault(id_, Disk(directory, used, inodes_used))
    return list(disks.values())
