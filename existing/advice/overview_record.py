"""The overview of a cluster as JSON: what `--json` prints, and what `haproof compare` reads."""

from collections.abc import Mapping
from dataclasses import asdict
from typing import Literal

from pydantic import BaseModel, Field

from common.formats import Versioned
from existing.advice.effects import NEW_LEADER, Prediction
from existing.advice.overview import Overview, Row
from existing.cluster.facts import Remedy


class PossibleLoss(BaseModel):
    """What visitors lose if the application needs `name`; None: until the machine is back."""

    name: str
    down_s: float | None
    failing_s: float | None
    election_s: float


class LossRecord(BaseModel):
    """A `PredictedLoss` with its reasons. `election_s` of its times are for a new leader of the controllers."""

    kind: Literal["down", "partial", "possible", "unknown", "nothing"]
    down_s: float | None
    failing_s: float | None
    share: float
    may_be_worse: bool
    may_be_shorter: bool
    depends_on_order: bool = False
    may_last: bool = False
    election_s: float = 0.0
    causes: list[str]
    rules: dict[str, str]
    possible: list[PossibleLoss] = []
    unknown: list[str]


class ApplicationRecord(BaseModel):
    """`without` is by the names of the columns. `unknown` applies to all of them."""

    service: str
    workload: str
    url: str
    name: str
    worst: list[str]
    outside: list[str]
    without: dict[str, LossRecord]
    unknown: list[str] = []
    remedies: list[dict[str, object]] = []
    questions: list[dict[str, object]] = []
    verdict: str | None = None


class OverviewRecord(Versioned):
    """`groups` has the nodes of each column that is no single node."""

    context: str
    server: str
    unexamined: list[str]
    inconclusive: bool
    down: tuple[str, ...] = ()
    groups: dict[str, list[str]] = Field(default_factory=dict)
    room: dict[str, dict[str, object]] = Field(default_factory=dict)
    remedies: list[dict[str, object]] = Field(default_factory=list)
    applications: list[ApplicationRecord]


def record_overview(overview: Overview, verdicts: Mapping[str, str]) -> OverviewRecord:
    """`verdicts` are those of a gate, by workload or Service."""
    losses: dict[int, LossRecord] = {}  # most columns of a row share one prediction

    def record_row(row: Row) -> ApplicationRecord:
        losses.update({id(one): _record_loss(one) for one in row.predictions.values() if id(one) not in losses})
        return ApplicationRecord(
            **asdict(row.application),
            name=row.name,
            worst=row.worst,
            outside=list(row.outside),
            without={name: losses[id(one)] for name, one in row.predictions.items()},
            unknown=row.general,
            remedies=list(map(_record_remedy, row.remedies)),
            questions=list(map(_record_remedy, row.questions)),
            verdict=verdicts.get(row.application.key),
        )

    return OverviewRecord(
        context=overview.context,
        server=overview.server,
        unexamined=list(overview.unexamined),
        inconclusive=overview.is_inconclusive,
        down=tuple(overview.down),
        groups={one.name: list(one.nodes) for one in overview.columns if one.is_group},
        room={
            one.name: {
                "cores": one.cores,
                "memory_gib": one.memory_gib,
                "pending": one.pending,
                "drain_blocked_by": one.blockers,
            }
            for one in overview.columns
        },
        remedies=list(map(_record_remedy, overview.remedies)),
        applications=list(map(record_row, overview.rows)),
    )


def _record_loss(prediction: Prediction) -> LossRecord:
    return LossRecord.model_validate(
        {
            **vars(prediction.loss),
            "kind": prediction.kind,
            "may_last": prediction.may_last,
            "election_s": _get_election_s(prediction),
            "causes": list(map(str, prediction.deciding)),
            "rules": {rule: rule.basis for rule in prediction.rules},
            "possible": [
                {"name": name, "election_s": _get_election_s(one), **vars(one.loss)}
                for name, one in prediction.possible
            ],
            "unknown": prediction.unknowns,
        }
    )


def _get_election_s(prediction: Prediction) -> float:
    terms = [one.terms for one in prediction.deciding if one.terms and NEW_LEADER in one.terms]
    return max((one[NEW_LEADER].length_s for one in terms), default=0.0)


def _record_remedy(remedy: Remedy) -> dict[str, object]:
    return remedy.model_dump(include={"change", "commands", "gain", "price"})
