"""The overview of a cluster in the terminal, and as a page."""

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

from certificate.output.page import templates
from certificate.output.terminal import WIDTH
from common.command import spell
from common.text import escape_line, limit_list
from existing.advice.overview import NAME, Overview, Row
from existing.advice.prediction import Prediction
from existing.advice.text import wrap
from existing.cluster.objects import remove_kind

PAGE = "cluster.html"
HEADINGS = ("application", "without", "visitors", "cause")
COLUMN_MAX, NAMED_MAX = 24, 4  # a longer cell does not widen its column
DOCUMENTED, WORSE = "*", "?"


def format_overview(overview: Overview, page: Path) -> Iterator[str]:
    """A line for each application, and at the end the file that tests one of them further."""
    count = len(overview.nodes)
    yield wrap(
        f"Context {escape_line(overview.context)} at {overview.server}: {count} node{'s' * (count > 1)}", "", "  "
    )
    yield ""
    if overview.is_inconclusive:
        yield wrap("Inconclusive: the API did not show everything, so applications and causes may be missing.", "")
        yield ""
    if overview.rows:
        yield from _format_table(overview)
    elif not overview.is_inconclusive:
        yield wrap("No Ingress, route, tunnel, LoadBalancer or NodePort publishes an application.", "")
    outside: dict[str, list[str]] = {}
    for row in overview.rows:
        for address in row.outside:
            outside.setdefault(address, []).append(row.name)
    for address, names in outside.items():
        yield wrap(
            f"{address}, which is no node's own address, is needed by {', '.join(limit_list(names, NAMED_MAX))}.",
            "",
            "  ",
        )
    yield wrap(f"Not examined: {'; '.join(overview.unexamined)}.", "", "  ")
    yield f"\nAll applications against all nodes, with the reasons:\n  {page}"
    if overview.lines:
        command = spell(f"haproof check --env {NAME}.toml")
        yield f"\nFor remedies and drills, save the lines below as {NAME}.toml, and run\n  {command}\n"
        yield from overview.lines


def _format_table(overview: Overview) -> Iterator[str]:
    rows = [HEADINGS, *(_list_cells(row, len(overview.nodes)) for row in overview.rows)]
    widths = [max(len(cells[at]) for cells in rows if len(cells[at]) <= COLUMN_MAX) for at in range(3)]
    for *cells, cause in rows:
        start = "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True))
        fits = len(line := f"{start}  {cause}") <= WIDTH
        yield line.rstrip() if fits else f"{start.rstrip()}\n{wrap(cause, '    ')}"
    yield ""
    if any(cells[-1].endswith(DOCUMENTED) for cells in rows):
        yield f"{DOCUMENTED} The rule is from documents only; a drill has confirmed the others."
    if any(cells[2].endswith(WORSE) for cells in rows):
        yield f"{WORSE} It is unknown whether that is all; the page says why."


def _list_cells(row: Row, node_count: int) -> tuple[str, str, str, str]:
    worst, prediction = row.worst, row.prediction
    nodes = "any" if len(worst) == node_count > 1 else f"{worst[0]}{f' +{len(worst) - 1}' * (len(worst) > 1)}"
    may_be_worse = prediction.effects and any(one.unknowns for one in row.predictions.values())
    mark = WORSE if may_be_worse and prediction.loss.down_s is not None else ""
    return row.name, nodes, f"{prediction.loss.brief} {mark}".strip(), _name_cause(row, prediction)


def _name_cause(row: Row, prediction: Prediction) -> str:
    """The part, unless it is the application itself, and the rule."""
    if not prediction.effects:
        return next(iter(prediction.unknowns), "")
    effect = prediction.effects[0]
    part = remove_kind(effect.part) if effect.part.count("/") == 2 else effect.part or effect.subject
    part = "" if part == row.name else f"{part.removeprefix(row.name.partition('/')[0] + '/')}: "
    mark = "" if all(rule.is_confirmed for rule in prediction.rules) else f" {DOCUMENTED}"
    return f"{part}{effect.rules[0]}{mark}"


def write_overview_page(folder: Path, overview: Overview) -> Path:
    """One HTML file that needs no other; returns it. Raises OSError."""
    down = {node: sum(row.predictions[node].loss.kind == "down" for row in overview.rows) for node in overview.nodes}
    template = templates().get_template("cluster.html.j2")
    groups = [_group_nodes(row) for row in overview.rows]
    stream = template.generate(overview=overview, down=down, groups=groups, now=datetime.now(UTC))
    with (folder / PAGE).open("w", encoding="utf-8") as file:
        file.writelines(stream)
    return folder / PAGE


def _group_nodes(row: Row) -> list[tuple[list[str], Prediction]]:
    """Nodes with the same prediction; the worst first."""
    groups: dict[tuple[str, ...], tuple[list[str], Prediction]] = {}
    for node, one in sorted(row.predictions.items(), key=lambda item: item[1].rank, reverse=True):
        groups.setdefault((str(one.loss), *map(str, one.deciding), *one.unknowns[:1]), ([], one))[0].append(node)
    return list(groups.values())
