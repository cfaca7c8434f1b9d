"""What the terminal shows of a site that haproof did not build: its drills."""

from collections.abc import Iterator, Mapping
from pathlib import Path

from chaos.evaluation.report import describe_watched
from common.text import fill
from common.verdict import Finding, Verdict
from existing.cluster.facts import SiteFacts
from existing.cluster.weak_points import explain_dependence
from results.drill_verdict import DrillVerdict
from results.names import VERDICT, name_verdict

HEADINGS = ("machine", "down by", "predicted", "visitors", "lost writes", "result")


def add_weak_point(reason: str, facts: SiteFacts, machine: str) -> str:
    """Why a machine's drill has failed, with what the site has only on that machine."""
    dependence = explain_dependence(facts, machine)
    return f"{reason}; weak point: {dependence}" if dependence else reason


def format_machine_table(results: Mapping[str, Path | Finding], facts: SiteFacts) -> Iterator[str]:
    """`results` has the folder of each machine's drill, or why there is none; reasons follow their rows."""
    rows = [(HEADINGS, ""), *(_describe_result(name, result, facts) for name, result in results.items())]
    widths = [max(len(cells[at]) for cells, _ in rows) for at in range(len(HEADINGS))]
    for cells, reason in rows:
        yield "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True)).rstrip()
        yield from (fill(line, "  ") for line in reason.splitlines() if line)


def _describe_result(name: str, result: Path | Finding, facts: SiteFacts) -> tuple[tuple[str, ...], str]:
    if isinstance(result, Finding):
        return (name, "-", "-", "-", "-", str(result.verdict)), result.reason
    drill = DrillVerdict.read(result / VERDICT)
    impact, predicted, writes = drill.visitors, drill.predicted, drill.writes.values()
    lost = sum(len(one.lost) + len(one.corrupted) for one in writes)
    is_counted = writes and drill.redundant_s is not None  # otherwise the drill did not read them
    notes = [add_weak_point(drill.reason, facts, name) if drill.verdict is Verdict.REFUTED else drill.reason]
    notes += [predicted.explain_miss(impact)] if predicted and impact else []
    return (
        name,
        f"{'power' if impact.hosts else impact.faults[0].split()[0]}, {impact.held_s:.0f} s"
        if impact and impact.faults
        else "-",
        predicted.brief if predicted else "-",
        str(impact.worst).removeprefix("visitors ") if impact and impact.worst else "-",
        f"{lost} of {sum(one.acknowledged for one in writes)}" if is_counted else "-",
        name_verdict(drill.verdict),
    ), "\n".join([*notes, *describe_watched(drill)])
