"""Certificates: a run's verdict, its folder, the signature, and the comparison of runs."""

import hashlib
import json
import random
import re
import shutil
import tomllib
from base64 import b64decode
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from typer.testing import CliRunner

from certificate import versions
from certificate.history.archive import Archive
from certificate.history.figures import FRONT_PAGE, collect_drill_figures, collect_scenario_figures
from certificate.history.trend import Series, compare_figures
from certificate.output.attestation import FILE, PUBLIC_KEY, NotSigned, ensure_own_key, sign, verify
from certificate.output.evidence import Evidence, write_reports
from certificate.promises import Promise
from certificate.record import PromiseRecord, Record, ScenarioRecord, Software
from certificate.run.front_page import measure_front_page
from certificate.verdict import NOT_SELECTED, EvaluatedPromise, Outcome, decide_outcome, summarize_promises
from clients.ssh import CommandResult
from common.errors import ActionFailed
from common.redaction import HIDDEN
from common.verdict import Finding, Verdict
from environments.load import find_environment, load_environment
from environments.model import Environment, Machine
from environments.roles import Role
from haproof.commands.certificate import app
from results.drill_verdict import DrillVerdict
from results.redaction import Redactor
from tests.load.test_load_generator import site, url
from tests.support.neighbour import write_neighbour

PROVEN, REFUTED, INCONCLUSIVE = (
    Finding(Verdict.PROVEN),
    Finding(Verdict.REFUTED, "47 s of 40"),
    Finding(Verdict.INCONCLUSIVE, "no route"),
)
P2 = Promise(id="P2", text="Workers are redundant", layer="cluster", built=True)
P1 = Promise(id="P1", text="Masters are redundant", layer="cluster", built=True)
M1 = Promise(id="M1", text="Several hypervisors", layer="hypervisor", built=False, reason="not built")
STARTED = datetime(2026, 11, 23, 3, 0, tzinfo=UTC)
DRILL = {
    "drill": "worker-power",
    "command": "python -m chaos run worker-power --chaos lab --seed 3",
    "environment": "lab",
    "verdict": "proven",
    "reason": "",
    "faults": [],
    "redundant_s": 51.0,
    "layers": {
        "vip": {
            "verdict": "proven",
            "allowed_s": 47.0,
            "formula": "node grace period 40 s + 7 s",
            "outages": [{"length_s": 40.3, "error_s": 0.05}],
        },
        "sql": {"verdict": "proven", "allowed_s": None, "formula": None, "outages": []},
    },
}


FAILED_BY_DESIGN = EvaluatedPromise(
    P1, Finding(Verdict.REFUTED, "two are no majority", by_design=True), "two are no majority"
)
UNTESTED = EvaluatedPromise(P1, NOT_SELECTED)
PROVEN_PROMISE = EvaluatedPromise(P2, PROVEN)
UNBUILT_PROMISE = EvaluatedPromise(M1, Finding(Verdict.NOT_TESTED, "not built"))


@pytest.mark.parametrize(
    ("promises", "outcome", "summary"),
    [
        ([PROVEN_PROMISE, UNBUILT_PROMISE], Outcome.CERTIFIED, "1 of 2 promises tested, 1 not tested: M1"),
        ([FAILED_BY_DESIGN, PROVEN_PROMISE], Outcome.LIMITED, "2 of 2 promises tested, 1 failed by design: P1"),
        ([UNTESTED, PROVEN_PROMISE], Outcome.CHECKED, "1 of 2 promises tested, 1 not tested: P1"),
        (
            [FAILED_BY_DESIGN, EvaluatedPromise(P2, REFUTED)],
            Outcome.NOT_CERTIFIED,
            "2 of 2 promises tested, 1 failed: P2, 1 failed by design: P1",
        ),
        (
            [FAILED_BY_DESIGN, EvaluatedPromise(P2, INCONCLUSIVE)],
            Outcome.INCONCLUSIVE,
            "1 of 2 promises tested, 1 failed by design: P1, 1 inconclusive: P2",
        ),
        ([UNTESTED, UNBUILT_PROMISE], Outcome.INCONCLUSIVE, "0 of 2 promises tested, 2 not tested: P1, M1"),
        ([], Outcome.INCONCLUSIVE, "0 of 0 promises tested"),
    ],
)
def test_outcome_and_summary_follow_from_promises(
    promises: list[EvaluatedPromise], outcome: Outcome, summary: str
) -> None:
    assert decide_outcome(promises) is outcome
    assert summarize_promises(promises) == summary


@pytest.mark.parametrize(
    ("promises", "outcome"),
    [
        ([PROVEN_PROMISE], Outcome.INCONCLUSIVE),
        ([EvaluatedPromise(P2, REFUTED)], Outcome.NOT_CERTIFIED),
        ([FAILED_BY_DESIGN], Outcome.INCONCLUSIVE),
    ],
)
def test_interrupted_run_is_never_certified(promises: list[EvaluatedPromise], outcome: Outcome) -> None:
    assert decide_outcome(promises, interrupted=True) is outcome


def record(**changes: object) -> Record:
    scenario = ScenarioRecord(
        feature="features/chaos/workers.feature",
        name="A worker loses its power",
        text="Scenario: A worker loses its power\n  When the power is cut <b>",
        promises=("P2",),
        tags=("drill", "power_cut"),
        verdict=Verdict.PROVEN,
        reason="",
        duration_s=90.5,
        evidence=("logs/001-a-worker.txt", "drills/worker-power/verdict.json", "drills/worker-power/timeline.svg"),
        command="pytest --env lab --no-build features/test_promises.py::test_a_worker_loses_its_power",
    )
    plain = Record(
        environment="lab",
        sha256="0" * 64,
        began=STARTED,
        ended=STARTED + timedelta(minutes=30),
        command="pytest --chaos lab",
        software=Software(commit="a" * 40, changed=False, python="3.11.2 on linux"),
        versions={"MySQL NDB Cluster": "8.0.41"},
        emulated=("Cloudflare is emulated.",),
        outcome=Outcome.CERTIFIED,
        reasons=(),
        promises=(PromiseRecord(promise=P2, verdict=Verdict.PROVEN, reason=""),),
        scenarios=(scenario,),
    )
    return plain.model_copy(update=changes)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return create_finished_run(tmp_path)


def create_finished_run(parent: Path) -> Path:
    """Create the folder of a finished, unsigned run in `parent`."""
    evidence = Evidence.of(parent / "out", "lab", STARTED)
    drill = evidence.folder / "drills/worker-power"
    drill.mkdir(parents=True)
    (drill / "verdict.json").write_text(json.dumps(DRILL))
    (drill / "timeline.svg").write_text("<svg xmlns='http://www.w3.org/2000/svg'/>")
    assert evidence.write_log(1, "A worker", "srvk8s-worker01: uname -r (exit code 0)") == "logs/001-a-worker.txt"
    evidence.finish(record(), find_environment("lab").read_bytes())
    evidence.publish()
    return evidence.folder


@pytest.fixture
def key(tmp_path: Path) -> Path:
    return new_key(tmp_path / "key.pem")


def new_key(file: Path) -> Path:
    """Write a new private key to `file`."""
    file.write_bytes(Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    return file


def test_certificate_page_is_self_contained_and_shows_evidence(folder: Path) -> None:
    page = (folder / "certificate.html").read_text().replace("\N{NO-BREAK SPACE}", " ")
    for text in ("Certified", "Workers are redundant", "40 s", "47 s", "uname -r", "Cloudflare is emulated."):
        assert text in page
    assert "the power is cut &lt;b&gt;" in page
    # All evidence is one click away: no <details> is inside another.
    assert not re.search(r"<details(?:(?!</details>).)*<details", page, re.DOTALL)
    assert "Repeat: <code>python -m chaos run worker-power --chaos lab --seed 3</code>" in page
    assert re.findall(r'(?:src|href)="(?!#|data:|logs/|drills/)', page) == []
    assert "http" not in re.sub(r"data:[^\"]*", "", page)


def test_summary_of_failed_drill_names_exceeded_limit(folder: Path) -> None:
    """The site's own outage may still be within its limit."""
    reason = "database writes: unavailable for 3.2 s (± 0.10 s); no outage is allowed"
    scenario = record().scenarios[0].model_copy(update={"verdict": Verdict.REFUTED, "reason": "the drill failed"})
    (folder / "drills/worker-power/verdict.json").write_text(json.dumps({**DRILL, "reason": reason}))
    write_reports(folder, record(scenarios=(scenario,)))
    summary = re.search(r'<details class="row".*?</summary>', (folder / "certificate.html").read_text(), re.DOTALL)
    assert summary
    assert reason in summary[0]


def test_certificate_page_shows_command_that_repeats_scenario(folder: Path) -> None:
    scenario = record().scenarios[0].model_copy(update={"evidence": ("logs/001-a-worker.txt",)})
    write_reports(folder, record(scenarios=(scenario,)))
    page = (folder / "certificate.html").read_text()
    assert "pytest --env lab --no-build features/test_promises.py::test_a_worker_loses_its_power" in page


def test_failed_scenario_without_promise_is_on_the_first_screen(folder: Path) -> None:
    (drill,) = record().scenarios
    changes = {"name": "Updates", "promises": (), "evidence": (), "verdict": Verdict.REFUTED, "reason": "6.9.5 is out"}
    failed = record(scenarios=(drill, drill.model_copy(update=changes))).with_computed_verdicts()
    write_reports(folder, failed)
    assert failed.outcome is Outcome.CERTIFIED
    assert "<b>Updates</b> (no promise): 6.9.5 is out." in (folder / "certificate.html").read_text()


def test_certificate_of_older_version_is_readable(folder: Path) -> None:
    content = json.loads((folder / "certificate.json").read_text())
    for name in ("interrupted", "figures", "compared_with", "figures_compared", "slower", "machines", "changes"):
        del content[name]
    for scenario in content["scenarios"]:
        for name in ("command", "tags", "gap", "earlier"):
            del scenario[name]
    (promise,) = content["promises"]
    promise["promise"]["limit"] = ""
    for name in ("limit", "outage_s", "service", "tested"):
        del promise[name]
    (folder / "certificate.json").write_text(json.dumps(content))
    assert Record.read(folder).with_computed_verdicts().outcome is Outcome.CERTIFIED


def test_computed_verdicts_match_written_certificate(folder: Path) -> None:
    assert Record.read(folder).with_computed_verdicts() == record()
    assert (folder.parent / "latest").resolve() == folder
    junit_report = (folder / "junit.xml").read_text()
    assert 'tests="1" failures="0" errors="0" skipped="0"' in junit_report


def test_judge_reports_verdict_that_contradicts_scenarios(folder: Path) -> None:
    refuted_scenario = record().scenarios[0].model_copy(update={"verdict": Verdict.REFUTED, "reason": "47 s of 40"})
    write_reports(folder, record(scenarios=(refuted_scenario,)))
    result = CliRunner().invoke(app, ["judge", str(folder)])
    assert result.exit_code == 1
    assert result.stdout.startswith(
        "not certified: 1 of 1 promises tested, 1 failed: P2\n  P2: A worker loses its power: 47 s of 40\n"
    )
    assert "P2 is refuted, and the certificate says proven" in result.output


def test_signed_run_is_verified_without_target(folder: Path, key: Path) -> None:
    sign(folder, key)
    verification = verify(folder, [key])
    assert (verification.differences, verification.known) == ((), True)
    assert b'"outcome": "certified"' in b64decode(json.loads((folder / FILE).read_text())["payload"])
    assert verify(folder, []).known is False
    assert "PRIVATE" not in (folder / PUBLIC_KEY).read_text()


@pytest.mark.parametrize("name", ["certificate.json", "signer.pem", "drills/worker-power/timeline.svg"])
def test_verify_names_file_with_changed_byte(folder: Path, key: Path, name: str) -> None:
    sign(folder, key)
    content = bytearray((folder / name).read_bytes())
    content[len(content) // 2] ^= 1
    (folder / name).write_bytes(content)
    assert verify(folder, [key]).differences == (f"{name}: changed",)


def test_verify_names_missing_and_added_files(folder: Path, key: Path) -> None:
    sign(folder, key)
    (folder / "junit.xml").unlink()
    (folder / "drills/more.json").write_text("{}")
    assert verify(folder, [key]).differences == ("junit.xml: missing", "drills/more.json: not signed")


def test_verify_rejects_symbolic_link_to_identical_file(folder: Path, key: Path) -> None:
    sign(folder, key)
    (folder / "junit.xml").rename(folder.parent / "junit.xml")
    (folder / "junit.xml").symlink_to(folder.parent / "junit.xml")
    (folder / "elsewhere").symlink_to("/")
    assert verify(folder, [key]).differences == (
        "junit.xml: missing",
        "elsewhere: not a file, and not signed",
        "junit.xml: not a file, and not signed",
    )


def test_verify_accepts_only_known_keys(
    folder: Path, key: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An auditor pins the key of the environment's owner, so a forged certificate with a new key is rejected."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "auditor"))
    write_reports(folder, record(environment="production", outcome=Outcome.CERTIFIED))
    sign(folder, key)
    unknown_key = CliRunner().invoke(app, ["verify", str(folder)])
    assert (unknown_key.exit_code, "anybody may have signed this" in unknown_key.output) == (3, True)
    assert CliRunner().invoke(app, ["verify", str(folder), "--key", str(key)]).exit_code == 0
    trusted_keys = tmp_path / "auditor/haproof/trusted"
    trusted_keys.mkdir(parents=True)
    shutil.copy(folder / PUBLIC_KEY, trusted_keys / "production.pem")
    known_key = CliRunner().invoke(app, ["verify", str(folder)])
    assert (known_key.exit_code, "anybody" in known_key.output) == (0, False)
    assert known_key.output.startswith(
        "environment  production\n"
        "run          2026-11-23 03:00 to 2026-11-23 03:30 UTC\n"
        "verdict      certified: 1 of 1 promises tested\n"
        "emulated     Cloudflare is emulated.\n"
    )
    sign(folder, ensure_own_key())
    assert CliRunner().invoke(app, ["verify", str(folder)]).exit_code == 0
    sign(folder, new_key(tmp_path / "unknown.pem"))
    assert CliRunner().invoke(app, ["verify", str(folder)]).exit_code == 3


@pytest.mark.parametrize(
    ("ended_h", "options", "code", "message"),
    [
        (-30, ("--env", "lab", "--max-age", "36h"), 0, ""),
        (-30, ("--env", "production"), 1, "for lab, not for production"),
        (-30, ("--max-age", "24h"), 1, "ended 30.0 h ago, 24 h allowed"),
        (30, ("--max-age", "24h"), 1, "ended in the future"),
        (-30, ("--max-age", "a day"), 2, "such as 36h"),
    ],
)
def test_verify_checks_environment_and_age(
    folder: Path, key: Path, ended_h: float, options: tuple[str, ...], code: int, message: str
) -> None:
    write_reports(folder, record(ended=datetime.now(UTC) + timedelta(hours=ended_h)))
    sign(folder, key)
    result = CliRunner().invoke(app, ["verify", str(folder), "--key", str(key), *options])
    assert (result.exit_code, message in result.output) == (code, True), result.output


@pytest.mark.parametrize("gate", ["--env=lab", "--max-age=36h"])
@pytest.mark.parametrize(
    ("outcome", "scenario", "code"),
    [
        (Outcome.CERTIFIED, Verdict.PROVEN, 0),
        (Outcome.LIMITED, Verdict.PROVEN, 0),
        (Outcome.CHECKED, Verdict.NOT_TESTED, 0),
        (Outcome.NOT_CERTIFIED, Verdict.REFUTED, 1),
        (Outcome.INCONCLUSIVE, Verdict.PROVEN, 1),
        (Outcome.CERTIFIED, Verdict.REFUTED, 1),
        (Outcome.CHECKED, Verdict.INCONCLUSIVE, 1),
    ],
)
def test_gate_accepts_only_a_run_that_passed(folder, key, gate, outcome, scenario, code):
    run = record(ended=datetime.now(UTC))
    without_promise = run.scenarios[0].model_copy(update={"promises": (), "verdict": scenario})
    write_reports(folder, run.model_copy(update={"outcome": outcome, "scenarios": (*run.scenarios, without_promise)}))
    sign(folder, key)
    words = ["verify", str(folder), f"--key={key}"]
    result = CliRunner().invoke(app, [*words, gate])
    assert (result.exit_code, "did not pass" in result.output) == (code, bool(code)), result.output
    assert CliRunner().invoke(app, words).exit_code == 0, "the signature is valid all the same"


def test_verify_distinguishes_forged_attestation_from_unknown_key(folder: Path, key: Path, tmp_path: Path) -> None:
    sign(folder, key)
    envelope = json.loads((folder / FILE).read_text())
    sign(folder, new_key(tmp_path / "other.pem"))
    unknown_key = CliRunner().invoke(app, ["verify", str(folder), "--key", str(key)])
    assert (unknown_key.exit_code, "The key is unknown" in unknown_key.output) == (3, True)
    # The payload of the first envelope with the signature of the second.
    forged = json.loads((folder / FILE).read_text()) | {"payload": envelope["payload"][:-8] + "AAAAAAA="}
    (folder / FILE).write_text(json.dumps(forged))
    assert "its signature is not that of" in verify(folder, []).differences[0]
    (folder / FILE).write_text("{}")
    with pytest.raises(NotSigned, match="is no DSSE envelope"):
        verify(folder, [])
    (folder / FILE).unlink()
    unsigned = CliRunner().invoke(app, ["verify", str(folder)])
    assert (unsigned.exit_code, "holds no attestation" in unsigned.output) == (2, True)


def test_only_own_key_is_created_with_private_permissions(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    sign(folder, ensure_own_key())
    assert ensure_own_key().stat().st_mode & 0o777 == 0o600
    assert verify(folder, [ensure_own_key()]).differences == ()
    with pytest.raises(NotSigned, match=r"mistyped\.pem cannot be used"):
        sign(folder, tmp_path / "mistyped.pem")
    assert not (tmp_path / "mistyped.pem").exists()


def test_redactor_hides_all_secrets_of_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    backup = """
        [backup]
        repository = "s3:https://s3.example.org/site"
        password = "env:BACKUP_PASSWORD"
        variables = { AWS_SECRET_ACCESS_KEY = "env:BACKUP_KEY" }
    """
    text = re.sub(r'"file:[^"]+"', '"file:/dev/null"', find_environment("seed").read_text() + backup)
    names = re.findall(r'"env:(\w+)"', text)
    for name in names:
        monkeypatch.setenv(name, f"secret of {name}")
    redactor = Redactor.of(Environment.model_validate(tomllib.loads(text)))
    assert len(names) >= 5
    assert redactor.text(" and ".join(f"secret of {name}" for name in names)).split(" and ") == [HIDDEN] * len(names)


# Comparison of runs


def test_figure_is_worse_only_beyond_its_usual_variation() -> None:
    usual = [40.1, 40.9, 39.8, 40.4]
    unchanged, worse = Series(usual, [41.0]).effect, Series(usual, [52.0]).effect
    assert not unchanged.is_worse
    assert worse.is_worse
    assert worse.difference == pytest.approx(11.7)
    assert worse.low < worse.difference < worse.high
    assert not Series([0.0, 0.0, 0.0], [0.05]).effect.is_worse


def test_comparison_corrects_for_number_of_figures() -> None:
    usual = [40.1, 40.9, 39.8, 40.4]
    assert compare_figures({"a": 60.0}, {"a": usual[:2]}) == {}
    alone = compare_figures({"a": 42.5}, {"a": usual})
    assert alone["a"].is_worse
    with_others = compare_figures(
        {str(n): 42.5 if n == 7 else 40.3 for n in range(60)}, {str(n): usual for n in range(60)}
    )
    assert not with_others["7"].is_worse
    assert compare_figures({"a": 60.0, "new": 1.0}, {"a": usual}) == compare_figures({"a": 60.0}, {"a": usual})


def test_noise_rarely_causes_false_alarms() -> None:
    """The target never changes; none of the sixty figures of a run may be reported as worse."""
    rng = random.Random(5)

    def create_figures() -> dict[str, float]:
        return {str(number): rng.gauss(10, 1) for number in range(60)}

    false_alarms = 0
    for _ in range(60):
        earlier_runs = [create_figures() for _ in range(6)]
        earlier_figures = {name: [run[name] for run in earlier_runs] for name in earlier_runs[0]}
        false_alarms += any(result.is_worse for result in compare_figures(create_figures(), earlier_figures).values())
    assert false_alarms <= 6


def test_drill_figures_include_outage_and_recovery() -> None:
    assert dict(collect_drill_figures(DrillVerdict(**DRILL))) == {
        "worker-power: vip away, s": 40.3,
        "worker-power: whole again, s": 51.0,
    }


def test_scenario_figures_include_durations_of_passed_checks(folder: Path) -> None:
    (drill,) = record().scenarios
    check = drill.model_copy(update={"name": "Pods answer", "evidence": (), "duration_s": 2.5})
    others = [
        scenario.model_copy(update={"name": f"{scenario.name}, {verdict}", "verdict": verdict, "evidence": ()})
        for scenario in (drill, check)
        for verdict in Verdict
        if verdict is not Verdict.PROVEN
    ]
    figures = collect_scenario_figures([drill, check, *others], folder)
    assert figures == dict(collect_drill_figures(DrillVerdict(**DRILL))) | {"Pods answer: took, s": 2.5}


def test_front_page_is_measured_only_if_it_responds() -> None:
    with site() as server:
        assert measure_front_page(url(server))[FRONT_PAGE] > 0
        assert measure_front_page(url(server, "/broken")) == {}
    assert measure_front_page("http://127.0.0.1:9/") == {}


def archive_run(folder: Path, number: int, outage_s: float, sha256: str = "0" * 64) -> Record:
    """Add a run to the history, and return its record, which is compared with earlier runs."""
    began = STARTED + timedelta(days=number)
    with Archive.at(folder / "haproof/history.sqlite") as archive:
        run_record = archive.compare_with_earlier(
            record(began=began, sha256=sha256, figures={"worker-power: vip away, s": outage_s})
        )
        archive.add(folder / str(number), run_record)
    return run_record


def test_slower_recovery_is_detected_among_runs_of_same_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number, outage_s in enumerate((40.0, 41.0, 40.5)):
        assert archive_run(tmp_path, number, outage_s).slower == ()
    slow = archive_run(tmp_path, 3, 55.0)
    assert (slow.compared_with, slow.figures_compared) == (3, 1)
    assert str(slow.slower[0]).startswith(
        "slower than before: worker-power: site, LAN unavailable, s: 55.0, usually 40.5; +14.5 (+"
    )
    other = archive_run(tmp_path, 4, 90.0, "1" * 64)
    assert other.compared_with == 4
    assert str(other.slower[0]).startswith("slower than before the file was edited: worker-power: site, LAN")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("COLUMNS", "200")
    output = CliRunner().invoke(app, ["history"]).output
    assert "the environment file was edited before the run of" in output
    assert ("40.5 55.0 90.0" in output, ", worse" in output) == (True, True)
    output_of_last_run = CliRunner().invoke(app, ["history", "--last", "1"]).output
    assert "needs 3 earlier runs" in output_of_last_run


def test_figures_after_an_edit_become_the_usual_ones_after_three_runs(tmp_path: Path) -> None:
    runs = [("0", 38), ("0", 41), ("0", 36), ("1", 78), ("1", 75), ("1", 80), ("1", 77), ("1", 120), ("0", 77)]
    records = [archive_run(tmp_path, number, outage_s, digit * 64) for number, (digit, outage_s) in enumerate(runs)]
    edits = [[one.since_edit for one in run.slower] for run in records]
    assert edits == [[], [], [], [True], [True], [True], [], [False], [False]]


def test_signed_certificate_lists_slower_figures(folder: Path, key: Path, tmp_path: Path) -> None:
    for number, outage_s in enumerate((40.0, 41.0, 40.5)):
        archive_run(tmp_path, number, outage_s)
    write_reports(folder, archive_run(tmp_path, 3, 55.0))
    sign(folder, key)
    page = (folder / "certificate.html").read_text()
    assert "Slower: worker-power: site, LAN unavailable, s: 55.0, usually 40.5" in page
    assert Record.read(folder).slower[0].usual == pytest.approx(40.5)
    assert verify(folder, [key]).differences == ()


@pytest.mark.parametrize(
    ("count", "compared", "message"),
    [
        (0, 0, "compared once 3 earlier runs of this environment are kept; now 0."),
        (3, 0, "0 of 2 figures compared with 3 earlier runs of this environment."),
        (3, 1, "1 of 2 figures compared with 3 earlier runs of this environment; none is slower."),
    ],
)
def test_certificate_page_states_how_many_figures_were_compared(
    folder: Path, count: int, compared: int, message: str
) -> None:
    write_reports(folder, record(compared_with=count, figures_compared=compared, figures={"a": 1.0, "b": 2.0}))
    page = (folder / "certificate.html").read_text()
    assert message in page


def test_first_run_of_drill_is_not_compared(tmp_path: Path) -> None:
    for number in range(3):
        archive_run(tmp_path, number, 40.0)
    with Archive.at(tmp_path / "haproof/history.sqlite") as archive:
        drill_record = archive.compare_with_earlier(record(figures={"master-power: vip away, s": 50.0}))
    assert (drill_record.compared_with, drill_record.figures_compared, drill_record.slower) == (3, 0, ())


def test_missing_or_corrupt_history_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    without_history = CliRunner().invoke(app, ["history"])
    assert "no run of lab is kept yet" in without_history.output
    (tmp_path / "haproof/history.sqlite").write_text("not a database, but long enough to be read as one" * 20)
    with_corrupt_history = CliRunner().invoke(app, ["history"])
    assert (with_corrupt_history.exit_code, "cannot be used as the history" in with_corrupt_history.output) == (2, True)


# Runs of pytest


CONFTEST = """
import pytest
from environments.load import find_environment, load_environment
from provisioning.session import Session
from clients.local_state import State

def pytest_addoption(parser):
    parser.addoption("--env")

@pytest.fixture(scope="session")
def target(pytestconfig):
    environment = load_environment(find_environment(pytestconfig.option.env))
    return Session(environment, State.of(environment.name))
"""
STEPS = """
import pytest
from pytest_bdd import given, scenarios

scenarios(".")

@given("it holds")
def holds(target): pass

@given("it breaks off")
def breaks_off(target, record_property, request): {step_code}
"""
FEATURE = """
Feature: A run
  @P8
  Scenario: First
    Given it holds
  @P8
  Scenario: Second
    Given it breaks off
  @P9
  Scenario: Third
    Given it holds
"""


@dataclass
class Project:
    """A checkout with three scenarios, and the certificate of its run."""

    pytester: pytest.Pytester

    def run(self, step_code: str, *arguments: str) -> int:
        pytester = self.pytester
        (folder := pytester.path / "features").mkdir()
        (folder / "run.feature").write_text(FEATURE)
        rows = [f'[[promise]]\nid = "{name}"\ntext = "{name}"\nlayer = "x"\nbuilt = true\n' for name in ("P8", "P9")]
        (folder / "promises.toml").write_text("".join(rows))
        (folder / "test_run.py").write_text(STEPS.format(step_code=step_code))
        pytester.makeconftest(CONFTEST)
        pytester.makeini("[pytest]\nbdd_features_base_dir = features\nmarkers =\n    P8\n    P9\n")
        (pytester.path / "secret").write_text("a secret word")
        environment_text = re.sub(
            r'"(file|env):[^"]+"', f'"file:{pytester.path}/secret"', find_environment("seed").read_text()
        )
        key = Ed25519PrivateKey.generate().private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
        (pytester.path / "key").write_bytes(key)
        environment_text = re.sub(
            r'private_key = "[^"]+"', f'private_key = "file:{pytester.path}/key"', environment_text
        )
        (pytester.path / "seed.toml").write_text(environment_text)
        options = ["-p", "certificate.pytest_plugin", "--env", "seed.toml", *arguments, "features"]
        return int(pytester.inline_run(*options, no_reraise_ctrlc=True).ret or 0)

    @property
    def record(self) -> Record:
        return Record.read(self.pytester.path / "out/seed/latest")


@pytest.fixture
def project(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.setattr("certificate.versions.read_component_versions", lambda _: {})
    monkeypatch.setattr("clients.proxmox.ProxmoxClient.vms", lambda _: {})
    monkeypatch.setattr("certificate.run.front_page.measure_front_page", lambda _: {FRONT_PAGE: 54.0})
    monkeypatch.setenv("XDG_STATE_HOME", str(pytester.path / "state"))
    monkeypatch.setenv("XDG_DATA_HOME", str(pytester.path / "data"))
    return Project(pytester)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step_code", "options", "code"),
    [
        ("raise KeyboardInterrupt", (), 2),
        ('pytest.exit("enough", returncode=9)', (), 9),
        ("raise OSError('no route')", ("-x",), 6),
    ],
    ids=["ctrl-c", "pytest.exit", "-x"],
)
def test_interrupted_run_is_inconclusive(step_code: str, options: tuple[str, ...], code: int, project: Project) -> None:
    assert project.run(step_code, *options) == code
    record = project.record
    assert {scenario.name: scenario.verdict for scenario in record.scenarios} == {
        "First": Verdict.PROVEN,
        "Second": Verdict.INCONCLUSIVE,
        "Third": Verdict.INCONCLUSIVE,
    }
    assert record.outcome is Outcome.INCONCLUSIVE
    assert record.scenarios[2].reason == "selected, but the run ended before it"
    assert record.with_computed_verdicts() == record


def test_internal_error_of_pytest_makes_run_inconclusive(project: Project) -> None:
    plugin = "def pytest_runtest_logfinish(nodeid):\n    if 'third' in nodeid: raise SystemError('of a plugin')"
    project.pytester.makepyfile(broken=plugin)
    project.pytester.syspathinsert()
    assert project.run("pass", "-p", "broken") == 3
    record = project.record
    assert {scenario.verdict for scenario in record.scenarios} == {Verdict.PROVEN}
    assert record.outcome is Outcome.INCONCLUSIVE
    assert record.reasons == ("the run was interrupted (pytest's exit code 3)",)
    assert record.with_computed_verdicts() == record


def test_deselected_scenario_is_not_tested(project: Project) -> None:
    assert project.run("pass", "-k", "first or third") == 0
    record = project.record
    assert record.scenarios[1].verdict is Verdict.NOT_TESTED
    assert (record.outcome, record.interrupted) == (Outcome.CHECKED, "")


def test_missing_evidence_does_not_prevent_certificate(project: Project) -> None:
    assert project.run("""record_property("evidence", "out/seed/never-made")""") == 0
    assert project.record.outcome is Outcome.CERTIFIED
    assert project.record.scenarios[1].evidence == ()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("stored", "code", "outcome", "element"),
    [
        ({"verdict": "refuted", "reason": "back after 100 s"}, 1, Outcome.NOT_CERTIFIED, "failure"),
        ({"verdict": "inconclusive", "reason": "never probed"}, 6, Outcome.INCONCLUSIVE, "error"),
        ({"verdict": None, "reason": "cannot be read"}, 6, Outcome.INCONCLUSIVE, "error"),
    ],
)
def test_scenario_whose_steps_pass_is_no_kinder_than_its_drill(stored, code, outcome, element, project: Project):
    statements = (
        "folder = request.getfixturevalue('evidence_folder') / 'drills/one'",
        "folder.mkdir(parents=True)",
        f"(folder / 'verdict.json').write_text({json.dumps(DRILL | stored)!r})",
        "record_property('evidence', str(folder))",
    )
    assert project.run("; ".join(statements)) == code
    folder, record = project.pytester.path / "out/seed/latest", project.record
    assert record.outcome is outcome
    assert stored["reason"] in record.scenarios[1].reason
    assert stored["reason"] in (folder / "certificate.html").read_text()
    assert f"<{element} " in (folder / "junit.xml").read_text()


@pytest.mark.slow
def test_evidence_is_private_and_contains_no_session_token(project: Project) -> None:
    (project.pytester.path / "out").mkdir(mode=0o755)
    token = "eyJhbGciOiJSUzI1NiJ9.eyJlbWFpbCI6ImFAZXhhbXBsZS5vcmcifQ.c2lnbmF0dXJl"
    assert project.run(f"raise AssertionError('session = {token}')") == 1
    out = project.pytester.path / "out"
    files = [out, *(file for file in out.rglob("*") if not file.is_symlink())]
    assert {file.stat().st_mode & 0o777 for file in files if file.is_dir()} == {0o700}
    assert {file.stat().st_mode & 0o777 for file in files if file.is_file()} == {0o600}
    assert not [file for file in files if file.is_file() and b"c2lnbmF0dXJl" in file.read_bytes()]
    assert project.record.scenarios[1].reason == f"session = {HIDDEN}"


def test_completed_run_is_signed_and_added_to_history(project: Project) -> None:
    assert project.run("pass") == 0
    folder, record = project.pytester.path / "out/seed/latest", project.record
    assert record.outcome is Outcome.CERTIFIED
    assert record.scenarios[0].command == "haproof certify --env seed.toml --no-build -k test_first"
    assert record.figures[FRONT_PAGE] == 54.0
    assert set(record.figures) == {FRONT_PAGE, *(f"{name}: took, s" for name in ("First", "Second", "Third"))}
    assert verify(folder, []).differences == ()
    with Archive.at(project.pytester.path / "state/haproof/history.sqlite") as archive:
        (run,) = archive.runs("seed", 5)
    assert run.figures == dict(record.figures)


@pytest.mark.parametrize("change", ["file.write_text('another')", "file.unlink()"])
def test_certificate_describes_environment_and_software_at_start(
    project: Project, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    def read_software_version(root: Path) -> Software:
        return Software(commit="b" * 40 if (root / "changed").exists() else "a" * 40, changed=False, python="3")

    monkeypatch.setattr(versions, "read_software_version", read_software_version)
    statements = ("from pathlib import Path", "file = Path('seed.toml')", "Path('changed').touch()", change)
    assert project.run("; ".join(statements)) == 0
    folder, record = project.pytester.path / "out/seed/latest", project.record
    environment_file = (folder / "environment.toml").read_bytes()
    assert b'name = "seed"' in environment_file
    assert record.sha256 == hashlib.sha256(environment_file).hexdigest()
    assert record.software.commit == "a" * 40
    assert verify(folder, []).differences == ()


def test_corrupt_history_does_not_prevent_certificate(project: Project, capsys: pytest.CaptureFixture[str]) -> None:
    (project.pytester.path / "state/haproof").mkdir(parents=True)
    (project.pytester.path / "state/haproof/history.sqlite").write_text("not a database, but long enough" * 40)
    assert project.run("pass") == 0
    output = capsys.readouterr().out
    assert "written and signed, but not added to the history" in output
    assert "nothing is certified" not in output
    assert verify(project.pytester.path / "out/seed/latest", []).differences == ()


@pytest.mark.parametrize("name", ["note.txt", "mistyped.pem", ""])
def test_invalid_signing_key_stops_run_before_first_scenario(
    project: Project, capsys: pytest.CaptureFixture[str], name: str
) -> None:
    (project.pytester.path / "note.txt").write_text("not a key")
    assert project.run("pass", "--signing-key", name) == pytest.ExitCode.USAGE_ERROR
    captured = capsys.readouterr()
    assert f"--signing-key: {name or '.'} cannot be used" in captured.out + captured.err
    assert "leave the option out to sign with your own" in captured.out + captured.err
    assert not (project.pytester.path / "out").exists()
    assert not (project.pytester.path / "mistyped.pem").exists()


def test_deleted_signing_key_prevents_certificate(project: Project, capsys: pytest.CaptureFixture[str]) -> None:
    new_key(project.pytester.path / "key.pem")
    assert project.run("__import__('pathlib').Path('key.pem').unlink()", "--signing-key", "key.pem") == 6
    assert "nothing is certified" in capsys.readouterr().out
    assert not (project.pytester.path / "out/seed/latest").exists()


# Versions


def test_versions_are_read_from_each_component(monkeypatch: pytest.MonkeyPatch) -> None:
    def execute(_: object, __: str, pod: str, command: list[str]) -> CommandResult:
        version = "6.6.1" if "wp-includes" in command[-1] else "etcd Version: 3.5.12\nGit SHA: e7b3bb6"
        return CommandResult(0, version, "")

    def check(machine: Machine, script: str, **_: object) -> str:
        if machine.role is Role.TUNNEL:
            raise ActionFailed("a command failed with exit code 127", machine=machine.name)
        return "NFS-Ganesha Release = V4.3\nmore"

    def list_pods(*_: object, field_selector: str, **__: object) -> SimpleNamespace:
        assert field_selector == "status.phase=Running"
        return SimpleNamespace(items=[pod])

    pod = SimpleNamespace(
        metadata=SimpleNamespace(name="a"),
        spec=SimpleNamespace(containers=[SimpleNamespace(image="wordpress:6.6")]),
        status=SimpleNamespace(container_statuses=[SimpleNamespace(image_id="wordpress@sha256:0")]),
    )
    session = SimpleNamespace(
        hypervisor=SimpleNamespace(version=str),
        cluster=SimpleNamespace(core=SimpleNamespace(list_namespaced_pod=list_pods)),
        shell=SimpleNamespace(check=check),
        environment=load_environment(find_environment("lab")),
    )
    monkeypatch.setattr(versions, "execute", execute)
    components = versions.list_components(session)  # type: ignore[arg-type]
    component_versions = {
        name: versions.read_version(components[name])
        for name in ("WordPress", "WordPress image", "etcd", "NFS server", "connector")
    }
    assert component_versions == {
        "WordPress": "6.6.1",
        "WordPress image": "wordpress:6.6, wordpress@sha256:0",
        "etcd": "etcd Version: 3.5.12",
        "NFS server": "NFS-Ganesha Release = V4.3",
        "connector": "unknown: ActionFailed",
    }


def test_environment_without_public_side_has_no_connector_version(tmp_path: Path) -> None:
    session = SimpleNamespace(
        hypervisor=SimpleNamespace(version=str), environment=load_environment(write_neighbour(tmp_path))
    )
    assert "connector" not in versions.list_components(session)  # type: ignore[arg-type]
