"""What can be wrong with an export, and the setting that repairs it on TrueNAS and on Synology's DSM."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from common.text import WIDTH, fill

TRUENAS_SHARE, SYNOLOGY_RULE = "Shares > NFS > Edit", "Control Panel > Shared Folder > Edit > NFS Permissions"


class Advice(NamedTuple):
    """A problem, and what to change on either product."""

    problem: str
    truenas: str
    synology: str

    def describe(self, subject: str) -> str:
        """Several lines, of which the first begins with `subject`."""
        lines = (f"{subject} {self.problem}.", f"TrueNAS: {self.truenas}.", f"Synology: {self.synology}.")
        return "\n  ".join(fill(line, hanging="  ", width=WIDTH - 2) for line in lines)


_PROTOCOL = "System > Services > NFS", "Control Panel > File Services > NFS"
_ONE_USER = (
    f"{TRUENAS_SHARE} > Advanced Options: clear Read Only, and set Mapall User to the owner of the dataset",
    f"{SYNOLOGY_RULE}: set Privilege to Read/Write, and Squash to “Map all users to admin”",
)
_UNIX_PERMISSIONS = (
    "Datasets > Edit > Advanced Options: set ACL Mode to Passthrough, or use a dataset with the preset Generic",
    "use a shared folder with Unix permissions; `chmod 755` on it, over SSH, removes its Windows ACL",
)
_OWN_FILE_SYSTEM = "use a dataset with the preset Generic", "use a shared folder on a Btrfs or ext4 volume"
ADVICE: Mapping[str, Advice] = {
    "silent": Advice(
        "does not respond; check nfs.server, and the firewalls on the way",
        f"{_PROTOCOL[0]}: start the service",
        f"{_PROTOCOL[1]}: select “Enable NFS service”",
    ),
    "version": Advice(
        "does not offer the version in nfs.version; set another one there, or enable it",
        f"{_PROTOCOL[0]} > Enabled Protocols",
        f"{_PROTOCOL[1]} > Maximum NFS protocol",
    ),
    "denied": Advice(
        "refuses the mount; it must admit all workers and the file server, and nfs.path must be its export",
        f"{TRUENAS_SHARE}: compare Path, and add their addresses to Hosts",
        f"{SYNOLOGY_RULE}: compare “Mount path”, and create a rule for each address",
    ),
    "subfolder": Advice(
        "lets no client mount a folder of its export",
        f"{TRUENAS_SHARE}: select “All dirs” (CORE)",
        f"{SYNOLOGY_RULE}: select “Allow users to access mounted subfolders”",
    ),
    "write": Advice("does not let the user id 33 write", *_ONE_USER),
    "owner": Advice("gives files different owners, with which WordPress installs no update", *_ONE_USER),
    "root": Advice("does not let root enter the folder, so no replica would start", *_UNIX_PERMISSIONS),
    "modes": Advice("does not keep the modes of files", *_UNIX_PERMISSIONS),
    "rename": Advice("does not rename files", *_UNIX_PERMISSIONS),
    "link": Advice("makes no hard links", *_OWN_FILE_SYSTEM),
    "case": Advice("takes names that differ in letter case for the same", *_OWN_FILE_SYSTEM),
    "read": Advice("does not show a worker what another one has written", *_ONE_USER),
    "lock": Advice(
        'grants no file locks; let the workers reach its lock manager, or set nfs.version = "4.1"',
        f"{_PROTOCOL[0]}: set fixed ports for rpc.statd and rpc.lockd, and open them",
        "Control Panel > Security > Firewall: allow the ports of NFS",
    ),
}
# Messages of mount.nfs (nfs-utils, utils/mount/error.c and stropts.c); the first match counts.
MOUNT_ERRORS = {
    "lock": r"rpc\.statd",
    "version": r"NFS version|[Pp]rotocol not supported|[Pp]rogram not registered|version mismatch",
    "denied": r"access denied|Permission denied|No such file or directory|Operation not permitted",
    # A mount that waits too long is killed, with at most a word from the shell.
    "silent": r"[Tt]imed out|No route to host|Connection refused|is unreachable|Host is down|\A\s*(Killed\s*)?\Z",
}


def classify_mount_error(output: str) -> str | None:
    """The key in ADVICE for what a failed mount has printed; None if that is not known to be the fault of the NAS."""
    return next((key for key, pattern in MOUNT_ERRORS.items() if re.search(pattern, output)), None)
