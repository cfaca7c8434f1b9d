"""What makes real BMCs hard to use. One BMC of the lab has all of it."""

from dataclasses import dataclass
from math import inf

HOST = "pve2"
STATE_DELAY_S = 8.0
BUSY_EVERY = 5  # reads


@dataclass
class Quirks:
    """The state of that BMC. Times are those of the cluster's clock."""

    reads: int = 0
    switched_s: float = -inf
    has_refused: bool = False

    def is_busy(self) -> bool:
        """Whether this read gets a 503."""
        self.reads += 1
        return self.reads % BUSY_EVERY == 0

    def is_late(self, now_s: float) -> bool:
        """Whether it still reports the state before the last reset."""
        return now_s - self.switched_s < STATE_DELAY_S

    def accept(self, now_s: float, *, switches_on: bool) -> bool:
        """Whether it carries out a reset: not the first `On` after a cut, like iLO."""
        self.has_refused = switches_on and not self.has_refused
        if not self.has_refused:
            self.switched_s = now_s
        return not self.has_refused
