"""What a drill records about causes, when that is a doubt, and how its result names it."""

import itertools
import json
import os
import subprocess
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from chaos.evaluation.drill import evaluate_record
from chaos.evaluation.report import build_verdict, format_result
from chaos.record import logs, pressure, services
from chaos.record.history import LOGS, Aborted, History, Phase, Pressure, ProbeResult, StateChange, TimeLimit
from chaos.record.probe import ApiProbe, PageProbe, UrlProbe, run_probe
from clients.ssh import Unreachable
from common import core_speed
from common.cdn import explain_stored
from common.poll import poll
from common.verdict import Verdict
from tests.support.drill_records import PAGES, READERS, SITE, WITH_CACHE_S, Loss, create_record, evaluate, load
from tests.support.planned_records import built, judge
from tests.support.served import run_server

WORKER = "srvk8s-worker02"
LATE = Loss(SITE, 52, 5)  # from 62 to 67 s of the record, after the limit of a lost worker


def record(*events, losses=(LATE,)):
    return History([*create_record("worker-power", losses, services=(*SITE, "sql", "write/post")).events, *events])


def sample(machine="", span=(60, 70), **values):
    return Pressure(machine=machine, began_s=span[0], at_s=span[1], **values)


@pytest.mark.parametrize(
    ("own", "is_local", "reason"),
    [
        (sample(cpu_wait_percent=95), True, "CPU wait 95 % on this computer (busiest: a, 1.50 cores), from 60.0 to 70"),
        (sample(cpu_wait_percent=95, speed_percent=52), True, "(cores at 52 % of the reference speed; busiest: a, 1"),
        (sample(steal_percent=20, speed_percent=52), False, "computer (cores at 52 % of the reference speed), from"),
        (sample(speed_percent=10), True, ""),
        (sample(io_wait_percent=25), True, "disk wait 25 %"),
        (sample(memory_wait_percent=25), True, "memory wait 25 %"),
        (sample(steal_percent=20), False, "CPU steal 20 %"),
        (sample(cpu_wait_percent=79, io_wait_percent=24, memory_wait_percent=24, steal_percent=19), True, ""),
        (sample(cpu_wait_percent=95), False, ""),
        (sample(cpu_wait_percent=95, span=(60, 65)), True, ""),
    ],
)
def test_only_pressure_that_may_have_caused_the_failure_makes_it_inconclusive(own, is_local, reason):
    finding = evaluate(record(own, sample("a", is_local=is_local, cores_used=1.5))).finding
    assert finding.verdict is (Verdict.INCONCLUSIVE if reason else Verdict.REFUTED)
    assert reason in finding.reason


@pytest.mark.parametrize(
    ("before", "busy", "verdict"),
    [
        ({"cpu_wait_percent": 96}, 100, Verdict.INCONCLUSIVE),
        ({"cpu_wait_percent": 96}, 98, Verdict.REFUTED),
        ({"cpu_wait_percent": 74}, 100, Verdict.REFUTED),
        ({"io_wait_percent": 96}, 100, Verdict.REFUTED),
    ],
)
def test_overload_lasts_until_the_processors_have_idle_time(before, busy, verdict):
    samples = sample(span=(50, 60), busy_percent=100, **before), sample(busy_percent=busy, cpu_wait_percent=74)
    assert evaluate(record(*samples, sample("a", is_local=True))).finding.verdict is verdict


@pytest.mark.parametrize("shortage", ["cpu_wait_percent", "io_wait_percent", "steal_percent"])
@pytest.mark.parametrize(
    ("span", "is_local", "verdict"),
    [
        ((33, 63), True, Verdict.INCONCLUSIVE),
        ((34, 63), True, Verdict.REFUTED),
        ((20, 55), True, Verdict.REFUTED),
        ((33, 63), False, Verdict.REFUTED),
    ],
)
def test_target_needs_ten_seconds_to_recover_from_a_long_overload(shortage, span, is_local, verdict):
    samples = sample(span=span, **{shortage: 99}), sample("a", is_local=is_local)
    finding = evaluate(record(*samples)).finding
    assert finding.verdict is verdict
    assert finding.reason.endswith("up to 10 s of recovery, from 33.0 to 73.0 s") is (verdict is Verdict.INCONCLUSIVE)


@pytest.mark.parametrize(
    ("losses", "verdict"), [((), Verdict.PROVEN), ((Loss(("write/post",), 5, 3, how="lost"),), Verdict.REFUTED)]
)
def test_pressure_casts_no_doubt_on_served_requests_or_lost_writes(losses, verdict):
    assert evaluate(record(sample(steal_percent=90, span=(0, 200)), losses=losses)).finding.verdict is verdict


@pytest.mark.parametrize(("steal", "verdict"), [(0, Verdict.REFUTED), (50, Verdict.INCONCLUSIVE)])
def test_wait_for_a_healthy_target_is_in_doubt_under_pressure(steal, verdict):
    events = record(
        Aborted(reason="not healthy", failed=True, at_s=90), sample(steal_percent=steal, span=(70, 90)), losses=()
    ).events
    assert evaluate(History(e for e in events if not (isinstance(e, Phase) and e.at_s > 75))).finding.verdict is verdict


@pytest.mark.parametrize("phases", [(), (Phase(name="steady", at_s=5),)])
@pytest.mark.parametrize(
    ("wait", "added"), [(30, ""), (99, "; but CPU wait 99 % on this computer, from 2.0 to 90.0 s")]
)
def test_drill_that_stops_before_its_fault_names_an_overload(phases, wait, added):
    samples = sample(span=(2, 90), cpu_wait_percent=wait), sample("a", is_local=True)
    history = History([record().header, *phases, *samples, Aborted(reason="not steady", at_s=90)])
    finding = evaluate_record(history).finding
    assert (finding.verdict, finding.reason) == (Verdict.INCONCLUSIVE, f"the drill stopped early: not steady{added}")


@pytest.mark.parametrize(("length_s", "word"), [(130, "inconclusive"), (150, "failed")])
def test_slow_repair_is_a_doubt_only_while_it_lasts(length_s, word):
    judged = judge(built("lab", "file-server-power").changed(heal_s=105, recovery_s=30), Loss(SITE, 0.2, length_s))
    assert judged.word == word
    assert ("it took 105 s to undo" in judged.text) is (word == "inconclusive")


SLOW_READ = Loss(READERS, 19.9, 0.2, how="slow", delay_s=5)  # from 30 to 35 s of the record
OLD_PAGE = ProbeResult(service="", intended_s=0, started_s=0, ended_s=0, cache="c", age_s=900)


def evaluate_readers(losses, *overloads):
    events = create_record("worker-power", losses, "cached", services=(*READERS, "write/post")).events
    samples = [sample(span=span, steal_percent=50) for span in overloads]
    samples += [sample(span=(ended_s, ended_s + 2), steal_percent=0) for _, ended_s in overloads]
    return evaluate(History([*events, *samples]))


def test_doubt_about_a_slow_stored_page_is_the_overload_of_its_own_time():
    finding = evaluate_readers([SLOW_READ], (28, 38), (50, 80)).finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert finding.reason.endswith("4 s allowed; but CPU steal 50 % on this computer, from 28.0 to 38.0 s")


def test_overload_at_another_time_is_no_cause_of_a_slow_stored_page():
    result = evaluate_readers([SLOW_READ], (50, 80))
    assert result.finding.verdict is Verdict.REFUTED
    assert result.cause == "not found; seen as responses after up to 5.0 s between 30 and 35 s"


def test_slow_stored_page_does_not_hide_the_time_of_an_outage():
    result = evaluate_readers([SLOW_READ, Loss(READERS, 40, 5)])
    assert "no outage is allowed" in result.finding.reason
    assert result.cause.endswith("HTTP 503 between 50 and 55 s")


def test_cause_of_old_pages_is_from_all_their_time():
    result = evaluate_readers([Loss(READERS, 50, inf, how="like", like=OLD_PAGE)], (20, 50))
    assert "up to 900 s" in result.finding.reason
    assert result.cause == "not found; seen as pages up to 900 s old between 60 and 90 s"


def test_wait_just_over_the_limit_is_not_printed_as_the_limit():
    result = evaluate_readers([Loss(READERS, 19.9, 0.2, how="slow", delay_s=4.01)])
    assert result.finding.reason.endswith("took up to 4.1 s, 4 s allowed")


def test_long_wait_for_a_page_that_is_usually_slow_fails_and_names_the_cause():
    slow_page = OLD_PAGE.model_copy(update={"age_s": 0, "extra_wait_s": 5.04})
    finding = evaluate_readers([Loss(READERS, 1, 5, how="like", like=slow_page), SLOW_READ]).finding
    assert finding.verdict is Verdict.REFUTED
    assert finding.reason.endswith("4 s allowed (the cache waits 5 s longer for a page that is usually slow)")


@pytest.mark.parametrize(
    ("overload", "extra_wait_s", "verdict"),
    [
        ((-40, 8), 3.5, Verdict.INCONCLUSIVE),
        ((-40, 8), 0.5, Verdict.REFUTED),  # the wait is too long without the extra time too
        ((4, 8), 3.5, Verdict.REFUTED),  # one slow fetch does not raise the median
        ((40, 80), 3.5, Verdict.REFUTED),  # the cache timed the page before the overload
    ],
)
def test_extra_wait_from_an_overload_that_the_fault_ended_is_in_doubt(overload, extra_wait_s, verdict):
    events = create_record("worker-power", [SLOW_READ], "cached", services=(*READERS, "write/post")).events
    slow = [event for event in events if isinstance(event, ProbeResult) and event.ended_s - event.intended_s > 4]
    old_copy = {"age_s": 28, "extra_wait_s": extra_wait_s}
    marked = [event.model_copy(update=old_copy) if event in slow else event for event in events]
    samples = sample(span=overload, cpu_wait_percent=99), sample("a", is_local=True)
    finding = evaluate(History([*marked, *samples])).finding
    assert finding.verdict is verdict
    assert "took up to 5.0 s, 4 s allowed" in finding.reason
    assert ("but CPU wait 99 %" in finding.reason) is (verdict is Verdict.INCONCLUSIVE)


def test_failed_recovery_is_not_explained_by_a_later_round():
    losses = Loss(("nfs/read",), 390, 9.9, number=0), Loss(("nfs/read",), 1, 5, number=2)
    history = create_record("hypervisor-lost", losses, "cluster", services=("nfs/read", "write/post"), round_s=400)
    result = evaluate(History(event for event in history.events if not isinstance(event, TimeLimit)))
    assert "when the target was healthy again" in result.finding.reason
    assert result.cause.endswith("HTTP 503 between 400 and 410 s")


def test_missing_probes_do_not_excuse_an_outage_at_another_time():
    assert evaluate(record(losses=(Loss(SITE, 5, 5, how="not sent"), LATE))).finding.verdict is Verdict.REFUTED


@pytest.mark.parametrize(("up_s", "reason"), [(30, "was up 20 s after the fault began"), (70.5, "")])
@pytest.mark.parametrize(
    ("subject", "down", "up"), [(f"machine/{WORKER}", "silent", "answers"), ("machines", f"down: {WORKER}", "healthy")]
)
def test_machine_must_stay_down_until_the_repair(subject, down, up, up_s, reason):
    changes = (StateChange(subject=subject, state=state, at_s=at_s) for state, at_s in ((down, 11), (up, up_s)))
    result = evaluate(record(*changes, losses=()))
    assert result.finding.verdict is (Verdict.INCONCLUSIVE if reason else Verdict.PROVEN)
    assert reason in result.finding.reason
    assert result.detected_s is None


def test_cause_names_the_dependency_the_pressure_and_who_answered():
    reply = ProbeResult(
        service="", intended_s=0, started_s=0, ended_s=0, error="OSError: HTTP 500", replica="w", cache="c"
    )
    losses = (Loss(PAGES, 52, 5, how="like", like=reply), Loss(("sql",), 52, 5))
    history = record(sample("srvdbm01", is_local=False, io_wait_percent=70), losses=losses)
    result = evaluate(history)
    assert result.finding.verdict is Verdict.REFUTED
    assert result.cause == (
        "database reads failed too; disk wait 70 % on srvdbm01; "
        "seen as 5 \N{MULTIPLICATION SIGN} HTTP 500 from w through c between 62 and 66 s"
    )
    assert "\nCause: database reads" in format_result(history, result)
    assert build_verdict(history, result).layers["page/vip"].outages[0].errors == {"HTTP 500": 5}


@pytest.mark.parametrize(
    ("error", "cause"), [("the volume is not mounted here", "replica on srvk8s-worker01"), ("I/O error", "file reads")]
)
def test_volume_that_left_with_its_replica_is_no_cause(error, cause):
    replica = "pod/srvk8s-worker01"
    losses = (LATE, Loss((replica,), 52, 5), Loss(("nfs/read",), 52, 5, error=f"OSError: {error}"))
    with patch.dict(WITH_CACHE_S, {replica: 0.4}):
        history = create_record("worker-power", losses, services=(*SITE, replica, "nfs/read"))
    assert evaluate(history).cause.startswith(f"{cause} failed too")


def test_unknown_cause_is_said_so_and_stays_a_failure():
    result = evaluate(record(sample(cpu_wait_percent=3), losses=(Loss(SITE, 0.2, 30, (1, 3)), LATE)))
    assert result.finding.verdict is Verdict.REFUTED
    assert result.cause.startswith("not found (at most CPU wait 3 % on this computer); seen as 50 ")
    assert result.broken_s == pytest.approx((62, 67), abs=0.2)


def test_pressure_is_the_growth_of_the_counters():
    def read(n):
        return pressure.Reading.parse(
            f"/proc/stat cpu  {n * 40} 0 {n * 10} {n * 20} 0 0 0 {n * 30} 0 0 ctxt 5 "
            f"/proc/pressure/cpu some avg10=0.00 total={n * 1_500_000} full avg10=0.00 total=0 "
            f"/proc/pressure/io some avg10=0.00 total={n * 900_000} full avg10=0.00 total={n * 200_000} "
            f"/sys/fs/cgroup/cpu.stat usage_usec {n * 1_000_000} user_usec 1",
            2.0 * n,
        )

    expected = {"cores_used": 0.5, "busy_percent": 80, "steal_percent": 30, "cpu_wait_percent": 75}
    assert read(2).since(read(1), "a") == sample("a", (2, 4), io_wait_percent=10, **expected)


@pytest.mark.parametrize(("references", "speed_percent"), [(2, 50), (0.5, 200), (0, None)])
def test_speed_of_this_computer_is_sampled(monkeypatch, references, speed_percent):
    clock = itertools.count(step=references * core_speed.REFERENCE_S)
    monkeypatch.setattr(core_speed.time, "thread_time", lambda: next(clock))
    samples = []
    with pressure.record_pressure({}, samples.append):
        pass
    poll("a sample", lambda: samples, timeout_s=30, interval_s=0.05)
    assert {one.speed_percent for one in samples} == {speed_percent}


def test_machines_are_sampled_and_a_refused_login_is_not_repeated(monkeypatch, tmp_path):
    monkeypatch.setattr(pressure, "INTERVAL_S", 0.05)
    monkeypatch.setattr(pressure, "RECONNECT_S", 0.0)
    samples, logins = [], tmp_path / "logins"
    commands = {
        "here": ("bash", "-c", pressure.SCRIPT),
        "reboots": ("sh", "-c", "for n in 1 2; do read _; echo ctxt $n; done"),
        "refuses": ("sh", "-c", f"echo >> {logins}"),
    }
    with pressure.record_pressure(commands, samples.append):
        poll(
            "samples",
            lambda: all([one.machine for one in samples].count(name) > 3 for name in ("here", "reboots")),
            timeout_s=30,
            interval_s=0.05,
        )
    assert {one.machine: one.is_local for one in samples} == {"": True, "here": True, "reboots": False}
    assert logins.read_text() == "\n"


def test_logs_have_the_warnings_kills_and_http_errors_of_that_time_and_no_secret(tmp_path, monkeypatch):
    (tmp_path / "journalctl").write_text(
        "#!/bin/sh\ncase $* in *warning) ;; *) echo 'failed: password-1234'; echo fine;; esac"
    )
    (tmp_path / "journalctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(logs.Redactor, "of", lambda _: logs.Redactor(["password-1234"]))
    monkeypatch.setenv("TZ", "EET-2")
    monkeypatch.setattr(logs, "POD_LOGS", str(tmp_path / "pods"))
    (container := tmp_path / "pods/site_wordpress-a_1f-2e/wordpress").mkdir(parents=True)
    for file, time, status in (
        ("0.log.19700101-020200", "01:00", 503),
        ("0.log.19700101-020200", "01:50", 503),
        ("0.log", "02:05", 200),
        ("0.log", "02:10", 503),
        ("0.log", "05:00", 500),
    ):
        request = rf'"GET /?key=private\" HTTP/1.1" {status} 503 "-" "x HTTP/1.1\" 502 "'
        with (container / file).open("a") as log:
            print(f"1970-01-01T02:{time}.5+02:00 stdout F 192.0.2.7 - - [01/Jan/1970] {request}", file=log)

    def check(machine, script, **_):
        if machine.name != WORKER:
            raise Unreachable("no route")
        return subprocess.check_output(["sh", "-c", script], text=True)

    events = [
        {
            "eventTime": f"1970-01-01T00:0{minute}:00.5Z",
            "involvedObject": {"kind": "Pod", "name": name},
            "type": kind,
            "reason": reason,
        }
        for minute, name, kind, reason in (
            (0, "earlier", "Warning", "Unhealthy"),
            (2, "then", "Warning", "Unhealthy"),
            (2, "killed", "Normal", "Killing"),
            (2, "pulled", "Normal", "Pulled"),
            (5, "later", "Warning", "Unhealthy"),
        )
    ]

    def list_events(selector):
        fields = dict(term.split("=") for term in selector.split(","))
        return [event for event in events if fields.items() <= event.items()]

    logs.save_logs(SimpleNamespace(environment=load("lab"), shell=Mock(check=check)), list_events, (100, 130), tmp_path)
    text = (tmp_path / LOGS).read_text()
    assert [line.split()[2] for line in text.splitlines() if "Z Pod " in line] == ["killed:", "then:"]
    responses = "1970-01-01T02:01:50+0200 Pod wordpress-a: HTTP 503, count 2, last at 1970-01-01T02:02:10+0200"
    assert f"== logs of {WORKER}\nfailed: (hidden)\n{responses}\n\n" in text
    assert "== logs of srv-nfs01\nnot read: Unreachable" in text


@pytest.fixture
def server():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(self.server.response)

    with run_server(ThreadingHTTPServer(("127.0.0.1", 0), Handler)) as running:
        yield running


def test_probe_records_who_answered_also_for_a_failure(server):
    server.response = b"HTTP/1.0 503 No\r\nx-cache: stale\r\nX-Cache-Name: c\r\nX-Replica: w\r\nAge: 7\r\n\r\n"
    result = run_probe(PageProbe(service="vip", host="127.0.0.1", port=server.server_port, timeout_s=30), 0)
    assert (result.ok, result.status, result.cache, result.replica, result.age_s) == (False, 503, "c", "w", 7)


def test_time_in_which_a_cdn_answered_was_not_measured(server):
    server.response = b"HTTP/1.0 200 OK\r\nCF-Cache-Status: STALE\r\n\r\n"
    probe = UrlProbe(
        service="", host="127.0.0.1", port=server.server_port, authority="a", past_cache=True, timeout_s=30
    )
    finding = evaluate(record(losses=[Loss(SITE, 0.2, 60, how="like", like=run_probe(probe, 0))])).finding
    assert finding.verdict is Verdict.INCONCLUSIVE
    assert "a cache in front of the site answered (cf-cache-status: STALE)" in finding.reason


@pytest.mark.parametrize(
    ("header", "is_stored"),
    [
        *((one, True) for one in ("X-Cache: TCP_HIT", "Cache-Status: Edge; hit", "X-Proxy-Cache: UPDATING", "Age: 11")),
        *((one, False) for one in ("CF-Cache-Status: DYNAMIC", "X-Cache: MISS from white", "Age: 0", "Age: x")),
        ("Cache-Control: stale-if-error=60", False),
    ],
)
def test_stored_responses_are_known_by_their_headers(header, is_stored):
    assert bool(explain_stored(dict([header.split(": ")]))) is is_stored


def test_pending_writes_to_the_api_never_share_an_object(monkeypatch):
    data = dict.fromkeys(("certificate-authority-data", "client-certificate-data", "client-key-data"), "")
    cluster = Mock(kubeconfig={"users": [{"user": data}], "clusters": [{"cluster": data}]})
    monkeypatch.setattr(ApiProbe, "_exchange", exchange := Mock(return_value=(Mock(status=200), b"")))
    _, writing = services._api_probes(load("lab"), cluster)
    for _ in range(writing.pending_max):
        writing.check()
    sent = {call.args[1].rpartition("/")[2]: json.loads(call.args[2])["metadata"] for call in exchange.call_args_list}
    assert len(sent) == writing.pending_max
    assert sent == {name: services.describe_config_map(name)["metadata"] for name in services.CONFIG_MAPS}
