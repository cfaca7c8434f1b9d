"""Finds lost updates: a reader got a number that a confirmed update had already replaced.

A number is confirmed when its editor gets the response, or when a reader first sees it. An update without a response
may take effect at any later time, even after a newer one; until a reader has seen it, it replaces nothing.
Readers do not wait for the disks. So if the database stops while an editor waits, only a later read confirms it.
"""

import math
from collections.abc import Callable, Sequence

from chaos.evaluation.writes import WriteSummary
from chaos.record.history import UPDATE, ReadResult, WriteResult


def summarize_updates(
    writes: Sequence[WriteResult],
    reads: Sequence[ReadResult],
    may_be_lost: Callable[[WriteResult], bool],
    repaired_s: float,
    stops: Sequence[tuple[float, float]] = (),
) -> WriteSummary:
    """`writes` are the updates. Without a read that was answered after `repaired_s`, they are not checked.

    `stops` has the start and the end of each fault that may have stopped the database.
    WordPress also answers that a post does not exist if a query fails, so only the last read can show that it is gone.
    """
    answered = sorted((read for read in reads if not read.error), key=lambda read: read.ended_s)
    found = [read for read in answered if read.content is not None or read is answered[-1]]
    confirmed = _list_confirmed(writes, found, stops)
    lost: dict[str, None] = {}  # ordered sets
    unsaved: dict[str, None] = {}
    for read in found:
        seen = confirmed.get(read.content) or next((one for one in writes if one.name == read.content), None)
        since_s = seen.ended_s if seen else -math.inf
        later = [one for one in confirmed.values() if since_s < one.started_s and one.ended_s < read.started_s]
        if unexcused := [one for one in later if not may_be_lost(one)]:
            lost[unexcused[-1].name] = None
        elif later:
            unsaved[later[-1].name] = None
    return WriteSummary(
        UPDATE,
        tried=len(writes),
        acknowledged=len(confirmed),
        lost=tuple(lost),
        unsaved=tuple(unsaved),
        duplicated=(),
        corrupted=(),
        checked=bool(lost) or any(read.started_s >= repaired_s for read in found),
    )


def _list_confirmed(
    writes: Sequence[WriteResult], reads: Sequence[ReadResult], stops: Sequence[tuple[float, float]]
) -> dict[str | None, WriteResult]:
    """The updates that took effect, by their numbers and in their order; each ends when that was first known."""
    confirmed: dict[str | None, WriteResult] = {}
    for write in sorted(writes, key=lambda write: write.started_s):
        met_s = [ended_s for began_s, ended_s in stops if began_s <= write.ended_s and write.started_s <= ended_s]
        since_s = -math.inf if write.acknowledged else max(met_s, default=-math.inf)
        seen_s = (read.ended_s for read in reads if read.content == write.name and read.started_s >= since_s)
        known_s = min([write.ended_s if write.acknowledged else math.inf, *seen_s])
        if known_s < math.inf:
            confirmed[write.name] = write.model_copy(update={"ended_s": known_s})
    return confirmed
