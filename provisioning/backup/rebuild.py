"""Restores a site into a target that has none, in place of WordPress's installer."""

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Protocol

from clients.ssh import CommandResult, Shell
from common.errors import ActionFailed
from common.scripts import read_script
from common.text import escape_line
from environments.model import Backup, Environment, Machine
from environments.roles import Role
from provisioning.action import Remark
from provisioning.actions import checkpoint
from provisioning.actions.sql_node import MYSQL_COMMAND, Database, quote_sql
from provisioning.backup.content import CONTENT
from provisioning.backup.existing import SiteFolder, read_site_folder
from provisioning.backup.objects import ObjectImport, SqlServer, create_dump_filter, create_list_script
from provisioning.backup.restore import Run, Snapshot, list_backups, measure_backup, restore_files
from provisioning.backup.settings import (
    DUMP,
    RESTIC,
    create_access_files,
    create_exclusive_script,
    create_file_job,
    create_ssh_files,
    create_variables,
    write_files,
)
from provisioning.nas.folder import require_room
from provisioning.nas.jobs import on_files
from provisioning.target.survey import RESTORED, Survey

NEWEST = "newest"
LIST_TIMEOUT_S, RESTORE_TIMEOUT_S = 300, 24 * 3600
# A folder in the exported directory: on the same file system, restored files can be moved instead of copied.
STAGING = ".haproof-restored"
# With its default `sql_mode`, MySQL changes no table that has a default date of zeros, as WordPress's have.
# Without transactions, NDB executes an INSERT of many rows in parts; else it could exceed the limit of its operation
# records (MySQL manual, “ndb_use_transactions”).
IMPORT_COMMAND = (
    f"{MYSQL_COMMAND} --default-character-set=utf8mb4 --max-allowed-packet=1G --comments "
    """--init-command="SET SESSION ndb_use_transactions = OFF, sql_mode = ''\""""
)


class SiteSource(Protocol):
    """A site outside of the target. `str` describes it."""

    @property
    def identity(self) -> str:
        """The id that the new target gets; empty if the site had none."""

    @property
    def remarks(self) -> tuple[str, ...]:
        """What will be different, a line each."""

    def copy_files(self, shell: Shell, machine: Machine, folder: str) -> str:
        """Copy the site's files below `folder` on the file server, and return their directory; raises ActionFailed."""

    def create_dump_command(self, shell: Shell, machine: Machine, folder: str) -> Sequence[str]:
        """The local command that prints the site's database as SQL; called after `copy_files`."""


@dataclass(frozen=True)
class BackupSource:
    """A site in its backup."""

    backup: Backup
    snapshot: Snapshot
    remarks: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.snapshot} ({self.snapshot.id})"

    @property
    def identity(self) -> str:
        """The id of the target that made the backup."""
        return self.snapshot.identity

    def copy_files(self, shell: Shell, machine: Machine, folder: str) -> str:
        """Restore the backup with restic on the file server; raises BackupDamaged."""

        def run(script: str) -> CommandResult:
            return shell.run(machine, create_file_job(script), timeout_s=RESTORE_TIMEOUT_S)

        write_files(shell, machine, create_access_files(self.backup, self.identity))
        run(f"{RESTIC} unlock")  # the lost target may have been in the middle of a backup
        if shell.environment.nfs.server:
            require_room(shell, machine, measure_backup(run, self.snapshot))
        restore_files(run, self.snapshot, folder)
        return f"{folder}{self.snapshot.export}"

    def create_dump_command(self, shell: Shell, machine: Machine, folder: str) -> Sequence[str]:
        """The local command that prints the dump, which `copy_files` has restored on the file server."""
        return shell.command(machine, on_files(f"cat {folder}{DUMP}"))


def find_source(environment: Environment, choice: str) -> SiteSource:
    """The site in the folder `choice`, or the backup that `choice` selects; raises ActionFailed."""
    if os.path.isdir(choice):
        return read_site_folder(environment, Path(choice))
    if choice == NEWEST or (environment.backup and re.fullmatch(r"[0-9a-f]+", choice)):
        return choose_backup(environment, choice)
    found = "is a file" if os.path.isfile(choice) else "was not found"
    backups = f"“{NEWEST}” or the id of a backup" + ("" if environment.backup else ", with [backup] in the file")
    raise ActionFailed(f"{escape_line(choice)} {found}; expected a folder with wp-content and a dump, or {backups}")


@contextmanager
def open_repository(backup: Backup) -> Iterator[Run]:
    """Yields a function that runs a script on this computer, with the variables that restic needs to read the backups.

    Raises ActionFailed if restic is not installed.
    """
    if shutil.which("restic") is None:
        raise ActionFailed(
            "restic is missing on this computer, and a restore reads the backups with it: install restic"
        )
    variables = {**os.environ, **create_variables(backup)}

    def run(script: str) -> CommandResult:
        try:
            done = subprocess.run(
                ["sh", "-c", script], env=variables, capture_output=True, text=True, timeout=LIST_TIMEOUT_S, check=False
            )
        except subprocess.TimeoutExpired as error:
            raise ActionFailed(f"{backup.repository} did not respond to restic within {LIST_TIMEOUT_S} s") from error
        return CommandResult(done.returncode, done.stdout, done.stderr)

    with TemporaryDirectory(prefix="haproof-") as folder:
        for path, text in create_ssh_files(backup, folder).items():
            Path(path).touch(0o700)
            Path(path).write_text(text)
        variables["PATH"] = f"{folder}:{variables['PATH']}"
        yield run


def choose_backup(environment: Environment, choice: str) -> BackupSource:
    """The backup with the id `choice`, or the newest one if all are of one target.

    Raises ActionFailed, also if the repository has backups of several targets: each may be another site. It does the
    same if the newest one is incomplete: only the owner knows whether an older, complete one is better.
    """
    backup = environment.backup
    if backup is None:
        raise ActionFailed(
            "a restore reads the backups that [backup] declares, and the environment file has no [backup]"
        )
    with open_repository(backup) as run:
        snapshots = list_backups(run, backup, "restic", incomplete=True)
    # `snapshots` begins with the newest. Reversed, the newest one of each target is the last, and stays in the dict.
    newest = {snapshot.identity: snapshot for snapshot in reversed(snapshots)}
    listed = "".join(
        f"\n  {snapshot.id}: {snapshot} of the target {identity}, with {snapshot.export}"
        + (f"; it lacks {snapshot.lacks}" if snapshot.lacks else "")
        for identity, snapshot in newest.items()
    )
    if not snapshots:
        raise ActionFailed(f"{backup.repository} has no backups of haproof")
    if choice != NEWEST:
        # `choice` may be restic's full id, which begins with the short one.
        chosen = next((snapshot for snapshot in snapshots if choice.startswith(snapshot.id)), None)
        if chosen is None:
            raise ActionFailed(f"{backup.repository} has no backup {choice}; the newest of each target:{listed}")
        remarks = [f"this backup lacks {chosen.lacks}"] if chosen.lacks else []
        if (last := newest[chosen.identity]) != chosen:
            remarks.append(f"what the site got later is not restored; the newest one is {last} ({last.id})")
        return BackupSource(backup, chosen, tuple(remarks))
    if len(newest) > 1:
        raise ActionFailed(
            f"{backup.repository} has backups of {len(newest)} targets; choose one for `haproof restore ID`:{listed}"
        )
    if snapshots[0].lacks:
        raise ActionFailed(_offer_backups(snapshots))
    return BackupSource(backup, snapshots[0])


def _offer_backups(snapshots: Sequence[Snapshot]) -> str:
    """The newest backup of each kind, back to a complete one."""
    offers: dict[str, str] = {}
    for snapshot in snapshots:
        hours = max(1, (snapshots[0].time - snapshot.time) / timedelta(hours=1))
        older = f"all that the site got in the {hours:.0f} h after it" if offers else ""
        lacks = ", and ".join(filter(None, (snapshot.lacks, older)))
        state = "" if snapshot.lacks else " is complete, but"
        offers.setdefault(snapshot.lacks, f"\n  {snapshot.id}: {snapshot}{state}\n    lacks {lacks}")
        if not snapshot.lacks:
            break
    return f"the newest backup is incomplete; choose one for `haproof restore ID`:{''.join(offers.values())}"


@dataclass(frozen=True)
class RestoreRecord:
    """The file server's record of a restore.

    It has the key `restoring` from the start of the restore, `replacing` when files and tables may be incomplete, and
    at the end only `restored`.
    """

    source: SiteSource
    survey: Survey

    @property
    def server(self) -> Machine:
        """The file server."""
        return self.survey.environment.with_role(Role.NFS)[0]

    def has(self, *keys: str) -> bool:
        """Whether there is one of `keys`."""
        self.survey.read()
        contents = self.survey.contents.get(self.server)
        return contents is not None and any(map(contents.first, keys))

    def require_no_files(self) -> None:
        """Raises ActionFailed if the site's directory has any."""
        export = self.survey.environment.nfs.export
        script = f"find {export} -mindepth 1 ! -name lost+found -print -quit 2> /dev/null || true"
        if file := self.survey.shell.check(self.server, on_files(script)).strip():
            raise ActionFailed(f"the target has {file}, and nothing is restored over it", machine=self.server.name)

    def write(self, *keys: str) -> None:
        """Replace the record; raises ActionFailed."""
        new = f"{RESTORED}.new"
        script = f"mkdir -p $(dirname {new}) && cat > {new} && sync {new} && mv {new} {RESTORED}"
        self.survey.shell.check(self.server, script, stdin="".join(f"{key}\t{self.source}\n" for key in keys))
        self.survey.refresh([self.server])


@dataclass(frozen=True)
class RestoreBegun:
    """Records the restore as soon as there is a file server: from then on, ordinary builds install no new WordPress."""

    record: RestoreRecord
    name: str = "restore begun"

    def pending(self) -> Sequence[str]:
        """One line if there is no record."""
        return [] if self.record.has("restoring", "restored") else [f"record the restore on {self.record.server.name}"]

    def apply(self) -> None:
        """Write the record; raises ActionFailed if the server has files of a site."""
        self.record.require_no_files()
        self.record.write("restoring")


@dataclass(frozen=True)
class SiteRestored:
    """Copies the site's files to the file server, and imports its database. An interrupted restore starts again."""

    record: RestoreRecord
    database: Database
    name: str = "site restored"

    def pending(self) -> Sequence[str]:
        """One line each for files and database, until both are restored."""
        if self.record.has("restored"):
            return []
        source, environment = self.record.source, self.record.survey.environment
        return [
            f"restore the files of {source} to {environment.nfs.export} on {self.record.server.name}",
            f"import its database into the schema {environment.wordpress.database}",
            *map(Remark, source.remarks),
        ]

    def apply(self) -> None:
        """Restore both; raises ActionFailed, also for tables that no restore has made, or counts unlike the plan."""
        record, source, survey = self.record, self.record.source, self.record.survey
        shell, server, export = survey.shell, record.server, survey.environment.nfs.export
        for node in self.database.nodes:
            node.await_ready()
        if not record.has("replacing"):
            self._require_no_tables()
            if survey.environment.nfs.server:  # it was not mounted yet when the restore began
                record.require_no_files()
            record.write("restoring", "replacing")
        folder = f"{export}/{STAGING}"
        # An interrupted restore has left its files. If they were deleted later, both copies would need space.
        shell.check(server, create_file_job(create_clear_script(export)), timeout_s=RESTORE_TIMEOUT_S)
        if survey.environment.nfs.server and isinstance(source, SiteFolder) and source.inventory:
            require_room(shell, server, source.inventory.size_bytes)
        files = source.copy_files(shell, server, folder)
        shell.check(server, create_file_job(create_move_script(files, export)), timeout_s=RESTORE_TIMEOUT_S)
        if isinstance(source, BackupSource):
            self._import_backup(folder)
        else:
            self._import_dump(self.database, folder, create_import_script(self.database))
        if isinstance(source, SiteFolder) and source.inventory:
            source.inventory.check_files(shell, server, f"{export}/{CONTENT}")
            source.inventory.check_rows(self.database)
        shell.check(server, create_file_job(f"rm -rf {folder}"))
        checkpoint.await_saved(self.database)
        record.write("restored")

    def _import_dump(self, node: Database, folder: str, script: str) -> None:
        command = self.record.source.create_dump_command(node.shell, self.record.server, folder)
        node.shell.pipe(command, node.machine, create_exclusive_script(script), timeout_s=RESTORE_TIMEOUT_S)

    def _import_backup(self, folder: str) -> None:
        """The node that has the site's address gets what the site has seen last, and each other one that of a node."""
        shell, server, database = self.database.shell, self.record.server, self.database
        has_address = f"ip -o address show to {database.address}"
        nodes = sorted(database.nodes, key=lambda node: not shell.check(node.machine, has_address).strip())
        for node in nodes[1:]:  # NDB drops no schema on a node that has tables of its own, from an interrupted restore
            node.query(f"DROP DATABASE IF EXISTS `{database.site.database}`")
        self._import_dump(nodes[0], folder, create_import_script(nodes[0], converts=False))

        def connect(node: Database) -> SqlServer:
            def load(path: str, script: str) -> None:
                command = shell.command(server, on_files(f"cat {shlex.quote(path)}"))
                shell.pipe(command, node.machine, create_exclusive_script(script), timeout_s=RESTORE_TIMEOUT_S)

            return SqlServer(node.machine.name, IMPORT_COMMAND, node.query, load)

        engine = database.environment.ndb.default_storage_engine
        objects = ObjectImport([*map(connect, nodes)], database.site.database, engine, database.account)
        objects.run(shell.check(server, on_files(create_list_script(folder))))
        kept = objects.list_shared_names()
        for node in nodes:
            script = create_exclusive_script(create_conversion_script(node, kept))
            shell.check(node.machine, script, timeout_s=RESTORE_TIMEOUT_S)

    def _require_no_tables(self) -> None:
        schema = self.database.site.database
        for node in self.database.nodes:
            tables = node.query(
                f"SELECT table_name FROM information_schema.tables WHERE table_schema = {quote_sql(schema)} LIMIT 1"
            )
            if tables:
                raise ActionFailed(
                    f"the schema {schema} has the table {tables[0][0]}, and nothing is restored over it",
                    machine=node.machine.name,
                )


@dataclass(frozen=True)
class LocalTablesListed:
    """Names the restored tables that NDB cannot have: they are on one SQL node only."""

    record: RestoreRecord
    database: Database
    name: str = "restored tables"

    def pending(self) -> Sequence[str]:
        """A line for each node with such tables; none before the restore."""
        lines = []
        for node in self.database.nodes if self.record.has("restored") else ():
            is_ready = node.machine in self.record.survey.running() and node.ready()
            if is_ready and (rows := node.query(select_unconverted("table_name", node))):
                tables = ", ".join(row[0] for row in rows)
                lines.append(f"keep {tables} on {node.machine.name} only: NDB cannot have them, see docs/backups.md")
        return lines

    def apply(self) -> None:
        """Do nothing: the restore has kept them."""


def select_unconverted(column: str, database: Database) -> str:
    """The SQL that returns `column` for each table of the site that does not have the declared engine."""
    schema, engine = database.site.database, database.environment.ndb.default_storage_engine
    return (
        f"SELECT {column} FROM information_schema.tables WHERE table_schema = {quote_sql(schema)} "
        f"AND table_type = 'BASE TABLE' AND engine <> {quote_sql(engine)}"
    )


def create_import_script(database: Database, *, converts: bool = True) -> str:
    """The script that replaces the site's schema by the dump in its standard input, and `converts` its tables."""
    schema, engine = database.site.database, database.environment.ndb.default_storage_engine
    statements = f"DROP DATABASE IF EXISTS `{schema}`; {database.create_statement}"
    return (
        f"{MYSQL_COMMAND} --execute={shlex.quote(statements)} && "
        f"{create_dump_filter(engine, database.account)} | {IMPORT_COMMAND} --database={shlex.quote(schema)}"
    ) + (f" && {create_conversion_script(database)}" if converts else "")


def create_conversion_script(database: Database, kept: Collection[str] = ()) -> str:
    """The script that gives the declared engine to the site's tables on an SQL node, apart from those in `kept`.

    MySQL leaves a table as it is if the engine cannot have it, such as one with a FULLTEXT index in NDB.
    """
    schema, engine = database.site.database, database.environment.ndb.default_storage_engine
    statement = f"CONCAT('ALTER TABLE `', REPLACE(table_name, '`', '``'), '` ENGINE={engine};')"
    conversions = select_unconverted(statement, database)
    conversions += f" AND table_name NOT IN ({', '.join(map(quote_sql, kept))})" if kept else ""
    mysql = f"{IMPORT_COMMAND} --database={shlex.quote(schema)}"
    return f"{{ {mysql} --execute={shlex.quote(conversions)} | {mysql} --force; true; }}"


def create_clear_script(export: str) -> str:
    """The script that deletes the content of `export`."""
    return (
        f"test $(id -u) = 0 || find {export} -type d ! -perm -u+w -exec chmod u+w -- {{}} +; "
        f"find {export} -mindepth 1 -maxdepth 1 ! -name lost+found -exec rm -rf -- {{}} +"
    )


def create_move_script(source: str, export: str) -> str:
    """The script that moves the content of `source`, a directory below the STAGING of `export`, to `export`."""
    return read_script(__file__, "move-restored.sh", source, export)
