"""What fails at the moment while a drill runs: read from its record, for the status line."""

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from chaos.record.history import FILE, Event, Phase, ProbeResult
from chaos.record.tail import Tail
from common.statusline import Status
from results.names import get_service_order, name_service

RECENT_S = 3.0  # how long a probe counts as current


@dataclass
class CurrentFailures:
    """A drill's phase, and for each service its last success and its latest probes."""

    last_success_s: dict[str, float] = field(default_factory=dict)
    recent: list[ProbeResult] = field(default_factory=list)
    phase: str = "preparation"

    def read(self, events: Iterable[Event]) -> None:
        """Add new events."""
        for event in events:
            if isinstance(event, Phase):
                self.phase = event.name
            elif isinstance(event, ProbeResult):
                self.recent.append(event)
                if event.ok:
                    self.last_success_s[event.service] = max(event.ended_s, self.last_success_s.get(event.service, 0.0))

    def describe(self, now_s: float) -> str:
        """The phase, and services that failed within the last seconds: since when, or how many of their probes."""
        self.recent = [probe for probe in self.recent if probe.ended_s > now_s - RECENT_S]
        probes: Mapping[str, list[ProbeResult]] = {probe.service: [] for probe in self.recent}
        for probe in self.recent:
            probes[probe.service].append(probe)
        failing = []
        for service in sorted(probes, key=get_service_order):
            latest = probes[service]
            failed = sum(not probe.ok for probe in latest)
            if failed == len(latest):
                failing.append(
                    f"{name_service(service)}: down for {now_s - self.last_success_s.get(service, now_s):.0f} s"
                )
            elif failed:
                failing.append(f"{name_service(service)}: {failed} of {len(latest)} failed")
        summary = "nothing fails" if probes else "no probe yet"
        return f"{self.phase}: {'; '.join(failing) or summary}"


@dataclass
class DowntimeTracker:
    """How long each of `services` has been down, by its probes."""

    services: Collection[str]
    last_success_s: dict[str, float] = field(default_factory=dict)
    last_failure_s: dict[str, float] = field(default_factory=dict)

    def read(self, events: Iterable[Event]) -> None:
        """Add new events."""
        for event in events:
            if isinstance(event, ProbeResult) and event.service in self.services:
                last_s = self.last_success_s if event.ok else self.last_failure_s
                last_s[event.service] = max(event.ended_s, last_s.get(event.service, 0.0))

    def longest(self, since_s: float) -> tuple[str, float]:
        """The service that has been down for longest since `since_s`, and for how many seconds.

        Counted up to its latest failed probe: without probes, nothing is known to be down. The time is 0 or negative if
        no service is down.
        """
        down_s = {
            service: at_s - max(self.last_success_s.get(service, 0.0), since_s)
            for service, at_s in self.last_failure_s.items()
        }
        return max(down_s.items(), key=lambda item: item[1], default=("", 0.0))


def follow_record(folder: Path) -> Callable[[], Status]:
    """A function that returns a drill's current phase and what fails. The record in `folder` may not exist yet."""
    tails, failures = (Tail(folder / FILE), Tail(folder / "probes.jsonl")), CurrentFailures()

    def status() -> Status:
        now_s = time.monotonic()  # on a busy computer, the reading may take longer than RECENT_S
        for tail in tails:
            failures.read(tail.read())
        return Status("", failures.describe(now_s))

    return status
