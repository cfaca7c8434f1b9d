"""Collects the result of each scenario from the phases of its test."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
from pytest_bdd.parser import ScenarioTemplate
from pytest_bdd.scenario import scenario_wrapper_template_registry

from certificate.attribution import list_broken_promises
from certificate.features import Scenario, applies_to, get_tags, list_scenarios
from certificate.output.evidence import Evidence
from certificate.promises import read
from certificate.record import ScenarioRecord
from certificate.verdict import DRILL, NOT_REACHED, OWN_DRILL, classify_error, select_deciding_finding
from common.verdict import Finding, Gap, NotTested, Verdict
from environments.model import Environment
from existing.cluster.session import SiteSession
from results.drill_verdict import DrillVerdict
from results.names import VERDICT, name_verdict
from results.redaction import Redactor

EVIDENCE = "evidence"  # the user property with which a scenario names a folder of evidence
OWN_SCENARIOS = pytest.StashKey[Mapping[Scenario, str]]()  # of the run: the owner's drills, with their texts
SCENARIO = pytest.StashKey[Scenario]()  # of a test: the one that it runs
SITE = pytest.StashKey[SiteSession]()  # of the run, if haproof did not build its target
SITE_SCENARIOS = pytest.StashKey[Mapping[Scenario, tuple[str, frozenset[str]]]]()  # then: with their texts and tags


@dataclass
class ScenarioRun:
    """The findings, output and duration of one scenario over all of its phases."""

    findings: list[Finding] = field(default_factory=list)
    logs: list[str] = field(default_factory=list)
    duration_s: float = 0.0
    folders: list[Path] = field(default_factory=list)


class ScenarioResults:
    """Those of one run; `features` is the folder with the scenarios and promises.toml."""

    def __init__(self, config: pytest.Config, features: Path) -> None:
        self._config, self._features = config, features
        self._scenario_runs: dict[Scenario, ScenarioRun] = {}
        self._unfinished: dict[str, Scenario] = {}
        self._test_names: dict[Scenario, str] = {}
        self.build_s = 0.0  # of the next phase, which does not count for its scenario

    @property
    def has_any(self) -> bool:
        """Whether a scenario has begun."""
        return bool(self._scenario_runs)

    def expect(self, items: Sequence[pytest.Item]) -> None:
        """Expect a result for every scenario among these tests."""
        for item in items:
            if (scenario := _identify(item)) is not None:
                self._unfinished[item.nodeid] = scenario
                self._test_names[scenario] = item.name.partition("[")[0]

    def add_phase(
        self, item: pytest.Item, call: pytest.CallInfo[None], report: pytest.TestReport, redactor: Redactor
    ) -> None:
        """Keep the result of a test's setup, call or teardown, if it runs a scenario."""
        if (scenario := _identify(item)) is None:
            return
        run = self._scenario_runs.setdefault(scenario, ScenarioRun())
        run.duration_s += max(0.0, call.duration - self.build_s)
        self.build_s = 0.0
        error = call.excinfo.value if call.excinfo else None
        if isinstance(error, pytest.skip.Exception):
            run.findings.append(Finding(Verdict.NOT_TESTED, redactor.text(str(error)), Gap.IMPOSSIBLE))
        elif error is not None:
            finding = classify_error(error, during_steps=call.when == "call")
            run.findings.append(replace(finding, reason=redactor.text(finding.reason)))
        elif call.when == "call":
            run.findings.append(
                Finding(Verdict.PROVEN) if report.passed else Finding(Verdict.INCONCLUSIVE, report.outcome)
            )
        if error is not None or call.when == "call":  # for `haproof.reporter`
            last, example = run.findings[-1], "".join(item.name.partition("[")[1:])
            vars(report)["result"] = (f"{scenario.name} {example}".rstrip(), name_verdict(last.verdict), last.reason)
        if error is not None and not isinstance(error, NotTested | pytest.skip.Exception):
            run.logs.append(f"-- {call.when} --\n{report.longreprtext}")
        if call.when == "teardown":
            self._unfinished.pop(item.nodeid, None)
            # pytest repeats the sections of earlier phases in the last report.
            run.logs += [f"-- {name} --\n{text}" for name, text in report.sections]
            run.folders += [Path(str(value)) for name, value in item.user_properties if name == EVIDENCE]

    def finish(self) -> None:
        """Selected scenarios without a result are inconclusive."""
        for scenario in self._unfinished.values():
            self._scenario_runs.setdefault(scenario, ScenarioRun()).findings.append(NOT_REACHED)

    def list_records(self, evidence: Evidence | None, design: Environment | None) -> tuple[ScenarioRecord, ...]:
        """The results of all scenarios of the design, including those that did not run; logs go to `evidence`."""
        promises = {promise.id for promise in read(self._features / "promises.toml")}
        records, scenarios = [], self._list_scenarios(design)
        for number, (scenario, feature, text, tags) in enumerate(scenarios, start=1):
            run = self._scenario_runs.get(scenario, ScenarioRun())
            of_drills, broken = _read_drills(run)
            finding = select_deciding_finding([*run.findings, *of_drills])
            # A failed drill ends its scenario. A second failure is that of another example of an outline.
            is_only_failure = sum(one.verdict is Verdict.REFUTED for one in run.findings) <= 1
            breaks = list_broken_promises(tags & promises, broken) if tags & promises and is_only_failure else ()
            files: list[str] = []
            if evidence:
                files += [evidence.write_log(number, scenario.name, "\n".join(run.logs))] if run.logs else []
                files += [file for folder in run.folders for file in evidence.list_files(folder)]
            records.append(
                ScenarioRecord(
                    feature=feature,
                    name=scenario.name,
                    text=text,
                    promises=tuple(sorted(tags & promises)),
                    tags=tuple(sorted(tags - promises)),
                    verdict=finding.verdict,
                    reason=finding.reason,
                    gap=finding.gap,
                    duration_s=run.duration_s,
                    evidence=tuple(files),
                    command=self._build_repeat_command(scenario),
                    breaks=tuple(sorted(breaks)),
                )
            )
        return tuple(records)

    def _list_scenarios(self, design: Environment | None) -> Iterator[tuple[Scenario, str, str, frozenset[str]]]:
        """Each scenario with its file, text and tags; the owner's come last."""
        for scenario, (text, tags) in self._config.stash.get(SITE_SCENARIOS, {}).items():
            yield scenario, scenario.file, text, tags
        for template in () if SITE in self._config.stash else list_scenarios(self._features):
            if not applies_to(template, design):
                continue
            feature = Path(template.feature.filename).relative_to(self._features.parent).as_posix()
            yield Scenario.of(template), feature, _text(template), get_tags(template)
        for scenario, text in self._config.stash.get(OWN_SCENARIOS, {}).items():
            yield scenario, scenario.file, text, frozenset({DRILL, OWN_DRILL})

    def _build_repeat_command(self, scenario: Scenario) -> str:
        """The command that repeats a scenario; empty if it was not selected."""
        name, env = self._test_names.get(scenario), self._config.getoption("env", "lab")
        return shlex.join(["haproof", "certify", "--env", env, "--no-build", "-k", name]) if name else ""


def _read_drills(run: ScenarioRun) -> tuple[list[Finding], list[str]]:
    """The stored results of a scenario's drills, and what has broken a rule. The scenario cannot end better."""
    findings, broken = [], list[str]()
    for file in (folder / VERDICT for folder in run.folders):
        try:
            drill = DrillVerdict.read(file)
            findings.append(Finding(drill.verdict, drill.reason))
            broken += drill.broken
        except FileNotFoundError:
            continue  # the evidence is not that of a drill, or the drill did not start
        except (OSError, ValueError) as error:
            findings.append(Finding(Verdict.INCONCLUSIVE, f"{file} cannot be read: {type(error).__name__}: {error}"))
    return findings, broken


def get_template(item: pytest.Item) -> ScenarioTemplate | None:
    """The scenario behind a test of pytest-bdd; None for other tests."""
    function = getattr(item, "function", None)
    return None if function is None else scenario_wrapper_template_registry.get(function)


def _identify(item: pytest.Item) -> Scenario | None:
    """The scenario behind a test, built in or the owner's; None for other tests."""
    template = get_template(item)
    return item.stash.get(SCENARIO, None) if template is None else Scenario.of(template)


def _text(template: ScenarioTemplate) -> str:
    """The text of a scenario, including the background's steps."""
    lines = [f"Scenario: {template.name}"]
    lines += [f"  {step.keyword} {step.name}" for step in template.steps]
    return "\n".join(lines)
