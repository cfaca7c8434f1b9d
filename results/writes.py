"""The acknowledged writes that drills have lost, in words; from the `writes` of their `verdict.json`."""

from collections.abc import Iterable, Mapping
from typing import Any

from common.verdict import Verdict
from results.names import WRITE_NAMES

Drill = Mapping[str, Any]


def describe_writes(drill: Drill) -> str:
    """What one drill lost, changed or duplicated, such as “1 post and 19 database rows lost”; empty if nothing."""
    kinds = {
        "lost": ("lost", "unsaved"),
        "changed": ("corrupted",),
        "duplicated": ("duplicated",),
        "oversold": ("oversold",),
    }
    return ", ".join(f"{items} {word}" for word, keys in kinds.items() if (items := _count(drill, keys)))


def is_loss_by_design(drill: Drill) -> bool:
    """Whether the drill lost only writes that were newer than the database's last checkpoint."""
    return bool(_count(drill, ("unsaved",))) and not _count(drill, ("lost", "corrupted", "duplicated", "oversold"))


def summarize_writes(drills: Iterable[Drill]) -> str:
    """A summary for a run; empty if no drill has lost a write, and no drill is known to have kept its writes."""
    writing = [drill for drill in drills if drill.get("writes")]
    losses = [
        f"{lost} in {drill['drill']}{' (newer than the last checkpoint)' * is_loss_by_design(drill)}"
        for drill in writing
        if (lost := describe_writes(drill))
    ]
    # A drill that stopped early has not looked for its writes.
    kept = sum(drill["verdict"] == Verdict.PROVEN for drill in writing)
    return "; ".join(losses) or (f"none lost in {kept} passed drill{'s' * (kept > 1)}" if kept else "")


def _count(drill: Drill, keys: Iterable[str]) -> str:
    counts = {kind: sum(len(found.get(key, ())) for key in keys) for kind, found in drill.get("writes", {}).items()}
    names = {kind: WRITE_NAMES.get(kind, kind) for kind in counts}
    parts = [f"{n} {names[kind].removesuffix('s') if n == 1 else names[kind]}" for kind, n in counts.items() if n]
    return " and ".join([", ".join(parts[:-1]), parts[-1]] if parts[1:] else parts)
