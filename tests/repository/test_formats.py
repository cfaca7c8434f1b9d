"""Data of earlier formats opens whole, and that of a later one is refused.

The code of each format wrote its folder in tests/samples, from made-up measurements.
"""

import json
import re
import shutil
import sqlite3
import subprocess
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from certificate.history.archive import Archive
from certificate.record import CertificateUnreadable, Record
from chaos.evaluation.drill import evaluate_record
from chaos.faults.journal import Journal
from chaos.faults.kinds import PendingHeal
from chaos.record.history import History, HistoryError
from clients.local_state import State
from clients.ssh import CommandResult
from common.errors import ActionFailed
from common.formats import FORMAT
from environments.load import EnvironmentInvalid, load_environment, parse_environment, read_settings
from load.capacity.result import CapacityResult
from load.results import record
from load.results.objective import summarize_record
from provisioning.backup.restore import FORMAT_TAG, BackupDamaged, list_backups, restore_files
from provisioning.backup.settings import DUMP, RESTIC
from provisioning.target import survey
from provisioning.target.record import encode_text

SAMPLES = Path(__file__).parents[1] / "samples"
NEWER, UPGRADE = FORMAT + 1, "upgrade haproof"
each_format = pytest.mark.parametrize(
    "folder", [SAMPLES / f"format-{number}" for number in range(1, FORMAT)], ids=lambda folder: folder.name
)


@each_format
def test_design_opens(folder):
    settings = read_settings(folder / "seed.toml")
    settings["hypervisor"]["provider"] = "any"  # then its secrets need not exist yet
    assert len(parse_environment(settings, folder).machines) == 11


def test_lab_of_format_1_opens_with_the_lines_that_its_error_names(tmp_path, caplog):
    old = SAMPLES / "format-1/lab.toml"
    with pytest.raises(EnvironmentInvalid) as raised:
        load_environment(old)
    assert [error.key for error in raised.value.errors if "key_sha256 = " in error.message] == [
        f"{table}.packages" for table in ("edge", "helm", "kubernetes", "ndb")
    ]
    (tmp_path / "lab.toml").write_text(re.sub(r'(Release\.key")', rf'\1, key_sha256 = "{"0" * 64}"', old.read_text()))
    assert [str(network) for network in load_environment(tmp_path / "lab.toml").nfs.clients] == ["172.31.0.0/24"]
    assert "nfs.clients should be a list" in caplog.text


@pytest.mark.parametrize("number", range(3, FORMAT))
def test_lab_of_a_later_format_opens(number):
    assert len(load_environment(SAMPLES / f"format-{number}/lab.toml").machines) == 11


def test_lab_of_format_2_opens():
    assert not load_environment(SAMPLES / "format-2/lab.toml").public_side.public_forms


@each_format
def test_journal_opens(folder):
    assert Journal(folder / "broken.json").list_pending() == [PendingHeal("power cut", 121)]


@each_format
def test_drill_record_opens(folder):
    result = evaluate_record(History.read(folder / "drill"))
    (vip,) = (service for service in result.services if service.name == "vip")
    assert (round(vip.down_s), vip.allowed_s) == (6, 30)


@each_format
def test_load_records_open(folder):
    assert summarize_record(record.read(folder / "load")).failed == 3
    assert [trial.rate for trial in CapacityResult.read(folder / "capacity").searched[0].trials][-2:] == [25, 28]


@each_format
def test_history_of_runs_opens_and_takes_a_new_run(folder, tmp_path):
    with Archive.at(Path(shutil.copy(folder / "history.sqlite", tmp_path))) as archive:
        (run,) = archive.runs("lab", 5)
        assert (run.promises["P1"], run.promises["P2"], [*run.figures.values()]) == ("refuted", "proven", [46.0])
        archive.add(tmp_path, Record.read(SAMPLES / "certificate-2"))
        assert len(archive.runs("lab", 5)) == 2


@pytest.mark.skipif(not shutil.which("restic"), reason="needs restic")
def test_backup_of_format_2_is_restored(environment, tmp_path):
    repository = shutil.copytree(SAMPLES / "format-2/backups", tmp_path / "repository")
    (repository / "locks").mkdir(exist_ok=True)

    def run(script):
        restic = f"env RESTIC_PASSWORD='for this sample' restic --no-cache --repo {repository}"
        done = subprocess.run(["sh", "-c", script.replace(RESTIC, restic)], capture_output=True, text=True, check=False)
        return CommandResult(done.returncode, done.stdout, done.stderr)

    (backup,) = list_backups(run, environment.backup)
    restore_files(run, backup, f"{tmp_path}/site")
    assert backup.identity == "a" * 12
    assert Path(f"{tmp_path}/site{backup.export}/wp-content/uploads/café.txt").read_text() == "an upload\n"
    assert "CREATE TABLE wp_posts" in Path(f"{tmp_path}/site{DUMP}").read_text()


@pytest.mark.parametrize(
    ("file", "read", "error"),
    [
        ("certificate-2/certificate.json", Record.read, CertificateUnreadable),
        ("format-2/drill/history.jsonl", History.read, HistoryError),
        ("format-2/load/record.jsonl", record.read, record.RecordError),
        ("format-2/capacity/capacity.json", CapacityResult.read, record.RecordError),
    ],
)
def test_newer_record_is_refused(file, read, error, tmp_path):
    copy = Path(shutil.copy(SAMPLES / file, tmp_path))
    copy.write_text(copy.read_text().replace("{", f'{{"a new field": 1, "format": {NEWER}, ', 1))
    with pytest.raises(error, match=UPGRADE):
        read(tmp_path)


def test_newer_environment_file_is_refused(tmp_path):
    (tmp_path / "new.toml").write_text(f'format = {NEWER}\nextends = ["a new design"]')
    with pytest.raises(EnvironmentInvalid, match=UPGRADE):
        load_environment(tmp_path / "new.toml")


def test_newer_state_is_refused(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    marker = State.of("a").folder / "format"
    assert marker.read_text() == f"{FORMAT}\n"
    marker.write_text(f"{NEWER}\n")
    with pytest.raises(ActionFailed, match=UPGRADE):
        State.of("a")


def test_newer_history_is_refused(tmp_path):
    with closing(sqlite3.connect(tmp_path / "history")) as connection:
        connection.execute(f"PRAGMA user_version = {NEWER}")
    with pytest.raises(OSError, match=UPGRADE), Archive.at(tmp_path / "history"):
        pass


def test_newer_target_is_refused():
    with pytest.raises(ActionFailed, match=UPGRADE):
        survey.parse(f"format\t{NEWER}\n")


def test_newer_backup_is_refused(environment):
    row = {"short_id": "a", "time": datetime.now(UTC).isoformat(), "hostname": "b", "paths": ["/site"]}
    listed = json.dumps([row | {"tags": ["haproof", f"{FORMAT_TAG}{NEWER}"]}])
    (backup,) = list_backups(lambda _: CommandResult(0, listed, ""), environment.backup)
    with pytest.raises(BackupDamaged, match=UPGRADE):
        restore_files(pytest.fail, backup)


@pytest.mark.parametrize("title", ["Café", "a\tb", "end ", " ", "a\nsite\tb", "a\N{LINE SEPARATOR}b"])
def test_record_of_a_target_keeps_any_title(title):
    assert survey.parse(f"title\t{encode_text(title)}\n").rows == {"title": (encode_text(title),)}
    assert encode_text(title) == title or json.loads(encode_text(title)) == title
