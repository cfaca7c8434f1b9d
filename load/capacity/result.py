"""The results of a capacity search, as kept in `capacity.json`; page, JSON and CSV are made from it."""

from pathlib import Path
from typing import Self

from pydantic import BaseModel, ConfigDict, ValidationError

from common.formats import Versioned
from environments.roles import Role
from load.capacity.search import HOLDS, Capacity, Phase, Trial
from load.capacity.traffic import Traffic
from load.results.machine_load import MachineLoad
from load.results.record import RecordError, RecordHeader, write_whole

FILE = "capacity.json"
NO_FAULT, WORKER_DOWN, DATA_NODE_DOWN = "all is well", "a worker is down", "a data node is down"  # conditions
LOST_ROLES = {WORKER_DOWN: str(Role.WORKER), DATA_NODE_DOWN: str(Role.NDB_DATA)}


class TrialRecord(BaseModel, frozen=True, extra="forbid"):
    """The result of one trial at a rate in arrivals per second; `folder` has its record.

    `requests_rate` is the number of successful requests per second. `misses` says how the trial missed the objective,
    or is empty. `under_way` is the mean number of requests in progress. Files of earlier versions lack it, and their
    `requests_rate` includes failed requests. `unfinished` counts the visits that the end of the trial cut short.
    `hit_ratio` is the share of requests that got a stored response; None without a page cache.
    `slowest_p95_ms` is that of the slowest kind of request, and `p95_share` the same as a share of the limit.
    `machines` were sampled while the load was steady. Earlier versions wrote none of these, and no `phase`.
    `orders` counts those that the shop has confirmed; None if no visit orders.
    """

    rate: float
    requests_rate: float
    mean_ms: float
    p95_ms: float
    misses: str
    folder: str
    under_way: float | None = None
    unfinished: int = 0
    hit_ratio: float | None = None
    phase: Phase | None = None
    duration_s: float = 0.0
    slowest_p95_ms: float = 0.0
    p95_share: float = 0.0
    machines: tuple[MachineLoad, ...] = ()
    orders: int | None = None

    @property
    def outcome(self) -> Trial:
        """What the search needs of it."""
        return Trial(self.rate, self.misses, self.phase, self.mean_ms, self.p95_share)

    @property
    def at_once(self) -> float:
        """Mean number of requests in progress; in files of earlier versions, by Little's law."""
        return self.requests_rate * self.mean_ms / 1000 if self.under_way is None else self.under_way


class CapacitySearch(BaseModel, frozen=True, extra="forbid"):
    """A search under one condition (“all is well”, “a worker is down”); `whole` is false if it stopped early.

    `machines` were sampled at the lowest rate that missed the objective, or at the highest if none did.
    `undelivered_rate` is the rate that the generator could not send, if that ended the search. `traffic` is None
    without a page cache. `core_speed` is that of the computer that ran the search, in reference cores.
    `replicas` is the number of WordPress Pods, if haproof has built the site.
    """

    condition: str
    trials: tuple[TrialRecord, ...]
    machines: tuple[MachineLoad, ...] = ()
    whole: bool = True
    undelivered_rate: float | None = None
    traffic: Traffic | None = None
    core_speed: float | None = None
    replicas: int = 0

    @property
    def held(self) -> TrialRecord | None:
        """The long trial that met the objective."""
        return next((one for one in self.trials if one.phase in HOLDS and not one.misses), None)

    @property
    def has_result(self) -> bool:
        """False if it stopped before it had a capacity."""
        return self.whole or bool(self.capacity.highest_passing_rate)

    @property
    def is_lower_bound(self) -> bool:
        """Whether it has a capacity, and ended before the site's limit."""
        ended_early = self.undelivered_rate is not None or self.capacity.first_miss is None
        return bool(self.capacity.highest_passing_rate) and ended_early

    @property
    def is_usual_traffic(self) -> bool:
        """Whether it sent the owner's visits as they are."""
        return self.traffic in (None, Traffic.MIX)

    @property
    def hit_ratio(self) -> float | None:
        """That of the last trial at the highest rate that met the objective."""
        rate = self.held.rate if self.held else self.capacity.highest_passing_rate
        return next((one.hit_ratio for one in reversed(self.trials) if one.rate == rate and not one.misses), None)

    @property
    def order_rate(self) -> float | None:
        """Confirmed orders per second at the capacity; None unless a rate was held with orders.

        By chance, a trial may have more visitors than its rate. The result is still at most the capacity.
        """
        if not (held := self.held) or not held.orders:
            return None
        return self.capacity.highest_passing_rate * min(1.0, held.orders / (held.rate * held.duration_s))

    @property
    def capacity(self) -> Capacity:
        """The search's result."""
        return Capacity(tuple(trial.outcome for trial in self.trials))


class CapacityResult(Versioned):
    """All searches of a run; `incomplete` is why it stopped early, or empty.

    `peak_rate` is the owner's, in visitors per second, and `peak_source` says where it is from.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    header: RecordHeader
    searched: tuple[CapacitySearch, ...]
    incomplete: str = ""
    peak_rate: float | None = None
    peak_source: str = ""
    is_existing_site: bool = False

    @property
    def healthy(self) -> CapacitySearch | None:
        """The search with all machines and the owner's visits."""
        return next((one for one in self.searched if one.condition == NO_FAULT and one.is_usual_traffic), None)

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Read the results in `folder`; raises RecordError."""
        try:
            return cls.model_validate_json((folder / FILE).read_bytes())
        except OSError as error:
            raise RecordError(f"{folder} has no results of a capacity search: {error.strerror or error}") from error
        except ValidationError as error:
            first = error.errors(include_url=False)[0]
            where = ".".join(map(str, first["loc"])) or "the file"
            raise RecordError(f"{folder / FILE}: {where}: {first['msg']}") from error

    def keep(self, folder: Path) -> None:
        """Write the results to `folder`; raises OSError."""
        write_whole(folder / FILE, self.model_dump_json(indent=2) + "\n")
