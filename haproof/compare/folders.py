"""Finds the certificates, drills and load tests in a folder, also those that never got their result."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from certificate import record as certificate_record
from certificate.record import ATTESTATION, CertificateUnreadable
from chaos.record import history
from chaos.record.history import HistoryError
from common.errors import describe_error
from haproof.compare.drills import read_drill
from haproof.compare.runs import Gap, Run, RunsUnreadable
from results.names import VERDICT
from results.prediction import OVERVIEW_FILE

# As in `load.capacity.result` and `load.results.record`, whose imports take longer than most comparisons.
CAPACITY, LOAD_RECORD = "capacity.json", "record.jsonl"
RESULT_FILES = (certificate_record.FILE, VERDICT, history.FILE, CAPACITY, LOAD_RECORD, "report.json")
# Without one of RESULT_FILES, these are the remains of a run that was killed, or has lost its result.
REMAINS = (ATTESTATION, "logs/[0-9][0-9][0-9]-*.txt", "probes.jsonl", "timeline.svg", "seconds.csv", "trials.csv")
UNFINISHED = "unfinished run"


def find_runs(path: Path) -> list[Run]:
    """The run in a folder, and all runs below it; raises RunsUnreadable. A run's own file stands for its folder."""
    folder = path.parent if path.name in RESULT_FILES and os.path.isfile(path) else path
    if not os.path.isdir(folder):
        raise RunsUnreadable(f"{path} is no folder; expected one with certificates, drills or load tests")
    if runs := list(_walk(folder, set())):
        return runs
    raise RunsUnreadable(f"{path} has no certificate, drill or load test")


def find_overview(path: Path) -> Path | None:
    """The file itself, or the newest overview of a folder that has nothing else."""
    if path.is_file():
        return path if path.suffix == ".json" and path.name not in RESULT_FILES else None
    is_out = [one.name for one in path.glob("*") if one.is_dir()] == ["cluster"]
    patterns = (OVERVIEW_FILE, f"*/{OVERVIEW_FILE}", *[f"cluster/*/{OVERVIEW_FILE}"] * is_out)
    return max(
        (file for pattern in patterns for file in path.glob(pattern)), key=lambda one: one.parent.name, default=None
    )


def _walk(folder: Path, seen: set[Path]) -> Iterator[Run]:
    """Links are followed, and each folder counts once, such as the one behind `latest`."""
    with _reading(folder):
        if folder.resolve() in seen:
            return
        seen.add(folder.resolve())
        run, has_own_folders = _read(folder)
        entries = [] if has_own_folders else sorted(folder.iterdir(), key=lambda one: (one.is_symlink(), one))
        lost = [one for one in entries if one.is_symlink() and not one.exists()]
        inner = [one for one in entries if one.is_dir() and not (run and one.name == history.FIRST_ATTEMPT)]
        empty = [one for one in inner if not any(one.iterdir())]
    runs = [found for one in inner for found in _walk(one, seen)]
    yield from ([run] if run else []) + runs
    yield from (_create_unfinished(link, "is a link to nothing") for link in lost)
    if any(one.folder.parent == folder for one in runs):
        yield from (_create_unfinished(one, "is empty") for one in empty)


def _read(folder: Path) -> tuple[Run | None, bool]:
    """The run in a folder, and whether the folders below belong to that."""
    if (folder / certificate_record.FILE).exists():
        from haproof.compare.certificates import read_certificate  # it imports the cryptography

        return read_certificate(folder), True
    if (folder / VERDICT).exists() or (folder / history.FILE).exists():
        return read_drill(folder), False
    is_search = (folder / CAPACITY).exists()
    if is_search or (folder / LOAD_RECORD).exists():
        from haproof.compare import loads  # it imports the charts

        return loads.read_capacity(folder) if is_search else loads.read_load_test(folder), is_search
    if _has_trials(folder):
        return _create_unfinished(folder, "has the trials of a capacity search, but no result"), True
    is_certification = re.fullmatch(r"\d{8}T\d{6}Z", folder.name) and any(folder.glob(f"drills/*/{history.FILE}"))
    if is_certification or any(any(folder.glob(pattern)) for pattern in REMAINS):
        return _create_unfinished(folder, "has files of a run, but no result"), False
    return None, False


def _has_trials(folder: Path) -> bool:
    records = sorted(folder.glob(f"[0-9][0-9]/{LOAD_RECORD}"))
    if not records or re.fullmatch(r"capacity-\d{8}T\d{6}Z", folder.name):
        return bool(records)
    from load.results.record import read_header

    return re.search(r"\bload capacity\b", read_header(records[0].parent).command) is not None


def _create_unfinished(folder: Path, problem: str) -> Run:
    return Run(folder, UNFINISHED, gaps=[Gap(f"{folder} {problem}")])


@contextmanager
def _reading(folder: Path) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # the libraries have many errors for damaged data
        from load.results.record import RecordError

        if isinstance(error, RunsUnreadable | CertificateUnreadable | HistoryError | RecordError | OSError):
            raise RunsUnreadable(describe_error(error)) from error
        reason = f"{type(error).__name__}: {describe_error(error).splitlines()[0]}"
        raise RunsUnreadable(
            f"{folder} has a result that is damaged ({reason}); remove that folder, and repeat the run"
        ) from error
