"""What the terminal shows of a site's check: weak points, parts, predictions and remedies."""

import textwrap
from collections.abc import Iterator, Mapping, Sequence

from common.grouping import group_pairs
from common.text import fill
from existing.advice.effects import Prediction
from existing.cluster.facts import Remedy, SiteFacts
from existing.cluster.weak_points import describe_site, list_unexamined, list_weak_points


def format_check(facts: SiteFacts, problems: Sequence[tuple[str, str]]) -> Iterator[str]:
    """The weak points, the parts, and what was not examined. `problems` of this run come first, each with its label."""
    points = list_weak_points(facts).values()
    yield from (fill(f"{label}: {text}", "", "  ") for label, text in problems if text not in points)
    yield from (fill(f"weak point: {text}", "", "  ") for text in points)
    without_points = "unknown; the API did not show everything" if facts.unread else "none found"
    yield "" if points else f"Weak points: {without_points}.\n"
    yield from (fill(f"{name:<16}{text}", "", " " * 16) for name, text in describe_site(facts))
    if unexamined := list_unexamined(facts):
        yield "\nNot examined:"
        yield from (fill(f"- {text}", "", "  ") for text in unexamined)


def format_predictions(predictions: Mapping[str, Prediction]) -> Iterator[str]:
    """The worst first; machines with the same prediction share a paragraph."""
    ranked = sorted(predictions.items(), key=lambda item: item[1].rank, reverse=True)
    names = group_pairs(((str(one.loss), *one.list_reasons()), name) for name, one in ranked)
    for (loss, *effects), machines in names.items():
        yield fill(f"Without {' or '.join(machines)}: {loss}", "", "  ")
        yield from (fill(f"- {effect}", "", "  ") for effect in effects)
    if general := dict.fromkeys(text for one in predictions.values() for text in one.general):
        yield fill(f"Unknown for each machine: {'; '.join(general)}", "", "  ")
    if doubts := dict.fromkeys(doubt for one in predictions.values() for doubt in one.doubts if doubt not in general):
        yield fill(f"Not included: {'; '.join(doubts)}", "", "  ")


def format_remedies(remedies: Sequence[Remedy]) -> Iterator[str]:
    """Commands are indented by four, and never wrapped."""
    for number, remedy in enumerate(remedies, 1):
        yield fill(f"{number}. {remedy.change}{':' if remedy.commands else '.'}", "", "  ")
        yield from (textwrap.indent(command, "    ") for command in remedy.commands)
        yield fill(f"Gain: {remedy.gain}", "  ")
        yield fill(f"Price: {remedy.price}", "  ")
