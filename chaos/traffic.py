"""Follows the results of a running drill's probes and writers, and waits until these results are steady."""

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from chaos.evaluation.outages import explain_unsteady, group_by_service
from chaos.evaluation.recovery import compute_slow_s, compute_stretch, list_unrecovered
from chaos.record.history import (
    Event,
    ProbeResult,
    WriteResult,
)
from chaos.record.tail import Tail
from chaos.record.writer import DrillRecord
from common.page_cache import GRACE_S, LIFETIME_S
from common.poll import DeadlineExceeded, NotYet, poll
from results.names import name_service
from results.timers import EDITOR_TIMEOUT_S
from results.tolerances import STEADY_S

STEADY_TIMEOUT_S = 180.0
STEADY_CHECK_INTERVAL_S = 0.5
# A page cache needs two fetches to learn that a page is fast again. A page that still counts as slow then is slow.
CACHE_LEARNS_S = 2 * (LIFETIME_S + GRACE_S) + STEADY_S
WRITTEN_WITHIN_S = 0.2  # a result is in its file by then, on a busy machine too
AFTERWARDS_S = STEADY_S  # so long without a failure ends a round
AFTERWARDS_MAX_S = 1.5 * EDITOR_TIMEOUT_S  # a write that hangs may time out first; then the next one must succeed
RECENT_S = 45.0  # no check of a running drill looks at older results, except at failures
FIRST_RESULTS_TIMEOUT_S = 120.0


@dataclass
class Traffic:
    """The requests of a drill. `intervals_s` has the services that are judged.

    `wait` waits some seconds, and raises DrillStopped. `steady_until_s` is the end of the last check for failures.
    """

    tails: Sequence[Tail]
    record: DrillRecord
    intervals_s: Mapping[str, float]
    wait: Callable[[float], None]
    steady_until_s: float | None = None
    _slow_s: Mapping[str, float] = field(default_factory=dict)
    _results: list[ProbeResult | WriteResult] = field(default_factory=list)

    def _stretch(self, duration_s: float) -> float:
        """Prolong a time without failures, so that the rarest requests fit into it."""
        return duration_s * compute_stretch(max(self.intervals_s.values(), default=0.0))

    def read_results(self) -> Sequence[Event]:
        """The results of probes and writers in the last RECENT_S, and all earlier failures."""
        since_s = time.monotonic() - RECENT_S
        new = [one for tail in self.tails for one in tail.read() if isinstance(one, ProbeResult | WriteResult)]
        self._results = [result for result in (*self._results, *new) if result.ended_s >= since_s or result.error]
        return self._results

    def await_first_results(self, services: Collection[str]) -> None:
        """Wait for the first result of each probe and each writer; raises DeadlineExceeded."""
        missing = set(services)

        def has_all_results() -> bool:
            self.wait(0)
            missing.difference_update(group_by_service(self.read_results(), missing))
            if missing:
                raise NotYet(f"no result yet: {'; '.join(map(name_service, sorted(missing)))}")
            return True

        poll("probes and writers running", has_all_results, timeout_s=FIRST_RESULTS_TIMEOUT_S, interval_s=0.2)

    def await_steady(self) -> None:
        """Wait until no probe has failed for `STEADY_S` or longer; this is the steady phase.

        The baseline is measured in exactly this time. Raises DeadlineExceeded with the service that failed.
        A page cache first gets time to forget an earlier overload, after which it would let visitors wait longer.
        """
        first_s, last_reason = self.record.start_phase("steady"), ""
        self.wait(self._stretch(STEADY_S) + WRITTEN_WITHIN_S)

        def steady() -> tuple[float, float]:
            nonlocal last_reason
            ended_s = self._start_check()
            began_s = ended_s - self._stretch(STEADY_S) if last_reason else first_s
            why = explain_unsteady(self.read_results(), (began_s, ended_s), self.intervals_s)
            if not why and ended_s < first_s + CACHE_LEARNS_S:
                why = self._explain_slow_copies(began_s)
            if why:
                if why.partition(":")[0] != last_reason.partition(":")[0]:  # one line for a service
                    self.record.say(f"not steady yet: {why}")
                last_reason = why
                raise NotYet(why)
            return began_s, ended_s

        span = poll("a steady target", steady, timeout_s=STEADY_TIMEOUT_S, interval_s=STEADY_CHECK_INTERVAL_S)
        if last_reason:  # the phase was recorded too early; the record's last one of this name counts
            self.record.start_phase("steady", span[0])
        probes = group_by_service(self._results, self.intervals_s)
        self._slow_s = {service: compute_slow_s(results, span) for service, results in probes.items()}

    def _explain_slow_copies(self, since_s: float) -> str:
        for result in self._results:
            if isinstance(result, ProbeResult) and result.extra_wait_s and result.ended_s >= since_s:
                return f"{name_service(result.service)}: {result.cache} counts a page as slow"
        return ""

    def await_recovered(self, repaired_s: float) -> None:
        """Wait until every service has worked for AFTERWARDS_S. After a timeout, the record shows which one has not."""
        self.record.start_phase("afterwards")
        self.wait(self._stretch(AFTERWARDS_S) + WRITTEN_WITHIN_S)

        def recovered() -> bool:
            since_s = self._start_check() - self._stretch(AFTERWARDS_S)
            return not list_unrecovered(self.read_results(), self.intervals_s, since_s, self._slow_s, repaired_s)

        with suppress(DeadlineExceeded):
            poll("every service", recovered, timeout_s=AFTERWARDS_MAX_S, interval_s=STEADY_CHECK_INTERVAL_S)

    def _start_check(self) -> float:
        """Returns the end of the time to check, where the next phase starts."""
        self.steady_until_s = time.monotonic() - WRITTEN_WITHIN_S
        return self.steady_until_s
