"""Atomic file replacement: after a power cut, a file has either its old or its new content."""

import json
import os
import threading
from contextlib import suppress
from pathlib import Path


def write_bytes(path: Path, content: bytes, mode: int = 0o644, *, is_shared: bool = False) -> None:
    """Replace the file's content atomically and sync it to disk; raises OSError.

    `is_shared`: several processes may write at once, so each one needs a separate temporary file.
    """
    fresh = path.with_name(f".{path.name}.new{threading.get_native_id() if is_shared else ''}")
    try:
        with os.fdopen(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "wb") as file:
            os.fchmod(file.fileno(), mode)
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        fresh.replace(path)
    finally:
        with suppress(OSError):  # an error of the write says more
            fresh.unlink()
    sync_directory(path.parent)


def write_json(path: Path, value: object) -> None:
    """Write `value` as JSON with `write_bytes`."""
    write_bytes(path, json.dumps(value, indent=1).encode())


def sync_directory(path: Path) -> None:
    """Sync a directory to disk: renames and deletions in it then survive a power cut."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
