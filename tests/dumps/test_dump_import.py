"""A folder with a dump is imported with its rows unchanged, or refused with the cause."""

import bz2
import gzip
import io
import lzma
import subprocess
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

from common.errors import ActionFailed
from environments.load import find_environment, load_environment
from provisioning.backup.existing import read_site_folder
from provisioning.backup.rebuild import find_source
from provisioning.dumps import unpack
from provisioning.dumps.findings import Findings
from provisioning.dumps.output import write_sql
from provisioning.dumps.plan import plan_import
from tests.support.dumps import ADMINISTRATOR, LAYOUTS, create_dump, create_tables, write_site

ENVIRONMENT = load_environment(find_environment("lab"))
DUMP = create_dump()
NOTES = "CREATE TABLE wp_notes (id int, note text);\n"


def convert(dump: bytes, findings: Findings, administrator: str = "") -> bytes:
    return b"".join(write_sql([dump], plan_import([dump], findings, administrator)))


def import_dump(dump: str) -> tuple[str, Findings]:
    findings = Findings()
    sql = convert(dump.encode(errors="surrogateescape"), findings, "editor")
    assert findings.problems == []
    return sql.decode(errors="surrogateescape"), findings


def pack_zip(data: bytes, *names: str) -> bytes:
    with zipfile.ZipFile(buffer := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        for name in names or ["site.sql"]:
            archive.writestr(name, data)
    return buffer.getvalue()


PACKERS: dict[str, Callable[[bytes], bytes]] = {
    "site.sql.gz": gzip.compress,
    "a-db.gz": gzip.compress,
    "site.sql.bz2": bz2.compress,
}
PACKERS |= {"site.sql.xz": lzma.compress, "site.sql.zip": pack_zip, "site.sql": gzip.compress}


@pytest.mark.parametrize("program", LAYOUTS)
@pytest.mark.parametrize("prefix", ["wp_", "k7x_", "wp_shop_", ""])
def test_every_layout_and_prefix_gives_the_same_site(program: str, prefix: str) -> None:
    sql, findings = import_dump(create_dump(program, prefix))
    assert sql == import_dump(DUMP)[0]
    assert "INSERT INTO `wp_posts` (`ID`,`post_content`) VALUES\n(1,'Plums are ripe');\n" in sql
    assert "  `user_login` varchar(60) NOT NULL,\n  PRIMARY KEY (`ID`)\n) ENGINE=ndbcluster" in sql
    assert (findings.home, findings.has_administrator) == ("https://www.example.org", True)
    assert any("no mark at the end" in remark for remark in findings.remarks) == (program == "backup plugin")


@pytest.mark.parametrize("program", [program for program in LAYOUTS if program != "backup plugin"])
def test_dump_that_ends_after_any_earlier_line_is_refused(program: str) -> None:
    lines = create_dump(program, more=f"{NOTES}INSERT INTO wp_notes VALUES (1,'a');").encode().splitlines(keepends=True)
    for count in range(3, len(lines)):
        plan_import(lines[:count], findings := Findings())
        assert "cut off" in findings.problems[0], lines[count - 1]


@pytest.mark.parametrize("name", PACKERS)
def test_packed_dump_is_imported_unless_it_is_cut_off(tmp_path: Path, name: str) -> None:
    packed = PACKERS[name](b"\xef\xbb\xbf" + DUMP.replace("\n", "\r\n").encode())
    site = read_site_folder(ENVIRONMENT, write_site(tmp_path, packed, name))
    plan = plan_import(unpack.read_chunks(site.dump), Findings())
    assert b"".join(write_sql(unpack.read_chunks(site.dump), plan)).decode() == import_dump(DUMP)[0]
    with pytest.raises(ActionFailed, match="cut off or damaged"):
        read_site_folder(ENVIRONMENT, write_site(tmp_path, packed[:-30], name))


REFUSED: dict[str, str | bytes] = {
    "database orchard_staging, after orchard": create_dump(more=f"USE `orchard_staging`;\n{create_tables()}").replace(
        "DROP", "USE `orchard`;\nDROP", 1
    ),
    "replaces the table wp_commentmeta": DUMP + DUMP,
    "creates the table wp_notes a second time": create_dump(more=NOTES + NOTES),
    "replaces the table wp_posts": create_dump(more="TRUNCATE wp_posts;"),
    r"prefixes wp_ \(https://www.example.org\) and live_": create_dump(more=create_tables(prefix="live_")),
    "multisite .* single sites only": create_dump(
        more=f"CREATE TABLE wp_blogs (id int);{create_tables(prefix='wp_2_')}"
    ),
    "a table wp_posts beside": create_dump(prefix="k7x_", more="CREATE TABLE wp_posts (id int);"),
    "editor is not an administrator": DUMP.replace(ADMINISTRATOR, r"'a:1:{s:10:\"subscriber\";b:1;}'", 1),
    "no user editor; set wordpress.admin_user .*: another": DUMP.replace("'editor'", "'another'"),
    "lacks the tables wp_usermeta, wp_users": create_dump("backup plugin").partition("DROP TABLE IF EXISTS `wp_u")[0],
    "lacks the keys of": create_tables("phpMyAdmin").partition("ALTER")[0],
    "no tables of WordPress": "",
    "UTF-16": DUMP.encode("utf-16"),
    "encoded as UTF-16": DUMP.encode("utf-16-le"),
    "wp_posts.post_content that is not UTF-8": DUMP.replace("Plums", "Äpfel").encode("latin1"),
    "packed with zstd": b"\x28\xb5\x2f\xfd",
    "it has a.sql, b.sql": pack_zip(DUMP.encode(), "a.sql", "b.sql"),
    "line 1 has an error .* Lost connection": f"mysqldump: Error 2013: Lost connection\n{DUMP}",
    "has a view": create_dump(more="/*!50001 CREATE VIEW `v` AS SELECT 1 */;"),
    "has a trigger": create_dump(
        more="DELIMITER ;;\n/*!50003 CREATE*/ /*!50017 DEFINER=`a`@`b`*/ /*!50003 TRIGGER t AFTER INSERT ON a */;;"
    ),
    "has 'UPDATE', which haproof does not import": create_dump(more="UPDATE wp_users SET ID = 3;"),
    "has 'DROP', which": create_dump(more="ALTER TABLE wp_users DROP PRIMARY KEY;"),
    "command of the mysql client": create_dump(more="\\q\n;"),
    "1 values for 2 columns of wp_posts": create_dump(more="INSERT INTO wp_posts VALUES (2);"),
    "uses the table wp_notes, which": create_dump(more="INSERT INTO wp_notes VALUES (2);"),
    "NO_BACKSLASH_ESCAPES": f"SET sql_mode = 'NO_BACKSLASH_ESCAPES';{DUMP}",
    "character set 'sjis'": f"SET NAMES sjis;{DUMP}",
    r"wp_\\x1b\[31mlog has a control character": create_dump(more="CREATE TABLE `wp_\x1b[31mlog` (a text);"),
    "XML, as from WordPress's Tools > Export; export the database as SQL": '<?xml version="1.0"?>\n<rss></rss>',
    "a web page": "\n<!DOCTYPE html><title>Log in</title>",
    "cut off or damaged: what starts": f"{create_tables()}<br />\n<b>Fatal error</b>: Maximum execution time",
}
NOT_OF_THE_OLD_SITE = ("multisite", "editor", "UTF-16", "zstd", "a.sql", "XML", "web page")


@pytest.mark.parametrize("cause", REFUSED)
def test_dump_is_refused_with_one_cause(tmp_path: Path, cause: str) -> None:
    ending = "$" if any(word in cause for word in NOT_OF_THE_OLD_SITE) else "\nCorrect"
    with pytest.raises(ActionFailed, match=f"nothing was changed:\n  - .*{cause}.*{ending}"):
        read_site_folder(ENVIRONMENT, write_site(tmp_path, REFUSED[cause]))


@pytest.mark.parametrize(("kind", "loss"), [("FULLTEXT", "MATCH will fail"), ("SPATIAL", "will be slower")])
def test_search_index_is_left_out_and_the_plan_names_the_loss(tmp_path: Path, kind: str, loss: str) -> None:
    dump = create_dump(more=f"ALTER TABLE wp_posts ADD {kind} KEY `f\x1b` (post_content);")
    assert import_dump(dump)[0] == import_dump(DUMP)[0]
    remark = read_site_folder(ENVIRONMENT, write_site(tmp_path, dump)).remarks[0]
    assert remark.startswith(rf"leave out the {kind} index f\x1b of wp_posts")
    assert loss in remark


def test_many_problems_fit_on_a_screen(tmp_path: Path) -> None:
    dump = create_dump(more="".join(f"CREATE TABLE t{number} (a int, KEY (b));" for number in range(50)))
    with pytest.raises(ActionFailed, match=r"changed:(\n.*){7}\n  - and 43 more\nCorrect"):
        read_site_folder(ENVIRONMENT, write_site(tmp_path, dump))


@pytest.mark.parametrize(("name", "cause"), [("old-stie", "was not found"), ("site.sql", "is a file")])
def test_wrong_folder_is_not_taken_for_a_backup(tmp_path: Path, name: str, cause: str) -> None:
    (tmp_path / "site.sql").touch()
    with pytest.raises(ActionFailed, match=f"{name} {cause}; expected a folder with wp-content"):
        find_source(ENVIRONMENT, str(tmp_path / name))


def test_dump_above_the_limit_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unpack, "DUMP_GIB_MAX", 0)
    with pytest.raises(ActionFailed, match="more than 0 GiB"):
        read_site_folder(ENVIRONMENT, write_site(tmp_path, DUMP))


def test_statements_about_the_old_server_are_left_out() -> None:
    start = (
        "mysqldump: [Warning] Using a password on the command line interface can be insecure.\n"
        "/*!999999\\- enable the sandbox mode */\nSET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ 'a:1-5,\nb:1-7';\n"
        "CREATE DATABASE /*!32312 IF NOT EXISTS*/ `blog`;\nUSE `blog`;\n/*!50717 PREPARE s FROM @rocksdb */;\n"
    )
    sql, findings = import_dump(start + DUMP)
    assert sql == import_dump(DUMP)[0]
    assert findings.remarks == ["leave out a warning in line 1"]


def test_only_names_that_wordpress_builds_get_the_new_prefix() -> None:
    more = (
        "INSERT INTO k7x_options VALUES (3,'k7x_color','k7x_user_roles');"
        "INSERT INTO k7x_usermeta VALUES (3,3,'wp_capabilities','from an earlier prefix');"
        "INSERT INTO k7x_posts VALUES (2,'`k7x_posts` k7x_capabilities');"
        "CREATE TABLE other (id bigint, FOREIGN KEY (id) REFERENCES k7x_posts (ID));"
    )
    sql, findings = import_dump(create_dump(prefix="k7x_", more=more))
    assert "(3,'k7x_color','k7x_user_roles')" in sql
    assert "(3,3,'k7x_capabilities','from an earlier prefix')" in sql
    assert "(2,'`k7x_posts` k7x_capabilities')" in sql
    assert "`other` (\n  `id` bigint,\n  FOREIGN KEY (`id`) REFERENCES `wp_posts`" in sql
    assert "keep the names of the settings k7x_color:" in findings.remarks[1]


def test_rows_keep_their_character_set_and_time_zone() -> None:
    more = (
        f"SET NAMES latin1, time_zone = '+02:00'; SET @saved = @@character_set_client, character_set_client = utf8;"
        f"{NOTES}SET character_set_client = @saved; INSERT INTO wp_notes VALUES (1,'\udcc4pfel');"
    )
    last_lines = import_dump(create_dump(more=more))[0].splitlines()[-4:]
    assert last_lines[0] == "SET NAMES latin1;"
    assert last_lines[1].startswith("SET time_zone = '+02:00'")
    assert last_lines[3] == "(1,'\udcc4pfel');"


def test_values_of_generated_columns_are_left_to_mysql() -> None:
    sql, _ = import_dump(create_dump(more="CREATE TABLE t (a int, b int AS (a) PERSISTENT); INSERT t VALUES (1,1);"))
    assert sql.endswith("(1,DEFAULT);\n")


def test_plan_names_the_memory_and_rows_come_in_batches(tmp_path: Path) -> None:
    dump = create_dump(more=NOTES + "".join(f"INSERT INTO wp_notes VALUES ({n},'a');" for n in range(1200)))
    assert import_dump(dump)[0].count("INSERT INTO `wp_notes`") == 3
    remark = read_site_folder(ENVIRONMENT, write_site(tmp_path, dump)).remarks[0]
    assert remark.endswith("MiB of memory on each data node, of 128 MiB")
    small = ENVIRONMENT.model_copy(update={"ndb": ENVIRONMENT.ndb.model_copy(update={"data_memory_mib": 4})})
    assert "first raise ndb.data_memory_mib to" in read_site_folder(small, tmp_path).remarks[0]


def test_command_prints_the_dump_unless_it_has_changed_since_the_plan(tmp_path: Path) -> None:
    site = read_site_folder(ENVIRONMENT, write_site(tmp_path, DUMP.replace("www.example", "blog.example")))
    assert site.remarks[0].startswith("keep links to https://blog.example.org in posts; they work if blog.example.org")
    done = subprocess.run(site.create_dump_command(), capture_output=True, check=True)
    assert done.stdout == convert(b"".join(unpack.read_chunks(site.dump)), Findings())
    write_site(tmp_path, DUMP.partition("-- Dump completed")[0])
    done = subprocess.run(site.create_dump_command(), capture_output=True, check=False)
    assert (done.returncode, done.stdout) == (1, b"")
    assert b"cut off" in done.stderr


def test_plan_names_dumps_and_logs(tmp_path: Path) -> None:
    write_site(tmp_path, DUMP)
    for name in ("debug.log", "old.SQL.gz", "catalog.pdf", "a.log.png"):
        (tmp_path / "wp-content" / name).touch()
    remark = "copy dumps and logs, which visitors cannot download: wp-content/debug.log, wp-content/old.SQL.gz"
    assert remark in read_site_folder(ENVIRONMENT, tmp_path).remarks


@pytest.mark.parametrize(
    "start",
    [
        "Enter password: \r\n",
        "Enter password: ",
        "[sudo] password for me: Enter password: mysqldump: [Warning] a deprecated option\n",
        'Defaulted container "mysql" out of: mysql, init (init)\n',
        "stdin: is not a tty\n",
    ],
)
def test_prompt_is_left_out_and_hides_no_cut(start: str) -> None:
    sql, findings = import_dump(f"{start}{DUMP}Connection to old.example.org closed.\r\n")
    assert (sql, findings.remarks[0][:30]) == (import_dump(DUMP)[0], "leave out a warning in line 1,")
    plan_import([(start + DUMP.partition("-- Dump completed")[0]).encode()], findings := Findings())
    assert "Dump completed" in findings.problems[0]


def test_all_in_one_dump_gets_its_names_and_empty_values_back(tmp_path: Path) -> None:
    more = """INSERT INTO SERVMASK_PREFIX_options VALUES (3,'SERVMASK_PREFIX_page_for_privacy_policy','0x'),
        (4,'template',''),(5,'SERVMASK_PREFIX_color','new'),(6,'wp_color','old');
        INSERT INTO SERVMASK_PREFIX_usermeta VALUES (3,1,'SERVMASK_PREFIX_it''s',0x),(4,1,'b',0x32);"""
    dump = create_dump("backup plugin", "SERVMASK_PREFIX_", more)
    sql, remarks = import_dump(dump)[0], "\n".join(read_site_folder(ENVIRONMENT, write_site(tmp_path, dump)).remarks)
    for row in ("(2,'wp_user_roles',", "(3,'wp_page_for_privacy_policy','0x')", "(3,1,'wp_it''s','')", "'b',0x32)"):
        assert row in sql
    assert sql.count("SERVMASK") == 1
    assert "keep the names of the settings SERVMASK_PREFIX_color:" in remarks
    assert "without a theme: the dump names none (All-in-One" in remarks
    assert "without active plugins: the dump names none (All-in-One" in remarks
