"""The record of a drill: what was planned, done, probed, written and observed; evaluated only afterwards.

One event per line, as JSON. Each process writes its own file in the drill's folder. Times are seconds of the monotonic
clock, which all processes of this machine share; the header has the date.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import cached_property
from pathlib import Path
from threading import Lock
from typing import Annotated, Any, Literal, TextIO, TypeVar

from pydantic import AliasChoices, BaseModel, ConfigDict, Field, TypeAdapter, ValidationError

from common.errors import CommandError
from common.formats import Versioned

CPU_TIME = "CPU time"  # subject of the state of this computer in records without Pressure
CPU_TIME_TAKEN = "taken by other virtual machines"
CLOUDFLARE, EMULATED = "Cloudflare", "emulated"  # subject and state; recorded for targets with a page cache
PREDICTION = "prediction"  # subject of a `results.prediction.PredictedLoss`, as JSON
MACHINES = "machines"  # subject of the list of machines that do not run
OF_MACHINE, ANSWERS, SILENT = "machine/", "answers", "silent"  # prefix of a subject, and its states during a fault
DROPPED = "dropped/"  # and the label of a fault; the state is the number of its packets, recorded after its repair
FROM_A_CDN = "a cache in front of the site answered"  # part of a probe's error
WITHHELD = "Withheld: the service hangs, and the cores are full"  # error of a probe that was not sent
NOT_MOUNTED = "the volume is not mounted here"  # error of the file probes on a node without a replica
UPDATE = "update"  # the type of the writes that overwrite one post; their names are their numbers
ORDER = "order"  # the type of the writes of shoppers
SCARCE, SCARCE_STOCK = "scarce-", 2  # starts the names of orders for a product of which the shop has so many
FILE = "history.jsonl"  # written by the drill; the recording processes write files next to it
FIRST_ATTEMPT = "first-attempt"  # of a repeated drill: the subject of its reason, and the subfolder with its record
LOGS = "logs.txt"  # what the target logged while a rule was broken
Kind = TypeVar("Kind")
# The id of a probed service, such as `vip`; `results.names` has its readable name. Older records call it `layer`.
ServiceId = Annotated[str, Field(validation_alias=AliasChoices("service", "layer"))]
# What a writer writes: `row`, `post`, `upload`, `update` or `order`. Older records call it `sort`.
ItemType = Annotated[str, Field(validation_alias=AliasChoices("item_type", "sort"))]
FaultEventStep = Literal["inject", "injected", "heal", "healed"]


class HistoryError(CommandError):
    """A record cannot be written or read; the message names the file, the line and the reason."""


class Event(BaseModel):
    """Base of all lines."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class DrillHeader(Event, Versioned):
    """The first line; the same seed repeats the drill."""

    kind: Literal["header"] = "header"
    drill: str
    environment: str
    seed: int
    command: str
    began: datetime = Field(default_factory=lambda: datetime.now(UTC))
    at_s: float
    loss_window_s: Annotated[float, Field(ge=0, description="only in old records: `evaluation.checkpoint`")] = 0.0
    intervals_s: Annotated[Mapping[str, float], Field(description="between two probes or writes at first, by service")]
    roles: Annotated[Mapping[str, str], Field(description="of the target's machines, by name")] = {}


class ProbeResult(Event):
    """The result of one probe. Latency counts from `intended_s`, so that a late probe hides nothing.

    Of an HTTP response, it has the `status`, and what its headers say: the `cache` and the `replica` that answered, and
    the age of the page. `extra_wait_s` is how much longer the cache lets visitors wait because the page is slow.
    If the rate can change, `interval_s` is the service's at that time; else it is the header's.
    """

    kind: Literal["probe"] = "probe"
    service: ServiceId
    intended_s: float
    started_s: float
    ended_s: float
    error: str = ""
    status: int = 0
    cache: str = ""
    replica: str = ""
    age_s: int = 0
    extra_wait_s: float = 0.0
    interval_s: float = 0.0

    @property
    def ok(self) -> bool:
        """Whether the service responded correctly."""
        return not self.error


class WriteResult(Event):
    """One write: its name, its content's digest, and whether it was acknowledged.

    `machine` is the SQL node, for a row that was not sent to the database's usual address.
    `shopper` has placed an order, whose requests began at the times in `steps_s`.
    """

    kind: Literal["write"] = "write"
    item_type: ItemType
    name: str
    digest: str
    intended_s: float
    started_s: float
    ended_s: float
    error: str = ""
    machine: str = ""
    shopper: str = ""
    steps_s: dict[str, float] = {}

    @property
    def as_probe(self) -> ProbeResult:
        """The write as a probe's result."""
        return ProbeResult(
            service="/".join(filter(None, ("write", self.item_type, self.machine))),
            intended_s=self.intended_s,
            started_s=self.started_s,
            ended_s=self.ended_s,
            error=self.error,
        )

    @property
    def acknowledged(self) -> bool:
        """Whether the service confirmed the write."""
        return not self.error


class SaveResult(Event):
    """The end of a wait until committed rows are on disk. Without `is_saved`, they were never acknowledged."""

    kind: Literal["save"] = "save"
    names: tuple[str, ...]
    is_saved: bool
    ended_s: float


class ReadResult(Event):
    """One read of the post that the updates overwrite. Without `content` or `error`, the site has no such post."""

    kind: Literal["read"] = "read"
    content: str | None
    started_s: float
    ended_s: float
    error: str = ""


class StoredItem(Event):
    """A row, post or file that existed at the end; one event for each copy."""

    kind: Literal["found"] = "found"
    item_type: ItemType
    name: str
    digest: str


class FaultEvent(Event):
    """One step of a fault: its injection or its undoing starts or has finished."""

    kind: Literal["fault"] = "fault"
    step: FaultEventStep
    name: str
    targets: tuple[str, ...]
    at_s: float
    # Only in old records; see `chaos.evaluation.checkpoint`.
    may_lose_data: Annotated[bool, Field(validation_alias=AliasChoices("may_lose_data", "takes_data"))] = False
    host: str = ""  # if the fault hits one, with all of `targets`


class StateChange(Event):
    """The state of a part of the target, whenever it changes."""

    kind: Literal["seen"] = "seen"
    subject: str
    state: str
    at_s: float


class Pressure(Event):
    """The load of a machine, or without a name of this computer, since `began_s`; None if its kernel has no figure.

    `is_local`: it runs on this computer's kernel. Waits are shares of the time, from /proc/pressure: some task waited
    for a processor; all tasks waited for a disk, or for memory. Only this computer has `speed_percent`: that of one
    core at `at_s`, of a reference core's.
    """

    kind: Literal["pressure"] = "pressure"
    machine: str = ""
    is_local: bool = True
    began_s: float
    at_s: float
    cores_used: float | None = None
    busy_percent: int | None = None
    steal_percent: int | None = None
    cpu_wait_percent: int | None = None
    io_wait_percent: int | None = None
    memory_wait_percent: int | None = None
    speed_percent: int | None = None


class RateChange(Event):
    """From `at_s` on, the site gets so many probes a second, because this computer had so many idle cores."""

    kind: Literal["rate"] = "rate"
    per_second: float
    idle_cores: float
    at_s: float


class Phase(Event):
    """A phase of the drill starts."""

    kind: Literal["phase"] = "phase"
    name: Literal["steady", "fault", "redundancy", "afterwards", "verification", "end"]
    at_s: float
    clock_offset_s: Annotated[float | None, Field(description="wall clock minus monotonic clock")] = None


class TimeLimit(Event):
    """How long a service may fail, as computed from the target's timers when the drill started.

    With a `machine`, the limit applies while that one is down; otherwise in every round of the drill.
    """

    kind: Literal["allowed"] = "allowed"
    service: ServiceId
    machine: str = ""
    seconds: Annotated[float, Field(ge=0)]
    formula: str
    # Limit of the time in which all requests fail; if None, `seconds` applies.
    full_outage_s: Annotated[float | None, Field(ge=0, validation_alias=AliasChoices("full_outage_s", "total_s"))] = (
        None
    )
    # The part of `seconds` that passes before the fault is undone.
    during_fault_s: Annotated[float, Field(ge=0, validation_alias=AliasChoices("during_fault_s", "held_s"))] = 0.0
    # Limit of a second outage, after the fault is undone.
    second_outage_s: Annotated[float, Field(ge=0, validation_alias=AliasChoices("second_outage_s", "back_s"))] = 0.0
    # The part of `seconds` that only requests may use which were sent before it began, and hang.
    pending_s: Annotated[float, Field(ge=0)] = 0.0
    # Whether another machine must serve while the fault lasts.
    takeover: bool = False
    # The share of requests that may fail, apart from those of `share_exempt_s` seconds; None without such a limit.
    failing_share: Annotated[float | None, Field(ge=0, le=1)] = None
    share_exempt_s: Annotated[float, Field(ge=0)] = 0.0
    # Whether every request must succeed that is sent after the fault has its effect.
    only_in_flight: bool = False
    # Limit of the time in which all requests fail, in outages that begin after the fault is undone.
    down_again_s: Annotated[float | None, Field(ge=0)] = None
    # Whether requests cross a network that is not the target's, and may lose single ones.
    is_remote: bool = False
    # The environment's limit for all outages of a round together.
    promised_s: Annotated[float | None, Field(ge=0)] = None

    @property
    def has_tolerances(self) -> bool:
        """An owner who allows no outage at all gets none forgiven."""
        return self.promised_s != 0

    @property
    def down_max_s(self) -> float:
        """How long all requests may fail."""
        return self.seconds if self.full_outage_s is None else self.full_outage_s

    @property
    def takeover_s(self) -> float:
        """How long after a fault a new request must have a chance to succeed."""
        return min(self.down_max_s, self.seconds - self.pending_s)


class Aborted(Event):
    """The drill stopped early. `failed`: because the target failed; otherwise the drill is inconclusive."""

    kind: Literal["aborted"] = "aborted"
    reason: str
    failed: bool = False
    at_s: float


Line = Annotated[
    DrillHeader
    | ProbeResult
    | WriteResult
    | SaveResult
    | ReadResult
    | StoredItem
    | FaultEvent
    | StateChange
    | Pressure
    | RateChange
    | Phase
    | TimeLimit
    | Aborted,
    Field(discriminator="kind"),
]
LINE: TypeAdapter[Line] = TypeAdapter(Line)


class EventWriter:
    """Appends events to a file. A `durable` event is on the disk before `record` returns."""

    def __init__(self, file: TextIO) -> None:
        self._file = file
        self._lock = Lock()

    @classmethod
    def into(cls, file: Path) -> "EventWriter":
        """Create the file; raises HistoryError if it exists."""
        file.parent.mkdir(parents=True, exist_ok=True)
        try:
            return cls(file.open("x", encoding="utf-8"))
        except OSError as error:
            raise HistoryError(f"{file}: {error.strerror}; choose another folder") from error

    def record(self, event: Event, *, durable: bool = False) -> None:
        """Append an event; raises HistoryError, for example on a full disk."""
        try:
            with self._lock:
                self._file.write(f"{event.model_dump_json()}\n")
                self._file.flush()
                if durable:
                    os.fsync(self._file.fileno())
        except OSError as error:
            raise HistoryError(f"{self._file.name}: {error.strerror}; earlier lines are kept") from error

    def close(self) -> None:
        """Flush to the disk and close."""
        with self._lock, suppress(OSError):  # a full disk was already reported by `record`
            os.fsync(self._file.fileno())
            self._file.close()


class History:
    """A complete record; events of each kind are in the order of writing. `folder` is where it was read from."""

    def __init__(self, events: Iterable[Event], folder: Path | None = None) -> None:
        self.events, self.folder = tuple(events), folder
        self._by_kind: dict[type, tuple[Any, ...]] = {}
        headers = self.select(DrillHeader)
        if len(headers) != 1:
            raise HistoryError(f"expected one header, found {len(headers)}")
        self.header = headers[0]

    @classmethod
    def read(cls, folder: Path) -> "History":
        """Read the record in a folder, with the files of all processes.

        An incomplete last line is ignored: its writer was killed. Raises HistoryError with file and line.
        """
        drill_file = folder / FILE
        events: list[Event] = []
        for file in (drill_file, *sorted(other for other in folder.glob("*.jsonl") if other != drill_file)):
            try:
                events += parse(file.read_bytes())
            except OSError as error:
                raise HistoryError(f"{file}: {error.strerror}") from error
            except HistoryError as error:
                raise HistoryError(f"{file}: {error}") from error
        try:
            return cls(events, folder)
        except HistoryError as error:
            raise HistoryError(f"{drill_file}: {error}") from error

    def select(self, kind: type[Kind]) -> tuple[Kind, ...]:
        """The events of one kind."""
        if kind not in self._by_kind:
            self._by_kind[kind] = tuple(event for event in self.events if kind in type(event).__mro__)
        return self._by_kind[kind]

    def phase(self, name: str) -> tuple[float, float] | None:
        """Start and end of a phase; of several with this name the last one, None if there is none."""
        phases = self.select(Phase)
        ends_s = [*(phase.at_s for phase in phases[1:]), self.ended_s]
        spans = [(phase.at_s, end_s) for phase, end_s in zip(phases, ends_s, strict=False) if phase.name == name]
        return spans[-1] if spans else None

    @cached_property
    def ended_s(self) -> float:
        """The time of the last event; cached, as a record has tens of thousands of them."""
        happened = (vars(event) for event in self.events if type(event) is not RateChange)  # announced ahead
        times_s: list[float] = [values[name] for values in happened for name in ("at_s", "ended_s") if name in values]
        return max(times_s)


def parse(content: bytes) -> Iterator[Event]:
    """The events in a file's content, without an incomplete last line; raises HistoryError with the line number."""
    *complete_lines, cut_off = content.split(b"\n")
    for number, line in enumerate(complete_lines, 1):
        try:
            yield LINE.validate_json(line)
        except ValidationError as error:
            raise HistoryError(f"line {number} is not an event: {error.errors()[0]['msg']}") from error
    with suppress(ValidationError):
        yield LINE.validate_json(cut_off)


RATES = "rates"  # subject of the reason for a drill's rates
