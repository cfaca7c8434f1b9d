"""A target that is a folder, for whole runs in processes of their own; the engine, healer and judge are the real ones.

A test copies this file to `sitecustomize.py` on PYTHONPATH, so it imports nothing from tests/. A machine is off while
the folder FILE_TARGET has a file with its VM id. Pages and the database fail while the SQL node is off.
"""

import os
import sys
import threading
import time
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

from certificate import versions
from certificate.run import front_page
from chaos import monitor, runner, traffic
from chaos.record.history import EventWriter, ProbeResult, StateChange, StoredItem, WriteResult
from clients.local_state import State
from environments.load import find_environment, load_environment
from environments.roles import Role
from existing.cluster import session as site_session
from health import built as state
from health.roles import RoleSnapshot
from provisioning import session
from results.timers import Timers

INTERVAL_S = 0.05
PROBED = ("vip", "public", "page/vip", "page/public", "sql", "api/read", "api/write")
WRITTEN = ("row", "post", "upload")


def note(text):
    with (Path(os.environ["FILE_TARGET"]) / "log").open("a") as log:
        log.write(f"{text}\n")


def find_switch(vmid):
    return Path(os.environ["FILE_TARGET"]) / f"{vmid}.off"


class Hypervisor:
    wait_for_power_tasks = Mock()
    config = vms = Mock(return_value={})
    version = Mock(return_value="8")
    time_s = Mock(return_value=0)

    def power(self, vmid):
        return "stopped" if find_switch(vmid).exists() else "running"

    def stop(self, vmid):
        note(f"stop {vmid}")
        find_switch(vmid).touch()

    def start(self, vmid):
        note(f"start {vmid}")
        find_switch(vmid).unlink()


class FileSession(session.Session):
    hypervisor, cluster = Hypervisor(), Mock()

    @contextmanager
    def locked(self, doing, **_):
        with self.state.locked(doing):
            yield True

    def build(self, *_, **__):
        note("build")
        return SimpleNamespace(changes=defaultdict(list), changed=0, manual_settings=[])


def open_session(name_or_file, **_):
    note("open")
    environment = load_environment(find_environment(name_or_file))
    return FileSession(environment, State.of(environment.name))


class LiveState(state.TargetState):
    timers = staticmethod(Timers)
    states = Mock(return_value={"site": state.HEALTHY_STATE})
    public_host = Mock(return_value=state.HEALTHY_STATE)
    announcer_and_leader = Mock(return_value={})

    def roles(self):
        environment = self.session.environment
        first, workers = environment.first_control_plane.name, environment.with_role(Role.WORKER)
        return RoleSnapshot(environment.machines, first, announcer=first, replicas={one.name: 1 for one in workers})

    def list_machines_down(self):
        return [machine.name for machine in self.session.environment.machines if find_switch(machine.vmid).exists()]


class Recorder:
    """Records planned times: on a busy computer, the actual ones would change the outages."""

    stored = []  # noqa: RUF012 - the database, which the drill reads at its end

    def __init__(self, file):
        self.file, self.process, self.stopping = file, Mock(poll=lambda: None), threading.Event()
        self.request_stop, self.thread = self.stopping.set, None

    def send_plan(self, plan):
        self.thread = threading.Thread(target=self.record, args=[plan])
        self.thread.start()

    def record(self, plan):
        due_s, writer = time.monotonic(), EventWriter.into(self.file)
        while not self.stopping.wait(INTERVAL_S):
            while time.monotonic() >= due_s:
                times = dict.fromkeys(("intended_s", "started_s", "ended_s"), due_s)
                error = "OSError: no database" if find_switch(plan.sql_node.vmid).exists() else ""
                for probe in plan.probes:
                    needs_database = probe.service not in ("vip", "public", "api/read", "api/write")
                    writer.record(ProbeResult(service=probe.service, error=error * needs_database, **times))
                for one in plan.writers:
                    item = {"item_type": one.kind, "name": f"{due_s}", "digest": "d"}
                    self.stored.extend([] if error else [StoredItem(**item)])
                    writer.record(WriteResult(error=error, **item, **times))
                due_s += INTERVAL_S
        writer.close()


@contextmanager
def start_recorder(_, file):
    recorder = Recorder(file)
    Recorder.stored.clear()
    try:
        yield recorder
    finally:
        recorder.request_stop()
        if recorder.thread:
            recorder.thread.join()


def plan(environment, probed=(), written=()):
    planned = SimpleNamespace(
        with_route=lambda _: planned,
        model_copy=lambda update: planned,
        sql_node=environment.with_role(Role.NDB_SQL)[0],
        probes=[SimpleNamespace(service=service, interval_s=INTERVAL_S) for service in probed],
        intervals_s=dict.fromkeys(probed, INTERVAL_S),
        writers=[SimpleNamespace(kind=kind, interval_s=INTERVAL_S) for kind in written],
    )
    return planned


def refuse_network(event, _):
    assert event not in ("socket.connect", "socket.getaddrinfo"), "this target has no network"


def install():
    sys.addaudithook(refuse_network)
    session.open_session = site_session.open_session = open_session
    versions.read_component_versions = front_page.measure_front_page = Mock(return_value={})
    monitor.build_commands, runner.save_logs = Mock(return_value={}), Mock()
    runner.create_private_route = Mock()
    runner.spread_replicas = Mock(return_value="")
    monitor.ask_machines = lambda _, machines: [
        StateChange(subject=f"machine/{one.name}", state="silent", at_s=time.monotonic())
        for one in machines
        if find_switch(one.vmid).exists()
    ]
    runner.TargetState = state.TargetState = LiveState
    runner.start_recorder = start_recorder
    runner.DrillData = Mock(return_value=Mock(read=lambda: Recorder.stored))
    runner.delete_leftovers = sys.modules["chaos.record.ledger"].delete_leftovers = Mock()
    runner.choose_rates = lambda _, lowest: runner.Rates(20)
    runner.plan_probes = lambda target, *_: plan(target.session.environment, probed=PROBED)
    runner.plan_writes = lambda environment, *_: plan(environment, written=WRITTEN)
    traffic.STEADY_S, traffic.AFTERWARDS_S, runner.CHECK_INTERVAL_S = 0.6, 0.3, 0.1


if __name__ == "sitecustomize":
    install()
