"""Drills in Gherkin alone: what a feature file means, its errors, and how the judge treats its limits."""

import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from certificate.features import list_scenarios
from certificate.record import ScenarioRecord
from certificate.verdict import DRILL, OWN_DRILL, Outcome
from chaos.budgets import BudgetContext
from chaos.drills import DRILLS, FaultStep
from chaos.faults.kinds import KINDS
from chaos.faults.selection import CANDIDATES
from chaos.limits import compute_time_limits, outlast_takeovers
from chaos.own.drills import describe_own_drills, load_own_drills, read_own_drills
from chaos.own.feature import NO_OWN_DRILLS, FeatureInvalid
from chaos.own.sentences import SENTENCES, format_sentences, match_sentence
from chaos.planning import list_targets, plan_rounds, select_targets
from chaos.record.history import History, StateChange
from chaos.record.scenario import SCENARIO
from common.verdict import NotTested, Verdict
from environments.load import FOLDER
from environments.roles import Role
from nightly.runs import Commands
from provisioning.session import Session
from results.services import PAGES
from results.timers import Timers
from tests.chaos.test_chaos_fault import ENVIRONMENT, FACTS
from tests.sabotage.features import FEATURES
from tests.support import drill_records
from tests.support.drill_records import API, DATA, EDITORS, FILES, SITE, Loss

HEAD = "Feature: Mine\n  Scenario: A data node fails\n"
CUT = 'When the power of "srvdbm01" is cut for 30 seconds'
LIMIT, KEPT = "Then visitors are without pages for at most 10 seconds", "And no acknowledged write is lost"
EXAMPLE = f"{HEAD}    {CUT}\n    {LIMIT}\n    {KEPT}\n"
SPANISH = f"# language: es\nCaracterística: Tienda\nEscenario: Cae un nodo\n{CUT.replace('When', 'Cuando')}\n"
OUTLINE = """\
Feature: Mine
  Background:
    Given visitors and editors at work
    Then no acknowledged write is lost
  Rule: Any machine
    Scenario Outline: <machine> fails
      When the power of "<machine>" is cut for <time> seconds
      Examples:
        | machine  | time |
        | srvdbm01 | 5    |
        | srvdbm01 | 6    |
        | nfs      | 7    |
"""


@pytest.fixture
def read(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read(content, environment=ENVIRONMENT):
        Path("a.feature").write_bytes(content if isinstance(content, bytes) else content.encode())
        return [own.drill for own in read_own_drills([Path("a.feature")], environment)]

    return read


def write(*steps):
    return HEAD + "".join(f"    {step}\n" for step in steps)


def compute_limits(drill):
    context = BudgetContext(Timers(), FACTS, list_targets([select_targets(drill, FACTS, 1)]), drill.hold_s)
    return {limit.service: limit for limit in compute_time_limits(ENVIRONMENT, drill, context, {})}


@pytest.mark.parametrize(
    "content",
    [
        EXAMPLE,
        "\N{BYTE ORDER MARK}" + EXAMPLE.replace("\n", "\r\n"),
        EXAMPLE.replace("\n", "\r"),
        EXAMPLE.replace("    ", "\t").replace(" ", "\N{NO-BREAK SPACE}").rstrip(),
        EXAMPLE.replace('"srvdbm01"', "“srvdbm01”").replace("30 seconds", "0.5  minutes."),
        "# language: de\n@P1 @core\n"
        + EXAMPLE.replace("Feature", "Funktionalität").replace("Scenario", "Szenario").replace("When", "Wenn")
        .replace("Then", "Dann").replace("And", "Und"),
    ],
    ids=["plain", "Windows", "CR", "spaces", "word processor", "German keywords"],
)  # fmt: skip
def test_scenario_becomes_a_drill_however_it_was_saved(read, content):
    (drill,) = read(content)
    assert (drill.name, drill.description) == ("own-a-data-node-fails", "Own drill: A data node fails")
    assert (drill.steps, drill.core) == ((FaultStep("power cut", "srvdbm01", 30),), False)
    assert dict(drill.limits_s) == dict.fromkeys(PAGES, 10)


def test_each_row_of_an_outline_is_a_drill_with_the_background(read):
    drills = read(OUTLINE)
    assert [(drill.name, drill.steps[0].selector, drill.hold_s) for drill in drills] == [
        ("own-srvdbm01-fails-5", "srvdbm01", 5),
        ("own-srvdbm01-fails-6", "srvdbm01", 6),
        ("own-nfs-fails-7", "file server", 7),
    ]
    assert drills[2].scenario.splitlines()[2:] == [
        "  Then no acknowledged write is lost",
        '  When the power of "nfs" is cut for 7 seconds',
    ]


@pytest.mark.parametrize("fault", KINDS)
def test_every_fault_can_be_named(read, fault):
    towards = ' towards "data node"' if "partition" in fault else ""
    (drill,) = read(write(f'When "srvdbm01" has the fault "{fault}"{towards} for 9 s', LIMIT))
    assert (drill.steps[0].fault, compute_limits(drill)["page/vip"].promised_s) == (fault, 10)


@pytest.mark.parametrize("selector", [*CANDIDATES, *Role])
def test_every_role_can_be_named(read, selector):
    (drill,) = read(write(CUT.replace("srvdbm01", selector)))
    assert drill.steps[0].selector in CANDIDATES


@pytest.mark.parametrize("sentence", SENTENCES, ids=str)
def test_every_listed_step_works(read, sentence):
    assert f"{sentence}\n" in format_sentences()
    values = {"MACHINE": "srvdbm01", "OTHERS": "srvdbm02", "N seconds": "3 seconds"}
    values["FAULT"] = "one-way partition" if "OTHERS" in sentence.text else "hang"
    step = re.sub("|".join(values), lambda blank: values[blank[0]], str(sentence))
    (drill,) = read(write(step) if sentence.keyword == "When" else write(CUT, step))
    limited = {service for service, limit in compute_limits(drill).items() if limit.promised_s is not None}
    assert (step in drill.scenario, limited) == (True, {*sentence.services})


@pytest.mark.parametrize(("hold_s", "allowed_s"), [(30, 45), (65, 80), (66, 126), (100, 160)])
def test_frozen_api_server_has_time_for_a_restart_only_if_its_probes_can_cause_one(read, hold_s, allowed_s):
    (drill,) = read(write(f'When "API endpoint" has the fault "kube-apiserver frozen" for {hold_s} seconds'))
    limits = compute_limits(drill)
    assert (limits["api/write"].seconds, limits["vip"].seconds) == (allowed_s, 0)


def test_frozen_api_server_with_a_substitute_has_no_time_for_a_restart(read):
    (drill,) = read(write('When "API endpoint" has the fault "kube-apiserver frozen" for 100 seconds'))
    roles = replace(FACTS, holders={Role.CONTROL_PLANE: FACTS.endpoint})
    budgets = drill.compute_budgets(BudgetContext(Timers(), roles, roles.named(roles.endpoint), drill.hold_s))
    assert (budgets["api/write"].total_s, budgets["api/write"].takeover) == (19, True)


def test_built_in_drill_freezes_the_api_server_without_a_restart_by_kubelet():
    drill, timers = DRILLS["endpoint-api-frozen"], Timers(node_grace_s=50)
    stopped, frozen = select_targets(drill, FACTS, 1)
    assert (stopped.kind.name, stopped.machines) == ("kubelet stopped", frozen.machines)
    assert compute_limits(drill)["api/write"].seconds == frozen.end_s + 15 < stopped.end_s + 80
    # By then, a controller manager that uses another API server has marked all workers NotReady.
    assert frozen.end_s > timers.leader_lease_s + timers.leader_retry_s + timers.node_grace_s + timers.node_monitor_s


def list_steps_of_drills():
    """Yield each built-in drill with the steps of its scenario in features/chaos."""
    for scenario in list_scenarios(FEATURES / "chaos"):
        names = [step.name for step in scenario.steps]
        yield next(drill for drill in DRILLS.values() if drill.when in names), scenario.steps


@pytest.mark.parametrize(
    ("drill", "steps"), [pytest.param(drill, steps, id=drill.name) for drill, steps in list_steps_of_drills()]
)
def test_built_in_scenario_that_an_owner_could_write_is_written_so(read, drill, steps):
    """Limits that follow from timers have no step for owners, and their faults are made longer than a takeover."""
    assert drill.owners_step == (drill.rounds == 1 and all(match_sentence(s.name) for s in steps if s.type == "then"))
    if drill.owners_step:
        (copy,) = read(write(*(f"{step.keyword} {step.name}" for step in steps)))
        assert copy.steps == drill.steps
        assert not any(limit.takeover for limit in compute_limits(drill).values())
        assert all(compute_limits(drill)[service].seconds <= limit_s for service, limit_s in copy.limits_s)


ERRORS = {
    "step": (write(CUT.replace("power", "powr")), 3, 'did you mean When the power of "MACHINE" is cut for N seconds'),
    "limit": (write(CUT, LIMIT.replace("at most", "most")), 4, "did you mean Then visitors are without pages for"),
    "no quotes": (write(CUT.replace('"', "")), 3, 'did you mean When the power of "MACHINE"'),
    "machine": (write(CUT.replace("srvdbm01", "srvdb01")), 3, "called “srvdb01”; did you mean srvdbm01"),
    "role": (write(CUT.replace("srvdbm01", "datanode")), 3, "did you mean data node"),
    "others": (write('When "worker" is cut off from "mastr" for 5 s'), 3, "did you mean master"),
    "fault": (write('When "worker" has the fault "kublet stopped" for 5 s'), 3, "did you mean kubelet stopped"),
    "one side": (write('When "worker" has the fault "partition" for 5 s'), 3, 'add towards "OTHERS"'),
    "two sides": (write('When "worker" has the fault "hang" towards "master" for 5 s'), 3, "remove towards"),
    "itself": (write('When "srvdbm01" is cut off from "srvdbm01" for 5 s'), 3, "from itself"),
    "no time": (write(CUT.replace("30", "0")), 3, "cannot last 0 seconds; write a duration from 1 second to 60"),
    "too long": (write(CUT.replace("30 seconds", "61 minutes")), 3, "cannot last 61 minutes"),
    **{
        text: (write(CUT, LIMIT.replace("10 seconds", text)), 4, f"“{text}” is no duration; write it like “30 seconds”")
        for text in ("-1 seconds", "ten seconds", "1,5 seconds", "1.000 seconds", "nan seconds", "10", "10 secnds")
    },
    "no fault": (write(LIMIT), 2, "has no fault; add a step such as When the power"),
    "no steps": (HEAD, 2, "has no fault"),
    "two faults": (write(CUT, LIMIT, CUT.replace("When", "And")), 5, "a second fault"),
    "fault in the background": (EXAMPLE.replace("Mine", f"Mine\nBackground:\n{CUT}"), 5, "a second fault"),
    "keyword": (write(CUT, LIMIT.replace("Then", "Thn")), 4, "did you mean Then"),
    "first keyword": (write(LIMIT.replace("Then", "then"), CUT), 3, "“then” begins no step; did you mean Then"),
    "scenario without colon": (f"Feature: A\nScenario B\n{CUT}\nScenario: C\n{CUT}", 3, "is in no scenario"),
    "steps alone": (f"{CUT}\n{LIMIT}", 1, "begin with the lines “Feature: NAME” and “Scenario: NAME”"),
    "TOML": ('# mine\nname = "lab"\n', 2, "not Gherkin"),
    "two features": (EXAMPLE + EXAMPLE, 6, "cannot be here"),
    "Spanish, no colon": (SPANISH.replace("Escenario:", "Escenario"), 4, "write “Escenario: NAME” above it"),
    "Spanish, no header": (SPANISH.partition("\n")[2], 1, "needs “# language: es”"),
    "Spanish header only": (f"# language: es\n{EXAMPLE}", 2, "en” as the first line; or write “Característica: NAME”"),
    "Spanish, English step": (SPANISH + LIMIT, 5, "did you mean Entonces?"),
    "Spanish, unknown step": (SPANISH.replace("power", "powr"), 4, "did you mean Cuando the power"),
    "Spanish, no fault": (SPANISH.partition("Cuando")[0], 3, "such as Cuando the power"),
    "Spanish, table": (f"{SPANISH}| a |", 5, "write “Ejemplos:”"),
    "no colon, inexact step": (f"Feature: A\nScenaro B\nWhen it breaks\nScenario: C\n{CUT}", 3, "is in no scenario"),
    "no heading, inexact steps": ("Feature: A\nWhen it breaks\nThen all is well", 3, "is in no scenario"),
    "inexact keyword and limit": (write("Thn visitors are without pages for max 10 seconds", CUT), 3, "mean Then"),
    "no examples": (OUTLINE.partition("      Examples")[0], 7, "add “Examples:” and a table"),
    **{
        tag: (f"{tag}\n{EXAMPLE}", 1, f"{tag} would not keep a drill from running")
        for tag in ("@ignored", "@Skipped", "@pending", "@to-do", "@skip(flaky)", "@ciSkip", "@do_not_run", "@omitir")
    },
    "open text": (write(CUT, '"""'), 4, "ends too early"),
    "language": (f"# language: xx\n{EXAMPLE}", 1, "Language not supported: xx"),
    "Latin-1": (EXAMPLE.replace("fails", "fällt").encode("latin-1"), 2, "save the file as text in UTF-8"),
    "UTF-16": (EXAMPLE.encode("utf-16"), 1, "save the file as text in UTF-8"),
    "terminal command": (EXAMPLE.replace("fails", "\x1b[2J"), 2, "control character U+001B"),
    "large": (EXAMPLE + "#" * 2**18, 1, "larger than 256 KiB"),
    "no name": (EXAMPLE.replace("A data node fails", ""), 2, "has no name"),
    "same name": (f"{EXAMPLE}Scenario: a data-node fails\n{CUT}", 6, "at a.feature:2 has the same name"),
    "skipped": (f"@skip\n{EXAMPLE}", 1, "would not keep a drill from running"),
    "table": (write(CUT, "| a |"), 4, "a step takes no table"),
    "no rows": (OUTLINE.partition("        | srvdbm01")[0], 8, "no examples"),
    "column": (OUTLINE.replace("<time>", "<tme>"), 7, "did you mean <time>"),
    "no outline": (write(CUT.replace("30", "<time>")), 3, "no examples fill in <time>"),
    "row": (OUTLINE.replace("nfs ", "nsf "), 7, "(with the examples in line 12): no machine or role is called “nsf”"),
}


@pytest.mark.parametrize(("content", "line", "words"), ERRORS.values(), ids=ERRORS)
def test_error_has_file_line_and_advice(read, content, line, words):
    with pytest.raises(FeatureInvalid, match=rf"^a\.feature:{line}\b") as raised:
        read(content)
    assert words in " ".join(str(raised.value).split())
    assert max(map(len, str(raised.value).splitlines())) <= 80


@pytest.mark.parametrize("content", ["", "# Feature: Mine", EXAMPLE.replace("\n ", "\n# ")])
def test_file_without_scenarios_has_no_drills(read, content):
    assert read(content) == []


@pytest.mark.parametrize("column", ["time (s)", "time (s", "time?", "[s]", ".*"])
def test_column_may_have_any_name(read, column):
    assert [drill.hold_s for drill in read(OUTLINE.replace("time", column))] == [5, 6, 7]


@pytest.mark.parametrize(
    "content",
    [
        SPANISH,
        SPANISH.replace("í", "i\N{COMBINING ACUTE ACCENT}"),
        f"@power-off @broken-disk @wipe @slow\n{EXAMPLE}",
        EXAMPLE.replace("Mine", "Mine\nWhen a node fails, we lose orders.\nAnd that is expensive."),
        EXAMPLE.replace("srvdbm01", "srv\N{SOFT HYPHEN}dbm01\u200b").replace("When", "\u200bWhen"),
    ],
    ids=["Spanish", "separate accent", "tags", "prose", "invisible characters"],
)
def test_harmless_text_is_accepted(read, content):
    assert [drill.steps for drill in read(content)] == [(FaultStep("power cut", "srvdbm01", 30),)]


def test_commands_of_a_night_read_no_feature_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("site.toml").write_text('extends = ["lab"]')
    Path("a.feature").write_text("half written")
    commands = Commands("site.toml", "site", ("sh", "-c", f"echo ${NO_OWN_DRILLS} >&2"))
    assert commands.check(restore_test=False).reason == commands.drill("worker-power").reason == "1"
    monkeypatch.setenv(NO_OWN_DRILLS, "1")
    assert load_own_drills("site.toml") == []


def test_role_that_no_machine_has_is_an_error(read):
    machines = tuple(machine for machine in ENVIRONMENT.machines if machine.role is not Role.TUNNEL)
    with pytest.raises(FeatureInvalid, match="no machine has the role “tunnel”"):
        read(write(CUT.replace("srvdbm01", "tunnel")), ENVIRONMENT.model_copy(update={"machines": machines}))


def test_any_title_gives_a_plain_name_of_its_own(read):
    titles = ["../../etc <b> $(id)", "停电", "断网", "Köln", "Käln", "a" * 300, "a" * 301, "worker-power", "?"]
    names = [drill.name for drill in read("Feature: A\n" + "".join(f"Scenario: {one}\n{CUT}\n" for one in titles))]
    assert all(re.fullmatch(r"own-[a-z0-9-]{1,70}", name) for name in names), names
    assert len({*names} - {*DRILLS}) == len(titles)


def test_only_visible_files_beside_the_environment_file_are_read(tmp_path):
    (tmp_path / "site.toml").write_text('extends = ["lab"]')
    (tmp_path / "below").mkdir()
    for name, content in {"a.FEATURE": EXAMPLE, "._a.feature": "?", "below/b.feature": "?", "a.feature~": "?"}.items():
        (tmp_path / name).write_text(content)
    assert [own.place.file.name for own in load_own_drills(str(tmp_path / "site.toml"))] == ["a.FEATURE"]
    assert [file for file in FOLDER.glob("*.toml") if load_own_drills(file.stem)] == []


@pytest.mark.parametrize(
    "name",  # the drills of splits are for redundant designs, and an owner's scenario may be for any
    [name for name, one in DRILLS.items() if one.rounds and not one.splits and [s.count for s in one.steps] == [1]],
)
def test_generous_scenario_is_as_strict_as_the_built_in_drill_with_its_fault(read, name):
    (step,) = DRILLS[name].steps
    selector = "announcer" if step.selector == "API endpoint that announces" else step.selector
    towards = f' towards "{step.peers}"' if step.peers else ""
    fault = f'When "{selector}" has the fault "{step.fault}"{towards} for {step.hold_s} s'
    (drill,) = read(write(fault, "Then visitors are without the site for at most 60 minutes"))
    own = compute_limits(drill)
    built_in = compute_limits(DRILLS["announcer-power" if selector == "announcer" else name])
    for service in {*built_in} & {*SITE, *DATA}:
        ignored = {"formula", "promised_s"}
        assert own[service].model_dump(exclude=ignored) == built_in[service].model_dump(exclude=ignored)


def test_fault_is_never_made_longer_than_the_scenario_says(read):
    (drill,) = read(write(CUT.replace("30", "2")))
    context = BudgetContext(Timers(), FACTS, [ENVIRONMENT.machine("srvdbm01")], 2)
    assert (outlast_takeovers(drill, context).hold_s, compute_limits(drill)["sql"].takeover_s) == (2, 32.5)


def test_fault_of_replicas_is_not_tested_on_a_machine_without_one(read, monkeypatch):
    pod = SimpleNamespace(spec=SimpleNamespace(node_name="srvk8s-worker01"))
    monkeypatch.setattr("provisioning.session.site_pods", lambda _: [pod])
    monkeypatch.setattr(Session, "cluster", None)
    session, step = Session(ENVIRONMENT, None), 'has the fault "replica evicted" for 5 s'
    assert plan_rounds(session, *read(write(f'When "srvk8s-worker01" {step}')), FACTS, 1)
    with pytest.raises(NotTested, match="no replica runs there"):
        plan_rounds(session, *read(write(f'When "srvdbm01" {step}')), FACTS, 1)


def test_guards_apply_and_the_plan_names_them(read):
    chaos = ENVIRONMENT.chaos.model_copy(update={"machines_down_max": 1, "stop_after_s": 60})
    environment = ENVIRONMENT.model_copy(update={"chaos": chaos})
    (drill,) = read(write('When the power of "database" is cut for 2 minutes'))
    with pytest.raises(NotTested, match="takes down 4 machines at once"):
        plan_rounds(SimpleNamespace(environment=environment), drill, FACTS, 1)
    plan = " ".join(" ".join(describe_own_drills([SimpleNamespace(drill=drill)], environment)).split())
    assert all(words in plan for words in ("database, for 120 s", "machines_down_max = 4", "stop_after_s = 130")), plan


DATABASE_OFF, LOST_ROW = CUT.replace("srvdbm01", "database"), Loss(("write/row",), -1, 0.5, how="lost")
SQL_OFF, HANG = CUT.replace("srvdbm01", "SQL node"), 'When "worker" has the fault "hang" for 30 seconds'
EDITING = "Then editors cannot publish for at most 5 seconds"
RESULTS = {
    "within the limit": ((CUT, LIMIT, KEPT), [Loss(PAGES, 0.2, 8)], ""),
    "beyond it": ((CUT, LIMIT), [Loss(PAGES, 0.2, 13)], "10 s allowed"),
    "pages hang": ((CUT, LIMIT), [Loss(PAGES, 0.2, 13, how="wait")], "10 s allowed"),
    "outages add up": ((HANG, LIMIT), [Loss(PAGES, 0.2, 7), Loss(PAGES, 40, 7)], "10 s allowed"),
    "late and short": ((HANG, LIMIT), [Loss(PAGES, 20, 3), Loss(PAGES, 40, 3)], ""),
    "single pages": ((HANG, LIMIT), [Loss(PAGES, 0.2, 40, (1, 3))], "10 s allowed"),
    "the stricter of two": ((CUT, LIMIT.replace("10", "3"), LIMIT), [Loss(PAGES, 0.2, 8)], "3 s allowed"),
    "no more than the design": ((CUT, LIMIT.replace("10", "900")), [Loss(PAGES, 0.2, 29)], "25.0 s allowed"),
    "nothing": ((CUT, "Then visitors notice nothing"), [Loss(SITE[:1], 1, 1)], "0 s allowed by the"),
    "editors wait": ((SQL_OFF, EDITING), [Loss(EDITORS, 0.2, 31, how="wait")], "5 s allowed"),
    "database": ((CUT, "Then the database is unavailable for at most 1 s"), [Loss(DATA, 0.2, 4)], "1 s allowed"),
    "API": ((HANG, "Then the Kubernetes API is unavailable for at most 1 s"), [Loss(API, 0.2, 4)], "1 s allowed"),
    "files": ((HANG, "Then the files are unavailable for at most 1 s"), [Loss(FILES, 0.2, 4)], "1 s allowed"),
    "a loss needs no step": ((CUT,), [LOST_ROW], "acknowledged and lost"),
    "nor does a cold start": ((DATABASE_OFF,), [LOST_ROW, Loss(DATA, 0.2, 40)], "acknowledged and lost"),
    "with the step": ((DATABASE_OFF, KEPT), [LOST_ROW, Loss(DATA, 0.2, 40)], "acknowledged and lost"),
}


@pytest.mark.parametrize(("steps", "losses", "reason"), RESULTS.values(), ids=RESULTS)
def test_judge_applies_the_limits_of_the_scenario(read, monkeypatch, request, steps, losses, reason):
    (drill,) = read(write(*steps))
    monkeypatch.setattr(drill_records, "DRILLS", {request.node.name: drill})
    events = drill_records.create_record(request.node.name, losses).events
    scenario = StateChange(subject=SCENARIO, state=drill.scenario, at_s=0)
    finding = drill_records.evaluate(History([*events, scenario])).finding
    assert (finding.verdict, reason in finding.reason) == (Verdict.REFUTED if reason else Verdict.PROVEN, True), finding


@pytest.mark.parametrize(
    ("verdict", "outcome", "words"),
    [
        (Verdict.PROVEN, Outcome.LIMITED, "1 passed"),
        (Verdict.NOT_TESTED, Outcome.LIMITED, "1 not tested"),
        (Verdict.INCONCLUSIVE, Outcome.INCONCLUSIVE, "1 inconclusive"),
        (Verdict.REFUTED, Outcome.NOT_CERTIFIED, "1 failed"),
    ],
)
def test_own_drill_can_prevent_a_certificate_and_changes_no_promise(verdict, outcome, words):
    healthy = drill_records.certify("ha", {})
    texts = dict.fromkeys(("feature", "name", "text", "reason"), "a")
    own = ScenarioRecord(**texts, promises=(), tags=(DRILL, OWN_DRILL), verdict=verdict, duration_s=1)
    record = healthy.model_copy(update={"scenarios": (*healthy.scenarios, own)}).with_computed_verdicts()
    assert (record.outcome, record.promises, record.reasons) == (outcome, healthy.promises, ("a: a",) * own.failed)
    assert record.summary == f"{healthy.summary}; own drills: {words}"


def test_examples_and_steps_of_the_manual_work(read):
    page = (Path(__file__).parents[2] / "docs/own-drills.md").read_text()
    names = [read(example)[0].name for example in re.findall(r"```gherkin\n(.*?)```", page, re.DOTALL)]
    assert names == list(dict.fromkeys(re.findall(r"own-[a-z0-9-]+", page)))
    reference = (Path(__file__).parents[2] / "docs/reference/drills.md").read_text()
    assert re.findall(r"^\| `((?:Given|When|Then) .*?)`", reference, re.MULTILINE) == [*map(str, SENTENCES)]
