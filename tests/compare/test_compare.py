"""`haproof compare`, on what `chaos run`, certifications and load tests leave; only the target is made up."""

import json
import shutil
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import count
from pathlib import Path
from threading import Event
from types import SimpleNamespace

import pytest
from markdown_it import MarkdownIt
from typer.testing import CliRunner

from certificate.output import page
from certificate.record import Record
from chaos import baseline, commands
from chaos.evaluation import report
from chaos.record.history import FILE, Aborted, Phase, StateChange
from clients.local_state import State
from common.verdict import NotTested
from haproof.commands.main import app
from nightly.runs import Commands
from provisioning.session import Session
from results.redaction import Redactor
from results.timers import TIMERS, Timers
from tests.support.drill_records import Loss, create_record, load

SAMPLES = Path(__file__).parents[1] / "samples"
DOUBLED = '[kubernetes.controller_manager]\nnode-monitor-grace-period = "80s"\n'


def invoke(*words):
    return CliRunner().invoke(app, [*map(str, words)], catch_exceptions=False)


def compare(before="before", after="after"):
    result = invoke("compare", before, after, "--json")
    answer = json.loads(result.stdout)
    return result.exit_code, answer, {row["name"]: row["result"] for row in answer.get("figures", ())}


@cache
def record_outage(outage_s, *losses):
    losses = (Loss(("vip",), 0.2, outage_s, (1, 3)), *losses)
    return create_record("worker-power", losses, services=("vip", "write/post")).events


@pytest.fixture
def drill(tmp_path, monkeypatch):
    """Runs `chaos run worker-power` once for each of the records or errors that it gets."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    times = (datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=number) for number in count())
    target = SimpleNamespace(records=[], timers=Timers(), kubelet="v1.30.1", started=[], interrupted=False)

    @contextmanager
    def lock_target(*_):
        yield Session(load("lab"), State(tmp_path)), None

    def create_run(_session, _healer, planned, seed, folder, *_):
        def run():
            target.started.append((planned.name, seed))
            if isinstance(events := target.records.pop(0), Exception):
                raise events
            header = events[0].model_copy(update={"began": next(times)})
            lines = (header, StateChange(subject=TIMERS, state=str(target.timers), at_s=0), *events[1:])
            (folder / FILE).write_text("".join(f"{line.model_dump_json()}\n" for line in lines))

        return SimpleNamespace(run=run, interrupted=target.interrupted)

    def run(out, *records, edit="", words=("worker-power",)):
        Path("my.toml").write_text(f'extends = ["lab"]\n{edit}')
        target.records = [record_outage(one) if isinstance(one, int) else one for one in records]
        options = [f"--runs={len(records) // len(words)}", "--env=my.toml", "--chaos=lab", "--seed=1", f"--out={out}"]
        return invoke("chaos", "run", *words, *options)

    monkeypatch.setattr(commands, "_lock_target", lock_target)
    monkeypatch.setattr(commands, "DrillRun", create_run)
    monkeypatch.setattr(commands, "datetime", SimpleNamespace(now=lambda _: next(times)))
    monkeypatch.setattr(report, "render_svg", lambda *_: "")
    monkeypatch.setattr(page, "render_drill", lambda *_: "")
    monkeypatch.setattr(baseline, "list_components", lambda _: {"kubelet": lambda: target.kubelet})
    read_file = cache(lambda _text, read=baseline.read_file: read("my.toml", Redactor()))  # that takes longest
    monkeypatch.setattr(baseline, "read_file", lambda env, _: read_file(Path(env).read_text()))
    run.target = target
    return run


@pytest.mark.slow
def test_longer_grace_period_is_worse_and_named(drill):
    assert drill("before", 22, 25, 19).exit_code == 0
    drill.target.timers, drill.target.kubelet = Timers(node_grace_s=80), "v1.30.2"
    after = drill("after/lab-nights", 43, 46, 43, edit=DOUBLED)
    assert (after.exit_code, "slower than before the file was edited: worker-power" in after.stdout) == (0, True)
    result = invoke("compare", "before", "after", "--markdown=summary.md", "--junit=junit.xml")
    lines = result.stdout.splitlines()
    assert '<failure message="worse: ' in Path("junit.xml").read_text()
    assert (result.exit_code, max(map(len, lines)) <= 80) == (1, True)
    assert lines[:2] == ["Worse.", "Before: 3 drills. After: 3 drills."]
    assert lines[-8:] == [
        "File:",
        '  kubernetes.controller_manager.node-monitor-grace-period: not set -> "80s"',
        "",
        "Versions:",
        "  kubelet: v1.30.1 -> v1.30.2",
        "",
        "Timers:",
        "  node-monitor-grace-period: 40 s -> 80 s",
    ]
    assert "| `worker-power: site, LAN unavailable, s` | " in Path("summary.md").read_text()
    code, answer, _ = compare("after", "before")
    assert (code, answer["result"]) == (0, "better")


def test_unchanged_runs_are_no_change(drill):
    drill("before", 22, 25, 19)
    assert "slower" not in drill("after", 25, 22, 25).stdout
    code, answer, results = compare()
    assert (code, answer["changes"]) == (0, {"file": [], "versions": [], "timers": []})
    assert set(results.values()) == {"the same"}
    assert all(file.stat().st_mode & 0o077 == 0 for file in Path("after").glob("*/*/*"))


def test_night_reads_what_its_drill_found_slower(drill):
    drill("out/nights", 22, 25, 19)
    assert Commands("my.toml", "lab").read_slower("worker-power") == ""
    drill("out/nights", 43)
    assert Commands("my.toml", "lab").read_slower("worker-power").startswith("slower than before: worker-power: ")


def test_one_run_leaves_a_doubt_and_says_how_many_settle_it(drill):
    drill("before", 22)
    drill("after", 34)
    result = invoke("compare", "before", "after")
    assert (result.exit_code, "May be worse." in result.stdout) == (3, True)
    assert "on each side would settle the doubt." in result.stdout


def test_lost_write_is_worse_at_once_and_ends_the_series(drill):
    drill("before", 22)
    after = drill("after", record_outage(22, Loss(("write/post",), 1, 3, how="lost")), 22, 22)
    assert (after.exit_code, "2 of 3 runs did not start" in after.stderr) == (1, True)
    code, _, results = compare()
    assert (code, results["worker-power: writes lost or damaged, incidents"]) == (1, "worse")


@pytest.mark.parametrize(("failed", "code"), [(False, 3), (True, 1)])
def test_outage_that_a_stop_has_cut_short_is_not_better(drill, failed, code):
    drill("before", 43, 46, 43)
    events = [one for one in record_outage(19) if not isinstance(one, Phase) or one.name in ("steady", "fault")]
    drill("after", (*events, Aborted(reason="stopped", failed=failed, at_s=80)))
    found, _, results = compare()
    assert (found, results["worker-power: vip away, s"]) == (code, "not comparable")


def test_series_goes_on_after_a_drill_that_is_not_tested_but_not_after_ctrl_c(drill):
    result = drill("out", 22, NotTested("no such machine"), 22, 22, words=("worker-power", "sql-power"))
    assert (result.exit_code, "sql-power is not tested: no such machine" in result.stderr) == (3, True)
    assert drill.target.started == [("worker-power", 1), ("sql-power", 1), ("worker-power", 2), ("sql-power", 2)]
    drill.target.interrupted = True
    drill("out", 22, 22)
    assert len(drill.target.started) == 5


def test_misspelt_drill_stops_a_series_before_its_first(drill):
    result = drill("out", 22, 22, words=("worker-power", "sql-powr"))
    assert (result.exit_code, drill.target.started) == (2, [])


def test_damaged_history_and_silent_components_change_no_result(drill, monkeypatch):
    drill("before", 22)
    Path("state/haproof/history.sqlite").write_text("no database" * 100)
    released = Event()
    monkeypatch.setattr(baseline, "list_components", lambda _: {"kubelet": lambda: 1 / 0, "etcd": released.wait})
    monkeypatch.setattr(baseline, "VERSIONS_TIMEOUT_S", 0.05)
    after = drill("after", 22)
    released.set()
    assert (after.exit_code, "not compared with earlier runs" in after.stderr) == (0, True)
    assert compare()[1]["changes"]["versions"] == []


def test_text_of_the_file_stays_text_and_its_secrets_are_hidden(drill):
    drill("before", 22)
    title = r"`` <img src=x> @all | [a](b)\n# \u001b[2J"
    backup = 'repository = "rest:https://me:Hidden-0123456789@backup.example.org"'
    drill("after", 22, edit=f'[wordpress]\ntitle = "{title}"\n[backup]\n{backup}\n')
    text = invoke("compare", "before", "after", "--markdown=summary.md").stdout
    page = MarkdownIt().enable("table").render(Path("summary.md").read_text())
    assert "<code>&quot;`` &lt;img src=x&gt; @all | [a](b)\\n# \\u001b[2J&quot;</code>" in page
    assert ("\x1b" in text, "backup.repository" in text) == (False, True)
    assert not any(b"Hidden-0123" in file.read_bytes() for file in Path("after").glob("*/*/*"))


def write_certificate(folder, drill_folder, **changes):
    record = Record.read(SAMPLES / "certificate-4")
    shutil.copytree(drill_folder, folder / "drills/worker-power")
    scenario = record.scenarios[0].model_copy(update={"evidence": ("drills/worker-power/verdict.json",)})
    changes = {"scenarios": (scenario,), "figures": {"A check: took, s": 1.0}, **changes}
    (folder / "certificate.json").write_text(record.model_copy(update=changes).model_dump_json())
    (folder.parent / "latest").symlink_to(folder.name)


def test_certificates_are_compared_by_their_drills(drill):
    drill("drills", 7, 43)
    first, second = sorted(Path("drills/lab").iterdir())
    write_certificate(Path("before/1"), first, settings={"wordpress.replicas": "3"})
    write_certificate(Path("after/1"), second, settings={"wordpress.replicas": "2"})
    code, answer, results = compare("before", "after/latest/certificate.json")
    assert (code, answer["before"], results["worker-power: vip away, s"]) == (1, ["before/1"], "worse")
    assert answer["changes"]["file"] == [{"name": "wordpress.replicas", "before": ["3"], "after": ["2"]}]
    assert "A check: took, s" not in results


def test_other_scenario_with_the_same_name_is_not_comparable(drill):
    drill("before", 22)
    drill("after", (*record_outage(22), StateChange(subject="scenario", state="for 5 seconds", at_s=0)))
    code, answer, _ = compare()
    assert (code, {row["reason"] for row in answer["figures"]}) == (3, {"the runs differ in: scenario"})


@pytest.mark.parametrize("sample", [f"{kind}-{number}" for kind in ("certificate", "format") for number in range(1, 5)])
def test_results_of_earlier_versions_are_the_same_as_their_copy(sample, tmp_path):
    shutil.copytree(SAMPLES / sample, tmp_path / "copy")
    _, answer, results = compare(SAMPLES / sample, tmp_path / "copy")
    assert (set(results.values()), answer["changes"]["file"]) == ({"the same"}, None)


def copy_capacity(folder, factor=1.0, misses="p95 is too high", **header):
    result = json.loads((SAMPLES / "format-4/capacity/capacity.json").read_text())
    trial = result["searched"][0]["trials"][0]
    trials = [trial | {"rate": factor * rate, "misses": why} for rate, why in ((40, ""), (45, misses)) for _ in "12"]
    searched = [{"condition": "all is well", "trials": trials}]
    folder.mkdir()
    (folder / "capacity.json").write_text(
        json.dumps(result | {"header": result["header"] | header, "searched": searched})
    )
    return folder


@pytest.mark.parametrize(
    ("changes", "code", "result"),
    [
        ({}, 0, "the same"),
        ({"factor": 0.5}, 1, "worse"),
        ({"factor": 2}, 0, "better"),
        ({"factor": 0.5, "misses": ""}, 3, "not comparable"),  # at least 22.5 may be more than 40
        ({"objective": {"p95_ms": 1.0}}, 3, "not comparable"),
    ],
)
def test_capacity(tmp_path, changes, code, result):
    found, _, results = compare(copy_capacity(tmp_path / "before"), copy_capacity(tmp_path / "after", **changes))
    assert (found, results) == (code, {"capacity: all is well, visitors/s": result})


def test_load_tests_at_other_rates_are_not_comparable(tmp_path):
    header, *lines = (SAMPLES / "format-4/load/record.jsonl").read_text().splitlines()
    (tmp_path / "record.jsonl").write_text(
        "\n".join([json.dumps(json.loads(header) | {"segments": [[9, 9, 9]]}), *lines])
    )
    code, answer, _ = compare(SAMPLES / "format-4/load", tmp_path)
    assert (code, {row["reason"] for row in answer["figures"]}) == (3, {"the runs differ in: rate or duration"})


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("notes.txt", "", "has no certificate, drill or load test"),
        ("verdict.json", "{", "is damaged"),
        ("verdict.json", "[]", "is damaged"),
        ("verdict.json", "{}", "is damaged"),
        ("verdict.json", '{"format": 99}', "upgrade haproof"),
        ("history.jsonl", "x\n", "line 1 is not an event"),
        ("certificate.json", "{}", "certificate.json: environment"),
        ("capacity.json", "{}", "capacity.json: header"),
        ("record.jsonl", "", "expected a header"),
    ],
)
def test_unreadable_result_is_one_error(tmp_path, name, content, message):
    (tmp_path / name).write_text(content)
    code, answer, _ = compare(SAMPLES / "format-4/load", tmp_path)
    assert (code, message in answer["error"]) == (2, True)


def test_wrong_arguments_are_one_error(tmp_path):
    load_test = SAMPLES / "format-4/load"
    for words, message in (
        ((tmp_path / "missing", load_test), "is no folder"),
        ((load_test.parent, load_test), "is in BEFORE and in AFTER"),
        ((SAMPLES / "format-3/load", load_test, "--markdown", tmp_path), "--markdown: cannot write"),
    ):
        result = invoke("compare", *words)
        assert (result.exit_code, message in result.stderr, result.stdout) == (2, True, "")
