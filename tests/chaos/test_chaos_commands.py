"""`haproof chaos`: preconditions, exit codes, and the processes that a drill starts."""

import json
import os
import pwd
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import FunctionType, ModuleType, SimpleNamespace
from typing import cast
from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from chaos import commands
from chaos.evaluation import command as judge
from chaos.evaluation import readings, report
from chaos.evaluation.outages import find_all_outages
from chaos.faults import healer
from chaos.faults.journal import HealFailed, Journal
from chaos.faults.kinds import PendingHeal
from chaos.record.history import FILE
from chaos.record.probe import ProbePlan, TcpProbe
from chaos.record.recorder import RecorderFailed, start_recorder
from chaos.record.sql import SiteDatabase
from chaos.record.workload import EditorLogin, RowWriter, WritePlan
from clients.local_state import EnvironmentLocked, State
from common.cpu_priority import prioritize_session
from common.poll import NotYet, poll
from haproof.commands.chaos import app
from provisioning.session import Session
from results.timers import Timers
from tests.chaos.test_chaos_fault import ENVIRONMENT, FACTS, create_programs
from tests.chaos.test_chaos_judgement import budget, history, power_cut, probes, to_text


def run_command(*arguments: str) -> tuple[int, str]:
    result = CliRunner().invoke(app, arguments)
    return result.exit_code, re.sub(r"\s+", " ", result.output)


def set_chaos_allowed(monkeypatch: pytest.MonkeyPatch, *, allowed: bool) -> None:
    """Let commands open an environment with this permission; connecting to its target fails the test."""
    environment = ENVIRONMENT.model_copy(update={"chaos": ENVIRONMENT.chaos.model_copy(update={"allowed": allowed})})
    monkeypatch.setattr(commands, "open_session", lambda _: SimpleNamespace(environment=environment))


RUN = ("run", "worker-power")


@pytest.mark.parametrize(
    ("arguments", "allowed", "reason"),
    [
        (RUN, True, "Missing option '--chaos'"),
        ((*RUN, "--chaos", "seed"), True, "--chaos says “seed”, and the environment is lab"),
        ((*RUN, "--chaos", "lab"), False, "chaos.allowed is false in the environment lab"),
        (("storm", "--chaos", "seed"), True, "--chaos says “seed”, and the environment is lab"),
        (("storm", "--chaos", "lab"), False, "chaos.allowed is false in the environment lab"),
        (("run", "worker-powr", "--chaos", "lab"), True, "no drill is called “worker-powr”; did you mean worker-power"),
    ],
)
def test_fault_commands_need_permission(
    arguments: Sequence[str], allowed: bool, reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_chaos_allowed(monkeypatch, allowed=allowed)
    code, output = run_command(*arguments)
    assert code == commands.ERROR_EXIT
    assert reason in output


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (("kublet stopped", "worker"), "did you mean kubelet stopped"),
        (("kubelet stopped", "workr"), "no target is called “workr”; did you mean worker"),
        (("partition", "data node"), "a partition needs --peers"),
        (("kubelet stopped", "srvk8s-worker04"), "did you mean srvk8s-worker0"),
    ],
)
def test_misspelt_fault_or_target_gets_suggestion(
    arguments: Sequence[str], reason: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    @contextmanager
    def fake_context(*_: object) -> Iterator[None]:
        yield

    set_chaos_allowed(monkeypatch, allowed=True)
    session = SimpleNamespace(environment=ENVIRONMENT, state=None, cluster=None, locked=fake_context)
    monkeypatch.setattr(commands, "open_session", lambda _: session)
    monkeypatch.setattr(commands, "start_healer", fake_context)
    monkeypatch.setattr(commands, "TargetState", lambda *_: SimpleNamespace(roles=lambda: FACTS))
    code, output = run_command("strike", *arguments, "--chaos", ENVIRONMENT.name)
    assert (code, reason in output) == (commands.ERROR_EXIT, True), output


def test_dry_run_prints_faults_and_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    session = SimpleNamespace(environment=ENVIRONMENT, cluster=None)  # without state, there is no lock and no journal
    monkeypatch.setattr(commands, "open_session", lambda _: session)
    monkeypatch.setattr(commands, "TargetState", lambda *_: SimpleNamespace(roles=lambda: FACTS, timers=Timers))
    code, output = run_command("run", "sql-power", "--chaos", "lab", "--seed", "7", "--dry-run")
    assert code == 0, output
    assert "power cut: srvdbm-sql01, for 15 s" in output
    assert "Nothing was changed. To run it: haproof chaos run sql-power --env lab --chaos lab --seed 7" in output


def test_faults_command_lists_faults_and_targets() -> None:
    code, output = run_command("faults")
    assert (code, "etcd frozen" in output, "worker with a replica" in output) == (0, True, True)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A folder with the history of a passed drill."""
    (tmp_path / FILE).write_text(to_text(history(power_cut(), probes("vip"), budget(7, during_fault_s=0))))
    return tmp_path


FAIL = Mock(side_effect=KeyError("no such service"))


@pytest.mark.parametrize(("module", "function"), [(readings, find_all_outages), (judge, report.print_result)])
def test_failed_evaluation_is_inconclusive_with_reason(
    module: ModuleType, function: FunctionType, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert run_command("judge", str(folder))[0] == 0
    monkeypatch.setattr(module, function.__name__, FAIL)
    code, output = run_command("judge", str(folder))
    assert code == 3
    assert "inconclusive: " in output
    assert "KeyError: 'no such service'" in output


def test_verdict_is_written_before_picture(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A drill whose picture fails does not pass."""

    @contextmanager
    def lock_target(*_: object) -> Iterator[object]:
        yield Session(ENVIRONMENT, State(folder)), None

    monkeypatch.setattr(report, "render_svg", FAIL)
    monkeypatch.setattr(commands, "_lock_target", lock_target)
    monkeypatch.setattr(commands, "DrillRun", lambda *_: SimpleNamespace(run=lambda: None, interrupted=False))
    monkeypatch.setattr(commands, "write_report", lambda _: report.write_report(folder))
    code, output = run_command(*RUN, "--chaos", "lab")
    assert (code, "inconclusive: KeyError" in output) == (3, True)
    assert json.loads((folder / report.VERDICT).read_text())["verdict"] == "proven"


def test_judge_command_prints_formulas_only_when_verbose(folder: Path) -> None:
    code, output = run_command("judge", str(folder))
    assert (code, output.startswith("Visitors were without the site for 6.0 s of 7 s allowed. d on lab")) == (0, True)
    assert "site, LAN 6.0 s of 7 s - passed" in output
    assert "4 x 1.5 s" not in output
    assert (
        "site, LAN (vip): 7 s allowed: 4 x 1.5 s 5.99 s ± 0.10 s from 12.0 s"
        in run_command("judge", str(folder), "-v")[1]
    )


# Recorders and the healer


def test_recorder_that_cannot_write_fails(tmp_path: Path) -> None:
    (tmp_path / "probes.jsonl").touch()

    def run_until_exit() -> None:
        with start_recorder("chaos.record.probe", tmp_path / "probes.jsonl") as recorder:
            recorder.send_plan(ProbePlan(probes=(TcpProbe(service="x", host="127.0.0.1", port=1),)))
            recorder.process.wait(30)

    with pytest.raises(RecorderFailed, match=r"chaos.record.probe failed with exit code 1"):
        run_until_exit()


def test_recorder_that_cannot_start_is_reported(tmp_path: Path) -> None:
    def send_plan_after_exit() -> None:
        with start_recorder("chaos.no_such", tmp_path / "f.jsonl") as recorder:
            recorder.process.wait(30)
            recorder.send_plan(ProbePlan(probes=(TcpProbe(service="x", host="127.0.0.1", port=1),)))

    with pytest.raises(RecorderFailed, match=r"chaos.no_such exited before it started its work"):
        send_plan_after_exit()


@pytest.mark.parametrize("module", ["chaos.record.probe", "chaos.record.workload"])
def test_recorder_without_plan_exits_cleanly(module: str, tmp_path: Path) -> None:
    """A recorder gets no plan when its drill does not start."""
    with start_recorder(module, tmp_path / "f.jsonl") as recorder:
        assert os.getpgid(recorder.process.pid) != os.getpgid(0), "Ctrl-C would interrupt the recorder while it starts"
    assert not (tmp_path / "f.jsonl").exists()


@pytest.mark.skipif(
    sys.platform != "linux" or os.geteuid() != 0 or not Path("/proc/self/autogroup").exists(),
    reason="needs Linux with autogroups, and root",
)
@pytest.mark.parametrize("module", ["chaos.record.probe", "chaos.record.workload"])
def test_recorder_has_priority_over_other_sessions(module: str, tmp_path: Path) -> None:
    """The sessions of other programs, such as this test, do not change."""
    own_group = Path("/proc/self/autogroup").read_text()
    with start_recorder(module, tmp_path / "f.jsonl") as recorder:
        group = Path(f"/proc/{recorder.process.pid}/autogroup")

        def has_priority() -> bool:
            if not (text := group.read_text()).endswith(" nice -10\n"):
                raise NotYet(text)
            return True

        poll("the priority of the recorder's session", has_priority, timeout_s=30, interval_s=0.05)
    prioritize_session()
    assert Path("/proc/self/autogroup").read_text() == own_group


DATABASE = SiteDatabase(host="127.0.0.1", port=1, user="u", password="p", schema_name="d")
PLANS = {
    "chaos.record.probe": ProbePlan(probes=(TcpProbe(service="x", host="127.0.0.1", port=1),)),
    "chaos.record.workload": WritePlan(
        editor=EditorLogin(url="http://127.0.0.1:1", user="u", password="p"),
        writers=(
            RowWriter(database=DATABASE, table="t", interval_s=0.05),
            RowWriter(database=DATABASE, table="t", interval_s=600),
        ),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("module", PLANS)
def test_recorder_exits_when_disk_is_full(module: str, tmp_path: Path) -> None:
    """The file size limit acts as a full disk; the pipe stays open."""
    script = f"ulimit -f 4; exec {sys.executable} -m {module} {tmp_path / 'f.jsonl'}"
    with subprocess.Popen(["bash", "-c", script], stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdin
        assert process.stderr
        process.stdin.write(PLANS[module].model_dump_json() + "\n")
        process.stdin.flush()
        assert process.wait(60) == 1
        assert "earlier lines are kept" in process.stderr.read()
    assert (tmp_path / "f.jsonl").stat().st_size >= 4000


def replace_healer(folder: Path, script: str, monkeypatch: pytest.MonkeyPatch) -> None:
    create_programs(folder, listener=script)
    monkeypatch.setattr(healer, "sys", SimpleNamespace(executable=f"{folder}/listener", stderr=sys.stderr))


@pytest.mark.parametrize(("pending", "command"), [([], "done\n"), ([PendingHeal("power cut", 111)], "heal\n")])
def test_healer_gets_heal_command_only_when_faults_are_pending(
    pending: list[PendingHeal], command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replace_healer(tmp_path, f"head -n 1 > {tmp_path}/command", monkeypatch)
    state = State(tmp_path)
    with healer.start_healer(state, "lab"):
        Journal(state.journal_file).add(pending)
    assert (tmp_path / "command").read_text() == command


def test_healer_lacks_the_variable_by_which_github_kills_a_cancelled_job(tmp_path, monkeypatch):
    monkeypatch.setenv("RUNNER_TRACKING_ID", "job")
    monkeypatch.setenv("A_SECRET", "needed")
    replace_healer(tmp_path, f'echo "$RUNNER_TRACKING_ID,$A_SECRET" > {tmp_path}/variables', monkeypatch)
    with healer.start_healer(State(tmp_path), "lab"):
        pass
    assert (tmp_path / "variables").read_text() == ",needed\n"


def test_healer_continues_after_drill_exits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    replace_healer(tmp_path, "exec tail -f /dev/null", monkeypatch)
    monkeypatch.setattr(healer, "HEAL_TIMEOUT_S", 0.2)
    state = State(tmp_path)
    with healer.start_healer(state, "lab") as process:
        Journal(state.journal_file).add([PendingHeal("power cut", 111)])
    try:
        assert process.poll() is None
        assert f"the healer keeps trying, see {tmp_path}/healer.log" in capsys.readouterr().err
    finally:
        process.kill()
        process.wait()


@pytest.mark.parametrize("systemd_works", [True, False])
def test_healer_runs_in_own_systemd_scope(systemd_works: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a scope of its own, the healer would stop with its drill: systemd kills all processes of a cgroup."""
    script = f'''echo "$*" >> {tmp_path}/scoped; while [ "$1" != -- ]; do shift; done; shift; exec "$@"'''
    create_programs(tmp_path, **{"systemd-run": script if systemd_works else "exit 1"})
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    replace_healer(tmp_path, f"head -n 1; echo $$ > {tmp_path}/pid", monkeypatch)
    with healer.start_healer(State(tmp_path), "lab") as process:
        pass
    assert (tmp_path / "pid").read_text() == f"{process.pid}\n"
    if systemd_works:
        last_command = (tmp_path / "scoped").read_text().splitlines()[-1]
        assert last_command.endswith(
            f"--scope --quiet --collect -- {tmp_path}/listener -m chaos.faults.healer --env lab"
        )


@pytest.mark.parametrize("lingers", [True, False])
def test_user_whose_healer_stops_at_logout_is_warned(
    lingers: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    create_programs(tmp_path, **{"systemd-run": 'while [ "$1" != -- ]; do shift; done; shift; exec "$@"'})
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    replace_healer(tmp_path, "head -n 1", monkeypatch)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(healer, "LINGER", tmp_path)
    if lingers:
        (tmp_path / pwd.getpwuid(os.getuid()).pw_name).touch()
    with healer.start_healer(State(tmp_path), "lab"):
        pass
    assert ("loginctl enable-linger" in capsys.readouterr().err) is not lingers


def test_computer_stays_awake_until_healer_exits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    script = f"echo awake > {tmp_path}/state; cat; echo may sleep > {tmp_path}/state"
    create_programs(tmp_path, **{"systemd-inhibit": script})
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    with healer.prevent_sleep():
        poll("the computer to be kept awake", (tmp_path / "state").exists, timeout_s=10, interval_s=0.05)
        assert (tmp_path / "state").read_text() == "awake\n"
    assert (tmp_path / "state").read_text() == "may sleep\n"


HEALER = """
import sys
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from chaos.faults import healer
from chaos.faults.journal import Journal
from clients.local_state import State
state = State(Path(sys.argv[1]))
@contextmanager
def locked(doing, force):
    with state.locked(doing):
        yield True
healer.recall_any = lambda _: SimpleNamespace(state=state, locked=locked)
healer.delete_leftovers = lambda _: None
healer.read_marks = lambda _: []
healer.PAUSE_MIN_S = 0.1
Journal.heal = lambda *_: ["power cut of a machine"]
healer.main(["--env", "lab"])
"""


@pytest.mark.slow
def test_healer_waits_for_lock_only_after_its_drill_died(tmp_path: Path) -> None:
    """The next drill undoes the faults before it starts. After that, the journal has only the faults of that drill."""
    state = State(tmp_path)

    def start_process() -> "subprocess.Popen[str]":
        return subprocess.Popen([sys.executable, "-c", HEALER, str(tmp_path)], stdin=subprocess.PIPE, text=True)

    with state.locked("a drill"):
        with start_process() as process:
            assert process.stdin
            process.stdin.write(healer.HEAL)
            process.stdin.flush()
            assert process.wait(60) == 0
        assert "power cut of a machine, by the healer at" in state.heal_report.read_text()
        state.heal_report.unlink()
        orphaned = start_process()
        assert orphaned.stdin
        orphaned.stdin.close()
        with pytest.raises(subprocess.TimeoutExpired):
            orphaned.wait(5)
    assert orphaned.wait(60) == 0
    assert state.heal_report.exists()


def create_session(state: State) -> Session:
    """Return a session whose lock is always free."""
    return cast(
        Session, SimpleNamespace(state=state, environment=ENVIRONMENT, locked=lambda *_, **__: nullcontext(True))
    )


def test_healer_keeps_data_of_drill_on_another_computer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    deleted = list[str]()
    monkeypatch.setattr(healer, "delete_leftovers", lambda _: deleted.append("posts"))
    monkeypatch.setattr(Journal, "heal", lambda *_: ["power cut of a machine"])
    session = create_session(State(tmp_path))
    assert healer.heal_all(session, lambda: nullcontext(False)) == ["power cut of a machine"]
    assert deleted == []
    assert healer.heal_all(session, lambda: nullcontext(True)) == ["power cut of a machine"]
    assert deleted == ["posts"]


def test_healer_retries_and_logs_each_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    state, attempts = State(tmp_path), iter(range(3))
    journal, session = Journal(state.journal_file), create_session(state)
    journal.add([PendingHeal("power cut", 111)])

    def undo(*_: object) -> str:
        return "the storage is locked" if next(attempts, None) is not None else ""

    monkeypatch.setattr("chaos.faults.journal._undo", undo)
    monkeypatch.setattr(healer, "delete_leftovers", lambda _: None)
    monkeypatch.setattr(healer, "HEAL_TIMEOUT_S", 0.0)
    monkeypatch.setattr(healer, "PAUSE_MIN_S", 0.01)
    with pytest.raises(HealFailed, match=r"the storage is locked$"):
        healer.heal_now(session)
    logs = list[str]()

    @contextmanager
    def lock() -> Iterator[bool]:
        logs.append(journal.log.read_text() if journal.log.exists() else "")
        yield True

    assert healer.heal_all(session, lock) == ["power cut of srvk8s-master01"]
    assert logs[0] == ""
    assert "UTC: HealFailed: the storage is locked" in logs[-1]
    assert not journal.log.exists(), "nothing is pending any more"


def test_manual_heal_takes_no_lock_if_no_fault_is_pending(tmp_path: Path) -> None:
    """A timer runs it every minute; with the lock, it would keep a build from starting."""
    state = State(tmp_path)
    session = cast(Session, SimpleNamespace(state=state, locked=lambda doing, **_: state.locked(doing)))
    with state.locked("building"):
        assert healer.heal_now(session) == "no fault is pending\n"
        state.heal_report.write_text("healed: power cut of srvdbm01, by the healer\n")
        with pytest.raises(EnvironmentLocked):
            healer.heal_now(session)


def test_manual_heal_names_log_of_failed_healer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    state = State(tmp_path)
    journal = Journal(state.journal_file)
    journal.add([PendingHeal("power cut", 111)])
    journal.log.write_text("2026-12-17 03:00:00 UTC: HealFailed: the storage is locked\n")
    monkeypatch.setattr("chaos.faults.journal._undo", lambda *_: "the storage is locked")
    session = create_session(state)
    with pytest.raises(HealFailed) as error:
        healer.heal_now(session)
    assert str(error.value).endswith(f"earlier attempts of the healer: {journal.log}")
