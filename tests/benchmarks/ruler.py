"""Calibrate the outage measurement: create outages of known length, and measure them as a drill does.

`make ruler` runs this in its own network namespace, where only loopback exists. It takes twenty minutes, ten of
them without outages. For a quick check: `--repeats 2 --quiet-s 5`.

A pause of the computer is a real gap between responses, which this program did not create. It is measured separately.
"""

import argparse
import http.server
import math
import os
import select
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from chaos.evaluation.loss import is_delay_only
from chaos.evaluation.outages import Outage, find_all_outages
from chaos.record.history import FILE, DrillHeader, EventWriter, History, Phase
from chaos.record.probe import PageProbe, ProbePlan
from chaos.record.recorder import start_recorder
from common.poll import poll
from tests.benchmarks.pauses import Pause, measure_paused_s, watch_cores
from tests.support.served import run_server

INTERVAL_S = 0.05
STEADY_S, PAUSE_S, FLAP_S = 5.0, 2.0, 1.0
LENGTHS_S = (1.0, 3.0, 10.0)
ACCURATE_SHARE = 0.95
CORES = 2  # with more, a pause of any unused core would explain a gap
DATAGRAM_S, NFT_TIMEOUT_S = 0.001, 10.0
DROP = (
    "add table inet ruler; add chain inet ruler in { type filter hook input priority 0; }; add rule inet ruler in drop"
)


@dataclass(frozen=True)
class TrueOutage:
    """An outage that this program created; its start and end are accurate to a few milliseconds."""

    began_s: float
    ended_s: float

    @property
    def length_s(self) -> float:
        """Length in seconds."""
        return self.ended_s - self.began_s


@dataclass(frozen=True)
class CalibrationResult:
    """Outages that this program created, the outages that a drill measures, and the pauses of the computer."""

    created: tuple[TrueOutage, ...]
    measured: tuple[Outage, ...]
    pauses: tuple[Pause, ...] = ()

    def errors_s(self) -> list[float]:
        """Measured length minus true length, for each outage that was measured as exactly one."""
        pairs = [(true, self.find_measured(true)) for true in self.created]
        return [(m[0].ended_s or 0.0) - m[0].began_s - true.length_s for true, m in pairs if len(m) == 1]

    def find_measured(self, true: TrueOutage) -> list[Outage]:
        """Return the measured outages that overlap a true one."""
        return [m for m in self.measured if m.began_s < true.ended_s and (m.ended_s or m.began_s) > true.began_s]

    @property
    def missed(self) -> int:
        """Number of true outages that were not measured, or measured as several."""
        return sum(len(self.find_measured(true)) != 1 for true in self.created)

    @property
    def merged(self) -> int:
        """Number of measured outages that cover several true ones."""
        return sum(sum(m in self.find_measured(true) for true in self.created) > 1 for m in self.measured)

    @property
    def unexpected(self) -> list[Outage]:
        """The measured outages that this program did not create."""
        return [m for m in self.measured if not any(m in self.find_measured(true) for true in self.created)]

    @property
    def invented(self) -> int:
        """Number of measured outages with neither a true one nor a pause of the computer."""
        return sum(not self.is_pause(outage) for outage in self.unexpected)

    def is_pause(self, outage: Outage) -> bool:
        """Whether a drill takes it for a delay, and its gap would be no outage without the pauses in it."""
        began_s, ended_s = locate_gap(outage)
        running_s = ended_s - began_s - measure_paused_s(self.pauses, began_s, ended_s)
        return is_delay_only(outage, math.inf) and running_s <= 2 * INTERVAL_S

    def describe(self, outage: Outage) -> str:
        """One line about an unexpected outage."""
        began_s, ended_s = locate_gap(outage)
        return (
            f"{'pause' if self.is_pause(outage) else 'invented'} at {began_s:.1f} s: "
            f"gap {1000 * (ended_s - began_s):.0f} ms, "
            f"computer paused {1000 * measure_paused_s(self.pauses, began_s, ended_s):.0f} ms, {outage.failed} failed"
        )


def locate_gap(outage: Outage) -> tuple[float, float]:
    """The times of the responses before and after an outage."""
    return outage.began_s - INTERVAL_S / 2, outage.end_s(math.inf) + INTERVAL_S / 2


class OkHandler(http.server.BaseHTTPRequestHandler):
    """Responds to every request and logs nothing."""

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""


@contextmanager
def run_silent_server() -> Iterator[int]:
    """Run a server on loopback; yields its port."""
    with run_server(http.server.ThreadingHTTPServer(("127.0.0.1", 0), OkHandler)) as server:
        yield server.server_port


def is_delivered() -> bool:
    """Whether a datagram on loopback arrives."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as own:
        own.bind(("127.0.0.1", 0))
        own.sendto(b".", own.getsockname())
        return bool(select.select([own], [], [], DATAGRAM_S)[0])


def run_nft(command: str, *, delivers: bool) -> float:
    """Change this namespace's packet filter, and return the monotonic time at which packets show the change.

    The end of `nft` would not tell that time: after a deletion, it waits for the kernel to free the rules.
    """
    with subprocess.Popen(["nft", command]) as nft:
        poll(f"nft {command}", lambda: is_delivered() == delivers, timeout_s=NFT_TIMEOUT_S, interval_s=DATAGRAM_S)
        changed_s = time.monotonic()
    if nft.returncode:
        raise subprocess.CalledProcessError(nft.returncode, nft.args)
    return changed_s


def wait(seconds: float) -> None:
    """Wait for a fixed time: there is no condition to wait for."""
    threading.Event().wait(seconds)


def create_outage(seconds: float) -> TrueOutage:
    """Drop all packets for this long, and return the outage."""
    began_s = run_nft(DROP, delivers=False)
    wait(seconds)
    return TrueOutage(began_s, run_nft("delete table inet ruler", delivers=True))


def measure(lengths_s: Sequence[float], pause_s: float, quiet_s: float = 0.0) -> CalibrationResult:
    """Create outages one after another, and measure them from the history of the probes."""
    with tempfile.TemporaryDirectory() as folder_name, run_silent_server() as port, watch_cores() as pauses:
        folder = Path(folder_name)
        event_writer = EventWriter.into(folder / FILE)
        plan = ProbePlan(
            probes=(PageProbe(service="page", host="127.0.0.1", port=port, interval_s=INTERVAL_S, timeout_s=4),)
        )
        header = {"drill": "ruler", "environment": "loopback", "seed": 0, "command": "make ruler"}
        intervals_s = {"page": INTERVAL_S}
        event_writer.record(
            DrillHeader.model_validate({**header, "at_s": time.monotonic(), "intervals_s": intervals_s})
        )
        with start_recorder("chaos.record.probe", folder / "probes.jsonl") as recorder:
            recorder.send_plan(plan)
            wait(1.0)
            event_writer.record(Phase(name="steady", at_s=time.monotonic()))
            wait(STEADY_S)
            event_writer.record(Phase(name="fault", at_s=time.monotonic()))
            wait(quiet_s)
            true_outages = []
            for seconds in lengths_s:
                true_outages.append(create_outage(seconds))
                wait(pause_s)
        event_writer.close()
        outages, unmeasured = find_all_outages(History.read(folder))
    assert not unmeasured, unmeasured
    return CalibrationResult(tuple(true_outages), tuple(outages["page"]), tuple(pauses))


def print_row(name: str, result: CalibrationResult) -> bool:
    """Print one row of the table with its unexpected outages, and return whether the measurement is accurate enough."""
    errors_s = result.errors_s()
    share = sum(abs(error) <= INTERVAL_S for error in errors_s) / len(errors_s) if errors_s else 1.0
    bias = statistics.mean(errors_s) if errors_s else 0.0
    spread = statistics.pstdev(errors_s) if errors_s else 0.0
    sys.stdout.write(
        f"{name:<16}{len(result.created):>5}{1000 * bias:>9.0f}{1000 * spread:>9.0f}{100 * share:>9.0f} %"
        f"{result.missed:>8}{result.merged:>8}{result.invented:>10}\n"
    )
    sys.stdout.writelines(f"  {result.describe(outage)}\n" for outage in result.unexpected)
    sys.stdout.flush()
    return share >= ACCURATE_SHARE and not (result.missed or result.merged or result.invented)


def main() -> int:
    """Measure and print; the exit code is 1 if the measurement is not accurate enough."""
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.ruler", description=__doc__)
    parser.add_argument("--repeats", type=int, default=20, help="outages of each length (default: 20)")
    parser.add_argument(
        "--quiet-s", type=float, default=600, help="seconds without an outage at the end (default: 600)"
    )
    arguments = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:CORES])
    sys.stdout.write(f"a probe every {1000 * INTERVAL_S:.0f} ms\n")
    sys.stdout.write("outages         made  bias ms   spread   within   missed  merged  invented\n")
    accurate = [print_row(f"of {s:g} s", measure([s] * arguments.repeats, PAUSE_S)) for s in LENGTHS_S]
    accurate.append(print_row(f"flaps of {FLAP_S:g} s", measure([FLAP_S] * arguments.repeats, FLAP_S)))
    accurate.append(print_row(f"{arguments.quiet_s:g} quiet s", measure([], 0, arguments.quiet_s)))
    return 0 if all(accurate) else 1


if __name__ == "__main__":
    sys.exit(main())
