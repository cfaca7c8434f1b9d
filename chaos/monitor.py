"""The safety monitor of a drill: records the target's own state, and stops a drill that is no longer safe."""

import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import wait
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from functools import partial

from chaos.progress import DowntimeTracker
from chaos.record.history import MACHINES, EventWriter, StateChange
from chaos.record.pressure import build_commands, record_pressure
from chaos.record.recorder import RecorderProcess
from chaos.record.silence import ask_machines
from chaos.record.tail import Tail
from common import background
from environments.model import Machine
from health.built import UNREACHABLE_ERRORS, StateReader, require_healthy
from health.part_state import PartState
from results.names import name_service
from results.services import VISITORS

CHECK_INTERVAL_S, ROLES_CHECK_INTERVAL_S = 2.0, 5.0  # more frequent checks would load the target themselves
VISITORS_CHECK_INTERVAL_S = 0.5
FAILED_CHECKS_MAX = 3  # so many in a row without a response of the hypervisor stop a drill; a busy one may miss one
CLOCK_STEP_S = 1.0
THREAD_EXIT_TIMEOUT_S = 30.0


class DrillStopped(Exception):
    """A drill must stop; the message says why."""


def get_suspended_s() -> float:
    """Seconds that this computer has been suspended since its boot; the monotonic clock does not count them."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()


class WallClock:
    """The offset of the wall clock: a drill uses the monotonic clock, but other machines' logs do not."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self.offset_s = clock_s() - time.monotonic()

    def record_step(self, event_writer: EventWriter) -> None:
        """Record a step of the wall clock since the last call, if there was one."""
        now_s = time.monotonic()
        offset_s = self._clock_s() - now_s
        if abs(step_s := offset_s - self.offset_s) > CLOCK_STEP_S:
            event_writer.record(StateChange(subject="clock", state=f"stepped by {step_s:+.1f} s", at_s=now_s))
            self.offset_s = offset_s


@dataclass
class SafetyMonitor:
    """Checks the guards of a drill in threads of its own. It only reports; the drill undoes its faults.

    `recorders` are the recording processes, by what they record. `faulty_since_s` returns when the drill injected its
    first fault, or None while no fault is waiting to be undone. `list_silenced` returns the machines that should not
    answer now. `is_interrupted` says whether Ctrl-C was pressed; a library may have discarded its exception.
    `read_owners` returns further states to record.
    """

    target: StateReader
    event_writer: EventWriter
    recorders: Mapping[str, RecorderProcess]
    healer: "subprocess.Popen[str]"
    probes: Tail
    clock: WallClock
    faulty_since_s: Callable[[], float | None]
    list_silenced: Callable[[], Sequence[Machine]] = tuple
    is_interrupted: Callable[[], bool] = lambda: False
    read_owners: Callable[[], Mapping[str, str]] = dict
    _unsafe: threading.Event = field(default_factory=threading.Event, init=False)
    _finished: threading.Event = field(default_factory=threading.Event, init=False)
    _listing: threading.Lock = field(default_factory=threading.Lock, init=False)
    _reason: str = field(default="", init=False)
    _states: dict[str, str] = field(default_factory=dict, init=False)
    _parts: Mapping[str, PartState] = field(default_factory=dict, init=False)
    _failed_checks: int = field(default=0, init=False)

    def __post_init__(self) -> None:
        self._permitted = self.target.session.environment.chaos
        self._downtime = DowntimeTracker(VISITORS)
        self._suspended_at_start_s = get_suspended_s()

    def recording_pressure(self) -> AbstractContextManager[None]:
        """Record pressure during the block. End it after the recorders exit: their last requests may time out late."""
        return record_pressure(build_commands(self.target.session), self.event_writer.record)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run all checks. On exit, it tells the recorders to stop, and only then waits for the last check."""
        checks: tuple[tuple[float, Callable[[], object]], ...] = (
            (VISITORS_CHECK_INTERVAL_S, self._check_this_computer),
            (VISITORS_CHECK_INTERVAL_S, self._check_visitors),
            (CHECK_INTERVAL_S, self._check_machines),
            (ROLES_CHECK_INTERVAL_S, self._check_parts),
            (CHECK_INTERVAL_S, self._check_silence),
            (CHECK_INTERVAL_S, lambda: self._record(self.read_owners())),
            (ROLES_CHECK_INTERVAL_S, lambda: self._record(self.target.announcer_and_leader())),
        )
        threads = [background.start(partial(self._repeat, *check)) for check in checks]
        try:
            yield
        finally:
            self._finished.set()
            for recorder in self.recorders.values():
                recorder.request_stop()
            wait(threads, THREAD_EXIT_TIMEOUT_S)

    def wait(self, seconds: float = 0.0) -> None:
        """Wait; raises DrillStopped as soon as the drill must stop, and KeyboardInterrupt after Ctrl-C."""
        if self.is_interrupted():
            raise KeyboardInterrupt
        if self._unsafe.wait(max(0.0, seconds)):
            raise DrillStopped(self._reason)

    def check_healthy(self) -> bool:
        """Return True, for `poll`, if the target is healthy now; otherwise raises NotYet or DrillStopped.

        It sends no request while the monitor's own check finds a problem: the target needs its CPU time to recover.
        """
        self.wait()
        require_healthy(self._parts)
        return self.target.check_healthy()

    def check_effect(self) -> None:
        """Record the effect of a new fault at once: a short one may end before the next regular check."""
        if not self._check_silence():
            self._check_machines()

    def _check_silence(self) -> bool:
        """Record whether the machines that should be silent answer; False if one cannot be asked."""
        machines = self.list_silenced()
        changes = ask_machines(self.target.session.environment, machines)
        for change in changes:
            self.event_writer.record(change)
        return len(changes) == len(machines)

    def _repeat(self, interval_s: float, check: Callable[[], object]) -> None:
        try:
            while not self._finished.wait(interval_s):
                check()
        except Exception as error:  # noqa: BLE001 - without this check the drill is not safe
            self._stop_drill(f"monitoring the target failed: {type(error).__name__}: {error}")

    def _stop_drill(self, why: str) -> None:
        self._reason = self._reason or why
        self._unsafe.set()

    def _record(self, states: Mapping[str, PartState | str]) -> None:
        """Record the states that have changed."""
        for name, state in states.items():
            if self._states.get(name) != (text := str(state)):
                self._states[name] = text
                self.event_writer.record(StateChange(subject=name, state=text, at_s=time.monotonic()))

    def _check_parts(self) -> None:
        self._parts = self.target.states()
        # `_check_machines` knows that sooner.
        self._record({name: state for name, state in self._parts.items() if name != MACHINES})

    def _check_this_computer(self) -> None:
        self.clock.record_step(self.event_writer)
        if (suspended_s := get_suspended_s() - self._suspended_at_start_s) > CLOCK_STEP_S:
            self._stop_drill(f"this computer slept for {suspended_s:.0f} s, so faults lasted longer than planned")
        for recorded, recorder in self.recorders.items():
            if (code := recorder.process.poll()) is not None and not self._finished.is_set():
                self._stop_drill(
                    f"the recorder of {recorded} has exited (exit code {code}), so the record is incomplete"
                )
        if (code := self.healer.poll()) is not None:
            self._stop_drill(f"the healer has exited (exit code {code}), so the faults would stay if this process died")

    def _check_machines(self) -> None:
        with self._listing:  # else an older list could be recorded after a newer one
            try:
                down = self.target.list_machines_down()
            except UNREACHABLE_ERRORS as error:
                self._failed_checks += 1
                if self._failed_checks == FAILED_CHECKS_MAX:
                    self._stop_drill(
                        f"the hypervisor no longer reports which machines are down: {type(error).__name__}"
                    )
                return
            self._failed_checks = 0
            self._record({MACHINES: PartState.down(down)})
        if len(down) > self._permitted.machines_down_max:
            self._stop_drill(f"more machines are down than chaos.machines_down_max allows (down: {', '.join(down)})")

    def _check_visitors(self) -> None:
        self._downtime.read(self.probes.read())
        if (since_s := self.faulty_since_s()) is None:
            return  # stopping would not bring the site back any sooner
        service, down_s = self._downtime.longest(since_s)
        if down_s > self._permitted.stop_after_s:
            # No failure by itself: the services' time limits say how long they may be down.
            self._stop_drill(
                f"visitors had been without the site ({name_service(service)}) for {down_s:.0f} s: "
                "chaos.stop_after_s allows no more"
            )
