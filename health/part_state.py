"""The state of a part of a target. Decisions read the state's `kind`; the text is for people and for records."""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum, auto
from typing import Self

NO_RESPONSE = "no answer: "  # prefix of a state that could not be read; the reason follows
DOWN_PREFIX = "down: "
STARTING = " (starting)"  # after the name of a database member that has connected, but not joined yet


class Kind(Enum):
    """What a check has found."""

    HEALTHY = auto()
    FAULT = auto()  # the part has reported a problem that has no kind of its own
    DOWN = auto()
    NO_TABLES = auto()
    NO_TUNNEL = auto()
    NO_ADDRESS = auto()
    UNREACHABLE = auto()
    TOKEN_REJECTED = auto()
    TIMED_OUT = auto()  # a request took longer than its own time limit
    UNFINISHED = auto()  # haproof stopped waiting before the check had ended


@dataclass(frozen=True)
class PartState:
    """The text of a state, with the same facts as attributes.

    `phrase` is the `reason`, if that is not the text. For kind DOWN, `machines` are down, and `starting` are joining.
    """

    text: str
    kind: Kind = Kind.FAULT
    phrase: str = ""
    machines: tuple[str, ...] = ()
    starting: tuple[str, ...] = ()

    def __str__(self) -> str:
        return self.text

    @classmethod
    def of(cls, *problems: str, prefix: str = "") -> "PartState":
        """The state of a part that has reported `problems`; healthy if there is none, or only the empty one."""
        return cls(prefix + ", ".join(problems)) if any(problems) else HEALTHY_STATE

    @classmethod
    def unread(cls, reason: str, kind: Kind = Kind.UNREACHABLE) -> Self:
        """The state of a part that could not be read."""
        return cls(f"{NO_RESPONSE}{reason}", kind, reason)

    @classmethod
    def down(cls, names: Iterable[str], starting: Iterable[str] = ()) -> "PartState":
        """The state of a group that lacks the machines `names`, some maybe `starting`; healthy if `names` is empty."""
        names, starting = tuple(names), tuple(starting)
        text = DOWN_PREFIX + ", ".join(name + STARTING * (name in starting) for name in names)
        down = tuple(name for name in names if name not in starting)
        return cls(text, Kind.DOWN, machines=down, starting=starting) if names else HEALTHY_STATE

    @property
    def reason(self) -> str:
        """The text as a part of a sentence."""
        return self.phrase or self.text

    @property
    def is_healthy(self) -> bool:
        """Whether the check has found nothing wrong."""
        return self.kind is Kind.HEALTHY

    @property
    def is_fault(self) -> bool:
        """Whether the check has a result, and has found something wrong."""
        return not (self.is_healthy or self.is_unread)

    @property
    def is_late(self) -> bool:
        """Whether haproof only stopped waiting. The part may be healthy, and this computer slow."""
        return self.kind in (Kind.TIMED_OUT, Kind.UNFINISHED)

    @property
    def is_unread(self) -> bool:
        """Whether the part's state could not be read."""
        return self.is_late or self.kind in (Kind.UNREACHABLE, Kind.TOKEN_REJECTED)


HEALTHY_STATE = PartState("healthy", Kind.HEALTHY)
TIMED_OUT = PartState.unread("nothing in time", Kind.TIMED_OUT)
UNFINISHED = PartState.unread("the check did not finish", Kind.UNFINISHED)
TOKEN_REJECTED = PartState.unread("TokenRejected", Kind.TOKEN_REJECTED)
NO_TABLES = PartState("WordPress finds no tables in its database", Kind.NO_TABLES)
NO_TUNNEL = PartState("no connection to the tunnel", Kind.NO_TUNNEL)
NO_ADDRESS = PartState("its name has no address", Kind.NO_ADDRESS)
