"""The one judge of drills: a record's result, from each service, each acknowledged write and the drill as a whole.

The command, the scenario and the certificate all repeat `DrillResult.finding`.
A drill passes only if all was tested. Too few probes, or a fault that was not injected, make it inconclusive.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from certificate.verdict import select_deciding_finding
from chaos.evaluation.checkers import CHECKERS
from chaos.evaluation.checkpoint import create_excuse
from chaos.evaluation.doubt import Doubt
from chaos.evaluation.explanation import explain_outage, explain_time
from chaos.evaluation.injected import InjectedFault, add_preparations, get_recovery_s, list_injected_faults
from chaos.evaluation.loss import get_heal_s
from chaos.evaluation.readings import RecordReadings
from chaos.evaluation.service import Measurements, ServiceResult
from chaos.evaluation.updates import summarize_updates
from chaos.evaluation.waits import measure_waits
from chaos.evaluation.writes import WriteSummary, summarize_writes
from chaos.record.history import (
    CPU_TIME,
    DROPPED,
    OF_MACHINE,
    UPDATE,
    FaultEvent,
    History,
    ReadResult,
    SaveResult,
    StateChange,
    StoredItem,
    WriteResult,
)
from common.verdict import Finding, Verdict
from health.part_state import NO_RESPONSE
from results.impact import NOT_DRAINED
from results.names import WATCHED, get_service_order
from results.waits import Wait

# A change in the state of these parts does not mean that the target itself detected the fault.
EXTERNAL_CHECKS = {"machines", "restarts", "endpoints", "site", "page caches", "MetalLB", "clock", CPU_TIME}
COLLECT_AFTER = 1_000_000  # new objects; by default, the collector takes a third of the CPU time of a large record


@dataclass(frozen=True)
class DrillResult:
    """The result of a drill; `drill_findings` are about the drill itself, such as a fault that was not injected.

    `detected_s`: from the first fault until the target itself reported a change. `redundant_s`: from undoing the faults
    until all of the target was healthy. `unrecovered` are about services that did not work even then.
    `unmeasured`: when requests with a time limit did not reach the target. If a rule was broken, even in doubt,
    `broken_s` is its time, and `cause` what the record shows about that time. `waits` are the longest ones of
    shoppers and editors.
    """

    faults: tuple[InjectedFault, ...]
    services: tuple[ServiceResult, ...]
    writes: tuple[WriteSummary, ...]
    detected_s: float | None
    redundant_s: float | None
    drill_findings: tuple[Finding, ...]
    finding: Finding
    unrecovered: tuple[Finding, ...] = ()
    unmeasured: tuple[Doubt, ...] = ()
    broken_s: tuple[float, float] | None = None
    cause: str = ""
    waits: tuple[Wait, ...] = ()


def evaluate_record(history: History) -> DrillResult:
    """Evaluate a complete record. If the evaluation itself fails, the result is inconclusive, with the reason."""
    try:
        return _evaluate(history)
    except Exception as error:  # noqa: BLE001 - a defect of the evaluation is no result, and the record stays
        finding = Finding(Verdict.INCONCLUSIVE, f"the evaluation failed: {type(error).__name__}: {error}")
        return DrillResult((), (), (), None, None, (finding,), finding)


def _evaluate(history: History) -> DrillResult:
    faults = add_preparations(history, list_injected_faults(history.select(FaultEvent)))
    readings = RecordReadings(history, faults)
    drill_findings = tuple(finding for check in CHECKERS for finding in check(history, faults))
    services = tuple(_unless_incomplete(readings.evaluate(service), drill_findings) for service in readings.services)
    written = _summarize_writes(readings.seen)
    # Of findings with the same verdict, the result shows the first: a lost write before all else, visitors first.
    judged = [service for service in services if not service.name.startswith(WATCHED)]
    by_importance = sorted(judged, key=lambda service: get_service_order(service.name))
    lost = [summary.finding for summary in written if summary.lost]
    wrong = [summary.finding for summary in written if summary.finding.verdict is Verdict.REFUTED]
    findings = [*lost, *drill_findings, *wrong, *(part.finding for parts in (by_importance, written) for part in parts)]
    waits = measure_waits(history, faults)
    findings += [wait.judge(wait.allowed_s) for wait in waits if wait.allowed_s is not None]
    finding = select_deciding_finding(findings) if findings else Finding(Verdict.INCONCLUSIVE, "nothing was tested")
    return DrillResult(
        faults,
        services,
        written,
        _measure_detection_s(history, faults),
        get_recovery_s(history, faults),
        drill_findings,
        _add_broken_promise(finding, by_importance),
        readings.list_unrecovered(),
        readings.list_unsent(),
        *_explain(finding, by_importance, readings.seen),
        waits,
    )


def _summarize_writes(measured: Measurements) -> tuple[WriteSummary, ...]:
    """A committed row counts as acknowledged, unless the record shows that its wait for the disks had no result."""
    history, faults, may_be_lost = measured.history, measured.faults, create_excuse(measured)
    saves, checked = history.select(SaveResult), history.phase("end") is not None
    unknown = {name for save in saves if not save.is_saved for name in save.names}
    inserts = [
        write.model_copy(update={"error": "not known to be on disk"}) if write.name in unknown else write
        for write in history.select(WriteResult)
        if write.item_type != UPDATE
    ]
    written = summarize_writes(inserts, history.select(StoredItem), may_be_lost, checked=checked)
    if updates := [write for write in history.select(WriteResult) if write.item_type == UPDATE]:
        repaired_s = max((fault.heal_ended_s or history.ended_s for fault in faults), default=history.ended_s)
        reads = [read for read in history.select(ReadResult) if checked or read.content is not None]
        stops = [(fault.inject_began_s, get_heal_s([fault])) for fault in faults] if unknown else []
        written.append(summarize_updates(updates, reads, may_be_lost, repaired_s, stops))
    return tuple(written)


def _explain(
    finding: Finding, services: Sequence[ServiceResult], measured: Measurements
) -> tuple[tuple[float, float] | None, str]:
    """When the rule of the deciding finding was broken, and why. Without an outage, it may be any time of the drill."""
    history = measured.history
    if outage := next((service.decisive for service in services if service.finding == finding), None):
        return (outage.began_s, outage.end_s(history.ended_s)), explain_outage(outage, measured)
    if finding.verdict is not Verdict.REFUTED or not measured.faults:
        return None, ""
    span = measured.faults[0].inject_began_s, history.ended_s
    if NOT_DRAINED in finding.reason:
        return span, ""  # the reason names what blocks it
    return span, explain_time(history, span)


def _add_broken_promise(finding: Finding, services: Sequence[ServiceResult]) -> Finding:
    """A service with a limit of the owner's that has failed is named, also if another reason comes first."""
    broken = [
        service.finding
        for service in services
        if service.finding.verdict is Verdict.REFUTED and service.allowed and service.allowed.promised_s is not None
    ]
    if not broken or finding in broken:
        return finding
    return replace(finding, reason=f"{finding.reason}; {broken[0].reason}")


def _unless_incomplete(service: ServiceResult, drill_findings: Sequence[Finding]) -> ServiceResult:
    """No service passes in a drill that is incomplete."""
    if not drill_findings:
        return service
    finding = drill_findings[0] if service.finding.verdict is Verdict.PROVEN else service.finding
    return replace(service, finding=finding, unsent=None)


def _measure_detection_s(history: History, faults: Sequence[InjectedFault]) -> float | None:
    """Seconds from the first fault to the first change that the target itself reported."""
    last: dict[str, str] = {}
    for change in sorted(history.select(StateChange), key=lambda change: change.at_s):
        # A part that does not respond has not detected anything.
        if (
            change.subject in EXTERNAL_CHECKS
            or change.subject.startswith((OF_MACHINE, DROPPED))
            or change.state.startswith(NO_RESPONSE)
        ):
            continue
        differs = last.get(change.subject, change.state) != change.state
        last[change.subject] = change.state
        if differs and faults and change.at_s >= faults[0].inject_began_s:
            return change.at_s - faults[0].inject_began_s
    return None
