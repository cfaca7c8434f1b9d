"""Makes text fit for a message: printable, of limited size, and wrapped for a terminal."""

import textwrap
from collections.abc import Sequence

LENGTH_MAX = 1000  # characters; more than any of haproof's own sentences has
WIDTH = 80  # of a terminal


def fill(text: str, indent: str = "", hanging: str = "", width: int = WIDTH) -> str:
    """Wrap a paragraph; later lines have `hanging` after their `indent`. Names, paths and URLs stay whole."""
    wrapper = textwrap.TextWrapper(width, indent, indent + hanging, break_long_words=False, break_on_hyphens=False)
    return wrapper.fill(text)


def escape_line(text: str, length_max: int = LENGTH_MAX) -> str:
    r"""The text with escapes, such as \x1b, for control and invisible characters. A long one loses its middle."""
    if len(text) > length_max:
        text = f"{text[: length_max // 2]}…{text[-(length_max // 2) :]}"
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)


def join_words(words: Sequence[str], conjunction: str = "and") -> str:
    """A list as a sentence has it: “a, b and c”."""
    return f" {conjunction} ".join(filter(None, (", ".join(words[:-1]), *words[-1:])))


def limit_list(items: Sequence[str], count_max: int) -> list[str]:
    """At most `count_max` items; if there are more, the last one says how many."""
    if len(items) <= count_max:
        return list(items)
    return [*items[: count_max - 1], f"and {len(items) - count_max + 1} more"]
