"""Backups with the real restic and the lab's repository server: create, restore, and report damaged backups."""

import contextlib
import itertools
import json
import os
import re
import shutil
import sqlite3
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, cast
from unittest import mock

import pytest
import uvicorn

from clients.ssh import CommandResult
from common.errors import ActionFailed
from common.poll import poll
from environments.load import find_environment, load_environment
from environments.model import Backup, Environment, Period
from lab.backups import create_app
from provisioning.action import BuildFailed
from provisioning.actions.sql_node import Database
from provisioning.backup import declared, settings
from provisioning.backup.rebuild import (
    RESTORE_TIMEOUT_S,
    STAGING,
    SiteRestored,
    choose_backup,
    create_clear_script,
    create_import_script,
    create_move_script,
)
from provisioning.backup.restore import (
    FOLDER,
    BackupDamaged,
    Snapshot,
    create_isolation_script,
    create_open_script,
    create_serve_script,
    find_newest,
    list_backups,
    parse_opened,
    restore_files,
)
from provisioning.nodes.texts import render
from provisioning.php import create_copy_script, extra_configuration, read_files
from tests.support.memory_target import BuildKilled, FakeShell, MemoryTarget, SavedSite, build
from tests.support.restic import create_repository

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("restic"), reason="needs restic")]
HOST = "0123456789ab"
DUMP = "#!/bin/sh\necho 'CREATE TABLE wp_posts;'\n"
COMPLETED = "echo \"-- Dump completed on $(date -d '{}' '+%Y-%m-%d %H:%M:%S')\"\n"


@dataclass
class BackupMachine:
    """A file server whose paths are below `folder`, with a fake mysqldump."""

    folder: Path
    backup: Backup

    def run(self, script: str) -> CommandResult:
        """Run a script; its absolute paths are moved below the folder."""
        for path in (settings.FOLDER, settings.DUMP_FOLDER, FOLDER, settings.LOCK, "/var/cache", "/srv/site"):
            # Paths of files in a backup already start with the folder.
            script = re.sub(f"(?<!{re.escape(str(self.folder))}){path}", f"{self.folder}{path}", script)
        process = subprocess.run(
            ["sh", "-c", f"PATH={self.folder}/bin:$PATH; {script}"], capture_output=True, text=True, check=False
        )
        return CommandResult(process.returncode, process.stdout, process.stderr)

    def write(self, path: str, text: str) -> None:
        file = Path(f"{self.folder}{path}")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o755)

    def set_up(self) -> None:
        """Write the settings of the repository."""
        for path, text in settings.create_access_files(self.backup).items():
            self.write(path, text.replace("/var/cache", f"{self.folder}/var/cache"))

    def back_up(self, completed: str = COMPLETED.format("now"), host: str = HOST, exit_code: int = 0) -> str:
        """Create a backup with the script that a build installs, which ends with `exit_code`; returns its log."""
        self.write("/bin/mysqldump", DUMP + completed)
        script = render(
            "backup.sh.j2",
            restic=settings.RESTIC,
            account="/dev/null",
            database="wordpress",
            dump=settings.DUMP,
            export="/srv/site",
            host=host,
            keep=self.backup.keep,
            done=f"{self.folder}/done",
        )
        result = self.run(script)
        assert result.exit_code == exit_code, result.stderr
        return result.stderr

    def restore(self, delay: timedelta = timedelta()) -> Snapshot:
        """Restore the newest backup as if `delay` had passed."""
        newest = find_newest(self.run, self.backup, HOST, datetime.now(UTC) + delay)
        restore_files(self.run, newest)
        return newest

    def read_restored(self, path: str) -> str:
        return Path(f"{self.folder}{FOLDER}{self.folder}{path}").read_text()


@pytest.fixture(autouse=True)
def _no_sql_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(declared, "_list_ready_nodes", lambda *_: [])
    monkeypatch.setattr(declared, "declare_account", lambda _: None)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[BackupMachine]:
    server = uvicorn.Server(uvicorn.Config(create_app(tmp_path / "store"), port=0, log_level="warning"))
    thread = threading.Thread(target=server.run, daemon=True)
    thread.start()
    poll("the store", lambda: server.started, timeout_s=30, interval_s=0.05)
    port = server.servers[0].sockets[0].getsockname()[1]
    (tmp_path / "password").write_text("correct horse")
    backup = Backup.model_validate(
        {"repository": f"rest:http://127.0.0.1:{port}/", "password": f"file:{tmp_path}/password"}
    )
    machine = BackupMachine(tmp_path, backup)
    machine.write("/srv/site/wp-content/uploads/a.png", "an image")
    machine.set_up()
    (tmp_path / "run").mkdir()
    yield machine
    server.should_exit = True
    thread.join(30)


@pytest.fixture
def backed_up(machine: BackupMachine) -> BackupMachine:
    """A machine with one backup."""
    create_repository(machine.folder / "store", "correct horse")
    machine.back_up()
    return machine


def test_backup_contains_database_and_files(backed_up: BackupMachine) -> None:
    backed_up.write("/srv/site/wp-content/uploads/a.png", "another image")
    backed_up.back_up()
    newest = backed_up.restore()
    assert backed_up.read_restored("/srv/site/wp-content/uploads/a.png") == "another image"
    assert "CREATE TABLE wp_posts" in backed_up.read_restored(settings.DUMP)
    assert datetime.now(UTC) - newest.time < timedelta(minutes=5)
    assert not Path(f"{backed_up.folder}{settings.DUMP}").exists(), "the database dump was not deleted"
    assert (backed_up.folder / "done").exists()


def list_backup_ages(machine: BackupMachine) -> list[int]:
    """Return the ages of all backups in days, the newest first."""
    snapshots = list_backups(machine.run, machine.backup)
    return [(datetime.now(UTC) - snapshot.time).days for snapshot in snapshots]


def create_old_backup(machine: BackupMachine, age: timedelta) -> None:
    time = f"{datetime.now().astimezone() - age:%Y-%m-%d %H:%M:%S}"
    result = machine.run(f"{settings.RESTIC} backup --host {HOST} --tag haproof --time '{time}' /srv/site")
    assert result.exit_code == 0, result.stderr


def test_old_backups_are_deleted_after_a_week(backed_up: BackupMachine) -> None:
    """Until then, a site that was restored from an older backup can still be restored from the newer ones."""
    for days in (6, 8):
        create_old_backup(backed_up, timedelta(days=days))
    backed_up.backup = backed_up.backup.model_copy(update={"keep": {Period.DAILY: 1}})
    backed_up.back_up()
    assert list_backup_ages(backed_up) == [0, 0, 6]


def fail_with(error, item="/srv/gone.tmp"):
    """The commands with which restic reports a file that it could not read."""
    return f"""echo '{{"message_type":"error","error":{error},"during":"archival","item":"{item}"}}' >&2; exit 3"""


@pytest.mark.parametrize(
    ("restic_result", "script_result"),
    [
        pytest.param(fail_with('{"Op":"lstat","Path":"/etc","Err":2}', "/etc"), 0, id="site recreates a file"),
        pytest.param(fail_with('{"message":"open /etc: no such file or directory"}', "/etc"), 0, id="in restic 0.17"),
        pytest.param(fail_with("{}"), 0, id="site deletes a folder during the backup"),
        pytest.param("exit 3", 1, id="no file named"),
        pytest.param("exit 1", 1, id="failed"),
    ],
)
def test_old_backups_are_deleted_whatever_new_backup_returns(
    backed_up: BackupMachine, restic_result: str, script_result: int
) -> None:
    create_old_backup(backed_up, timedelta(days=8))
    backed_up.backup = backed_up.backup.model_copy(update={"keep": {Period.DAILY: 1}})
    (backed_up.folder / "done").unlink()
    fake = f'#!/bin/sh\n[ "$1" != backup ] || {{ {restic_result}; }}\nexec {shutil.which("restic")} "$@"\n'
    backed_up.write("/bin/restic", fake)
    backed_up.back_up(exit_code=script_result)
    assert list_backup_ages(backed_up) == [0]
    assert (backed_up.folder / "done").exists() is (script_result == 0)


@pytest.mark.parametrize("name", ["wp-config.php", "wp-content/uploads", 'R&D "2026".pdf'])
def test_backup_that_lacks_a_file_fails_and_is_not_restored(backed_up, name):
    complete = backed_up.restore()
    (backed_up.folder / "done").unlink()
    (file := backed_up.folder / "srv/site" / name).touch()
    file.chmod(0)
    squashed = "setpriv --bounding-set=-dac_override,-dac_read_search" if os.geteuid() == 0 else ""
    backed_up.write("/bin/restic", f'#!/bin/sh\nexec {squashed} {shutil.which("restic")} "$@"\n')
    for _ in range(2):
        assert f"because it lacks {file.parent}/{file.name[0]}" in backed_up.back_up(exit_code=1)
    assert not (backed_up.folder / "done").exists()
    assert list_backups(backed_up.run, backed_up.backup) == [complete]
    assert len(json.loads(backed_up.run(f"{settings.RESTIC} snapshots --json --tag haproof-incomplete").stdout)) == 1


@pytest.mark.parametrize("script", ["rm -r /srv/site", "rm -r /srv/site/*; mkdir /srv/site/lost+found"])
def test_backup_of_a_folder_without_files_fails(backed_up, script):
    complete = backed_up.restore()
    backed_up.run(script)
    assert "because it lacks all files of" in backed_up.back_up(exit_code=1)
    assert list_backups(backed_up.run, backed_up.backup) == [complete]


def test_missing_backup_is_reported(machine: BackupMachine) -> None:
    with pytest.raises(BackupDamaged, match="there are no backups in rest:http"):
        machine.restore()
    assert machine.run(f"{settings.RESTIC} init").exit_code == 0
    with pytest.raises(BackupDamaged, match="there are no backups of this target in rest:http"):
        machine.restore()


def test_truncated_backup_is_reported(backed_up: BackupMachine) -> None:
    largest = max((backed_up.folder / "store/data").iterdir(), key=lambda file: file.stat().st_size)
    largest.write_bytes(largest.read_bytes()[:40])
    shutil.rmtree(f"{backed_up.folder}/var/cache")
    with pytest.raises(BackupDamaged, match=r"is incomplete|cannot be read"):
        backed_up.restore()


def test_truncated_database_dump_is_reported(backed_up: BackupMachine) -> None:
    backed_up.back_up(completed="")
    with pytest.raises(BackupDamaged, match=r"the copy of the database in .* is cut off"):
        backed_up.restore()


def test_wrong_repository_password_is_reported(backed_up: BackupMachine) -> None:
    (backed_up.folder / "password").write_text("another password")
    backed_up.set_up()
    with pytest.raises(BackupDamaged, match=r"have another password than backup\.password"):
        backed_up.restore()


def test_outdated_backup_is_reported(backed_up: BackupMachine) -> None:
    backed_up.restore(delay=timedelta(hours=26))
    with pytest.raises(BackupDamaged, match="the newest backup is 48 h old, although backups are made daily"):
        backed_up.restore(delay=timedelta(hours=48))


def test_backups_of_same_second_are_sorted_newest_first(environment: Environment) -> None:
    row = {"hostname": HOST, "paths": [settings.DUMP, "/srv/site"]}
    rows = [{**row, "short_id": digit, "time": f"2026-12-23T12:00:00.{digit}23456789+01:00"} for digit in "132"]
    assert environment.backup
    snapshots = list_backups(lambda _: CommandResult(0, json.dumps(rows), ""), environment.backup)
    assert [snapshot.id for snapshot in snapshots] == ["3", "2", "1"]


def test_database_and_files_of_different_days_are_reported(backed_up: BackupMachine) -> None:
    backed_up.back_up(COMPLETED.format("yesterday"))
    with pytest.raises(BackupDamaged, match=r"the database in .* is of .*, its files are not"):
        backed_up.restore()


def test_backup_succeeds_after_killed_backup(backed_up: BackupMachine) -> None:
    """A killed restic leaves its lock in the repository, and a locked repository deletes no old backups."""
    endless = f"mkfifo {backed_up.folder}/fifo; {settings.RESTIC} backup --quiet --stdin 0<> {backed_up.folder}/fifo & "
    backed_up.run(
        f"{endless} until ls {backed_up.folder}/store/locks | grep -q .; do sleep 0.1; done; kill -9 $!; wait"
    )
    assert list((backed_up.folder / "store/locks").iterdir())
    backed_up.back_up()


@dataclass
class SingleMachineShell:
    """A shell that runs all commands on one machine."""

    machine: BackupMachine
    environment = load_environment(find_environment("lab"))

    def run(self, _: object, script: str, *, stdin: str = "", timeout_s: float = 0) -> CommandResult:
        return self.machine.run(stdin if script == "sh" else script)

    check = run


@pytest.mark.parametrize("different", [[], [settings.RESTIC]], ids=["same repository", "another repository"])
def test_other_repository_gets_first_backup(
    backed_up: BackupMachine, environment: Environment, different: list[str]
) -> None:
    backed_up.write(settings.DONE, "")
    backed_up.write("/bin/systemctl", f'#!/bin/sh\n[ "$1" != start ] || touch {backed_up.folder}/started\n')
    shell = mock.Mock(wraps=SingleMachineShell(backed_up))
    with (
        mock.patch.object(declared, "create_backup_files", return_value={}),
        mock.patch.object(declared, "find_different_files", return_value=different),
    ):
        declared.BackupsDeclared(environment, backed_up.backup, shell, list).apply()
    assert (backed_up.folder / "started").exists() is bool(different)
    assert shell.check.call_args.kwargs == {"timeout_s": RESTORE_TIMEOUT_S}


@pytest.mark.parametrize(("age", "late"), [(timedelta(hours=26), False), (timedelta(hours=28), True)])
def test_build_notices_that_backups_have_stopped(
    backed_up: BackupMachine, environment: Environment, age: timedelta, late: bool
) -> None:
    """The timer may be active while every backup fails."""
    backed_up.write(settings.DONE, "")
    last = (datetime.now(UTC) - age).timestamp()
    os.utime(f"{backed_up.folder}{settings.DONE}", (last, last))
    backed_up.write("/bin/systemctl", f'#!/bin/sh\n[ "$1" != start ] || touch {backed_up.folder}/started\n')
    shell = cast("Any", SingleMachineShell(backed_up))
    action = declared.BackupsDeclared(environment, backed_up.backup, shell, lambda: environment.machines)
    with mock.patch.object(declared, "create_backup_files", return_value={}):
        assert action.pending() == (["make a backup: none has succeeded in the last 27 h"] if late else [])
        action.apply()
    assert (backed_up.folder / "started").exists() is late


def test_build_uses_a_locked_repository(backed_up: BackupMachine, environment: Environment) -> None:
    """A power cut while old backups were deleted has left a lock that excludes all others, as `check` has one."""
    slow = f"{settings.RESTIC} --no-cache --limit-download 1 check --read-data & "
    backed_up.run(f"{slow} until ls {backed_up.folder}/store/locks | grep -q .; do sleep 0.1; done; kill -9 $!; wait")
    assert "locked exclusively" in backed_up.run(f"{settings.RESTIC} snapshots").stderr
    backed_up.write("/bin/systemctl", "#!/bin/sh\n")
    shell = cast("Any", SingleMachineShell(backed_up))
    with mock.patch.object(declared, "create_backup_files", return_value={}):
        declared.BackupsDeclared(environment, backed_up.backup, shell, list).apply()


def test_backups_stop_without_their_section(backed_up: BackupMachine, environment: Environment) -> None:
    backed_up.write("/bin/systemctl", f'#!/bin/sh\necho "$@" > {backed_up.folder}/systemctl\n')
    shell = cast("Any", SingleMachineShell(backed_up))
    action = declared.BackupsStopped(environment, shell, lambda: environment.machines)
    assert action.pending() == ["stop the backups of the site; those that exist are kept"]
    action.apply()
    assert (backed_up.folder / "systemctl").read_text() == "disable -q --now haproof-backup.timer\n"
    assert action.pending() == []


def test_restore_keeps_file_modes_and_deletions(backed_up: BackupMachine, environment: Environment) -> None:
    site = backed_up.folder / "srv/site"
    (site / "wp-content/uploads/a.png").unlink()
    (site / "wp-content/b c.png").write_text("newer")
    (site / ".htaccess").write_text("rules")
    (site / ".htaccess").chmod(0o640)
    site.chmod(0o750)
    backed_up.back_up()
    shutil.rmtree(site)
    site.mkdir()
    (site / "left by an interrupted restore").touch()
    with_backup = environment.model_copy(update={"backup": backed_up.backup})
    source, shell = choose_backup(with_backup, "newest"), cast("Any", SingleMachineShell(backed_up))
    assert backed_up.run(create_clear_script("/srv/site")).exit_code == 0
    files = source.copy_files(shell, environment.machines[0], f"/srv/site/{STAGING}")
    result = backed_up.run(create_move_script(files, "/srv/site"))
    assert result.exit_code == 0, result.stderr
    assert {str(file.relative_to(site)) for file in site.rglob("*") if STAGING not in str(file)} == {
        *(".htaccess", "wp-content", "wp-content/b c.png", "wp-content/uploads")
    }
    assert [path.stat().st_mode & 0o777 for path in (site, site / ".htaccess")] == [0o750, 0o640]
    assert source.identity == HOST


def test_repository_with_several_targets_needs_a_choice(backed_up: BackupMachine, environment: Environment) -> None:
    with_backup = environment.model_copy(update={"backup": backed_up.backup})
    first = choose_backup(with_backup, "newest").snapshot
    backed_up.back_up(host="ba9876543210")
    with pytest.raises(ActionFailed, match="has backups of 2 targets; choose one") as raised:
        choose_backup(with_backup, "newest")
    for identity in (HOST, "ba9876543210"):
        assert re.search(rf"  [0-9a-f]{{8}}: the backup of 20.* UTC of the target {identity}", str(raised.value))
    assert choose_backup(with_backup, first.id).snapshot == first
    with pytest.raises(ActionFailed, match="has no backup 12345678; the newest of each target"):
        choose_backup(with_backup, "12345678")


def test_address_with_password_can_be_a_secret(machine: BackupMachine, tmp_path: Path) -> None:
    address = machine.backup.repository
    (tmp_path / "address").write_text(address.replace("http://", "http://me:secret@"))
    machine.backup = Backup.model_validate(
        {
            "repository": "rest:http://127.0.0.1:1/",
            "password": f"file:{tmp_path}/password",
            "variables": {"RESTIC_REPOSITORY": f"file:{tmp_path}/address"},
        }
    )
    machine.set_up()
    assert machine.run(f"{settings.RESTIC} init").exit_code == 0


def test_missing_restic_is_reported(
    machine: BackupMachine, environment: Environment, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ActionFailed, match="restic is missing on this computer"):
        choose_backup(environment.model_copy(update={"backup": machine.backup}), "newest")


def test_pages_that_do_not_open_are_listed() -> None:
    output = "page 7 200 shown\npage 1 500 missing\nupload 2026/12/a.png 200 shown\nupload b.png 200 missing\n"
    assert parse_opened(output) == (
        {"page": 1, "upload": 1},
        ["page 1: HTTP 500, missing", "upload b.png: HTTP 200, missing"],
    )


def test_page_that_lists_posts_is_not_opened(environment: Environment) -> None:
    database = sqlite3.connect(":memory:")
    database.executescript("""
        CREATE TABLE wp_posts (ID INTEGER, post_status TEXT, post_type TEXT, post_date TEXT);
        CREATE TABLE wp_options (option_name TEXT, option_value TEXT);
        INSERT INTO wp_posts VALUES (1, 'publish', 'post', '1');
        INSERT INTO wp_posts VALUES (2, 'publish', 'page', '2'), (3, 'publish', 'page', '3');
        INSERT INTO wp_options VALUES ('page_on_front', '2'), ('page_for_posts', '3');
    """)
    script = f'mysql() {{ shift 7; echo "$1;" >&2; }}\n{create_open_script(environment)}'
    query = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stderr.partition(";")[0]
    assert database.execute(query).fetchall() == [(2,), (1,)]


def test_restored_site_cannot_reach_virtual_addresses() -> None:
    environment = load_environment(find_environment("ha"))
    addresses = {*environment.virtual_addresses.values(), environment.wordpress.vip}
    assert len(addresses) == 3
    assert {str(address) for address in addresses} <= set(re.findall(r"[\d.]+", create_isolation_script(environment)))


def test_restore_scripts_have_valid_syntax(environment: Environment) -> None:
    for script in (
        create_serve_script(environment, "define('A', \"$b\");", "password"),
        create_open_script(environment),
    ):
        subprocess.run(["sh", "-n"], input=script, text=True, check=True)


def test_restored_site_gets_the_php_files_that_its_configuration_names(
    environment: Environment, tmp_path: Path
) -> None:
    script = create_serve_script(environment, extra_configuration(environment), "password")
    assert create_copy_script() in script
    assert len(script) < 128 * 1024, "Linux's limit for one argument"
    subprocess.run(["sh", "-ec", create_copy_script(str(tmp_path))], check=True)
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == read_files()


# Restore to a new target

SITE = SavedSite({"post 1", "post 2", "post 3"}, {"image 1", "image 2"})


def test_lost_site_is_restored_instead_of_installing_wordpress(environment: Environment) -> None:
    target = MemoryTarget()
    planned = build(MemoryTarget(), environment, plan=True, restored=SITE)
    assert "wait for the site at 172.31.0.100" in planned
    assert any(line.startswith("restore the files of") for line in planned)
    build(target, environment, restored=SITE)
    assert target.seen() == (SITE.posts, SITE.uploads)
    assert build(target, environment) == []


def interrupt_restore(environment: Environment, monkeypatch: pytest.MonkeyPatch, commands: int) -> MemoryTarget | None:
    """Kill a build after this number of commands of the restore. Return the target, or None if there were fewer."""
    target, apply, run = MemoryTarget(), SiteRestored.apply, FakeShell.run
    completed = itertools.count(1)

    def run_or_stop(*arguments: Any, **options: Any) -> CommandResult:
        result = run(*arguments, **options)
        if next(completed) == commands:
            raise BuildKilled
        return result

    def apply_or_stop(action: SiteRestored) -> None:
        with monkeypatch.context() as run_patch:
            run_patch.setattr(FakeShell, "run", run_or_stop)
            apply(action)

    with monkeypatch.context() as patches:
        patches.setattr(SiteRestored, "apply", apply_or_stop)
        try:
            build(target, environment, restored=SITE)
        except BuildKilled:
            return target
    return None


def test_restore_killed_after_any_command_can_be_repeated(
    environment: Environment, monkeypatch: pytest.MonkeyPatch
) -> None:
    rejected_builds = 0
    for commands in itertools.count(1):
        target = interrupt_restore(environment, monkeypatch, commands)
        if target is None:
            break
        if target.guests[240].disk.restored.startswith("restoring"):
            before = target.copy()
            with pytest.raises(BuildFailed, match=r"the site is incomplete.*haproof restore` again"):
                build(target, environment)
            assert target == before
            rejected_builds += 1
        build(target, environment, restored=SITE)
        assert target.seen() == (SITE.posts, SITE.uploads)
    assert rejected_builds > 5


@pytest.mark.parametrize(
    "until", ["restore begun", "database and its user", "site restored", "site running", "site installed"]
)
def test_build_killed_before_or_after_restore_continues(environment: Environment, until: str) -> None:
    target = MemoryTarget()
    with pytest.raises(BuildKilled):
        build(target, environment, restored=SITE, until=until)
    if until in ("restore begun", "database and its user"):
        with pytest.raises(BuildFailed, match="the site is incomplete"):
            build(target, environment)
    build(target, environment, restored=SITE)
    assert target.seen() == (SITE.posts, SITE.uploads)
    with pytest.raises(BuildFailed, match="the target has a site"):
        build(target, environment, restored=SITE)


def test_second_restore_of_another_site_is_rejected(environment: Environment) -> None:
    target = MemoryTarget()
    with pytest.raises(BuildKilled):
        build(target, environment, restored=SITE, until="site restored")
    before = target.copy()
    with pytest.raises(BuildFailed, match=r"already has the site of an earlier restore.*run the same command without"):
        build(target, environment, restored=SavedSite({"another post"}, {"another image"}))
    assert target == before
    build(target, environment)
    assert target.seen() == (SITE.posts, SITE.uploads)


# Rejects every change of an engine, as MySQL does if NDB cannot have the table.
MYSQL = """#!/bin/sh
case "$*" in
    *CONCAT*) echo 'ALTER TABLE `wp_search` ENGINE=ndbcluster;' ;;
    *--execute*) ;;
    *--force*) cat > {folder}/rejected; exit 1 ;;
    *) cat > {folder}/imported ;;
esac
"""


def test_table_that_ndb_cannot_have_keeps_its_engine(environment: Environment, tmp_path: Path) -> None:
    (tmp_path / "mysql").write_text(MYSQL.format(folder=tmp_path))
    (tmp_path / "mysql").chmod(0o755)
    dump = "CREATE TABLE `wp_search` (\n  `a` text,\n  FULLTEXT KEY `a` (`a`)\n) ENGINE=InnoDB;\n"
    script = create_import_script(Database(environment, mock.Mock()))
    subprocess.run(["sh", "-c", f"PATH={tmp_path}:$PATH; {script}"], input=dump, text=True, check=True)
    assert (tmp_path / "imported").read_text() == dump
    assert (tmp_path / "rejected").read_text() == "ALTER TABLE `wp_search` ENGINE=ndbcluster;\n"


def test_restored_tables_on_one_machine_are_listed(environment: Environment) -> None:
    target = MemoryTarget()
    with pytest.raises(BuildKilled):
        build(target, environment, restored=SITE, until="site restored")
    target.guests[220].disk.local_tables = {"wp_search"}
    changes = build(target, environment, restored=SITE)
    assert "keep wp_search on srvdbm-sql01 only: NDB cannot have them, see docs/backups.md" in changes


@pytest.mark.parametrize("finished", [False, True], ids=["interrupted first build", "complete site"])
def test_existing_site_is_not_overwritten_by_restore(environment: Environment, *, finished: bool) -> None:
    target = MemoryTarget()
    if finished:
        build(target, environment)
    else:
        with contextlib.suppress(BuildKilled):
            build(target, environment, until="site installed")
    target.publish(3)
    before = target.copy()
    with pytest.raises(BuildFailed, match="the target has a site, and nothing is restored over it"):
        build(target, environment, restored=SITE)
    assert target == before
