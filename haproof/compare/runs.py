"""What a comparison needs of one result: its figures, what has failed in it, and what it has left unknown."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from certificate.history.noise import INCIDENTS
from certificate.history.setup import Setup
from common.errors import CommandError

FAILED, FAILS_BY_DESIGN = f"failed, {INCIDENTS}", f"fails by design, {INCIDENTS}"  # the ends of verdicts' names
OUTAGE = " away, s"  # ends the name of a service's outage
VALUE_MAX = 1e12


class RunsUnreadable(CommandError):
    """A folder has no runs, or one that cannot be read; the message names it."""


@dataclass(frozen=True)
class Figure:
    """A value that every run of `test` should have, and the `conditions` that those runs must share.

    With `is_bound`, the true value is at least as good. `error` is the standard deviation that its own sample
    adds to the known noise. `requests` is the size of that sample, for a kind of request that may be absent.
    """

    value: float
    test: str
    conditions: Mapping[str, object]
    is_bound: bool = False
    error: float = 0.0
    requests: int = 0


@dataclass(frozen=True)
class Gap:
    """Something that a run should have shown, and has not.

    After the change, every gap is a doubt. Before it, only one with a `test` of which no earlier run has a figure.
    """

    text: str
    test: str = ""


@dataclass
class Run:
    """The results of one folder. `exempt` names the figures that this run was not meant to have."""

    folder: Path
    kind: str
    environment: str = ""
    setup: Setup = field(default_factory=Setup)
    timers: dict[str, str] = field(default_factory=dict)
    figures: dict[str, Figure] = field(default_factory=dict)
    exempt: set[str] = field(default_factory=set)
    failures: list[str] = field(default_factory=list)
    gaps: list[Gap] = field(default_factory=list)

    @property
    def tests(self) -> set[str]:
        """The tests of which it has a figure."""
        return {figure.test for figure in self.figures.values()}

    def add(
        self,
        values: Mapping[str, float],
        conditions: Mapping[str, object],
        test: str = "",
        *,
        is_bound: bool = False,
        error: float = 0.0,
        requests: int = 0,
    ) -> None:
        """Add figures, by default of the test `kind`; raises ValueError for a value that nothing can have measured."""
        for name, value in values.items():
            if not 0 <= value < VALUE_MAX:
                raise ValueError(f"{name} is {value}")
            self.figures[name] = Figure(value, test or self.kind, conditions, is_bound, error, requests)

    def add_damage(self, names: Iterable[str], *sources: str) -> None:
        """Add files that differ from their digests. Figures come from `sources`, so no other run makes up for those."""
        for name in names:
            text = f"{self.folder / name} is missing, or has changed since the run"
            self.gaps.append(Gap(text, name if Path(name).name in sources else ""))
