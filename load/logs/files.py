"""The files of a log: their lines, plain or compressed, and whether two files have the same requests."""

import os
from collections import deque
from collections.abc import Iterator
from pathlib import Path

from xopen import xopen

BLOCK = 65_536  # characters; more than any line has, also one of JSON with all headers
RUN_LINES, RUN_LENGTHS_MIN = 20, 5  # so many equal lines in a row, of so many lengths, are no coincidence


class LogUnreadable(ValueError):
    """A log gives no traffic; the message says why."""


class CopyCheck:
    """Refuses a file that has the first or the last pages of an earlier file: they would count twice."""

    def __init__(self) -> None:
        self._files: dict[tuple[str, ...], Path] = {}
        self._last_lines: set[str] = set()
        self._first: tuple[str, ...] = ()
        self._latest: deque[str] = deque(maxlen=RUN_LINES)

    def add(self, file: Path, line: str) -> None:
        """Add the next page of a file; raises LogUnreadable."""
        self._latest.append(line)
        if not self._first and len(self._latest) == RUN_LINES:
            self._first = tuple(self._latest)
        if line in self._last_lines and (other := self._files.get(tuple(self._latest))):
            is_compressed_copy = file.stem == other.name or other.stem == file.name
            if is_compressed_copy or len(set(map(len, self._latest))) >= RUN_LENGTHS_MIN:
                raise LogUnreadable(f"{other} and {file} have the same requests, at least in part: give only one")

    def end_file(self, file: Path) -> None:
        """Remember the first and the last pages of the file."""
        if self._first:
            for run in (self._first, tuple(self._latest)):
                self._files[run] = file
                self._last_lines.add(run[-1])
        self._first = ()
        self._latest.clear()


def read_lines(file: Path) -> Iterator[str]:
    """The lines, without their ends. A line of more than two BLOCKs loses its middle; raises LogUnreadable."""
    try:
        # With a descriptor in place of the name, the first bytes say how the file is compressed.
        with (
            open(os.open(file, os.O_RDONLY), "rb") as data,
            xopen(data, threads=0, encoding="utf-8-sig", errors="surrogateescape") as text,
        ):
            rest = ""
            while block := text.read(BLOCK):
                *lines, rest = (rest[:BLOCK] + block).split("\n")
                yield from lines
            yield rest
    except Exception as error:  # each decompressor has its own types
        raise LogUnreadable(f"{file} cannot be read: {getattr(error, 'strerror', None) or error}") from error
