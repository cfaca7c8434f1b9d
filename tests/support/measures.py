"""Measurements of `make bench` inside the target's network: `python -m tests.support.measures NAME` prints one result.

Each measurement runs in its own process, because a process that has entered the lab's network cannot leave it.
"""

import argparse
import os
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import requests

from chaos.record.probe import AnyProbe, PageProbe, ProbePlan
from chaos.record.recorder import start_recorder
from chaos.record.services import PATH, plan_probes
from common.parallel import in_parallel
from common.poll import NotYet, poll
from health.built import TargetState
from provisioning.actions.machines import MachineContext, TemplateMade, list_creation_actions
from provisioning.session import Session, open_session
from tests.benchmarks.ruler import run_silent_server
from tests.support.processes import list_children

WARM_UP, VISITS = 30, 200
VISITORS, BUSY_S = 4, 30.0
SERVICES, INTERVAL_S, SENT_MIN = 10, 0.05, 0.99
RETURN_TIMEOUT_S = 300.0


def clone_and_enter_s(session: Session) -> float:
    """Time to clone and boot one machine, until SSH works."""
    machines = session.environment.cluster_machines[-1:]
    context = MachineContext(session.environment, machines, session.hypervisor, session.shell)
    if TemplateMade(context).pending():
        TemplateMade(context).apply()
    started_s = time.monotonic()
    for action in list_creation_actions(context):
        if action.pending():
            action.apply()
    return time.monotonic() - started_s


def front_page_ms(session: Session) -> float:
    """Median latency of the front page at the VIP: successive requests over one connection, after a warm-up."""
    url = f"http://{session.environment.wordpress.vip}/"
    latencies_s = []
    with requests.Session() as http:
        for _ in range(WARM_UP + VISITS):
            started_s = time.monotonic()
            http.get(url, timeout=30).raise_for_status()
            latencies_s.append(time.monotonic() - started_s)
    return 1000 * statistics.median(latencies_s[WARM_UP:])


def front_pages_per_s(session: Session) -> float:
    """Front pages per second at the VIP with clients that send the next request immediately (closed model)."""
    url = f"http://{session.environment.wordpress.vip}/"
    end_s = time.monotonic() + BUSY_S

    def count_visits(_: int) -> int:
        count = 0
        with requests.Session() as http:
            while time.monotonic() < end_s:
                http.get(url, timeout=30).raise_for_status()
                count += 1
        return count

    with ThreadPoolExecutor(VISITORS) as pool:
        return sum(pool.map(count_visits, range(VISITORS))) / BUSY_S


def cold_start_s(session: Session) -> float:
    """Time from a power cut of all machines to the site's first response."""
    hypervisor, machines = session.hypervisor, session.environment.machines
    in_parallel(machines, lambda machine: hypervisor.stop(machine.vmid))
    started_s = time.monotonic()
    in_parallel(machines, lambda machine: hypervisor.start(machine.vmid))

    def is_responding() -> bool:
        try:
            response = requests.get(f"http://{session.environment.wordpress.vip}/", timeout=5)
        except requests.RequestException as error:
            raise NotYet(type(error).__name__) from error
        if response.status_code != requests.codes.ok:
            raise NotYet(str(response.status_code))
        return True

    poll("the site", is_responding, timeout_s=RETURN_TIMEOUT_S, interval_s=0.5)
    return time.monotonic() - started_s


def nodes_memory_gib(session: Session) -> float:
    """Memory in use on the Kubernetes nodes, without the page cache (total less available in free(1))."""
    used_kib = "awk '/^MemTotal:/ {total = $2} /^MemAvailable:/ {print total - $2}' /proc/meminfo"
    machines = session.environment.cluster_machines
    return sum(int(session.shell.check(machine, used_kib)) for machine in machines) / 2**20


def prober_percent(session: Session, *, with_clients: bool = False) -> float:
    """Processor time of the prober, in percent of one core, at 20 probes per second of each of ten services.

    One service of each kind: a second one of the same kind would cost the same.
    """
    target_state = TargetState(session)
    probes = plan_probes(target_state, target_state.roles(), ()).probes
    one_each = {probe.service.partition("/srv")[0]: probe for probe in probes if "page/" not in probe.service}
    return _prober_percent([probe for service, probe in one_each.items() if service != "nfs"], with_clients)


def prober_and_clients_percent(session: Session) -> float:
    """As `prober_percent`, with the SSH clients of the probes that run on machines."""
    return prober_percent(session, with_clients=True)


def prober_pages_percent(session: Session) -> float:
    """As `prober_percent`, for ten probes that request a page at the VIP over new connections."""
    return _prober_percent(_pages(str(session.environment.wordpress.vip), 80))


def prober_own_percent() -> float:
    """As `prober_pages_percent`, but against a server on loopback: without the cost of the lab's network."""
    with run_silent_server() as port:
        return _prober_percent(_pages("127.0.0.1", port))


def _pages(host: str, port: int) -> list[PageProbe]:
    return [PageProbe(service=f"page{n}", host=host, port=port, path=PATH) for n in range(SERVICES)]


def _prober_percent(planned: Sequence[AnyProbe], with_clients: bool = False) -> float:
    probes = tuple(probe.model_copy(update={"interval_s": INTERVAL_S}) for probe in planned)
    if len(probes) != SERVICES:
        raise ValueError(f"expected {SERVICES} services, found {', '.join(probe.service for probe in probes)}")
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "probes.jsonl"
        with start_recorder("chaos.record.probe", file) as recorder:
            recorder.send_plan(ProbePlan(probes=probes))
            process = recorder.process
            poll("results of probes", lambda: file.exists() and file.stat().st_size > 0, timeout_s=30, interval_s=0.1)
            pids = [process.pid, *(list_children(process.pid) if with_clients else ())]
            before_s, started_s = sum(map(_cpu_s, pids)), time.monotonic()
            sent_before = file.read_bytes().count(b"\n")
            threading.Event().wait(BUSY_S)
            took_s, busy_s = time.monotonic() - started_s, sum(map(_cpu_s, pids)) - before_s
            share = (file.read_bytes().count(b"\n") - sent_before) * INTERVAL_S / (took_s * SERVICES)
            if share < SENT_MIN:
                raise ValueError(f"the prober sent only {share:.0%} of its probes; its processor time is not valid")
            return 100 * busy_s / took_s


def _cpu_s(pid: int) -> float:
    """Processor time of a process with its threads (utime and stime in proc(5))."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


MEASURES: dict[str, Callable[[Session], float]] = {
    measure.__name__: measure
    for measure in (
        clone_and_enter_s,
        front_page_ms,
        front_pages_per_s,
        cold_start_s,
        nodes_memory_gib,
        prober_percent,
        prober_and_clients_percent,
        prober_pages_percent,
    )
}


def main() -> None:
    """Print one measurement of the lab."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=MEASURES)
    sys.stdout.write(f"{MEASURES[parser.parse_args().name](open_session('lab'))}\n")


if __name__ == "__main__":
    main()
