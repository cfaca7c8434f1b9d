"""Reads Apache's configuration into directives and sections."""

import re
import string
from collections.abc import Iterator
from dataclasses import dataclass, field

# As in ap_getword_conf: a quotation mark counts only at the start of a word, and a pattern keeps its backslashes.
WORD = re.compile(r""""((?:\\.|[^"\\])*)"?|'((?:\\.|[^'\\])*)'?|((?:\\ |\S)+)""", re.ASCII)


class SectionError(Exception):
    """A section is not closed, or was not opened; `line` is counted from 0."""

    def __init__(self, line: int) -> None:
        super().__init__(line)
        self.line = line


@dataclass
class Directive:
    """A directive, or a section with its `children`; `name` is in lower case, and starts with `<` for a section.

    `lines` are its own lines, counted from 0: of a section, those of both tags.
    """

    name: str
    words: list[str]
    text: str
    lines: list[int]
    children: list["Directive"] = field(default_factory=list)

    @property
    def arguments(self) -> str:
        """All words in lower case."""
        return " ".join(self.words).lower()

    def walk(self) -> Iterator["Directive"]:
        """The directive itself, and all within it."""
        yield self
        for child in self.children:
            yield from child.walk()


def parse(lines: list[str]) -> list[Directive]:
    """The directives outside of any section; raises SectionError."""
    path = [Directive("", [], "", [])]
    for numbers, text in _join_lines(lines):
        if text.startswith("</"):
            if len(path) == 1 or path[-1].name != f"<{text[2:].partition('>')[0].strip().lower()}":
                raise SectionError(numbers[0])
            path.pop().lines.extend(numbers)
        elif text and not text.startswith("#"):
            is_section = text.startswith("<")
            name, *words = map("".join, WORD.findall(text.rsplit(">", 1)[0] if is_section else text))
            path[-1].children.append(directive := Directive(name.lower(), words, text, numbers))
            path += [directive] * is_section
    if len(path) > 1:
        raise SectionError(path[-1].lines[0])
    return path[0].children


def _join_lines(lines: list[str]) -> Iterator[tuple[list[int], str]]:
    """A backslash at its end continues a line, also a comment."""
    start, text = 0, ""
    for number, line in enumerate(lines):
        text += line.removesuffix("\\")
        if not line.endswith("\\") or number == len(lines) - 1:
            yield [*range(start, number + 1)], text.strip(string.whitespace)
            start, text = number + 1, ""
