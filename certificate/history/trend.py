"""The one comparison of figures: which are worse or better than before, by how much, and with which certainty."""

import math
import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import cache

from certificate.history.noise import UNKNOWN_NOISE, Noise, get_noise
from common.student import compute_critical_t

# The probability that all figures of a comparison are within their intervals. So at most one comparison in forty
# reports noise as worse, and as many report it as better.
CONFIDENCE = 0.95
EARLIER_RUNS_MIN = 3  # fewer do not show what is usual
MORE_RUNS_MAX = 20
# A figure may be worse if it alone is so with this confidence, or by its margin and so many standard deviations.
SUSPECT_CONFIDENCE, SUSPECT_DEVIATIONS = 0.99, 4
_compute_t = cache(compute_critical_t)


class Result(StrEnum):
    """What a comparison says about a figure, the worst first."""

    WORSE = "worse"
    FAILED = "failed"  # of a whole comparison: a later run has failed, whatever the earlier ones did
    MAY_BE_WORSE = "may be worse"
    NOT_COMPARABLE = "not comparable"
    UNDECIDED = "undecided"
    BETTER = "better"
    SAME = "the same"


DOUBTS = (Result.MAY_BE_WORSE, Result.UNDECIDED)


@dataclass(frozen=True)
class Effect:
    """The difference between the mean of a figure and the mean of its earlier values, `usual`.

    `low` and `high` are the limits of the difference's interval.
    """

    usual: float
    difference: float
    low: float
    high: float

    @property
    def is_worse(self) -> bool:
        """Whether the whole interval is above zero."""
        return self.low > 0


@dataclass(frozen=True)
class Series:
    """The values of a figure in the runs before and after, at least one of each.

    `figures` is the number of figures that are compared together. With more of them, more are far off by chance, so
    each gets its share of the error probability (Bonferroni; Montgomery & Runger, Applied Statistics and Probability
    for Engineers, 10-1).
    """

    before: Sequence[float]
    after: Sequence[float]
    noise: Noise = UNKNOWN_NOISE
    figures: int = 1

    @property
    def effect(self) -> Effect:
        """By Student's t for two samples; with one value afterwards, that is his prediction interval."""
        usual, difference = statistics.fmean(self.before), self._difference
        half_width = self._compute_half_width(1 - (1 - CONFIDENCE) / self.figures)
        return Effect(usual, difference, difference - half_width, difference + half_width)

    @property
    def result(self) -> Result:
        """A figure is the same only if the runs rule out a difference as large as the margin of its noise."""
        if self.noise.is_never_expected and any(self.after) and not any(self.before):
            return Result.WORSE
        return self._decide() if len({*self.before, *self.after}) > 1 else Result.SAME

    @property
    def more_runs(self) -> int | None:
        """How many more runs on each side would settle a doubt, if they are like these; None if too many."""
        return next((more for more in range(MORE_RUNS_MAX + 1) if self._decide(more) not in DOUBTS), None)

    @property
    def _difference(self) -> float:
        return statistics.fmean(self.after) - statistics.fmean(self.before)

    def _decide(self, more: int = 0) -> Result:
        size, is_loss = abs(self._difference), (self._difference > 0) is not self.noise.more_is_better
        if size > self._compute_half_width(1 - (1 - CONFIDENCE) / self.figures, more):
            return Result.WORSE if is_loss else Result.BETTER
        usual = statistics.fmean(self.before)
        margin = self.noise.compute_margin(usual)
        large = max(margin, SUSPECT_DEVIATIONS * self.noise.compute_deviation(usual))
        if is_loss and size > min(large, self._compute_half_width(SUSPECT_CONFIDENCE, more)):
            return Result.MAY_BE_WORSE
        if size > self._compute_half_width(CONFIDENCE, more):  # it would count if it were the only figure
            return Result.UNDECIDED
        # Two one-sided tests (Schuirmann, 1987), which need no correction for the number of figures.
        size_max = size + self._compute_half_width(2 * CONFIDENCE - 1, more)
        return Result.SAME if size_max < margin else Result.UNDECIDED

    def _compute_half_width(self, confidence: float, more: int = 0) -> float:
        """With `more` runs on each side.

        A few runs may agree by chance. So their variance is averaged with the one that is known of such figures, which
        has the weight of some more runs (a moderated t; Smyth, 2004).
        """
        sides, noise = (self.before, self.after), self.noise
        degrees = len(self.before) + len(self.after) - 2
        squares = sum(statistics.pvariance(side) * len(side) for side in sides)
        squares += noise.weight * noise.compute_deviation(statistics.fmean(self.before)) ** 2
        spread = math.hypot(math.sqrt(squares / (degrees + noise.weight)), noise.resolution)
        error = spread * math.sqrt(sum(1 / (len(side) + more) for side in sides))
        return _compute_t(confidence, degrees + noise.weight + 2 * more) * error


def compare_series(
    before: Mapping[str, Sequence[float]],
    after: Mapping[str, Sequence[float]],
    find_noise: Callable[[str], Noise] = get_noise,
) -> dict[str, Series]:
    """Compare the figures that have values on both sides; by name. One that never varies cannot be far off."""
    names = [name for name, values in after.items() if values and before.get(name)]
    varying = sum(len({*before[name], *after[name]}) > 1 for name in names)
    return {name: Series(before[name], after[name], find_noise(name), max(1, varying)) for name in names}


def compare_figures(values: Mapping[str, float], earlier: Mapping[str, Sequence[float]]) -> dict[str, Effect]:
    """Compare each figure of one run with its earlier values, if it has enough of them; by name."""
    after = {name: [value] for name, value in values.items() if len(earlier.get(name, ())) >= EARLIER_RUNS_MIN}
    return {name: series.effect for name, series in compare_series(earlier, after).items()}
