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


class ActionFailed(CommandError):
    """An action failed; the message has the machine, the command and its last output."""

    def __init__(self, reason: str, *, machine: str = "", command: str = "", output: str = "") -> None:
        self.reason = reason
        self.machine = machine
        self.command = command
        self.output = output
        super().__init__(reason)

    def __str__(self) -> str:
        lines = [self.reason]
        if self.machine:
            lines.append(f"machine: {self.machine}")
        if self.command:
            lines.append(f"command: {self.command}")
        if self.output.strip():
            lines.append("last output:\n" + "\n".join(self.output.strip().splitlines()[-20:]))
        return "\n  ".join(lines)


def read_response_body(error: BaseException) -> str:
    """The response body of a kubernetes ApiException, as text; empty for other errors."""
    body = getattr(error, "body", None) or ""
    return body.decode(errors="replace") if isinstance(body, bytes) else str(body)


def explain_request_error(error: BaseException) -> str:
    """The first cause of a failed request, such as “Connection refused”, without the errors that wrap it."""
    first = list_causes(error)[-1]
    return getattr(first, "strerror", None) or str(first)


def list_causes(error: BaseException | None) -> list[BaseException]:
    """The error, and then each error that has led to the one before."""
    return [error, *list_causes(error.__cause__ or error.__context__)] if error is not None else []
