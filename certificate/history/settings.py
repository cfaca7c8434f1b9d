"""An environment file and its settings as a result keeps them: without secrets."""

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from environments.load import list_files, read_settings
from environments.private import hide_settings, list_inline_secrets, read_public_text
from results.redaction import Redactor


def read_public_files(path: Path) -> bytes:
    """The text of the file and of those that it extends, without comments and secrets."""
    return "\n".join(read_public_text(file, Redactor()) for file in list_files(path)).encode()


def read_public_settings(path: Path) -> dict[str, str]:
    """Each value that applies, as JSON without secrets, by its dotted key; raises EnvironmentInvalid."""
    settings = read_settings(path)
    return dict(_flatten(hide_settings(settings, Redactor([*list_inline_secrets(settings)]))))


def _flatten(table: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    for key, value in table.items():
        if isinstance(value, dict) and value:
            yield from _flatten(value, f"{prefix}{key}.")
        elif key == "machines" and isinstance(value, list) and all(isinstance(row, dict) for row in value):
            yield from _flatten({str(row.get("name")): row for row in value}, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", json.dumps(value, ensure_ascii=False, default=str)
