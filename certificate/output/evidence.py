"""The folder of a run, with the records of drills, logs, and the certificate."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from certificate.output import junit, page
from certificate.record import FILE, Record
from results.redaction import Redactor

LATEST = "latest"
OUT = Path("out")


@dataclass(frozen=True)
class Evidence:
    """`out/ENVIRONMENT/TIME`, created with its first file."""

    folder: Path

    @classmethod
    def of(cls, out: Path, environment: str, began: datetime) -> "Evidence":
        """The folder of the run that started at that time."""
        return cls(out / environment / began.strftime("%Y%m%dT%H%M%SZ"))

    def write_log(self, number: int, name: str, text: str) -> str:
        """Write a scenario's log; returns its path relative to the folder."""
        path = Path("logs") / f"{number:03d}-{slug(name)}.txt"
        file = self.folder / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text, encoding="utf-8")
        return path.as_posix()

    def list_files(self, folder: Path) -> list[str]:
        """Paths of the files in a folder of the run; empty if a drill failed before it created the folder."""
        if not folder.is_dir():
            return []
        inside = folder.resolve().relative_to(self.folder.resolve())
        return [f"{inside.as_posix()}/{file.name}" for file in sorted(folder.iterdir()) if file.is_file()]

    def redact(self, redactor: Redactor) -> None:
        """Remove secrets from all files, because drills record the output of machines and services."""
        for file in self.folder.rglob("*"):
            if file.is_file() and not file.is_symlink():
                content = file.read_bytes()
                if (redacted := redactor.content(content)) != content:
                    file.write_bytes(redacted)

    @contextmanager
    def recording(self, redactor: Redactor) -> Iterator[None]:
        """Keep the folder private while the block fills it. However the block ends, no secret or empty folder stays."""
        make_private(self.folder)
        try:
            yield
        finally:
            self.redact(redactor)
            with suppress(OSError):
                self.folder.rmdir()

    def finish(self, record: Record, environment_file: bytes) -> None:
        """Write the certificate, and `environment_file`, the content of the environment file.

        The certificate's JSON comes last, so that an incomplete folder never looks complete.
        """
        (self.folder / "environment.toml").write_bytes(environment_file)
        write_reports(self.folder, record)

    def publish(self) -> None:
        """Point `latest` to this folder, once it is complete and signed."""
        make_private(self.folder)
        link = self.folder.parent / LATEST
        temporary = link.with_name(f".{LATEST}.{os.getpid()}")
        with suppress(FileNotFoundError):
            temporary.unlink()
        temporary.symlink_to(self.folder.name)
        temporary.replace(link)


def make_private(folder: Path) -> None:
    """Create the folder if it is missing; make it, its files and its parents in `out/` readable by the owner only."""
    for missing in (each for each in (*reversed(folder.parents), folder) if not each.exists()):
        missing.mkdir(0o700, exist_ok=True)
    above = [parent for parent in folder.parents if parent.is_relative_to(OUT)]
    for each in (*above, folder, *folder.rglob("*")):
        if not each.is_symlink():
            with suppress(PermissionError, FileNotFoundError):  # another user's, or deleted by a run in progress
                each.chmod(0o700 if each.is_dir() else 0o600)


def write_reports(folder: Path, record: Record) -> None:
    """Write the record as JUnit XML, HTML and JSON."""
    (folder / "junit.xml").write_bytes(junit.render_junit(record))
    (folder / "certificate.html").write_text(page.render_certificate(record, folder), encoding="utf-8")
    (folder / FILE).write_text(record.model_dump_json(indent=2) + "\n", encoding="utf-8")


def slug(name: str) -> str:
    """A name in the form that is used in file names."""
    return re.sub(r"[^a-z0-9]+", "-", name.lower()).strip("-")[:60]
