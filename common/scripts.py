"""Reads the shell scripts that are kept beside their modules."""

import shlex
from pathlib import Path


def read_script(module_file: str, name: str, *arguments: object) -> str:
    """The script `name` beside a module, with `arguments` as its positional parameters."""
    text = Path(module_file).with_name(name).read_text(encoding="utf-8")
    return f"set -- {shlex.join(map(str, arguments))}\n{text}" if arguments else text
