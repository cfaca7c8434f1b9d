"""The commands that a release promises: those on its page of commands, and the targets of its Makefile."""

import re


def list_targets(makefile: str) -> set[str]:
    """The targets of all rules; a rule may have several."""
    return set(" ".join(re.findall(r"^([a-z][a-z -]*):", makefile, re.MULTILINE)).split())


def list_commands(commands_page: str, makefile: str) -> set[str]:
    """Each command, each with each of its options, and each make target."""
    commands = {f"make {target}" for target in list_targets(makefile)}
    for name, section in re.findall(r"^#+ `(.+)`\n((?:(?!#).*\n)*)", commands_page, re.MULTILINE):
        cells = " ".join(re.findall(r"^\| `(.+?)` \|", section, re.MULTILINE))
        commands |= {name, *(f"{name} {option}" for option in re.findall(r"(?<!\S)--?[a-z][a-z-]*", cells))}
    return commands
