"""Writes the pages of both kinds of file, and the JSON schema for editors: `python -m environments.reference`."""

import json
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import tomlkit

from environments.load import find_environment
from environments.model import Environment
from environments.site import ExistingSite

SCHEMA = Path(__file__).with_name("environment.schema.json")
PAGE = Path(__file__).parent.parent / "docs/environment.md"
SITE_PAGE = PAGE.parent / "reference/site-file.md"
EXAMPLES = ("seed", "lab")
UNITS = {"s": "seconds", "ms": "milliseconds", "mib": "MiB", "gib": "GiB"}
BOUNDS = {"minimum": "≥", "exclusiveMinimum": ">", "maximum": "≤", "exclusiveMaximum": "<"}
FORMATS = {"ipv4": "IPv4 address", "ipv4network": "IPv4 network", "uri": "URL"}
# These are models in Python and text in the file.
TEXTS = {
    "SecretRef": {"type": "string", "format": "secret", "pattern": "^(env:[A-Za-z_][A-Za-z0-9_]*|file:.+)$"},
    "AddressRange": {"type": "string", "format": "range", "pattern": r"^[0-9.]+ *- *[0-9.]+$"},
}
FORMATS |= {"secret": "`env:NAME` or `file:PATH`", "range": "`FIRST-LAST`"}
Keys = tuple[str, ...]
ITEM, NAME = "[]", "NAME"  # in a path: any item of a list, any key of a table
INTRODUCTION = """\
# The environment file

One TOML file describes a target that haproof builds; `haproof init NAME` writes one. An existing site has
[another kind of file](reference/site-file.md).

- **Secrets** are references: `env:NAME` reads an environment variable, and `file:PATH` reads a file.
- **Check** a file with `haproof plan --env my.toml`. It lists up to eight errors, or what a build would change.
- **Limits:** a file is UTF-8, and has at most 1 MiB. A dotted key has at most 20 parts. With `extends`, an
  environment has at most 50 files.
- **Before you edit** the file of a live site, read [edits.md](edits.md).
- **Editors** with [Taplo](https://taplo.tamasfe.dev), such as VS Code with the extension “Even Better TOML”, complete
  keys and show these descriptions. The file's first line names the schema, by a path relative to the file:
  `#:schema ./environment.schema.json`. For a file in the root of a clone, write
  `#:schema environments/environment.schema.json`.

Most examples are from `seed.toml` or `lab.toml`. In a clone,
`python -m environments.reference` writes this page and the schema from `environments/model.py`.
"""
SITE_INTRODUCTION = """\
# The file of an existing site

A file with the key `kubeconfig` describes an existing site. [The guide](../start/existing-site.md) has examples.
Relative paths start at the current folder. The rules for secrets and sizes are those of
[the environment file](../environment.md).

In a clone, `python -m environments.reference` writes this page from `environments/site.py`.
"""


def schema() -> dict[str, Any]:
    """The JSON schema of an environment file. No key is required in a file that extends others."""
    root = _complete_schema()
    required = _required_keys(root, root["$defs"])
    for table in (root, *root["$defs"].values()):
        table.pop("required", None)
    condition = {"if": {"not": {"required": ["extends"]}}, "then": required}
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **root, **condition}


def _complete_schema(model: type[Environment | ExistingSite] = Environment) -> dict[str, Any]:
    """The schema of a file that extends none."""
    root = model.model_json_schema()
    root["$defs"] |= TEXTS
    return root


def _required_keys(table: Mapping[str, Any], defs: Mapping[str, Any]) -> dict[str, Any]:
    """A schema with nothing but the required keys of `table` and of the tables in it."""
    properties = {}
    for key, field in table["properties"].items():
        if inner := _inner(field, defs):
            keys = _required_keys(inner[0], defs)
            for part in reversed(inner[1]):
                keys = {"items" if part == ITEM else "additionalProperties": keys}
            properties[key] = keys
    return {"required": table.get("required", []), "properties": properties}


def page() -> str:
    """docs/environment.md: each table of the file with its keys."""
    files = [tomllib.loads(find_environment(name).read_text()) for name in EXAMPLES]
    return _render(INTRODUCTION, _complete_schema(), files)


def render_site_page() -> str:
    """The same for the file of an existing site, without examples."""
    return _render(SITE_INTRODUCTION, _complete_schema(ExistingSite) | {"description": "The site and its cluster."}, [])


def _render(introduction: str, root: Mapping[str, Any], files: Sequence[Mapping[str, Any]]) -> str:
    """A section for each table of a schema, with examples from `files` if there are any."""
    columns = ["key", "meaning", "value", "default", *(["example"] if files else [])]
    places: dict[str, list[Keys]] = {}
    for path, name in _tables(root, root["$defs"], ()):
        places.setdefault(name, []).append(path)
    lines = [introduction]
    for name, paths in places.items():
        table = root["$defs"][name] if name else root
        title = ", ".join(f"`{_heading(path)}`" for path in paths) if name else "Top level"
        lines += [
            f"## {title}",
            table["description"],
            "",
            f"| {' | '.join(columns)} |",
            "|---" * len(columns) + "|",
        ]
        for key, field in table["properties"].items():
            if inner := _inner(field, root["$defs"]):
                value, default, example = "table", "", _heading((*paths[0], key, *inner[1]))
            else:
                value, default = _kind(field, root["$defs"]), _default(field)
                example = _toml(_example(key, field, paths, files)) if files else ""
            if unit := UNITS.get(key.rpartition("_")[2]) if "_" in key else None:
                value += f", {unit}"
            default = "required" if key in table.get("required", ()) else default
            cells = [f"`{key}`", field["description"], value, default, f"`{example}`"]
            lines.append(f"| {' | '.join(cells[: len(columns)])} |")
        lines.append("")
    return "\n".join(lines)


def _inner(field: Mapping[str, Any], defs: Mapping[str, Any]) -> tuple[Mapping[str, Any], Keys] | None:
    """If the key's value has a section of its own on the page: that table, and what its path has after the key.

    That is ITEM for a list of tables, NAME for a table of tables, and nothing for a single one.
    """
    suffix: Keys = ()
    value = field.get("anyOf", [field])[0]
    if "items" in value:
        value, suffix = value["items"], (ITEM,)
    elif isinstance(value.get("additionalProperties"), dict):
        value, suffix = value["additionalProperties"], (NAME,)
    table = defs.get(value.get("$ref", "").rpartition("/")[2], {})
    return (table, suffix) if "properties" in table else None


def _tables(table: Mapping[str, Any], defs: Mapping[str, Any], path: Keys) -> Iterator[tuple[Keys, str]]:
    """The path and the model of each table; the top level has no name."""
    yield path, table["title"] if path else ""
    for key, field in table["properties"].items():
        if inner := _inner(field, defs):
            yield from _tables(inner[0], defs, (*path, key, *inner[1]))


def _heading(path: Keys) -> str:
    name = ".".join(part for part in path if part != ITEM)
    return f"[[{name}]]" if path[-1] == ITEM else f"[{name}]"


def _default(field: Mapping[str, Any]) -> str:
    default = field.get("default")
    return "none" if default in (None, "", [], {}) else f"`{_toml(default)}`"


def _kind(field: Mapping[str, Any], defs: Mapping[str, Any]) -> str:
    """What a value looks like, in words."""
    field = field.get("anyOf", [field])[0]
    field = defs[field["$ref"].rpartition("/")[2]] if "$ref" in field else field
    match field:
        case {"const": value}:
            words = f"`{value}`"
        case {"enum": values}:
            words = ", ".join(f"`{value}`" for value in values)
        case {"type": "array", "items": items}:
            words = f"list ({_kind(items, defs)})"
        case {"type": "object", "additionalProperties": dict(values)}:
            words = f"table ({_kind(values, defs)})"
        case {"type": "integer" | "number" as type_}:
            bounds = [f"{sign} {field[name]}" for name, sign in BOUNDS.items() if name in field]
            words = " ".join(["whole number" if type_ == "integer" else "number", " and ".join(bounds)]).strip()
        case {"type": "boolean"}:
            words = "`true` or `false`"
        case {"type": "string"}:
            words = FORMATS.get(field.get("format", ""), "text")
        case _:
            words = "table"
    return words


def _example(key: str, field: Mapping[str, Any], paths: Iterable[Keys], files: Iterable[Mapping[str, Any]]) -> Any:
    """The first value of a key in the example files, or else the model's example."""
    values = [table[key] for file in files for path in paths for table in _at(file, path) if key in table]
    return values[0] if values else field["examples"][0]


def _at(value: Any, path: Keys) -> Iterator[Mapping[str, Any]]:
    """The tables at a path of a file."""
    if not path:
        yield value
    elif path[0] in (ITEM, NAME):
        for inner in value if path[0] == ITEM else value.values():
            yield from _at(inner, path[1:])
    elif path[0] in value:
        yield from _at(value[path[0]], path[1:])


def _toml(value: Any) -> str:
    if isinstance(value, dict):
        (table := tomlkit.inline_table()).update(value)
        return table.as_string()
    return str(tomlkit.item(value).as_string()).removesuffix(".0")


if __name__ == "__main__":
    SCHEMA.write_text(json.dumps(schema(), indent=2, ensure_ascii=False) + "\n")
    PAGE.write_text(page())
    SITE_PAGE.write_text(render_site_page())
