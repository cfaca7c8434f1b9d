"""The commands, options and make targets that the manual of commit 16b0348c shows still exist."""

import subprocess
import sys

import pytest

from tests.support.commands import ROOT, render
from tests.support.released import list_commands


def test_released_commands_options_and_make_targets_exist():
    released = set((ROOT / "tests/samples/commands-16b0348c.txt").read_text().splitlines())
    assert {"make certify", "haproof chaos run --dry-run"} <= released
    assert released - list_commands(render(), (ROOT / "Makefile").read_text()) == set()


@pytest.mark.parametrize(
    ("module", "command"),
    [
        ("provisioning", "build"),
        ("nightly", "night"),
        *((name, name) for name in ("chaos", "load", "certificate", "lab")),
    ],
)
def test_other_spelling_has_the_same_help(module, command):
    def read_help(*words):
        output = subprocess.check_output([sys.executable, "-m", *words, "--help"], cwd=ROOT, text=True)
        return output.partition("\n")[2]  # the first line has the spelling

    assert read_help(module) == read_help("haproof", command)
