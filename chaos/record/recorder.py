"""Both ends of a drill's recording processes, which probe the target or write to it as editors do.

The drill calls `start_recorder`. The new process calls `run_recorder`: it reads its plan (what to request, how often,
with which passwords) from standard input, and stops when that is closed. So none outlives a drill that was killed, and
no secret is in a process list.
"""

import argparse
import gc
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO, TypeVar

from pydantic import BaseModel

from chaos.record.history import EventWriter, HistoryError
from common.cpu_priority import prioritize_session

Plan = TypeVar("Plan", bound=BaseModel)


class RecorderFailed(Exception):
    """A recording process failed, so the record may be incomplete."""


CHECKOUT = Path(__file__).resolve().parents[2]
INJECTION_BEGINS, INJECTION_ENDS = signal.SIGUSR1, signal.SIGUSR2  # only the writing process handles these
END_TIMEOUT_S = 240.0  # a process that uploads files may wait for the file server's boot and its grace period


def listen(pipe: TextIO, stop: threading.Event) -> str:
    """Read the plan from the pipe's first line, empty if there is none; `stop` is set when the pipe is closed."""
    plan = pipe.readline()

    def watch() -> None:
        # Not `pipe.read`: this thread would hold the lock of Python's input buffer at the exit, which is a fatal error.
        while os.read(pipe.fileno(), 1024):
            pass
        stop.set()

    threading.Thread(target=watch, name="wait for the end of input", daemon=True).start()
    return plan


def run_recorder(
    module: str,
    description: str | None,
    plan_type: type[Plan],
    work: Callable[[Plan, EventWriter, threading.Event], None],
) -> int:
    """The main function of a recording process: `work` until the drill stops it; returns the exit code."""
    parser = argparse.ArgumentParser(prog=f"python -m {module}", description=description)
    parser.add_argument("file", type=Path, help="file for the record; must not exist")
    file = parser.parse_args().file
    prioritize_session()  # Linux shares CPU time between sessions, and `start_recorder` started one for this process
    stop = threading.Event()
    # The drill closes the input instead; SIGTERM comes from outside, such as at a shutdown of this computer.
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    if not (line := listen(sys.stdin, stop)):
        return 0  # the drill ended before it sent a plan
    plan = plan_type.model_validate_json(line)
    gc.freeze()  # a collection of all modules would delay requests
    try:
        event_writer = EventWriter.into(file)
        work(plan, event_writer, stop)
    except HistoryError as error:
        sys.stderr.write(f"{error}\n")
        return 1  # `close` is not needed: `EventWriter.record` flushes each line
    event_writer.close()
    return 0


@dataclass(frozen=True)
class RecorderProcess:
    """A recording process; it imports its modules while the drill still prepares the plan."""

    module: str
    process: "subprocess.Popen[str]"

    def send_plan(self, plan: BaseModel) -> None:
        """Send the plan, which starts the work; raises RecorderFailed if the process has exited."""
        assert self.process.stdin is not None
        try:
            self.process.stdin.write(plan.model_dump_json() + "\n")
            self.process.stdin.flush()
        except BrokenPipeError as error:
            raise RecorderFailed(f"{self.module} exited before it started its work; see its error above") from error

    @contextmanager
    def announce_injection(self) -> Iterator[None]:
        """Tell the process that a fault is injected in this block."""
        self.process.send_signal(INJECTION_BEGINS)
        try:
            yield
        finally:
            self.process.send_signal(INJECTION_ENDS)

    def request_stop(self) -> None:
        """Tell it to stop, without waiting for it."""
        assert self.process.stdin is not None
        with suppress(BrokenPipeError):  # it has exited
            self.process.stdin.close()


@contextmanager
def start_recorder(module: str, file: Path) -> Iterator[RecorderProcess]:
    """Start a recording process, and stop it at the end; raises RecorderFailed if it failed."""
    command = [sys.executable, "-m", module, str(file.absolute())]
    # In a session of its own it does not get the terminal's Ctrl-C; the drill stops it.
    with subprocess.Popen(command, cwd=CHECKOUT, stdin=subprocess.PIPE, text=True, start_new_session=True) as process:
        recorder_process = RecorderProcess(module, process)
        try:
            yield recorder_process
        finally:
            recorder_process.request_stop()
            try:
                process.wait(END_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()  # reported below as exit code -9
                process.wait()
        if process.returncode:
            raise RecorderFailed(f"{module} failed with exit code {process.returncode}")
