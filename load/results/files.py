"""Writes the files of results."""

from pathlib import Path

from common.errors import naming_path


def write_whole(file: Path, text: str) -> None:
    """Only the owner can read the file. On a full disk, the file stays as it was, and the OSError names it."""
    new_file = file.with_name(f".{file.name}")
    try:
        with naming_path(file):
            new_file.touch(0o600)
            new_file.write_text(text, encoding="utf-8")
        new_file.replace(file)
    finally:
        new_file.unlink(missing_ok=True)
