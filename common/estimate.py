"""Estimates how much longer work takes, from the duration of its pieces last time."""

import json
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from common import atomic_file
from common.statusline import Status, format_duration

KNOWN_MIN = 0.8  # share of the pieces; with fewer there is no estimate


@dataclass(frozen=True)
class Durations:
    """The last duration of each piece of work, in a file; without the file there is no estimate."""

    file: Path

    @cached_property
    def last_s(self) -> dict[str, float]:
        """Seconds by piece."""
        try:
            return {str(name): float(seconds) for name, seconds in json.loads(self.file.read_text()).items()}
        except (OSError, ValueError, TypeError, AttributeError):
            return {}

    def left_s(self, pieces: Sequence[str], elapsed_s: float) -> float | None:
        """Seconds until `pieces` are done, if the first has run for `elapsed_s`; None if too few are known.

        An unknown piece counts as an average one.
        """
        known = [self.last_s[name] for name in pieces if name in self.last_s]
        if not known or len(known) < len(pieces) * KNOWN_MIN:
            return None
        return sum(known) * len(pieces) / len(known) - min(elapsed_s, self.last_s.get(pieces[0], 0.0))

    def keep(self, seconds: Mapping[str, float]) -> None:
        """Save durations; if the file cannot be written, the next estimate is missing."""
        self.last_s.update({name: round(took_s, 1) for name, took_s in seconds.items()})
        with suppress(OSError):
            atomic_file.write_bytes(self.file, json.dumps(self.last_s).encode(), is_shared=True)


@dataclass
class WorkEstimate:
    """Pieces of work in their order. `kind` is a prefix of their names in `durations`, to keep kinds of runs apart."""

    what: str
    pieces: Sequence[str]
    durations: Durations
    kind: str = ""
    is_minimum: bool = False  # the pieces may take much longer than in `durations`
    _at: int = field(default=0, init=False)
    _started_s: float = field(default_factory=time.monotonic, init=False)

    def start(self, piece: str) -> None:
        """Make `piece` the current one, and start its clock."""
        self._at = self.pieces.index(piece)
        self.restart()

    def restart(self) -> None:
        """Restart the clock of the current piece, so that a wait before it does not count."""
        self._started_s = time.monotonic()

    def status(self) -> Status:
        """The current piece, its elapsed time, and the estimate for it and the following ones."""
        elapsed_s = time.monotonic() - self._started_s
        left_s = self.durations.left_s([f"{self.kind}{piece}" for piece in self.pieces[self._at :]], elapsed_s)
        left = f", {'at least' if self.is_minimum else 'about'} {format_duration(left_s)} left" if left_s else ""
        count = f" {self._at + 1} of {len(self.pieces)}" if len(self.pieces) > 1 else ""
        return Status(f"{self.what}{count}: ", self.pieces[self._at], f", {format_duration(elapsed_s)}{left}")
