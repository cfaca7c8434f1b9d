"""Removes secrets from a text: known ones in every encoding, and others by their form."""

import binascii
import re
from base64 import b64decode, b64encode
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import fields, is_dataclass, replace
from functools import cache, lru_cache
from html.entities import codepoint2name
from itertools import groupby
from typing import Any, TypeVar, cast

from common.redaction import HIDDEN, SECRET_LENGTH_MIN
from common.redaction.tokens import hide_tokens
from common.redaction.urls import hide_in_urls

Data = TypeVar("Data")
MARK = HIDDEN.encode()
# How HTML, URLs, JSON, Python and shells escape characters, also nested. ESCAPED: directly after a backslash.
BACKSLASH = rb"(?:\\(?:x5[Cc]|u005[Cc])?|%(?:25)*5[Cc]|&#0*92;|&#[xX]0*5[Cc];)"
AMPERSAND = rb"(?:&|\\u0026|%(?:25)*26)(?:amp;|#0*38;|#[xX]0*26;)*"
ESCAPED = rb"(?:(?<=\\)|(?<=%5[Cc]))"
CODED_LETTER = re.compile(rb"%[0-7]|&#|\\[xuU]")
# What may be base64 or hexadecimal, but is no decimal number. The shortest secret, 8 bytes, fills 10 characters.
CODED_RUN = re.compile(rb"(?=\d*[A-Za-z+/_-])[A-Za-z0-9+/_-]{10,}")
HEXADECIMAL = re.compile(rb"[0-9a-fA-F]{%d,}" % (2 * SECRET_LENGTH_MIN))
QUOTING = "\\'\""  # what shells, JSON and Python add within a string
DEPTH = 3  # base64 within base64, as a picture within a page
URL_SAFE = bytes.maketrans(b"-_", b"+/")
CUT, CUT_MIN = b"...", 4  # pytest shortens long values in the middle; fewer characters of a secret tell nothing
# What wrapping puts into a text: a line break, also escaped, with indentation, colours, borders or pytest's margin.
COLOUR = rb"\x1b\[[\d;]*m"
MARGIN = rb"(?:[ \t\r|>]|\xe2\x94[\x82\x83]|%b){0,200}" % COLOUR
LINE_BREAK = rb"%b(?:\n|\\+n)(?:%bE )?%b" % (MARGIN, MARGIN, MARGIN)


class SecretFilter:
    """Removes `secrets` in every form in which they may appear, tokens by their form, and the private parts of URLs."""

    def __init__(self, secrets: Iterable[str] = ()) -> None:
        # Output may contain single lines of a key in PEM, so each line is a secret.
        lines = {line for secret in secrets for line in secret.split("\n") if len(line) >= SECRET_LENGTH_MIN}
        longest_first = sorted(lines, key=len, reverse=True)
        self._lines = [(_longest_word(line), line) for line in longest_first]
        # On demand: all of them take most of a second, which `status` does not have.
        self._compile = cache(lambda line: re.compile(_pattern(line)))
        self._forms = [form for line in longest_first for form in _list_forms(line)]
        # Cached, because the same words occur in each line of a drill's record.
        self._hides_secret = lru_cache(10_000)(self._decodes_to_secret)

    def text(self, text: str) -> str:
        """Remove secrets and tokens from a text."""
        return self.content(text.encode("utf-8", "surrogatepass")).decode("utf-8", "surrogatepass")

    def content(self, content: bytes) -> bytes:
        """Remove secrets and tokens from the content of any file."""
        lines = self._hide_wrapped(content).split(b"\n")
        text = b"\n".join(map(self._line, lines)).decode("utf-8", "surrogateescape")
        return hide_tokens(hide_in_urls(text)).encode("utf-8", "surrogateescape")

    def data(self, data: Data, keep: Collection[str] = ()) -> Data:
        """A copy of models, dataclasses and collections with filtered texts. Fields with a name in `keep` stay."""
        return cast("Data", self._copy(data, keep))

    def _copy(self, data: Any, keep: Collection[str]) -> Any:
        def copy_fields(names: Iterable[str]) -> dict[str, Any]:
            return {name: self._copy(getattr(data, name), keep) for name in names if name not in keep}

        if type(data) is str:  # a member of an enumeration is no text
            return self.text(data)
        if type(data) in (tuple, list):
            return type(data)(self._copy(item, keep) for item in data)
        if isinstance(data, dict):
            return {self._copy(key, keep): self._copy(value, keep) for key, value in data.items()}
        if is_dataclass(data) and not isinstance(data, type):
            return replace(data, **copy_fields(field.name for field in fields(data) if field.init))
        return data.model_copy(update=copy_fields(vars(data))) if hasattr(data, "model_copy") else data

    def _hide_wrapped(self, content: bytes) -> bytes:
        """Remove the secrets that line breaks divide; `_line` removes the others, with the encoded text around them."""
        if b"\n" not in content.rstrip() and b"\\n" not in content:
            return content
        squeezed = _squeeze(content)
        for form in self._forms:
            if _squeeze(form) in squeezed:
                content = re.sub(
                    _wrapped_pattern(form), lambda text: text[0] if text[0] in self._forms else MARK, content
                )
        return content

    def _line(self, line: bytes) -> bytes:
        if not self._lines:
            return line
        for pattern in self._candidates(line):
            line = pattern.sub(MARK, line)
        line = CODED_RUN.sub(lambda run: MARK if self._hides_secret(run[0], DEPTH) else run[0], line)
        return CUT.join(self._without_ends(line.split(CUT))) if CUT in line else line

    def _candidates(self, line: bytes) -> Iterator["re.Pattern[bytes]"]:
        """The patterns that may match; the others are left out, because each is slow.

        Without encoded characters, a line can only match if it contains the secret's longest word.
        """
        coded = CODED_LETTER.search(line)
        return (self._compile(secret) for word, secret in self._lines if coded or word in line)

    def _decodes_to_secret(self, run: bytes, depth: int) -> bool:
        """Whether a secret is in `run`, encoded up to `depth` times as base64 or hexadecimal."""
        decoded = b"\n".join(_decoded(run))
        return any(pattern.search(decoded) for pattern in self._candidates(decoded)) or (
            depth > 1 and any(self._decodes_to_secret(inner[0], depth - 1) for inner in CODED_RUN.finditer(decoded))
        )

    def _without_ends(self, parts: list[bytes]) -> Iterator[bytes]:
        """Remove the start of a secret before a cut, and its end after one."""
        for number, part in enumerate(parts):
            kept = part
            for secret in self._forms:
                sizes = range(min(len(secret), len(kept)), CUT_MIN - 1, -1)
                if number < len(parts) - 1 and (size := next((n for n in sizes if kept.endswith(secret[:n])), 0)):
                    kept = kept[:-size] + MARK
                if number and (size := next((n for n in sizes if kept.startswith(secret[-n:])), 0)):
                    kept = MARK + kept[size:]
            yield kept


def _list_forms(secret: str) -> Iterator[bytes]:
    """The secret as it is, as Python shows it, in hexadecimal, and in base64 at each position within other data."""
    plain = secret.encode("utf-8", "surrogatepass")
    yield from dict.fromkeys((plain, repr(secret)[1:-1].encode("utf-8", "surrogatepass"), plain.hex().encode()))
    for before in range(3):  # the first and the last character can also depend on the bytes around the secret
        yield b64encode(bytes(before) + plain)[(0, 2, 3)[before] : (before + len(plain)) * 4 // 3]


def _squeeze(content: bytes) -> bytes:
    """Without any byte that LINE_BREAK can match. A search in that is much faster than one with a pattern."""
    return re.sub(COLOUR, b"", content).translate(None, " \t\r|>│┃\n\\nE".encode())


def _wrapped_pattern(form: bytes) -> bytes:
    """A line break may be between any two bytes, and may replace a space."""
    parts = (rb"(?: |%b)" % LINE_BREAK if byte == ord(" ") else re.escape(bytes([byte])) for byte in form)
    return (rb"(?:%b)?" % LINE_BREAK).join(parts)


def _longest_word(secret: str) -> bytes:
    return max(re.findall(rb"[A-Za-z0-9]+", secret.encode("utf-8", "surrogatepass")), key=len, default=b"")


def _decoded(run: bytes) -> Iterator[bytes]:
    """The run of characters decoded as base64 and as hexadecimal, from every possible start of a secret."""
    plain = run.translate(URL_SAFE)
    for start in range(4):
        part = plain[start:]
        with suppress(binascii.Error):
            yield b64decode(part[: len(part) - (len(part) % 4 == 1)] + b"==")
    for found in HEXADECIMAL.finditer(run):
        for start in range(2):
            part = found[0][start:]
            yield bytes.fromhex(part[: len(part) // 2 * 2].decode())


def _pattern(secret: str) -> bytes:
    """A pattern for a secret in text, HTML, URLs, JSON, Python and shells, also nested."""
    runs = [(quoting, "".join(run)) for quoting, run in groupby(secret, QUOTING.__contains__)]
    parts = []
    for number, (quoting, run) in enumerate(runs):
        if quoting and 0 < number < len(runs) - 1:
            # A shell ends its quotes before a quote and starts them again after it.
            marks = b"|".join([BACKSLASH, _character("'"), _character('"')])
            parts.append(_repeat(marks, len(run)))
        else:
            parts += [_same(character, len([*same])) for character, same in groupby(run)]
    if secret.endswith("\\"):  # an exact number, because one more backslash may escape the quote that follows
        count = len(secret) - len(secret.rstrip("\\"))
        parts[-1] = rb"(?:%b)" % b"|".join(rb"%b{%d}" % (BACKSLASH, count * times) for times in (8, 4, 2, 1))
    return b"".join(parts)


def _repeat(pattern: bytes, at_least: int) -> bytes:
    """Without backtracking. Not with `*+`: in Debian 12's Python, that also consumes a part of a failed repetition."""
    return rb"(?>(?:%b){%d,})" % (pattern, at_least)


def _same(character: str, count: int) -> bytes:
    """One character several times; each enclosing string doubles backslashes."""
    return _repeat(BACKSLASH, count) if character == "\\" else _character(character) * count


def _character(character: str) -> bytes:
    code, plain = ord(character), character.encode("utf-8", "surrogatepass")
    utf16 = character.encode("utf-16-be", "surrogatepass")
    forms = [
        re.escape(plain),
        b"".join(rb"%%(?:25)*(?i:%02x)" % byte for byte in plain),
        rb"%b#0*%d;?" % (AMPERSAND, code),
        rb"%b#[xX]0*(?i:%x);?" % (AMPERSAND, code),
        rb"%b(?i:x%b)" % (ESCAPED, rb"\\+x".join(rb"%02x" % byte for byte in plain)),
        rb"%b(?i:x%02x|U%08x)" % (ESCAPED, code, code),
        rb"%b(?i:u%b)" % (ESCAPED, rb"\\+u".join(utf16[at : at + 2].hex().encode() for at in range(0, len(utf16), 2))),
    ]
    if name := {**codepoint2name, ord("'"): "apos"}.get(code):
        forms.append(rb"%b%b;" % (AMPERSAND, name.encode()))
    if character in "\t\r\b\f":
        forms.append(ESCAPED + repr(character)[-2:-1].encode())
    if character == " ":
        forms.append(rb"\+")
    return rb"%b(?:%b)" % (_repeat(BACKSLASH, 0), b"|".join(forms))
