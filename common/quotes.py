"""Reads the lines that machines print, and selects those of a log that say what went wrong."""

import re
from collections.abc import Iterable

LINES_MAX, LENGTH_MAX = 3, 300
ERROR = re.compile(r"error|fatal|alert|fail|denied|refused|unknown|invalid|cannot|unable|\bERR\b|^[EF]\d{4} ", re.I)
# What Apache puts before each message: time, module, process and client.
PREFIX = re.compile(r"^(\[[^\]]*\] )+")


def group_by_kind(lines: Iterable[str], separator: str = " ") -> dict[str, list[str]]:
    """The rest of each line, by its first word."""
    rows: dict[str, list[str]] = {}
    for kind, _, rest in (line.partition(separator) for line in lines):
        rows.setdefault(kind, []).append(rest)
    return rows


def select_errors(lines: Iterable[str]) -> tuple[str, ...]:
    """The last different lines that look like errors; the last lines if none does."""
    texts = [line for line in lines if line.strip()]
    chosen = [line for line in texts if ERROR.search(line)] or texts
    return tuple(dict.fromkeys(shorten(PREFIX.sub("", line)) for line in chosen))[-LINES_MAX:]


def shorten(text: str) -> str:
    """One line of limited length, without characters that a terminal would act on."""
    line = " ".join("".join(char if char.isprintable() else " " for char in text).split())
    return line if len(line) <= LENGTH_MAX else f"{line[:LENGTH_MAX].rpartition(' ')[0]} …"
