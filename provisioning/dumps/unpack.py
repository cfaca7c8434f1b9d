"""Reads the bytes of a plain or packed dump in chunks. The content decides the format, not the file's name."""

import bz2
import codecs
import gzip
import lzma
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import IO, Any

from provisioning.dumps.errors import DumpFileError
from provisioning.dumps.other_databases import name_other_database

CHUNK_BYTES = 2**18
DUMP_GIB_MAX = 16  # unpacked
OPENERS: dict[bytes, Callable[..., Any]] = {b"\x1f\x8b": gzip.open, b"BZh": bz2.open, b"\xfd7zXZ": lzma.open}
OTHER_ARCHIVES = {"zstd": (0, b"\x28\xb5\x2f\xfd"), "7-Zip": (0, b"7z\xbc\xaf"), "RAR": (0, b"Rar!")}
OTHER_ARCHIVES |= {"tar": (257, b"ustar"), "gzip twice": (0, b"\x1f\x8b")}
EXPORT_ADVICE = "export the database as SQL, with `wp db export`, mysqldump or phpMyAdmin"
MYSQL_ADVICE = "haproof imports only dumps of MySQL and MariaDB: move the old site to one of them, and export that"
XML = "XML, as from WordPress's Tools > Export"
READ_ERRORS = (EOFError, zlib.error, lzma.LZMAError, zipfile.BadZipFile, OSError)
# By their first bytes, in lowercase.
OTHER_FORMATS = {
    (b"<?xml", b"<rss"): XML,
    (b"<!doctype", b"<html"): "a web page",
    (b"<?php",): "a PHP file",
    (b"{", b"[{", b"[\n", b"[\r"): "JSON",
}


def read_chunks(dump: Path) -> Iterator[bytes]:
    """The SQL in `dump`, without a byte order mark; raises DumpError."""
    try:
        with ExitStack() as stack:
            file = _open(dump, stack)
            chunk = file.read(CHUNK_BYTES).removeprefix(codecs.BOM_UTF8)
            _check_start(chunk)
            total_bytes = 0
            while chunk:
                total_bytes += len(chunk)
                if total_bytes > DUMP_GIB_MAX * 2**30:
                    raise DumpFileError(f"it has more than {DUMP_GIB_MAX} GiB of SQL; leave out the rows of logs")
                yield chunk
                chunk = file.read(CHUNK_BYTES)
    except READ_ERRORS as error:
        if isinstance(error, OSError) and error.errno:
            raise DumpFileError(f"it cannot be read: {error.strerror}") from error
        raise DumpFileError(f"the packed file is cut off or damaged ({error}); download it again") from error


def is_from_finder(path: str) -> bool:
    """Whether macOS gives this name to what it keeps about other files, in archives, on shares and on other disks."""
    name = path.rpartition("/")[2]
    return name.startswith("._") or name in (".DS_Store", "__MACOSX")


def _open(dump: Path, stack: ExitStack) -> IO[bytes]:
    file = stack.enter_context(dump.open("rb"))
    start = file.peek()
    for signature, open_packed in OPENERS.items():
        if start.startswith(signature):
            return stack.enter_context(open_packed(file))
    if not start.startswith(b"PK\x03\x04"):
        return file
    archive = stack.enter_context(zipfile.ZipFile(file))
    files = [one.filename for one in archive.infolist() if not (one.is_dir() or is_from_finder(one.filename))]
    names = [name for name in files if name.lower().endswith(".sql")]
    if not names and len(files) == 1:  # its content says what it is
        names = files
    if len(names) != 1:
        raise DumpFileError(f"the archive needs one file *.sql; it has {', '.join(names[:5]) or 'none'}")
    try:
        return stack.enter_context(archive.open(names[0]))
    except RuntimeError as error:
        raise DumpFileError("the archive has a password or an unknown compression; unpack it first") from error


def refuse_other_database(file: Path) -> None:
    """Raise DumpFileError if the start of a plain or packed file shows that it is another database or an XML export."""
    try:
        with ExitStack() as stack:
            start = _open(file, stack).read(CHUNK_BYTES).removeprefix(codecs.BOM_UTF8)
    except (*READ_ERRORS, DumpFileError):
        return
    _check_database(start)


def _check_database(chunk: bytes) -> None:
    if name := name_other_database(chunk):
        raise DumpFileError(f"it is {name}; {MYSQL_ADVICE}")
    if chunk.lstrip().startswith((b"<?xml", b"<rss")) and b"wordpress.org/export" in chunk:
        raise DumpFileError(f"it is {XML}; {EXPORT_ADVICE}")


def _check_start(chunk: bytes) -> None:
    _check_database(chunk)
    for name, (offset, signature) in OTHER_ARCHIVES.items():
        if chunk.startswith(signature, offset):
            raise DumpFileError(f"it is packed with {name}; unpack it first")
    for starts, name in OTHER_FORMATS.items():
        if chunk.lstrip().lower().startswith(starts):
            raise DumpFileError(f"it is {name}; {EXPORT_ADVICE}")
    # PowerShell decodes a program's output with the console's code page: a conversion cannot bring back the bytes.
    if chunk.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) or chunk[:8].count(0) == 4:
        raise DumpFileError(
            "it is encoded as UTF-16. `>` in Windows PowerShell does that, and damages letters outside of ASCII; "
            "use mysqldump --result-file=FILE"
        )
