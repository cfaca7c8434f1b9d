"""The table of long tests, their runner with fake steps, and the pages of their results."""

import os
import re
import signal
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from certificate.output.attestation import default_key, ensure_own_key, sign
from certificate.record import Record
from certificate.verdict import Outcome
from certificate.versions import read_software_version
from common.verdict import Gap, Verdict
from common.version import read_release
from results.drill_verdict import DrillVerdict
from tests.sabotage.test_unfinished_run import commit
from tests.suites import __main__ as command
from tests.suites import records
from tests.suites.due import list_due
from tests.suites.pages import GENERATED, LOG, OUTDATED, PAGE, README, render_pages
from tests.suites.process import run_process
from tests.suites.results import FILE, NoResult, Outage, add_result, read_certification, read_results
from tests.suites.runner import Run
from tests.suites.table import ALIASES, DELETE, PARTS, SUITES, Part, Step
from tests.suites.tiers import draw_release, plan_tier
from tests.suites.trace import Trace
from tests.support.certified import write_run

ROOT = Path(__file__).parents[2]
RELEASE = read_release(ROOT)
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
    for page in (README, PAGE, LOG):
        (root / page).parent.mkdir(parents=True, exist_ok=True)
        (root / page).write_text("<!-- generated results -->\n<!-- end of generated results -->\n")
    (root / "pyproject.toml").write_text(f'project.version = "{RELEASE}"')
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


def write_certificate(root, release=RELEASE, **changes):
    folder = root / "out/lab/run"
    folder.mkdir(parents=True)
    record = write_run(folder)
    changes["software"] = record.software.model_copy(update={"release": release})
    (folder / "certificate.json").write_text(record.model_copy(update=changes).model_dump_json())
    sign(folder, ensure_own_key())
    folder.with_name("latest").symlink_to("run")
    return folder


def test_suites_name_parts():
    assert {name for names in SUITES.values() for name in names} <= PARTS.keys()
    assert not SUITES.keys() & PARTS.keys()


def test_table_has_the_targets_of_make_and_the_files_that_make_test_leaves_out():
    makefile = (ROOT / "Makefile").read_text()
    assert set(re.search(r"^(drills .*): setup", makefile, re.MULTILINE)[1].split()) <= {*PARTS, *SUITES, *ALIASES}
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
        ("second", "passed", 1),
    ]
    assert run(checkout) == WHOLE


def test_interrupted_run_has_no_verdict_until_it_is_continued(checkout):
    with pytest.raises(KeyboardInterrupt):
        run(checkout, drill=KeyboardInterrupt)
    assert run(checkout) == ["drill"]
    assert list_verdicts(checkout) == [(name, "passed", 0) for name in ("first", "second")]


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
    assert "| `home` | passed; failed attempts before: 1 |" in (checkout / LOG).read_text()
    assert "| `shop` | no complete run |" in (checkout / LOG).read_text()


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


@pytest.mark.parametrize(
    ("name", "error"), [("nope", "no tier, suite or part"), ("wordpress", "owner needs SITE=FOLDER")]
)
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
    assert [page for page, text in render_pages(checkout).items() if page.read_text() != text] == []
    assert "| the file server | site down until it is back (43 s) |\n" in (checkout / README).read_text()
    text = (checkout / PAGE).read_text()
    assert "| `file-server-power`, 30 s | site down until it is back (43 s) |\n" in text
    assert "| `other-master-power`, 30 s | nothing |\n" in text
    assert "| `ha` | no complete run |" in text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("writes", "cell"), [("1 post lost", "; 1 post lost"), ("", ""), (None, "; lost writes not recorded")]
)
def test_lost_writes_stand_beside_the_outage(checkout, writes, cell):
    outages = {"everything-off": Outage(visitors="site down 60 s", writes=writes)}
    add_result(checkout, read_certification(write_certificate(checkout)).model_copy(update={"outages": outages}))
    assert f"| site down 60 s{cell} |" in render_pages(checkout)[checkout / PAGE]


@pytest.mark.slow
def test_owners_see_no_verdict_of_another_release(checkout):
    add_result(checkout, read_certification(write_certificate(checkout, "0.2.0")))
    assert "| `lab` | no complete run |" in render_pages(checkout)[checkout / PAGE]


def test_cached_pages_have_a_table_with_only_the_designs_that_cache(checkout):
    lab = read_certification(write_certificate(checkout))
    add_result(checkout, lab)
    assert "page cache" not in render_pages(checkout)[checkout / PAGE]
    outages = {"sql-power": Outage(visitors="site down 18 s", readers="nothing")}
    add_result(checkout, lab.model_copy(update={"name": "cached", "outages": outages}))
    table = "page cache\n| drill | `cached` |\n| --- | --- |\n| `sql-power`, 15 s | nothing |\n\n"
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


def write_file(root, name, text):
    (root / name).parent.mkdir(parents=True, exist_ok=True)
    (root / name).write_text(text)


MODULE = '''"""A module."""
import os
LIMIT = 1
def work():
    return 1  # one
'''
FILES = ("load/run.py", "load/plan.py", "load/other.py", "chaos/evaluation/rules.py", "lab/nfs/rpc.py")
TRACE = Trace(executed=["chaos/evaluation/rules.py", "load/run.py"], imported=["load/plan.py"])


def pass_parts(root, *names):
    for name in FILES:
        write_file(root, name, MODULE)
    commit(root)
    for name in names:
        run(root, name, [Part(name, 1, "", (Step("test"),))])
        TRACE.write(root, name)


@pytest.mark.parametrize(
    ("name", "change", "is_due"),
    [
        ("load/run.py", ("return 1", "return 2"), True),
        ("load/run.py", ("LIMIT = 1", "LIMIT = 2"), True),
        ("load/run.py", ("# one", "# two"), False),
        ("load/run.py", ("A module", "The module"), False),
        ("load/run.py", ("import os", "import sys"), False),
        ("load/run.py", ("def work()", "def work("), True),
        ("load/plan.py", ("return 1", "return 2"), False),
        ("load/plan.py", ("LIMIT = 1", "LIMIT = 2"), True),
        ("load/other.py", ("LIMIT = 1", "LIMIT = 2"), False),
        ("lab/nfs/rpc.py", ("return 1", "return 2"), True),
        ("load/templates/report.html", ("", ""), True),
        ("nightly/templates/job.yml", ("", ""), False),
        ("docs/load.md", ("", ""), False),
        ("chaos/evaluation/rules.py", ("return 1", "return 2"), False),
    ],
)
@pytest.mark.parametrize("is_committed", [False, True])
def test_part_is_due_and_marked_once_code_that_it_ran_has_changed(checkout, name, change, is_due, is_committed):
    pass_parts(checkout, "capacity")
    write_file(checkout, name, MODULE.replace(*change))
    if is_committed:
        commit(checkout)
    assert list_due(checkout).get("capacity") == (f"{name} has changed" if is_due else None)
    assert (OUTDATED in render_pages(checkout)[checkout / LOG]) == is_due


def test_program_for_machines_counts_in_full_although_it_was_only_imported():
    before = MODULE + 'if __name__ == "__main__":\n    work()\n'
    trace = Trace(executed=[], imported=["provisioning/page_cache/crawler.py"])
    assert trace.is_affected(trace.imported[0], lambda: (before, before.replace("return 1", "return 2")))


def test_change_of_the_judge_makes_only_its_tests_due(checkout):
    pass_parts(checkout, "drills", "records", "ruler", "certify-lab")
    write_file(checkout, "chaos/evaluation/rules.py", "")
    assert {"drills", "records", "ruler", "certify-lab"} - list_due(checkout).keys() == {"drills"}


def test_part_without_a_trace_is_due_after_any_change(checkout):
    run(checkout, "volumes", [Part("volumes", 1, "", (Step("test"),))])
    assert "volumes" not in list_due(checkout)
    write_file(checkout, "nightly/run.py", MODULE)
    assert list_due(checkout)["volumes"] == "nightly/run.py has changed"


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


@pytest.mark.slow
def test_trace_has_what_child_processes_and_steps_of_pytest_have_run(checkout):
    test = "tests/repository/test_suites.py"
    child = "from common import grouping, page_cache; import os; grouping.group_pairs([]); os.kill(os.getpid(), 9)"
    steps = (
        Step(f"python -c \"import subprocess, sys; subprocess.run([sys.executable, '-c', {child!r}])\""),
        Step(f"pytest --noconftest -p no:cacheprovider -p no:bdd -q {test}::test_suites_name_parts"),
    )

    def execute(step, exports):
        return 0 if step == DELETE else run_process(step, exports)

    for part in (Part("ruler", 1, "", (Step("python -c pass"),)), Part("home", 1, "", steps, before=(DELETE,))):
        assert Run(checkout, part.name, [part], {}, execute).run() == 0
    assert Trace.read(checkout, "ruler") is None  # its lab was built without a trace
    trace = Trace.read(checkout, "home")
    assert {"common/grouping.py", test} <= set(trace.executed)
    assert {"common/page_cache.py", "tests/suites/records.py"} <= set(trace.imported)


NO_FOLDERS = {"SEED": "1", "SITE": "", "PLUGINS": ""}


def test_release_fits_six_hours_and_each_seed_draws_its_own_parts():
    draws = [draw_release(ROOT, NO_FOLDERS | {"SEED": str(seed)}) for seed in (1, 1, *range(2, 50))]
    assert draws[0] == draws[1]
    assert len({tuple(names) for names in draws}) > 20
    for names in draws:
        assert {"certify-lab", "certify-nas", "drills", "takeover"} < set(names)
        assert sum(PARTS[name].minutes for name in names) <= 360
        assert not any(PARTS[name].needs for name in names)


def test_tiers_have_their_due_parts_and_those_that_failed(checkout):
    def plan(tier):
        return [part.name for part in plan_tier(checkout, tier, NO_FOLDERS)]

    pass_parts(checkout, "certify-nas")
    run(checkout, "edits", [Part("edits", 1, "", (Step("edit"),))], edit=1)
    assert plan("day") == ["certify-lab", "edits"]
    assert plan("release") == [name for name in draw_release(checkout, NO_FOLDERS) if name != "certify-nas"] + ["edits"]
    assert all(part.begins_empty for part in plan_tier(checkout, "release", NO_FOLDERS))


def test_tier_goes_on_after_a_failure_and_fails(monkeypatch):
    names = []
    monkeypatch.setattr(command, "plan_tier", lambda *_: [FIRST, SECOND])
    monkeypatch.setattr(command, "Run", lambda _, name, *__: names.append(name) or Mock(run=lambda **_: 2 - len(names)))
    assert CliRunner().invoke(command.app, ["run", "day"]).exit_code == 1
    assert names == ["first", "second"]


@pytest.mark.slow
def test_kept_records_must_get_their_verdicts_again(tmp_path, capsys):
    assert records.main(tmp_path) == 1
    write_run(tmp_path)
    assert records.main(tmp_path) == 0
    file = next(tmp_path.rglob("verdict.json"))
    DrillVerdict.read(file).model_copy(update={"verdict": Verdict.REFUTED}).write(file)
    assert records.main(tmp_path) == 1
    assert f"{file.parent}: was refuted, and is now proven" in capsys.readouterr().out


def test_sample_has_the_same_cases_for_a_seed_in_their_order(tmp_path):
    write_file(tmp_path, "conftest.py", "def pytest_addoption(parser): parser.addoption('--seed', type=int)")
    tests = "import pytest\n@pytest.mark.parametrize('n', range(30))\ndef test_many(n): ...\ndef test_last(): ..."
    write_file(tmp_path, "test_it.py", tests)

    def collect(seed):
        words = ["-p", "tests.support.sample", "--sample=3", f"--seed={seed}", "-q", "--collect-only", str(tmp_path)]
        variables = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        output = subprocess.check_output([sys.executable, "-m", "pytest", *words], cwd=ROOT, env=variables, text=True)
        assert "test_last" in output
        return [int(number) for number in re.findall(r"test_many\[(\d+)", output)]

    first = collect(1)
    assert len(first) == 3
    assert sorted(first) == collect(1) != collect(2)
