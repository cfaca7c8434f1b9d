"""Recognises the dump of another kind of database by its start."""

import re

# Files that are no SQL, by their first bytes.
SIGNATURES = {
    rb"SQLite format 3\0": "a database of SQLite",
    rb"PGDMP|toc\.dat\0": "a dump of PostgreSQL",
    rb"TAPE\0|MSSQLBAK": "a backup of SQL Server",
    rb"\x6d\xe2\x99\x81": "a dump of MongoDB",
    rb"REDIS\d{4}": "a dump of Redis",
    rb"\0\x01\0\0Standard (?:Jet|ACE) DB": "a database of Microsoft Access",
}
# What MySQL has no use for, at the start of a line or a statement.
_START = r"(?:^|;)[ \t]*"
DIALECTS = {
    "SQLite": rf"{_START}(?:PRAGMA\s+\w|BEGIN TRANSACTION;|-- (?:Adminer \S+ SQLite|phpLiteAdmin|.* with SQLiteStudio))"
    r"|\bPRIMARY KEY AUTOINCREMENT\b|\bCOLLATE NOCASE\b|\bsqlite_sequence\b|\bWITHOUT ROWID\b",
    "PostgreSQL": rf"{_START}(?:-- PostgreSQL database|-- Adminer \S+ PostgreSQL|SELECT pg_catalog\.|COPY .*FROM stdin"
    r"|SET (?:statement_timeout|client_encoding|standard_conforming_strings|search_path)\b|\\(?:connect|restrict)\s)"
    r"|\bDEFAULT nextval\(''|\bbigserial\b|\btimestamp with(?:out)? time zone\b",
    "SQL Server": rf"{_START}(?:USE \[|SET (?:ANSI_NULLS|QUOTED_IDENTIFIER|IDENTITY_INSERT)\s|CREATE TABLE \[)"
    r"|^GO\r?$|\bIDENTITY ?\(\d+, ?\d+\)",
    "Oracle": r"\bVARCHAR2\(",
}
# MySQL's own dumps say so before any text of the site can appear.
MYSQL = re.compile(
    r"(?m)^(?:-- (?:MySQL|MariaDB) dump|-- phpMyAdmin|-- Adminer \S+ (?:MySQL|MariaDB)|/\*M?!\d)|\) ENGINE="
)
QUOTED = re.compile(r"""(?s)(?:--|#)[^\n]*|'(?:\\.|[^'\\])*+'?|"(?:\\.|[^"\\])*+"?|`[^`]*+`?|/\*.*?(?:\*/|\Z)""")


def name_other_database(start: bytes) -> str:
    """What a file is, such as “a dump of SQLite”; empty if it may be MySQL's. Rows and other values are not read."""
    if name := next((name for signature, name in SIGNATURES.items() if re.match(signature, start)), ""):
        return name
    # SQL Server's Management Studio writes UTF-16.
    text = start.decode("utf-16" if start.startswith((b"\xff\xfe", b"\xfe\xff")) else "latin-1", errors="replace")
    head = re.split(r"(?im)^\s*(?:INSERT|REPLACE)\s", text, maxsplit=1)[0]
    if MYSQL.search(head):
        return ""
    head = QUOTED.sub(lambda match: match[0] if match[0].startswith("--") else "''", head)
    return next((f"a dump of {name}" for name, marks in DIALECTS.items() if re.search(marks, head, re.I | re.M)), "")
