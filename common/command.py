"""Makes commands in messages ready to paste where `haproof` is not on PATH."""

import os

COMMAND = "HAPROOF_COMMAND"  # how to start `haproof`, which sets it for itself and its children
NAME = "haproof"


def spell(text: str) -> str:
    """A command, or several joined by `&&`, with `haproof` as the user has started it. Other programs stay."""
    typed = os.environ.get(COMMAND) or NAME
    commands = (command.partition(" ") for command in text.split(" && "))
    return " && ".join(f"{typed if program == NAME else program}{space}{rest}" for program, space, rest in commands)
