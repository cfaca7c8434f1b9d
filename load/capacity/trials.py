"""The trials of a capacity search: each is a load test with a folder of its own."""

import statistics
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from common.core_speed import measure_core_speed
from environments.model import Objective
from load.brake import explain_throttling
from load.capacity.result import CapacitySearch, TrialRecord
from load.capacity.search import (
    HOLDS,
    RATE_MAX,
    RATE_MIN,
    Phase,
    RateNotSent,
    RateSearch,
    Schedule,
    Trial,
    compute_stretch,
    format_rate,
)
from load.capacity.steadiness import explain_unsteady, select_steady_samples, split_in_thirds, summarize_machine_load
from load.capacity.traffic import Traffic
from load.results.objective import LoadSummary
from load.results.record import read
from load.subject import Subject

# One invalid trial may be bad luck; this many in a row are not.
INVALID_TRIALS_MAX = 3
UNFINISHED_SHARE_MAX = 0.1  # of the visits of a long trial; with more, it was not ten times as long as they are
# A search under another condition starts at this share of the first result, and then tries all of that. It recovers
# at its first rate, which must be well below the half that a lost machine often leaves.
NEAR_SHARE, NEAR_GROWTH = 0.35, 3.0


class InvalidTrial(Exception):
    """A trial is invalid; the message says why."""


class GeneratorLimit(InvalidTrial, RateNotSent):
    """The generator cannot send `rate` visitors per second; the site may serve more."""

    def __init__(self, message: str, rate: float) -> None:
        super().__init__(message)
        self.rate = rate


@dataclass
class Trials:
    """Runs capacity searches on one target. `run_trial` runs a trial; it gets condition, rate, number and folder.

    A condition is a key of `load.disruptions.CONDITIONS`, such as “a worker is down”. `searched` has every search with
    at least one trial, also one that stopped early. `phase` and `duration_s` are those of the current trial. With a
    page cache, `traffic` is what the current search sends.
    """

    subject: Subject
    objective: Objective
    folder: Path
    run_trial: Callable[[str, float, int, Path], LoadSummary]
    say: Callable[[str], None]
    schedule: Schedule = field(default_factory=Schedule)
    rate_max: float = RATE_MAX
    rate_min: float = RATE_MIN
    searched: list[CapacitySearch] = field(default_factory=list, init=False)
    _count: int = field(default=0, init=False)
    traffic: Traffic | None = field(default=None, init=False)
    phase: Phase | None = field(default=None, init=False)
    duration_s: float = field(default=0.0, init=False)

    def search(self, condition: str, start: float, traffic: Traffic | None = None) -> None:
        """Search under one condition; raises InvalidTrial, and the errors of `run_trial`.

        If this traffic has a result under another condition, the search starts below that, and ends at it.
        """
        self.traffic = traffic
        trials: list[TrialRecord] = []
        limits: list[GeneratorLimit] = []
        speeds: list[float] = []

        def measure(rate: float, phase: Phase) -> Trial:
            speeds.append(measure_core_speed())
            # The generator is the expected limit of stored pages; another try would only take minutes.
            retry_generator = traffic is not Traffic.STORED or not trials
            try:
                trials.append(self._measure(condition, rate, phase, retry_generator=retry_generator))
            except GeneratorLimit as error:
                limits.append(error)
                raise
            return trials[-1].outcome

        rate_search = RateSearch(measure, self.rate_max, rate_min=self.rate_min)
        if known := next((one.capacity.highest_passing_rate for one in self.searched if one.traffic is traffic), 0):
            start, rate_search.growth, rate_search.rate_max = NEAR_SHARE * known, NEAR_GROWTH, known
        complete = False
        try:
            capacity = rate_search.run(start, warm_up=not self.searched)
            if limits and limits[-1].rate < capacity.lowest_failing_rate:
                raise limits[-1]
            complete = True
        finally:
            if trials:
                search = CapacitySearch(
                    condition=condition,
                    trials=tuple(trials),
                    whole=complete,
                    traffic=traffic,
                    undelivered_rate=limits[-1].rate if limits and not complete else None,
                    core_speed=statistics.median(speeds),
                    replicas=self.subject.replicas,
                )
                # The bottleneck shows at the lowest rate that misses; far above it, other machines are busy, too.
                at_limit = [one for one in trials if one.outcome == search.capacity.first_miss] or trials
                self.searched.append(search.model_copy(update={"machines": at_limit[-1].machines}))

    def _name(self, condition: str) -> str:
        return f"{self.traffic}, {condition}" if self.traffic else condition

    def _measure(self, condition: str, rate: float, phase: Phase, *, retry_generator: bool) -> TrialRecord:
        self.phase, self.duration_s = phase, self.schedule.get_duration_s(phase)
        if phase is not Phase.WARM_UP and rate < RATE_MIN:
            self.duration_s = float(round(self.duration_s * compute_stretch(rate)))
        name, summary = self._run_valid_trial(condition, rate, retry_generator=retry_generator)
        lines = read(self.folder / name)
        misses = summary.misses(self.objective) or explain_unsteady(
            split_in_thirds(lines, summary.arrivals_s), self.objective
        )
        if phase in HOLDS and not misses and summary.unfinished > UNFINISHED_SHARE_MAX * summary.visitors:
            raise InvalidTrial(
                f"trial {name} is too short for its visits: {summary.unfinished} of {summary.visitors} were cut "
                "short; use a longer --hold"
            )
        what = f"{format_rate(rate):>6}/s, {phase} of {self.duration_s:g} s"
        self.say(f"{self._name(condition)}: {what}: {misses or 'objective met'}")
        _, slowest_p95_ms = summary.slowest_kind
        return TrialRecord(
            rate=rate,
            requests_rate=summary.throughput,
            mean_ms=summary.mean_ms,
            p95_ms=summary.percentiles_ms[95.0],
            misses=misses,
            folder=name,
            under_way=summary.under_way,
            unfinished=summary.unfinished,
            hit_ratio=summary.hit_ratio,
            orders=summary.orders,
            phase=phase,
            duration_s=self.duration_s,
            slowest_p95_ms=slowest_p95_ms,
            p95_share=slowest_p95_ms / self.objective.p95_ms,
            machines=summarize_machine_load(select_steady_samples(lines, summary.arrivals_s), self.subject.environment),
        )

    def _run_valid_trial(self, condition: str, rate: float, *, retry_generator: bool) -> tuple[str, LoadSummary]:
        """Repeat a trial until it is valid; returns its folder's name and its summary.

        Raises InvalidTrial after INVALID_TRIALS_MAX invalid trials, and at once if a trial is incomplete or throttled.

        A short trial at a low rate is invalid after a single delay of the generator, which need not happen again.
        """
        failures: list[str] = []
        while True:
            self._count += 1
            name = f"{self._count:02d}"
            summary = self.run_trial(condition, rate, self._count, self.folder / name)
            if not summary.invalid_reason:
                if self.traffic and (reason := self.traffic.explain_wrong_source(summary)):
                    raise InvalidTrial(f"trial {name} is invalid: {reason}")
                return name, summary
            failures.append(f"trial {name} is invalid: {summary.invalid_reason}")
            if summary.incomplete or explain_throttling(summary.errors):
                raise InvalidTrial(failures[-1])
            if summary.exceeds_generator and not retry_generator:
                raise GeneratorLimit(failures[-1], rate)
            if len(failures) == INVALID_TRIALS_MAX:
                message = f"{failures[0]}; the next {INVALID_TRIALS_MAX - 1} trials were invalid, too"
                raise GeneratorLimit(message, rate) if summary.exceeds_generator else InvalidTrial(message)
            self.say(f"{self._name(condition)}: {format_rate(rate):>6}/s: trying again, {failures[-1]}")
