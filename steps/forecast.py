"""Which promises a full test run will leave untested, why, and the line or option that changes it; needs no target.

It calls the checks that stop the run's steps, and evaluates their results by the certificate's rules.
"""

import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from certificate.features import applies_to, get_tags, list_scenarios
from certificate.limits import mark_unbuilt
from certificate.promises import Promise, read
from certificate.verdict import CORE, DRILL, NOT_SELECTED, evaluate
from chaos.drills import DRILLS
from chaos.planning import DrillGap, forecast_gaps
from common.command import spell
from common.text import fill
from common.verdict import Finding, Gap, NotTested, Verdict
from environments.backup_place import NO_CHOICE, lacks_choice
from environments.edge_gaps import forecast_edge_gaps
from environments.model import NO_EDGE, Environment
from environments.permission import explain_denial
from environments.placement import explain_weak_design
from environments.roles import Role
from steps.cluster.growth import list_unused_addresses
from steps.machine_backups import declared_machine_backups
from steps.machines import select_machines_with_disks
from steps.site.restore import declared_backup

FEATURES = Path(__file__).parents[1] / "features"
NEEDS_PERMISSION = ("disruptive", DRILL)  # tags; see `steps.drills.permission`


@dataclass(frozen=True)
class Obstacle:
    """What keeps scenarios, known by their names, from being tested.

    `lines` remove it: TOML with dotted keys, or an option of pytest.
    """

    reason: str
    lines: tuple[str, ...]
    scenarios: frozenset[str]
    gap: Gap = Gap.IMPOSSIBLE


@dataclass(frozen=True)
class Forecast:
    """All promises, those that stay untested, and each obstacle with the promises that it leaves untested.

    `weak_points` say why the machines would not survive the loss of every host.
    """

    promises: tuple[Promise, ...]
    untested: tuple[str, ...]
    obstacles: Mapping[Obstacle, tuple[str, ...]]
    weak_points: tuple[str, ...] = ()


@dataclass(frozen=True)
class PlannedScenario:
    """A scenario, and the finding that it gets if nothing on the target is broken."""

    name: str
    tags: frozenset[str]
    steps: frozenset[str]
    finding: Finding


def forecast_run(environment: Environment, named: str) -> Forecast:
    """The forecast for `pytest --chaos named`, on a target on which nothing fails."""
    promises, scenarios = mark_unbuilt(read(FEATURES / "promises.toml"), environment), _plan_scenarios(environment)
    obstacles = list(_list_obstacles(environment, named, scenarios))
    # What does not apply is no obstacle while another scenario tests its promise, so all of these count together.
    absent = [obstacle for obstacle in obstacles if obstacle.gap is Gap.NOT_APPLICABLE]
    effects = {}
    for obstacle in obstacles:
        tags = {tag for scenario in scenarios if scenario.name in obstacle.scenarios for tag in scenario.tags}
        affected = [promise for promise in promises if promise.built and promise.id in tags]
        if untested := _list_untested(affected, scenarios, [obstacle, *absent]):
            effects[obstacle] = untested
    weak_points = explain_weak_design(environment) if environment.hypervisor.hosts else ()
    return Forecast(promises, _list_untested(promises, scenarios, obstacles), effects, tuple(weak_points))


def _plan_scenarios(environment: Environment) -> list[PlannedScenario]:
    """All scenarios; of the drills, a run selects the core ones."""
    scenarios = []
    for template in list_scenarios(FEATURES):
        if not applies_to(template, environment):
            continue
        tags, steps = get_tags(template), frozenset(step.name for step in template.steps)
        finding = NOT_SELECTED if DRILL in tags and CORE not in tags else Finding(Verdict.PROVEN)
        scenarios.append(PlannedScenario(template.name, tags, steps, finding))
    return scenarios


def _list_untested(
    promises: Iterable[Promise], scenarios: Sequence[PlannedScenario], obstacles: Sequence[Obstacle]
) -> tuple[str, ...]:
    """The ids of the promises that are not tested, if the first obstacle of each scenario stops it."""
    results = []
    for scenario in scenarios:
        stop = next((obstacle for obstacle in obstacles if scenario.name in obstacle.scenarios), None)
        if stop and scenario.finding is not NOT_SELECTED:
            results.append(replace(scenario, finding=Finding(Verdict.NOT_TESTED, stop.reason, stop.gap)))
        else:
            results.append(scenario)
    return tuple(
        promise.id
        for promise in promises
        if evaluate(promise, [one for one in results if promise.id in one.tags]).finding.verdict is Verdict.NOT_TESTED
    )


def _list_obstacles(environment: Environment, named: str, scenarios: Sequence[PlannedScenario]) -> Iterator[Obstacle]:
    def select(words: Collection[str]) -> frozenset[str]:
        """The scenarios that have one of these tags or steps."""
        return frozenset(one.name for one in scenarios if not (one.tags | one.steps).isdisjoint(words))

    if denial := explain_denial(environment, environment.name):
        yield Obstacle(denial, ("chaos.allowed = true",), select(NEEDS_PERMISSION))
    if named != environment.name:
        reason = "drills and disruptive scenarios need the environment's name on the command line"
        yield Obstacle(reason, (f"--chaos {environment.name}",), select(NEEDS_PERMISSION))
    for drill_gap, line in _unify_lines(forecast_gaps(environment)):
        reason = f"the drill {drill_gap.drill}: {drill_gap.reason}"
        yield Obstacle(reason, (line,) if line else (), select([DRILLS[drill_gap.drill].when]))
    if environment.edge is None:
        reason = f"{NO_EDGE}; copy that section and the tunnel's machine from environments/seed.toml"
        yield Obstacle(reason, (), select(["edge"]), Gap.NOT_APPLICABLE)
    for edge_gap in forecast_edge_gaps(environment):
        yield Obstacle(edge_gap.reason, (edge_gap.line,), frozenset(edge_gap.scenarios))
    for step, check, lines in list_step_checks(environment):
        try:
            check()
        except NotTested as error:
            yield Obstacle(str(error), lines, select([step]), error.gap)


def _unify_lines(gaps: Sequence[DrillGap]) -> Iterator[tuple[DrillGap, str]]:
    """Each gap with its line of [chaos]. Gaps that name one key get the highest value, which closes all of them."""
    for gap in gaps:
        key = gap.line.partition(" = ")[0]
        lines = [other.line for other in gaps if key and other.line.startswith(f"{key} = ")]
        highest = max(lines, key=lambda line: float(line.partition(" = ")[2]), default="")
        yield gap, highest and f"chaos.{highest.removeprefix('chaos.')}"


def list_step_checks(environment: Environment) -> Iterator[tuple[str, Callable[[], object], tuple[str, ...]]]:
    """Steps that depend on the file: the sentence, its check, which raises NotTested, and the lines that satisfy it."""
    yield (
        "an environment with backups",
        lambda: declared_backup(environment),
        ('backup.repository = "URL"', 'backup.password = "env:HAPROOF_BACKUP_PASSWORD"'),
    )
    yield (
        "an environment with backups of its machines",
        lambda: declared_machine_backups(environment),
        ('machine_backups.storage = "STORAGE"',),
    )
    yield (
        "each of them has its declared disks, now and at the next boot",
        lambda: select_machines_with_disks(environment.machines),
        ('machines.disks_gib = { "/var/log" = 2 }',),
    )
    extra_machines = {"one worker more is built than declared": [*environment.with_role(Role.WORKER)[-1].addresses]}
    if environment.backup:
        restore = "the newest backup is restored on one new machine that cannot reach the target"
        extra_machines[restore] = [*environment.with_role(Role.NFS)[0].addresses][:1]
    for step, networks in extra_machines.items():
        for network in networks:
            yield step, partial(list_unused_addresses, environment, network), (f'networks.{network}.cidr = "LARGER"',)


def format_forecast(forecast: Forecast) -> str:
    """The forecast for a terminal; obstacles that the same lines remove are listed together."""
    tested = len(forecast.promises) - len(forecast.untested)
    summary = f"A full test run can test {tested} of {len(forecast.promises)} promises"
    text = [fill(f"{summary}; not tested: {', '.join(forecast.untested) or 'none'}", hanging="  ")]
    groups: dict[tuple[str, ...], list[Obstacle]] = {}
    for obstacle in forecast.obstacles:
        groups.setdefault(obstacle.lines, []).append(obstacle)
    for lines, obstacles in groups.items():
        text += [fill(f"{', '.join(forecast.obstacles[one])}: {one.reason}", "  ", "  ") for one in obstacles]
        text += [f"      {_format_line(line)}" for line in lines]
    text += [fill(f"{promise.id}: {promise.reason}", "  ", "  ") for promise in forecast.promises if not promise.built]
    if forecast.weak_points:
        text.append("This placement does not survive the loss of every host (M1):")
        text += [fill(point, "  ", "  ") for point in forecast.weak_points]
    return "\n".join(text)


def _format_line(line: str) -> str:
    """A line as it is written below the header of its section, or an option."""
    if line.startswith("--"):
        return f"on the command line: {line}"
    key, _, value = line.partition(" = ")
    section, _, name = key.rpartition(".")
    return f"in [{'[machines]' if section == 'machines' else section}]: {name} = {value}"


def describe_run(environment: Environment, env: str, chaos: str | None = None) -> str:
    """The forecast for `--env env --chaos chaos`, and that command. By default, drills are permitted."""
    named = environment.name if chaos is None else chaos
    command = shlex.join(["haproof", "certify", f"--env={env}", *(["--chaos", named] if named else [])])
    failure = f"\n\nM3 fails: {NO_CHOICE}" if lacks_choice(environment) else ""
    return f"{format_forecast(forecast_run(environment, named))}\nThat run: {spell(command)}{failure}"
