"""Reads a certificate for a comparison."""

from pathlib import Path

from certificate.history.figures import RECOVERY_POINT, RECOVERY_TIME, RESTORE_FILE, SCENARIO_DURATION
from certificate.history.setup import Setup
from certificate.output import attestation
from certificate.record import FILE, Record, ScenarioRecord
from certificate.verdict import TESTED, Outcome
from common import verdict
from common.verdict import Verdict
from haproof.compare.drills import read_result
from haproof.compare.runs import FAILED, FAILS_BY_DESIGN, Gap, Run
from results.names import VERDICT


def read_certificate(folder: Path) -> Run:
    """With its drills."""
    record = Record.read(folder)
    software = {"haproof": record.software.release} if record.software.release else {}
    tested = Setup(sha256=record.sha256, settings=record.settings, versions={**record.versions, **software})
    run = Run(folder, "certificate", record.environment, tested)
    for name, value in record.figures.items():
        # How long a check takes is nothing that visitors notice, and a backup's age depends on the time of the run.
        if not name.endswith((SCENARIO_DURATION, RECOVERY_POINT)):
            run.add({name: value}, {}, name.rpartition(": ")[0])
    if not any(scenario.list_evidence(RESTORE_FILE) for scenario in record.scenarios):
        run.exempt |= {RECOVERY_TIME} - run.figures.keys()
    for row in record.promises:
        name = f"promise {row.promise.id}: {FAILS_BY_DESIGN}"
        if row.verdict in TESTED:
            run.add({name: float(bool(row.limit))}, {})
        else:
            run.exempt.add(name)
    for scenario in record.scenarios:
        _add_scenario(run, scenario)
    if record.outcome is Outcome.NOT_CERTIFIED and not run.failures:
        run.failures.append(f"{folder} is {record.verdict_line}")
    if record.interrupted or (record.outcome is Outcome.INCONCLUSIVE and not run.gaps):
        run.gaps.append(Gap(f"{folder} is {record.outcome}: {record.interrupted or record.summary}"))
    _check_files(run)
    return run


def _add_scenario(run: Run, scenario: ScenarioRecord) -> None:
    """A failure or a gap of its drill is not repeated for the scenario."""
    drills = []
    for name in scenario.list_evidence():
        file = run.folder / name
        if file.is_file() and file.resolve().is_relative_to(run.folder.resolve()):
            drills.append(read_result(file.parent)[0])
        else:
            run.add_damage([name], VERDICT)
    for drill in drills:
        run.figures |= drill.figures
        run.timers |= drill.timers
        run.exempt |= drill.exempt
        run.failures += drill.failures
        run.gaps += drill.gaps
    name, where = f"{scenario.name}: {FAILED}", f"“{scenario.name}” in {run.folder}"
    if scenario.verdict in TESTED:
        run.add({name: float(scenario.verdict is Verdict.REFUTED)}, {})
    elif scenario.gap is verdict.Gap.LEFT_OUT:
        run.exempt.add(name)
    if scenario.verdict is Verdict.REFUTED and not any(drill.failures for drill in drills):
        run.failures.append(f"{where}: {scenario.reason}")
    if scenario.verdict is Verdict.INCONCLUSIVE and not any(drill.gaps for drill in drills):
        run.gaps.append(Gap(f"{where} is {scenario.verdict}: {scenario.reason}"))


def _check_files(run: Run) -> None:
    """Against the signed digests, whoever has signed them. Files that were added later do no harm."""
    if not any((run.folder / name).exists() for name in (attestation.FILE, attestation.PUBLIC_KEY, "certificate.html")):
        return  # the results were copied without the signed folder
    try:
        differences = attestation.verify(run.folder, ()).differences
    except attestation.NotSigned as error:
        run.gaps.append(Gap(str(error), attestation.FILE))
        return
    names = [line.rpartition(": ")[0] for line in differences if not line.endswith("not signed")]
    run.add_damage(names, FILE, VERDICT, attestation.FILE)
