"""A child process of the daemon: its output is logged, and it is restarted when it exits."""

import os
import subprocess
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import structlog

RESTART_DELAY_S = 1.0
STOP_TIMEOUT_S = 5.0


@dataclass
class Child:
    """A process that is kept running; it inherits `descriptors`, and `prepare` runs before each start.

    `adopt` gets its process id after each start.

    `realtime` gives it real-time priority where that is permitted. It is for processes that emulate a remote computer:
    load on this computer must not slow them down. A nice value is not enough: beside eleven busy guests on two
    processors, a process waits 95 ms for a processor at nice 0, and still 6 ms at nice -10 (Linux 6.18).
    """

    name: str
    argv: Sequence[str]
    descriptors: Sequence[int] = ()
    prepare: Callable[[], None] = lambda: None
    realtime: bool = False
    adopt: Callable[[int], None] = field(default=lambda _: None, kw_only=True)
    _stopping: threading.Event = field(default_factory=threading.Event)
    _process: subprocess.Popen[bytes] | None = None
    _thread: threading.Thread | None = None

    def start(self) -> None:
        """Start it; raises OSError when it cannot be started the first time."""
        self._process = self._spawn()
        self._thread = threading.Thread(target=self._restart_on_exit, name=self.name, daemon=True)
        self._thread.start()

    def stop(self, kill: Callable[[], None] | None = None) -> None:
        """Stop it: with `kill`, or else SIGTERM; and with SIGKILL after STOP_TIMEOUT_S."""
        self._stopping.set()
        if self._process is None or self._thread is None:
            return
        (kill or self._process.terminate)()
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
        self._thread.join(STOP_TIMEOUT_S)

    def _spawn(self) -> subprocess.Popen[bytes]:
        self.prepare()
        process = subprocess.Popen(
            self.argv,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=self.descriptors,
            start_new_session=True,  # Ctrl-C goes to the daemon, which stops its children in order
        )
        self.adopt(process.pid)
        if self.realtime:
            with suppress(PermissionError, ProcessLookupError):
                lowest = os.sched_param(os.sched_get_priority_min(os.SCHED_RR))
                os.sched_setscheduler(process.pid, os.SCHED_RR, lowest)  # its threads inherit it
        return process

    def _restart_on_exit(self) -> None:
        log: Any = structlog.get_logger(child=self.name)
        while (process := self._process) is not None:
            log.info("started", pid=process.pid)
            if process.stdout:
                for line in process.stdout:
                    log.info("output", line=line.decode(errors="replace").rstrip())
            code = process.wait()
            log.info("exited", exit_code=code)
            # Returns early when the daemon stops.
            if self._stopping.wait(RESTART_DELAY_S):
                return
            try:
                self._process = self._spawn()
            except OSError as error:
                log.error("restart failed", cause=str(error))
