"""Spells the commands in messages in the way in which this run was started, so that they can be pasted."""

import os
import re

COMMAND = "HAPROOF_COMMAND"  # how to start `haproof`, which sets it for itself and its children
# The commands of a checkout, and the same ones as arguments of `haproof`; the longest match comes first.
ARGUMENTS = {
    "python -m provisioning.removal": "remove",
    "python -m provisioning": "build",
    "python -m chaos heal": "heal",
    "python -m chaos status": "status",
    "python -m chaos": "chaos",
    "python -m load": "load",
    "python -m certificate": "certificate",
    "python -m nightly": "night",
    "python -m lab": "lab",
    "pytest": "certify",
}
_PATTERN = re.compile(rf"(?:^|(?<=`)|(?<=&& ))({'|'.join(map(re.escape, ARGUMENTS))})(?![\w.-])")


def spell(text: str) -> str:
    """The text with `haproof` for commands of a checkout, if that has started this run.

    A command is at the start of the text, or follows a backtick or `&&`.
    """
    command = os.environ.get(COMMAND)
    return _PATTERN.sub(lambda match: f"{command} {ARGUMENTS[match[1]]}", text) if command else text
