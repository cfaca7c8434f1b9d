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
import time
from collections.abc import Iterator
from contextlib import contextmanager

import typer

from common.core_speed import measure_core_speed

PERIOD_NS = 250_000
MAX_SHARE = 0.8  # of each period; the loop below ends after about as much
TOLERANCE = 0.1
SAMPLES, SAMPLE_INTERVAL_S = 15, 1
# Idle cores have pid 0. The kernel accepts only a loop with a bound.
PROGRAM = """
profile:us:{period_us} /pid/ {{
    $end = nsecs + {wait_ns}; $i = 0;
    while ($i < 8000) {{ if (nsecs >= $end) {{ break; }} $i++; }}
}}
interval:ms:100 {{ if (!@ready) {{ @ready = 1; printf("ready\\n"); }} }}
"""


def measure_speed() -> float:
    """The speed of the cores now, from samples that take little of their time."""
    speeds = []
    for _ in range(SAMPLES):
        speeds.append(measure_core_speed())
        time.sleep(SAMPLE_INTERVAL_S)
    return statistics.median(speeds)


@contextmanager
def take_from_cores(share: float) -> Iterator[None]:
    """Take a share of every core's time. That ends with this process, also if it is killed."""
    program = PROGRAM.format(period_us=PERIOD_NS // 1000, wait_ns=round(share * PERIOD_NS))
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
    """Return the module's exit code. The share is corrected as it runs, because a virtual core's own speed varies."""
    if not shutil.which("bpftrace") or os.geteuid():
        sys.exit("Slower cores need root and bpftrace: apt-get install bpftrace")
    wanted, speed, share, speeds = int(percent) / 100, measure_speed(), 0.0, []
    with subprocess.Popen([sys.executable, "-m", *module]) as process:
        while process.poll() is None:
            share = min(max(1 - (1 - share) * wanted / speed, 0), MAX_SHARE)
            with take_from_cores(share):
                while process.poll() is None:
                    speeds.append(speed := measure_speed())
                    if speed > wanted * (1 + TOLERANCE) or (share and speed < wanted * (1 - TOLERANCE)):
                        break
    low, *_, high = statistics.quantiles(speeds * 2, n=10)
    typer.echo(f"The cores had {statistics.median(speeds):.0%} of the reference speed; mostly {low:.0%} to {high:.0%}.")
    return process.returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
