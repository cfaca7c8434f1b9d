"""Help has one style and loads no library; the end of a run fits on a screen."""

import subprocess
import sys
from typing import get_args
from unittest.mock import Mock

import pytest
import requests
from typer.testing import CliRunner

from certificate.output.terminal import format_failures
from common.errors import ActionFailed, explain_request_error
from environments.model import Visit
from haproof.commands.load import ShapeName, Visits
from haproof.commands.main import app
from load.workers.arrivals import Shape
from provisioning.action import BuildFailed
from tests.support.commands import ROOT, list_commands

ALL_HELP = """
import sys
from haproof.commands.main import GROUPS, app
for group in [*GROUPS, "build", "chaos run", "load run", "night setup", "lab exec", "lab cache prune"]:
    app([*group.split(), "--help"], standalone_mode=False)
print(*sys.modules, file=sys.stderr)
"""


def test_help_of_groups_imports_no_library():
    done = subprocess.run([sys.executable, "-c", ALL_HELP], cwd=ROOT, capture_output=True, text=True, check=True)
    slow = {"pydantic", "requests", "rich", "numpy", "pytest", "lab.mirror.content", "environments"}
    assert slow & set(done.stderr.split()) == set()


@pytest.mark.parametrize("name", sorted(list_commands().keys() - {"haproof lab kubectl"}))
def test_help_is_plain_and_fits_80_columns(name):
    output = CliRunner().invoke(app, [*name.split()[1:], "--help"], prog_name="haproof").output
    assert output.startswith(f"Usage: {name} ")
    assert [line for line in output.splitlines() if len(line) > 80 or "│" in line or "python -m" in line] == []


@pytest.mark.parametrize("separator", [[], ["--"]])
def test_options_after_the_machine_belong_to_the_executed_command(separator, monkeypatch):
    mock, words = Mock(), ["grep", "--help", "-c", "--", "a b"]
    for name in ("require_daemon", "_find_vmid", "_execute_on_machine"):
        monkeypatch.setattr(f"lab.commands.shell.{name}", mock)
    assert CliRunner().invoke(app, ["lab", "exec", "worker", *separator, *words]).exit_code == 0
    assert mock.call_args.args[-1] == words


def test_help_of_load_tests_has_all_shapes_and_visits():
    assert get_args(ShapeName) == tuple(Shape)
    assert ", ".join(Visit) in get_args(Visits)[1].help


def test_many_long_failures_fit_on_a_screen():
    lines = format_failures([f"P{number}: {'a long reason ' * 50}" for number in range(30)])
    assert (len(lines), lines[-1]) == (13, "  and 24 more on the page")
    assert max(map(len, lines)) <= 80


def test_one_failure_is_shown_whole():
    assert " ".join(format_failures(["reason " * 100])).split() == ["reason"] * 100


def test_failed_plan_has_the_cause_without_its_wrappers():
    error = requests.ConnectionError("HTTPSConnectionPool(host='a', port=443): Max retries exceeded")
    error.__context__ = ConnectionRefusedError(111, "Connection refused")
    message = str(BuildFailed("template", ActionFailed(explain_request_error(error)), plan=True))
    assert message.startswith("the plan stopped at “template”: Connection refused\nNothing was changed.")
