"""The overview of a cluster in the terminal, and as a page."""

import math
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path

from certificate.output.page import templates
from common.command import spell
from common.grouping import group_pairs
from common.text import WIDTH, escape_line, fill, limit_list
from existing.advice.columns import Column
from existing.advice.effects import Prediction
from existing.advice.overview import NAME, Overview, Row, list_worst
from existing.cluster.objects import remove_kind

PAGE = "cluster.html"
HEADINGS = ("application", "without", "visitors", "cause")
ROOM_HEADINGS = ("without", "cores left", "memory left", "new Pods without a node")
COLUMN_MAX, NAMED_MAX = 24, 4  # a longer cell does not widen its column
SHOWN_MAX = 5  # items of a list that the page has in full
DOCUMENTED, WORSE, ORDER = "*", "?", "~"
LEGEND = {
    DOCUMENTED: "The rule is from documents only; a test has confirmed the others.",
    ORDER: "This is the worst order in which the scheduler may place the new Pods.",
    WORSE: "It is unknown whether that is all; the page says why.",
}


def describe_down(overview: Overview) -> str:
    """A sentence about the nodes that are down now; empty if all are Ready."""
    names, verb = ", ".join(limit_list(overview.down, NAMED_MAX)), "is" if len(overview.down) == 1 else "are"
    return names and f"{names} {verb} down now. The predictions add one more loss to that."


def format_overview(overview: Overview, page: Path, verdict: str = "") -> Iterator[str]:
    """A line for each application, the `verdict` of a gate, the advice, and a file for further tests."""
    count = len(overview.nodes)
    if overview.down:
        yield fill(describe_down(overview), "", "  ")
    context = f"Context {escape_line(overview.context)} at {overview.server}: {count} node{'s' * (count > 1)}"
    yield f"{fill(context, '', '  ')}\n"
    if overview.is_inconclusive:
        yield fill("Inconclusive: the API did not show everything, so applications and causes may be missing.")
        yield ""
    if overview.rows:
        yield from _format_applications(overview)
    elif not overview.is_inconclusive:
        yield fill("No Ingress, route, tunnel, LoadBalancer or NodePort publishes an application.")
    for block in (
        [fill(verdict, "", "  ")] if verdict else [],
        _format_room(overview.columns),
        _format_doubts(overview),
        _format_remedies(overview),
    ):
        if lines := list(block):
            yield from (*lines, "")
    outside = group_pairs((address, row.name) for row in overview.rows for address in row.outside)
    for address, names in outside.items():
        yield fill(f"{address}, which is no node's own address, is needed by {_join(names)}.", "", "  ")
    yield fill(f"Not examined: {'; '.join(overview.unexamined)}.", "", "  ")
    yield f"\nAll applications against all nodes, with the reasons and all commands:\n  {page}"
    if overview.lines:
        command = spell(f"haproof check --env {NAME}.toml")
        yield f"\nFor drills, save the lines below as {NAME}.toml, and run\n  {command}\n"
        yield from overview.lines


def _join(names: Sequence[str]) -> str:
    return ", ".join(limit_list(names, NAMED_MAX))


def _format_table(rows: Sequence[Sequence[str]]) -> Iterator[str]:
    """A last cell that does not fit goes below its line."""
    widths = [max(len(cells[at]) for cells in rows if len(cells[at]) <= COLUMN_MAX) for at in range(len(rows[0]) - 1)]
    for *cells, last in rows:
        start = "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True))
        fits = len(line := f"{start}  {last}".rstrip()) <= WIDTH
        yield line if fits else f"{fill(start, '', '    ')}\n{fill(last, '    ')}".rstrip()


def _format_applications(overview: Overview) -> Iterator[str]:
    """A group of nodes has a line if its loss is worse than that of each node."""
    rows: list[Sequence[str]] = [HEADINGS]
    for row in overview.rows:
        rows.append((row.name, *_list_cells(row, row.on_nodes)))
        if any(one.lost > row.prediction.lost for one in row.on_groups.values()):
            rows.append(("", *_list_cells(row, row.on_groups)))
    yield from _format_table(rows)
    marks = {word for cells in rows for cell in cells[2:] for word in cell.split()[-2:]}
    yield ""
    yield from (f"{mark} {text}" for mark, text in LEGEND.items() if mark in marks)
    if marks & LEGEND.keys():
        yield ""


def _list_cells(row: Row, predictions: Mapping[str, Prediction]) -> tuple[str, str, str]:
    worst = list_worst(predictions)
    prediction = predictions[worst[0]]
    is_any = len(worst) == len(predictions) > 1 and predictions is row.on_nodes
    names = "any" if is_any else f"{worst[0]}{f' +{len(worst) - 1}' * (len(worst) > 1)}"
    if prediction.kind == "possible":
        return names, "it depends", prediction.list_possibilities()[0]
    may_be_worse = prediction.effects and any(one.loss.may_be_worse for one in predictions.values())
    marks = [ORDER] * prediction.loss.depends_on_order + [WORSE] * bool(
        may_be_worse and prediction.loss.down_s is not None
    )
    return names, " ".join([prediction.brief, *marks]), _name_cause(row, prediction)


def _name_cause(row: Row, prediction: Prediction) -> str:
    """The part, unless it is the application itself, and the rule."""
    if not prediction.effects:
        return next(iter(prediction.unknowns), "")
    effect = prediction.effects[0]
    part = remove_kind(effect.part) if effect.part.count("/") == 2 else effect.part or effect.subject
    part = "" if part == row.name else f"{part.removeprefix(row.name.partition('/')[0] + '/')}: "
    mark = "" if all(rule.is_confirmed for rule in prediction.rules) else f" {DOCUMENTED}"
    return f"{part}{effect.rules[0]}{mark}"


def _format_room(columns: Sequence[Column]) -> Iterator[str]:
    """The tightest losses, and the drains that would not end."""
    known = [one for one in columns if one.cores is not None or one.memory_gib is not None or one.pending]
    known.sort(key=lambda one: (one.is_group, -one.pending, math.inf if one.memory_gib is None else one.memory_gib))
    shown = [one for one in known if not one.is_group][:SHOWN_MAX] + [one for one in known if one.is_group][:SHOWN_MAX]
    if shown:
        yield from _format_table([ROOM_HEADINGS, *((one.name, *format_room(one), str(one.pending)) for one in shown)])
    nodes = group_pairs((budget, one.name) for one in columns for budget in one.blockers)
    for budget, names in nodes.items():
        yield fill(f"The disruption budget {budget} would block a drain of {_join(names)}.", "", "  ")


def format_room(column: Column) -> tuple[str, str]:
    """Its cores and its memory."""
    cores = "unknown" if column.cores is None else f"{column.cores:.1f}"
    return cores, "unknown" if column.memory_gib is None else f"{column.memory_gib:.1f} GiB"


def _format_doubts(overview: Overview) -> Iterator[str]:
    """The worst possible loss of each application that the table hides, the general doubts, and what settles them."""
    for row in (one for one in overview.rows if one.prediction.effects):
        possible = {
            name: one
            for name, one in row.on_nodes.items()
            if one.possible and one.possible[0][1].lost > row.prediction.lost
        }
        if possible:
            name = max(possible, key=lambda name: possible[name].possible[0][1].lost)
            yield fill(f"{row.name} without {name}: {possible[name].list_possibilities()[0]}.", "", "  ")
    for text, names in overview.index_general().items():
        whom = "all applications" if len(names) == len(overview.rows) > 1 else _join(names)
        yield fill(f"Unknown on each node, for {whom}: {text}.", "", "  ")
    questions = list(dict.fromkeys(one for row in overview.rows for one in row.questions))
    for question in questions[: 2 * SHOWN_MAX]:
        yield fill(f"{question.change}:", "", "  ")
        yield from (textwrap.indent(command, "    ") for command in question.commands)
    if more := len(questions[2 * SHOWN_MAX :]):
        yield f"The page has {more} more of these commands."


def _format_remedies(overview: Overview) -> Iterator[str]:
    if remedies := overview.list_remedies():
        yield f"Remedies, the longest outage first{f' ({SHOWN_MAX} of {len(remedies)})' * (len(remedies) > SHOWN_MAX)}:"
    for number, remedy in enumerate(remedies[:SHOWN_MAX], 1):
        yield fill(f"{number}. {remedy.change}.", "", "   ")


def write_overview_page(folder: Path, overview: Overview) -> Path:
    """One HTML file that needs no other; returns it. Raises OSError."""
    down = {
        one.name: sum(row.predictions[one.name].kind == "down" for row in overview.rows) for one in overview.columns
    }
    stream = (
        templates()
        .get_template("cluster.html.j2")
        .generate(
            overview=overview,
            down=down,
            worst=max(overview.nodes, key=down.__getitem__),
            down_now=describe_down(overview),
            format_room=format_room,
            groups=[_group_nodes(row) for row in overview.rows],
            now=datetime.now(UTC),
        )
    )
    with (folder / PAGE).open("w", encoding="utf-8") as file:
        file.writelines(stream)
    return folder / PAGE


def _group_nodes(row: Row) -> list[tuple[list[str], Prediction]]:
    """Columns with the same prediction: nodes before groups, and the worst first."""
    groups: dict[tuple[object, ...], tuple[list[str], Prediction]] = {}
    for predictions in (row.on_nodes, row.on_groups):
        for name, one in sorted(predictions.items(), key=lambda item: item[1].rank, reverse=True):
            groups.setdefault((one.loss, *one.list_reasons()), ([], one))[0].append(name)
    return list(groups.values())
