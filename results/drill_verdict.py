"""A drill's result as `verdict.json` has it. Keys never change; a field with a default may be absent in an old file."""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError, field_serializer

from common.formats import Versioned
from common.text import join_words
from common.verdict import Verdict
from results.impact import Impact, ReaderImpact, VisitorLoss
from results.names import WRITE_NAMES
from results.prediction import PredictedLoss
from results.waits import Wait


class _Part(BaseModel):
    model_config = ConfigDict(frozen=True, defer_build=True)


class StoredOutage(_Part):
    """An outage of a service. `owed_to` are the services that caused the outage."""

    began_s: float = 0.0
    length_s: float
    error_s: float = 0.0
    over: bool = True
    total: bool = True
    asked: int = 0
    failed: int = 0
    owed_to: tuple[str, ...] = ()
    errors: Mapping[str, int] = {}
    forgiven: bool = False


class StoredService(_Part):
    """What a service lost, and its limits. Earlier versions have no sums `unavailable_s` and `partial_s`."""

    verdict: Verdict
    reason: str = ""
    unavailable_s: float | None = None
    partial_s: float | None = None
    restored_s: float | None = None
    allowed_s: float | None
    silence_allowed_s: float | None = None
    excess: str = ""
    formula: str | None = None
    outages: tuple[StoredOutage, ...]


class StoredWrites(_Part):
    """The writes of one type, as in `chaos.evaluation.writes.WriteSummary`."""

    tried: int = 0
    acknowledged: int = 0
    lost: tuple[str, ...] = ()
    unsaved: tuple[str, ...] = ()
    duplicated: tuple[str, ...] = ()
    corrupted: tuple[str, ...] = ()
    checked: bool | None = None
    oversold: tuple[str, ...] = ()


class StoredRound(_Part):
    """What visitors noticed of one round: `visitors` has `loss` in words."""

    component: str = ""
    machines: tuple[str, ...] = ()
    visitors: str = ""
    allowed_s: float | None = None
    hosts: tuple[str, ...] = ()
    loss: VisitorLoss | None = None
    readers: ReaderImpact | None = Field(default=None, exclude_if=lambda readers: readers is None)

    @property
    def single(self) -> str:
        """The one host or machine that failed; empty if several failed."""
        return names[0] if len(names := self.hosts or self.machines) == 1 else ""


class StoredFault(_Part):
    """A fault that was injected."""

    fault: str
    targets: tuple[str, ...] = ()
    injected_s: float = 0.0
    healed_s: float | None = None


class DrillVerdict(_Part, Versioned):
    """Times are seconds since the drill started. `files` has the digests of the record.

    `broken` has the services that broke a rule, and “drill” for a rule of no single service.
    """

    drill: str
    scenario: str = ""
    environment: str
    seed: int = 0
    command: str
    began: str = ""
    verdict: Verdict
    reason: str
    cause: str = ""
    unmeasured: tuple[str, ...] = ()
    intervals_s: Mapping[str, float] = {}
    splits: tuple[str, ...] = ()
    rates: str = ""
    first_attempt: str = ""
    broken: tuple[str, ...] = ()
    help: tuple[str, ...] = ()
    visitors: Impact | None = None
    predicted: PredictedLoss | None = Field(default=None, exclude_if=lambda predicted: predicted is None)
    rounds: tuple[StoredRound, ...] = ()
    detected_s: float | None = None
    redundant_s: float | None
    faults: tuple[StoredFault, ...]
    layers: Mapping[str, StoredService]
    writes: Mapping[str, StoredWrites] = {}
    waits: tuple[Wait, ...] = ()
    files: Mapping[str, str] = {}

    @classmethod
    def read(cls, file: Path) -> Self:
        """Raises OSError, and ValueError with the first problem in one line."""
        try:
            return cls.model_validate(json.loads(file.read_bytes()))
        except ValidationError as error:
            first = error.errors()[0]
            raise ValueError(f"{'.'.join(map(str, first['loc'])) or file.name}: {first['msg']}") from error

    def write(self, file: Path) -> None:
        """Raises OSError."""
        file.write_text(json.dumps(self.model_dump(), indent=2) + "\n")

    @field_serializer("visitors")
    def _add_sentence(self, visitors: Impact | None) -> Any:
        return visitors and {"sentence": visitors.sentence, **asdict(visitors)}

    @field_serializer("predicted")
    def _omit_unset_flags(self, predicted: PredictedLoss | None) -> Any:
        return predicted and predicted.to_record()

    @property
    def lost_writes(self) -> str:
        """What the drill lost, changed or duplicated, such as “1 post and 19 database rows lost”; empty if nothing."""
        kinds = {"lost": "lost unsaved", "changed": "corrupted", "duplicated": "duplicated", "oversold": "oversold"}
        return ", ".join(f"{items} {word}" for word, keys in kinds.items() if (items := self._count(keys.split())))

    @property
    def wrong_writes(self) -> int:
        """The number of lost or damaged writes, without those that were newer than the database's last checkpoint."""
        return sum(len(one.lost + one.corrupted + one.duplicated + one.oversold) for one in self.writes.values())

    def _count(self, keys: list[str]) -> str:
        counts = {WRITE_NAMES.get(k, k): sum(len(getattr(one, key)) for key in keys) for k, one in self.writes.items()}
        parts = [f"{n} {name.removesuffix('s') if n == 1 else name}" for name, n in counts.items() if n]
        return join_words(parts)


def summarize_writes(drills: Iterable[DrillVerdict]) -> str:
    """A summary for a run; empty if no drill has lost a write, and no drill is known to have kept its writes."""
    writing = [drill for drill in drills if drill.writes]
    losses = [
        f"{lost} in {drill.drill}{' (newer than the last checkpoint)' * (not drill.wrong_writes)}"
        for drill in writing
        if (lost := drill.lost_writes)
    ]
    # A drill that stopped early has not looked for its writes.
    kept = sum(drill.verdict is Verdict.PROVEN for drill in writing)
    return "; ".join(losses) or (f"none lost in {kept} passed drill{'s' * (kept > 1)}" if kept else "")
