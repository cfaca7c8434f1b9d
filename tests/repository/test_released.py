"""The commands, options and make targets of each release still exist."""

import pytest

from tests.support.commands import render, render_clone
from tests.support.released import RELEASES, ROOT, list_commands, read_lines


@pytest.mark.parametrize("commit", RELEASES)
def test_released_commands_options_and_make_targets_exist(commit):
    released = set(read_lines(commit))
    assert "make certify" in released
    assert any(command.endswith("chaos run --dry-run") for command in released)
    assert released - list_commands(render() + render_clone(), (ROOT / "Makefile").read_text()) == set()
