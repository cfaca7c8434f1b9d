"""Look for false alarms: run all scenarios several times on a healthy target; none may fail.

Builds the target, takes a snapshot, and rolls back to it before each run. By default, all processors of this machine
are busy during every second run. After an interruption, runs without a false alarm are not repeated for the same code.
Exit code 1: a scenario failed; 2: a run was not possible.
"""

import argparse
import multiprocessing
import os
import sys
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from itertools import cycle, islice

from rich.console import Console

from provisioning.report import ProgressPrinter
from tests.sabotage.features import ROOT, SCENARIOS, WITH_CACHE, WITH_NAS
from tests.sabotage.harness import PREPARATION_ERRORS, MutationHarness, ScenariosNotRun, prepare_harness
from tests.sabotage.matrix import ACCEPTED_VERDICTS
from tests.support.unfinished_run import PassedTests

RUNS = 10
NOT_RUN = 2


def spin() -> None:
    """Keep one processor busy."""
    while True:
        pass


@contextmanager
def busy() -> Iterator[None]:
    """Keep all processors busy until the block ends."""
    context = multiprocessing.get_context("spawn")
    processes = [context.Process(target=spin, daemon=True) for _ in range(os.cpu_count() or 1)]
    for process in processes:
        process.start()
    try:
        yield
    finally:
        for process in processes:
            process.kill()
            process.join()


@contextmanager
def calm() -> Iterator[None]:
    """Start no load: the counterpart of `busy`."""
    yield


LOADS = {"calm": calm, "busy": busy}


def select_scenarios(tags: set[str], *, has_page_cache: bool = False) -> tuple[str, ...]:
    """Return the names of the scenarios with one of these tags: acceptance, disruptive, drill."""
    names = (name for name, its_tags in SCENARIOS.items() if its_tags & tags)
    return tuple(name for name in names if name not in WITH_NAS and (has_page_cache or name not in WITH_CACHE))


def main() -> int:
    """Parse the command line, prepare the target, and run the scenarios."""
    parser = argparse.ArgumentParser(prog="python -m tests.sabotage.quiet", description=__doc__)
    parser.add_argument("--env", default="lab", help="environment to test (default: lab)")
    parser.add_argument(
        "--chaos", default="", metavar="NAME", help="repeat the environment's name to confirm that it may be disrupted"
    )
    parser.add_argument("--runs", type=int, default=RUNS, help=f"number of runs (default: {RUNS})")
    parser.add_argument("--load", choices=LOADS, help="state of the processors in all runs (default: both, in turn)")
    parser.add_argument(
        "--manner",
        action="append",
        choices=["acceptance", "disruptive", "drill"],
        help="kind of scenarios to run; may be repeated (default: acceptance and disruptive)",
    )
    arguments = parser.parse_args()
    tags = {*(arguments.manner or ("acceptance", "disruptive"))}
    try:
        harness = prepare_harness(arguments.env, arguments.chaos, ProgressPrinter(Console(stderr=True)), snapshot=True)
        scenarios = select_scenarios(tags, has_page_cache=bool(harness.environment.page_cache))
        loads = [arguments.load] if arguments.load else list(LOADS)
        return run_repeatedly(harness, scenarios, arguments.runs, PassedTests(ROOT), loads)
    except (ScenariosNotRun, *PREPARATION_ERRORS) as error:
        sys.stderr.write(f"{error}\n")
        return NOT_RUN


def run_repeatedly(
    harness: MutationHarness,
    scenarios: Collection[str],
    runs: int,
    passed: PassedTests,
    loads: Sequence[str] = tuple(LOADS),
) -> int:
    """Run the scenarios `runs` times, print one line for each run, and return the exit code; raises ScenariosNotRun."""
    failed_runs, plan = 0, list(enumerate(islice(cycle(loads), runs), start=1))
    names = [f"{load} run {number} of {len(scenarios)} scenarios" for number, load in plan]
    for (number, load), name in zip(plan, names, strict=True):
        if name in passed.results:
            sys.stdout.write(f"run {number}: no false alarm in an earlier run of this code\n")
            continue
        harness.roll_back()
        started_s = time.monotonic()
        with LOADS[load]():
            findings = harness.run_scenarios(scenarios)
        false_alarms = {name: finding for name, finding in findings.items() if finding.verdict not in ACCEPTED_VERDICTS}
        failed_runs += bool(false_alarms)
        if not false_alarms:
            passed.add(name)
        summary = "; ".join(f"{name}: {f.verdict} {f.reason}" for name, f in false_alarms.items()) or "no false alarm"
        duration_s = time.monotonic() - started_s
        sys.stdout.write(f"run {number} ({load}), {len(findings)} scenarios in {duration_s:.0f} s: {summary}\n")
        sys.stdout.flush()
    passed.forget(names)
    sys.stdout.write(f"{failed_runs} of {runs} runs had false alarms\n")
    return 1 if failed_runs else 0
