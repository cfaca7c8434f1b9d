"""An operation of pyinfra that replaces a file at once: after a power cut it has its old content or its new one."""

import shlex
from base64 import encodebytes
from collections.abc import Iterator
from io import StringIO
from typing import Any

from pyinfra.api import FileUploadCommand, StringCommand, operation
from pyinfra.operations import files


@operation()
def put(src: StringIO, dest: str, mode: str) -> Iterator[Any]:
    """Like `files.put` for a file that root owns. That one empties the file first, and does not sync it."""
    for command in files.put._inner(src=src, dest=dest, mode=mode, user="root", group="root"):
        if isinstance(command, FileUploadCommand):
            break
        yield command
    else:
        return
    content = src.getvalue().encode()
    path, new = shlex.quote(dest), shlex.quote(f"{dest}.dpkg-new")  # apt and systemd ignore this ending
    yield StringCommand(
        # The size shows whether the connection was lost half-way.
        f"umask 077 && base64 -d > {new} && test $(stat -c %s {new}) = {len(content)} && "
        f"chmod {mode} {new} && sync {new} && mv {new} {path}",
        _stdin=encodebytes(content).decode(),
    )
