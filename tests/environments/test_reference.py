"""The reference pages and the JSON schema of environment files match the model."""

import json
import tomllib
from collections.abc import Iterator
from typing import Any

import pytest

from environments import reference
from environments.load import FOLDER, find_environment

FILES = sorted(FOLDER.glob("*.toml"))


def test_page_and_schema_are_up_to_date() -> None:
    outdated = [
        file.name
        for file, text in (
            (reference.PAGE, reference.page()),
            (reference.SITE_PAGE, reference.render_site_page()),
            (reference.SCHEMA, json.dumps(reference.schema(), indent=2, ensure_ascii=False) + "\n"),
        )
        if file.read_text() != text
    ]
    assert not outdated, f"run `python -m environments.reference`, which writes {', '.join(outdated)}"


def test_examples_quote_keys_with_dots_and_slashes() -> None:
    page = reference.page()
    assert '{"/var/log" = 2}' in page
    assert '{"net.netfilter.nf_conntrack_tcp_timeout_syn_sent" = 3}' in page
    assert "{cluster = " in page


def test_every_key_has_a_description() -> None:
    schema = reference.schema()
    tables = {"Environment": schema, **schema["$defs"]}
    missing = [
        f"{name}.{key}"
        for name, table in tables.items()
        for key, field in table.get("properties", {}).items()
        if "description" not in field
    ]
    assert not missing, f"add Field(description=…) in environments/sections/: {', '.join(missing)}"


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_environment_file_names_its_schema_and_is_valid(file: Any) -> None:
    text = file.read_text()
    directive, path = text.splitlines()[0].split()
    assert (directive, (file.parent / path).resolve()) == ("#:schema", reference.SCHEMA)
    assert list(list_errors(tomllib.loads(text))) == []


def test_schema_rejects_a_misspelled_key_and_a_secret() -> None:
    raw = tomllib.loads(find_environment("lab").read_text())
    raw["wordpress"] |= {"replica": 3, "admin_password": "hunter2!"}
    messages = " ".join(list_errors(raw))
    assert "'replica' was unexpected" in messages
    assert "'hunter2!' does not match" in messages


def test_schema_requires_all_keys_unless_the_file_extends_others() -> None:
    raw = tomllib.loads(find_environment("lab").read_text())
    del raw["machines"][0]["vmid"], raw["nfs"]
    assert sorted(list_errors(raw)) == ["'nfs' is a required property", "'vmid' is a required property"]
    assert list(list_errors(raw | {"extends": ["seed"]})) == []


def list_errors(raw: dict[str, Any]) -> Iterator[str]:
    """Validate against the schema, and yield the messages."""
    validator = pytest.importorskip("jsonschema").Draft202012Validator(reference.schema())
    yield from (error.message for error in validator.iter_errors(raw))
