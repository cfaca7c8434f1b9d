"""The one rule for time in which a drill did not measure the target.

The requests of such a time are judged twice: as served, and as failed. A service passes only if it passes both times,
and fails if it fails both times. A request that was sent on time and served in time is never in doubt: a shortage on
this computer can cause failures, but cannot hide any. Limits and lost writes are the same in both readings.
"""

import errno
import math
import re
import socket
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from chaos.evaluation import pressure
from chaos.evaluation.coverage import ONE_AT_A_TIME
from chaos.evaluation.injected import InjectedFault
from chaos.record.history import (
    CPU_TIME,
    CPU_TIME_TAKEN,
    FROM_A_CDN,
    WITHHELD,
    Aborted,
    History,
    Pressure,
    ProbeResult,
    StateChange,
)
from common.page_cache import GRACE_S, LIFETIME_S
from results.tolerances import HEAL_MAX_S, LONG_OVERLOAD_S, OVERLOAD_RECOVERY_S, PROBE_LATE_MAX_S

# With these errors, a request has not left this computer. A lost machine gives a timeout or EHOSTUNREACH.
LOCAL_ERRNOS = (
    *(errno.ENETDOWN, errno.ENETUNREACH, errno.EADDRINUSE, errno.EADDRNOTAVAIL, socket.EAI_AGAIN),
    *(errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM),
)
LOCAL_ERROR = re.compile(rf"\[Errno (?:{'|'.join(str(int(number)) for number in LOCAL_ERRNOS)})\] ([\w ]+)")
NOT_MEASURED = "not measured"  # the error of a request that is taken as failed
# A page's usual time is the median of three fetches. While the page has readers, these fetches span at most this time.
TIMED_FETCHES_S = 2 * (LIFETIME_S + GRACE_S)


@dataclass(frozen=True)
class Doubt:
    """A time that was not measured, and why."""

    began_s: float
    ended_s: float
    why: str

    def describe(self, history: History) -> str:
        """With times since the start of the drill."""
        began_s, ended_s = (min(at_s, history.ended_s) - history.header.at_s for at_s in (self.began_s, self.ended_s))
        return f"{self.why}, from {began_s:.1f} to {ended_s:.1f} s"

    def overlap_s(self, began_s: float, ended_s: float) -> float:
        """How much of that time it covers; negative if they are apart."""
        return min(ended_s, self.ended_s) - max(began_s, self.began_s)


def merge(doubts: Iterable[Doubt], gap_s: float = 0.0) -> list[Doubt]:
    """One doubt for those that are up to `gap_s` apart, with the first one's reason."""
    merged: list[Doubt] = []
    for doubt in sorted(doubts, key=lambda doubt: doubt.began_s):
        if merged and doubt.began_s <= merged[-1].ended_s + gap_s:
            merged[-1] = replace(merged[-1], ended_s=max(merged[-1].ended_s, doubt.ended_s))
        else:
            merged.append(doubt)
    return merged


def find_covering(doubts: Sequence[Doubt], began_s: float, ended_s: float) -> Doubt | None:
    """If merged doubts cover at least half of this time, the one that covers most."""
    overlaps_s = {doubt: length_s for doubt in doubts if (length_s := doubt.overlap_s(began_s, ended_s)) >= 0}
    is_covered = overlaps_s and 2 * sum(overlaps_s.values()) >= ended_s - began_s
    return max(overlaps_s, key=overlaps_s.__getitem__) if is_covered else None


def find_disturbances(history: History, faults: Sequence[InjectedFault]) -> list[Doubt]:
    """The times in which something other than the target may have made requests fail, merged."""
    return merge([*_find_shortages(history), *_find_steal_of_format_3(history), *_find_slow_repairs(history, faults)])


def _find_shortages(history: History) -> Iterator[Doubt]:
    """On hardware of its own, the target's pressure is a cause, and this computer's shows in late probes."""
    samples = history.select(Pressure)
    local = [sample for sample in samples if not sample.machine]
    is_shared = pressure.is_target_local(samples)
    for field in pressure.SHORTAGES if is_shared else [pressure.STEAL]:
        for run in pressure.group_shortages(local, field):
            began_s, ended_s = run[0].began_s, run[-1].at_s
            why = pressure.describe_pressure(run, field) + pressure.describe_cpu_use(samples, began_s, ended_s)
            if is_shared and ended_s - began_s >= LONG_OVERLOAD_S:
                if ended_s < history.ended_s:
                    why += f" and up to {OVERLOAD_RECOVERY_S:g} s of recovery"
                ended_s += OVERLOAD_RECOVERY_S
            yield Doubt(began_s, ended_s, why)


def _find_steal_of_format_3(history: History) -> Iterator[Doubt]:
    changes = [(change.at_s, change.state) for change in history.select(StateChange) if change.subject == CPU_TIME]
    for (began_s, state), (ended_s, _) in pairwise([*changes, (history.ended_s, "")]):
        if state == CPU_TIME_TAKEN:
            yield Doubt(began_s, ended_s, "other virtual machines took CPU time from this computer")


def _find_slow_repairs(history: History, faults: Sequence[InjectedFault]) -> Iterator[Doubt]:
    stopped_s = min((aborted.at_s for aborted in history.select(Aborted)), default=history.ended_s)
    for fault in faults:
        began_s = stopped_s if fault.heal_began_s is None else fault.heal_began_s
        if fault.heal_ended_s is None:
            yield Doubt(began_s, history.ended_s, f"{fault.label} was never undone")
        elif (took_s := fault.heal_ended_s - began_s) > HEAL_MAX_S:
            yield Doubt(began_s + HEAL_MAX_S, fault.heal_ended_s, f"it took {took_s:.0f} s to undo {fault.label}")


class Readings:
    """The requests of one service in three readings; those before `since_s`, the baseline, are the same in all.

    `gaps` are the times of which the record has no requests. They are filled with served ones: with a gap, a service
    cannot pass in any case.
    """

    def __init__(
        self, probes: Sequence[ProbeResult], interval_s: float, since_s: float, gaps: Iterable[tuple[float, float]]
    ) -> None:
        self._probes, self._interval_s, self._since_s = probes, interval_s, since_s
        self._missing = [probe for gap in gaps for probe in self._create_served(*gap)]
        late_s = max(PROBE_LATE_MAX_S, interval_s)
        self._stalls = merge(
            Doubt(probe.intended_s, probe.started_s, "the probes were sent late")
            for probe in probes
            if probe.started_s - probe.intended_s > late_s
        )
        self._unsent = {
            number: Doubt(probe.intended_s, probe.ended_s, why)
            for number, probe in enumerate(probes)
            if probe.ended_s >= since_s and (why := _explain_local_error(probe) or self._explain_delay(probe))
        }

    @property
    def unsent(self) -> list[Doubt]:
        """The times in which requests did not reach the target when they were due."""
        return merge(self._unsent.values(), 2 * self._interval_s)

    def as_seen(self) -> list[ProbeResult]:
        """For the figures of a result: a request that was not sent in time has failed only if the target failed it.

        A withheld request has failed, like those before it.
        """
        return self._serve({n for n in self._unsent if self._probes[n].ok or _explain_local_error(self._probes[n])})

    def as_failed(self) -> list[ProbeResult]:
        """The worst that may have happened."""
        return [
            probe.model_copy(update={"error": probe.error or NOT_MEASURED}) if number in self._unsent else probe
            for number, probe in enumerate(self._probes)
        ]

    def as_served(self, disturbances: Sequence[Doubt]) -> list[ProbeResult]:
        """The best that may have happened."""
        disturbed = {
            number
            for number, probe in enumerate(self._probes)
            if probe.ended_s >= self._since_s and find_covering(disturbances, probe.intended_s, probe.ended_s)
        }
        return [_shorten_extra_wait(probe, disturbances) for probe in self._serve({*disturbed, *self._unsent})]

    def _explain_delay(self, probe: ProbeResult) -> str:
        if probe.error == WITHHELD:
            return "requests to a service that hung were withheld, as the cores were full"
        is_late = probe.started_s - probe.intended_s > self._interval_s
        return (
            stall.why if is_late and (stall := find_covering(self._stalls, probe.intended_s, probe.started_s)) else ""
        )

    def _serve(self, numbers: set[int]) -> list[ProbeResult]:
        """A sender that waits for each response would have sent more requests in that time."""
        probes = [*self._missing]
        for number, probe in enumerate(self._probes):
            if number not in numbers:
                probes.append(probe)
                continue
            until_s = probe.ended_s if probe.service.startswith(ONE_AT_A_TIME) else probe.intended_s
            probes += self._create_served(probe.intended_s, until_s, probe.cache, probe.interval_s)
        return sorted(probes, key=lambda probe: probe.intended_s)

    def _create_served(
        self, began_s: float, ended_s: float, cache: str = "", interval_s: float = 0.0
    ) -> Iterator[ProbeResult]:
        service, step_s = self._probes[0].service, interval_s or self._interval_s
        for number in range(math.floor((ended_s - began_s) / step_s) + 1):
            at_s = began_s + number * step_s
            yield ProbeResult(
                service=service, intended_s=at_s, started_s=at_s, ended_s=at_s, cache=cache, interval_s=interval_s
            )


def _shorten_extra_wait(probe: ProbeResult, disturbances: Sequence[Doubt]) -> ProbeResult:
    """The request without the extra wait, if the cache timed the page during a disturbance.

    Such a wait outlasts its cause: a fault often ends an overload, and the cache cannot time a page during an outage.
    """
    fetched_s = probe.ended_s - probe.age_s
    if not probe.extra_wait_s or not find_covering(disturbances, fetched_s - TIMED_FETCHES_S, fetched_s):
        return probe
    return probe.model_copy(update={"ended_s": max(probe.started_s, probe.ended_s - probe.extra_wait_s)})


def _explain_local_error(probe: ProbeResult) -> str:
    if FROM_A_CDN in probe.error:
        return probe.error.partition(": ")[2]
    return f"this computer could not send requests ({found[1]})" if (found := LOCAL_ERROR.search(probe.error)) else ""
