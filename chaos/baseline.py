"""Keeps what later runs of a drill are compared with, and compares this run with earlier ones."""

from collections.abc import Sequence
from concurrent.futures import wait
from importlib import metadata
from pathlib import Path

from certificate.history import setup
from certificate.history.archive import Archive
from certificate.history.figures import collect_drill_figures
from certificate.history.setup import UNKNOWN, Setup
from certificate.output.evidence import make_private
from certificate.record import SlowerFigure
from certificate.versions import LIBRARIES, list_components
from chaos.evaluation.report import PAGE, PICTURE
from common import background
from common.digests import list_digests
from common.verdict import Verdict
from environments.load import EnvironmentInvalid, find_environment
from environments.text import FileUnreadable
from provisioning.any_session import AnySession
from results.drill_verdict import DrillVerdict
from results.names import VERDICT
from results.redaction import Redactor

VERSIONS_TIMEOUT_S = 20.0
SLOWER = "slower.txt"  # in the drill's folder, with a line for each figure


def read_file(env: str, redactor: Redactor) -> Setup:
    """The environment file as it is now; empty if it cannot be read any more."""
    try:
        return Setup.of_file(find_environment(env), redactor)
    except (EnvironmentInvalid, FileUnreadable, ValueError):
        return Setup()


def read_versions(session: AnySession) -> dict[str, str]:
    """As in a certificate, within VERSIONS_TIMEOUT_S. The drill's result does not depend on them, so nothing fails."""
    if session.discovered_versions:
        return {**session.discovered_versions}
    futures = {name: background.start(read) for name, read in list_components(session.require_built()).items()}
    done = wait(futures.values(), VERSIONS_TIMEOUT_S).done
    versions = {name: one.result() if one in done and not one.exception() else UNKNOWN for name, one in futures.items()}
    return versions | {name: metadata.version(name) for name in LIBRARIES}


def keep(folder: Path, tested: Setup) -> Sequence[SlowerFigure]:
    """Write `tested` to the folder of an evaluated drill. If that has passed, add its figures to the history.

    Returns those that are slower than before; raises OSError.
    """
    tested = tested.model_copy(update={"files": list_digests(folder / name for name in (VERDICT, PICTURE, PAGE))})
    (folder / setup.FILE).write_text(tested.model_dump_json(indent=2) + "\n", encoding="utf-8")
    verdict, slower = DrillVerdict.read(folder / VERDICT), tuple[SlowerFigure, ...]()
    try:
        if verdict.verdict == Verdict.PROVEN:
            environment, figures = verdict.environment, dict(collect_drill_figures(verdict))
            with Archive.of_user() as archive:
                _, slower = archive.find_slower(environment, tested.sha256, figures)
                archive.add_drill(environment, tested.sha256, verdict.began, figures)
        if slower:
            (folder / SLOWER).write_text("".join(f"{figure}\n" for figure in slower), encoding="utf-8")
    finally:
        make_private(folder)
    return slower
