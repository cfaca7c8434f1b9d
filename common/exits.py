"""The one place that turns errors into messages and exit codes. No error gets a code that means a result."""

import json
import os
import sys
import traceback
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

import typer

from common.errors import CommandError, describe_error
from common.redaction.streams import OUTPUT
from common.text import escape_line

TRACEBACK = "HAPROOF_TRACEBACK"
INTERRUPTED = 130
# By command or group: the code of an error before its work has started; then that of a later error, a crash, or
# output that cannot be written. The help text of each command documents them.
ERROR_CODES = {
    "": (1, 1),
    "accept-cluster": (2, 2),
    "certificate": (2, 2),
    "certify": (2, 3),
    "chaos": (2, 2),
    "chaos heal": (1, 1),
    "chaos run": (2, 3),
    "chaos storm": (2, 3),
    "chaos strike": (2, 3),
    "check": (2, 3),
    "compare": (2, 2),
    "load": (2, 2),
    "load capacity": (2, 3),
    "load run": (2, 3),
    "night": (2, 2),
    "status": (2, 2),
}


@dataclass
class _Command:
    not_started_code: int = 1
    failed_code: int = 1
    as_json: bool = False
    has_started: bool = False


_command = _Command()


def note_start() -> None:
    """From now on, no error ends the command with a code that means “not started”."""
    _command.has_started = True


def get_error_code() -> int:
    """The exit code of an error at this moment."""
    return _command.failed_code if _command.has_started else _command.not_started_code


@contextmanager
def running_command(words: Sequence[str]) -> Iterator[None]:
    """Run the command whose words follow `haproof`, without secrets in its output.

    If the output cannot be written, the command still finishes its work, such as healing, and then exits with an error.
    """
    global _command  # noqa: PLW0603 - a process runs one command at a time
    names = [word for word in words if not word.startswith("-")]
    codes = next(ERROR_CODES[name] for count in (2, 1, 0) if (name := " ".join(names[:count])) in ERROR_CODES)
    _command = _Command(*codes, as_json="--json" in words)
    with OUTPUT.filtering():
        try:
            yield
        except SystemExit as end:
            if _report_lost_output() and end.code != INTERRUPTED:
                sys.exit(_command.failed_code)
            raise


@contextmanager
def reporting_errors() -> Iterator[None]:
    """Print an error of the block as one message; raises typer.Exit then."""
    try:
        yield
    except (typer.Exit, typer.TyperException):  # the latter is a wrong option
        raise
    except typer.Abort:
        _fail("stopped at a question", get_error_code())
    except CommandError as error:
        _fail(describe_error(error), error.exit_code or get_error_code())
    except OSError as error:
        _fail(describe_error(error), get_error_code())
    except ModuleNotFoundError as error:
        _fail(
            f"Python lacks {error.name}. A command without --env uses the lab.\n"
            "For your own site, add --env FILE.\n"
            "For the lab, install haproof with its extra, as `haproof[lab]`.",
            get_error_code(),
        )
    except Exception as error:  # noqa: BLE001 - Python would exit with 1, which is a result of most commands
        if os.environ.get(TRACEBACK):
            sys.stderr.write(traceback.format_exc())
        place = traceback.extract_tb(error.__traceback__)[-1]
        cause = escape_line(OUTPUT.hide(f"{type(error).__name__}: {error}"))
        where = f"{Path(place.filename).name}:{place.lineno}"
        _fail(f"unexpected error at {where}: {cause} ({TRACEBACK}=1 shows more)", _command.failed_code)


def exit_at_once(code: int) -> NoReturn:
    """End the process without Python's clean-up, which waits for threads."""
    os._exit(_command.failed_code if _report_lost_output() else code)


def _fail(message: str, code: int) -> NoReturn:
    sys.stderr.write(f"{message}\n")
    if _command.as_json:
        from common.formats import FORMAT  # noqa: PLC0415 - help does not wait for Pydantic

        sys.stdout.write(f"{json.dumps({'format': FORMAT, 'error': message})}\n")
    raise typer.Exit(code)


def _report_lost_output() -> bool:
    if why := OUTPUT.flush():
        sys.stderr.write(f"{why}\n")
        OUTPUT.flush()
    return bool(why)
