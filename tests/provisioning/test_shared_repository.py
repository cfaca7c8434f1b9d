"""Two targets share one restic repository.

Each file server runs the files of `create_backup_files`, with their paths moved into a temporary folder. It has its own
host name and process ids, as a machine has. Only mysqldump is a stand-in.
"""

import json
import os
import re
import shutil
import signal
import stat
import subprocess
import tomllib
from contextlib import contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from unittest import mock

import pytest

from clients.ssh import CommandResult
from common.poll import poll
from environments.load import find_environment
from environments.model import Environment
from environments.roles import Role
from provisioning.backup.declared import BackupsDeclared
from provisioning.backup.restore import list_backups, restore_files
from provisioning.backup.settings import DONE, DUMP, FOLDER, RESTIC, create_backup_files
from tests.support.restic import create_repository

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("restic"), reason="needs restic")]
MACHINE = ("unshare", "--user", "--map-root-user", "--uts", "--pid", "--fork", "--kill-child")
PASSWORD, TIMEOUT_S = "for this case", 300
# The script that earlier versions have installed.
FORMER_SCRIPT = """#!/bin/sh
set -eu
mkdir -p "$(dirname {dump})"
{restic} unlock --quiet
mysqldump > {dump}
{restic} backup --quiet --host {host} --tag haproof {dump} {export}
{restic} forget --quiet --host {host} --tag haproof --group-by host --prune --keep-within 7d --keep-daily 7
touch {done}
"""


class FileServer:
    """The file server of one target, in a folder."""

    def __init__(self, folder, identity, host_name=""):
        settings = tomllib.loads(find_environment("seed").read_text())
        self.repository = folder / "repository"
        settings["backup"] = {"repository": str(self.repository), "password": "env:HAPROOF_BACKUP_PASSWORD"}
        self.root, self.environment = folder / identity, Environment.model_validate(settings).identified(identity)
        self.host_name = host_name or self.environment.with_role(Role.NFS)[0].name
        self.export, self.done = Path(self.move(self.environment.nfs.export)), Path(self.move(DONE))
        self.install()
        self.write(f"{self.environment.nfs.export}/index.php", identity)
        self.write("bin/mysqldump", '#!/bin/sh\ndate +%N\ndate -u "+-- Dump completed on %F %T"\n')
        self.write("bin/restic", f'#!/bin/sh\nexec {shutil.which("restic")} --limit-upload 4096 "$@"\n')
        self.variables = {"PATH": f"{self.root}/bin:{os.environ['PATH']}", "RESTIC_PACK_SIZE": "4"}

    def move(self, text):
        """The text with this server's folder before each of the machine's paths."""
        paths = rf"/(?:etc|run|var/lib|var/cache)/haproof|{re.escape(self.environment.nfs.export)}"
        return re.sub(paths, lambda match: f"{self.root}{match[0]}", text)

    def write(self, path, text):
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        file.chmod(0o700)

    def install(self):
        for path, text in create_backup_files(self.environment, self.environment.backup).items():
            self.write(path, self.move(text))

    def install_former_version(self):
        variables = f"RESTIC_REPOSITORY={self.repository} RESTIC_PASSWORD='{PASSWORD}'"
        self.write(RESTIC, f'#!/bin/sh\n{variables} exec restic --no-cache "$@"\n')
        host, export = self.environment.identity, self.environment.nfs.export
        script = FORMER_SCRIPT.format(restic=RESTIC, dump=DUMP, done=DONE, host=host, export=export)
        self.write(f"{FOLDER}/backup", self.move(script))

    def run(self, script, *, check=False):
        command = ["sh", "-c", self.move(script)]
        done = subprocess.run(
            command, env=self.variables, capture_output=True, text=True, timeout=TIMEOUT_S, check=check
        )
        return CommandResult(done.returncode, done.stdout, done.stderr)

    @contextmanager
    def running(self, command=f"{FOLDER}/backup", used_process_ids=0):
        """Start what the timer starts. With `used_process_ids`, two machines' restic have different ids."""
        script = f"hostname {self.host_name}; for _ in $(seq {used_process_ids}); do (:); done; {command}; exit $?"
        with (self.root / "log").open("w") as log:
            process = subprocess.Popen(
                [*MACHINE, "sh", "-ec", self.move(script)],
                env=self.variables,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        try:
            yield process
        finally:
            process.kill()
            process.wait()

    @contextmanager
    def paused_in_upload(self, size_mib):
        """A backup that has uploaded some packs, as on a slow line. Yields its process and these packs."""
        (self.export / "video.mp4").write_bytes(os.urandom(size_mib * 2**20))
        before = self.list_packs()
        with self.running(used_process_ids=300) as process:
            poll("an upload", lambda: bool(self.list_packs() - before), timeout_s=TIMEOUT_S, interval_s=0.05)
            os.killpg(process.pid, signal.SIGSTOP)
            self.write("bin/restic", f'#!/bin/sh\nexec {shutil.which("restic")} "$@"\n')  # later runs are fast
            yield process, self.list_packs() - before

    def back_up(self):
        with self.running() as process:
            return process.wait(TIMEOUT_S)

    @property
    def log(self):
        return (self.root / "log").read_text()

    def list_packs(self):
        """Packs whose upload has ended: restic makes them read-only last, and uploads one again if that fails."""
        named = (file for file in self.repository.glob("data/*/*") if re.fullmatch(r"[0-9a-f]{64}", file.name))
        return {file for file in named if not file.stat().st_mode & stat.S_IWUSR}

    def count_backups(self, host):
        return len(json.loads(self.run(f"{RESTIC} snapshots --json --no-lock --host {host}", check=True).stdout))

    def create_old_backups(self, whose):
        """Nothing is pruned unless a backup is due for deletion."""
        day = datetime.now().astimezone() - timedelta(days=30)
        for hour in (10, 11, 12):
            when = f"--time '{day:%F} {hour}:00:00'"
            self.run(f"{RESTIC} backup {whose} {when} {self.environment.nfs.export}", check=True)

    def assert_restores(self):
        backups = list_backups(self.run, self.environment.backup)
        newest = next(backup for backup in backups if backup.identity == self.environment.identity)
        restore_files(self.run, newest, str(self.root / "restored"))
        for file in self.export.iterdir():
            assert Path(f"{self.root}/restored{file}").read_bytes() == file.read_bytes()


def resume(process):
    os.killpg(process.pid, signal.SIGCONT)
    return process.wait(TIMEOUT_S)


@pytest.fixture
def first(tmp_path, monkeypatch):
    monkeypatch.setenv("HAPROOF_BACKUP_PASSWORD", PASSWORD)
    monkeypatch.setenv("HAPROOF_WORDPRESS_DB_PASSWORD", PASSWORD)
    create_repository(tmp_path / "repository", PASSWORD)
    return FileServer(tmp_path, "a" * 12)


@pytest.fixture
def second(first, tmp_path):
    """A target with a backup that is due for deletion."""
    server = FileServer(tmp_path, "b" * 12)
    server.create_old_backups(f"--host {server.environment.identity} --tag haproof")
    return server


@pytest.mark.parametrize("host_name", ["srv-nfs01", "srv-nfs02"])
def test_overlapping_backups_lose_nothing(first, second, host_name):
    second.host_name = host_name
    second.create_old_backups("--host laptop")
    with first.paused_in_upload(32) as (slow, uploaded):
        assert second.back_up() == 0, second.log
        assert uploaded <= first.list_packs()
        assert "the next backup deletes the old ones" in second.log
        assert resume(slow) == 0, first.log
    for server in (first, second):
        assert server.done.exists()
        server.assert_restores()
    assert second.count_backups("b" * 12) == 4
    assert second.back_up() == 0
    assert second.count_backups("b" * 12) < 5
    assert first.count_backups("laptop") == 3


@pytest.mark.parametrize("former", ["uploading", "pruning"])
def test_target_with_the_former_script_shares_the_repository(first, second, former):
    (first if former == "uploading" else second).install_former_version()
    with first.paused_in_upload(12) as (slow, uploaded):
        second.back_up()
        assert uploaded <= first.list_packs()
        assert resume(slow) == 0, first.log
    first.assert_restores()
    second.assert_restores()


def test_build_replaces_the_former_script_and_keeps_its_backups(first):
    first.install_former_version()
    assert first.back_up() == 0
    first.write("bin/systemctl", "#!/bin/sh\n")
    shell = mock.Mock(run=lambda _, script: first.run(script))
    action = BackupsDeclared(first.environment, first.environment.backup, shell, lambda: [action.machine])
    assert {f"write {path} on srv-nfs01" for path in (RESTIC, f"{FOLDER}/backup")} <= set(action.pending())
    first.install()
    first.assert_restores()
    assert first.back_up() == 0
    assert first.count_backups("a" * 12) == 2


def test_backup_whose_upload_was_deleted_is_made_again(first, second):
    """Any restic may remove a lock that was not renewed for 30 minutes, as during an outage of the line."""
    with first.paused_in_upload(16) as (slow, uploaded):
        (lock,) = first.repository.glob("locks/*")
        removed = lock.rename(first.root / "lock")
        assert second.back_up() == 0
        removed.rename(lock)  # else restic would try for a minute to remove it
        assert not uploaded & first.list_packs()
        assert resume(slow) == 0, first.log
    assert "making the backup again" in first.log
    first.assert_restores()
    first.run(f"{RESTIC} check --read-data", check=True)


def test_damaged_repository_is_reported_and_gets_a_good_backup(first):
    first.create_old_backups(f"--host {first.environment.identity} --tag haproof")
    for pack in first.list_packs():
        pack.unlink()
    (first.export / "new.png").write_text("an image")
    assert first.back_up() == 1
    assert "the repository has failed its check" in first.log
    assert not first.done.exists()
    assert first.count_backups("a" * 12) == 4
    first.assert_restores()


def test_lock_of_a_killed_backup_is_removed(first):
    with first.paused_in_upload(8):
        pass
    assert list(first.repository.glob("locks/*"))
    (first.export / "video.mp4").unlink()
    assert first.back_up() == 0, first.log
    assert not list(first.repository.glob("locks/*"))


def test_exclusive_lock_delays_a_backup_and_no_restore(first, second):
    assert first.back_up() == 0
    with second.running(f"{RESTIC} --no-cache --limit-download 1 check --read-data") as exclusive:
        poll("its lock", lambda: any(first.repository.glob("locks/" + "?" * 64)), timeout_s=TIMEOUT_S, interval_s=0.01)
        os.killpg(exclusive.pid, signal.SIGSTOP)
        first.assert_restores()
        with first.running() as waiting:
            poll("an attempt", lambda: "already locked" in first.log, timeout_s=TIMEOUT_S, interval_s=0.05)
            assert not Path(first.move(DUMP)).exists(), "a dump keeps the site's writes waiting"
            second.run(f"{RESTIC} unlock --remove-all", check=True)
            assert waiting.wait(TIMEOUT_S) == 0, first.log
    assert first.count_backups("a" * 12) == 2
