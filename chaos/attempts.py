"""Repeats an inconclusive drill once, if the computer that measures also runs the target."""

from dataclasses import replace
from pathlib import Path

from chaos.evaluation.report import write_report
from chaos.existing.runner import SiteDrillRun
from chaos.planning import DrillNotStarted
from chaos.record.history import FILE, FIRST_ATTEMPT
from chaos.runner import DrillRun
from common.verdict import NotTested


def run_attempts(first: DrillRun | SiteDrillRun) -> DrillRun | SiteDrillRun:
    """Run a drill, and return the attempt whose record is in its folder; raises the errors of `DrillEngine.run`.

    After a repetition, the first record is in the subfolder FIRST_ATTEMPT.
    """
    first.run()
    if not (isinstance(first, DrillRun) and (doubt := first.explain_repetition())):
        return first
    first.say(f"inconclusive: {doubt}")
    first.say("repeating the drill once, when the target is healthy")
    folder, kept = first.folder, first.folder / FIRST_ATTEMPT
    write_report(folder)
    _move_files(folder, kept)
    second = replace(first, first_doubt=doubt, healthy_timeout_s=first.recovery_s)
    try:
        second.run()
    except (DrillNotStarted, NotTested) as error:
        first.say(f"not repeated: {error}")
        return first
    finally:
        if not (folder / FILE).exists():
            _move_files(kept, folder)
            kept.rmdir()
    return second


def _move_files(source: Path, destination: Path) -> None:
    destination.mkdir(mode=0o700, exist_ok=True)
    for file in [entry for entry in source.iterdir() if entry.is_file()]:
        file.rename(destination / file.name)
