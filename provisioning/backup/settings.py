"""The files that a machine needs to make or read backups with restic."""

import hashlib
import shlex
from collections.abc import Mapping, Sequence

from clients.ssh import Shell
from environments.model import Backup, Environment, Machine
from environments.roles import NAS_UNIT, Role
from provisioning.actions.sql_node import PORT
from provisioning.backup.account import USER, derive_password
from provisioning.nas.jobs import RUN_ON_FILES, on_files
from provisioning.nodes.texts import render

FOLDER = "/etc/haproof-backup"
RESTIC = f"{FOLDER}/restic"  # restic with the declared repository and password
SSH_FOLDER = f"{FOLDER}/ssh"
UNIT = "haproof-backup"
DUMP_FOLDER = "/var/lib/haproof/backup"
DUMP = f"{DUMP_FOLDER}/database.sql"
NODES = f"{DUMP_FOLDER}/nodes"  # see `provisioning.backup.objects`
DONE = "/var/lib/haproof/backup-done"  # written by each backup that succeeds
LOCK = "/run/haproof-restore"  # see `create_exclusive_script`


def create_variables(backup: Backup) -> dict[str, str]:
    """The environment variables with which restic reaches the repository. They contain secrets."""
    return {
        "RESTIC_REPOSITORY": backup.repository,
        "RESTIC_PASSWORD": backup.password.reveal(),
        **{name: secret.reveal() for name, secret in backup.variables.items()},
    }


def create_ssh_files(backup: Backup, folder: str) -> dict[str, str]:
    """The files for an `sftp:` repository, by path. restic runs `ssh`: `folder` must come first in PATH."""
    if backup.private_key is None:
        return {}
    options = f"-i {folder}/key -o IdentitiesOnly=yes -o BatchMode=yes -o ServerAliveInterval=30"
    known = f"-o UserKnownHostsFile={folder}/known_hosts -o HostKeyAlias=backup -o StrictHostKeyChecking=yes"
    return {
        f"{folder}/ssh": f'#!/bin/sh\n# Written by haproof.\nexec /usr/bin/ssh {options} {known} "$@"\n',
        f"{folder}/key": f"{backup.private_key.reveal()}\n",
        f"{folder}/known_hosts": f"backup {backup.host_key}\n",  # HostKeyAlias gives the machine this name
    }


def create_restic_command(identity: str) -> list[str]:
    """The lines of a script that run restic under a host name that ends with `identity`.

    restic takes a lock for stale if it has this host's name and an unknown process id (`Stale` in its lock.go), and the
    file servers of two targets often have the same name. `--host` does not change the name in locks.
    """
    rename = f'hostname "$(hostname | cut -c -40)-{identity}" && exec restic "$@"'
    return [
        "# Under a host name of its own: else it would remove the locks of running backups of other targets.",
        "unshare --uts true 2> /dev/null && unprivileged= || unprivileged=--map-root-user",
        f'exec unshare $unprivileged --uts sh -c {shlex.quote(rename)} restic "$@"',
    ]


def create_access_files(backup: Backup, identity: str = "") -> dict[str, str]:
    """The files with which a machine reaches the repository, by path. They contain secrets.

    `identity` is the id of the machine's target. A machine that only reads backups needs none.
    """
    variables = {**create_variables(backup), "RESTIC_CACHE_DIR": "/var/cache/haproof-backup"}
    lines = [f"export {name}={shlex.quote(value)}" for name, value in variables.items()]
    command = create_restic_command(identity or "reader")
    script = ["#!/bin/sh", "# Written by haproof.", *lines, f"PATH={SSH_FOLDER}:$PATH", *command, ""]
    return {RESTIC: "\n".join(script), **create_ssh_files(backup, SSH_FOLDER)}


def create_backup_files(
    environment: Environment, backup: Backup, nodes: Sequence[Machine] = (), *, is_on_nas: bool | None = None
) -> dict[str, str]:
    """All files of the machine that makes backups, by path. Some contain secrets.

    The SQL `nodes` and `is_on_nas` describe a target that is not yet as its file declares it.
    """
    site = environment.wordpress
    is_on_nas = environment.nfs.server is not None if is_on_nas is None else is_on_nas
    network = next(name for name, network in environment.networks.items() if environment.sql_address in network.cidr)
    sql_nodes = [
        (node.name, node.addresses.get(network, environment.address(node)))
        for node in nodes or environment.with_role(Role.NDB_SQL)
    ]
    host = environment.sql_address if len(sql_nodes) > 1 else sql_nodes[0][1]
    account = f"[client]\nhost={host}\nport={PORT}\nuser={USER}\npassword={derive_password(environment)}\n"
    script = render(
        "backup.sh.j2",
        restic=RESTIC,
        account=f"{FOLDER}/my.cnf",
        database=site.database,
        sql_nodes=sql_nodes,
        dump=DUMP,
        export=environment.nfs.export,
        host=environment.identity,
        keep=backup.keep,
        done=DONE,
        is_on_nas=is_on_nas,
    )
    units, of_nas = "/etc/systemd/system", {"nas": NAS_UNIT, "run": RUN_ON_FILES} if is_on_nas else {}
    service = render("haproof-backup.service.j2", script=f"{FOLDER}/backup", **of_nas)
    return {
        **create_access_files(backup, environment.identity),
        f"{FOLDER}/my.cnf": account,
        f"{FOLDER}/backup": script,
        f"{units}/{UNIT}.service": service,
        f"{units}/{UNIT}.timer": render("haproof-backup.timer.j2", every=backup.every),
    }


def create_exclusive_script(script: str) -> str:
    """A script that runs `script` while it holds the lock file LOCK on the machine; it waits for the lock.

    After a build was killed, its command may still run on the machine. Without the lock, the next build would restore
    the same site at the same time.
    """
    return f"flock {LOCK} sh -c {shlex.quote(script)}"


def create_file_job(script: str) -> str:
    """`create_exclusive_script` for a script that works on the site's files."""
    return create_exclusive_script(on_files(script))


def find_different_files(shell: Shell, machine: Machine, files: Mapping[str, str]) -> list[str]:
    """The paths of files that are missing on a machine or have other contents; raises Unreachable."""
    output = shell.run(machine, f"sha256sum {' '.join(files)} 2>/dev/null").stdout
    digests = {path: digest for digest, _, path in (line.partition("  ") for line in output.splitlines())}
    return [path for path, text in files.items() if digests.get(path) != hashlib.sha256(text.encode()).hexdigest()]


def write_files(shell: Shell, machine: Machine, files: Mapping[str, str]) -> None:
    """Write files; only root can read those in FOLDER. Contents travel by standard input. Raises ActionFailed."""
    lines = ["set -e", "umask 077", f"mkdir -p {SSH_FOLDER}"]
    for path, text in files.items():
        mode = "700" if path.startswith(FOLDER) else "644"
        lines += [f"printf %s {shlex.quote(text)} > {path}.new", f"chmod {mode} {path}.new"]
        lines += [f"sync {path}.new", f"mv {path}.new {path}"]
    shell.check(machine, "sh", stdin="\n".join(lines) + "\n")
