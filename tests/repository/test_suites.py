"""The table of long tests, their runner with fake steps, and the pages of their results."""

import os
import re
import signal
import subprocess
from datetime import timedelta
from fnmatch import filter as match
from pathlib import Path

import pytest
from typer.testing import CliRunner

from certificate.output.attestation import default_key, ensure_own_key, sign
from certificate.record import Record
from certificate.verdict import Outcome
from certificate.versions import read_software_version
from common.verdict import Gap
from tests.sabotage.test_unfinished_run import commit
from tests.suites import __main__ as command
from tests.suites.due import SUBJECTS, list_due
from tests.suites.pages import GENERATED, OUTDATED, PAGE, README, render_pages
from tests.suites.process import run_process
from tests.suites.results import FILE, NoResult, Outage, add_result, read_certification, read_results
from tests.suites.runner import Run
from tests.suites.table import ALIASES, DELETE, PARTS, SUITES, Part, Step
from tests.support.certified import write_run

ROOT = Path(__file__).parents[2]
FIRST = Part("first", 1, "", (Step("one {SEED}"),))
SECOND = Part("second", 1, "", (Step("build"), Step("drill")))
WHOLE = [DELETE.command, "one 7", "build", "drill"]


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    for name in ("XDG_CACHE_HOME", "XDG_DATA_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.delenv("PYTEST_ADDOPTS", raising=False)
    root = tmp_path / "checkout"
    (root / FILE).parent.mkdir(parents=True)
    (root / FILE).touch()
    (root / README).write_text("<!-- generated results -->\n<!-- end of generated results -->\n")
    (root / ".gitignore").write_text("out\n")
    subprocess.run(["git", "init", "-q"], cwd=root, check=True)
    commit(root)
    return root


def run(root, name="suite", parts=(FIRST, SECOND), *, seed="7", restart=False, keep=False, **endings):
    """Return the commands that ran. `endings` has an exit code or KeyboardInterrupt for those that do not pass."""
    commands = []

    def execute(step, _):
        commands.append(step.command)
        if endings.get(step.command) is KeyboardInterrupt:
            raise KeyboardInterrupt
        return endings.get(step.command, 0)

    assert Run(root, name, parts, {"SEED": seed}, execute).run(restart=restart, keep=keep) == sum(endings.values())
    return commands


def list_verdicts(root):
    return [(result.name, result.verdict, result.failures) for result in read_results(root)]


def write_certificate(root, **changes):
    folder = root / "out/lab/run"
    folder.mkdir(parents=True)
    (folder / "certificate.json").write_text(write_run(folder).model_copy(update=changes).model_dump_json())
    sign(folder, ensure_own_key())
    folder.with_name("latest").symlink_to("run")
    return folder


def test_suites_fit_two_hours_and_run_each_part_once():
    assert max(sum(PARTS[name].minutes for name in names) for names in SUITES.values()) <= 120
    names = [name for names in SUITES.values() for name in names]
    assert sorted(names) == sorted(PARTS.keys() - {"sabotage", "faults", "quiet"})  # two suites share the tests of each
    assert not SUITES.keys() & PARTS.keys()


def test_table_has_the_targets_of_make_and_the_files_that_make_test_leaves_out():
    makefile = (ROOT / "Makefile").read_text()
    assert set(re.search(r"^(drills .*): setup", makefile, re.MULTILINE)[1].split()) <= {*PARTS, *ALIASES}
    assert set(ALIASES.values()) <= {*PARTS, *SUITES}
    words = {word for part in PARTS.values() for step in part.steps for word in step.command.split()}
    assert [word for word in words if word.startswith("tests/") and not (ROOT / word).exists()] == []
    markers = set(re.findall(r"not (\w+)", re.search("USUAL := .*", makefile)[0])) - words
    for file in (ROOT / "tests/target").glob("test_*.py"):
        if markers & set(re.findall(r"mark\.(\w+)", file.read_text())):
            assert str(file.relative_to(ROOT)) in words


def test_failed_run_continues_on_its_lab_and_counts_the_failure(checkout):
    assert run(checkout, drill=3) == WHOLE
    assert not read_software_version(checkout).changed
    commit(checkout)  # only results
    assert run(checkout) == ["drill"]
    assert list_verdicts(checkout) == [
        ("first", "passed", 0),
        ("second", "failed", 0),
        ("suite", "failed", 0),
        ("second", "passed", 1),
        ("suite", "passed", 1),
    ]
    assert run(checkout) == WHOLE


def test_interrupted_run_has_no_verdict_until_it_is_continued(checkout):
    with pytest.raises(KeyboardInterrupt):
        run(checkout, drill=KeyboardInterrupt)
    assert run(checkout) == ["drill"]
    assert list_verdicts(checkout) == [(name, "passed", 0) for name in ("first", "second", "suite")]


def test_unfinished_part_begins_again_after_other_use_of_the_lab(checkout):
    run(checkout, drill=1)
    assert run(checkout, "first", [FIRST]) == ["one 7"]
    assert run(checkout, drill=1) == [DELETE.command, "build", "drill"]
    assert run(checkout, restart=True) == [DELETE.command, "build", "drill"]


def test_other_variables_or_other_code_begin_a_new_run(checkout):
    run(checkout, drill=1)
    assert "one 8" in run(checkout, seed="8")
    (checkout / "new.py").touch()
    assert run(checkout) == WHOLE
    assert read_results(checkout)[-1].changed


def test_every_attempt_prepares_and_cleans_up(checkout):
    parts = [Part("home", 1, "", (Step("drill"),), before=(Step("empty"),), after=(Step("stop"),))]
    assert run(checkout, "home", parts, drill=1) == run(checkout, "home", parts) == ["empty", "drill", "stop"]
    assert "| `home` | passed; failed attempts before: 1 |" in (checkout / PAGE).read_text()
    assert "| `shop` | no whole run |" in (checkout / PAGE).read_text()


def test_keep_leaves_the_lab_of_the_part_that_fails_or_is_last(checkout):
    parts = [Part(name, 1, "", (Step(name),), after=(Step("stop"),)) for name in ("first", "second")]
    assert run(checkout, parts=parts, keep=True, first=1) == [DELETE.command, "first"]
    assert run(checkout, parts=parts, keep=True) == ["first", "stop", "second"]


def test_selection_of_tests_is_no_result(checkout, monkeypatch):
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k one")
    assert run(checkout) == WHOLE
    assert read_results(checkout) == []


def test_process_gets_its_variables_and_returns_its_exit_code():
    assert run_process(Step("""python -c 'import os; exit(int(os.environ["CODE"]))'"""), {"CODE": "3"}) == 3


def test_ctrl_c_lets_the_step_finish(monkeypatch):
    codes, wait = [], subprocess.Popen.wait

    def wait_after_ctrl_c(process):
        os.kill(os.getpid(), signal.SIGINT)
        codes.append(wait(process))

    monkeypatch.setattr(subprocess.Popen, "wait", wait_after_ctrl_c)
    with pytest.raises(KeyboardInterrupt):
        run_process(Step("python -c pass"), {})
    assert codes == [0]


@pytest.mark.parametrize(("name", "error"), [("nope", "no suite or part"), ("wordpress", "owner needs SITE=FOLDER")])
def test_bad_input_is_refused_before_any_step(name, error, monkeypatch):
    monkeypatch.delattr(command, "Run")
    result = CliRunner().invoke(command.app, ["run", name])
    assert result.exit_code == 2
    assert error in result.output


def test_certification_writes_its_outages_and_the_latest_is_shown(checkout):
    def certify(*_):
        write_certificate(checkout)
        return 0

    assert Run(checkout, "it", [Part("it", 1, "", (Step("certify", certifies="lab"),))], {}, certify).run() == 0
    result = read_certification(checkout / "out/lab/run")
    assert result in read_results(checkout)
    add_result(checkout, result)
    add_result(checkout, result.model_copy(update={"ended": result.ended - timedelta(days=1), "outages": {}}))
    assert len(read_results(checkout)) == 3
    for page, text in render_pages(checkout).items():
        assert page.read_text() == text
        assert "| `file-server-power`, 30 s | site down until it is back (43 s) |\n" in text
    text = (checkout / PAGE).read_text()  # README has only a few rows
    assert "| `other-master-power`, 30 s | nothing |\n" in text
    assert "| `ha` | no whole run |" in text


def test_only_a_suite_of_one_part_gets_the_result_of_a_part_that_ran_alone(checkout):
    run(checkout, "edits", [Part("edits", 1, "", (Step("edit"),))], edit=1)
    run(checkout, "ruler", [Part("ruler", 1, "", (Step("measure"),))])
    page = render_pages(checkout)[checkout / PAGE]
    assert "| `changes` | failed |" in page
    assert "| `outages` | no whole run |" in page


@pytest.mark.parametrize(
    ("writes", "cell"), [("1 post lost", "; 1 post lost"), ("", ""), (None, "; lost writes not recorded")]
)
def test_lost_writes_stand_beside_the_outage(checkout, writes, cell):
    outages = {"everything-off": Outage(visitors="site down 60 s", writes=writes)}
    add_result(checkout, read_certification(write_certificate(checkout)).model_copy(update={"outages": outages}))
    assert f"| site down 60 s{cell} |" in render_pages(checkout)[checkout / PAGE]


def test_cached_pages_have_a_table_with_only_the_designs_that_cache(checkout):
    lab = read_certification(write_certificate(checkout))
    add_result(checkout, lab)
    assert "page cache" not in render_pages(checkout)[checkout / PAGE]
    outages = {"sql-power": Outage(visitors="site down 18 s", readers="nothing")}
    add_result(checkout, lab.model_copy(update={"name": "cached", "outages": outages}))
    table = "page cache:\n\n| drill | `cached` |\n| --- | --- |\n| `sql-power`, 15 s | nothing |\n\n"
    assert table in render_pages(checkout)[checkout / PAGE]


def test_partial_foreign_or_changed_certificate_is_no_result(checkout):
    folder = write_certificate(checkout, outcome=Outcome.CHECKED)
    with pytest.raises(NoResult, match="not from a whole certification"):
        read_certification(folder)
    record = Record.read(folder)
    drill = record.scenarios[0].model_copy(update={"tags": ("core",), "gap": Gap.LEFT_OUT})
    failed = record.model_copy(update={"outcome": Outcome.NOT_CERTIFIED, "scenarios": (drill,)})
    (folder / "certificate.json").write_text(failed.model_dump_json())
    sign(folder, default_key())
    with pytest.raises(NoResult, match="core drills were left out"):
        read_certification(folder)
    default_key().unlink()
    ensure_own_key()
    with pytest.raises(NoResult, match="not signed with your key"):
        read_certification(folder)
    next(folder.rglob("verdict.json")).write_text("{}")
    with pytest.raises(NoResult, match="has changed"):
        read_certification(folder)


def test_pages_have_only_generated_results():
    for page, text in render_pages(ROOT).items():
        # A clone that lacks a result's commit cannot confirm its mark.
        stored, advice = page.read_text(), "run `python -m tests.suites pages`"
        assert stored.replace(OUTDATED, "") == text.replace(OUTDATED, ""), advice
        assert [row for row in text.splitlines() if OUTDATED in row and row not in stored] == [], advice
    prose, tables = GENERATED.subn("", (ROOT / README).read_text())
    assert tables == 1
    prose = re.sub(r"(?s)<!-- generated -->.*?<!-- end of generated -->", "", prose)  # the output of `check`
    assert re.findall(r"(?:down|errors|slow pages)(?:,| for)?\s+[\d.]+\s+s|\d+ requests? failed", prose) == []


def write_file(root, name):
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).write_text(name)


def test_part_is_due_and_marked_once_its_subject_or_its_test_has_changed(checkout):
    for name in ("capacity", "ruler", "volumes", "certify-ha"):
        run(checkout, name, [Part(name, 1, "", (Step("test"),))])
    for name in ("docs/load.md", "certificate/example.html"):
        write_file(checkout, name)
    assert not {"capacity", "ruler", "volumes", "certify-ha"} & list_due(checkout).keys()
    write_file(checkout, "load/run.py")
    commit(checkout)
    for name in ("load/plan.py", "tests/benchmarks/ruler.py"):
        write_file(checkout, name)
    due, rows = list_due(checkout), render_pages(checkout)[checkout / PAGE].splitlines()
    assert [due.get(name) for name in ("capacity", "ruler", "volumes", "certify-ha", "shop")] == [
        "load/run.py and 1 more",
        "tests/benchmarks/ruler.py",
        None,
        "load/run.py and 1 more",
        "it has never run",
    ]
    marked = {row.split("`")[1] for row in rows if row.startswith("|") and OUTDATED in row}
    assert marked == {"capacity", "load", "ruler", "certify-ha", "ha"}


def test_part_is_due_unless_its_last_run_passed_with_known_code(checkout):
    part = [Part("volumes", 1, "", (Step("test"),))]
    run(checkout, "volumes", part)
    (passed,) = read_results(checkout)
    for day, (change, why) in enumerate(
        [
            ({"verdict": "failed"}, "last run failed"),
            ({"changed": True}, "not committed"),
            ({"commit": "f" * 40}, "lacks"),
        ]
    ):
        add_result(checkout, passed.model_copy(update={"ended": passed.ended + timedelta(days=day + 1), **change}))
        assert why in list_due(checkout)["volumes"]


def test_subjects_name_parts_and_files_that_exist():
    files = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()
    assert SUBJECTS.keys() <= PARTS.keys()
    assert {pattern for patterns in SUBJECTS.values() for pattern in patterns if not match(files, pattern)} == set()


def test_list_ends_with_the_parts_that_are_due(monkeypatch):
    monkeypatch.setattr(command, "list_due", lambda _: {"stampede": "a.py", "rebuild": "b.py"})
    total, *rows = CliRunner().invoke(command.app, ["run"]).output.splitlines()[-3:]
    assert total.endswith(f"2 parts, {PARTS['stampede'].minutes + PARTS['rebuild'].minutes} min")
    assert [(row.split()[0], row.split()[-1]) for row in rows] == [("stampede", "a.py"), ("rebuild", "b.py")]
