"""A comparison as text for a terminal, as Markdown for a merge request, as JSON, and as JUnit XML."""

import json
import re
import statistics
import textwrap
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from datetime import UTC, datetime

from certificate.history.noise import COUNT, INCIDENTS
from certificate.history.trend import DOUBTS, MORE_RUNS_MAX, Result
from certificate.output.junit import Case, render_cases
from common.formats import FORMAT
from common.text import WIDTH, escape_line, limit_list
from common.verdict import Finding, Verdict
from haproof.compare.comparison import Comparison, Row, list_values
from haproof.compare.runs import Figure, Run
from results.names import name_figure

NAME_WIDTH, CHANGES_MAX, ITEMS_MAX, VALUE_LENGTH_MAX = 44, 30, 10, 200
SUITE = "haproof compare"
HEADLINES = {
    Result.WORSE: "Worse",
    Result.FAILED: "Failed after the change",
    Result.MAY_BE_WORSE: "May be worse",
    Result.NOT_COMPARABLE: "Not comparable",
    Result.UNDECIDED: "Undecided",
    Result.BETTER: "Better",
    Result.SAME: "No change was found",
}
# Of a whole comparison. A single figure that is undecided is skipped, as it does not change the exit code.
VERDICTS = {
    Result.WORSE: Verdict.REFUTED,
    Result.FAILED: Verdict.REFUTED,
    Result.MAY_BE_WORSE: Verdict.INCONCLUSIVE,
    Result.NOT_COMPARABLE: Verdict.INCONCLUSIVE,
    Result.UNDECIDED: Verdict.INCONCLUSIVE,
    Result.BETTER: Verdict.PROVEN,
    Result.SAME: Verdict.PROVEN,
}


def format_text(comparison: Comparison, *, show_all: bool = False) -> str:
    """The answer, then the figures that differ, what has failed or is in doubt, and the changes."""
    blocks = [[f"{HEADLINES[comparison.result]}.", *map(wrap_line, _summarize(comparison, show_all))]]
    groups: dict[str, list[Row]] = {}
    for row in _list_shown(comparison, show_all):
        groups.setdefault(_split_name(row)[0], []).append(row)
    table = [f"{'':<{NAME_WIDTH}}{'before':>10}{'after':>10}"] if groups else []
    for group, rows in groups.items():
        table.append(wrap_line(group))
        for row in rows:
            *first, last = wrap_line(_split_name(row)[1], "  ", NAME_WIDTH).splitlines()
            table += [*first, f"{last:<{NAME_WIDTH}}{_mean(row.before):>10}{_mean(row.after):>10}  {row.result}"]
            table += [wrap_line(row.reason, "    ")] if row.reason else []
    blocks.append(table)
    for title, items in _list_sections(comparison, show_all):
        blocks.append([wrap_line(f"{title}:"), *(wrap_line(item, "  ") for item in items)])
    return "\n\n".join("\n".join(lines) for lines in blocks if lines)


def format_markdown(comparison: Comparison, *, show_all: bool = False) -> str:
    """The same as the text. All that comes from a run is code, in which no text is markup or mentions anybody."""
    lines = [f"## haproof: {HEADLINES[comparison.result]}.", " ".join(_summarize(comparison, show_all))]
    if rows := _list_shown(comparison, show_all):
        lines += ["", *_format_table(rows)]
    for title, items in _list_sections(comparison, show_all, quote_code):
        lines += ["", f"{title}:", *(f"- {item}" for item in items)]
    return "\n".join(lines)


def format_markdown_error(message: str) -> str:
    """In place of a comparison."""
    return f"## haproof: Error.\nNothing was compared: {quote_code(message)}"


def format_json(comparison: Comparison) -> str:
    """All figures with the value of each run, and all changes."""
    figures = [
        {
            "name": row.name,
            "before": list_values(row.before),
            "after": list_values(row.after),
            "at_least": {"before": _is_bound(row.before), "after": _is_bound(row.after)},
            "result": row.result,
            "reason": row.reason,
            "effect": row.series and asdict(row.series.effect),
            "more_runs": row.series.more_runs if row.series and row.result in DOUBTS else 0,
        }
        for row in comparison.rows
    ]
    changes = {part: None if found is None else [*map(asdict, found)] for part, found in comparison.changes.items()}
    return json.dumps(
        {
            "format": FORMAT,
            "result": comparison.result,
            "failures": comparison.failures,
            "doubts": comparison.doubts,
            "more_runs": comparison.more_runs,
            "before": [str(run.folder) for run in comparison.before],
            "after": [str(run.folder) for run in comparison.after],
            "changes": changes,
            "figures": figures,
            "notes": list(comparison.notes),
        }
    )


def format_junit(comparison: Comparison) -> str:
    """A test case for the answer, for each failure and doubt, and for each figure in the class of its drill."""
    cases = [Case(SUITE, "result", Finding(VERDICTS[comparison.result], comparison.result))]
    cases += [Case("failed", text, Finding(Verdict.REFUTED, text)) for text in comparison.failures]
    cases += [Case("in doubt", text, Finding(Verdict.INCONCLUSIVE, text)) for text in comparison.doubts]
    for row in comparison.rows:
        verdict = Verdict.NOT_TESTED if row.result is Result.UNDECIDED else VERDICTS[row.result]
        reason = row.reason or f"{_mean(row.before)} -> {_mean(row.after)}"
        cases.append(Case(*_split_name(row), Finding(verdict, f"{row.result}: {reason}")))
    return render_cases(SUITE, datetime.now(UTC), cases).decode()


def format_junit_error(message: str) -> str:
    """In place of a comparison."""
    case = Case(SUITE, "result", Finding(Verdict.INCONCLUSIVE, message))
    return render_cases(SUITE, datetime.now(UTC), [case]).decode()


def _summarize(comparison: Comparison, show_all: bool) -> Iterator[str]:
    """The sentences below the answer."""
    yield f"Before: {_count_runs(comparison.before)}. After: {_count_runs(comparison.after)}."
    counts = [f"{len(rows)} {result}" for result in Result if (rows := comparison.select(result))]
    has_more = not show_all and len(_list_shown(comparison, False)) < len(comparison.rows)
    yield f"Figures: {', '.join(counts) or 'none'}.{' --all lists them.' * has_more}"
    same = ", ".join(part for part, changes in comparison.changes.items() if changes is not None and not changes)
    unknown = ", ".join(part for part, changes in comparison.changes.items() if changes is None)
    if sentences := [f"No difference in: {same}."] * bool(same) + [f"Not kept by these runs: {unknown}."] * bool(
        unknown
    ):
        yield " ".join(sentences)
    if comparison.result not in (Result.WORSE, Result.FAILED, Result.NOT_COMPARABLE):
        if more := comparison.more_runs:
            yield f"About {more} more run{'s' * (more > 1)} on each side would settle the doubt."
        elif more is None:
            yield f"Even {MORE_RUNS_MAX} more runs on each side would not settle the doubt."


def _list_shown(comparison: Comparison, show_all: bool) -> list[Row]:
    """The rows of the table, the worst first. By default, figures without a comparison are in a section instead."""
    rows = [row for row in comparison.rows if show_all or (row.series and row.result is not Result.SAME)]
    return sorted(rows, key=lambda row: list(Result).index(row.result))


def _list_sections(
    comparison: Comparison, show_all: bool, quote: Callable[[str], str] = str
) -> Iterator[tuple[str, Sequence[str]]]:
    """The titles and items of the lists below the table; `quote` is for all text that comes from a run."""
    problems = {"Failed": comparison.failures, "In doubt": comparison.doubts}
    for row in (row for row in comparison.rows if not (show_all or row.series)):
        problems.setdefault(f"{row.result.capitalize()}, {row.reason}", []).append(_name_briefly(row, comparison))
    sections = [(title, [*map(quote, dict.fromkeys(texts))], ITEMS_MAX) for title, texts in problems.items()]
    for part, changes in comparison.changes.items():
        items = [f"{quote(one.name)}: {quote(_join(one.before))} -> {quote(_join(one.after))}" for one in changes or ()]
        sections.append((part.capitalize(), items, CHANGES_MAX))
    for title, items, count_max in [*sections, ("Notes", [*map(quote, comparison.notes)], ITEMS_MAX)]:
        if items:
            yield title, items if show_all else limit_list(items, count_max)


def _name_briefly(row: Row, comparison: Comparison) -> str:
    """Only the name of the drill or test, if all its figures lack a comparison for the same reason."""
    group, name = _split_name(row)
    is_alike = all(one.reason == row.reason for one in comparison.rows if one.name.startswith(f"{group}: "))
    return group if is_alike and row.name.startswith(f"{group}: ") else f"{group}: {name}"


def _format_table(rows: Sequence[Row]) -> Iterator[str]:
    yield "| figure | before | after | difference | result |"
    yield "|---|--:|--:|--:|---|"
    for row in rows:
        effect = row.series and row.series.effect
        difference = f"{effect.difference:+.1f} ± {effect.high - effect.difference:.1f}" if effect else ""
        result = f"**{row.result}**" if row.result is Result.WORSE else f"{row.result}: {row.reason}".rstrip(": ")
        name = quote_code(": ".join(_split_name(row))).replace("|", r"\|")
        yield f"| {name} | {_mean(row.before)} | {_mean(row.after)} | {difference} | {result} |"


def _split_name(row: Row) -> tuple[str, str]:
    """The drill or test, and what was measured in it."""
    group, _, name = name_figure(row.name).removesuffix(f", {COUNT}").removesuffix(f", {INCIDENTS}").rpartition(": ")
    return group or "site", "share of runs that failed" if name == "failed" else name


def _count_runs(runs: Sequence[Run]) -> str:
    return ", ".join(f"{count} {kind}{'s' * (count > 1)}" for kind, count in Counter(run.kind for run in runs).items())


def _is_bound(figures: Sequence[Figure]) -> bool:
    return any(figure.is_bound for figure in figures)


def _mean(figures: Sequence[Figure]) -> str:
    return f"{'>=' * _is_bound(figures)}{statistics.fmean(list_values(figures)):.1f}" if figures else "-"


def _join(values: Sequence[str]) -> str:
    return " or ".join(escape_line(value, VALUE_LENGTH_MAX) for value in values)


def wrap_line(text: str, indent: str = "", width: int = WIDTH) -> str:
    """For a terminal, without control characters. Unlike `fill`, this breaks long words, which a run may have."""
    wrapper = textwrap.TextWrapper(width, indent, f"{indent}  ", break_on_hyphens=False)
    return wrapper.fill(escape_line(text)) or indent


def quote_code(text: str) -> str:
    """A code span of CommonMark: its fence is longer than any run of backticks in it."""
    fence = "`" * (1 + max(map(len, re.findall("`+", text)), default=0))
    space = " " * (len(fence) > 1)
    return f"{fence}{space}{escape_line(text)}{space}{fence}"
