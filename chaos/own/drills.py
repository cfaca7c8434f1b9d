"""Makes a drill of each scenario in the feature files beside an environment file. Needs no target."""

import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from certificate.output.evidence import slug
from chaos.drills import Drill, FaultStep
from chaos.faults.kinds import KINDS, NoSuchFault, get_kind
from chaos.faults.selection import CANDIDATES, GROUPS, suggest_names
from chaos.own.budgets import compute_own_budgets
from chaos.own.feature import FeatureInvalid, Place, WrittenScenario, WrittenStep, list_feature_files, read_scenarios
from chaos.own.sentences import SENTENCES, read_duration_s, read_hold_s, read_step, resembles_step
from chaos.planning import forecast_gaps
from common.text import fill
from environments.load import find_environment, is_existing_site, load_environment
from environments.model import Environment
from environments.placement import place_machines
from environments.roles import ROLES
from existing.cluster.session import open_site
from health.roles import RoleSnapshot

# No built-in drill or scenario begins like this, so the owner's never take their place in a folder or in the history.
NAME_PREFIX, TITLE_PREFIX = "own-", "Own drill: "


@dataclass(frozen=True)
class OwnDrill:
    """A drill, and where its scenario is."""

    place: Place
    drill: Drill


def load_own_drills(name_or_file: str) -> list[OwnDrill]:
    """The drills of all feature files beside an environment's file; raises FeatureInvalid and EnvironmentInvalid."""
    path = find_environment(name_or_file)
    if not (files := list_feature_files(path)):
        return []
    if is_existing_site(name_or_file):  # only its cluster knows its machines
        return _read_drills(files, RoleSnapshot(open_site(name_or_file).site.machines, endpoint=""))
    return read_own_drills(files, load_environment(path))


def read_own_drills(files: Sequence[Path], environment: Environment) -> list[OwnDrill]:
    """The drills of these files, in their order; raises FeatureInvalid for the first error."""
    roles = RoleSnapshot(environment.machines, endpoint="")  # only what the file says
    return _read_drills(files, roles.placed(environment, place_machines(environment)))


def _read_drills(files: Sequence[Path], roles: RoleSnapshot) -> list[OwnDrill]:
    by_name: dict[str, OwnDrill] = {}
    for file in files:
        for scenario in read_scenarios(file, resembles_step):
            drill = _create_drill(scenario, roles)
            if other := by_name.get(drill.name):
                raise FeatureInvalid(scenario.place, f"the scenario at {other.place} has the same name; change one")
            by_name[drill.name] = OwnDrill(scenario.place, drill)
    return list(by_name.values())


def _create_drill(scenario: WrittenScenario, roles: RoleSnapshot) -> Drill:
    faults: list[FaultStep] = []
    limits_s: dict[str, float] = {}
    for step in scenario.steps:
        sentence, values = read_step(step)
        if sentence.keyword == "When":
            if faults:
                raise FeatureInvalid(step.place, "a second fault; a drill has one, so give this a scenario of its own")
            faults.append(_read_fault(step, {"fault": sentence.fault, **values}, roles))
            continue
        limit_s = read_duration_s(step, values["duration"]) if "duration" in values else 0.0
        limits_s |= {service: min(limit_s, limits_s.get(service, limit_s)) for service in sentence.services}
    if not faults:
        example = next(sentence for sentence in SENTENCES if sentence.fault).spell(scenario.keywords)
        raise FeatureInvalid(scenario.place, f"this scenario has no fault; add a step such as\n  {example}")
    (fault,) = faults
    return Drill(
        _name_drill(scenario.title),
        f"{TITLE_PREFIX}{scenario.title}",
        (fault,),
        partial(compute_own_budgets, fault, tuple(limits_s)),
        scenario=scenario.text,
        limits_s=tuple(limits_s.items()),
    )


def _name_drill(title: str) -> str:
    """A name for folders and command lines. A digest stands for the letters that it cannot have."""
    words = slug(title).strip("-")
    is_whole = words and re.sub(r"[\W_]", "", title.lower()) == words.replace("-", "")
    digest = "" if is_whole else hashlib.sha256(title.encode()).hexdigest()[:6]
    return NAME_PREFIX + "-".join(filter(None, (words, digest)))


def _read_fault(step: WrittenStep, values: Mapping[str, str], roles: RoleSnapshot) -> FaultStep:
    try:
        kind = get_kind(values["fault"])
    except NoSuchFault as error:
        raise FeatureInvalid(step.place, str(error)) from error
    selector = _read_selector(step, values["machine"], roles)
    peers = _read_selector(step, values["others"], roles) if "others" in values else ""
    partitions = [name for name in KINDS if "partition" in name]
    if kind.name in partitions and not peers:
        raise FeatureInvalid(step.place, f'a {kind.name} has two sides; add towards "OTHERS" after the fault')
    if peers and kind.name not in partitions:
        raise FeatureInvalid(step.place, f'only a {" or a ".join(partitions)} has two sides; remove towards "…"')
    if peers == selector and (selector in GROUPS or roles.named(selector)):
        raise FeatureInvalid(step.place, f"“{selector}” cannot be cut off from itself; name other machines")
    return FaultStep(kind.name, selector, read_hold_s(step, values["duration"]), peers=peers)


def _read_selector(step: WrittenStep, word: str, roles: RoleSnapshot) -> str:
    """The name of a machine or a host, a selector of drills, or a role as the environment file spells it."""
    selectors = {str(role): spec.selector for role, spec in ROLES.items()}
    selectors |= {name: name for name in (*CANDIDATES, *roles.hosts, *(machine.name for machine in roles.machines))}
    if word not in selectors:
        raise FeatureInvalid(step.place, f"no machine or role is called “{word}”; {suggest_names(word, selectors)}")
    present = dict.fromkeys(ROLES[machine.role].selector for machine in roles.machines if machine.role in ROLES)
    if selectors[word] in {spec.selector for spec in ROLES.values()} - {*present}:
        raise FeatureInvalid(step.place, f"no machine has the role “{word}”; expected one of: {', '.join(present)}")
    return selectors[word]


def describe_own_drills(drills: Sequence[OwnDrill], environment: Environment) -> Iterator[str]:
    """The lines of a plan: what each drill would do, and what in the environment file is in its way."""
    if drills:
        yield f"Your own drills, which run with --chaos {environment.name}:"
    for drill in (own.drill for own in drills):
        (step,) = drill.steps
        notes = [f"{step.fault}: {step.selector}{f' from {step.peers}' if step.peers else ''}, for {step.hold_s:g} s"]
        for gap in forecast_gaps(environment, [drill]):
            if gap.line.startswith("stop_after_s"):
                notes.append(f"stops early if the site is down all that time; in [chaos]: {gap.line}")
            elif gap.line:  # without a line, it depends on which machine has which role at that time
                notes.append(f"not tested, as {gap.reason}; in [chaos]: {gap.line}")
        yield f"  {drill.name}"
        yield from (fill(note, "    ", "  ") for note in notes)
