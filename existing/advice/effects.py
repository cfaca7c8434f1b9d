"""A prediction, and the effects that it adds up."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from common.grouping import group_pairs
from common.text import limit_list
from existing.cluster.facts import Timer
from existing.rules import Rule
from results.prediction import PredictedLoss

UNKNOWNS_MAX = 4  # in the text of one prediction
NEW_LEADER = "new leader of the controllers"
Terms = Mapping[str, Timer]


@dataclass(frozen=True)
class Effect:
    """`share` of the requests fail because of `subject`: for the sum of `terms`, or without them until the repair.

    The first of `rules` is its cause. `part` is the name of the part, if one causes it. An effect that
    `depends_on_order` is the worst that the order of new Pods, and the scheduler's choice of nodes, can bring.
    """

    subject: str
    share: float
    terms: Terms | None = None
    reason: str = ""
    rules: tuple[Rule, ...] = ()
    part: str = ""
    depends_on_order: bool = False

    @cached_property
    def length_s(self) -> float:
        """Infinite if only the repair ends it."""
        return sum(term.length_s for term in self.terms.values()) if self.terms else math.inf

    @property
    def is_final(self) -> bool:
        """Whether the site is down until the repair."""
        return self.share == 1 and not self.terms

    def __str__(self) -> str:
        terms = [f"{'-' if term.length_s < 0 else '+'} {name} {term}" for name, term in (self.terms or {}).items()]
        return f"{self.subject}: {' '.join(terms).removeprefix('+ ') or self.reason}"


@dataclass(frozen=True)
class Prediction:
    """All effects of one fault, the worst first. `doubts` say what they leave out.

    It may be worse because of `unknowns` about these machines, because of `general` ones about any machine, and by the
    `possible` losses of what the site may need, the worst first. What is unknown `may_last` until the
    repair, unless it only concerns something redundant.
    """

    effects: tuple[Effect, ...]
    doubts: tuple[str, ...] = ()
    unknowns: tuple[str, ...] = ()
    general: tuple[str, ...] = ()
    possible: tuple[tuple[str, "Prediction"], ...] = ()
    may_last: bool = False

    @classmethod
    def of(cls, effects: list[Effect]) -> "Prediction":
        """For effects in any order. Of equal effects, the certain one comes first."""
        order = sorted(
            effects, key=lambda one: (one.share < 1, -one.length_s, Rule.NO_TIME in one.rules, one.depends_on_order)
        )
        return cls(tuple(order))

    @cached_property
    def lost(self) -> tuple[float, float]:
        """Sort key: the seconds in which all requests fail, and those in which any do."""
        down_s = max((one.length_s for one in self.effects if one.share == 1), default=0.0)
        return down_s, max((one.length_s for one in self.effects), default=0.0)

    @cached_property
    def rank(self) -> tuple[float, ...]:
        """As `lost`; of two equal losses, one that may be worse is the greater."""
        return *self.lost, *(self.possible[0][1].lost if self.possible else (0, 0)), bool(self.unknowns)

    @cached_property
    def deciding(self) -> list[Effect]:
        """The effects that make up these two times."""
        longest = sorted(self.effects, key=lambda one: -one.length_s)[:1]
        return [*self.effects[:1], *(one for one in longest if one.length_s > self.effects[0].length_s)]

    @property
    def rules(self) -> list[Rule]:
        """What it rests on; none if all is unknown."""
        rules = [rule for one in self.deciding for rule in one.rules]
        rules += [Rule.ELECTION for one in self.deciding if NEW_LEADER in (one.terms or {})]
        return list(dict.fromkeys(rules)) if self.effects or self.loss.may_be_worse else [Rule.NO_PART]

    def list_possibilities(self) -> list[str]:
        """Each possible loss, with all that would cause it."""
        needs = group_pairs((one.loss.brief, name) for name, one in self.possible)
        return [f"{loss}, if it needs {' or '.join(limit_list(names, UNKNOWNS_MAX))}" for loss, names in needs.items()]

    def list_reasons(self) -> list[str]:
        """A line for each deciding effect, for what is possible or unknown about these machines, and for the rules."""
        unknowns = [f"unknown: {'; '.join(limit_list(self.unknowns, UNKNOWNS_MAX))}"] if self.unknowns else []
        rules = [f"rule: {', '.join(f'{rule} ({rule.basis})' for rule in self.rules)}"] if self.rules else []
        return [*map(str, self.deciding), *self.list_possibilities(), *unknowns, *rules]

    @cached_property
    def loss(self) -> PredictedLoss:
        """All effects together."""
        down_s, failing_s = (None if math.isinf(length_s) else length_s for length_s in self.lost)
        served = math.prod(1 - one.share for one in self.effects if one.length_s == self.lost[1] > self.lost[0])
        may_be_worse = bool(self.unknowns or self.general or self.possible)
        may_be_shorter = bool(self.effects) and Rule.NO_TIME in self.effects[0].rules
        depends_on_order = any(one.depends_on_order for one in self.deciding)
        return PredictedLoss(down_s, failing_s, 1 - served, may_be_worse, may_be_shorter, depends_on_order)

    @property
    def kind(self) -> str:
        """That of its loss; but `possible` if no loss is certain, and one follows from a possible need."""
        return "possible" if self.possible and not self.effects else self.loss.kind

    @cached_property
    def brief(self) -> str:
        """For a table that has the general unknowns once, beside it."""
        if self.kind == "possible":
            name, loss = self.possible[0]
            return f"{loss.loss.brief}, if it needs {name}"
        return "nothing known" if self.kind == "unknown" and not self.unknowns else self.loss.brief
