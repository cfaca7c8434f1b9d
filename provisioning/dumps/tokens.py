"""Reads a statement word by word. A pair of brackets with its content is one token."""

import re
from collections.abc import Iterator

from provisioning.dumps.errors import DumpError
from provisioning.dumps.statements import COMMENT, NAME, STRING, escape_line_breaks

_TOKEN = re.compile(
    rb"(?P<skip>\s+|/\*!(?!\d{6})\d*|\*/|%b)|(?:_\w+|[bBxXnN])?(?:%b)|%b|[-+]?\d*\.?\d+(?:[eE][-+]?\d+)?(?![\w$])"
    rb"|@*[\w$\x80-\xff]+|[^\\]|(?P<command>\\)" % (COMMENT, STRING, NAME),
    re.DOTALL,
)


def quote_name(name: str) -> str:
    """An identifier of SQL."""
    return "`" + name.replace("`", "``") + "`"


def _split(sql: bytes) -> Iterator[str]:
    depth, group = 0, bytearray()
    for match in _TOKEN.finditer(sql):
        if match["command"]:
            raise DumpError("has a command of the mysql client")
        token = b" " if match["skip"] else escape_line_breaks(match[0])
        depth += (token == b"(") - (token == b")")
        group += token
        if depth == 0:
            if not match["skip"]:
                yield group.decode(errors="surrogateescape")
            group.clear()
    if depth:
        raise DumpError("has brackets that do not match")


class Tokens:
    """The tokens of a statement that are not read yet.

    All methods raise DumpError, with a message that completes “line 7 …”.
    """

    def __init__(self, tokens: list[str]) -> None:
        self._reversed = tokens[::-1]

    @classmethod
    def parse(cls, sql: bytes) -> "Tokens":
        """The tokens of `sql`, with those in versioned comments."""
        return cls(list(_split(sql)))

    def __bool__(self) -> bool:
        return bool(self._reversed)

    def peek(self) -> str:
        """The next token in capitals; empty at the end."""
        return self._reversed[-1].upper() if self._reversed else ""

    def take(self) -> str:
        """Read a token."""
        if not self._reversed:
            raise DumpError("has an incomplete statement")
        return self._reversed.pop()

    def accept(self, *phrases: str) -> str:
        """Read and return the first of `phrases` that follows; empty if none does."""
        for phrase in phrases:
            words = phrase.split()
            if [token.upper() for token in self._reversed[: -len(words) - 1 : -1]] == words:
                del self._reversed[-len(words) :]
                return phrase
        return ""

    def take_name(self) -> str:
        """Read an identifier, and remove its quotes."""
        token = self.take()
        return token[1:-1].replace(2 * token[0], token[0]) if token[0] in "`\"'" else token

    def take_qualified_name(self) -> tuple[str, str]:
        """Read a table's name; returns its database, which may be empty, and the name."""
        name = self.take_name()
        return (name, self.take_name()) if self.accept(".") else ("", name)

    def is_at_brackets(self) -> bool:
        """Whether brackets follow."""
        return self.peek().startswith("(")

    def take_brackets(self) -> list["Tokens"]:
        """Read brackets; returns the items of the list in them."""
        if not self.is_at_brackets():
            raise self.create_error()
        return Tokens.parse(self.take()[1:-1].encode(errors="surrogateescape")).take_list()

    def take_list(self) -> list["Tokens"]:
        """Read all tokens; returns the items between the commas."""
        items: list[list[str]] = [[]]
        while self:
            if (token := self.take()) == ",":
                items.append([])
            else:
                items[-1].append(token)
        return [Tokens(item) for item in items if item]

    def create_error(self) -> DumpError:
        """The error for an unexpected next token. It quotes no string, which could be a secret."""
        word = re.split(r"""['"(]""", self.peek())[0][:30]
        return DumpError(f"has {word!r}, which haproof does not import" if word else "has an unknown statement")
