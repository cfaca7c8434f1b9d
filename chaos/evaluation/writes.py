"""Compares acknowledged writes with what exists at the end: lost, duplicated and corrupted ones."""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from certificate.verdict import LOST
from chaos.record.history import SCARCE, SCARCE_STOCK, StoredItem, WriteResult
from common.verdict import Finding, Verdict


@dataclass(frozen=True)
class WriteSummary:
    """The writes of one type; names in the order in which they were due.

    `unsaved` are lost as well, but an old record excuses them (`chaos.evaluation.checkpoint`).
    `checked`: the drill has read what exists. `failed_s`: when those were sent that were not acknowledged.
    `oversold` are the confirmed orders of the scarce product that its stock did not cover.
    """

    item_type: str
    tried: int
    acknowledged: int
    lost: tuple[str, ...]
    unsaved: tuple[str, ...]
    duplicated: tuple[str, ...]
    corrupted: tuple[str, ...]
    checked: bool = True
    failed_s: tuple[float, ...] = ()
    oversold: tuple[str, ...] = ()

    @property
    def finding(self) -> Finding:
        """Refuted by any write that is wrong; inconclusive if none was acknowledged or checked."""
        if not self.checked:
            return Finding(Verdict.INCONCLUSIVE, f"the drill did not check its writes ({self.item_type})")
        for names, problem in (
            (self.lost, LOST),
            (self.corrupted, "found with different content"),
            (self.duplicated, "found twice"),
            (self.oversold, "confirmed without stock"),
        ):
            if names:
                return Finding(
                    Verdict.REFUTED, f"{len(names)} of {self.tried} writes ({self.item_type}) {problem}: {names[0]}"
                )
        if not self.acknowledged:
            return Finding(Verdict.INCONCLUSIVE, f"no write ({self.item_type}) was acknowledged, so none could be lost")
        return Finding(Verdict.PROVEN)


def summarize_writes(
    writes: Iterable[WriteResult],
    items: Iterable[StoredItem],
    may_be_lost: Callable[[WriteResult], bool],
    *,
    checked: bool,
) -> list[WriteSummary]:
    """Compare the writes of each type; `may_be_lost` selects those whose loss an old record excuses.

    Without `checked`, the drill stopped before it read what exists, so no write counts as lost.

    Names are unique, and failed writes are not retried: a name that exists twice was written twice by the target. A
    write that was not acknowledged may exist, or in part, or not at all; but not twice.
    """
    written: dict[str, dict[str, WriteResult]] = {}
    for write in sorted(writes, key=lambda write: write.intended_s):
        written.setdefault(write.item_type, {})[write.name] = write
    stored: dict[str, list[StoredItem]] = {}
    for item in items:
        stored.setdefault(item.item_type, []).append(item)
    summaries = [
        _summarize_type(item_type, written.get(item_type, {}), stored.get(item_type, []), may_be_lost)
        for item_type in sorted({*written, *stored})
    ]
    return summaries if checked else [replace(summary, lost=(), unsaved=(), checked=False) for summary in summaries]


def _summarize_type(
    item_type: str,
    written: dict[str, WriteResult],
    stored: list[StoredItem],
    may_be_lost: Callable[[WriteResult], bool],
) -> WriteSummary:
    copies = Counter(item.name for item in stored)
    digests = {(item.name, item.digest) for item in stored}
    acknowledged = {name: write for name, write in written.items() if write.acknowledged}
    lost = {name: write for name, write in acknowledged.items() if not copies[name]}
    # If the database may lose an order, it may also lose the change of the stock.
    sold = [name for name, write in acknowledged.items() if name.startswith(SCARCE) and not may_be_lost(write)]
    return WriteSummary(
        item_type,
        tried=len(written),
        acknowledged=len(acknowledged),
        lost=tuple(name for name, write in lost.items() if not may_be_lost(write)),
        unsaved=tuple(name for name, write in lost.items() if may_be_lost(write)),
        duplicated=tuple(name for name in written if copies[name] > 1),
        corrupted=tuple(n for n, write in acknowledged.items() if copies[n] and (n, write.digest) not in digests),
        failed_s=tuple(write.started_s for write in written.values() if not write.acknowledged),
        oversold=tuple(sold[SCARCE_STOCK:]),
    )
