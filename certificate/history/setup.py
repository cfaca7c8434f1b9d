"""What a run has tested, for a comparison with other runs: the environment file, and the versions of the target."""

import hashlib
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from common.formats import Versioned
from environments.load import list_files, read_settings
from environments.private import hide_settings, list_inline_secrets, read_public_text
from results.redaction import Redactor

FILE = "setup.json"  # in the folder of a drill that no certificate has


class Setup(Versioned):
    """The digest and the settings of the file, as in a certificate, and versions by component; empty if unknown.

    `files` has the digests of a drill's reports.
    """

    sha256: str = ""
    settings: Mapping[str, str] = {}
    versions: Mapping[str, str] = {}
    files: Mapping[str, str] = {}

    @classmethod
    def of_file(cls, path: Path, redactor: Redactor) -> "Setup":
        """Without versions; raises EnvironmentInvalid, FileUnreadable and ValueError."""
        digest = hashlib.sha256(redactor.content(read_public_files(path))).hexdigest()
        return cls(sha256=digest, settings=redactor.data(read_public_settings(path)))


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


UNKNOWN = "unknown"  # the start of a version that could not be read
