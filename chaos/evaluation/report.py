"""Reports a drill's result: in the terminal, as a page, and in `verdict.json` for programs."""

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from io import StringIO
from pathlib import Path
from typing import Any

from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.table import Table

from certificate.output import page
from chaos.evaluation.drill import DrillResult, evaluate_record
from chaos.evaluation.loss import get_response_max_s, is_delay_only
from chaos.evaluation.outages import Outage
from chaos.evaluation.resolution import describe_rates, measure_resolution_s
from chaos.evaluation.service import ServiceResult
from chaos.evaluation.split import describe_splits
from chaos.evaluation.timeline import MACHINES_MAX, render_svg
from chaos.evaluation.visitors import measure_impact, measure_rounds
from chaos.record.help import read_help
from chaos.record.history import FIRST_ATTEMPT, LOGS, PREDICTION, History, StateChange
from chaos.record.scenario import read_scenario
from common.digests import FILES, list_digests
from common.formats import FORMAT
from common.verdict import Verdict
from results.names import VERDICT, WATCHED, WRITE_NAMES, get_service_order, name_service
from results.prediction import PredictedLoss
from results.waits import SHOPPERS, describe_waits

PICTURE, PAGE = "timeline.svg", "report.html"
WHOLE_DRILL = "drill"
UNMEASURED_MAX = 3  # lines in the terminal; the page has all
COLUMNS = 78  # pytest indents these lines by two


def write_report(folder: Path) -> DrillResult:
    """Evaluate the record in a folder, and write the result, the timeline and the page there; raises HistoryError.

    The result comes first, so that it exists even if the others fail.
    """
    history = History.read(folder)
    result = evaluate_record(history)
    verdict = build_verdict(history, result) | {FILES: list_digests(folder.glob("*.jsonl"))}
    (folder / VERDICT).write_text(json.dumps(verdict, indent=2) + "\n")
    (folder / PICTURE).write_text(render_svg(history, result), encoding="utf-8")
    (folder / PAGE).write_text(page.render_drill(verdict, folder / PICTURE), encoding="utf-8")
    return result


def build_verdict(history: History, result: DrillResult) -> dict[str, Any]:
    """The result for programs; times in seconds since the drill started. Its keys are the same in all versions."""
    header, until_s = history.header, history.ended_s
    visitors = measure_impact(history, result)
    return {
        "format": FORMAT,
        "drill": header.drill,
        "scenario": read_scenario(history),
        "environment": header.environment,
        "seed": header.seed,
        "command": header.command,
        "began": header.began.isoformat(),
        "verdict": result.finding.verdict,
        "reason": result.finding.reason,
        "cause": result.cause,
        "unmeasured": [doubt.describe(history) for doubt in result.unmeasured],
        "intervals_s": measure_resolution_s(history),
        "splits": describe_splits(history, result.faults),
        "rates": describe_rates(history),
        "first_attempt": _read_state(history, FIRST_ATTEMPT),
        "broken": _list_broken(result),
        "help": read_help(history),
        "visitors": {"sentence": visitors.sentence, **asdict(visitors)},
        **({"predicted": predicted.to_record()} if (predicted := _read_prediction(history)) else {}),
        "rounds": [
            {
                "component": impact.component,
                "machines": impact.machines,
                "visitors": str(impact.worst or "not measured"),
                "allowed_s": impact.worst.allowed_s if impact.worst else None,
                "hosts": impact.hosts,
                "loss": impact.worst and asdict(impact.worst),
                **({"readers": asdict(impact.readers)} if impact.readers else {}),
            }
            for impact in measure_rounds(history, result)
        ],
        "detected_s": result.detected_s,
        "redundant_s": result.redundant_s,
        "faults": [
            {
                "fault": fault.name,
                "targets": fault.targets,
                "injected_s": fault.inject_began_s - header.at_s,
                "healed_s": None if fault.heal_ended_s is None else fault.heal_ended_s - header.at_s,
            }
            for fault in result.faults
        ],
        "layers": {
            service.name: {
                "verdict": service.finding.verdict,
                "reason": service.finding.reason,
                "unavailable_s": service.down_s,
                "partial_s": service.partial_s,
                "restored_s": service.restored_s,
                "allowed_s": service.allowed_s,
                "silence_allowed_s": service.down_allowed_s,
                "excess": service.excess,
                "formula": service.applied.formula if service.applied else None,
                "outages": [
                    {
                        "began_s": outage.began_s - header.at_s,
                        "length_s": outage.length_s(until_s),
                        "error_s": outage.error_s,
                        "over": outage.ended_s is not None,
                        "total": outage.total,
                        "asked": outage.requests,
                        "failed": outage.failed,
                        "owed_to": causes,
                        "errors": dict(outage.errors),
                        "forgiven": outage is service.forgiven,
                    }
                    for outage, causes in zip(service.outages, service.causes, strict=True)
                ],
            }
            for service in _sort_services(result)
        },
        "writes": {
            summary.item_type: {
                "tried": summary.tried,
                "acknowledged": summary.acknowledged,
                "lost": summary.lost,
                "unsaved": summary.unsaved,
                "duplicated": summary.duplicated,
                "corrupted": summary.corrupted,
                "checked": summary.checked,
                "oversold": summary.oversold,
            }
            for summary in result.writes
        },
        "waits": [asdict(wait) for wait in result.waits],
    }


def _list_broken(result: DrillResult) -> list[str]:
    """The services that have broken a rule of their own, and WHOLE_DRILL for any other broken rule."""
    own = [one for one in result.services if one.finding not in result.drill_findings]
    findings = [(one.name, one.finding) for one in own if not one.name.startswith(WATCHED)]
    waits = (wait.judge(wait.allowed_s) for wait in result.waits if wait.allowed_s is not None)
    writes = (summary.finding for summary in result.writes)
    findings += [(WHOLE_DRILL, finding) for finding in (*result.drill_findings, *waits, *writes)]
    return list(dict.fromkeys(name for name, finding in findings if finding.verdict is Verdict.REFUTED))


def _read_prediction(history: History) -> PredictedLoss | None:
    texts = [change.state for change in history.select(StateChange) if change.subject == PREDICTION]
    return PredictedLoss(**json.loads(texts[0])) if texts else None


def format_result(history: History, result: DrillResult) -> str:
    """What `print_result` prints, as text."""
    text = StringIO()
    print_result(history, result, Console(file=text, width=COLUMNS))
    return text.getvalue()


def print_result(history: History, result: DrillResult, console: Console, *, verbose: bool = False) -> None:
    """Print what visitors noticed, what each service lost, lost writes, the result, and how to repeat the drill.

    `verbose` adds every outage, and how the time limits were computed.
    """
    header, visitors = history.header, measure_impact(history, result)
    named = ", ".join(visitors.machines) if len(visitors.machines) < MACHINES_MAX else visitors.component
    fault = f"{' and '.join(visitors.faults)} of {named}" if visitors.faults else "no fault"
    console.print(visitors.sentence, style="bold", highlight=False)
    console.print(
        f"{header.drill} on {header.environment}, {header.began:%Y-%m-%d %H:%M} UTC: {fault}", highlight=False
    )
    if predicted := _read_prediction(history):
        console.print(predicted.explain_miss(visitors) or f"Predicted: {predicted}.", highlight=False)
    if scenario := read_scenario(history):
        console.print(f"\n{scenario}", highlight=False, markup=False, emoji=False)
    console.print(_build_table(result))
    if len({fault.targets for fault in result.faults}) >= MACHINES_MAX or len(visitors.hosts) > 1:
        console.print(_build_round_table(history, result))
        for line in _describe_readers_by_round(history, result):
            console.print(line, highlight=False)
    details = _describe_outages(history, result) if verbose else ()
    for service in (one for one in result.services if one.name.startswith(WATCHED)):
        is_measured = bool(service.outages) or service.finding.verdict is Verdict.PROVEN
        line = describe_watched(service.name, service.down_s, service.partial_s, is_measured=is_measured)
        console.print(line, highlight=False, markup=False, emoji=False)
    for line in [*_describe_waits(result), *_describe_lost_writes(result), *_describe_forgiven(result), *details]:
        console.print(line, highlight=False)
    for line in _list_notes(history, result):
        console.print(line, highlight=False, markup=False, emoji=False)
    verdict = page.RESULTS.get(result.finding.verdict, str(result.finding.verdict))
    reason = f": {result.finding.reason}" if result.finding.reason else ""
    console.print(f"Result: {verdict}{reason}", style="bold", highlight=False, markup=False)
    if result.cause:
        console.print(f"Cause: {result.cause}", highlight=False, markup=False, emoji=False)
    # Not wrapped, so that they can be copied.
    for label, name in (("Logs", LOGS), ("Report", PAGE)):
        if history.folder and (history.folder / name).exists():
            console.print(f"{label}: {history.folder / name}", highlight=False, soft_wrap=True)
    console.print(f"Repeat: {header.command}", highlight=False, soft_wrap=True)


def describe_watched(service: str, down_s: float, partial_s: float, *, is_measured: bool) -> str:
    """What another application has lost, in one line."""
    lost = [f"{word} {length_s:.0f} s" for word, length_s in (("down", down_s), ("some errors", partial_s)) if length_s]
    return f"{name_service(service)}: {', '.join(lost) or ('no outage' if is_measured else 'not measured')}"


def _build_table(result: DrillResult) -> Table:
    """Services with a time limit, and those that did not recover. The others are on the page."""
    table = Table(box=SIMPLE_HEAD, pad_edge=False)
    table.add_column("service")  # the only one that may wrap, so that no result is cut off
    table.add_column("unavailable", justify="right", no_wrap=True)
    table.add_column("some failed", justify="right", no_wrap=True)
    table.add_column("result", no_wrap=True)
    for service in _sort_services(result):
        if service.allowed or (service.finding.verdict is Verdict.REFUTED and not result.drill_findings):
            verdict = service.finding.verdict
            if verdict is Verdict.REFUTED and service.finding in result.drill_findings:
                verdict = Verdict.INCONCLUSIVE  # the drill has failed, and not this service
            table.add_row(
                name_service(service.name),
                _format_loss(service.down_s, service.down_allowed_s),
                _format_loss(service.partial_s, service.allowed_s),
                page.RESULTS.get(verdict, str(verdict)),
            )
    return table


def _build_round_table(history: History, result: DrillResult) -> Table:
    """What visitors noticed of each machine."""
    table = Table(box=SIMPLE_HEAD, pad_edge=False)
    impacts = measure_rounds(history, result)
    who = "with WordPress" if any(impact.readers for impact in impacts) else "visitors notice"
    has_steps = len({fault.name for fault in result.faults}) > 1
    for heading in ("step" if has_steps else "when this fails", who, "allowed"):
        table.add_column(heading, no_wrap=heading == "allowed")
    for impact in impacts:
        noticed = str(impact.worst or "not measured").removeprefix("visitors notice ")
        allowed = f"{impact.worst.allowed_s:g} s" if impact.worst and impact.worst.allowed_s else "-"
        name = impact.component if impact.hosts else f"{impact.component} {', '.join(impact.machines)}"
        if has_steps and len(impact.machines) == 1:
            name = f"{' and '.join(impact.faults)} of {impact.machines[0]}"
        table.add_row(name, noticed, allowed)
    return table


def _describe_readers_by_round(history: History, result: DrillResult) -> Iterator[str]:
    """The rounds of which readers of cached pages noticed something."""
    for impact in measure_rounds(history, result):
        if impact.readers and impact.readers.noticed:
            yield f"{', '.join(impact.hosts or impact.machines)}: {impact.readers.sentence}"


def _sort_services(result: DrillResult) -> Sequence[ServiceResult]:
    """First the services that visitors use."""
    return sorted(result.services, key=lambda one: get_service_order(one.name))


def _format_loss(lost_s: float, allowed_s: float | None) -> str:
    if not lost_s:
        return "-"
    return f"{lost_s:.1f} s" if allowed_s is None else f"{lost_s:.1f} s of {allowed_s:g} s"


def _list_notes(history: History, result: DrillResult) -> Iterator[str]:
    yield from (f"Not measured: {doubt.describe(history)}" for doubt in result.unmeasured[:UNMEASURED_MAX])
    yield from (f"Split: {text}" for text in describe_splits(history, result.faults))
    if rates := describe_rates(history):
        yield f"Rates: {rates}"
    if doubt := _read_state(history, FIRST_ATTEMPT):
        yield f"First attempt: inconclusive: {doubt}"
    yield from (f"Help: {text}" for text in read_help(history))


def _read_state(history: History, subject: str) -> str:
    return next((change.state for change in history.select(StateChange) if change.subject == subject), "")


def _describe_waits(result: DrillResult) -> Iterator[str]:
    """For lost hosts, and with shoppers."""
    if any(fault.host for fault in result.faults) or any(wait.people == SHOPPERS for wait in result.waits):
        yield from (f"Longest wait {line}" for line in describe_waits(map(asdict, result.waits)))


def _describe_lost_writes(result: DrillResult) -> Iterator[str]:
    """Acknowledged writes that are missing or wrong, with the first name of each kind."""
    for summary in result.writes:
        for names, what in (
            (summary.lost, "lost"),
            (summary.corrupted, "changed"),
            (summary.duplicated, "duplicated"),
            (summary.oversold, "oversold"),
            (summary.unsaved, "lost, but newer than the database's last checkpoint"),
        ):
            if names:
                kind = WRITE_NAMES.get(summary.item_type, summary.item_type)
                yield f"{len(names)} of {summary.acknowledged} acknowledged {kind} {what}: {names[0]}"


def _describe_forgiven(result: DrillResult) -> Iterator[str]:
    """Failures that the table leaves out, and figures in it that pass above their limit."""
    for service in _sort_services(result):
        if service.excess:
            yield f"{name_service(service.name)}: {service.excess}"
        if service.allowed and service.forgiven:
            yield f"{name_service(service.name)}: {service.forgiven.failed} failed, too briefly to count"


def _describe_outages(history: History, result: DrillResult) -> Iterator[str]:
    """Every outage, the formulas of the time limits, and when the target detected the fault and recovered."""
    for service in _sort_services(result):
        if service.allowed or service.outages:
            limit = f"{service.allowed_s:g} s allowed: " if service.allowed_s else ""
            allowed = f"{limit}{service.applied.formula}" if service.applied else "no time limit"
            yield f"{name_service(service.name)} ({service.name}): {allowed}"
        delays = [outage for outage in service.outages if is_delay_only(outage, history.ended_s)]
        for outage, causes in zip(service.outages, service.causes, strict=True):
            if outage not in delays:
                yield f"  {_describe_outage(outage, history)}{_describe_causes(service, causes)}"
        if delays:
            yield f"  {len(delays)} short delays, each of less than {get_response_max_s(service.name):g} s"
    for name, length_s in (("noticed by the target", result.detected_s), ("redundant again", result.redundant_s)):
        if length_s is not None:
            yield f"{name} after {length_s:.1f} s"


def _describe_outage(outage: Outage, history: History) -> str:
    share = "all requests" if outage.total else f"{outage.failed} of {outage.requests} requests"
    end = "" if outage.ended_s is not None else ", not over"
    length, began_s = f"{outage.length_s(history.ended_s):.2f} s ± {outage.error_s:.2f} s", outage.began_s
    return f"{length} from {began_s - history.header.at_s:.1f} s on: {share}{end}"


def _describe_causes(service: ServiceResult, causes: Iterable[str]) -> str:
    others = sorted({*causes} - {service.name}, key=get_service_order)
    return f", because of {', '.join(map(name_service, others))}" if others else ""
