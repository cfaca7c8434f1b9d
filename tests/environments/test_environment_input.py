"""How an environment file is found, and what its errors look like."""

from pathlib import Path
from unittest import mock

import pytest

from environments.load import FOLDER, EnvironmentInvalid, find_environment, load_environment
from environments.model import Environment
from environments.patterns import describe_pattern
from environments.site import ExistingSite
from environments.text import read_toml
from environments.validation import check_secrets


@pytest.fixture(autouse=True)
def _work_in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("name", ["shop", "./shop", "shop.v2", "shop/main"])
def test_file_is_found_without_its_ending(name):
    Path("shop").mkdir()
    Path(f"{name}.toml").touch()
    assert find_environment(name) == Path(f"{name}.toml")


def test_extended_file_is_found_without_its_ending():
    Path("base.toml").write_text('extends = ["lab"]\nname = "base"')
    Path("shop.toml").write_text('extends = ["base"]')
    assert load_environment(Path("shop.toml")).name == "base"


def test_built_in_name_keeps_its_meaning_beside_a_file():
    Path("lab.toml").touch()
    assert (find_environment("lab"), find_environment("lab.toml")) == (FOLDER / "lab.toml", Path("lab.toml"))


@pytest.mark.parametrize("name", ["shop", "shop.toml", "shop" * 99], ids=["name", "file", "too long"])
def test_missing_file_is_named_as_it_was_typed(name):
    with pytest.raises(EnvironmentInvalid, match=r"^(shop)+\.toml: file: no such file"):
        find_environment(name)


def refuse(text):
    Path("shop.toml").write_text(f'extends = ["lab"]\n{text}\n')
    with pytest.raises(EnvironmentInvalid) as raised:
        load_environment(Path("shop.toml"))
    return str(raised.value)


@pytest.mark.parametrize("part", ["a", '"a#"', " 'a' "])
@pytest.mark.parametrize("line", ["KEY = 1", "[KEY]", "[[KEY]]", "a = { KEY = 1 }"])
def test_key_with_thousands_of_parts_never_reaches_the_parser(line, part, monkeypatch):
    monkeypatch.delattr("tomllib.loads")
    assert "a key of more than 20 parts" in refuse(line.replace("KEY", ".".join([part] * 20000)))


@pytest.mark.parametrize("quote", ['"', "'", '"' * 3, "'" * 3])
def test_texts_and_comments_may_have_many_dots(quote):
    dots = "a." * 50
    Path("a.toml").write_text(f"a = {quote}{dots}{quote} # {dots}\nb = [{'1.5, ' * 50}]")
    assert read_toml(Path("a.toml")) == {"a": dots, "b": [1.5] * 50}


def test_message_is_printable_and_short():
    assert refuse(r'"a\u001b[2J\n" = 1').startswith(r"shop.toml: a\x1b[2J\n: unknown key")
    assert len(refuse(f"{'a' * 50000} = 1")) < 200
    assert refuse("\n".join(f"key{number} = 1" for number in range(500))).splitlines()[7:] == ["and 493 more"]


def list_patterns(schema, definitions, location=()):
    schema = definitions[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema
    for pattern in filter(None, (schema.get("pattern"), *schema.get("patternProperties", ()))):
        yield pattern, location
    for name, inner in schema.get("properties", {}).items():
        if name != "reference":  # secrets have a message of their own
            yield from list_patterns(inner, definitions, (*location, name))
    for inner in (*schema.get("anyOf", ()), schema.get("items"), schema.get("additionalProperties")):
        if isinstance(inner, dict):
            yield from list_patterns(inner, definitions, location)


@pytest.mark.parametrize("model", [Environment, ExistingSite])
def test_every_pattern_has_words(model):
    schema = model.model_json_schema()
    patterns = list(list_patterns(schema, schema["$defs"]))
    assert patterns
    assert not " ".join(".".join(key) for pattern, key in patterns if pattern in describe_pattern(pattern, key))


def test_wrong_form_is_explained_in_words():
    assert refuse('kubernetes.version = "1.36.2"').endswith("version: expected a minor version, such as 1.36")


@pytest.mark.parametrize(
    ("cause", "advice"),
    [(PermissionError, "let this user read it"), (IsADirectoryError, "name the file"), (FileNotFoundError, "write")],
)
def test_new_key_is_advised_only_if_there_is_none(cause, advice):
    environment = load_environment(FOLDER / "lab.toml")
    with mock.patch.object(Path, "read_text", side_effect=cause):
        (message,) = (error.message for error in check_secrets(environment) if error.key == "ssh.private_key")
    assert (advice in message, "ssh-keygen" in message) == (True, cause is FileNotFoundError)
