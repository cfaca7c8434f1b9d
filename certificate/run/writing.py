"""Assembles the record of a run, signs it, and adds it to the history."""

import hashlib
import shlex
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from certificate.history import figures
from certificate.history.archive import Archive
from certificate.history.growth import warn_of_shortage
from certificate.outlook import Outlook
from certificate.output import attestation
from certificate.output.evidence import Evidence, make_private
from certificate.record import Record, Software
from certificate.run.scenarios import ScenarioResults
from certificate.run.subject import Subject
from certificate.verdict import Outcome
from certificate.worst_loss import describe_lost_writes, describe_worst_loss
from provisioning.any_session import AnySession
from results.redaction import Redactor
from results.tolerances import CACHE_TOLERANCES, TOLERANCES

IDENTIFIERS = ("environment", "sha256", "evidence", "feature", "tags")  # fields by which files and runs are found


@dataclass(frozen=True)
class TestedTarget:
    """The tested target, with its environment file and the software as they were before it was opened."""

    target: AnySession
    environment_file: bytes
    software: Software
    settings: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class CertificateWriter:
    """Writes into `evidence`, and appends to `errors` what fails without making the certificate invalid."""

    evidence: Evidence
    began: datetime
    outlook: Outlook
    redactor: Redactor
    signing_key: Path | None
    errors: list[str]

    def write(self, tested: TestedTarget, subject: Subject, results: ScenarioResults, interrupted: str) -> Record:
        """Write, sign and publish the certificate; raises NotSigned and OSError."""
        evidence, redactor, environment = self.evidence, self.redactor, tested.target.environment
        make_private(evidence.folder)
        evidence.redact(redactor)
        scenarios = results.list_records(evidence, subject.design)
        front_page, parts = subject.measure(), subject.describe()
        record = self._compare_with_earlier_runs(
            Record(
                environment=environment.name,
                sha256=hashlib.sha256(tested.environment_file).hexdigest(),
                began=self.began,
                ended=datetime.now(UTC),
                command=shlex.join(map(redactor.text, [Path(sys.argv[0]).name, *sys.argv[1:]])),
                software=tested.software,
                emulated=environment.emulated_components,
                outcome=Outcome.INCONCLUSIVE,
                reasons=(),
                promises=subject.list_promises(scenarios, evidence.folder),
                scenarios=scenarios,
                interrupted=interrupted,
                figures={**figures.collect_scenario_figures(scenarios, evidence.folder), **front_page},
                tolerances=(*TOLERANCES, *(CACHE_TOLERANCES if subject.has_page_cache else ())),
                usage=tuple(self.outlook.usage),
                worst_loss=describe_worst_loss(subject.design, scenarios, evidence.folder),
                writes=describe_lost_writes(scenarios, evidence.folder),
                settings=tested.settings,
                **parts,
            ).with_computed_verdicts()
        )
        record = redactor.data(record, keep=IDENTIFIERS)
        evidence.finish(record, tested.environment_file)
        attestation.sign(evidence.folder, self.signing_key or attestation.ensure_own_key())
        evidence.publish()
        self._add_to_history(record)
        return record

    def _compare_with_earlier_runs(self, record: Record) -> Record:
        """Add the comparison with earlier runs before signing."""
        try:
            with Archive.of_user() as archive:
                return archive.compare_with_earlier(record)
        except OSError as error:
            self.errors.append(f"not compared with earlier runs: {error}")
            shortages = filter(None, (warn_of_shortage(usage, record.began) for usage in record.usage))
            return record.model_copy(update={"warnings": (*record.warnings, *shortages)})

    def _add_to_history(self, record: Record) -> None:
        """Add the run to the history; if that fails, the certificate stays valid."""
        try:
            with Archive.of_user() as archive:
                archive.add(self.evidence.folder, record)
        except OSError as error:
            self.errors.append(f"the certificate was written and signed, but not added to the history: {error}")
