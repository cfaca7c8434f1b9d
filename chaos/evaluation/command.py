"""`haproof chaos judge`, and the exit code of a drill's result."""

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import typer
from rich.console import Console

from chaos.evaluation.drill import COLLECT_AFTER, evaluate_record
from chaos.evaluation.report import print_result
from chaos.record.history import History
from common.verdict import Verdict

# Like those of grep: 0 passed, 1 failed, 2 an error; an inconclusive drill has a code of its own.
EXIT = {Verdict.PROVEN: 0, Verdict.REFUTED: 1, Verdict.INCONCLUSIVE: 3, Verdict.NOT_TESTED: 3}


@contextmanager
def report_evaluation_errors() -> Iterator[None]:
    """Exit as inconclusive if the evaluation fails; the record is kept."""
    try:
        yield
    except Exception as error:
        sys.stderr.write(f"{Verdict.INCONCLUSIVE}: {type(error).__name__}: {error}\n")
        raise typer.Exit(EXIT[Verdict.INCONCLUSIVE]) from error


def judge_folder(folder: Path, *, verbose: bool) -> None:
    """Evaluate a saved record again; needs no target."""
    gc.set_threshold(COLLECT_AFTER)
    history = History.read(folder)
    with report_evaluation_errors():
        result = evaluate_record(history)
        print_result(history, result, Console(), verbose=verbose)
    raise typer.Exit(EXIT[result.finding.verdict])
