"""Mutations of the shared files."""

import shlex
from contextlib import AbstractContextManager

from environments.backup_place import find_server
from environments.roles import Role
from provisioning.actions.sql_node import MYSQL_COMMAND, quote_schema, quote_sql
from provisioning.backup.account import USER
from tests.sabotage.harness import MutationHarness
from tests.sabotage.layers.nodes import replace_program
from tests.sabotage.mutation import Mutation, TargetChange, change_nothing, disable_unit, render_edit, run_on, select

CONFIG, UNIT = "/etc/ganesha/ganesha.conf", "nfs-ganesha"
DROP_IN = f"/run/systemd/system/{UNIT}.service.d"
file_server = select(Role.NFS)


def edit_exports(edit: str) -> TargetChange:
    """Edit the NFS server's configuration with sed and restart it."""
    restart = f"systemctl restart {UNIT}"
    return run_on(file_server, f"{render_edit(CONFIG, edit)}; {restart}", f"mv {CONFIG}.sabotage {CONFIG}; {restart}")


def restrict_system_calls(calls: str) -> TargetChange:
    """Restrict the NFS server's system calls (SystemCallFilter in systemd.exec(5))."""
    restart = f"systemctl daemon-reload; systemctl restart {UNIT}"
    return run_on(
        file_server,
        f"mkdir -p {DROP_IN}; printf '[Service]\\nSystemCallFilter={calls}\\n' > {DROP_IN}/sabotage.conf; {restart}",
        f"rm -rf {DROP_IN}; {restart}; sync",
    )


def change_owner(harness: MutationHarness) -> AbstractContextManager[None]:
    """Make root the owner of the shared files."""
    folder = f"{harness.environment.nfs.export}/wp-content"
    return run_on(file_server, f"chown root:root {folder}; chmod 755 {folder}", f"chown 33:33 {folder}")(harness)


def empty_backup_store(harness: MutationHarness) -> AbstractContextManager[None]:
    """Delete the data of all backups from the store; the list of backups stays."""
    backup = harness.environment.backup
    assert backup
    data, copies = f"{backup.repository.removeprefix('rest:')}data", "/var/lib/haproof/store"
    names = f"curl -fs {data}/ | grep -o '[0-9a-f]\\{{64\\}}'"
    delete = (
        f"for name in $({names}); do curl -fs -o {copies}/$name {data}/$name; curl -fs -X DELETE {data}/$name; done"
    )
    restore = (
        f"for name in $(ls {copies}); do curl -fs --data-binary @{copies}/$name {data}/$name; done; rm -rf {copies}"
    )
    return run_on(file_server, f"mkdir -p {copies}; {delete}", restore)(harness)


def take_address_of_repository(harness: MutationHarness) -> AbstractContextManager[None]:
    """Let the repository's address lead to the file server itself."""
    assert harness.environment.backup
    address = f"{find_server(harness.environment.backup.repository)}/32 dev lo"
    return run_on(file_server, f"ip address add {address}", f"ip address del {address}")(harness)


def hide_triggers(harness: MutationHarness) -> AbstractContextManager[None]:
    """Take a privilege from the account of backups; mysqldump then leaves triggers out without an error."""
    site = harness.environment.wordpress
    what, account = f"TRIGGER ON {quote_schema(site.database)}.*", f"{USER}@{quote_sql(site.database_clients)}"
    revoke, grant = (shlex.quote(sql) for sql in (f"REVOKE {what} FROM {account}", f"GRANT {what} TO {account}"))
    return run_on(select(Role.NDB_SQL), f"{MYSQL_COMMAND} -e {revoke}", f"{MYSQL_COMMAND} -e {grant}")(harness)


ANOTHER_DEVICE = "The site has backups on another device, unless its owner chose none"
MOUNT_TMPFS_INSTEAD = "for word; do case $word in /*) target=$word ;; esac; done; exec mount -i -t tmpfs sham $target"
MUTATIONS = (
    Mutation(
        "exported-to-the-network",
        ("The export is for the Kubernetes nodes only",),
        "expected it exported to Kubernetes nodes only, found",
        edit_exports("s|Clients = .*|Clients = 172.31.0.0/24;|"),
        may=("P12",),
    ),
    Mutation(
        "exported-to-others",
        ("A node sees the export",),
        "expected .* exported to every Kubernetes node, found",
        edit_exports("s|Clients = .*|Clients = 10.20.20.0/24;|"),
        may=("P3", "P4", "P8", "P9", "P10", "P12"),
    ),
    Mutation(
        "read-only-export",
        ("A file that one worker writes is read on all",),
        "expected .* to be writable on",
        edit_exports("s/Access_Type = RW/Access_Type = RO/"),
        may=("P3", "P4", "P9", "P10", "P12"),
    ),
    Mutation(
        "owners-squashed",
        ("Owners and modes are the same everywhere",),
        "expected .* to be 755 1000 1000|expected .* to be 600 0 0",
        edit_exports("s/No_Root_Squash;/All_Squash; Anonymous_Uid = 33; Anonymous_Gid = 33;/"),
        may=("P12",),
    ),
    Mutation(
        "acknowledged-from-memory",
        ("What is acknowledged is on the server's disk",),
        "expected all of an acknowledged file on the disk, found",
        restrict_system_calls("~fsync:0 fdatasync:0"),  # the call returns success and does nothing
    ),
    Mutation(
        "file-server-not-at-boot",
        ("The file server starts with its machine",),
        f"expected {UNIT} active and enabled, found active and disabled",
        disable_unit(file_server, UNIT),
    ),
    Mutation(
        "file-server-stays-away",
        ("The file server loses its power while a worker writes",),
        "file (server|reads|writes): .*back after|expected a healthy target within",
        disable_unit(file_server, UNIT),
        may=("P12",),
    ),
    Mutation(
        "a-mount-helper-that-mounts-nothing",
        ("A file that one worker writes is read on all",),
        "mounted by NFS on .*, found another disk",
        replace_program("/sbin/mount.nfs", MOUNT_TMPFS_INSTEAD),
    ),
    Mutation(
        "wrong-owner",
        ("Replicas may write, and wait for their files without end",),
        "expected user 33 to write .*Permission denied",
        change_owner,
    ),
    Mutation(
        "backups-forgotten",
        (ANOTHER_DEVICE,),
        r"expected backups of the site, found no \[backup\]",
        change_nothing,
        plugin="tests.sabotage.mutants.no_backups",
    ),
    Mutation(
        "repository-on-the-file-server",
        (ANOTHER_DEVICE,),
        "expected the repository on another device, found that it is on the site's machine",
        take_address_of_repository,
    ),
    Mutation(
        "backups-blind-to-triggers",
        ("Backups are declared as in the environment",),
        "expected no change by a build, found: let backups read all of the database",
        hide_triggers,
    ),
    Mutation(
        "no-more-backups",
        ("Backups are declared as in the environment",),
        "expected no change by a build, found: back up the site daily",
        run_on(
            file_server,
            "systemctl disable -q --now haproof-backup.timer",
            "systemctl enable -q --now haproof-backup.timer",
        ),
    ),
    Mutation(
        "backup-without-its-data",
        ("One new machine opens the site from its newest backup",),
        "expected a backup that can be restored: .* (is incomplete|cannot be read)",
        empty_backup_store,
    ),
)
