"""Reads TOML as people save it. An error names its line and its cause, and never a value: that may be a secret."""

import re
import tomllib
from pathlib import Path
from typing import Any

FILE_MAX_BYTES = 2**20  # the largest built-in file has 10 KiB
PARTS_MAX = 20  # of a dotted key; the parser's memory grows with their square
ADVICE = 'look there for a text without straight quotation marks ("), an invisible character, or ``` of Markdown'
STRING_OR_COMMENT = re.compile(
    r'"{3}(?:\\.|[^\\])*?(?:"{3,5}|\\?\Z)|"(?:\\.|[^"\\\n])*"?' r"|'{3}.*?(?:'{3,5}|\Z)|'[^'\n]*'?|#[^\n]*", re.DOTALL
)
_LONG_KEY = re.compile(rf"(?:\.[\w \t-]+){{{PARTS_MAX}}}")


class FileUnreadable(Exception):
    """The message says what is wrong with the file, and how to correct it."""


def read_text(path: Path) -> str:
    """The text of a file, with LF as the end of lines; raises FileUnreadable."""
    try:
        with path.open(encoding="utf-8-sig") as file:
            text = file.read(FILE_MAX_BYTES + 1)
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise FileUnreadable(f"line {line} has a character in another encoding; save the file as UTF-8") from None
    except (OSError, ValueError) as error:
        raise FileUnreadable(f"cannot be read: {getattr(error, 'strerror', error)}") from error
    if len(text.encode()) > FILE_MAX_BYTES:
        raise FileUnreadable(f"is larger than {FILE_MAX_BYTES // 2**20} MiB; expected an environment file")
    return text


def read_toml(path: Path) -> dict[str, Any]:
    """The tables of a file; raises FileUnreadable."""
    text = read_text(path)
    if _LONG_KEY.search(STRING_OR_COMMENT.sub("_", text)):
        raise FileUnreadable(f"has a key of more than {PARTS_MAX} parts")
    try:
        return tomllib.loads(text)
    except (ValueError, RecursionError) as error:
        raise FileUnreadable(f"cannot be read as TOML in UTF-8: {error}; {ADVICE}") from None
