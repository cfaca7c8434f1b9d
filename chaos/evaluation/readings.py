"""Judges each service of a record in the readings of `chaos.evaluation.doubt`."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property

from chaos.evaluation.coverage import find_probe_gaps, list_gaps
from chaos.evaluation.doubt import Doubt, Readings, find_disturbances, merge
from chaos.evaluation.injected import InjectedFault
from chaos.evaluation.outages import Outage, find_all_outages, group_by_service
from chaos.evaluation.recovery import check_recovery
from chaos.evaluation.service import Measurements, ServiceResult, evaluate_service
from chaos.record.history import History, ProbeResult, TimeLimit
from common.verdict import Finding, Verdict
from results.names import name_service


class RecordReadings:
    """What a record shows (`seen`), and the worst and the best that may have happened."""

    def __init__(self, history: History, faults: Sequence[InjectedFault]) -> None:
        self._history, self._faults = history, faults
        self._limits: dict[str, list[TimeLimit]] = {}
        for limit in history.select(TimeLimit):
            self._limits.setdefault(limit.service, []).append(limit)
        intervals_s, steady = history.header.intervals_s, history.phase("steady")
        self._probes = group_by_service(history.events, intervals_s)
        since_s = steady[1] if steady else history.ended_s
        self._gaps = find_probe_gaps(history, self._probes, self._limits, faults)
        self._readings = {
            name: Readings(
                probes, intervals_s[name], since_s, list_gaps(history, probes, faults) if name in self._gaps else ()
            )
            for name, probes in self._probes.items()
        }
        self.seen = self._measure({name: one.as_seen() for name, one in self._readings.items()})

    @property
    def services(self) -> list[str]:
        """All that have a result."""
        return sorted({*self._probes, *self._limits, *self.seen.unrecovered})

    def evaluate(self, service: str) -> ServiceResult:
        """Passed if it passes in the worst reading too, failed if it fails in the best too, else inconclusive."""
        limits = self._limits.get(service, [])
        seen = evaluate_service(service, self.seen, limits)
        unsent = self._readings[service].unsent if service in self._readings else []
        reason = ""
        if seen.finding.verdict is Verdict.REFUTED:
            doubts = [*unsent, *self._disturbances]
            best = evaluate_service(service, self._best, limits) if doubts else seen
            if best.finding.verdict is not Verdict.REFUTED:
                reason = f"{seen.finding.reason}; but {self._describe(doubts, seen.decisive)}"
            elif best.decisive and seen.decisive and best.decisive.began_s > seen.decisive.end_s(math.inf):
                return replace(seen, finding=best.finding, decisive=best.decisive)  # only this later outage is certain
        elif service in self._gaps:
            reason = self.seen.unmeasured.get(service, self._gaps[service])
        elif unsent and (worst := evaluate_service(service, self._worst, limits)).finding != seen.finding:
            reason = f"{name_service(service)}: not measured: {self._describe(unsent, worst.decisive)}"
        if not reason:
            return seen
        is_whole = service not in self._gaps and service not in self.seen.unmeasured
        return replace(seen, finding=Finding(Verdict.INCONCLUSIVE, reason), unsent=tuple(unsent) if is_whole else None)

    def list_unrecovered(self) -> tuple[Finding, ...]:
        """The findings of services that did not work at the end of a round."""
        return tuple(
            finding if service in self._best.unrecovered else replace(finding, verdict=Verdict.INCONCLUSIVE)
            for service, finding in self.seen.unrecovered.items()
        )

    def list_unsent(self) -> tuple[Doubt, ...]:
        """The times in which requests with a time limit did not reach the target."""
        return tuple(
            merge(doubt for name, one in self._readings.items() if name in self._limits for doubt in one.unsent)
        )

    @cached_property
    def _disturbances(self) -> list[Doubt]:
        return find_disturbances(self._history, self._faults)

    @cached_property
    def _worst(self) -> Measurements:
        return self._measure({name: one.as_failed() for name, one in self._readings.items()})

    @cached_property
    def _best(self) -> Measurements:
        return self._measure({name: one.as_served(self._disturbances) for name, one in self._readings.items()})

    def _measure(self, probes: Mapping[str, Sequence[ProbeResult]]) -> Measurements:
        outages, unmeasured = find_all_outages(self._history, probes)
        never = {name: why for name, why in self._gaps.items() if name not in probes}
        unrecovered = check_recovery(self._history, probes)
        return Measurements(self._history, self._faults, probes, outages, never | unmeasured, unrecovered)

    def _describe(self, doubts: Sequence[Doubt], outage: Outage | None) -> str:
        """The doubt that covers most of the outage, or of the drill."""
        history = self._history
        span = (outage.began_s, outage.end_s(history.ended_s)) if outage else (history.header.at_s, history.ended_s)
        return max(doubts, key=lambda doubt: doubt.overlap_s(*span)).describe(history)
