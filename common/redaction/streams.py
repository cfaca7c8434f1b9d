"""Filters all that a command prints: schedulers and CI jobs keep that output."""

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import Any, TextIO, cast

from common.redaction.filter import SecretFilter


class _FilteredStream:
    """Keeps the error of a write in `failure`. Libraries would exit with 1 for it, in the middle of the work."""

    def __init__(self, name: str, stream: TextIO, hide: Callable[[str], str]) -> None:
        self._name, self._stream, self._hide = name, stream, hide
        self.failure = ""

    def write(self, text: str) -> int:
        with self._keeping_failure():
            self._stream.write(self._hide(text) if isinstance(text, str) else text)
        return len(text)

    def flush(self) -> None:
        with self._keeping_failure():
            self._stream.flush()

    @contextmanager
    def _keeping_failure(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.failure = f"{self._name} cannot be written: {error.strerror}"
            with open(os.devnull, "wb") as nowhere:  # for children too, and for the flush at Python's exit
                os.dup2(nowhere.fileno(), self._stream.fileno())

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


class OutputFilter:
    """Learns the secrets of a command while the command reads them."""

    def __init__(self) -> None:
        self._secrets: set[str] = set()
        self._filter = SecretFilter()
        self._streams: list[_FilteredStream] = []

    def add(self, secrets: Iterable[str]) -> None:
        """Hide these from now on. Keys of several lines are slow to search for, and are found by their form."""
        if self._streams and (new := {secret for secret in secrets if "\n" not in secret} - self._secrets):
            self._secrets |= new
            self._filter = SecretFilter([*self._secrets])

    @contextmanager
    def filtering(self) -> Iterator[None]:
        """Filter standard output and standard error in the block."""
        with open(os.devnull, "w", encoding="utf-8") as nowhere:  # Python has None for a stream that is closed
            stdout = _FilteredStream("standard output", sys.stdout or nowhere, self.hide)
            stderr = _FilteredStream("standard error", sys.stderr or nowhere, self.hide)
            self._streams = [stdout, stderr]
            try:
                with redirect_stdout(cast("TextIO", stdout)), redirect_stderr(cast("TextIO", stderr)):
                    yield
            finally:
                self._secrets, self._filter, self._streams = set(), SecretFilter(), []

    def flush(self) -> str:
        """Write what is buffered; returns why output was lost, if any was."""
        for stream in self._streams:
            stream.flush()
        return next((stream.failure for stream in self._streams if stream.failure), "")

    def hide(self, text: str) -> str:
        """The text without the secrets that are known so far."""
        return self._filter.text(text)


OUTPUT = OutputFilter()
