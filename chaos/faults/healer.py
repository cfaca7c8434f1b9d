"""Undoes faults when the drill cannot: a process of its own that outlives the drill's.

`python -m chaos.faults.healer --env NAME`; it reads one line from its standard input. “done”: nothing is left to undo.
“heal”: undo every fault in the journal; the drill still locks the environment until it closes the pipe. The pipe's end
without a line: the drill's process died, and the healer locks the environment itself. It tries until it succeeds.
"""

import argparse
import os
import pwd
import select
import shlex
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from pathlib import Path

from chaos.existing.ledger import SiteData
from chaos.faults.journal import HealFailed, Journal
from chaos.faults.marks import heal_marked, read_marks
from chaos.record.ledger import delete_leftovers
from clients.local_state import EnvironmentLocked, State
from common.command import spell
from common.errors import ActionFailed
from common.text import escape_line
from existing.cluster.session import SiteSession, recall_any
from provisioning.any_session import AnySession
from provisioning.session import Session

DONE, HEAL = "done\n", "heal\n"  # what the drill writes to the healer's standard input
NOTHING = "no fault is pending"
HEAL_TIMEOUT_S = 600
EXIT_TIMEOUT_S = 30
PAUSE_MIN_S, PAUSE_MAX_S = 5.0, 300.0  # between two attempts
# A closed lid suspends a laptop whatever holds the “sleep” lock (logind.conf(5), LidSwitchIgnoreInhibited).
INHIBIT = ("systemd-inhibit", "--what=sleep:handle-lid-switch", "--who=haproof", "--why=faults must be undone in time")
JOB_MARK = "RUNNER_TRACKING_ID"  # when a job ends, GitHub's runner kills every process that has this variable
LINGER = Path("/var/lib/systemd/linger")  # has a file for each user whose processes go on after the last logout


@contextmanager
def start_healer(state: State, name_or_file: str) -> Iterator["subprocess.Popen[str]"]:
    """Start a healer, which undoes what is in the journal at the end or when this process dies; yields its process.

    At the end this waits `HEAL_TIMEOUT_S` for the healer, which goes on without this process if faults are left.
    """
    journal = Journal(state.journal_file)
    scope = find_scope_command()
    if "--user" in scope and not (LINGER / pwd.getpwuid(os.getuid()).pw_name).exists():
        sys.stderr.write(
            "If you log out before all faults are undone, systemd stops the healer, and they stay. "
            "`loginctl enable-linger` prevents that\n"
        )
    command = [*scope, sys.executable, "-m", "chaos.faults.healer", "--env", name_or_file]
    variables = {name: value for name, value in os.environ.items() if name != JOB_MARK}
    # In a session of its own it does not get the terminal's Ctrl-C.
    process = subprocess.Popen(command, stdin=subprocess.PIPE, text=True, start_new_session=True, env=variables)
    assert process.stdin is not None
    try:
        yield process
    finally:
        pending = journal.list_pending()
        with suppress(BrokenPipeError):  # it has exited
            process.stdin.write(HEAL if pending else DONE)
            process.stdin.flush()
        if pending:
            sys.stderr.write(f"{len(pending)} faults are not undone yet; trying for {HEAL_TIMEOUT_S // 60} minutes\n")
        with suppress(subprocess.TimeoutExpired):
            process.wait(HEAL_TIMEOUT_S if pending else EXIT_TIMEOUT_S)
        with suppress(BrokenPipeError):
            process.stdin.close()
        if left := journal.list_pending():
            names = ", ".join(f"{heal.fault} of {heal.label}" for heal in left)
            goes_on = "the healer keeps trying" if process.poll() is None else "the healer has exited"
            sys.stderr.write(
                f"NOT undone: {names}; {goes_on}, see {journal.log}; "
                f"or try `{spell('haproof heal')} --env {shlex.quote(name_or_file)}`\n"
            )


class SharedHealer:
    """One healer for drills that follow each other: its start takes seconds of CPU time, and its waiting none."""

    def __init__(self) -> None:
        self._started = ExitStack()
        self._process: subprocess.Popen[str] | None = None

    @contextmanager
    def guard(self, state: State, name_or_file: str) -> Iterator["subprocess.Popen[str]"]:
        """Like `start_healer`, always for the same target. The healer stays if the block leaves nothing to undo."""
        if self._process is None or self._process.poll() is not None:
            self.close()
            self._process = self._started.enter_context(start_healer(state, name_or_file))
        with ExitStack() as unless_clean:
            unless_clean.callback(self.close)
            yield self._process
            if not Journal(state.journal_file).list_pending():
                unless_clean.pop_all()

    def close(self) -> None:
        """End the healer, as the end of `start_healer` does."""
        self._process = None
        self._started.close()


def find_scope_command() -> Sequence[str]:
    """The command prefix that starts a process outside of this cgroup; empty where systemd does not run.

    systemd stops a service or a login with every process in its cgroup. `systemd-run --scope` replaces itself by the
    command, which keeps its process id, its environment and its pipes.
    """
    prefix = ["systemd-run", *([] if os.geteuid() == 0 else ["--user"]), "--scope", "--quiet", "--collect", "--"]
    if shutil.which(prefix[0]) and not subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode:
        return prefix
    return ()


@contextmanager
def prevent_sleep() -> Iterator[None]:
    """Keep this computer from sleeping, also with its lid closed, if systemd-inhibit is installed and permitted."""
    if not shutil.which(INHIBIT[0]):
        yield
        return
    null = subprocess.DEVNULL
    with subprocess.Popen([*INHIBIT, "cat"], stdin=subprocess.PIPE, stdout=null, stderr=null):
        yield


def heal_now(session: AnySession, prepare: Callable[[], None] = lambda: None) -> str:
    """Undo all pending faults; returns a line for each, also for those that the healer has undone since the last call.

    `prepare` may change the journal first. Raises EnvironmentLocked and HealFailed.
    """
    journal, report, nothing = Journal(session.state.journal_file), session.state.heal_report, f"{NOTHING}\n"
    if not (journal.list_pending() or journal.is_damaged() or report.is_file()):
        return nothing  # without the lock: a timer runs this every minute, and a build may start at that moment
    earlier = ""
    with ExitStack() as lock:
        with suppress(OSError):  # then no drill can have the lock either
            lock.enter_context(session.locked("healing", force=True))
        prepare()
        try:
            healed = journal.heal(session)
        except HealFailed as error:
            tried = f"\nearlier attempts of the healer: {journal.log}" if journal.log.exists() else ""
            raise HealFailed(f"{error}{tried}", error.healed) from error
        with suppress(OSError):
            lines = report.read_text(errors="replace").splitlines()
            report.unlink()
            earlier = "".join(f"{escape_line(line)}\n" for line in lines if line.startswith("healed: "))
    return earlier + "".join(f"healed: {line}\n" for line in healed) or nothing


def heal_all(session: Session | SiteSession, locked: Callable[[], AbstractContextManager[bool]]) -> list[str]:
    """Undo all pending faults while the target is `locked`, and delete what the drill wrote; a line for each fault.

    Tries until no fault is pending, with growing pauses, and writes each failure to the journal's log. `locked` raises
    EnvironmentLocked while a later run of the same user has the lock; if that run is a drill, it has undone the faults
    first. It yields False if a run on another computer has it: then the faults are undone, but nothing is deleted,
    because some of the data is that run's.
    """
    journal, healed, pause_s = Journal(session.state.journal_file), list[str](), PAUSE_MIN_S
    delete_until_s = time.monotonic() + HEAL_TIMEOUT_S
    while True:
        try:
            with locked() as exclusive:
                healed += journal.heal(session)
                if isinstance(session, SiteSession):
                    SiteData(session).delete()
                elif exclusive:
                    delete_leftovers(session)
            return healed
        except EnvironmentLocked:
            pass
        except Exception as error:  # noqa: BLE001 - no error is a reason to leave a fault in place
            healed += error.healed if isinstance(error, HealFailed) else ()
            if time.monotonic() > delete_until_s and not journal.file.exists():
                return healed  # all faults are undone, and only the drill's data cannot be deleted
            with suppress(OSError), journal.log.open("a") as log:
                log.write(f"{_now()}: {type(error).__name__}: {error}\n")
        threading.Event().wait(pause_s)
        pause_s = min(2 * pause_s, PAUSE_MAX_S)


def _now() -> str:
    return f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S} UTC"


def main(arguments: Sequence[str] | None = None) -> int:
    """Wait for a line or the pipe's end; undo all faults unless the line says that there are none."""
    parser = argparse.ArgumentParser(prog="python -m chaos.faults.healer", description=__doc__)
    parser.add_argument("--env", required=True, help="name or file of the environment")
    env = parser.parse_args(arguments).env
    for number in (signal.SIGINT, signal.SIGHUP, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    with prevent_sleep():
        session = recall_any(env)
        if sys.stdin.readline() == DONE:
            return 0
        # The drill's terminal may be closed.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())

        def locked() -> AbstractContextManager[bool]:
            # The pipe is readable again when the drill has closed it; until then, the drill has the lock.
            drill_has_left = bool(select.select([sys.stdin], [], [], 0)[0])
            return session.locked("healing", force=True) if drill_has_left else nullcontext(True)

        healed = heal_all(session, locked)
        with suppress(OSError), session.state.heal_report.open("a") as report:
            report.writelines(f"healed: {line}, by the healer at {_now()}\n" for line in healed)
        with suppress(ActionFailed, HealFailed):  # `haproof heal` removes the drill's mark, too
            list(heal_marked(session, read_marks(session)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
