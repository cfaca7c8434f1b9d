"""Starts the commands of a night, each in a process of its own, and reads what they leave."""

import json
import os
import signal
import subprocess
import sys
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from threading import Event, Timer

from certificate.record import CertificateUnreadable, Record
from chaos.baseline import SLOWER
from chaos.own.feature import NO_OWN_DRILLS
from common.verdict import Finding, Verdict
from nightly import OUT
from results.drill_verdict import DrillVerdict
from results.names import VERDICT

# Then a command is interrupted as by Ctrl-C, which heals faults and writes a certificate.
TIMEOUT_S, KILL_AFTER_S = 3 * 3600, 600
LINES_QUOTED = 8


@dataclass(frozen=True)
class Commands:
    """The commands of `haproof` for the environment `name`, which is `env` on the command line."""

    env: str
    name: str
    haproof: Sequence[str] = (sys.executable, "-m", "haproof")

    @property
    def folder(self) -> Path:
        """Where they write their results."""
        return OUT / self.name

    def check(self, *, restore_test: bool) -> Record | Finding:
        """The certificate of `haproof check`, or why there is none."""
        more = ("--restore-test", "-m", "acceptance or restore_test") if restore_test else ()
        folder, said = self._run("check", "-q", "--tb=no", "--recorded-cluster", *more)
        try:
            return Record.read(folder) if folder else Finding(Verdict.INCONCLUSIVE, said)
        except CertificateUnreadable:
            return Finding(Verdict.INCONCLUSIVE, said)

    def drill(self, name: str) -> Finding:
        """The result of `haproof chaos run`."""
        folder, said = self._run("chaos", "run", name, f"--chaos={self.name}")
        if folder and (folder / VERDICT).exists():
            result = DrillVerdict.read(folder / VERDICT)
            return Finding(result.verdict, f"{result.reason}\nIts record: {folder.resolve()}")
        return Finding(Verdict.NOT_TESTED if "not tested: " in said else Verdict.INCONCLUSIVE, said)

    def read_slower(self, name: str) -> str:
        """What was slower than before in the latest run of a drill; empty if nothing was."""
        latest = max(self.folder.glob(f"[0-9]*Z-{name}"), default=None)
        return (latest / SLOWER).read_text(encoding="utf-8").strip() if latest and (latest / SLOWER).exists() else ""

    def status(self) -> str:
        """What `haproof status` says, with its commands; empty if the site is healthy."""
        command = [*self.haproof, "status", f"--env={self.env}", "--json"]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
        if not done.returncode or not done.stdout.startswith("{"):
            return ""
        answer = json.loads(done.stdout)
        return "\n".join([answer["sentence"], *answer["evidence"], *(f"    {line}" for line in answer["commands"])])

    def _run(self, *arguments: str) -> tuple[Path | None, str]:
        """Passes the output on. Returns the folder that the command has created, and its last errors."""
        before = set(self.folder.glob("[0-9]*"))
        command = [*self.haproof, *arguments, f"--env={self.env}", f"--out={OUT}"]
        last: deque[str] = deque(maxlen=LINES_QUOTED)
        variables = os.environ | {NO_OWN_DRILLS: "1"}
        with _start_interruptible(command, variables) as process, _limit_time(process) as timed_out:
            for line in process.stderr or ():
                sys.stderr.write(line)
                last.extend(filter(None, [line.strip()]))
            process.wait()
        said = " ".join(last) or f"it ended with exit code {process.returncode}, and without a result"
        if timed_out.is_set():
            said = f"haproof stopped it at its own time limit of {TIMEOUT_S / 3600:g}h"
        return max(set(self.folder.glob("[0-9]*")) - before, default=None), said


@contextmanager
def _start_interruptible(command: Sequence[str], variables: dict[str, str]) -> Iterator["subprocess.Popen[str]"]:
    """Pass the first SIGINT or SIGTERM on as Ctrl-C, and raise KeyboardInterrupt when the command has ended.

    Further signals are not passed on: they would interrupt the healing.
    """
    process, is_cancelled = None, False

    def cancel(*_: object) -> None:
        nonlocal is_cancelled
        was_cancelled, is_cancelled = is_cancelled, True
        if process and not was_cancelled:
            process.send_signal(signal.SIGINT)

    handlers = {number: signal.signal(number, cancel) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        with subprocess.Popen(
            command, env=variables, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, errors="replace"
        ) as process:
            if is_cancelled:  # during its start
                process.terminate()
            yield process
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    if is_cancelled:
        raise KeyboardInterrupt


@contextmanager
def _limit_time(process: "subprocess.Popen[str]") -> Iterator[Event]:
    """Yields an event that is set when the time limit interrupts the process."""
    timed_out = Event()

    def interrupt() -> None:
        timed_out.set()
        process.send_signal(signal.SIGINT)

    timers = (Timer(TIMEOUT_S, interrupt), Timer(TIMEOUT_S + KILL_AFTER_S, process.kill))
    for timer in timers:
        timer.start()
    try:
        yield timed_out
    finally:
        for timer in timers:
            timer.cancel()
