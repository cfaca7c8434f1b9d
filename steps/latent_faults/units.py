"""The command that a systemd unit would run at its next start, from its files as they are now."""

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass

VARIABLE = re.compile(r"\$\{(\w+)\}")


@dataclass(frozen=True)
class Unit:
    """A service: its `command` with the values of its variables, and its `user`.

    `files` are the unit files and environment files that define the service. The service does not start without the
    paths in `required`.
    """

    name: str
    command: tuple[str, ...]
    user: str
    files: tuple[str, ...]
    required: tuple[str, ...]


def parse_units(output: str) -> list[Unit]:
    """Parse the output of units.sh."""
    sections = [section.partition("\n") for section in output.split("\n=== ")[1:]]
    files = {head.removeprefix("file "): text for head, _, text in sections if head.startswith("file ")}
    return [_parse_unit(head.split()[1], text, files) for head, _, text in sections if head.startswith("unit ")]


def _parse_unit(name: str, text: str, contents: Mapping[str, str]) -> Unit:
    settings: dict[str, list[str]] = {}
    for key, value in _list_assignments(text):
        settings[key] = [*settings.get(key, ()), value] if value else []  # an empty value resets the list
    words = (word.partition("=") for line in settings.get("Environment", ()) for word in _split(line))
    variables = {key: value for key, _, value in words}
    sources = settings.get("EnvironmentFile", [])
    present = [path for source in sources if (path := source.removeprefix("-")) in contents]
    for path in present:
        variables |= {key: _unquote(value) for key, value in _list_assignments(contents[path])}
    command = []
    for word in _split((settings.get("ExecStart") or [""])[-1].lstrip("-+!:")):
        is_list = re.fullmatch(r"\$\w+", word)
        filled = VARIABLE.sub(lambda match: variables.get(match[1], ""), word)
        command += _split(variables.get(word[1:], "")) if is_list else [filled]
    required = (path for path in (*sources, *settings.get("ConditionPathExists", ())) if path.startswith("/"))
    files = (*re.findall(r"^# (/\S+\.(?:service|conf))$", text, re.MULTILINE), *present)
    return Unit(name, tuple(command), (settings.get("User") or ["root"])[-1], files, tuple(dict.fromkeys(required)))


def _list_assignments(text: str) -> list[tuple[str, str]]:
    return re.findall(r"^[ \t]*(\w+)[ \t]*=[ \t]*(.*?)[ \t]*$", text.replace("\\\n", " "), re.MULTILINE)


def _unquote(value: str) -> str:
    return value[1:-1] if len(value) > 1 and value[0] == value[-1] and value[0] in "'\"" else value


def _split(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError:  # systemd accepts a quotation mark without its pair in a variable
        return text.split()
