"""Injects and undoes the faults of a running drill, and records each step."""

import time
from contextlib import suppress
from dataclasses import dataclass, field

from chaos.evaluation.effect import SILENCING_FAULTS
from chaos.evaluation.injected import label_fault
from chaos.faults.journal import HealFailed, Journal
from chaos.faults.kinds import FilterFault
from chaos.planning import (
    PlannedFault,
)
from chaos.record.history import (
    DROPPED,
    EventWriter,
    FaultEvent,
    FaultEventStep,
    HistoryError,
)
from chaos.record.writer import DrillRecord
from environments.model import Machine
from health.built import UNREACHABLE_ERRORS
from health.part_state import NO_RESPONSE
from provisioning.any_session import AnySession


@dataclass
class Injector:
    """A fault is in the `journal` before the fault starts. `first_fault_at_s` is 0 until the first round."""

    session: AnySession
    journal: Journal
    record: DrillRecord
    first_fault_at_s: float = 0.0
    _silencing: list[PlannedFault] = field(default_factory=list)
    _unhealed: list[PlannedFault] = field(default_factory=list)
    _healing: bool = False

    def inject(self, fault: PlannedFault) -> float | None:
        """Returns when the fault started, if the drill had to wait for the start."""
        self.journal.add(fault.pending_heals)
        self._instruct(fault, healing=False)
        started_s = fault.kind.await_start(self.session, fault.targets)
        record_fault(self.record.events, fault, "inject", started_s or 0.0)
        self._unhealed.append(fault)
        fault.kind.inject_all(self.session, fault.targets)
        record_fault(self.record.events, fault, "injected")
        self.record.say(f"injected {fault.kind.name} of {fault.label} for {fault.step.hold_s:g} s")
        if fault.kind.name in SILENCING_FAULTS:
            self._silencing.append(fault)
        return started_s

    def undo(self, fault: PlannedFault) -> None:
        """Undo a fault at its planned end; raises HealFailed."""
        self._healing = True
        self._silencing = [other for other in self._silencing if other is not fault]
        self._instruct(fault, healing=True)
        record_fault(self.record.events, fault, "heal")
        self.journal.heal(self.session, fault.pending_heals)
        record_fault(self.record.events, fault, "healed")
        self._unhealed.remove(fault)
        self._healing = False
        if isinstance(fault.kind, FilterFault):
            try:
                count = str(fault.kind.count_dropped(self.session, fault.targets))
            except (*UNREACHABLE_ERRORS, ValueError) as error:
                count = f"{NO_RESPONSE}{type(error).__name__}"
            self.record.note(DROPPED + label_fault(fault.kind.name, [one.name for one in fault.machines]), count)

    def undo_all(self) -> None:
        """Undo all faults that are left; if that fails, say how to undo them manually."""
        began_s = time.monotonic()
        self._silencing.clear()
        for fault in self._unhealed:
            self._instruct(fault, healing=True)
        try:
            self.journal.heal(self.session)
        except (HealFailed, OSError, ValueError) as error:
            self.record.abort(f"healing failed: {error}")
            return
        # Recorded afterwards: a full disk is no reason to leave a fault in place.
        with suppress(HistoryError):
            while self._unhealed:
                fault = self._unhealed.pop()
                record_fault(self.record.events, fault, "heal", began_s)
                record_fault(self.record.events, fault, "healed")

    def list_silenced(self) -> list[Machine]:
        """The machines that must not respond at the moment."""
        return [machine for fault in self._silencing for machine in fault.machines]

    def get_faulty_since_s(self) -> float | None:
        """When the first fault was injected; None unless a fault is waiting to be undone."""
        return self.first_fault_at_s if len(self._unhealed) > self._healing else None

    def _instruct(self, fault: PlannedFault, *, healing: bool) -> None:
        if instruction := fault.kind.instruct(self.session.environment, healing=healing):
            self.record.say(f">>> {instruction}")


def record_fault(event_writer: EventWriter, fault: PlannedFault, step: FaultEventStep, at_s: float = 0.0) -> None:
    """Record that a change to machines has started or finished, at `at_s` or now. A failed change never finishes."""
    event = FaultEvent(
        step=step,
        name=fault.kind.name,
        targets=tuple(machine.name for machine in fault.machines),
        at_s=at_s or time.monotonic(),
        host=fault.kind.host,
    )
    event_writer.record(event, durable=True)
