"""A pytest plugin: the scenarios of an existing site, which are derived from the site's machines."""

import sys
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from certificate.features import Scenario
from certificate.output.evidence import make_private
from certificate.pytest_plugin import PLUGIN
from certificate.run.scenarios import SCENARIO, SITE, SITE_SCENARIOS
from certificate.run.summary import is_site_check
from certificate.verdict import CORE, DRILL, classify_error, select_deciding_finding
from chaos.drills import Drill
from chaos.evaluation.drill import DrillResult
from chaos.existing.drills import (
    API,
    create_machine_drills,
    describe_drills,
    explain_no_writer,
    explain_untested_store,
    select_further_drills,
)
from chaos.existing.report import add_weak_point, format_machine_table
from chaos.planning import DrillNotStarted
from common.errors import ActionFailed, describe_error
from common.provider_interface import ProviderError
from common.text import fill
from common.verdict import Finding, Gap, Inconclusive, NotTested, Verdict
from environments.load import EnvironmentInvalid, find_environment, is_existing_site
from environments.roles import Role
from environments.site import OTHER, SiteMachine
from environments.validation import InvalidSetting
from existing.advice.page import write_site_page
from existing.advice.prediction import Predictor
from existing.advice.remedies import Adviser
from existing.advice.text import format_check, format_predictions, format_remedies
from existing.cluster.objects import explain_failed_reads
from existing.cluster.session import SiteSession, open_site
from existing.cluster.weak_points import explain_one_node
from health.existing import SiteState
from health.existing_front_page import FrontPage, read_front_page
from health.part_state import HEALTHY_STATE, Kind, PartState
from results.names import VERDICT, name_verdict
from steps.drills import EXISTING_SITE, DrillRunner, check_finding, whole_again
from steps.own_drills import MODULE, OwnDrillTest

FILE = "any site"  # in place of a feature file's name
CHECKS_TIMEOUT_S = 30.0
STATES = pytest.StashKey[Mapping[str, PartState]]()
PAGE = pytest.StashKey[FrontPage]()  # at the start of the run, if the site has answered
PREDICTOR = pytest.StashKey[Predictor]()  # as the site was before the first drill
SITE_PAGE = pytest.StashKey[Path]()
ROWS = pytest.StashKey[dict[str, Path | Finding]]()  # of the table of machines


@dataclass(frozen=True)
class SiteScenario:
    """A scenario; `name` selects the scenario with -k, and `run` carries out its `steps`."""

    name: str
    title: str
    steps: tuple[str, ...]
    tags: tuple[str, ...]
    run: Callable[[SiteSession, pytest.FixtureRequest], None]


class SiteTest(pytest.Function):
    """The test of a scenario."""

    def repr_failure(self, excinfo: pytest.ExceptionInfo[BaseException]) -> Any:  # type: ignore[override]
        """For an error that is a test result, show the reason instead of a traceback."""
        if isinstance(excinfo.value, AssertionError | Inconclusive | DrillNotStarted | ActionFailed):
            return fill(str(excinfo.value).partition("\nassert ")[0])
        return super().repr_failure(excinfo)


def list_site_scenarios(session: SiteSession) -> Iterator[SiteScenario]:
    """First the read-only scenarios, then a drill for each machine, then what the drills show together."""
    for parts, title, promise in (
        (("machines", "nodes"), "Every machine runs, and every node is Ready", "P3"),
        (("replicas",), "All replicas of the site are ready", "P2"),
        (("workloads", "endpoints"), "The other workloads have their Pods", "P12"),
        (("site",), "Visitors get the site", "P3"),
    ):
        steps: tuple[str, ...] = (f"Then {title[0].lower()}{title[1:]}",)
        yield SiteScenario(parts[0], title, steps, ("acceptance", promise), partial(_check_parts, parts))
    steps = ("Then the replicas are on several nodes, or are not tied to their node",)
    yield SiteScenario(
        "spread", "The replicas can do without any node", steps, ("acceptance", "P2", "P3"), _check_spread
    )
    for machine, drill in create_machine_drills(session.facts).items():
        outcome = "Then visitors are served again while it is down", "And the drill's other limits are kept"
        tags: tuple[str, ...] = (DRILL, CORE, "P3") if machine.role == OTHER else (DRILL, CORE, "P2", "P3")
        run = partial(_run_drill, machine.name, drill)
        yield SiteScenario(drill.name, drill.description, (f"When {machine.name} is down", *outcome), tags, run)
    for name, drill in select_further_drills(session).items():
        steps = (f"When {drill.description.lower()} is drilled", "Then visitors are served again before it is undone")
        yield SiteScenario(drill.name, drill.description, steps, (DRILL, CORE, "P3"), partial(_run_drill, name, drill))
    if session.facts.control_planes:
        steps = ("When each control-plane node in turn is down", "Then the API is back as soon as its design allows")
        yield SiteScenario("api", "The Kubernetes API during the drills", steps, (DRILL, CORE, "P1"), _check_api)
    steps = ("When each machine in turn is down", "Then the site is whole again by itself")
    yield SiteScenario("recovery", "The recovery after the drills", steps, (DRILL, CORE, "P12"), _check_recovery)
    for item_type, noun, promise in (("post", "draft", "P5"), ("upload", "upload", "P7")):
        steps = ("When each machine in turn is down", f"Then no acknowledged {noun} is lost, doubled or changed")
        tags = (DRILL, CORE, promise)
        title = f"The search for lost {noun}s"
        yield SiteScenario(f"{noun}s", title, steps, tags, partial(_check_writes, item_type))


def _check_parts(parts: tuple[str, ...], session: SiteSession, request: pytest.FixtureRequest) -> None:
    stash = request.config.stash
    if STATES not in stash:
        stash[STATES] = SiteState(session).states(CHECKS_TIMEOUT_S)
    states = {part: state for part, state in stash[STATES].items() if part in parts and state != HEALTHY_STATE}
    wrong = [f"{part}: {state}" for part, state in states.items()]
    if wrong and "site" not in parts and all(state.is_unread for state in states.values()):
        raise Inconclusive("; ".join(wrong))
    if "site" in parts and stash[STATES]["site"].kind is Kind.UNFINISHED:
        raise Inconclusive(*wrong)
    assert not wrong, "; ".join(wrong)
    if "site" in parts and PAGE in stash and stash[PAGE].is_stored:
        raise NotTested(stash[PAGE].doubt)


def _check_spread(session: SiteSession, _: pytest.FixtureRequest) -> None:
    """Kubernetes moves Pods without a local volume, which a drill measures."""
    workload = session.facts.workload
    is_tied = any(volume.is_local for volume in workload.volumes) and explain_one_node(workload)
    assert not is_tied, explain_one_node(workload)
    if failure := explain_failed_reads(session.facts.unread):
        raise Inconclusive(failure)
    if explain_one_node(workload) and (unread := next((one for one in workload.volumes if one.unread), None)):
        raise NotTested(f"the volume {unread.name} could not be read, and may tie the site to its node")


def _run_drill(machine: str, drill: Drill, session: SiteSession, request: pytest.FixtureRequest) -> None:
    drills: DrillRunner = request.getfixturevalue("drills")
    rows, folder = request.config.stash[ROWS], drills.folder_of(drill)
    try:
        drills.run_for(request, drill)
    except AssertionError as error:
        raise AssertionError(add_weak_point(str(error), session.facts, machine)) from error
    except Exception as error:
        rows[machine] = classify_error(error, during_steps=True)
        raise
    finally:
        if (folder / VERDICT).exists():
            rows[machine] = folder


def _get_results(session: SiteSession, request: pytest.FixtureRequest) -> dict[SiteMachine, DrillResult | None]:
    """The result of each machine's drill in this run; None for a machine without a result."""
    drills: DrillRunner = request.getfixturevalue("drills")
    return {machine: drills.done.get(drill.name) for machine, drill in create_machine_drills(session.facts).items()}


def _check_drills(results: Mapping[SiteMachine, DrillResult | None], check: Callable[[DrillResult], None]) -> None:
    """Apply `check` to each drill's result; a failure in any drill takes precedence over a missing result."""
    findings = []
    for machine, result in results.items():
        try:
            if result:
                check(result)
        except (AssertionError, Inconclusive) as error:
            verdict = Verdict.REFUTED if isinstance(error, AssertionError) else Verdict.INCONCLUSIVE
            findings.append(Finding(verdict, f"without {machine.name}: {error}"))
    if findings:
        check_finding(select_deciding_finding(findings))
    if untested := [machine.name for machine, result in results.items() if not result]:
        raise NotTested(f"no drill has a result for {', '.join(untested)}")


def _check_api(session: SiteSession, request: pytest.FixtureRequest) -> None:
    """A control plane that cannot do without a node has no time limit; the certificate names that limit."""

    def check(result: DrillResult) -> None:
        unmeasured = Finding(Verdict.INCONCLUSIVE, "the Kubernetes API was not probed")
        check_finding(next((one.finding for one in result.services if one.name == API), unmeasured))

    results = _get_results(session, request)
    _check_drills({machine: one for machine, one in results.items() if machine.role == Role.CONTROL_PLANE}, check)


def _check_recovery(session: SiteSession, request: pytest.FixtureRequest) -> None:
    _check_drills(_get_results(session, request), whole_again)


def _check_writes(item_type: str, session: SiteSession, request: pytest.FixtureRequest) -> None:
    """Check the writes in the drills of all machines, which include the machine that stores such writes."""
    results = _get_results(session, request)
    if not session.site.site.user:
        raise NotTested(explain_no_writer(session.facts))
    findings = {
        machine.name: next((one.finding for one in result.writes if one.item_type == item_type), None)
        for machine, result in results.items()
        if result
    }
    for name, finding in findings.items():
        if finding and finding.verdict is Verdict.REFUTED:
            check_finding(Finding(finding.verdict, f"without {name}: {finding.reason}"))
    untested = [m.name for m in results if findings.get(m.name) != Finding(Verdict.PROVEN)]
    if untested:
        raise NotTested(f"no such write was checked while these were down: {', '.join(untested)}")
    if reason := explain_untested_store(session, item_type):
        raise NotTested(reason)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add --recorded-cluster, which a nightly run uses for its check."""
    parser.getgroup("haproof").addoption(
        "--recorded-cluster", action="store_true", help="refuse an existing site whose cluster is not the recorded one"
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker of these scenarios."""
    config.addinivalue_line("markers", f"{EXISTING_SITE}: a scenario of a site that haproof did not build")


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session: pytest.Session) -> None:
    """Discover the site, if the environment file describes an existing site; an error ends the run with exit code 2."""
    config = session.config
    if not is_existing_site(config.option.env):
        return
    try:
        only_recorded = bool(config.option.chaos or config.option.recorded_cluster)
        config.stash[SITE] = site = open_site(config.option.env, only_recorded=only_recorded)
        _require_front_page(config, site)
    except (EnvironmentInvalid, ProviderError, ActionFailed, OSError) as error:
        sys.stderr.writelines(f"{fill(line, '', '  ')}\n" for line in describe_error(error).splitlines())
        config.pluginmanager.set_blocked("terminalreporter")  # it would report the exit as an interruption
        pytest.exit("nothing was tested", returncode=2)
    if is_site_check(config) and (terminal := config.pluginmanager.get_plugin("terminalreporter")):
        config.option.verbose, config.option.tbstyle, terminal.reportchars = -2, "no", ""  # the summary has it all
    config.stash[ROWS], config.stash[PREDICTOR] = {}, Predictor.of(site.site, site.facts)
    config.stash[SITE_SCENARIOS] = {
        Scenario(FILE, one.title): ("\n  ".join([f"Scenario: {one.title}", *one.steps]), frozenset(one.tags))
        for one in list_site_scenarios(site)
    }


def _require_front_page(config: pytest.Config, site: SiteSession) -> None:
    """Raise EnvironmentInvalid if site.url leads to something else. A site that is down fails its scenario."""
    with suppress(OSError):
        config.stash[PAGE] = page = read_front_page(site.site.site)
        if page.is_mistake:
            mistake = InvalidSetting("site.url", page.state.text)
            raise EnvironmentInvalid(find_environment(config.option.env), [mistake])


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Replace the scenarios of haproof's own design; the owner's drills stay."""
    report, site = (yield), collector.config.stash.get(SITE, None)
    if site and isinstance(collector, pytest.Module) and collector.path.resolve() == MODULE:
        own = [item for item in report.result if isinstance(item, OwnDrillTest)]
        report.result = [*(_create_test(collector, scenario) for scenario in list_site_scenarios(site)), *own]
    return report


def _create_test(module: pytest.Module, scenario: SiteScenario) -> pytest.Function:
    def run(target: SiteSession, request: pytest.FixtureRequest) -> None:
        _write_page(request.config, target)
        scenario.run(target, request)

    test = SiteTest.from_parent(module, name=scenario.name, callobj=run)
    test.stash[SCENARIO] = Scenario(FILE, scenario.title)
    for marker in (EXISTING_SITE, *scenario.tags):
        test.add_marker(marker)
    return test


def _write_page(config: pytest.Config, site: SiteSession) -> None:
    """Write the site's page once, into the evidence that the certificate signs."""
    if SITE_PAGE not in config.stash:
        folder, predictor = config.pluginmanager.getplugin(PLUGIN).evidence_folder(site), config.stash[PREDICTOR]
        make_private(folder)
        config.stash[SITE_PAGE] = write_site_page(folder, predictor)


def _list_sections(config: pytest.Config, site: SiteSession) -> Iterator[tuple[str, Iterable[str]]]:
    """The titles and lines of what follows the promises."""
    if rows := config.stash[ROWS]:
        is_host_tested = any(name.startswith("host ") and isinstance(row, Path) for name, row in rows.items())
        yield "machines", [*format_machine_table(rows, site.facts), *["No host was tested."] * (not is_host_tested)]
        return
    predictor = config.stash[PREDICTOR]
    remedies = [*format_remedies(Adviser(predictor).list_remedies())]
    if pitfalls := site.facts.pitfalls:
        remedies += ["The page also has:", *(fill(f"- {one.change}.", "", "  ") for one in pitfalls)]
    if remedies:
        yield "remedies; haproof applies none", remedies
    yield "what drills would do", (fill(text, "", "  ") for text in describe_drills(site))
    yield "predicted outages", format_predictions(predictor.predict_all())


@pytest.hookimpl(wrapper=True)
def pytest_terminal_summary(
    terminalreporter: pytest.TerminalReporter, config: pytest.Config
) -> Generator[None, None, None]:
    """Weak points and parts before the promises; after the promises, a line for each machine, or the predictions."""
    if not (site := config.stash.get(SITE, None)):
        return (yield)
    terminalreporter.section(site.site.name)
    scenarios = config.pluginmanager.getplugin(PLUGIN).scenarios() if is_site_check(config) else ()
    shown = [one for one in scenarios if one.failed or (one.gap is Gap.IMPOSSIBLE and DRILL not in one.tags)]
    problems = [(name_verdict(one.verdict), one.reason) for one in shown]
    if (page := config.stash.get(PAGE, None)) and page.doubt and not page.is_stored:
        problems.append(("warning", page.doubt))
    if site.mismatch:
        problems.insert(0, ("warning", f"kubeconfig: {site.mismatch}"))
    for line in format_check(site.facts, problems):
        terminalreporter.write_line(line)
    yield
    for title, lines in _list_sections(config, site):
        terminalreporter.section(title)
        for line in lines:
            terminalreporter.write_line(line)
    if file := config.stash.get(SITE_PAGE, None):
        terminalreporter.write_line(f"\nThe site as a picture, with all remedies:\n  {file}")
    return None
