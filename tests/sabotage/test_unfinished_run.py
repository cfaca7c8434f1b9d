"""An interrupted run continues where it stopped. These tests need no target."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.unfinished_run import PassedTests

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
TESTS = """
from pathlib import Path

def test_passes(): assert not Path("broken.txt").exists()
def test_fails(): assert Path("repaired.txt").exists()
"""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A checkout with two tests and a page of documentation."""
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    (checkout / "test_it.py").write_text(TESTS)
    (checkout / "README.md").write_text("Two tests\n")
    (checkout / ".gitignore").write_text("*.txt\n__pycache__\n")
    subprocess.run(["git", "init", "-q"], cwd=checkout, check=True)
    commit(checkout)
    return checkout


def commit(checkout: Path) -> None:
    author = ("-c", "user.name=a", "-c", "user.email=a@example.org")
    subprocess.run(["git", "add", "."], cwd=checkout, check=True)
    subprocess.run(["git", *author, "commit", "-qm", "change"], cwd=checkout, check=True)


def test_results_are_stored_for_the_same_code_only(tmp_path: Path, checkout: Path) -> None:
    file = tmp_path / "run.json"
    PassedTests(checkout, file).add("a", {"seen": 1})
    (checkout / "README.md").write_text("Two tests of one file\n")
    assert PassedTests(checkout, file).results == {"a": {"seen": 1}}
    with (checkout / "test_it.py").open("a") as code:
        code.write("\n")
    assert PassedTests(checkout, file).results == {}, "the change is not committed"
    commit(checkout)
    assert PassedTests(checkout, file).results == {}


def run_pytest(checkout: Path) -> str:
    variables = {**os.environ, "PYTHONPATH": str(ROOT), "XDG_CACHE_HOME": str(checkout.parent), "PYTEST_ADDOPTS": ""}
    arguments = ["-m", "pytest", "-p", "no:cacheprovider", "-p", "tests.support.unfinished_run", "test_it.py"]
    return subprocess.run(
        [sys.executable, *arguments], cwd=checkout, env=variables, capture_output=True, text=True, check=False
    ).stdout


def test_acceptance_scenarios_run_in_every_attempt(checkout: Path) -> None:
    (checkout / "test_it.py").write_text(f"{TESTS}import pytest\n@pytest.mark.acceptance\ndef test_check(): pass\n")
    commit(checkout)
    assert "1 failed, 2 passed" in run_pytest(checkout)
    assert "1 failed, 1 passed, 1 deselected" in run_pytest(checkout)


def test_next_run_repeats_only_tests_that_did_not_pass(checkout: Path) -> None:
    assert "1 failed, 1 passed" in run_pytest(checkout)
    (checkout / "broken.txt").touch()  # the test that passed would fail now, but does not run again
    assert "1 failed, 1 deselected" in run_pytest(checkout)
    (checkout / "repaired.txt").touch()
    output = run_pytest(checkout)
    assert "1 passed, 1 deselected" in output
    assert "1 tests passed in an earlier run of this code and were not repeated" in output
    assert "1 failed, 1 passed" in run_pytest(checkout), "after a run without failures, all tests run again"
