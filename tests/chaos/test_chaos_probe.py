"""The probing process, against local servers."""

import http.server
import itertools
import os
import signal
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from chaos.evaluation.outages import group_by_service
from chaos.record.history import ProbeResult, parse
from chaos.record.probe import (
    PORTS_PER_S,
    SOURCE_PORTS,
    DataNodeProbe,
    PageProbe,
    ProbePlan,
    SqlProbe,
    SshProbe,
    TcpProbe,
    run_probe,
    source_ports,
)
from chaos.record.sql import SiteDatabase
from common.poll import NotYet, poll
from tests.support.ndb_login import create_login
from tests.support.processes import list_children
from tests.support.served import run_server

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
INTERVAL_S = 0.05


class FrontPageHandler(http.server.BaseHTTPRequestHandler):
    """Returns 200 for the front page, and 404 for others."""

    def do_GET(self) -> None:
        self.send_response(200 if self.path == "/" else 404)
        self.send_header("Content-Length", "2")
        self.end_headers()
        self.wfile.write(b"ok")

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""


@pytest.fixture
def port() -> Iterator[int]:
    with run_server(http.server.ThreadingHTTPServer(("127.0.0.1", 0), FrontPageHandler)) as server:
        yield server.server_port


@pytest.fixture
def closed_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


@pytest.fixture
def silent_port() -> Iterator[int]:
    """A port that accepts connections and never sends anything."""
    with socket.create_server(("127.0.0.1", 0), backlog=500) as server:
        yield int(server.getsockname()[1])


@pytest.fixture
def hanging_sql_port() -> Iterator[int]:
    """A MySQL server that offers TLS and loses its power before the TLS handshake (HandshakeV10 in the protocol)."""
    greeting = b"\x0a8.4.0\0" + struct.pack("<I", 1) + b"12345678\0"
    greeting += struct.pack("<HBHHB", 0x8A00, 255, 2, 0x0008, 21) + bytes(10) + b"123456789012\0caching_sha2_password\0"
    connections = []
    with socket.create_server(("127.0.0.1", 0)) as server:

        def send_greeting() -> None:
            with suppress(OSError):
                connection, _ = server.accept()
                connections.append(connection)
                connection.sendall(struct.pack("<I", len(greeting)) + greeting)

        threading.Thread(target=send_greeting, daemon=True).start()
        yield int(server.getsockname()[1])
        for connection in connections:
            connection.close()


def test_server_that_hangs_in_handshake_does_not_block_probe(hanging_sql_port: int) -> None:
    """One probe without a timeout would keep the whole process from exiting."""
    results = []
    database = SiteDatabase(host="127.0.0.1", port=hanging_sql_port, user="u", password="p", schema_name="d")
    sql_probe = SqlProbe(service="sql", database=database, query="q", timeout_s=0.3)
    thread = threading.Thread(target=lambda: results.append(run_probe(sql_probe, 0.0)), daemon=True)
    thread.start()
    thread.join(5)
    assert [probe.error.partition(":")[0] for probe in results] == ["OperationalError"]
    assert "timed out" in results[0].error


@contextmanager
def run_prober(plan: ProbePlan, folder: Path) -> Iterator["subprocess.Popen[str]"]:
    """Run the probing process with this plan."""
    command = [sys.executable, "-m", "chaos.record.probe", str(folder / "probes.jsonl")]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, text=True) as process:
        assert process.stdin
        process.stdin.write(plan.model_dump_json() + "\n")
        process.stdin.flush()
        yield process


def collect_probes(plan: ProbePlan, folder: Path, count: int) -> dict[str, list[ProbeResult]]:
    """Return the results of the process by service and in order, at least `count` of them."""
    file = folder / "probes.jsonl"
    with run_prober(plan, folder) as process:
        poll("probes", lambda: file.exists() and file.read_text().count("\n") >= count, timeout_s=30, interval_s=0.05)
        process.send_signal(signal.SIGTERM)
        assert process.wait(10) == 0
    probes_by_service = group_by_service(parse(file.read_bytes()), {probe.service for probe in plan.probes})
    return {
        service: sorted(probes, key=lambda probe: probe.intended_s) for service, probes in probes_by_service.items()
    }


def test_each_service_is_probed_at_steady_intervals(
    port: int, closed_port: int, silent_port: int, tmp_path: Path
) -> None:
    """A probe without a response delays no other probe."""
    plan = ProbePlan(
        probes=(
            PageProbe(service="page", host="127.0.0.1", port=port),
            PageProbe(service="missing", host="127.0.0.1", port=port, path="/missing"),
            TcpProbe(service="closed", host="127.0.0.1", port=closed_port),
            PageProbe(service="silent", host="127.0.0.1", port=silent_port, timeout_s=0.5),
        ),
    )
    probes_by_service = collect_probes(plan, tmp_path, 160)
    assert set(probes_by_service) == {"page", "missing", "closed", "silent"}
    for probes in probes_by_service.values():
        intervals_s = [later.intended_s - earlier.intended_s for earlier, later in itertools.pairwise(probes)]
        assert intervals_s == pytest.approx([INTERVAL_S] * len(intervals_s), abs=1e-6)
    assert all(probe.ok for probe in probes_by_service["page"])
    assert {probe.error for probe in probes_by_service["missing"]} == {"OSError: HTTP 404"}
    assert {probe.error.partition(":")[0] for probe in probes_by_service["closed"]} == {"ConnectionRefusedError"}
    assert {probe.error.partition(":")[0] for probe in probes_by_service["silent"]} == {"TimeoutError"}
    assert all(probe.ended_s - probe.intended_s >= 0.5 for probe in probes_by_service["silent"])


def list_scheduling_policies(pid: int) -> list[int]:
    """Return the scheduling policy of each thread of a process."""
    return [os.sched_getscheduler(int(task.name)) for task in Path(f"/proc/{pid}/task").iterdir()]


def test_only_probe_threads_have_real_time_priority(port: int, tmp_path: Path) -> None:
    """Where the machine does not permit real-time priority, all threads are ordinary, and probes still run."""
    command = ("sh", "-c", "while read line; do echo ok; done")
    plan = ProbePlan(
        probes=(
            PageProbe(service="page", host="127.0.0.1", port=port, timeout_s=0.5),
            SshProbe(service="files", interval_s=0.2, command=command),
        )
    )
    permitted = subprocess.run(["chrt", "--rr", "1", "true"], capture_output=True, check=False).returncode == 0
    expected_policy = os.SCHED_RR | os.SCHED_RESET_ON_FORK if permitted else os.SCHED_OTHER
    thread_count = sum(probe.pending_max for probe in plan.probes)
    with run_prober(plan, tmp_path) as process:

        def all_threads_started() -> bool:
            if (count := list_scheduling_policies(process.pid).count(expected_policy)) < thread_count:
                raise NotYet(f"{count} of {thread_count} probe threads")
            return True

        poll("probe threads", all_threads_started, timeout_s=30, interval_s=0.05)
        policies = [policy for pid in list_children(process.pid) for policy in list_scheduling_policies(pid)]
        assert policies == [os.SCHED_OTHER]


def test_prober_exits_with_its_drill(port: int, tmp_path: Path) -> None:
    """A killed drill closes the pipe, too."""
    with run_prober(ProbePlan(probes=(PageProbe(service="page", host="127.0.0.1", port=port),)), tmp_path) as process:
        assert process.stdin
        process.stdin.close()
        assert process.wait(60) == 0


def test_late_ssh_response_is_awaited_without_new_request(tmp_path: Path) -> None:
    """The program reads one request per line. Its third response is late, and its fourth is an error."""
    program = (
        "n=0; while read -r _; do n=$((n + 1)); "
        "[ $n != 3 ] || sleep 1; [ $n = 4 ] && echo 'no such file' || echo ok; done"
    )
    ssh_probe = SshProbe(service="files", command=("bash", "-c", program), interval_s=0.1, timeout_s=0.3)
    probes = collect_probes(ProbePlan(probes=(ssh_probe,)), tmp_path, 12)["files"]
    errors = [probe.error for probe in probes]
    assert errors[:2] == ["", ""]
    assert set(errors[2:4]) == {"TimeoutError: no response yet"}
    assert errors.count("OSError: no such file") == 1
    assert errors[-1] == ""
    responses_s = [probe.ended_s for probe in probes if probe.ok]
    assert max(later_s - earlier_s for earlier_s, later_s in itertools.pairwise(responses_s)) > 0.8


def test_exited_program_is_restarted(tmp_path: Path) -> None:
    ssh_probe = SshProbe(service="files", command=("bash", "-c", "read -r _ && echo ok"), interval_s=0.1, timeout_s=1)
    errors = [probe.error for probe in collect_probes(ProbePlan(probes=(ssh_probe,)), tmp_path, 8)["files"]]
    assert errors.count("") >= 4


def test_hung_program_is_restarted(tmp_path: Path) -> None:
    """Bash hangs for two minutes when it connects to a deleted Pod."""
    marker = tmp_path / "hung"
    program = f"test -e {marker} || {{ touch {marker}; exec sleep 60; }}; while read -r _; do echo ok; done"
    ssh_probe = SshProbe(service="pod/a", command=("bash", "-c", program), interval_s=0.1, timeout_s=0.2, restart_s=0.5)
    errors = [probe.error for probe in collect_probes(ProbePlan(probes=(ssh_probe,)), tmp_path, 12)["pod/a"]]
    assert errors[0] == "TimeoutError: no response yet"
    assert errors[-1] == ""


@pytest.mark.parametrize(("state", "error"), [("STARTED", ""), ("NO_CONTACT", "OSError: NO_CONTACT")])
@pytest.mark.parametrize("servers", [["up"], ["down", "up"], ["up", "down"]], ids=str)
def test_data_node_is_up_if_management_server_reports_it_started(state, error, servers, tmp_path):
    (tmp_path / "up").write_text(f"nodes: 1\nnode.2.type: NDB\nnode.2.status: {state}\n")
    logins = [create_login(tmp_path / name) for name in servers]
    with closing(DataNodeProbe(service="ndb/a", logins=logins, node_id=2, timeout_s=30)) as probe:
        assert [run_probe(probe, 0.0).error for _ in range(3)] == [error] * 3
    assert (tmp_path / "up.logins").read_text() == "\n"


def test_data_node_probe_logs_in_again_when_the_management_node_is_back(tmp_path):
    with closing(
        DataNodeProbe(service="ndb/a", logins=[create_login(tmp_path / "a")], node_id=2, timeout_s=30)
    ) as probe:
        assert run_probe(probe, 0.0).error == "OSError: no SSH session with the management node"
        (tmp_path / "a").write_text("node.2.status: STARTED\n")
        assert run_probe(probe, 0.0).error == ""
        (tmp_path / "a").write_text("")
        assert run_probe(probe, 0.0).error == "OSError: the management server closed the connection"


def test_plan_without_probes_is_rejected(tmp_path: Path) -> None:
    result = subprocess.run(
        [sys.executable, "-m", "chaos.record.probe", str(tmp_path / "f")],
        cwd=ROOT,
        input='{"probes": []}',
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode != 0
    assert "at least 1 item" in result.stderr
    assert not (tmp_path / "f").exists()


def test_source_ports_are_not_reused() -> None:
    """Two minutes of probes: for that long a node remembers the destination of a port's last connection."""
    ports: list[int] = []
    with socket.create_server(("127.0.0.1", 0), backlog=64) as server:
        page = PageProbe(service="vip", host="127.0.0.1", port=server.getsockname()[1])
        for _ in range(50):
            thread = threading.Thread(target=page.check)
            thread.start()
            connection, (_, port) = server.accept()
            with connection:
                connection.recv(1024)
                connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n")
            thread.join()
            ports.append(port)
    assert len(set(ports)) == 50
    assert set(ports) <= set(SOURCE_PORTS)
    assert len(SOURCE_PORTS) > 120 / page.interval_s


def test_new_prober_avoids_source_ports_of_last_four_minutes() -> None:
    for started_s in (0.0, 1_000_000.3, 1_764_000_123.9):
        first_ports = {*itertools.islice(source_ports(started_s), 100 * PORTS_PER_S)}
        for later_s in (100, 150, 240):
            assert first_ports.isdisjoint(itertools.islice(source_ports(started_s + later_s), 100 * PORTS_PER_S))


def test_occupied_source_port_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket() as other:
        page = PageProbe(service="vip", host="127.0.0.1", port=server.getsockname()[1])
        other.bind(("", next(page._ports)))
        monkeypatch.setattr(PageProbe, "_ports", itertools.chain([other.getsockname()[1]], page._ports))

        def close_connection() -> None:
            server.accept()[0].close()

        thread = threading.Thread(target=close_connection, daemon=True)
        thread.start()
        with pytest.raises(OSError, match=r"closed without a response|reset"):
            page.check()
        thread.join()
