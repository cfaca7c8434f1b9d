"""The dump of another kind of database is refused with that cause."""

import gzip
import io
import sqlite3
import zipfile
from contextlib import closing

import pytest

from common.errors import ActionFailed
from provisioning.backup.existing import read_site_folder
from tests.dumps.test_import_counts import ENVIRONMENT
from tests.support.dumps import create_dump, create_tables, write_site

with closing(sqlite3.connect(":memory:")) as database:
    database.executescript("CREATE TABLE wp_options (option_id integer); INSERT INTO wp_options VALUES (1);")
    SQLITE_TEXT, SQLITE_FILE = "\n".join(database.iterdump()), database.serialize()
POSTGRESQL = "--\n-- PostgreSQL database dump\n--\n\nSET statement_timeout = 0;\n"
SQL_SERVER = "USE [blog]\r\nGO\r\nSET ANSI_NULLS ON\r\nGO\r\nCREATE TABLE [dbo].[wp_options](\r\n"
DUMPS = [
    ("a dump of SQLite", SQLITE_TEXT.encode()),
    ("a dump of SQLite", b"PRAGMA foreign_keys=OFF;\n"),
    ("a dump of SQLite", b'CREATE TABLE "wp_options" ("option_id" integer PRIMARY KEY AUTOINCREMENT NOT NULL);'),
    ("a database of SQLite", SQLITE_FILE),
    ("a dump of PostgreSQL", POSTGRESQL.encode()),
    ("a dump of PostgreSQL", b"COPY public.wp_options (option_id) FROM stdin;\n1\n\\.\n"),
    ("a dump of PostgreSQL", b"PGDMP\x01\x0e\0\x04\x08"),
    ("a dump of PostgreSQL", b"toc.dat".ljust(257, b"\0") + b"ustar"),
    ("a dump of SQL Server", SQL_SERVER.encode()),
    ("a dump of SQL Server", SQL_SERVER.encode("utf-16")),
    ("XML, as from WordPress", b'<?xml version="1.0"?>\n<rss xmlns:wp="http://wordpress.org/export/1.2/">'),
]


def pack_zip(content):
    with zipfile.ZipFile(output := io.BytesIO(), "w") as archive:
        archive.writestr("export", content)
    return output.getvalue()


@pytest.mark.parametrize(("cause", "dump"), DUMPS, ids=[cause for cause, _ in DUMPS])
def test_other_database_is_named_whatever_its_name_and_packing(tmp_path, cause, dump):
    for name, pack in {"site.sql": bytes, "site.sql.gz": gzip.compress, "site.zip": pack_zip, "site.db": bytes}.items():
        with pytest.raises(ActionFailed, match=f"{name} cannot be imported.*\n  - it is {cause}.*$"):
            read_site_folder(ENVIRONMENT, write_site(tmp_path, pack(dump), name))
        (tmp_path / name).unlink()


def test_site_that_runs_on_sqlite_is_told_so(tmp_path):
    (tmp_path / "wp-content/database").mkdir(parents=True)
    with pytest.raises(ActionFailed, match="it is a database of SQLite; haproof imports only dumps of MySQL"):
        read_site_folder(ENVIRONMENT, write_site(tmp_path, SQLITE_FILE, "wp-content/database/.ht.sqlite"))


@pytest.mark.parametrize("has_header", [True, False])
def test_mysql_dump_that_quotes_other_databases_is_imported(tmp_path, has_header):
    quoted = f"\nPRAGMA foreign_keys=OFF;\n{POSTGRESQL}{SQL_SERVER}"
    table = f"CREATE TABLE wp_notes (`bigserial` text COMMENT '{quoted}');\nINSERT INTO wp_notes VALUES ('{quoted}');\n"
    dump = create_dump(more=table) if has_header else table + create_tables()
    assert "wp_notes" in read_site_folder(ENVIRONMENT, write_site(tmp_path, dump)).inventory.rows
