"""haproof's own time-out is never a cause: `status` goes on until it knows, and guesses no repair."""

import socket
import subprocess
import sys
import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import urllib3
from hypothesis import given
from hypothesis import strategies as st

from clients.local_state import State
from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import RetryPolicy
from clients.ssh import Unreachable
from clients.wordpress import WordPressClient
from common.poll import DeadlineExceeded, NotYet
from diagnosis import checks as status
from diagnosis import glance
from diagnosis.cause import Cause, MachineReport, SiteState, Trace
from environments.secret import SecretRef
from health.built import HealthUnknown, require_healthy, run_check
from health.part_state import HEALTHY_STATE, TIMED_OUT, UNFINISHED, PartState
from provisioning.session import Session
from steps.site import people
from tests.chaos.test_chaos_fault import ENVIRONMENT, MACHINES
from tests.diagnosis.test_status import CLUSTER, HEALTHY, PARTS, analyze, change_checks

SLOW = MachineReport(unknown=status.SLOW)
DOWN = {"site": PartState("HTTP 500"), status.PUBLIC: PartState("HTTP 500")}
FULL = Trace(PartState("cannot write"), pages=(Cause("too many connections", ("KILL 1",)),))


@given(
    parts=st.sets(st.sampled_from(PARTS[:-1])),
    machines=st.sets(st.sampled_from(list(HEALTHY.inside))),
    late=st.sampled_from([TIMED_OUT, UNFINISHED]),
    visits=st.tuples(*2 * [st.sampled_from([HEALTHY_STATE, TIMED_OUT, UNFINISHED])]),
)
def test_late_checks_give_no_command_and_hide_no_cause(parts, machines, late, visits):
    inside, power = HEALTHY.inside | dict.fromkeys(machines, SLOW), {} if "machines" in parts else HEALTHY.power
    checks = change_checks(HEALTHY, dict.fromkeys(parts, late), inside=inside, power=power, account=late)
    answer = analyze(change_checks(checks, {"site": visits[0]}, public=visits[1]))
    assert (answer.commands, answer.is_certain) == ((), False)
    assert "these checks did not finish" in answer.sentence
    assert answer.site is not SiteState.DOWN or TIMED_OUT in visits
    answer = analyze(change_checks(checks, {"site": PartState("HTTP 500")}, public=PartState("HTTP 500"), trace=FULL))
    assert (answer.sentence, answer.commands) == ("The site is down: too many connections.", ("KILL 1",))


@pytest.fixture
def hang():
    """A check that ends only with the test."""
    ended = threading.Event()
    yield ended.wait
    ended.set()


@pytest.fixture
def diagnose(monkeypatch, tmp_path):
    """The answer for a healthy target, apart from `changes`: results or checks, by name."""

    def run(changes, say=None, timeout_s=60):
        results = {
            **dict.fromkeys([*PARTS, status.PUBLIC, status.ACCESS, status.ACCOUNT], HEALTHY_STATE),
            **{f"SSH to {machine.name}": MachineReport() for machine in MACHINES},
            status.HYPERVISOR: status.Placement(HEALTHY.power, {}),
            status.TRACE: Trace(),
        } | changes
        checks = {name: one if callable(one) else Mock(return_value=one) for name, one in results.items()}
        monkeypatch.setattr(status, "_create_checks", lambda *_: checks)
        monkeypatch.setattr(status, "PROGRESS_S", 0.02)
        return analyze(status.run_checks(Session(ENVIRONMENT, State(tmp_path)), timeout_s, "lab", say))

    return run


def test_slow_check_is_named_in_the_progress_and_awaited(diagnose):
    named = threading.Event()
    changes = DOWN | {status.TRACE: lambda: named.wait() and FULL}
    answer = diagnose(changes, lambda line: line.endswith("for: requests to replicas") and named.set())
    assert answer.sentence == "The site is down: too many connections."


def test_only_checks_without_a_result_are_repeated(diagnose):
    changes = {
        status.PUBLIC: Mock(side_effect=[TIMED_OUT, TIMED_OUT, HEALTHY_STATE]),
        status.TRACE: Mock(side_effect=[Trace(TIMED_OUT), Trace()]),
        "SSH to srvdbm01": Mock(side_effect=[SLOW, MachineReport()]),
        "nodes": Mock(side_effect=[HEALTHY_STATE]),
    }
    assert diagnose(changes).site is SiteState.HEALTHY


@pytest.mark.parametrize(
    ("name", "visits", "hung"), [("srv-nfs01", DOWN, [status.TRACE]), ("srvk8s-master02", {}, CLUSTER)]
)
def test_known_cause_ends_the_wait(diagnose, hang, name, visits, hung):
    off = {status.HYPERVISOR: status.Placement(HEALTHY.power | {name: "stopped"}, {}), f"SSH to {name}": None}
    answer = diagnose(off | visits | dict.fromkeys(hung, hang), Mock(side_effect=500 * [None]), timeout_s=3600)
    assert answer.sentence.endswith(f"{name} has no power.")


def test_site_is_not_down_before_a_visit_has_ended(diagnose, hang):
    answer = diagnose({"site": hang, status.PUBLIC: hang}, timeout_s=0.1)
    assert (answer.site, answer.commands) == (SiteState.UNKNOWN, ())


def ask_hypervisor(port):
    changes = {"api_url": f"https://127.0.0.1:{port}", "ca": None, "token": SecretRef(reference="env:PATH")}
    return ProxmoxClient(ENVIRONMENT.hypervisor.model_copy(update=changes), RetryPolicy(0.05, 0)).vms()


@pytest.mark.parametrize(
    "ask",
    [
        ask_hypervisor,
        lambda port: WordPressClient(f"http://127.0.0.1:{port}").request("GET", "/", timeout_s=0.05),
        lambda port: urllib3.request("GET", f"http://127.0.0.1:{port}", timeout=0.05, retries=1),
    ],
)
def test_each_client_tells_silence_from_a_refusal(ask):
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        assert run_check(lambda: ask(server.getsockname()[1])) != TIMED_OUT
        server.listen()
        assert run_check(lambda: ask(server.getsockname()[1])) == TIMED_OUT


@pytest.mark.parametrize(
    ("said", "report"),
    [
        ("Connection timed out during banner exchange", SLOW),
        ("Timeout, server 172.31.0.11 not responding.", SLOW),
        ("ssh: connect to host 172.31.0.11 port 22: Connection timed out", None),
        ("ssh: connect to host 172.31.0.11 port 22: No route to host", None),
    ],
)
def test_machine_that_accepts_a_connection_is_not_unreachable(said, report):
    shell = SimpleNamespace(run=Mock(side_effect=Unreachable("SSH failed", output=said)))
    assert status._read_machine_report(SimpleNamespace(environment=ENVIRONMENT, shell=shell), MACHINES[0]) == report


def test_machine_is_not_reset_while_its_power_is_unknown():
    inside = {name: report for name, report in HEALTHY.inside.items() if name != "srvdbm01"}
    answer = analyze(replace(change_checks(HEALTHY, {"machines": UNFINISHED}), power={}, inside=inside))
    assert (answer.sentence.endswith("srvdbm01 does not respond."), answer.commands) == (True, ())


@pytest.mark.parametrize(
    ("states", "error"),
    [
        ({"nodes": TIMED_OUT, "site": HEALTHY_STATE}, HealthUnknown),
        ({"nodes": TIMED_OUT, "database": PartState.down(["srvdbm01"])}, NotYet),
        ({"site": TIMED_OUT}, NotYet),
    ],
)
def test_guards_tell_an_unhealthy_target_from_an_unchecked_one(states, error):
    with pytest.raises(NotYet) as raised:
        require_healthy(states)
    assert raised.type is error


@pytest.mark.parametrize(("page", "error"), [(TIMED_OUT, DeadlineExceeded), (PartState("HTTP 500"), AssertionError)])
def test_check_fails_for_an_error_and_not_for_a_late_page(page, error, monkeypatch):
    monkeypatch.setattr(people.Tracer, "trace", lambda _: Trace())
    monkeypatch.setattr(people.TargetState, "front_page", lambda _: page)
    monkeypatch.setattr(people, "TIMEOUT_S", 0)
    with pytest.raises(error, match=f"{page} at the virtual address"):
        people.people_are_served(Mock(), Mock())


def test_first_line_says_what_visitors_get(hang, monkeypatch):
    assert glance.describe_visit(lambda: HEALTHY_STATE).startswith("Visitors get the front page in ")
    assert glance.describe_visit(lambda: PartState("HTTP 500")).startswith("Visitors get no front page (HTTP 500).")
    assert glance.describe_visit(Mock(side_effect=OSError)).startswith("This computer gets no front page")
    monkeypatch.setattr(glance, "WAIT_S", 0.01)
    assert glance.describe_visit(hang).startswith("Visitors have no front page after 0.01 s.")


def test_first_line_waits_for_no_large_library():
    command = [sys.executable, "-c", "import sys, diagnosis.glance; print(*sys.modules)"]
    loaded = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True).split()
    assert not {"kubernetes", "cloudflare", "pytest"} & {*loaded}
