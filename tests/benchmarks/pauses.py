"""Finds the times in which a core of this computer stood still, as that of a virtual machine can without CPU steal.

One process on each core wakes every 2 ms. It has a higher real-time priority than the probes, so neither they nor any
ordinary program can delay it.
"""

import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

PERIOD_S, LATE_S = 0.002, 0.005
READY = "ready\n"

Pause = tuple[float, float]  # its start and end, in monotonic seconds


def measure_paused_s(pauses: Iterable[Pause], began_s: float, ended_s: float) -> float:
    """How much of this time the pauses cover; time in which several overlap counts once."""
    paused_s, counted_s = 0.0, began_s
    for pause_began_s, pause_ended_s in sorted(pauses):
        since_s, until_s = max(pause_began_s, counted_s), min(pause_ended_s, ended_s)
        if since_s < until_s:
            paused_s, counted_s = paused_s + until_s - since_s, until_s
    return paused_s


@contextmanager
def watch_cores() -> Iterator[list[Pause]]:
    """Watch the cores that this process may use; at the end, the list has their pauses."""
    pauses: list[Pause] = []
    with ExitStack() as stack:
        watchers = [stack.enter_context(_start_watcher(core)) for core in os.sched_getaffinity(0)]
        # A watcher without its priority exits: it would take any load for a pause.
        ready = [watcher for watcher in watchers if watcher.stdout and watcher.stdout.readline() == READY]
        yield pauses
        for watcher in ready:
            pauses += [(began_s, ended_s) for began_s, ended_s in json.loads(watcher.communicate()[0])]


def _start_watcher(core: int) -> "subprocess.Popen[str]":
    command = [sys.executable, "-I", str(Path(__file__)), str(core)]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def main() -> int:
    """Watch one core until standard input is closed, and then print its pauses."""
    core = int(sys.argv[1])
    os.sched_setaffinity(0, {core})
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(os.sched_get_priority_min(os.SCHED_RR) + 1))
    except PermissionError:
        sys.stderr.write(f"core {core} is not watched for pauses: real-time priority is not permitted\n")
        return 1
    pauses: list[Pause] = []
    woke_s, is_closed = time.monotonic(), False
    os.write(sys.stdout.fileno(), READY.encode())
    while not is_closed:
        is_closed = bool(select.select([sys.stdin], [], [], PERIOD_S)[0])
        due_s, woke_s = woke_s + PERIOD_S, time.monotonic()
        if woke_s - due_s > LATE_S:
            pauses.append((due_s, woke_s))
    json.dump(pauses, sys.stdout)
    return 0


if __name__ == "__main__":
    sys.exit(main())
