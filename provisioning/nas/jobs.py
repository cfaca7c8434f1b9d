"""How commands on the file server work on the site's files.

A NAS squashes root, so they run as the site's user. Without its mount, they would find old files or none.
"""

import shlex

NAS_RECORD = "/var/lib/haproof/nas"  # on a file server that mounts the NAS: the place, and where it is mounted
MOVE_RECORD = "/var/lib/haproof/move"  # see `provisioning.nas.record`
RUN_ON_FILES = "/usr/local/sbin/haproof-files"  # exists only on such a file server
RESERVE_BYTES = 2**30  # what a copy leaves free, besides a tenth of its size
AS_SITE_ARGV = ("setpriv", "--reuid=33", "--regid=33", "--clear-groups")
AS_SITE = " ".join(AS_SITE_ARGV)
# The NAS sees only the user. On the machine itself, a job still needs root's files, and restic a host name of its own.
_OF_ROOT = "+dac_override,+fowner,+sys_admin"
AS_JOB = f"{AS_SITE} --inh-caps={_OF_ROOT} --ambient-caps={_OF_ROOT}"
# Runs a command that sees the machine's own directories in place of all NFS mounts, and so never waits for a server.
WITHOUT_NAS = (
    """unshare --mount sh -c 'sed -nE "s/^[^ ]+ ([^ ]+) (nfs4?|fuse.nfs) .*/\\1/p" /proc/mounts |"""
    """ xargs -r umount -cil; exec "$@"' -"""
)
# The same for any machine, as the start of a script: it defines the command `without_nas`.
DEFINE_WITHOUT_NAS = f'without_nas() {{ if test -e {NAS_RECORD}; then {WITHOUT_NAS} "$@"; else "$@"; fi; }}'


def on_files(script: str) -> str:
    """A script that runs `script` on the site's files, wherever they are now; it fails if the NAS is not mounted."""
    return f"$(command -v {RUN_ON_FILES}) sh -c {shlex.quote(script)}"
