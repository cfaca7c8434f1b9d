"""The traffic of a site in a log: pages over time, and a random sample of paths. A longer log needs no more paths."""

import random
from array import array
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NamedTuple
from urllib.parse import quote

import numpy as np
from numpy.typing import NDArray

from load.logs.files import LogUnreadable
from load.logs.formats import Entry
from load.logs.visits import FAILED, Counted
from load.plan import Replay

PEAK_S, SLOT_S, DAY_S = 300, 5, 86_400  # the peak is the busiest PEAK_S; pages are counted for each SLOT_S
SAMPLE_MAX = 10_000  # paths of pages, and of assets


class Peak(NamedTuple):
    """The busiest PEAK_S, or the whole log if that is shorter."""

    pages: int
    began: datetime
    duration_s: int

    @property
    def rate(self) -> float:
        """Pages per second."""
        return self.pages / self.duration_s


@dataclass
class _Sample:
    """A uniform sample of all paths that were added (Vitter's algorithm R)."""

    paths: list[str] = field(default_factory=list)
    count: int = 0
    _rng: random.Random = field(default_factory=lambda: random.Random(0))

    def add(self, path: str) -> None:
        self.count += 1
        if self.count <= SAMPLE_MAX:
            self.paths.append(path)
        elif (index := int(self._rng.random() * self.count)) < SAMPLE_MAX:
            self.paths[index] = path

    def quote(self) -> tuple[str, ...]:
        return tuple(quote(path, safe="/?%=&:@+,;~!$'()*", errors="surrogateescape") for path in self.paths)


class Traffic:
    """Counts requests in any order."""

    def __init__(self) -> None:
        self.pages = self._served_pages = self._served_assets = 0
        self._page_paths, self._asset_paths = _Sample(), _Sample()
        self._slots: dict[tuple[int, str], array[int]] = defaultdict(lambda: array("I", [0]) * (DAY_S // SLOT_S))

    def add(self, entry: Entry, counted: Counted) -> None:
        """Count a visitor's request."""
        if counted.is_replayed:
            (self._asset_paths if counted.is_asset else self._page_paths).add(entry.target)
        if counted.is_asset:
            self._served_assets += entry.status == "200"
        else:
            self.pages += 1
            self._served_pages += entry.status not in FAILED
            day, second = divmod(entry.at_s, DAY_S)
            self._slots[day, entry.source][second // SLOT_S] += 1

    @property
    def replayed(self) -> int:
        """The number of requests from which the replay is drawn."""
        return self._page_paths.count + self._asset_paths.count

    def create_replay(self, front_page: str) -> Replay:
        """The paths that are safe to replay stand in for the others; `front_page` does if no page is safe."""
        assets = self._asset_paths.quote()
        return Replay(
            pages=self._page_paths.quote() or (front_page,),
            assets=assets,
            assets_per_page=self._served_assets / (self._served_pages or self.pages) if assets else 0,
        )

    def find_peak(self) -> Peak:
        """Needs at least one page; raises LogUnreadable."""
        days = self._join_sources()
        first, last = (
            day * DAY_S // SLOT_S + np.flatnonzero(days[day])[end] for day, end in ((min(days), 0), (max(days), -1))
        )
        width, peaks = int(min(PEAK_S // SLOT_S, last - first + 1)), []
        for day, counts in days.items():
            following = days[day + 1][:width] if day + 1 in days else np.zeros(width, dtype=int)
            sums = np.convolve(np.concatenate((counts, following)), np.ones(width, dtype=int), "valid")
            peaks.append((int(sums.max()), day * DAY_S + int(sums.argmax()) * SLOT_S))
        count, began_s = max(peaks)
        return Peak(count, datetime.fromtimestamp(max(began_s, int(first) * SLOT_S), UTC), width * SLOT_S)

    def _join_sources(self) -> dict[int, NDArray[np.uintc]]:
        """The slots of each day. One program may follow another, but two at once log the same visitors."""
        days: dict[int, NDArray[np.uintc]] = {}
        for (day, _), slots in self._slots.items():
            counts = np.frombuffer(slots, dtype=np.uintc)
            if day in days and np.count_nonzero(np.minimum(days[day], counts)) > 1:
                sources = " and ".join(sorted(source for other, source in self._slots if other == day))
                raise LogUnreadable(
                    f"{sources} have logged pages at the same time, so a visitor may count twice: give only the log "
                    "of the one that visitors reach first"
                )
            days[day] = days[day] + counts if day in days else counts
        return days
