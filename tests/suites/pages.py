"""The pages of results and the README's table, from the latest result of each long test."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path

from chaos.drills import DRILLS
from common.version import read_release
from tests.suites.due import Changes
from tests.suites.results import Outage, Result, read_latest
from tests.suites.table import DESIGNS, PARTS

PAGE, LOG, README = "docs/reference/results.md", "docs/development/long-tests.md", "README.md"
GENERATED = re.compile(r"(?<=<!-- generated results -->\n).*?(?=<!-- end of generated results -->)", re.DOTALL)
NO_RUN, OUTDATED = "no complete run", " †"
README_DESIGNS = ("lab", "nas")
README_DRILLS = {
    "worker-power": "a worker",
    "sql-power": "an SQL node",
    "file-server-power": "the file server",
    "hypervisor-lost": "each host in turn",
}


def render_pages(root: Path) -> dict[Path, str]:
    """Return the text that each page must have."""
    release, changes = read_release(root), Changes(root)
    # Another release has other rules, so its verdicts would mislead owners.
    certifications = {name: run for name, run in read_latest(root, "certification").items() if run.release == release}
    tables = {
        README: _render_headlines(certifications, changes),
        PAGE: _render_runs("design", DESIGNS, certifications, changes)
        + _render_outages(certifications, "Requests that no cache answers", _describe_visitors)
        + _render_outages(certifications, "Pages in the page cache", lambda _, outage: outage.readers),
        LOG: _render_runs("part", PARTS, read_latest(root, "part"), changes),
    }
    return {root / page: _insert(table, (root / page).read_text()) for page, table in tables.items()}


def write_pages(root: Path) -> None:
    """Bring the pages up to date."""
    for page, text in render_pages(root).items():
        page.write_text(text)


def _insert(table: str, page: str) -> str:
    return GENERATED.sub(lambda _: f"\n{table}\n", page)


def _render_table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "".join(f"| {' | '.join(row)} |\n" for row in (head, ["---"] * len(head), *rows))


def _render_runs(subject: str, names: Iterable[str], latest: Mapping[str, Result], changes: Changes) -> str:
    rows = ((f"`{name}`", *_describe_run(latest.get(name), changes)) for name in names)
    return _render_table((subject, "verdict", "date", "commit", "computer", "minutes"), rows)


def _render_headlines(latest: Mapping[str, Result], changes: Changes) -> str:
    runs = [latest[design] for design in README_DESIGNS if design in latest]
    rows = [
        (
            machine,
            *(_describe_visitors(name, run.outages[name]) if name in run.outages else "not tested" for run in runs),
        )
        for name, machine in README_DRILLS.items()
    ]
    head = ("power cut of", *(f"`{run.name}`" + OUTDATED * bool(changes.explain(run)) for run in runs))
    return _render_table(head, rows)


def _describe_run(result: Result | None, changes: Changes) -> tuple[str, ...]:
    if result is None:
        return NO_RUN, "", "", "", ""
    verdict = result.verdict + (f"; failed attempts before: {result.failures}" if result.failures else "")
    commit = result.commit[:7] + (" with changes" if result.changed else "") + OUTDATED * bool(changes.explain(result))
    return verdict, f"{result.ended:%Y-%m-%d}", commit, result.computer, str(result.minutes)


def _describe_visitors(drill: str, outage: Outage) -> str:
    may_lose = outage.writes is None and drill in DRILLS and DRILLS[drill].loss_window_s
    return "; ".join(filter(None, (outage.visitors, "lost writes not recorded" if may_lose else outage.writes)))


def _render_outages(latest: Mapping[str, Result], title: str, select: Callable[[str, Outage], str]) -> str:
    """A row for each drill, and a column for each design in which `select` finds something; empty without any."""
    columns = {}
    for design in filter(latest.get, DESIGNS):
        if column := {name: text for name, one in latest[design].outages.items() if (text := select(name, one))}:
            columns[f"`{design}`"] = column
    rows = [
        (
            f"`{name}`" + (f", {drill.hold_s:g} s" if drill.rounds else ""),
            *(column.get(name, "not tested") for column in columns.values()),
        )
        for name, drill in DRILLS.items()
        if any(name in column for column in columns.values())
    ]
    return f"\n## {title}\n{_render_table(('drill', *columns), rows)}" if rows else ""
