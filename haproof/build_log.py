"""Keeps the output of the last build for `haproof report`, without secrets."""

import re
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, suppress
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import Any, TextIO, cast

from clients.local_state import base
from environments.load import EnvironmentInvalid, find_environment, load_without_secrets
from environments.target import Target
from results.redaction import Redactor

COLOUR = re.compile(r"\x1b\[[\d;]*m")


def create_filter(environment: Target) -> Callable[[str], str]:
    """A function that removes secrets and colours from a text."""
    redactor = Redactor.of(environment)
    return lambda text: redactor.text(COLOUR.sub("", text))


def find_log(file: Path) -> Path:
    """By the environment file, because a build can fail before it knows its target."""
    return base() / "logs" / f"{sha256(bytes(file.resolve())).hexdigest()[:16]}.txt"


class _Tee:
    """A stream that also adds to `parts` what it writes."""

    def __init__(self, stream: TextIO, parts: list[str]) -> None:
        self._stream, self._parts = stream, parts

    def write(self, text: str) -> int:
        written = self._stream.write(text)
        self._parts.append(text)
        return written

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


@contextmanager
def keep_log(env: str) -> Iterator[None]:
    """Save what the block writes to standard error, and the traceback of a crash."""
    parts = [f"started at {datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC\n"]
    try:
        with redirect_stderr(cast("TextIO", _Tee(sys.stderr, parts))):
            yield
    except Exception:
        parts.append(traceback.format_exc())
        raise
    finally:
        with suppress(EnvironmentInvalid, OSError):  # the build's own result matters more
            file = find_environment(env)
            text, log = create_filter(load_without_secrets(file))("".join(parts)), find_log(file)
            log.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            log.write_text(text, encoding="utf-8", errors="replace")
