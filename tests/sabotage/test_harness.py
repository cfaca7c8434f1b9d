"""The harness of the mutation tests: results, permission, snapshots. These tests need no target."""

import json
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from rich.console import Console

from common.verdict import Verdict
from environments.load import find_environment, load_environment
from environments.model import Chaos
from provisioning.report import ProgressPrinter
from tests.sabotage import forked
from tests.sabotage import harness as harness_module
from tests.sabotage.harness import MutationHarness, NotPermitted, ScenariosNotRun, prepare_harness
from tests.sabotage.mutation import Mutation, change_nothing
from tests.sabotage.test_mutations import roll_back_or_exit

LAB = load_environment(find_environment("lab"))
MUTATION = Mutation("swap", ("No swap",), "in fstab", change_nothing)


def create_harness() -> MutationHarness:
    return MutationHarness(SimpleNamespace(environment=LAB), "lab")  # type: ignore[arg-type]


def replace_pytest(monkeypatch: pytest.MonkeyPatch, code: int, results: dict[str, tuple[str, str]] | None) -> list[str]:
    """Replace pytest by a function that writes `results` and returns `code`; returns the list of its command lines."""
    commands = []

    def run(arguments: Sequence[str], _: Path, output: Path, __: float) -> int:
        commands.append(" ".join(arguments))
        if results is not None:
            Path(arguments[arguments.index("--results") + 1]).write_text(json.dumps(results))
        output.write_text("the lab is locked by another run")
        return code

    monkeypatch.setattr(forked, "run", run)
    return commands


PASSED = ("proven", "")


def test_run_scenarios_returns_a_finding_for_each_scenario(monkeypatch: pytest.MonkeyPatch) -> None:
    replace_pytest(monkeypatch, 1, {"No swap": ("refuted", "in fstab"), "Front page": PASSED})
    findings = create_harness().run_scenarios(["No swap", "Front page"])
    assert {name: finding.verdict for name, finding in findings.items()} == {
        "No swap": Verdict.REFUTED,
        "Front page": Verdict.PROVEN,
    }


def test_drills_get_the_seed(monkeypatch):
    commands = replace_pytest(monkeypatch, 0, {"No swap": PASSED})
    for seed in (0, None):
        create_harness().run_scenarios(["No swap"], seed=seed)
    assert " --seed 0 " in commands[0]
    assert "--seed" not in commands[1]


@pytest.mark.parametrize(
    ("code", "results", "message"),
    [
        (2, {"No swap": PASSED, "Front page": PASSED}, "pytest exited with 2: the lab is locked by another run"),
        (0, None, "pytest exited with 0"),
        (0, {"No swap": PASSED}, "pytest wrote no result of Front page"),
    ],
)
def test_incomplete_run_is_an_error(
    code: int, results: dict[str, tuple[str, str]] | None, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    replace_pytest(monkeypatch, code, results)
    with pytest.raises(ScenariosNotRun, match=message):
        create_harness().run_scenarios(["No swap", "Front page"])


def test_run_that_does_not_exit_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def run(_: object, __: object, output: Path, timeout_s: float) -> int:
        output.write_text("the last scenario")
        raise forked.PytestTimeout(f"did not exit within {timeout_s:g} s")

    monkeypatch.setattr(forked, "run", run)
    with pytest.raises(ScenariosNotRun, match="did not exit within 3600 s: the last scenario"):
        create_harness().run_scenarios(["No swap"])


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """A folder with two tests: one checks the imported modules, one runs for ten minutes."""
    (tmp_path / "test_it.py").write_text(
        "import os, sys, time\n"
        "def test_imported_modules():\n"
        "    packages = {'steps', 'provisioning', 'chaos', 'certificate'}\n"
        "    assert not packages & sys.modules.keys()\n"
        "    assert 'kubernetes.client' in sys.modules\n"
        "def test_long():\n"
        "    open('pid', 'w').write(str(os.getpid()))\n"
        "    time.sleep(600)\n"
    )
    return tmp_path


@pytest.mark.slow
def test_forked_pytest_preloads_libraries_and_no_project_module(checkout: Path) -> None:
    for expression, code, summary in (("imported", 0, "1 passed"), ("nothing", 5, "2 deselected")):
        output = checkout / "output"
        assert forked.run(["-k", expression, "-p", "no:cacheprovider"], checkout, output, 60) == code, (
            output.read_text()
        )
        assert summary in output.read_text()


@pytest.mark.slow
def test_forked_pytest_is_killed_after_the_timeout(checkout: Path) -> None:
    timeout_s = 15  # long enough for pytest to start on a busy machine
    with pytest.raises(forked.PytestTimeout, match="did not exit within 15 s"):
        forked.run(["-k", "long", "-p", "no:cacheprovider"], checkout, checkout / "output", timeout_s)
    assert not Path("/proc", (checkout / "pid").read_text()).exists()


def test_scenario_that_did_not_run_is_inconclusive(pytester: pytest.Pytester) -> None:
    folder = pytester.mkdir("features")
    (folder / "promises.toml").write_text('[[promise]]\nid = "P1"\ntext = "x."\nlayer = "x"\nbuilt = true\n')
    (folder / "x.feature").write_text(
        "@P1\nFeature: X\n  Scenario: First\n    Given the end\n  Scenario: Second\n    Given the end\n"
    )
    (folder / "test_x.py").write_text(
        "import pytest\nfrom pytest_bdd import given, scenarios\nscenarios('.')\n"
        "@given('the end')\ndef end(): pytest.exit('no target', returncode=2)\n"
    )
    pytester.makeini("[pytest]\nbdd_features_base_dir = features\nmarkers =\n    P1\n")
    names, results = pytester.path / "scenarios.json", pytester.path / "results.json"
    names.write_text(json.dumps(["First", "Second"]))
    plugins = ["-p", "certificate.pytest_plugin", "-p", "tests.sabotage.collector"]
    pytester.runpytest_inprocess(*plugins, "--scenarios", str(names), "--results", str(results), "features")
    assert {name: verdict for name, (verdict, _) in json.loads(results.read_text()).items()} == {
        "First": "inconclusive",
        "Second": "inconclusive",
    }


@pytest.mark.parametrize(
    ("chaos", "allowed", "message"),
    [("", True, "--chaos lab"), ("seed", True, "--chaos says “seed”"), ("lab", False, "chaos.allowed is false")],
)
def test_mutations_need_permission(chaos: str, *, allowed: bool, message: str, monkeypatch: pytest.MonkeyPatch) -> None:
    environment = LAB.model_copy(update={"chaos": Chaos(allowed=allowed)})
    monkeypatch.setattr(harness_module, "open_session", lambda _: SimpleNamespace(environment=environment))
    with pytest.raises(NotPermitted, match=message):
        prepare_harness("lab", chaos, ProgressPrinter(Console()), snapshot=True)


def test_mutations_run_on_the_lab_only(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other targets are refused before anything connects to them, even if their environment permits drills."""
    hypervisor = LAB.hypervisor.model_copy(update={"provider": ""})
    environment = LAB.model_copy(update={"hypervisor": hypervisor})
    monkeypatch.setattr(harness_module, "load_environment", lambda _: environment)
    monkeypatch.setattr(harness_module, "open_session", lambda _: pytest.fail("the target was opened"))
    with pytest.raises(NotPermitted, match=r"roll all disks back.*they run on the lab only, and seed does not"):
        prepare_harness("seed", "seed", ProgressPrinter(Console()), snapshot=True)


class HypervisorWithSnapshots:
    """A hypervisor on which every machine has snapshots of these names."""

    def __init__(self, *names: str) -> None:
        self._names = names

    def call(self, method: str, path: str) -> Any:
        return [{"name": name} for name in self._names]


def test_broken_target_is_rolled_back_or_ends_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[str] = []
    monkeypatch.setattr(MutationHarness, "roll_back", lambda _: calls.append("roll_back"))
    with_snapshot, without_snapshot = (
        MutationHarness(SimpleNamespace(environment=LAB, hypervisor=hypervisor), "lab")  # type: ignore[arg-type]
        for hypervisor in (HypervisorWithSnapshots("built", "current"), HypervisorWithSnapshots("current"))
    )
    roll_back_or_exit(with_snapshot, MUTATION)
    assert calls == ["roll_back"]
    with pytest.raises(pytest.exit.Exception, match=r"swap is not undone.*there is no snapshot"):
        roll_back_or_exit(without_snapshot, MUTATION)
