"""Finds and restores backups, and creates the scripts that serve and test a restored site on one spare machine.

A `Run` runs a shell script where restic is: on that machine, on the file server, or on this computer.
"""

import json
import logging
import re
import shlex
from collections.abc import Callable, Collection
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from clients.ssh import CommandResult
from common.errors import ActionFailed
from common.formats import explain_newer
from common.scripts import read_script
from environments.model import Backup, Environment, Period
from provisioning.backup.causes import Cause, explain_restic_error, find_cause, hide_secrets, limit_time, list_messages
from provisioning.backup.objects import create_dump_filter
from provisioning.backup.settings import DUMP, NODES, RESTIC
from provisioning.php import create_copy_script

LOG = logging.getLogger(__name__)
Run = Callable[[str], CommandResult]

# The time between two backups.
PERIODS = {
    Period.HOURLY: timedelta(hours=1),
    Period.DAILY: timedelta(days=1),
    Period.WEEKLY: timedelta(days=7),
    Period.MONTHLY: timedelta(days=31),
}
LATE_MAX = timedelta(hours=3)  # how much older than its period the newest backup may be: making one takes time
# The longest time between the dump of the database and the backup of the files, which follows immediately.
APART_MAX = timedelta(hours=1)
FOLDER = "/srv/haproof-restored"
SOCKET = "/run/mysqld/haproof.sock"
COMPLETED = re.compile(r"^-- Dump completed on (\d{4}-\d\d-\d\d +\d+:\d\d:\d\d)$")
# restic prints this, and succeeds, if it cannot read the list of backups or one of its entries.
UNLISTED = re.compile(r"(could not|failed to) load snapshot|^Ignoring ", re.MULTILINE)
FILE_ERROR = re.compile(r"^ignoring error for .*?: (?:.*permission denied$)?", re.MULTILINE)
FORMAT_TAG = "haproof-format-"  # and the number; a backup without this tag has format 2
COMPLETE_TAG, INCOMPLETE_TAG, LACKS_NODE_TAG = "haproof", "haproof-incomplete", "haproof-lacks-node"
MYSQL = f"mysql --no-defaults --socket={SOCKET} --user=root"
ACCOUNT = "'restored'@'localhost'"
LIST_TIMEOUT_S = 280
NEWEST = 10  # pages, and as many uploads, that `create_open_script` opens


class BackupDamaged(ActionFailed):
    """A backup cannot be used; the message says what is wrong with it."""


@dataclass(frozen=True)
class Snapshot:
    """A backup in the repository: its time, the id of its target, and the exported directory of that target.

    `lacks` says what an incomplete one does not have.
    """

    id: str
    time: datetime
    identity: str
    export: str
    format: str = ""
    lacks: str = ""

    def __str__(self) -> str:
        return f"the backup of {self.time:%Y-%m-%d %H:%M} UTC"


def _describe_lack(tags: Collection[str]) -> str:
    if COMPLETE_TAG in tags:
        return ""
    return "what only one SQL node had" if LACKS_NODE_TAG in tags else "files, or a part of the database"


def list_backups(run: Run, backup: Backup, restic: str = RESTIC, *, incomplete: bool = False) -> list[Snapshot]:
    """The complete backups of all targets, also `incomplete` ones if asked, the newest first; raises BackupDamaged."""
    tags = f"--tag {COMPLETE_TAG}" + (f" --tag {INCOMPLETE_TAG}" if incomplete else "")
    # Without a lock: a target that was lost in the middle of a backup has left its own.
    result = run(limit_time(f"{restic} snapshots --json --no-lock {tags}", LIST_TIMEOUT_S))
    if result.exit_code:
        raise BackupDamaged(explain_restic_error(backup, result.stderr))
    found = [
        Snapshot(
            str(row["short_id"]),
            datetime.fromisoformat(row["time"]).astimezone(UTC),
            str(row["hostname"]),
            next(path for path in row["paths"] if not path.endswith((DUMP, NODES))),
            next((tag.removeprefix(FORMAT_TAG) for tag in row.get("tags", ()) if tag.startswith(FORMAT_TAG)), ""),
            _describe_lack(row.get("tags", [COMPLETE_TAG])),
        )
        for row in json.loads(result.stdout) or []
    ]
    if UNLISTED.search(result.stderr):
        # One damaged entry must not keep the owner from the other backups.
        if not found or find_cause(result.stderr) is not Cause.UNKNOWN:
            raise BackupDamaged(explain_restic_error(backup, result.stderr))
        LOG.warning("some of %s", explain_restic_error(backup, result.stderr))
    return sorted(found, key=lambda snapshot: snapshot.time, reverse=True)


def find_newest(run: Run, backup: Backup, identity: str, now: datetime) -> Snapshot:
    """The newest backup of the target with this identity; raises BackupDamaged if there is none, or only an old one."""
    newest = next((snapshot for snapshot in list_backups(run, backup) if snapshot.identity == identity), None)
    if newest is None:
        raise BackupDamaged(f"there are no backups of this target in {backup.repository}")
    if now - newest.time > PERIODS[backup.every] + LATE_MAX:
        hours = (now - newest.time).total_seconds() / 3600
        raise BackupDamaged(f"the newest backup is {hours:.0f} h old, although backups are made {backup.every}")
    return newest


def measure_backup(run: Run, snapshot: Snapshot) -> int:
    """The bytes that its files take after a restore; raises BackupDamaged."""
    result = run(f"{RESTIC} stats --json --no-lock {snapshot.id}")
    if result.exit_code:
        raise BackupDamaged(f"{snapshot} cannot be read: {explain_restic_error(None, result.stderr)}")
    return int(json.loads(result.stdout.splitlines()[-1])["total_size"])


def restore_files(run: Run, snapshot: Snapshot, folder: str = FOLDER) -> None:
    """Restore all files of a backup into `folder`.

    Raises BackupDamaged if one cannot be read, if the copy of the database is cut off, or if it was made more than
    APART_MAX before or after the backup of the files.
    """
    if why := explain_newer(snapshot.format):
        raise BackupDamaged(f"{snapshot} cannot be restored: {why}")
    restore = f"rm -rf {folder} && {RESTIC} restore {snapshot.id} --target {folder}"
    result = run(restore)
    if result.exit_code and find_cause(result.stderr) is Cause.LOCKED:
        # The lock may be that of a lost machine. restic verifies all that it reads, with or without a lock.
        result = run(f"{restore} --no-lock")
    if result.exit_code:
        # The names of the site's files are no cause, and neither are errors of the disk that they are written to.
        messages = FILE_ERROR.sub("", result.stderr)
        if find_cause(messages) is not Cause.UNKNOWN:
            raise BackupDamaged(f"{snapshot} was not restored: {explain_restic_error(None, messages)}")
        lines = list_messages(hide_secrets(result.stderr))
        raise BackupDamaged(f"{snapshot} is incomplete: {lines[0] if lines else 'restic failed'}")
    completed = COMPLETED.match(run(f"tail -n 1 {folder}{DUMP}").stdout.strip())
    if not completed:
        raise BackupDamaged(f"the copy of the database in {snapshot} is cut off")
    dumped = datetime.strptime(completed[1], "%Y-%m-%d %H:%M:%S").replace(tzinfo=UTC)
    if abs(snapshot.time - dumped) > APART_MAX:
        raise BackupDamaged(f"the database in {snapshot} is of {dumped:%Y-%m-%d %H:%M}, its files are not")


def create_isolation_script(environment: Environment) -> str:
    """The script that drops all packets to the environment: its machines, its virtual addresses and its site."""
    addresses = {address for machine in environment.machines for address in machine.addresses.values()}
    addresses |= {*environment.virtual_addresses.values(), environment.wordpress.vip, environment.service_address}
    rule = f"ip daddr {{ {', '.join(map(str, sorted(addresses)))} }} drop"
    return (
        "nft add table inet restored; "
        "nft add chain inet restored out '{ type filter hook output priority 0; }'; "
        f"nft add rule inet restored out '{rule}'"
    )


def create_serve_script(environment: Environment, configuration: str, password: str) -> str:
    """The script that imports the database into a new MySQL server, and serves the restored files with PHP.

    Tables of NDB become InnoDB's: this machine has no cluster. `configuration` is the PHP code of the site's Pods.
    """
    site = environment.wordpress
    variables = {
        "WORDPRESS_DB_HOST": f"localhost:{SOCKET}",
        "WORDPRESS_DB_NAME": site.database,
        "WORDPRESS_DB_USER": "restored",
        "WORDPRESS_DB_PASSWORD": password,
        "WORDPRESS_CONFIG_EXTRA": configuration,
    }
    exports = "\n".join(f"export {name}={shlex.quote(value)}" for name, value in variables.items())
    serve = f"#!/bin/sh\n{exports}\nexec php -S 127.0.0.1:80 -t {FOLDER}{environment.nfs.export}\n"
    statements = (
        f"CREATE DATABASE `{site.database}`; CREATE USER {ACCOUNT} IDENTIFIED BY '{password}'; "
        f"GRANT ALL ON `{site.database}`.* TO {ACCOUNT};"
    )
    print_dump = f"{create_dump_filter('InnoDB', ACCOUNT)} {FOLDER}{DUMP}"
    script = read_script(__file__, "serve-restored.sh", SOCKET, site.database, statements, print_dump, FOLDER, serve)
    return f"set -e\numask 077\n{create_copy_script()}\n{script}"


def create_open_script(environment: Environment) -> str:
    """The script that opens the ten newest pages and uploads; prints a line `KIND NAME RESULT` for each.

    The site's own address leads to this machine, also in redirects. The page that lists posts is left out: WordPress
    shows the list in its place, without the page's id.
    """
    site = environment.wordpress
    folder = f"{FOLDER}{environment.nfs.export}"
    return read_script(__file__, "open-restored.sh", SOCKET, site.database, site.vip, folder, NEWEST)


def parse_opened(output: str) -> tuple[dict[str, int], list[str]]:
    """How many pages and uploads opened, and a line for each that did not."""
    opened, failures = {"page": 0, "upload": 0}, []
    for line in output.splitlines():
        kind, name, code, shown = line.split(" ")
        if (code, shown) == ("200", "shown"):
            opened[kind] += 1
        else:
            failures.append(f"{kind} {name}: HTTP {code}, {shown}")
    return opened, failures
