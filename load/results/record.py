"""The record of a load test, second by second: latency histograms, errors by type, and visitors that were not sent.

`record.jsonl` has a header, a line per second, the totals by request, marks and samples, and an `End`. Without its
`End`, the run is incomplete. Latencies are microseconds from the scheduled start, in HdrHistogram's compressed format.
"""

import errno
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any, Literal

from hdrh.histogram import HdrHistogram
from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, ValidationError

from common import atomic_file
from common.errors import naming_path
from common.formats import Versioned
from environments.sections.load import Visit
from load.results.names import NAMES_MAX, OTHER_REQUESTS, LimitedNames

FILE = "record.jsonl"
LOWEST_US, HIGHEST_US, DIGITS = 1, 3_600_000_000, 3
LATE_S = 0.05  # a visitor that is sent later than this was delayed by the generator
INVALID_SHARE = 0.01  # a run is invalid if more than this share of its visitors was late or not sent
INTERRUPTED = "interrupted"
# Counts failures that belong to no request: the visit broke off, or was not sent because the site is overloaded.
VISIT = "visit"
CUT_OFF = "no response before the end of the run"
# WordPress accepts one comment from an address every 15 s. The others are no failures, and no written comments.
REFUSED_COMMENT = "comment, refused with HTTP 429"
PLACE_ORDER = "place order"  # such a request succeeds only if the shop confirms the order
STARTED = "load started"  # printed by the generator at second 0
NOT_SAVED = "load was sent, but its record was not saved"  # printed by the generator, with the cause
# Errors of this machine, not of the site: no free file descriptors, ports or buffers.
LOCAL_ERRORS = frozenset({errno.EMFILE, errno.ENFILE, errno.EADDRNOTAVAIL, errno.ENOBUFS})


class RecordError(Exception):
    """A record cannot be read; the message names the file, the line and what was expected."""


class QuickHistogram(HdrHistogram):  # type: ignore[misc]
    """The library's histogram for whole numbers from 1 to HIGHEST_US, with a faster way to add one."""

    min_value: int
    max_value: int

    def count(self, value: int) -> None:
        """Same as `record_value`."""
        bucket = (value | self.sub_bucket_mask).bit_length() - self.sub_bucket_half_count_magnitude - 1
        self.counts[(bucket << self.sub_bucket_half_count_magnitude) + (value >> bucket)] += 1
        self.total_count += 1
        if not self.min_value <= value <= self.max_value:
            self.min_value, self.max_value = min(self.min_value, value), max(self.max_value, value)


def histogram() -> QuickHistogram:
    """An empty histogram: one microsecond to one hour, three significant digits."""
    return QuickHistogram(LOWEST_US, HIGHEST_US, DIGITS)


def compute_order_share(weights: Mapping[Any, float]) -> float:
    """The share of visitors who order, by the weights of the kinds of visits."""
    return weights[Visit.ORDER] / sum(weights.values()) if weights.get(Visit.ORDER) else 0.0


class Line(BaseModel):
    """A line of the file."""

    model_config = ConfigDict(frozen=True, extra="forbid")


class Locustfile(Line):
    """An owner's locustfile: its path as given, its checksum and those of its modules, and its classes' weights."""

    name: str
    sha256: str
    modules: Mapping[str, str] = {}
    users: Mapping[str, float]


class RecordHeader(Line, Versioned):
    """The options of the run; `began` is second 0, `segments` are (seconds, first rate, last rate).

    `notes` say how the load differs from that of real visitors. `access_log` describes the log that was replayed.
    """

    kind: Literal["header"] = "header"
    environment: str
    url: str
    command: str
    began: datetime
    segments: tuple[tuple[float, float, float], ...]
    workers: int
    weights: Mapping[str, float]
    objective: Mapping[str, float] = {}
    locustfile: Locustfile | None = None
    notes: tuple[str, ...] = ()
    access_log: str = ""

    @property
    def order_share(self) -> float:
        """The share of visitors who order."""
        return compute_order_share(self.weights)


class Second(Line):
    """The requests scheduled in one second; `latencies` is a histogram.

    `visitors` were scheduled in it: `undelivered` were not sent, or not completely; `late` were sent too late.
    Records of earlier versions lack `visitors`: there, any lost visitor makes the run invalid.
    `served` counts the successful responses that arrived in it, whenever they were scheduled; they lack that, too.
    """

    kind: Literal["second"] = "second"
    at_s: Annotated[int, Field(ge=0)]
    latencies: str
    failed: int
    undelivered: int
    late: int
    visitors: Annotated[int, Field(ge=0)] = 0
    served: int | None = None


class RequestTotals(Line):
    """The totals of all requests with one name, such as `front page`; `errors` counts by type."""

    kind: Literal["request"] = "request"
    name: str
    latencies: str
    errors: Mapping[str, int]


class EventMark(Line):
    """Something that happened during the run, such as a rolling update."""

    kind: Literal["mark"] = "mark"
    what: str
    began_s: float
    ended_s: float


class Sample(Line):
    """A machine's CPU use, as a share of its processors or its CPU limit, and the busy threads of its services.

    The use is a mean from within the `window_s` before `at_s`. Records of earlier versions lack that, and `processors`.
    """

    kind: Literal["sample"] = "sample"
    at_s: float
    machine: str
    cpu: float
    busy: Mapping[str, float] = {}
    processors: float = 0
    window_s: float = 0.0


class End(Line):
    """The end of a complete run, or why it is incomplete; `lost` counts visitors that were not sent, by reason.

    `unfinished` counts the visits that the end of the run cut short. `stored` counts the responses that a page cache
    had stored; None without a cache. `failure` is why the site has failed the run, whatever the objective.
    """

    kind: Literal["end"] = "end"
    incomplete: str = ""
    lost: Mapping[str, int] = {}
    unfinished: int = 0
    stored: int | None = None
    failure: str = ""


AnyLine = Annotated[RecordHeader | Second | RequestTotals | EventMark | Sample | End, Field(discriminator="kind")]
LINE: TypeAdapter[AnyLine] = TypeAdapter(AnyLine)


class LoadCounters:
    """Counts visitors and requests. Workers drain their counters every second, and the coordinator adds them up.

    Times are seconds since the start of the run; `intended_s` is when a visitor or a request was scheduled.
    """

    def __init__(self) -> None:
        self._seconds: dict[int, QuickHistogram] = defaultdict(histogram)
        self._requests: dict[str, QuickHistogram] = defaultdict(histogram)
        self._errors: dict[str, Counter[str]] = defaultdict(Counter)
        self._counts: dict[str, Counter[int]] = defaultdict(Counter)
        self.lost: Counter[str] = Counter()  # visitors that were not sent, by reason
        self._names = LimitedNames(NAMES_MAX, OTHER_REQUESTS, VISIT)  # each worker may have met other ones
        self.unfinished = self.stored = 0
        self.failure = ""

    def count_visitor(self, intended_s: float) -> None:
        """Count a scheduled visitor."""
        self._counts["visitors"][int(intended_s)] += 1

    def count_request(self, name: str, intended_s: float, ended_s: float, error: str = "") -> None:
        """Count a finished request; with an `error`, it also counts as failed."""
        latency_us = min(HIGHEST_US, max(LOWEST_US, round((ended_s - intended_s) * 1e6)))
        second = int(intended_s)
        self._seconds[second].count(latency_us)
        self._requests[name].count(latency_us)
        if error:
            self._errors[name][error] += 1
            self._counts["failed"][second] += 1
        else:
            self._counts["served"][max(second, int(ended_s))] += 1

    def count_rejection(self, name: str, intended_s: float, ended_s: float, error: str) -> None:
        """Count a request as failed that was counted as successful, with the same times."""
        second = int(intended_s)
        self._errors[name][error] += 1
        self._counts["failed"][second] += 1
        self._counts["served"][max(second, int(ended_s))] -= 1

    def count_unsent(self, intended_s: float, why: str) -> None:
        """Count a visitor that the generator could not send, or not completely."""
        self._counts["undelivered"][int(intended_s)] += 1
        self.lost[why] += 1

    def count_late(self, intended_s: float) -> None:
        """Count a visitor that was sent too late."""
        self._counts["late"][int(intended_s)] += 1

    def count_unfinished(self) -> None:
        """Count a visit that the end of the run cut short."""
        self.unfinished += 1

    def count_stored(self) -> None:
        """Count a response that a page cache had stored."""
        self.stored += 1

    def drain(self) -> dict[str, Any]:
        """Return all counters as a message for the coordinator, and reset them."""
        counters = {
            "seconds": {second: latencies.encode() for second, latencies in self._seconds.items()},
            "requests": {name: latencies.encode() for name, latencies in self._requests.items()},
            "errors": {name: dict(counts) for name, counts in self._errors.items()},
            "counts": {name: dict(counts) for name, counts in self._counts.items()},
            "lost": dict(self.lost),
            "unfinished": self.unfinished,
            "stored": self.stored,
            "failure": self.failure,
        }
        self.__init__()  # type: ignore[misc]
        return counters

    def add(self, counters: Mapping[str, Any]) -> None:
        """Add the counters of a worker."""
        for second, latencies in counters["seconds"].items():
            self._seconds[second].decode_and_add(latencies)
        for name, latencies in counters["requests"].items():
            self._requests[self._names.admit(name)].decode_and_add(latencies)
        for name, errors in counters["errors"].items():
            self._errors[self._names.admit(name)].update(errors)
        for name, counts in counters["counts"].items():
            self._counts[name].update(counts)
        self.lost.update(counters["lost"])
        self.unfinished += counters["unfinished"]
        self.stored += counters["stored"]
        self.failure = self.failure or counters["failure"]

    @property
    def latencies(self) -> Mapping[str, HdrHistogram]:
        """By the name of the request."""
        return {name: latencies for name, latencies in self._requests.items() if name != VISIT}

    @property
    def overall(self) -> HdrHistogram:
        """The latencies of all requests."""
        merged = histogram()
        for latencies in self._requests.values():
            merged.add(latencies)
        return merged

    @property
    def requests(self) -> int:
        """The number of requests that have ended."""
        return sum(latencies.get_total_count() for latencies in self._requests.values())

    @property
    def error_types(self) -> set[str]:
        """The types of all errors so far."""
        return {error for counts in self._errors.values() for error in counts}

    @property
    def failed(self) -> int:
        """The number of failed requests."""
        return sum(self._counts["failed"].values())

    def lines(self) -> Iterator[Second | RequestTotals]:
        """The counters as lines of the record."""
        seconds = {*self._seconds, *(second for counts in self._counts.values() for second in counts)}
        for second in sorted(seconds):
            yield Second(
                at_s=second,
                latencies=self._seconds[second].encode().decode(),
                failed=self._counts["failed"][second],
                undelivered=self._counts["undelivered"][second],
                late=self._counts["late"][second],
                visitors=self._counts["visitors"][second],
                served=self._counts["served"][second],
            )
        for name in sorted(self._requests):
            latencies = self._requests[name].encode().decode()
            yield RequestTotals(name=name, latencies=latencies, errors=dict(self._errors[name]))


def name_local_error(error: object) -> str:
    """The name of an error that this machine caused (such as EMFILE), or an empty string."""
    number = error.errno if isinstance(error, OSError) else None
    return errno.errorcode[number] if number is not None and number in LOCAL_ERRORS else ""


def write_whole(file: Path, text: str) -> None:
    """Only the owner can read the file. On a full disk, the file stays as it was, and the OSError names it."""
    with naming_path(file):
        atomic_file.write_bytes(file, text.encode(), 0o600)


def write(file: Path, lines: Iterable[AnyLine]) -> None:
    """Write these lines to a file, in place of its contents."""
    write_whole(file, "".join(f"{line.model_dump_json()}\n" for line in lines))


def read_header(folder: Path) -> RecordHeader:
    """The header of the record in `folder`; raises RecordError."""
    first = read(folder, 1)[0]
    assert isinstance(first, RecordHeader)
    return first


def read(folder: Path, at_most: int | None = None) -> list[AnyLine]:
    """The lines of the record in `folder`, or the first `at_most` of them; raises RecordError."""
    file = folder / FILE
    try:
        text = file.read_text(encoding="utf-8")
    except (OSError, UnicodeDecodeError) as error:
        raise RecordError(f"{file} cannot be read: {error}") from error
    lines: list[AnyLine] = []
    for number, line in enumerate(text.splitlines()[:at_most], start=1):
        try:
            lines.append(LINE.validate_json(line))
        except ValidationError as error:
            first = error.errors(include_url=False)[0]
            raise RecordError(f"{file}, line {number}: {first['msg']}") from error
    if not lines or not isinstance(lines[0], RecordHeader):
        raise RecordError(f"{file}: expected a header on its first line")
    return lines
