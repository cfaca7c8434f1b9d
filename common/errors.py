"""Errors that end a command with their message. `common.exits` prints the message, and chooses the exit code."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class CommandError(Exception):
    """The message says what has happened and what to do. `exit_code` replaces the command's code for errors."""

    exit_code: int | None = None


@contextmanager
def expecting(*error_types: type[Exception]) -> Iterator[None]:
    """Turn these errors of a library into a CommandError."""
    try:
        yield
    except (CommandError, OSError):
        raise
    except error_types as error:
        raise CommandError(describe_error(error)) from error


@contextmanager
def naming_path(path: Path) -> Iterator[None]:
    """Add the path to an error of the system that has none, such as that of a write to a full disk."""
    try:
        yield
    except OSError as error:
        if error.errno and error.filename is None:
            error.filename = str(path)
        raise


def describe_error(error: BaseException) -> str:
    """An error's message, or its type if it has none."""
    if isinstance(error, OSError) and error.filename is not None:
        return f"{error.filename}: {error.strerror}"
    return str(error).strip() or type(error).__name__
