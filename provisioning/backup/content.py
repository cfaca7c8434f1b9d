"""Decides which files of an old site an import takes. As a program, it prints them as a tar archive."""

import io
import os
import re
import signal
import stat
import sys
import tarfile
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from common.errors import ActionFailed
from common.text import escape_line
from provisioning.backup.package import read_package
from provisioning.protection import htaccess

CONTENT = "wp-content"
# WordPress loads these files on every page. Most caches stop there if the old site's Redis does not respond.
CACHE, DATABASE = f"{CONTENT}/object-cache.php", f"{CONTENT}/db.php"
OTHER_DATABASES = {
    "SQLite": rb"SQLITE_DB_DROPIN_VERSION|sqlite[- ](?:database[- ])?integration|WP_SQLite_DB|wp-sqlite-db|PDOEngine"
    rb"|(?:DB_ENGINE|DATABASE_TYPE)\W+sqlite|Name:[^\n]*SQLite",
    "PostgreSQL": rb"PG4WP",
    "the old site's database servers": rb"HyperDB|LudicrousDB",
}
# Deployment tools keep these elsewhere. Any other link out of the site could publish a file of this computer.
LINKABLE = {CONTENT, *(f"{CONTENT}/{name}" for name in ("uploads", "themes", "plugins", "mu-plugins", "languages"))}
PRIVATE_NAMES = ("wp-config.php", ".env")
APPLE_DOUBLE = b"\x00\x05\x16\x07"  # the start of such a file, RFC 1740
MAC_REMARK = "leave out the files ._*, in which macOS keeps the attributes of other files"
VISITS_MAX = 20  # of one folder: links among folders can multiply them without end
BUFFER_BYTES = 2**20


@dataclass
class ContentWalk:
    """One pass over `wp-content` of `folder`, through its links. The other fields fill during the pass.

    `rules` has each `.htaccess` as the new site gets it, also the one of the root.
    """

    folder: Path
    dump: Path
    remarks: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    rules: dict[str, htaccess.AccessFile] = field(default_factory=dict)
    links: list[str] = field(default_factory=list)
    _visits: Counter[str] = field(default_factory=Counter)
    _roots: list[Path] = field(default_factory=list)

    def list_entries(self) -> Iterator[tuple[str, os.stat_result]]:
        """The path below `folder` and the status of each file and folder to take; a folder precedes its content."""
        self._roots = [Path(os.path.realpath(self.folder / name)) for name in ("", *LINKABLE)]
        waiting: list[tuple[str, tuple[str, ...]]] = [(CONTENT, ())]
        self._read_rules(htaccess.NAME)
        while waiting:
            name, above = waiting.pop()
            if name.endswith(f"/{htaccess.NAME}"):
                self._read_rules(name)
            try:
                if status := self._examine(name, above):
                    if stat.S_ISDIR(status.st_mode):
                        waiting += self._list_folder(name, above)
                    yield name, status
            except OSError as error:
                self.problems.append(f"{name} cannot be read: {error.strerror}")

    def measure(self, name: str, status: os.stat_result) -> int:
        """The bytes of a file on the new site."""
        return len(self.rules[name].content) if name in self.rules else status.st_size

    def _read_rules(self, name: str) -> None:
        path = self.folder / name
        try:
            if path.is_file():
                self.rules[name] = htaccess.translate(path.read_bytes(), is_root=name == htaccess.NAME)
            elif name == htaccess.NAME and (package := read_package(self.dump)) and package.Server.get(name):
                self.rules[name] = htaccess.translate(package.Server[name], is_root=True)
            elif path.is_symlink():
                self.problems.append(f"{name} is a link to {os.readlink(path)}, which is missing; copy that file here")
        except OSError as error:
            self.problems.append(f"{name} cannot be read: {error.strerror}")

    def _list_folder(self, name: str, above: tuple[str, ...]) -> list[tuple[str, tuple[str, ...]]]:
        place = os.path.realpath(self.folder / name)
        self._visits[place] += 1
        if self._visits[place] > VISITS_MAX:
            self.problems.append(f"more than {VISITS_MAX} links lead to {place}; delete them")
            return []
        return [(f"{name}/{child}", (*above, place)) for child in sorted(os.listdir(place), reverse=True)]

    def _examine(self, name: str, above: tuple[str, ...]) -> os.stat_result | None:
        """None for what is not taken; raises OSError."""
        path = self.folder / name
        if name != CACHE and path.is_symlink() and not self._follows(name, above):
            return None
        if _has_mac_attributes(path):
            self.remarks += [MAC_REMARK] * (MAC_REMARK not in self.remarks)
            return None
        if reason := _explain_omission(name, path):
            self._leave_out(name, reason)
            return None
        if name == DATABASE:
            self.remarks.append(f"keep {name}: it may replace WordPress's database class, see docs/plugins.md")
        return path.stat()

    def _follows(self, name: str, above: tuple[str, ...]) -> bool:
        path = self.folder / name
        target, link = Path(os.path.realpath(path)), f"a link to {os.readlink(path)}"
        if not os.path.exists(path) and name in LINKABLE:
            self.problems.append(f"{name} is {link}, which is missing; copy that folder here, or delete the link")
        elif not os.path.exists(path):
            self._leave_out(name, f"it is {link}, which is missing")
        elif any(folder.is_relative_to(target) for folder in (*map(Path, above), self._roots[0])):
            if name in LINKABLE:
                self.problems.append(f"{name} is {link}, which contains it; replace the link with the folder")
            else:
                self._leave_out(name, f"it is {link}, which contains it")
        elif target.name in PRIVATE_NAMES or target == self.dump.resolve():
            self._leave_out(name, f"it is {link}, which has passwords")
        elif not any(map(target.is_relative_to, self._roots)) or (name in LINKABLE and not target.is_dir()):
            self.problems.append(
                f"{name} is {link}, outside of the site, and visitors could download that; replace the link with a "
                "copy, or delete it"
            )
        else:
            self.remarks.append(f"copy {target} in place of the link {name}")
            self.links.append(name)
            return True
        return False

    def _leave_out(self, name: str, reason: str) -> None:
        self.remarks.append(f"leave out {name}: {reason}")


def _has_mac_attributes(path: Path) -> bool:
    """WordPress would run `mu-plugins/._name.php`, and print these bytes before each page. Raises OSError."""
    if not (path.name.startswith("._") and path.is_file()):
        return False
    with path.open("rb") as file:
        return file.read(len(APPLE_DOUBLE)) == APPLE_DOUBLE


def _explain_omission(name: str, path: Path) -> str:
    """Why a file is left out; empty if it is taken. Raises OSError if it cannot be read."""
    if name == CACHE:
        return "it needs the old site's cache server"
    if not stat.S_ISREG(path.stat().st_mode):
        return "" if path.is_dir() else "it is a socket, a pipe or a device"
    with path.open("rb") as file:
        code = file.read(BUFFER_BYTES) if name == DATABASE else b""
    other = next((key for key, mark in OTHER_DATABASES.items() if code and re.search(mark, code, re.I)), "")
    return other and f"WordPress would use {other} in place of the imported database"


def write_archive(walk: ContentWalk, output: IO[bytes]) -> None:
    """Write plain files and folders only; raises ActionFailed and OSError."""
    with tarfile.open(fileobj=output, mode="w|", format=tarfile.GNU_FORMAT, bufsize=2**16) as archive:
        for name, status in walk.list_entries():
            entry = tarfile.TarInfo(name)
            entry.mode, entry.mtime = status.st_mode & 0o777, int(status.st_mtime)
            if stat.S_ISDIR(status.st_mode):
                entry.type = tarfile.DIRTYPE
                archive.addfile(entry)
            elif name in walk.rules:
                _add_rules(archive, name, walk.rules[name])
            else:
                entry.size = status.st_size
                with (walk.folder / name).open("rb") as file:
                    archive.addfile(entry, file)
        if (root := walk.rules.get(htaccess.NAME)) and root.guards:
            _add_rules(archive, htaccess.NAME, root)
    # The folder may have changed since the plan.
    if problems := walk.problems or [f"{name}, {one}" for name, file in walk.rules.items() for one in file.problems]:
        raise ActionFailed(escape_line(problems[0]))


def _add_rules(archive: tarfile.TarFile, name: str, file: htaccess.AccessFile) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mtime = len(file.content), int(time.time())
    archive.addfile(entry, io.BytesIO(file.content))


def main() -> None:
    """Print the archive of the folder in the first argument; the second is its dump."""
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # if the file server stops, its error is the one to read
    try:
        write_archive(ContentWalk(Path(sys.argv[1]), Path(sys.argv[2])), sys.stdout.buffer)
    except (ActionFailed, OSError) as error:
        sys.exit(f"{sys.argv[1]} cannot be copied: {error}")


if __name__ == "__main__":
    main()
