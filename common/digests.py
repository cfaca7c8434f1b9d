"""Digests of the files in a result's folder, by which a reader notices damage."""

import hashlib
from collections.abc import Iterable, Mapping
from pathlib import Path

FILES = "files"  # their key in the result's JSON


def digest(file: Path) -> str:
    """SHA-256 of a file, in hexadecimal."""
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()


def list_digests(files: Iterable[Path]) -> dict[str, str]:
    """By the names of the files; raises OSError."""
    return {file.name: digest(file) for file in sorted(files)}


def find_damaged(folder: Path, digests: Mapping[str, str]) -> list[str]:
    """The names of the files that are missing in the folder, or have another digest; raises OSError."""
    present = list_digests(file for file in folder.iterdir() if file.name in digests and file.is_file())
    return [name for name, expected in digests.items() if present.get(name) != expected]
