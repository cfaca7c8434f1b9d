"""The predicted loss of visitors in a drill's `verdict.json`. A prediction changes no verdict and no limit."""

from dataclasses import asdict, dataclass
from typing import Any

from results.impact import Impact

RIGHT_WITHIN_SHARE, RIGHT_WITHIN_S = 0.25, 10.0
OVERVIEW_FILE = "cluster.json"  # the predictions for all applications of a cluster


@dataclass(frozen=True)
class PredictedLoss:
    """From the fault, all requests fail for `down_s`, and `share` of them for `failing_s`; None: until the repair.

    The loss `may_be_worse` because of something unknown, and `may_be_shorter` by a failover whose time is unknown.
    A loss that `depends_on_order` is the worst case of any order of new Pods.
    """

    down_s: float | None = 0.0
    failing_s: float | None = 0.0
    share: float = 0.0
    may_be_worse: bool = False
    may_be_shorter: bool = False
    depends_on_order: bool = False

    def to_record(self) -> dict[str, Any]:
        """The fields as a dict, without the unset flags, which earlier versions do not know."""
        return {key: value for key, value in asdict(self).items() if value is not False}

    @property
    def kind(self) -> str:
        """`down`, `partial` or `nothing`, like the kind of a measured loss; or `unknown`."""
        least = "unknown" if self.may_be_worse else "nothing"
        return "down" if self.down_s != 0 else "partial" if self.failing_s != 0 else least

    @property
    def brief(self) -> str:
        """The worst part of the loss, for a table."""
        word, length_s = ("down", self.down_s) if self.kind == "down" else ("errors", self.failing_s)
        if self.may_be_shorter:
            return f"{word}, time unknown"
        return f"{word} until back" if length_s is None else f"{word} {length_s:.0f} s" if length_s else self.kind

    def __str__(self) -> str:
        parts = [f"site down {_format_length(self.down_s)}"] if self.kind == "down" else []
        if self.failing_s != self.down_s:
            parts.append(f"{100 * self.share:.0f} % of requests fail {_format_length(self.failing_s)}")
        if not parts:
            return "unknown" if self.may_be_worse else "visitors notice nothing"
        text = "; ".join(parts) + ", in the worst order of Pods" * self.depends_on_order
        return text + ", or worse" * self.may_be_worse + ", unless a failover works" * self.may_be_shorter

    def explain_miss(self, impact: Impact) -> str:
        """How the prediction was wrong; empty if it was right for as long as the fault lasted."""
        if not (loss := impact.worst) or not impact.faults or self.kind == "unknown":
            return ""
        kind = loss.kind if loss.kind != "slow" and not loss.only_forgiven else "nothing"

        def is_close(predicted_s: float | None, measured_s: float) -> bool:
            if predicted_s is None or predicted_s > impact.held_s:
                predicted_s, measured_s = impact.held_s, min(measured_s, impact.held_s)
            return abs(predicted_s - measured_s) <= max(RIGHT_WITHIN_S, RIGHT_WITHIN_SHARE * measured_s)

        failing_s = loss.down_s + loss.partial_s
        is_timely = self.may_be_shorter or (is_close(self.down_s, loss.down_s) and is_close(self.failing_s, failing_s))
        is_no_worse = self.down_s is None or loss.down_s <= self.down_s or is_close(self.down_s, loss.down_s)
        if (kind == self.kind and is_timely) or (self.depends_on_order and is_no_worse):
            return ""
        total = f"; errors for {failing_s:.0f} s in all" if loss.down_s and loss.partial_s else ""
        return f"The prediction ({self}) was wrong: {loss}{total}."


def _format_length(length_s: float | None) -> str:
    return "until it is back" if length_s is None else f"for about {length_s:.0f} s"
