"""Fixtures and options of the mutation tests, and the matrix of their results."""

from collections.abc import Callable

import pytest
from rich.console import Console

from provisioning.report import ProgressPrinter
from tests.sabotage.catalogue import ALL_MUTATIONS
from tests.sabotage.harness import PREPARATION_ERRORS, MutationHarness, prepare_harness
from tests.sabotage.matrix import RESULT, MutationResult, format_matrix, format_row
from tests.sabotage.mutation import Mutation
from tests.support import unfinished_run

NOT_PREPARED = 2  # exit code: no mutation ran
MATRIX = pytest.StashKey[list[MutationResult]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("haproof", "target").addoption(
        "--mutations",
        type=int,
        metavar="N",
        help="run N mutations, picked by --seed among those that no disruptive scenario has to detect (default: all)",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.stash[MATRIX] = []


@pytest.fixture(scope="session")
def note(pytestconfig: pytest.Config, say: Callable[[str], None]) -> Callable[[MutationResult], None]:
    """Record the result of a mutation, and print it at once: the complete matrix takes hours."""

    def record_result(row: MutationResult) -> None:
        pytestconfig.stash[MATRIX].append(row)
        say(format_row(row))
        if row.failure:
            say(f"  {row.failure}")

    return record_result


@pytest.fixture(scope="session")
def harness(pytestconfig: pytest.Config, request: pytest.FixtureRequest) -> MutationHarness:
    """A built, healthy target; with a snapshot if a selected mutation needs one."""
    selected = [
        value
        for item in request.session.items
        if hasattr(item, "callspec")
        for value in item.callspec.params.values()
        if isinstance(value, Mutation)
    ]
    snapshot = any(mutation.rollback for mutation in selected)
    option, capture = pytestconfig.option, pytestconfig.pluginmanager.getplugin("capturemanager")
    with capture.global_and_fixture_disabled():
        try:
            return prepare_harness(option.env, option.chaos, ProgressPrinter(Console(stderr=True)), snapshot=snapshot)
        except PREPARATION_ERRORS as error:
            pytest.exit(f"no mutation was applied: {error}", returncode=NOT_PREPARED)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    unfinished = config.pluginmanager.getplugin(unfinished_run.PLUGIN)
    earlier = [test[RESULT] for test in unfinished.earlier.values() if RESULT in test] if unfinished else []
    rows = [MutationResult.from_record(record, ALL_MUTATIONS) for record in earlier] + config.stash[MATRIX]
    if rows:
        terminalreporter.section("mutation testing")
        for line in format_matrix(rows):
            terminalreporter.write_line(line)
