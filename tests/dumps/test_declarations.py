"""The source files of plugins say which shortened indexes a table lacks."""

import subprocess
from pathlib import Path

import pytest

from provisioning.actions.indexes import create_search_script
from provisioning.dumps.declarations import list_declarations, list_missing_keys
from provisioning.dumps.definitions import parse_table
from provisioning.dumps.tokens import Tokens

COLUMNS = "id int, Parcel int, label varchar(255), body text"
INDEX = "KEY k (parcel, label(100), body($length))"
SHORT = "KEY `k` (`Parcel`,`label`)"
# A source file, and what the table wp_notes then lacks.
SOURCES = {
    "name in a variable": (f'$sql = "CREATE TABLE $table ({COLUMNS}, {INDEX}) $collate;";', [SHORT]),
    "name in a property": (f'"CREATE TABLE IF NOT EXISTS $this->table ({INDEX}, {COLUMNS})"', [SHORT]),
    "name from a call": (f'"CREATE TABLE " . self::name() . " ({COLUMNS}, {INDEX})"', [SHORT]),
    "name in a placeholder": (f"sprintf('CREATE TABLE %s ({COLUMNS}, {INDEX})', $name)", [SHORT]),
    "name in an array": (f"""'Notes' => "({COLUMNS}, {INDEX})",""", [SHORT]),
    "later column": (f"CREATE TABLE `{{$wpdb->prefix}}notes` (parcel int, label text, body text, {INDEX})", [SHORT]),
    "joined strings": (
        '$sql = "CREATE TABLE $table (id int,\\n"; // its (first, and only) key\n'
        """$sql .= "parcel int COMMENT 'a, b (', label tinyint," . "body text, index `k`(`parcel`, `body`(9)))";""",
        ["KEY `k` (`Parcel`)"],
    ),
    "expression": (f"CREATE TABLE $t ({COLUMNS}, KEY k (parcel DESC, (id + 1), label))", ["KEY `k` (`Parcel`)"]),
    "no name": (f"CREATE TABLE $t ({COLUMNS}, KEY (parcel, body(9)), KEY (id, body(9)))", ["KEY (`Parcel`)"]),
    "declared twice": (2 * f"CREATE TABLE $t ({COLUMNS}, {INDEX});", [SHORT]),
    "named by a notice": ('"ALTER TABLE $t ADD INDEX noticed (parcel, body(9))"', ["KEY `noticed` (`Parcel`)"]),
    "named by a notice, of other columns": ('"ALTER TABLE $t ADD INDEX noticed (parcel, other(9))"', []),
    "added to an unknown table": (f'"ALTER TABLE $t ADD {INDEX}"', []),
    "other name": (f"CREATE TABLE {{$wpdb->prefix}}otes ({COLUMNS}, {INDEX})", []),
    "more columns": (f"CREATE TABLE $t ({COLUMNS}, more int, {INDEX})", []),
    "fewer columns": (f"CREATE TABLE $t (parcel int, label varchar(255), body text, {INDEX})", []),
    "unique": (f"CREATE TABLE $t ({COLUMNS}, UNIQUE {INDEX})", []),
    "for searches": (f"CREATE TABLE $t ({COLUMNS}, FULLTEXT KEY k (label, body))", []),
    "whole": (f"CREATE TABLE $t ({COLUMNS}, KEY k (parcel, label(100)))", []),
    "text first": (f"CREATE TABLE $t ({COLUMNS}, KEY k (body(9), parcel))", []),
    "present": (f"CREATE TABLE $t ({COLUMNS}, KEY Present (parcel, body(9)))", []),
    "prose": ("/** The key (parcel, body) of a note, and its index (a, ", []),
}


@pytest.mark.parametrize(("source", "missing"), SOURCES.values(), ids=SOURCES)
def test_missing_index_is_found(source: str, missing: list[str]) -> None:
    table = parse_table("wp_notes", Tokens.parse(f"({COLUMNS}, copy int INVISIBLE, KEY present (id))".encode()))
    assert [key.render() for key in list_missing_keys(table, list_declarations(source), ["noticed"])] == missing


def test_search_prints_only_sources_with_such_an_index(tmp_path: Path) -> None:
    def search() -> list[bytes]:
        script = create_search_script(str(tmp_path))
        return subprocess.run(["sh", "-c", script], capture_output=True, check=True).stdout.split(b"\0")[:-1]

    assert search() == []
    found = {"plugins/a b/'c.php": b"\xff key k (a,\nb)", "themes/t/schema.sql": b"INDEX `k`\n(`a`(9), b)"}
    others = {"plugins/d.php": b"KEY k (a), b", "plugins/e.js": b"KEY k (a, b)", "uploads/f.php": b"KEY k (a, b)"}
    for name, content in (found | others).items():
        (tmp_path / "wp-content" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "wp-content" / name).write_bytes(content)
    assert search() == [*found.values()]
