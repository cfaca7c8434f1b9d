"""Writes the dump of a small WordPress site in the layouts of several programs."""

from pathlib import Path

ID = ["`id` bigint NOT NULL"]
ADMINISTRATOR = r"'a:1:{s:13:\"administrator\";b:1;}'"
EMPTY = ("commentmeta", "comments", "links", "postmeta", "term_relationships", "term_taxonomy", "termmeta", "terms")
# The columns and the rows of each table. The first column is its key.
TABLES: dict[str, tuple[list[str], list[list[str]]]] = {
    **dict.fromkeys(EMPTY, (ID, [])),
    "options": (
        ["`option_id` bigint NOT NULL", "`option_name` varchar(191) NOT NULL", "`option_value` longtext NOT NULL"],
        [["1", "'home'", "'https://www.example.org'"], ["2", "'wp_user_roles'", "'a:0:{}'"]],
    ),
    "posts": (["`ID` bigint NOT NULL", "`post_content` longtext NOT NULL"], [["1", "'Plums are ripe'"]]),
    "usermeta": (
        ["`umeta_id` bigint NOT NULL", "`user_id` bigint NOT NULL", "`meta_key` varchar(255)", "`meta_value` longtext"],
        [["1", "1", "'wp_capabilities'", ADMINISTRATOR], ["2", "2", "'wp_capabilities'", ADMINISTRATOR]],
    ),
    "users": (["`ID` bigint NOT NULL", "`user_login` varchar(60) NOT NULL"], [["1", "'editor'"], ["2", "'gardener'"]]),
}
SAVE, RESTORE = "/*!40101 SET @OLD_SQL_MODE=@@SQL_MODE */;\n", "/*!40101 SET SQL_MODE=@OLD_SQL_MODE */;\n"
# What each program writes first, between values, and last.
LAYOUTS = {
    "mysqldump": (f"-- MySQL dump 10.13  Distrib 8.0.36\n{SAVE}", ",", f"{RESTORE}\n-- Dump completed on 2025-03-01\n"),
    "mysqldump --skip-comments": (SAVE, ",", RESTORE),
    "mariadb-dump": (
        "/*M!999999\\- enable the sandbox mode */\n-- MariaDB dump 10.19  Distrib 10.11.19-MariaDB\n",
        ",",
        "-- Dump completed on 2025-03-01\n",
    ),
    "phpMyAdmin": (f"-- phpMyAdmin SQL Dump\nSTART TRANSACTION;\n{SAVE}", ", ", f"COMMIT;\n{RESTORE}"),
    "Adminer": ("-- Adminer 4.8.1 MySQL 8.0.36 dump\nSET NAMES utf8;\n", ",\t", "-- 2025-03-01 10:00:00\n"),
    "backup plugin": ("# WordPress MySQL database migration\n/*!40101 SET NAMES utf8mb4 */;\n", ", ", "#\n"),
}


def create_tables(program: str = "mysqldump", prefix: str = "wp_") -> str:
    statements, last_statements = [], []
    for name, (columns, rows) in TABLES.items():
        table, names = f"`wp_{name}`", [column.split()[0] for column in columns]
        counter, key = f"{columns[0]} AUTO_INCREMENT", f"PRIMARY KEY ({names[0]})"
        if program == "phpMyAdmin":
            last_statements += [f"ALTER TABLE {table}\n  ADD {key}", f"ALTER TABLE {table}\n  MODIFY {counter}"]
        else:
            statements.append(f"DROP TABLE IF EXISTS {table}")
        definitions = ",\n  ".join(columns if program == "phpMyAdmin" else [counter, *columns[1:], key])
        statements.append(f"CREATE TABLE {table} (\n  {definitions}\n) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4")
        if rows:
            values = ",\n".join(f"({LAYOUTS[program][1].join(row)})" for row in rows)
            listed = "" if "dump" in program else f" ({', '.join(names)})"
            statements.append(f"INSERT INTO {table}{listed} VALUES\n{values}")
    return "".join(f"{statement};\n" for statement in statements + last_statements).replace("wp_", prefix)


def create_dump(program: str = "mysqldump", prefix: str = "wp_", more: str = "") -> str:
    """A complete dump, with the statements `more` after WordPress's tables."""
    start, _, end = LAYOUTS[program]
    return f"{start}{create_tables(program, prefix)}{more}\n{end}"


def write_site(folder: Path, dump: str | bytes, name: str = "site.sql") -> Path:
    (folder / "wp-content").mkdir(exist_ok=True)
    (folder / name).write_bytes(dump.encode(errors="surrogateescape") if isinstance(dump, str) else dump)
    return folder
