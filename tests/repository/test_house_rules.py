"""The code and the features obey the house rules, and each rule detects an example that breaks it."""

import ast
import configparser
import re
import tomllib
from collections.abc import Sequence
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace
from typing import Any

import pytest
from pytest_bdd.parser import ScenarioTemplate
from pytest_bdd.parsers import parse, string
from pytest_bdd.steps import StepFunctionContext, step_function_context_registry

from certificate.features import get_tags, list_scenarios
from certificate.promises import read
from tests.sabotage.features import FEATURES, LAYERS
from tests.support import house_rules
from tests.support.house_rules import Rule

ROOT = Path(__file__).parents[2]
SCENARIOS = list_scenarios(FEATURES)
STEPS = [step for scenario in SCENARIOS for step in scenario.steps]
PROMISES = read(FEATURES / "promises.toml")
IDS = [*(f"P{number}" for number in range(1, 15)), *(f"M{number}" for number in range(1, 6))]
PACKAGES = (
    "common",
    "environments",
    "clients",
    "results",
    "provisioning",
    "health",
    "existing",
    "steps",
    "chaos",
    "diagnosis",
    "load",
    "certificate",
    "lab",
    "nightly",
    "haproof",
)
# Modules that may sleep: `poll` itself, a measurement of idle time, and the load generator, which keeps exact times.
MAY_SLEEP = ("common/poll.py", "chaos/record/rates.py", "load/workers/generator.py", "load/workers/precise_timer.py")
LAB_COMMANDS = "haproof/commands/lab.py"  # the only module outside of lab/ that imports the lab
RULES: list[tuple[Rule, Sequence[str]]] = [
    (house_rules.asynchronous, ("steps",)),
    (house_rules.sleeping, tuple(set(PACKAGES) - {"environments", "certificate", "lab", "nightly", "haproof"})),
    (house_rules.knowing_the_lab, tuple(folder for folder in PACKAGES if folder != "lab")),
    (house_rules.swallowing, PACKAGES),
    (house_rules.keeping_state, ("steps",)),
    (house_rules.undocumented, PACKAGES),
    (house_rules.hiding_errors, PACKAGES),
    (house_rules.without_unit, PACKAGES),
]


def parse_modules(*folders: str) -> dict[str, ast.Module]:
    """Return the syntax trees of all modules in `folders`, by path."""
    files = [file for folder in folders for file in sorted((ROOT / folder).rglob("*.py"))]
    return {str(file.relative_to(ROOT)): ast.parse(file.read_text()) for file in files}


def list_errors(rule: Rule, source: str) -> list[str]:
    return list(rule(ast.parse(dedent(source))))


# Rules for modules


@pytest.mark.slow
@pytest.mark.parametrize(("rule", "folders"), RULES, ids=lambda value: getattr(value, "__name__", ""))
def test_modules_obey_the_rule(rule: Rule, folders: Sequence[str]) -> None:
    modules = parse_modules(*folders)
    assert len(modules) >= 10
    exempt = {house_rules.sleeping: MAY_SLEEP, house_rules.knowing_the_lab: (LAB_COMMANDS,)}.get(rule, ())
    assert [f"{path}:{error}" for path, tree in modules.items() if path not in exempt for error in rule(tree)] == []


def test_commands_of_the_lab_are_only_declared_and_passed_on() -> None:
    assert list_errors(house_rules.doing_the_work_of_the_lab, (ROOT / LAB_COMMANDS).read_text()) == []


COMMAND = '@app.command()\ndef up(name):\n    """Up."""\n    from lab import provider\n    '


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("from lab import provider", "1: does more than declare"),
        ("def is_up():\n    from lab import provider\n    provider.is_up()", "1: does more than declare"),
        (f"{COMMAND}if provider.is_up(): provider.down()", "2: does more than declare"),
        (f"{COMMAND}provider.down()\n    provider.up()", "2: does more than declare"),
        (f"{COMMAND}print(provider.is_up() or provider.up())", "5: has logic"),
        (f'{COMMAND}provider.up(name == "lab")', "5: asks whether this is the lab"),
    ],
)
def test_logic_among_the_commands_of_the_lab_is_an_error(source: str, message: str) -> None:
    (error,) = list_errors(house_rules.doing_the_work_of_the_lab, source)
    assert error.startswith(message)


INVALID_SOURCES: list[tuple[Rule, str, str]] = [
    (house_rules.asynchronous, "async def check(): assert False", "1: check is async"),
    (house_rules.sleeping, "import time\ntime.sleep(1)", "2: sleeps"),
    (house_rules.sleeping, "from time import sleep as wait\nwait(1)", "1: sleeps"),
    (house_rules.sleeping, "import gevent\ngevent.sleep(0)", "2: sleeps"),
    (house_rules.knowing_the_lab, "from lab.paths import Paths", "1: imports the lab"),
    (house_rules.knowing_the_lab, "def f():\n    import lab", "2: imports the lab"),
    (house_rules.knowing_the_lab, "from haproof.commands import lab", "1: imports the lab"),
    (house_rules.knowing_the_lab, "from haproof.commands.lab import status", "1: imports the lab"),
    (house_rules.knowing_the_lab, 'if environment.name == "lab": pass', "1: asks whether this is the lab"),
    (house_rules.knowing_the_lab, 'if provider in ("lab", "other"): pass', "1: asks whether this is the lab"),
    (house_rules.knowing_the_lab, 'match name:\n    case "lab": pass', "2: asks whether this is the lab"),
    (house_rules.swallowing, "try: f()\nexcept: raise", "2: a bare except"),
    (house_rules.swallowing, "try: f()\nexcept Exception: pass", "2: passes over every error"),
    (house_rules.swallowing, "try: f()\nexcept (OSError, BaseException): ...", "2: passes over every error"),
    (house_rules.swallowing, "with suppress(Exception): f()", "1: passes over every error"),
    (house_rules.keeping_state, "seen = []", "1: seen can change"),
    (house_rules.keeping_state, "SEEN: dict[str, int] = defaultdict(int)", "1: SEEN can change"),
    (house_rules.keeping_state, "SEEN = {}\ndef f(x): SEEN[x] = 1", "2: f changes the module's SEEN"),
    (house_rules.keeping_state, "SEEN = [1]\ndef f(x): SEEN.append(x)", "2: f changes the module's SEEN"),
    (house_rules.keeping_state, "last = 0\ndef f():\n    global last\n    last = 1", "3: f changes the global last"),
    (house_rules.undocumented, "x = 1", "1: the module says nothing of itself"),
    (house_rules.undocumented, '"""A."""\ndef f(): pass', "2: f says nothing of itself"),
    (
        house_rules.undocumented,
        '"""A."""\nclass A:\n    """A."""\n    def f(self): pass',
        "4: f says nothing of itself",
    ),
    (
        house_rules.hiding_errors,
        'def f():\n    """F."""\n    raise OSError("x")',
        "f does not say that it raises OSError",
    ),
    (
        house_rules.hiding_errors,
        'class A:\n    """A."""\n    def f(self):\n        """F."""\n        raise OSError',
        "f does not say that it raises OSError",
    ),
    (house_rules.without_unit, 'def f(timeout: float):\n    """F."""', "1: timeout of f is a number of what?"),
    (house_rules.without_unit, 'def latency() -> float:\n    """F."""', "latency of latency is a number"),
    (house_rules.without_unit, "class A:\n    size_max: int = 3", "2: size_max of A is a number of what?"),
    (house_rules.without_unit, "START_TIMEOUT = 30", "1: START_TIMEOUT is a number of what?"),
]


@pytest.mark.parametrize(("rule", "source", "message"), INVALID_SOURCES)
def test_rule_reports_invalid_source(rule: Rule, source: str, message: str) -> None:
    errors = list_errors(rule, source)
    assert len(errors) == 1
    assert message in errors[0]


def test_every_rule_has_an_invalid_example() -> None:
    assert {rule for rule, _, _ in INVALID_SOURCES} == {rule for rule, _ in RULES}


VALID_SOURCES: list[tuple[Rule, str]] = [
    (house_rules.knowing_the_lab, 'from labels import x\nname = "lab"\nassert name != "collab"'),
    (house_rules.swallowing, "try: f()\nexcept OSError: pass\nexcept Exception as error: raise A from error"),
    (house_rules.keeping_state, 'NAMES = {"a": 1}\ndef f():\n    names = []\n    names.append(NAMES["a"])'),
    (house_rules.hiding_errors, 'class A:\n    """Every method raises X."""\n    def f(self):\n        raise X'),
    (house_rules.hiding_errors, 'def f():\n    """F; raises OSError."""\n    raise OSError'),
    (house_rules.hiding_errors, 'def f():\n    """F."""\n    try: raise OSError\n    except OSError: return'),
    (
        house_rules.hiding_errors,
        'class A:\n    """A."""\n    def f(self):\n        """Raises X."""\nclass B(A):\n    def f(self): raise X',
    ),
    (
        house_rules.without_unit,
        'class A:\n    """`size` in bytes."""\n    size: int\n    timeout_s: float\n    age: str',
    ),
]


@pytest.mark.parametrize(("rule", "source"), VALID_SOURCES)
def test_rule_accepts_valid_source(rule: Rule, source: str) -> None:
    assert list_errors(rule, source) == []


# Rules for steps


def list_step_definitions() -> list[StepFunctionContext]:
    return [
        context
        for context in step_function_context_registry.values()
        if context.step_func.__module__.startswith("steps.")
    ]


def test_every_step_has_one_definition() -> None:
    assert house_rules.undefined(STEPS, list_step_definitions()) == []


def test_every_step_definition_is_used() -> None:
    assert house_rules.unused(STEPS, list_step_definitions()) == []


def test_undefined_ambiguous_and_unused_steps_are_errors() -> None:
    def create_definition(kind: str, text: str) -> Any:
        return SimpleNamespace(type=kind, parser=parse(text))

    steps = [
        SimpleNamespace(type="then", name="3 replicas are ready"),
        SimpleNamespace(type="when", name="the site is opened"),
    ]
    definitions = [
        create_definition("then", "{count:d} replicas are ready"),
        create_definition("given", "the site is opened"),
    ]
    assert house_rules.undefined(steps, definitions) == ["0 definitions fit “when the site is opened”"]
    assert house_rules.unused(steps, definitions) == ["“given the site is opened” is no scenario's"]
    ambiguous = [
        *definitions,
        create_definition("when", "the site is opened"),
        SimpleNamespace(type="when", parser=string("the site is opened")),
    ]
    assert house_rules.undefined(steps, ambiguous) == ["2 definitions fit “when the site is opened”"]


def test_every_then_step_can_fail() -> None:
    steps = {path.removesuffix(".py").replace("/", "."): tree for path, tree in parse_modules("steps").items()}
    assert house_rules.unobserving(steps) == []


@pytest.mark.parametrize(
    ("source", "errors"),
    [
        ("@then('x')\ndef f(): pass", ["steps.a.f"]),
        ("@then('x')\ndef f(n): return n == 3", ["steps.a.f"]),
        ("@then('x')\ndef f(n): g(n)\ndef g(n): print(n)", ["steps.a.f"]),
        ("@then('x')\ndef f(n): raise OSError", ["steps.a.f"]),
        ("@then('x')\ndef f(n): assert n is not None", ["steps.a.f"]),
        ("@when('x')\ndef f(n): return n", ["steps.a.f"]),
        ("@then('x')\ndef f(n): assert n", []),
        ("@then('x')\ndef f(n): raise NotTested('no NFS')", []),
        ("@then('x')\ndef f(n): g(n)\ndef g(n): h(n)\ndef h(n):\n    assert n", []),
        ("from steps.b import fail_if\n@then('x')\ndef f(n): fail_if(n)", []),
        ("from steps import b\n@then('x')\ndef f(n): b.fail_if(n)", []),
        ("@when('x')\ndef f(n): return n.get()", []),
    ],
)
def test_then_steps_that_cannot_fail_and_idle_when_steps_are_errors(source: str, errors: list[str]) -> None:
    helper = ast.parse("def fail_if(failures):\n    if failures: raise AssertionError(failures)")
    assert house_rules.unobserving({"steps.a": ast.parse(source), "steps.b": helper}) == errors


# Rules for features


def test_promises_are_numbered_without_gaps() -> None:
    assert [promise.id for promise in PROMISES] == IDS


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_every_scenario_is_well_formed(scenario: ScenarioTemplate) -> None:
    assert list(house_rules.ill_formed(scenario, IDS, LAYERS)) == []


@pytest.mark.parametrize(
    ("tags", "steps", "errors"),
    [
        ("@P1 @site @acceptance", 1, []),
        ("@site @acceptance", 1, ["is no evidence for any promise"]),
        ("@P1 @P2 @site @acceptance", 1, ["is evidence for P2, which its feature does not open with"]),
        ("@P1 @acceptance", 1, ["has 0 tags of a layer, expected one"]),
        ("@P1 @site @acceptance @drill", 1, ["has 2 tags of a manner, expected one"]),
        ("@P1 @site @acceptance", 6, ["has 6 steps after 0 of its background"]),
    ],
)
def test_errors_of_an_ill_formed_scenario(tmp_path: Path, tags: str, steps: int, errors: list[str]) -> None:
    lines = [f"    Then replica {number} is ready" for number in range(steps)]
    text = "\n".join(["Feature: One", "  P1: replicas are ready.", f"  {tags}", "  Scenario: A", *lines])
    (tmp_path / "one.feature").write_text(text)
    (scenario,) = list_scenarios(tmp_path)
    assert list(house_rules.ill_formed(scenario, ("P1", "P2"), ("site", "edge"))) == errors


def test_every_built_promise_has_a_scenario() -> None:
    tags = {tag for scenario in SCENARIOS for tag in get_tags(scenario)}
    assert [promise.id for promise in PROMISES if promise.built and promise.id not in tags] == []


def test_every_tag_is_a_marker_in_pytest_ini() -> None:
    ini = configparser.ConfigParser()
    ini.read(ROOT / "pytest.ini")
    markers = {line.partition(":")[0] for line in ini["pytest"]["markers"].split("\n") if line}
    assert {tag for scenario in SCENARIOS for tag in get_tags(scenario)} <= markers
    assert set(IDS) <= markers


def test_features_repeat_no_value_of_an_environment() -> None:
    files = sorted((ROOT / "environments").glob("*.toml"))
    values = set().union(*(house_rules.particulars(tomllib.loads(file.read_text())) for file in files))
    assert {"172.31.0.100", "first-pool", "srvk8s-master01", "www.example.org", "9000"} <= values
    errors = {file.name: house_rules.retyped(file.read_text(), values) for file in FEATURES.rglob("*.feature")}
    assert {name: lines for name, lines in errors.items() if lines} == {}


@pytest.mark.parametrize(
    ("line", "errors"),
    [
        ("Then the site answers at 172.31.0.100.", ["1: 172.31.0.100 is the environment's"]),
        ("When srvdbm01 is stopped", ["1: srvdbm01 is the environment's"]),
        ("Then VM 111 runs", ["1: 111 is the environment's"]),
        ("Then the site answers at 172.31.0.1000 or srvdbm01x or 1112", []),
        ("Then “172.31.0.100” of the document answers", []),
    ],
)
def test_repeated_value_of_an_environment_is_an_error(line: str, errors: list[str]) -> None:
    assert house_rules.retyped(line, ["172.31.0.100", "srvdbm01", "111"]) == errors


def test_make_setup_installs_packages_with_hashes_only() -> None:
    commands = re.findall(r"pip (?:-q )?install .*", (ROOT / "Makefile").read_text())
    assert commands
    assert [command for command in commands if "--require-hashes" not in command] == []
