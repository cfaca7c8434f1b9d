"""Decides whether a dump is complete. A file that is cut off between two statements is still valid SQL."""

import re
from dataclasses import dataclass, field


@dataclass(frozen=True)
class EndMark:
    """A dump that has `start` before its first table has `end` after its last row."""

    description: str
    start: bytes
    end: bytes


MARKS = (
    EndMark("the line “-- Dump completed”", rb"-- (?:MySQL|MariaDB) dump \d", rb"-- Dump completed"),
    EndMark("Adminer's last line, a date", rb"-- Adminer ", rb"-- (?:\d{4}-\d\d-\d\d |$)"),
    EndMark("its last COMMIT", rb"START TRANSACTION|BEGIN$", rb"COMMIT"),
    EndMark(
        "the last statements, which restore settings",
        rb"(?:/\*!\d+ )?SET @OLD_",
        rb"(?:/\*!\d+ )?SET \w+ ?= ?(?:IFNULL\()?@OLD_|-- Dump completed|/\* DUPLICATOR_MYSQLDUMP_EOF",
    ),
)


@dataclass
class Ending:
    """The marks that a dump has announced, and those that it has after its last table or row."""

    expected: set[EndMark] = field(default_factory=set)
    seen: set[EndMark] = field(default_factory=set)
    has_content: bool = False

    def add_text(self, text: bytes) -> None:
        """Note a comment, or a statement that changes no table."""
        for mark in MARKS:
            if not self.has_content and re.match(mark.start, text, re.IGNORECASE):
                self.expected.add(mark)
            if re.match(mark.end, text, re.IGNORECASE):
                self.seen.add(mark)

    def add_content(self) -> None:
        """Note a statement that defines or fills a table."""
        self.has_content = True
        self.seen.clear()

    @property
    def missing(self) -> str:
        """The description of a missing mark; empty if there is none."""
        return next((mark.description for mark in MARKS if mark in self.expected - self.seen), "")
