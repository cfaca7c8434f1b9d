"""Runs a Python module while all cores of this computer are slower: `slow_cores PERCENT MODULE [ARGUMENT ...]`.

PERCENT is of the reference speed. A timer interrupts each running process several thousand times a second, and waits.
The kernel counts that as the process's own CPU time, so there is no CPU wait or steal, as on a slow computer. A quota
or a competing process would show as both. It needs root and `bpftrace`.
"""

import os
import shutil
import statistics
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager

import typer

from common.core_speed import measure_core_speed

PERIOD_NS = 250_000
MAX_SHARE = 0.8  # of each period; the loop below ends after about as much
TOLERANCE = 0.05
ATTEMPTS = 4
# Idle cores have pid 0. The kernel accepts only a loop with a bound.
PROGRAM = """
profile:us:{period_us} /pid/ {{
    $end = nsecs + {wait_ns}; $i = 0;
    while ($i < 8000) {{ if (nsecs >= $end) {{ break; }} $i++; }}
}}
interval:ms:100 {{ if (!@ready) {{ @ready = 1; printf("ready\\n"); }} }}
"""


def _sample(_: int) -> float:
    return statistics.median(measure_core_speed() for _ in range(50))


def measure_busy_cores() -> float:
    """The speed of the cores while all of them are busy."""
    with ProcessPoolExecutor() as pool:
        return statistics.fmean(pool.map(_sample, range(os.cpu_count() or 1)))


@contextmanager
def take_from_cores(share: float) -> Iterator[None]:
    """Take a share of every core's time. That ends with this process, also if it is killed."""
    program = PROGRAM.format(period_us=PERIOD_NS // 1000, wait_ns=round(min(share, MAX_SHARE) * PERIOD_NS))
    command = ["setpriv", "--pdeathsig=KILL", "bpftrace", "-q", "-B", "line", "-e", program]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as tracer:
        try:
            output = []
            for line in tracer.stdout:
                if line == "ready\n":
                    break
                output.append(line)
            else:
                sys.exit(f"bpftrace did not start:\n{''.join(output)}")
            yield
        finally:
            tracer.kill()


def main(percent: str, *module: str) -> int:
    """Return the module's exit code."""
    if not shutil.which("bpftrace") or os.geteuid():
        sys.exit("Slower cores need root and bpftrace: apt-get install bpftrace")
    wanted, full = int(percent) / 100, measure_busy_cores()
    command = [sys.executable, "-m", *module]
    if full <= wanted * (1 + TOLERANCE):
        typer.echo(f"the cores have {full:.0%} of the reference speed, and are not slowed")
        return subprocess.call(command)
    share = 1 - wanted / full
    for _ in range(ATTEMPTS):
        with take_from_cores(share):
            speed = measure_busy_cores()
            if abs(speed / wanted - 1) <= TOLERANCE:
                typer.echo(f"the cores are slowed from {full:.0%} to {speed:.0%} of the reference speed")
                return subprocess.call(command)
        share = max(share + (speed - wanted) / full, 0)  # the interrupts themselves take time too
    sys.exit(f"The cores could not be slowed to {wanted:.0%}; the last attempt gave {speed:.0%}.")


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
