"""Drills inject a fault while visitors and editors use the target, and compare the downtime with a budget.

Drills and disruptive scenarios run only if the environment has `chaos.allowed = true` and its name is repeated on the
command line (`--chaos NAME`).
"""

import random
import secrets
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from pytest_bdd import given, then, when

from certificate.run.scenarios import EVIDENCE, get_template
from certificate.verdict import OWN_DRILL
from chaos.attempts import run_attempts
from chaos.drills import DRILLS, Drill
from chaos.evaluation.drill import DrillResult
from chaos.evaluation.report import COLUMNS, format_result, write_report
from chaos.existing.runner import choose_run
from chaos.faults.heal import heal_target
from chaos.faults.healer import SharedHealer, start_healer
from chaos.faults.journal import HealFailed
from chaos.record.history import ORDER, UPDATE, History
from chaos.runner import DrillRun, Observer, build_command
from clients.local_state import EnvironmentLocked
from clients.proxmox_transport import HypervisorError
from common.provider_interface import ProviderError
from common.text import fill
from common.verdict import Finding, Inconclusive, NotApplicable, NotTested, Verdict
from environments.load import EnvironmentInvalid
from environments.model import NO_EDGE
from environments.permission import explain_denial
from provisioning.any_session import AnySession
from provisioning.session import Session
from results.names import name_service
from results.services import API, DATA, FILES, ORIGIN, PAGES, PUBLIC, PUBLIC_LONG_TIMEOUT, VISITORS, WRITES

CORE, ALL = "core", "all"
EXISTING_SITE = "existing_site"  # the marker of the scenarios of a site that haproof did not build


@dataclass(frozen=True)
class DrillRunner:
    """Runs drills against the target; each writes its evidence to its own folder.

    A drill runs once per session: scenarios about the same fault evaluate different parts of one record.
    """

    target: AnySession
    env: str
    seed: int
    folder: Path
    say: Callable[[str], None]
    done: dict[str, DrillResult] = field(default_factory=dict)
    healer: SharedHealer | None = None  # without it, each drill starts its own

    def run_for(self, request: pytest.FixtureRequest, drill: Drill, observe: Observer | None = None) -> DrillResult:
        """Run a drill for a scenario, which cannot end better than the drill; its folder is the scenario's evidence.

        Raises AssertionError if the drill failed, Inconclusive unless it passed, and the errors of `run`.
        """
        request.node.user_properties.append((EVIDENCE, str(self.folder_of(drill))))
        result = self.run(drill, observe)
        check_finding(result.finding)
        return result

    def run(self, drill: Drill, observe: Observer | None = None) -> DrillResult:
        """Run the drill and evaluate its record; raises NotTested and the errors of `chaos.runner.DrillRun`.

        `observe` is called during each fault. After a Ctrl-C the fault is healed and the record is evaluated; then
        KeyboardInterrupt ends the session.
        """
        if drill.name in self.done:
            self.say(f"{drill.name}: already ran in this session; using its result")
            return self.done[drill.name]
        environment, folder = self.target.environment, self.folder_of(drill)
        repeat_command = build_command("run", drill.name, env=self.env, chaos=environment.name, seed=self.seed)
        create_run = choose_run(self.target, DrillRun)
        guard = self.healer.guard if self.healer else start_healer
        with guard(self.target.state, self.env) as healer:
            first = create_run(healer, drill, self.seed, folder, repeat_command, self._say_wrapped, observe=observe)
            running = run_attempts(first)
        result = write_report(folder)
        for line in format_result(History.read(folder), result).splitlines():
            self.say(line)
        if running.interrupted:
            raise KeyboardInterrupt(f"during the drill {drill.name}; its fault was healed")
        self.done[drill.name] = result
        return result

    def _say_wrapped(self, text: str) -> None:
        """Messages of several lines have commands, which stay whole."""
        for line in [text] if "\n" in text else fill(text, "", "  ", COLUMNS).splitlines():
            self.say(line)

    def folder_of(self, drill: Drill) -> Path:
        """The folder of the drill's record."""
        return self.folder / "drills" / drill.name


def pytest_addoption(parser: pytest.Parser) -> None:
    """Options that permit drills and select them."""
    group = parser.getgroup("haproof", "target")
    group.addoption(
        "--chaos", default="", metavar="NAME", help="allow drills on the target; repeat the environment's name"
    )
    group.addoption("--heal", action="store_true", help="undo faults that an interrupted drill left, and exit")
    group.addoption(
        "--drills",
        default=CORE,
        metavar="core|all|N",
        help="drills to run: core (default; the shortest set that tests every promise, and your own), all, or N "
        "random ones; drills selected by -k or by node id always run",
    )
    group.addoption("--seed", type=int, metavar="N", help="seed for random drills and the machines they hit")


def pytest_cmdline_main(config: pytest.Config) -> int | None:
    """With --heal, only undo leftover faults; exit code 0 if none is left, 1 on an error, 2 if the target is in use."""
    if not config.option.heal:
        return None
    try:
        env = config.option.env
        heal_target(env, lambda line: sys.stdout.writelines([line, "\n"]))
    except (EnvironmentLocked, EnvironmentInvalid, HealFailed, HypervisorError, ProviderError) as error:
        sys.stderr.write(f"{error}\n")
        return 2 if isinstance(error, EnvironmentLocked) else 1
    return 0


def pytest_configure(config: pytest.Config) -> None:
    """Choose a seed if none was given; the header shows it, so that the run can be repeated."""
    if config.option.seed is None:
        config.option.seed = secrets.randbelow(10**6)


def pytest_report_header(config: pytest.Config) -> str:
    """The seed of this run, or how to enable drills."""
    return (
        f"drills: --seed {config.option.seed}" if config.option.chaos else "drills: off (enable them with --chaos NAME)"
    )


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect drills that --drills does not select; raises UsageError for an invalid value."""
    drills = [item for item in items if item.get_closest_marker("drill")]
    option = config.option
    if not option.chaos or option.keyword or any("::" in word for word in config.args) or option.drills == ALL:
        return
    if option.drills == CORE:
        selected = [item for item in drills if (drill := find_drill(item)) and drill.core]
        selected += [
            item for item in drills if item.get_closest_marker(OWN_DRILL) or item.get_closest_marker(EXISTING_SITE)
        ]
    elif option.drills.isdigit():
        selected = random.Random(option.seed).sample(drills, min(int(option.drills), len(drills)))
    else:
        raise pytest.UsageError(f"invalid --drills “{option.drills}”: expected {CORE}, {ALL} or a number")
    left_out = [item for item in drills if item not in selected]
    items[:] = [item for item in items if item not in left_out]
    config.hook.pytest_deselected(items=left_out)


def find_drill(item: pytest.Item) -> Drill | None:
    """The drill that a scenario runs, if any."""
    template = get_template(item)
    steps = {step.name for step in template.steps} if template else set()
    return next((drill for drill in DRILLS.values() if drill.when in steps), None)


@pytest.fixture(autouse=True)
def permission(request: pytest.FixtureRequest, pytestconfig: pytest.Config) -> None:
    """Skip drills and disruptive scenarios without permission; raises NotTested.

    Build checks need no permission if this run created all machines. The restore test has an option of its own.
    """
    markers = {marker.name for marker in request.node.iter_markers()}
    if not markers & {"disruptive", "drill"}:
        return
    if "restore_test" in markers and pytestconfig.option.restore_test:
        return
    environment = request.getfixturevalue("target").environment
    if why := explain_denial(environment, pytestconfig.option.chaos):
        if "build_check" in markers and request.getfixturevalue("target_is_new"):
            return
        raise NotTested(why)


@pytest.fixture(scope="session")
def drills(
    target: Session, pytestconfig: pytest.Config, evidence_folder: Path, say: Callable[[str], None]
) -> Iterator[DrillRunner]:
    """Runs the drills of this session."""
    option = pytestconfig.option
    with closing(SharedHealer()) as healer:
        yield DrillRunner(
            target, option.env, option.seed, evidence_folder, lambda line: say(f"  {line}"), healer=healer
        )


@given("visitors and editors at work")
def at_work(drills: DrillRunner) -> None:
    """The drill starts their requests, and injects its fault after a time without failures."""


def _define_step(drill: Drill) -> None:
    """Define the step that runs a drill.

    pytest-bdd stores a step where its decorator is called; `stacklevel=2` is this module instead of this function.
    """

    @when(drill.when, target_fixture="result", stacklevel=2)
    def run(drills: DrillRunner, request: pytest.FixtureRequest) -> DrillResult:
        """Later steps may demand more than the drill, but never less."""
        return drills.run_for(request, drill)


for _drill in DRILLS.values():
    if not _drill.own_step:
        _define_step(_drill)


def check_finding(finding: Finding, drill_findings: Sequence[Finding] = ()) -> None:
    """Pass for a proven finding, raise AssertionError for a refuted one, else Inconclusive.

    Problems of the drill itself come first: if it stopped early, that is why the rest is unknown.
    """
    if finding.verdict is Verdict.REFUTED:
        raise AssertionError(finding.reason)
    if finding.verdict is not Verdict.PROVEN:
        for problem in drill_findings:
            check_finding(problem)
        raise Inconclusive(finding.reason)


def check_downtime(result: DrillResult, services: tuple[str, ...], *, downtime_allowed: bool = True) -> None:
    """Every service kept its downtime budget, which must be zero without `downtime_allowed`.

    Without a public host, only the others count; raises NotApplicable if there are none. Raises Inconclusive if the
    drill has no budget for one of them.
    """
    by_name = {service.name: service for service in result.services if service.allowed}
    if result.services and not {service.name for service in result.services} & {*PUBLIC}:
        services = tuple(name for name in services if name not in PUBLIC)
        if not services:
            raise NotApplicable(NO_EDGE)
    if missing := [name for name in services if name not in by_name]:
        raise Inconclusive(f"the drill has no downtime budget for {', '.join(map(name_service, missing))}")
    for service in (by_name[name] for name in services):
        assert service.allowed is not None
        if not downtime_allowed and (service.allowed.seconds or service.allowed.second_outage_s):
            raise Inconclusive(
                f"this drill allows downtime for {name_service(service.name)}: {service.allowed.formula}"
            )
        check_finding(service.finding, result.drill_findings)


@then("visitors are served again within the time that the target's timers allow")
def visitors_within(result: DrillResult) -> None:
    """At the virtual address and at the public host."""
    check_downtime(result, VISITORS)


@then("visitors notice nothing")
def visitors_throughout(result: DrillResult) -> None:
    """At the virtual address and at the public host."""
    check_downtime(result, VISITORS, downtime_allowed=False)


@then("nothing else stops")
def everything_throughout(result: DrillResult) -> None:
    """Visitors, the database, editors and the Kubernetes API."""
    check_downtime(result, (*VISITORS, *DATA, *WRITES, *API), downtime_allowed=False)


@then("the virtual address is there throughout")
def address_throughout(result: DrillResult) -> None:
    """Only visitors at the virtual address."""
    check_downtime(result, ("vip", "page/vip"), downtime_allowed=False)


@then("the virtual address is there throughout, unless it is on that machine with a page cache")
def address_unless_cached(result: DrillResult) -> None:
    """With a page cache it is back in time, and MetalLB's own address is there throughout."""
    if not any(service.name == ORIGIN for service in result.services):
        address_throughout(result)
        return
    check_downtime(result, (ORIGIN,), downtime_allowed=False)
    check_downtime(result, ("vip", "page/vip", "reader/vip"))


@then("the public host is there again within the time that the target's timers allow")
def public_within(result: DrillResult) -> None:
    """Only visitors at the public host."""
    check_downtime(result, ("public", "page/public"))


@then("none fails later than 20 s after the Service has dropped the dead replica")
@then("no request to the public host waits longer than 20 s")
def bounded_wait(result: DrillResult) -> None:
    """These probes give up after 20 s. Only requests from before the Service dropped the replica may fail."""
    check_downtime(result, (PUBLIC_LONG_TIMEOUT,))
    (service,) = (service for service in result.services if service.name == PUBLIC_LONG_TIMEOUT)
    waited = sum(count for outage in service.outages for error, count in outage.errors if error == "TimeoutError")
    assert not waited, (
        f"expected every request to the public host to end within 20 s, found {waited} without a response"
    )


@then("the data are there again within the time that the target's timers allow")
def data_within(result: DrillResult) -> None:
    """Reads and writes."""
    check_downtime(result, (*DATA, "write/post"))


@then("the data are there throughout")
@then("the database is unavailable for at most 0 seconds")
def data_throughout(result: DrillResult) -> None:
    """Reads and writes."""
    check_downtime(result, DATA, downtime_allowed=False)


@then("the data are there again as soon as a machine can serve them")
def data_served(result: DrillResult) -> None:
    """At once if another machine takes over, else when the lost one is back."""
    check_downtime(result, DATA)
    check_limit_of_design(result, ("write/row",))


@then("visitors are served again as soon as the database is there")
def visitors_with_database(result: DrillResult) -> None:
    """Complete pages, which need it."""
    check_downtime(result, PAGES)
    check_limit_of_design(result, PAGES)


@then("the files are there again within the time that the target's timers allow")
def files_within(result: DrillResult) -> None:
    """Reads and writes, and uploads by editors."""
    check_downtime(result, (*FILES, "write/upload"))


@then("the Kubernetes API is back as soon as a majority of the masters is there")
def api_with_majority(result: DrillResult) -> None:
    """With a majority left, after an election; else only when the lost control-plane node is back."""
    check_downtime(result, API)
    check_limit_of_design(result, ("api/write",))


@then("the public host is there again as soon as a connector is")
def public_with_connector(result: DrillResult) -> None:
    """At once if there is another one."""
    check_downtime(result, ("public", "page/public"))
    check_limit_of_design(result, ("public",))


@then("uploads wait for the file server, and none of them fails")
def uploads_wait(result: DrillResult) -> None:
    """Replicas use hard NFS mounts, which wait for the server.

    MetalLB withdraws the virtual address while no replica is Ready. The upload after the one that waited may be sent
    just before the address is back, and fail: only the time limit applies to it.
    """
    check_downtime(result, ("write/upload",))
    check_down_until_heal(result, ("nfs",))
    (uploads,) = (account for account in result.writes if account.item_type == "upload")
    failed = sum(sent_s < get_heal_began_s(result) for sent_s in uploads.failed_s)
    assert not failed, f"expected every upload to wait, found {failed} of {uploads.tried} failed"


def check_limit_of_design(result: DrillResult, services: tuple[str, ...]) -> None:
    """Services that nothing can take over were down until the heal; otherwise the drill has not shown that limit."""
    limited = {service.name for service in result.services if service.allowed and service.allowed.during_fault_s}
    check_down_until_heal(result, tuple(name for name in services if name in limited))


def get_heal_began_s(result: DrillResult) -> float:
    """When the drill began to undo its last fault."""
    return max(fault.heal_began_s for fault in result.faults if fault.heal_began_s is not None)


def check_down_until_heal(result: DrillResult, services: tuple[str, ...]) -> None:
    """Each service was completely down when the drill began to undo its last fault; raises AssertionError if not."""
    heal_began_s = get_heal_began_s(result)
    outages = {service.name: service.outages for service in result.services}
    for name in services:
        assert any(
            outage.total
            and outage.began_s < heal_began_s
            and (outage.ended_s is None or outage.ended_s >= heal_began_s)
            for outage in outages[name]
        ), f"expected {name_service(name)} to be down until the heal, found an earlier recovery"


@then("no acknowledged write is lost, doubled or changed")
def writes_kept(result: DrillResult) -> None:
    """Every acknowledged row, post and file exists once and unchanged."""
    item_types = {account.item_type: account for account in result.writes}
    for service in WRITES:
        item_type = service.removeprefix("write/")
        if item_type not in item_types:
            raise Inconclusive(f"the drill tried no {name_service(service)}")
        check_finding(item_types[item_type].finding, result.drill_findings)
    for item_type in (UPDATE, ORDER):
        if item_type in item_types:
            check_finding(item_types[item_type].finding, result.drill_findings)


@then("the target is whole again by itself")
def whole_again(result: DrillResult) -> None:
    """The drill only undid its fault, and the target became healthy."""
    for finding in (*result.drill_findings, *result.unrecovered):
        check_finding(finding)
    if result.redundant_s is None:
        raise Inconclusive("the drill ended before the target was healthy")
