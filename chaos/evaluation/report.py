"""Reports a drill's result: in the terminal, as a page, and in `verdict.json` for programs."""

import json
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from io import StringIO
from pathlib import Path

from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.table import Table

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
from common.verdict import Verdict
from results.drill_verdict import DrillVerdict, StoredFault, StoredOutage, StoredRound, StoredService, StoredWrites
from results.names import VERDICT, WATCHED, WRITE_NAMES, get_service_order, name_service, name_verdict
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
    from certificate.output import page  # noqa: PLC0415 - Jinja would delay the commands that write no page

    history = History.read(folder)
    result = evaluate_record(history)
    verdict = build_verdict(history, result).model_copy(update={FILES: list_digests(folder.glob("*.jsonl"))})
    verdict.write(folder / VERDICT)
    (folder / PICTURE).write_text(render_svg(history, result), encoding="utf-8")
    (folder / PAGE).write_text(page.render_drill(verdict, folder / PICTURE), encoding="utf-8")
    return result


def build_verdict(history: History, result: DrillResult) -> DrillVerdict:
    """The result for programs."""
    header, prediction = history.header, _read_state(history, PREDICTION)
    return DrillVerdict(
        drill=header.drill,
        scenario=read_scenario(history),
        environment=header.environment,
        seed=header.seed,
        command=header.command,
        began=header.began.isoformat(),
        verdict=result.finding.verdict,
        reason=result.finding.reason,
        cause=result.cause,
        unmeasured=tuple(doubt.describe(history) for doubt in result.unmeasured),
        intervals_s=measure_resolution_s(history),
        splits=tuple(describe_splits(history, result.faults)),
        rates=describe_rates(history),
        first_attempt=_read_state(history, FIRST_ATTEMPT),
        broken=_list_broken(result),
        help=tuple(read_help(history)),
        visitors=measure_impact(history, result),
        predicted=PredictedLoss(**json.loads(prediction)) if prediction else None,
        rounds=tuple(
            StoredRound(
                **vars(impact),
                visitors=str(impact.worst or "not measured"),
                allowed_s=impact.worst.allowed_s if impact.worst else None,
                loss=impact.worst,
            )
            for impact in measure_rounds(history, result)
        ),
        detected_s=result.detected_s,
        redundant_s=result.redundant_s,
        faults=tuple(
            StoredFault(
                fault=fault.name,
                targets=fault.targets,
                injected_s=fault.inject_began_s - header.at_s,
                healed_s=None if fault.heal_ended_s is None else fault.heal_ended_s - header.at_s,
            )
            for fault in result.faults
        ),
        layers={service.name: _convert_service(history, service) for service in _sort_services(result)},
        writes={summary.item_type: StoredWrites(**vars(summary)) for summary in result.writes},
        waits=result.waits,
    )


def _convert_service(history: History, service: ServiceResult) -> StoredService:
    return StoredService(
        verdict=service.finding.verdict,
        reason=service.finding.reason,
        unavailable_s=service.down_s,
        partial_s=service.partial_s,
        restored_s=service.restored_s,
        allowed_s=service.allowed_s,
        silence_allowed_s=service.down_allowed_s,
        excess=service.excess,
        formula=service.applied.formula if service.applied else None,
        outages=tuple(
            StoredOutage(
                began_s=outage.began_s - history.header.at_s,
                length_s=outage.length_s(history.ended_s),
                error_s=outage.error_s,
                over=outage.ended_s is not None,
                total=outage.total,
                asked=outage.requests,
                failed=outage.failed,
                owed_to=causes,
                errors=dict(outage.errors),
                forgiven=outage is service.forgiven,
            )
            for outage, causes in zip(service.outages, service.causes, strict=True)
        ),
    )


def _list_broken(result: DrillResult) -> tuple[str, ...]:
    """The services that have broken a rule of their own, and WHOLE_DRILL for any other broken rule."""
    services = [one for one in result.services if one.finding not in result.drill_findings]
    findings = [(one.name, one.finding) for one in services if not one.name.startswith(WATCHED)]
    waits = (wait.judge(wait.allowed_s) for wait in result.waits if wait.allowed_s is not None)
    writes = (summary.finding for summary in result.writes)
    findings += [(WHOLE_DRILL, finding) for finding in (*result.drill_findings, *waits, *writes)]
    return tuple(dict.fromkeys(name for name, finding in findings if finding.verdict is Verdict.REFUTED))


def format_result(history: History, result: DrillResult) -> str:
    """What `print_result` prints, as text."""
    text = StringIO()
    print_result(history, result, Console(file=text, width=COLUMNS))
    return text.getvalue()


def print_result(history: History, result: DrillResult, console: Console, *, verbose: bool = False) -> None:
    """Print what visitors noticed, what each service lost, lost writes, the result, and how to repeat the drill.

    `verbose` adds every outage, and how the time limits were computed.
    """
    header, verdict = history.header, build_verdict(history, result)
    visitors, say = verdict.visitors, partial(console.print, highlight=False)
    assert visitors
    named = ", ".join(visitors.machines) if len(visitors.machines) < MACHINES_MAX else visitors.component
    fault = f"{' and '.join(visitors.faults)} of {named}" if visitors.faults else "no fault"
    say(visitors.sentence, style="bold")
    say(f"{header.drill} on {header.environment}, {header.began:%Y-%m-%d %H:%M} UTC: {fault}")
    if verdict.predicted:
        say(verdict.predicted.explain_miss(visitors) or f"Predicted: {verdict.predicted}.")
    if verdict.scenario:
        say(f"\n{verdict.scenario}", markup=False, emoji=False)
    console.print(_build_table(result))
    if len({fault.targets for fault in result.faults}) >= MACHINES_MAX or len(visitors.hosts) > 1:
        console.print(_build_round_table(history, result))
        for one in verdict.rounds:
            if one.readers and one.readers.noticed:
                say(f"{', '.join(one.hosts or one.machines)}: {one.readers.sentence}")
    for line in describe_watched(verdict):
        say(line, markup=False, emoji=False)
    details = _describe_outages(history, result) if verbose else ()
    for line in [*_describe_waits(result), *_describe_lost_writes(result), *_describe_forgiven(result), *details]:
        say(line)
    for line in _list_notes(verdict):
        say(line, markup=False, emoji=False)
    reason = f": {verdict.reason}" if verdict.reason else ""
    say(f"Result: {name_verdict(verdict.verdict)}{reason}", style="bold", markup=False)
    if verdict.cause:
        say(f"Cause: {verdict.cause}", markup=False, emoji=False)
    # Not wrapped, so that they can be copied.
    for label, name in (("Logs", LOGS), ("Report", PAGE)):
        if history.folder and (history.folder / name).exists():
            say(f"{label}: {history.folder / name}", soft_wrap=True)
    say(f"Repeat: {header.command}", soft_wrap=True)


def describe_watched(verdict: DrillVerdict) -> Iterator[str]:
    """A line for each other application, with what that application has lost."""
    for name, one in verdict.layers.items():
        if name.startswith(WATCHED):
            losses = (("down", one.unavailable_s), ("some errors", one.partial_s))
            lost = ", ".join(f"{word} {length_s:.0f} s" for word, length_s in losses if length_s)
            is_measured = one.outages or one.verdict is Verdict.PROVEN
            yield f"{name_service(name)}: {lost or ('no outage' if is_measured else 'not measured')}"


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
                name_verdict(verdict),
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


def _sort_services(result: DrillResult) -> Sequence[ServiceResult]:
    """First the services that visitors use."""
    return sorted(result.services, key=lambda one: get_service_order(one.name))


def _format_loss(lost_s: float, allowed_s: float | None) -> str:
    if not lost_s:
        return "-"
    return f"{lost_s:.1f} s" if allowed_s is None else f"{lost_s:.1f} s of {allowed_s:g} s"


def _list_notes(verdict: DrillVerdict) -> Iterator[str]:
    yield from (f"Not measured: {text}" for text in verdict.unmeasured[:UNMEASURED_MAX])
    yield from (f"Split: {text}" for text in verdict.splits)
    if verdict.rates:
        yield f"Rates: {verdict.rates}"
    if verdict.first_attempt:
        yield f"First attempt: inconclusive: {verdict.first_attempt}"
    yield from (f"Help: {text}" for text in verdict.help)


def _read_state(history: History, subject: str) -> str:
    return next((change.state for change in history.select(StateChange) if change.subject == subject), "")


def _describe_waits(result: DrillResult) -> Iterator[str]:
    """For lost hosts, and with shoppers."""
    if any(fault.host for fault in result.faults) or any(wait.people == SHOPPERS for wait in result.waits):
        yield from (f"Longest wait {line}" for line in describe_waits(result.waits))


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
