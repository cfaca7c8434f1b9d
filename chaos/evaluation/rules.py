"""The rules for one service in one round of a drill. A rule yields a message for each way in which it is broken.

To add a rule, write a function and list it in RULES. More failures must never make a rule hold.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import accumulate, compress
from statistics import fmean, median

from chaos.evaluation.injected import InjectedFault
from chaos.evaluation.loss import RoundLoss, get_heal_s, measure_round
from chaos.evaluation.outages import Outage
from chaos.record.history import ProbeResult, TimeLimit
from results.names import RESTART
from results.services import READERS
from results.tolerances import PAGE_RESPONSE_MAX_S, RESPONSE_MAX_S, SHARE_DEVIATIONS, STORED_PAGE_MAX_S

WINDOW_MIN = 16  # requests; in fewer, all may fail by chance
# Responses in the first third of a fault show no takeover: they may come before the fault has its effect.
EFFECTIVE_AFTER = 1 / 3


@dataclass(frozen=True)
class ServiceRound:
    """A service from the first of `faults` until the next round starts at `next_s`, or the record ends at `until_s`.

    `outages` are those that count, and `probes` are in the order of sending; both may be from other rounds too.
    `has_scenario`: what the limit promises is from the scenario of an owner's drill. `old_pages` are those of
    `probes` whose page was older than a cache may serve it.
    """

    limit: TimeLimit
    faults: Sequence[InjectedFault]
    next_s: float
    outages: Sequence[Outage]
    probes: Sequence[ProbeResult]
    interval_s: float
    until_s: float
    has_scenario: bool = False
    old_pages: Sequence[ProbeResult] = ()

    @cached_property
    def loss(self) -> RoundLoss:
        """What the service lost."""
        return measure_round(self.outages, self.faults, self.next_s, self.until_s)

    @property
    def last_fault_s(self) -> float:
        """When the last fault was injected."""
        return self.faults[-1].inject_began_s

    @property
    def heal_s(self) -> float:
        """When the drill began to undo the last fault; infinite if it never did."""
        return get_heal_s(self.faults)

    def is_unserved(self, probe: ProbeResult) -> bool:
        """Whether a request failed or outlasted a visitor's patience, in an outage that counts."""
        return (not probe.ok or probe.ended_s - probe.intended_s > PAGE_RESPONSE_MAX_S) and any(
            outage.began_s - outage.error_s <= probe.ended_s
            and probe.intended_s <= outage.end_s(self.until_s) + outage.error_s
            for outage in self.outages
        )

    def get_interval_s(self, probe: ProbeResult) -> float:
        """The time between two requests when this one was sent."""
        return probe.interval_s or self.interval_s

    def list_sent(self, since_s: float, before_s: float) -> list[ProbeResult]:
        """The requests of this time."""
        return [probe for probe in self.probes if since_s <= probe.intended_s < before_s]

    def list_old_reads(self) -> list[ProbeResult]:
        """Those of `old_pages` that were requested in this round."""
        return [probe for probe in self.old_pages if self.faults[0].inject_began_s <= probe.intended_s < self.next_s]

    @cached_property
    def wait_max_s(self) -> float:
        """How long a single response may take: limited for readers who are allowed no outage, and by an owner's 0 s."""
        most_s = STORED_PAGE_MAX_S if self.limit.service in READERS and not self.limit.seconds else math.inf
        if self.limit.has_tolerances:
            return most_s
        before = [probe for probe in self.probes if probe.ok and probe.ended_s < self.faults[0].inject_began_s]
        return min(most_s, RESPONSE_MAX_S + median([probe.ended_s - probe.started_s for probe in before] or [0.0]))

    def list_long_waits(self) -> list[tuple[float, float]]:
        """From when until when requests of this round waited for longer than `wait_max_s`."""
        if self.wait_max_s == math.inf:
            return []
        fault_s = self.faults[0].inject_began_s
        served = [probe for probe in self.list_sent(-math.inf, self.next_s) if probe.ok]
        waits = [(max(probe.started_s, fault_s), min(probe.ended_s, self.next_s)) for probe in served]
        return [(began_s, ended_s) for began_s, ended_s in waits if ended_s - began_s > self.wait_max_s]


def scenario_is_kept(service: ServiceRound) -> Iterable[str]:
    """The owner's limit is for all outages together, whenever they happen.

    The error of a measurement is allowed once: if it were for each outage, single failed pages would never count.
    """
    loss, most_s = service.loss, service.limit.promised_s
    if service.has_scenario and most_s is not None and (lost_s := loss.down_s + loss.partial_s) > most_s + loss.error_s:
        yield f"in all, not served for {lost_s:.1f} s (± {loss.error_s:.2f} s), {most_s:g} s allowed by the scenario"


def outages_end_in_time(service: ServiceRound) -> Iterable[str]:
    """The limits before the repair and after it, and those of both together: outages add up."""
    loss, limit = service.loss, service.limit
    after_heal_max_s = max(limit.seconds - limit.during_fault_s, limit.second_outage_s)
    # A machine that takes its address back does so after its boot: only the length of that outage counts.
    after_heal = (
        ("after the repair, failing for", loss.second_outage_s)
        if limit.second_outage_s
        else ("after the repair, back after", loss.after_heal_s)
    )
    down_again_s = math.inf if limit.down_again_s is None else limit.down_again_s
    twice = "before and after the repair"
    for what, measured_s, error_s, most_s in (
        ("back after", loss.after_fault_s, loss.error_s, limit.seconds),
        ("unavailable for", max(loss.down_by_phase_s), loss.error_s, limit.down_max_s),
        (*after_heal, loss.error_s, after_heal_max_s),
        ("after the repair, unavailable for", loss.down_by_phase_s[1], loss.error_s, down_again_s),
        (f"failing, {twice}, for", loss.failing_s, 0.0, limit.seconds + limit.second_outage_s),
        (f"unavailable, {twice}, for", loss.down_s, 2 * loss.error_s, limit.down_max_s + limit.second_outage_s),
        ("in all, not served for", loss.affected_s, 0.0, math.inf if limit.promised_s is None else limit.promised_s),
    ):
        if measured_s > most_s + error_s:
            allowed = f", {most_s:.1f} s allowed" if most_s else "; no outage is allowed"
            source = " by chaos.promises_s" if most_s == limit.promised_s and not service.has_scenario else ""
            yield f"{what} {measured_s:.1f} s (± {error_s:.2f} s){allowed}{source}"


def another_machine_takes_over(service: ServiceRound) -> Iterable[str]:
    """Where the design has a substitute, an outage must end before the repair, unless the drill cut the fault short."""
    held_s = service.heal_s - service.last_fault_s
    if not service.limit.takeover or not service.limit.takeover_s <= held_s < math.inf or not service.outages:
        return
    since_s = service.last_fault_s + EFFECTIVE_AFTER * held_s
    if not any(probe.ok and since_s <= probe.ended_s <= service.heal_s for probe in service.probes):
        yield f"nothing took over in the {held_s:.0f} s that the fault lasted"


def later_requests_are_served(service: ServiceRound) -> Iterable[str]:
    """The time for pending requests is for them alone: one that is sent in it must be served."""
    limit = service.limit
    if not limit.pending_s:
        return
    within_s = limit.seconds - limit.pending_s
    since_s = service.last_fault_s + within_s
    sent = service.list_sent(since_s, service.heal_s)
    late = [probe for probe in sent if probe.intended_s >= since_s + service.get_interval_s(probe)]
    if unserved := [probe for probe in late if service.is_unserved(probe)]:
        after_s = unserved[-1].intended_s - service.last_fault_s
        yield f"a request sent {after_s:.1f} s after the fault was not served, {within_s:.1f} s allowed"


def restart_is_taken_over(service: ServiceRound) -> Iterable[str]:
    """The step of a restart ends when the boot begins. For the takeover, it lasts as long as its outage."""
    *earlier, fault = service.faults
    if fault.name != RESTART or service.limit.during_fault_s:
        return
    began_until_s = min(service.last_fault_s + service.limit.takeover_s, service.next_s)
    ends_s = [outage.end_s(service.until_s) for outage in service.outages if outage.began_s < began_until_s]
    if (ended_s := max(ends_s, default=0.0)) > service.heal_s:
        longer = replace(service, faults=[*earlier, replace(fault, heal_began_s=ended_s)])
        yield from another_machine_takes_over(longer)
        yield from later_requests_are_served(longer)


def no_request_fails(service: ServiceRound) -> Iterable[str]:
    """Where the owner allows 0 s, a failure counts even if it is too short to be measured."""
    if service.limit.has_tolerances:
        return
    fault_s = service.faults[0].inject_began_s
    requests = [probe for probe in service.list_sent(-math.inf, service.next_s) if probe.ended_s >= fault_s]
    if failed := sum(not probe.ok and service.is_unserved(probe) for probe in requests):
        source = "the scenario" if service.has_scenario else "chaos.promises_s"
        yield f"{failed} of {len(requests)} requests failed, 0 s allowed by {source}"


def requests_do_not_wait(service: ServiceRound) -> Iterable[str]:
    """If all responses are late, or only some, there is no gap between them, and so no outage."""
    if slow_s := [ended_s - began_s for began_s, ended_s in service.list_long_waits()]:
        sent = service.list_sent(service.faults[0].inject_began_s, service.next_s)
        most_s = round(service.wait_max_s, 1)
        longest_s = max(*slow_s, most_s + 0.1)  # never rounded down to the limit
        extra_s = round(max((probe.extra_wait_s for probe in sent), default=0.0), 1)
        slow_page = f" (the cache waits {extra_s:g} s longer for a page that is usually slow)" if extra_s else ""
        yield f"{len(slow_s)} of {len(sent)} took up to {longest_s:.1f} s, {most_s:g} s allowed{slow_page}"


def stored_pages_are_fresh(service: ServiceRound) -> Iterable[str]:
    """`chaos.evaluation.freshness` says which are not."""
    if old := service.list_old_reads():
        oldest = max(old, key=lambda probe: probe.age_s)
        yield f"{len(old)} were older than the cache may serve them, up to {oldest.age_s} s from {oldest.cache}"


def only_requests_in_flight_fail(service: ServiceRound) -> Iterable[str]:
    """A page cache sends no request to a node that is down or starts, so only those sent before may fail."""
    if not service.limit.only_in_flight or (down_s := service.faults[-1].inject_ended_s) is None:
        return
    later = [probe for probe in service.list_sent(down_s, service.next_s) if probe.ended_s <= service.next_s]
    if failed := [probe for probe in later if not probe.ok and service.is_unserved(probe)]:
        after_s = failed[-1].intended_s - down_s
        yield f"a request sent {after_s:.1f} s after the fault failed; only those in flight may"


def only_lost_replicas_fail(service: ServiceRound) -> Iterable[str]:
    """In no stretch of requests do more fail than the lost replicas explain."""
    if (share := service.limit.failing_share) is None:
        return
    for phase in ((service.faults[0].inject_began_s, service.heal_s), (service.heal_s, service.next_s)):
        sent = service.list_sent(*phase)
        unserved = list(map(service.is_unserved, sent))
        if not any(unserved):
            continue
        exempt = service.limit.share_exempt_s / fmean(map(service.get_interval_s, compress(sent, unserved)))
        totals = [0, *accumulate(unserved)]
        for size in _list_window_sizes(len(totals) - 1):
            failed = max(after - before for before, after in zip(totals, totals[size:], strict=False))
            count = max(0.0, size - exempt)
            if failed > exempt + count * share + SHARE_DEVIATIONS * math.sqrt(count * share * (1 - share)):
                yield (
                    f"{100 * failed / size:.0f} % of {size} requests in a row failed, "
                    f"and {100 * share:.0f} % of the replicas were lost"
                )


def _list_window_sizes(count: int) -> Iterator[int]:
    """From all requests down to WINDOW_MIN, each a quarter shorter than the one before."""
    while count >= WINDOW_MIN:
        yield count
        count = count * 3 // 4


# In this order: a result shows the first message.
RULES: Sequence[Callable[[ServiceRound], Iterable[str]]] = (
    scenario_is_kept,
    no_request_fails,
    outages_end_in_time,
    another_machine_takes_over,
    later_requests_are_served,
    restart_is_taken_over,
    requests_do_not_wait,
    stored_pages_are_fresh,
    only_requests_in_flight_fail,
    only_lost_replicas_fail,
)


def list_broken_rules(service: ServiceRound) -> Iterator[str]:
    """The messages of all rules."""
    for rule in RULES:
        yield from rule(service)
