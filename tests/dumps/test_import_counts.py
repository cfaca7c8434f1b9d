"""The plan of an import counts what it takes and names the rest; the new site is compared with it."""

import os
import subprocess
import zipfile
from unittest import mock

import pytest
from rich.console import Console

from clients.ssh import CommandResult, Shell
from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from provisioning.action import Remark
from provisioning.backup import existing, settings
from provisioning.backup.content import MAC_REMARK
from provisioning.backup.existing import read_site_folder
from provisioning.backup.rebuild import SiteRestored
from provisioning.report import ProgressPrinter
from tests.support.dumps import create_dump, write_site

ENVIRONMENT = load_environment(find_environment("lab"))
OPTIONS = """INSERT INTO wp_options VALUES (3,'template','plum'),(4,'stylesheet','plum'),
    (5,'active_plugins','a:1:{i:0;s:13:"shop/shop.php";}');"""
FILES = {"themes/plum/style.css": "css", "plugins/shop/shop.php": "<?php", "uploads/2025/a b.png": "picture"}
ROWS = "0 0 0 0 0 0 0 0 5 1 2 2"  # in the order of the dump's tables


class LocalShell:
    """Runs the scripts for the file server here. MySQL takes any input, and has `rows`."""

    pipe, check = Shell.pipe, Shell.check

    def __init__(self, rows):
        self.rows = rows

    def run(self, _, script, *, stdin="", timeout_s):
        if "mysql" in script:
            script = f"cat > /dev/null; echo {self.rows}"
        source = {"input": stdin} if isinstance(stdin, str) else {"stdin": stdin}
        done = subprocess.run(["sh", "-c", script], **source, capture_output=True, text=True, check=False)
        return CommandResult(done.returncode, done.stdout, done.stderr)


def write_files(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


@pytest.fixture
def old(tmp_path, monkeypatch):
    monkeypatch.setattr(settings, "LOCK", tmp_path / "lock")
    monkeypatch.setattr(existing, "OWNER", os.getuid())
    monkeypatch.setattr("provisioning.actions.checkpoint.await_saved", mock.Mock())
    write_files(tmp_path / "old/wp-content", FILES)
    (tmp_path / "new").mkdir()
    return write_site(tmp_path / "old", create_dump(more=OPTIONS))


def restore(site, rows=ROWS):
    """Return the new site's files, which must be no links."""
    export, shell = site.folder.with_name("new"), LocalShell(rows)
    record, database = mock.Mock(source=site), mock.Mock(shell=shell, environment=ENVIRONMENT, create_statement="")
    record.survey.shell, record.survey.environment.nfs.export, database.site = shell, export, ENVIRONMENT.wordpress
    record.survey.environment.nfs.server, database.nodes, database.account = None, [database], "`wordpress`@`%`"
    try:
        SiteRestored(record, database).apply()
    except ActionFailed:
        record.write.assert_not_called()
        raise
    paths = [*(export / "wp-content").rglob("*")]
    assert not any(path.is_symlink() for path in paths)
    return {str(path.relative_to(export / "wp-content")): path.read_text() for path in paths if path.is_file()}


@pytest.mark.parametrize("name", ["wp-content", "wp-content/uploads", "wp-content/themes"])
def test_linked_folder_is_copied_with_its_files(old, name):
    shared = (old / name).rename(old.with_name("shared"))
    (old / name).symlink_to(shared)
    site = read_site_folder(ENVIRONMENT, old)
    assert site.remarks[0] == f"copy {shared} in place of the link {name}"
    assert site.remarks[1].startswith("keep no access rules of the site's root: copy its .htaccess")
    assert site.remarks[3].startswith("take 3 files of 15 bytes, and 10 rows in 12 tables; then compare")
    assert restore(site) == FILES


def test_each_file_is_copied_or_named(old):
    content, odd = old / "wp-content", {"uploads/-a\nb\udce4*": "1", f"uploads/{'ä' * 120}/object-cache.php": "2"}
    write_files(content, {**odd, "object-cache.php": "redis", "db.php": "define('SQLITE_DB_DROPIN_VERSION', 1)"})
    write_files(old, {"wp-config.php": "", ".htaccess": "", "downloads/a.pdf": "", "wp-login.php": ""})
    links = {"gone": "/old/server", "loop": "..", "root": "/", "self": "self", "a.txt": "../wp-config.php"}
    for name, target in {**links, "b.txt": "../site.sql", "current": "themes/plum"}.items():
        (content / name).symlink_to(target)
    (content / "hard.css").hardlink_to(content / "themes/plum/style.css")
    os.mkfifo(content / "pipe")
    site = read_site_folder(ENVIRONMENT, old)
    assert restore(site) == {**FILES, **odd, "current/style.css": "css", "hard.css": "css"}
    assert {remark.split()[2].rstrip(":") for remark in site.remarks if remark.startswith("leave out")} == {
        *(f"wp-content/{name}" for name in (*links, "b.txt", "pipe", "object-cache.php", "db.php")),
        *("wp-config.php", ".htaccess", "downloads", "WordPress's"),
    }


@pytest.mark.parametrize(
    ("code", "start"), [("Plugin Name: HyperDB", "leave out"), ("PG4WP_ROOT", "leave out"), ("class QM_DB", "keep")]
)
def test_db_php_stays_only_if_it_uses_the_imported_database(old, code, start):
    (old / "wp-content/db.php").write_text(code)
    assert read_site_folder(ENVIRONMENT, old).remarks[0].startswith(f"{start} wp-content/db.php: ")


@pytest.mark.parametrize(
    ("name", "target", "cause"),
    [
        ("languages", "/old/server", "which is missing; copy that folder here"),
        ("languages", "/", "which contains it"),
        ("uploads/keys", "../../../new", "outside of the site"),
    ],
)
def test_link_that_would_lose_or_publish_files_is_refused(old, name, target, cause):
    (old / "wp-content" / name).symlink_to(target)
    with pytest.raises(ActionFailed, match=f"nothing was changed:\n  - wp-content/{name} is a link to .*{cause}.*$"):
        read_site_folder(ENVIRONMENT, old)


def test_missing_theme_plugin_and_uploads_are_named(tmp_path):
    dump = create_dump(more=f"{OPTIONS}INSERT INTO wp_options VALUES (6,'upload_path','/srv/media');")
    remarks = "\n".join(read_site_folder(ENVIRONMENT, write_site(tmp_path, dump)).remarks)
    for part in ("the active theme plum", "the active plugin shop/shop.php", "the uploads in /srv/media", "0 files"):
        assert part in remarks


def test_import_that_differs_from_its_plan_is_not_finished(old):
    site = read_site_folder(ENVIRONMENT, old)
    with pytest.raises(ActionFailed, match="differs from the plan: wp_options has 4 rows instead of 5"):
        restore(site, ROWS.replace("5", "4"))
    (old / "wp-content/themes/plum/style.css").write_text("")
    with pytest.raises(ActionFailed, match=r"the plan has 3 files of 15 bytes, but .* has 3 files of 12 bytes"):
        restore(site)


def test_replaced_rows_are_no_loss(old):
    write_site(old, create_dump(more=f"{OPTIONS}REPLACE INTO wp_posts VALUES (1,'again');"))
    assert restore(read_site_folder(ENVIRONMENT, old)) == FILES


def test_build_prints_remarks_however_many(capsys):
    ProgressPrinter(Console()).end("site restored", ["a step", *[Remark("leave out a file")] * 9], 1)
    assert capsys.readouterr().out.splitlines()[1:] == ["    leave out a file"] * 9


@pytest.mark.parametrize("member", ["", "site.sql", "backup/site"])
def test_attributes_of_macos_are_no_dump_and_no_plugin(old, member):
    attributes, (dump,) = "\0\5\x16\7\0\2\0\0Mac OS X        ", old.glob("*.sql*")
    if member:
        with zipfile.ZipFile(old / "site.zip", "w") as archive:
            archive.write(dump, member)
            for name in ("._site.sql", "__MACOSX/._site.sql", "backup/.DS_Store", "backup/"):
                archive.writestr(name, attributes)
        dump.unlink()
    names = ("._site.sql", "._site.zip", ".DS_Store", "wp-content/mu-plugins/._a.php", "wp-content/._mu-plugins")
    write_files(old, dict.fromkeys(names, attributes) | {"wp-content/uploads/._own.txt": "text"})
    site = read_site_folder(ENVIRONMENT, old)
    assert (site.dump.name, site.inventory.files) == ("site.zip" if member else dump.name, len(FILES) + 1)
    assert [remark for remark in site.remarks if "._" in remark or "DS_Store" in remark] == [MAC_REMARK]
