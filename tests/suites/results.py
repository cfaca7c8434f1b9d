"""The results of long tests: one line of JSON for each run."""

import os
import platform
from collections.abc import Mapping
from pathlib import Path
from typing import Literal

import psutil
from pydantic import AwareDatetime, BaseModel, ConfigDict

from certificate.output.attestation import NotSigned, default_key, verify
from certificate.output.page import DrillView, list_drills
from certificate.record import CertificateUnreadable, Record
from certificate.verdict import CORE, Outcome
from chaos.drills import DRILLS
from common.verdict import Gap, Verdict
from results.impact import VisitorLoss
from results.names import RESULTS
from tests.suites.table import DESIGNS

FILE = "docs/development/results.jsonl"  # in docs/, where a new line is no change of the code
PASSED, FAILED = "passed", "failed"
Kind = Literal["part", "certification"]


class NoResult(Exception):
    """A folder has no certificate that counts as a result; the message says why."""


class Outage(BaseModel):
    """What a drill cost visitors, and readers of a page cache if there is one.

    `writes` are the acknowledged writes that it lost; None in the lines of earlier versions.
    """

    visitors: str
    readers: str = ""
    writes: str | None = None


class Result(BaseModel):
    """A run. `changed`: its code differed from the commit. `failures` counts the failed attempts that it continued."""

    model_config = ConfigDict(extra="forbid")

    kind: Kind
    name: str
    commit: str
    changed: bool
    ended: AwareDatetime
    computer: str
    verdict: str
    minutes: int
    failures: int = 0
    release: str = ""  # of a certification
    outages: Mapping[str, Outage] = {}

    @property
    def part(self) -> str:
        """The part that gives such a result."""
        return f"certify-{self.name}" if self.kind == "certification" else self.name


def read_results(root: Path) -> list[Result]:
    """Return a checkout's results, the oldest first."""
    lines = (root / FILE).read_text().splitlines()
    return sorted(map(Result.model_validate_json, lines), key=lambda result: result.ended)


def read_latest(root: Path, kind: Kind) -> dict[str, Result]:
    """Return the latest result of each part or of each design."""
    return {result.name: result for result in read_results(root) if result.kind == kind}


def add_result(root: Path, result: Result) -> None:
    """Append a result, unless the file has it."""
    if result not in read_results(root):
        with (root / FILE).open("a") as file:
            file.write(result.model_dump_json(exclude_defaults=True) + "\n")


def describe_computer() -> str:
    """Return the kind of this computer, without anything that identifies it."""
    memory_gib = psutil.virtual_memory().total / 2**30
    return f"{len(os.sched_getaffinity(0))} cores, {platform.machine()}, {memory_gib:.0f} GiB"


def read_certification(folder: Path) -> Result:
    """Return the result of a certificate that was signed on this computer; raises NoResult."""
    try:
        verification, record = verify(folder, [default_key()]), Record.read(folder)
    except (NotSigned, CertificateUnreadable) as error:
        raise NoResult(str(error)) from error
    if verification.differences:
        raise NoResult(f"{folder} has changed since it was signed: {verification.differences[0]}")
    if not verification.known:
        raise NoResult(f"{folder} was not signed with your key; add it on the computer that ran it")
    if record.environment not in DESIGNS or not record.software.commit:
        raise NoResult(f"{folder} is not from a known commit and one of {', '.join(DESIGNS)}")
    if record.interrupted or record.outcome is Outcome.CHECKED:
        raise NoResult(f"{folder} is not from a whole certification: {record.interrupted or record.outcome}")
    is_certified = record.outcome in (Outcome.CERTIFIED, Outcome.LIMITED)
    if not is_certified and any(CORE in one.tags and one.gap is Gap.LEFT_OUT for one in record.scenarios):
        raise NoResult(f"{folder} is not from a whole certification: core drills were left out")
    drills = {drill.name: drill for drill in list_drills(record, folder)}
    return Result(
        kind="certification",
        name=record.environment,
        commit=record.software.commit,
        changed=record.software.changed,
        ended=record.ended,
        computer=describe_computer(),
        release=record.software.release,
        verdict=record.outcome.value,
        minutes=round((record.ended - record.began).total_seconds() / 60),
        outages={name: _describe(drills[name]) for name, drill in DRILLS.items() if drill.core and name in drills},
    )


def _describe(drill: DrillView) -> Outage:
    result = "" if drill.verdict is Verdict.PROVEN else RESULTS.get(drill.verdict, drill.verdict)
    readers = drill.impact.readers.worst if drill.impact and drill.impact.readers else None
    visitors = ": ".join(filter(None, (result, _shorten(drill.loss))))
    visitors += f"; {' '.join(drill.impact.editors.split())}" if drill.impact and drill.impact.editors else ""
    return Outage(visitors=visitors, readers=_shorten(readers), writes=drill.data.lost_writes)


def _shorten(loss: VisitorLoss | None) -> str:
    return " ".join(loss.cost.removeprefix("visitors notice ").split()) if loss else ""  # without no-break spaces
