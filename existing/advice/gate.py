"""`--fail-on`: whether an application may lose more than a pipeline allows."""

import math
import re
from dataclasses import dataclass
from typing import Self

from common.verdict import Finding, Verdict
from existing.advice.effects import Prediction
from existing.advice.overview import Row

UNTIL_BACK, DOWN, ERRORS, UNKNOWN = LOSSES = ("down-until-back", "down", "errors", "unknown")


@dataclass(frozen=True)
class Gate:
    """Fails for the `loss` and for all that is worse; without one, if requests fail for more than `limit_s`."""

    loss: str = ""
    limit_s: float = 0.0

    @classmethod
    def parse(cls, text: str) -> Self:
        """Raises ValueError."""
        if seconds := re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?s?", text.strip()):
            return cls(limit_s=float(seconds[1]))
        if (loss := "-".join(text.lower().split())) not in LOSSES:
            raise ValueError(f"expected a number of seconds, or one of {', '.join(LOSSES)}; found {text!r}")
        return cls(loss)

    def __str__(self) -> str:
        return f"--fail-on {self.loss or f'{self.limit_s:g}'}"

    def judge(self, row: Row) -> Finding:
        """Inconclusive if only a possible need, or something unknown, could exceed the limit."""
        ranked = sorted(row.predictions.items(), key=lambda item: item[1].rank, reverse=True)
        failed = [item for item in ranked if self._is_exceeded(item[1])]
        doubtful = [item for item in ranked if self._may_be_exceeded(item[1])]
        name, prediction = (failed or doubtful or ranked)[0]
        verdict = Verdict.REFUTED if failed else Verdict.INCONCLUSIVE if doubtful else Verdict.PROVEN
        reasons = [*prediction.list_reasons(), *(f"unknown: {text}" for text in prediction.general)]
        return Finding(verdict, ". ".join([f"Without {name}: {prediction.loss}", *reasons]))

    def _is_exceeded(self, prediction: Prediction) -> bool:
        down_s, failing_s = prediction.lost
        if self.loss == UNTIL_BACK:
            return math.isinf(failing_s)
        if self.loss == DOWN:
            return down_s > 0 or math.isinf(failing_s)
        return failing_s > self.limit_s or (self.loss == UNKNOWN and prediction.loss.may_be_worse)

    def _may_be_exceeded(self, prediction: Prediction) -> bool:
        is_unknown = prediction.may_last if self.loss == UNTIL_BACK else bool(prediction.unknowns or prediction.general)
        return is_unknown or any(self._is_exceeded(loss) for _, loss in prediction.possible)
