"""Writes the course of a running drill to its record, and to the terminal."""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from chaos.monitor import WallClock
from chaos.record.history import (
    Aborted,
    EventWriter,
    HistoryError,
    Phase,
    StateChange,
)
from common.exits import note_start


@dataclass
class DrillRecord:
    """The record of a drill that began at `began_s`, by the monotonic clock."""

    events: EventWriter
    clock: WallClock
    began_s: float
    say: Callable[[str], None]
    has_aborted: bool = False

    def start_phase(self, name: str, at_s: float | None = None) -> float:
        """Start a phase, now or at a moment that has just passed; returns that moment."""
        note_start()
        self.clock.record_step(self.events)
        values = {"name": name, "at_s": at_s or time.monotonic(), "clock_offset_s": self.clock.offset_s}
        phase = Phase.model_validate(values)
        self.events.record(phase, durable=True)
        self.say(f"{phase.at_s - self.began_s:6.1f} s  {name}")
        return phase.at_s

    def note(self, subject: str, state: str, at_s: float = 0.0) -> None:
        """Record a state, at `at_s` or now."""
        self.events.record(StateChange(subject=subject, state=state, at_s=at_s or time.monotonic()))

    def abort(self, why: str, *, failed: bool = False) -> None:
        """Record that the drill stops early; with `failed`, the target is at fault."""
        self.has_aborted = True
        self.say(f"stopping early: {why}")
        # On a full disk the record stays valid, and shows by itself that it is incomplete.
        with suppress(HistoryError):
            self.events.record(Aborted(reason=why, at_s=time.monotonic(), failed=failed), durable=True)
