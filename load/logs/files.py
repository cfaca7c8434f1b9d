"""The files of a log: their lines, plain or compressed, and whether two files have the same requests."""

import bz2
import codecs
import gzip
import io
import lzma
import subprocess
import zlib
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Any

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
        with ExitStack() as stack:
            data = _decompress(file, stack)
            is_utf16 = data.peek(2)[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
            text = io.TextIOWrapper(data, *(("utf-16", "replace") if is_utf16 else ("utf-8-sig", "surrogateescape")))
            rest = ""
            while block := text.read(BLOCK):
                *lines, rest = (rest[:BLOCK] + block).split("\n")
                yield from lines
            yield rest
    except (OSError, EOFError, zlib.error, lzma.LZMAError) as error:
        raise LogUnreadable(f"{file} cannot be read: {getattr(error, 'strerror', None) or error}") from error


def _decompress(file: Path, stack: ExitStack) -> Any:
    """The file's content, as a stream that can `peek`. Its first bytes say how it is compressed, not its name."""
    data = stack.enter_context(file.open("rb"))
    start = data.peek(6)
    for magic, module in ((b"\x1f\x8b", gzip), (b"BZh", bz2), (b"\xfd7zXZ\0", lzma)):
        if start.startswith(magic):
            return stack.enter_context(module.open(data))
    return _start_zstd(file, stack) if start.startswith(b"\x28\xb5\x2f\xfd") else data


def _start_zstd(file: Path, stack: ExitStack) -> IO[bytes] | None:
    """Python has no module for this format before 3.14."""

    def check_exit(error_type: object, *_: object) -> None:
        if error_type is None and process.returncode:
            raise OSError("zstd cannot decompress all of it")

    command = ["zstd", "--decompress", "--stdout", "--", str(file.resolve())]
    try:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    except FileNotFoundError as error:
        raise OSError("it needs the program zstd; install that") from error
    stack.push(check_exit)
    return stack.enter_context(process).stdout
