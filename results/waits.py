"""How long shoppers and editors waited, in words; from the `waits` of a drill's `verdict.json`."""

from collections.abc import Iterable, Mapping
from typing import Any

SHOPPERS, EDITORS = "shoppers", "editors"


def describe_waits(waits: Iterable[Mapping[str, Any]]) -> list[str]:
    """A line for each round, such as “after the fault at pve2: shoppers 9.8 s, editors 7.1 s”."""
    rounds: dict[str, list[str]] = {}
    for wait in waits:
        seconds = f"{'' if wait['is_over'] else 'over '}{wait['seconds']:.1f} s{' (in doubt)' if wait['doubt'] else ''}"
        rounds.setdefault(wait["subject"], []).append(f"{wait['people']} {seconds}")
    return [f"after the fault at {subject}: {', '.join(people)}" for subject, people in rounds.items()]
