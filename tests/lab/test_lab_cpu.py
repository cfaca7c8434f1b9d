"""How the lab shares CPU time, and whether a computer has enough of it."""

import asyncio
import socket
import ssl
from pathlib import Path
from unittest import mock

import pytest
import uvicorn
from typer.testing import CliRunner

from environments.load import find_environment, load_environment
from haproof.commands import lab as commands
from haproof.commands.main import app
from lab.daemon import capacity, web_server
from lab.daemon.capacity import Processors
from lab.daemon.cgroup import Cgroup, Hierarchy
from lab.guests.cpu_weight import BOOT_MAX_S, FACTOR_MIN, Activity, Boot, CpuWeight
from tests.benchmarks.cpu_shares import name_part
from tests.support.lab_client import LabClient

RESERVE_CORES = 0.1


class Guest:
    """A booting guest, second by second."""

    def __init__(self) -> None:
        self.now = Activity(0.0)
        self.boot = Boot(self.now)

    def run(self, seconds: int, used: float, waited: float = 0.0, *, starts: bool = False) -> float:
        for _ in range(seconds):
            now = self.now
            services = now.services | {f"{now.at_s}.service"} if starts else now.services
            self.now = Activity(now.at_s + 1, now.used_s + used, now.waited_s + waited, services)
            self.boot.update(self.now, RESERVE_CORES)
        return self.boot.factor


@pytest.mark.parametrize(("used", "waited"), [(1.8, 0.0), (0.3, 0.7)])
def test_busy_boot_has_the_lowest_weight(used: float, waited: float) -> None:
    assert Guest().run(25, used, waited, starts=True) == FACTOR_MIN


def test_guest_that_is_busy_with_visitors_gets_its_whole_weight() -> None:
    guest = Guest()
    assert guest.run(9, 0.3, 0.7) == FACTOR_MIN
    assert guest.run(1, 0.3, 0.7) == 1


@pytest.mark.parametrize(("seconds", "cores"), [(10, 0.15), (20, 0.2), (60, 0.4)])
def test_boot_on_a_saturated_computer_gets_a_growing_reserve(seconds: int, cores: float) -> None:
    guest = Guest()
    for _ in range(seconds):
        used = 2 * guest.boot.factor / (guest.boot.factor + 3)  # two cores, and three others that want them
        guest.run(1, used, 1 - used, starts=True)
    assert used == pytest.approx(cores, rel=0.05)


def test_starved_boot_gets_no_more_than_the_declared_weight() -> None:
    assert Guest().run(9, 0.0, 1.0) == 1


def test_guest_serves_with_its_whole_weight_until_it_starts_a_pod() -> None:
    guest = Guest()
    assert guest.run(5, 0.3) == 1
    assert guest.run(5, 1.5) == 1
    assert guest.run(1, 0.3, starts=True) == FACTOR_MIN


@pytest.mark.parametrize(("starts", "seconds"), [(False, 30), (True, int(BOOT_MAX_S))])
def test_boot_of_a_guest_that_is_never_idle_ends(starts: bool, seconds: int) -> None:
    guest = Guest()
    guest.run(seconds - 1, 1.0, starts=starts)
    assert not guest.boot.is_over
    assert (guest.run(1, 1.0, starts=starts), guest.boot.is_over) == (1, True)


@pytest.mark.parametrize(("booting", "highest"), [(1, 300), (2, 150), (5, 100)])
def test_guests_that_boot_together_share_their_weight_until_the_boot_ends(booting, highest, monkeypatch):
    seconds = range(35)
    monkeypatch.setattr(Activity, "read", mock.Mock(side_effect=[Activity(float(at_s)) for at_s in seconds]))
    cgroup, stopped = mock.Mock(), mock.Mock(wait=mock.Mock(side_effect=[*(False for _ in seconds), True]))
    CpuWeight(cgroup, 300, lambda: 15, lambda: booting).follow_boots(lambda: 1, stopped)
    *during, afterwards = (call.args[0] for call in cgroup.set_cpu_weight.call_args_list)
    assert (max(during), afterwards) == (highest, 300)


@pytest.mark.parametrize(
    ("controllers", "files", "waited_s"),
    [
        ({"name=systemd"}, {"cpuacct.usage": "2500000000\n", "cpu.stat": "nr_periods 0\n"}, 0),
        ((), {"cpu.stat": "usage_usec 2500000\n", "cpu.pressure": "some avg10=1 total=500000\nfull total=7\n"}, 0.5),
    ],
    ids=["v1", "v2"],
)
def test_activity_is_read_from_each_cgroup_version(controllers, files, waited_s, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("lab.daemon.cgroup.list_hierarchies", lambda: (Hierarchy(tmp_path, frozenset(controllers)),))
    for name in ("pods/a", "user.slice/session-1.scope"):
        (tmp_path / "101" / name).mkdir(parents=True)
    for name, text in files.items():
        (tmp_path / "101" / name).write_text(text)
    found = Activity.read(Cgroup("101"))
    assert (found.used_s, found.waited_s, found.services) == (2.5, waited_s, {"pods", "pods/a"})


def run_doctor(monkeypatch: pytest.MonkeyPatch, processors: Processors, *arguments: str) -> tuple[int, str]:
    monkeypatch.setattr("lab.provider.find_problems", lambda _: [])
    monkeypatch.setattr(capacity, "measure_processors", lambda: processors)
    result = CliRunner().invoke(commands.app, ["doctor", *arguments])
    return result.exit_code, " ".join(result.stderr.split())


def test_doctor_warns_of_slow_processors_and_succeeds(monkeypatch: pytest.MonkeyPatch) -> None:
    exit_code, warning = run_doctor(monkeypatch, Processors(2, 0.5), "--env", "cluster")
    assert (exit_code, warning.count("Warning")) == (0, 1)
    assert "too slow for the drills of cluster" in warning
    assert "(50 % of the reference), and it has 2." in warning


@pytest.mark.parametrize("processors", [Processors(8, 0.5), Processors(2, 2.0)])
def test_more_or_faster_cores_need_no_warning(processors: Processors, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_doctor(monkeypatch, processors) == (0, "")


def test_doctor_warns_of_virtual_cores_that_are_fast_only_at_times(monkeypatch: pytest.MonkeyPatch) -> None:
    warning = run_doctor(monkeypatch, Processors(2, 1.2, shared_speed=0.5))[1]
    assert "drills of cluster while other virtual machines share its cores" in warning
    assert "drills of lab" not in warning


def test_cores_that_suffice_for_a_design_can_be_too_slow_for_its_test_shop(tmp_path):
    (file := tmp_path / "shop.toml").write_text('extends = ["nas"]\nwordpress.test_shop = true\n')
    processors = Processors(2, 1.3)
    assert not capacity.explain_shortage(load_environment(find_environment("nas")), processors)
    assert "too slow" in capacity.explain_shortage(load_environment(file), processors)


@pytest.mark.parametrize(("name", "measured"), [("lab", 0.65), ("lab", 0.80), ("cached", 1.08), ("nas", 1.36)])
def test_estimate_is_close_to_the_cores_in_records_of_drills(name, measured):
    assert capacity.estimate_cores(load_environment(find_environment(name))) == pytest.approx(measured, rel=0.15)


@pytest.mark.parametrize(
    ("command", "speed", "warns"),
    [
        ("certify", 0.3, True),
        ("certify", 0.7, False),
        ("certify --env cached --chaos cached", 0.6, True),
        ("certify --env cached --chaos cached", 1.0, False),
        ("certify --env nas --chaos nas", 1.0, True),
        ("certify --env cached", 0.3, False),
        ("certify --plan", 0.3, False),
        ("check", 0.3, False),
    ],
)
def test_run_with_drills_warns_of_slow_processors_and_goes_on(command, speed, warns, monkeypatch):
    monkeypatch.setattr(capacity, "measure_processors", lambda: Processors(2, speed))
    monkeypatch.setattr(pytest, "main", mock.Mock(return_value=0))
    result = CliRunner().invoke(app, command.split())
    assert (result.exit_code, result.stdout, "too slow" in result.stderr) == (0, "", warns)
    pytest.main.assert_called_once()


def test_doctor_rejects_an_unknown_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    exit_code, error = run_doctor(monkeypatch, Processors(2, 1.0), "--env", "clutser")
    assert exit_code == 1
    assert "clutser" in error


def test_web_server_stops_without_waiting_for_its_next_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(web_server, "TICK_S", 3600)
    server = web_server.WebServer(uvicorn.Config("unused:app", log_config=None))

    async def stop_from_another_thread() -> bool:
        waiting = asyncio.create_task(server.main_loop())
        await asyncio.sleep(0)
        await asyncio.to_thread(setattr, server, "should_exit", True)
        await asyncio.wait_for(waiting, 60)
        return waiting.done()

    assert asyncio.run(stop_from_another_thread())


@pytest.mark.parametrize(
    ("command", "part"),
    [
        ("/a/bin/python -m lab.edge serve", "lab: edge"),
        ("/a/bin/python /a/bin/pytest features", "haproof: main process"),
        ("kube-apiserver --etcd-servers=https://127.0.0.1:2379", "Kubernetes: API servers"),
        ("/usr/bin/less etcd", "other programs"),
        ("", "kernel threads"),
    ],
)
def test_benchmark_names_a_process_by_its_program(command: str, part: str) -> None:
    assert name_part(command.split()) == part


def test_servers_use_a_fast_key_exchange_whatever_this_computer_prefers(tmp_path):
    with LabClient(tmp_path).served() as (port, ca):

        def connect(group):
            context = ssl.create_default_context(cafile=ca)
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Proxmox VE's CA has no key usage
            context.set_ecdh_curve(group)
            plain = socket.create_connection(("127.0.0.1", port), 30)
            with context.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
                return connection.version()

        assert connect("prime256v1") == "TLSv1.3"
        with pytest.raises((ssl.SSLError, ConnectionError)):
            connect("secp384r1")
