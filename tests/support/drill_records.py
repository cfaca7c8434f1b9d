"""Made-up records of drills, and the certification that follows. Limits, judge and steps are the real ones."""

import inspect
from dataclasses import dataclass
from functools import cache
from math import inf
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from pytest_bdd.steps import step_function_context_registry

from certificate.features import get_tags, list_scenarios, needs_nas
from certificate.limits import find_design_limits, mark_unbuilt
from certificate.promises import read
from certificate.record import PromiseRecord, Record, ScenarioRecord
from certificate.verdict import NOT_SELECTED, classify_error
from chaos.budgets import BudgetContext
from chaos.drills import DRILLS
from chaos.evaluation.drill import evaluate_record
from chaos.faults.kinds import get_kind
from chaos.faults.selection import HOST
from chaos.limits import compute_time_limits, outlast_takeovers
from chaos.planning import list_targets, select_targets
from chaos.record.history import DrillHeader, FaultEvent, History, Phase, ProbeResult, StoredItem, WriteResult
from chaos.runner import plan_drill
from common.verdict import Finding, Inconclusive, NotTested, Verdict
from environments.load import find_environment, load_environment
from environments.placement import place_machines
from environments.roles import Role
from health.roles import RoleSnapshot
from results.drill_verdict import DrillVerdict
from results.timers import Timers
from steps.drills import DrillRunner
from tests.chaos.test_chaos_steps import OF_NODES
from tests.sabotage.features import FEATURES

SEED, STEADY_S = 7, 10.0
ADDRESSES, PAGES = ("vip", "public"), ("page/vip", "page/public")
SITE, EDITORS, DATA = (*ADDRESSES, *PAGES), ("write/post", "write/upload"), ("sql", "write/row")
API, FILES = ("api/read", "api/write"), ("nfs", "nfs/read", "nfs/write")
INTERVALS_S = {
    **dict.fromkeys((*ADDRESSES, *DATA), 0.1),
    **dict.fromkeys((*API, *FILES), 0.4),
    **dict.fromkeys((*PAGES, "public/patient"), 1.0),
    "write/post": 1.5,
    "write/upload": 2.0,
}
READERS = ("reader/vip", "reader/public")
WITH_CACHE_S = INTERVALS_S | dict.fromkeys((*READERS, "origin"), 0.2)


@dataclass(frozen=True)
class Loss:
    """From `after_s` after each round's fault, for `length_s`, `share[0]` of `share[1]` requests are hit.

    `how`: they "fail" with `error`, "wait" until the end, are "slow" by `delay_s`, are "not sent", are sent "late" at
    the end, are acknowledged and "lost", or get a result `like` that of a real probe.
    With `number`, only in that round.
    """

    services: tuple[str, ...]
    after_s: float
    length_s: float
    share: tuple[int, int] = (1, 1)
    how: str = "fail"
    error: str = "OSError: HTTP 503"
    number: int | None = None
    delay_s: float = 0.0
    like: ProbeResult | None = None


# What a healthy target loses.
HEALTHY = {
    "lab": {
        "worker-power": (Loss((*SITE, *EDITORS), 0.2, 37, (1, 3)),),
        "announcer-power": (Loss((*SITE, *EDITORS), 0.2, 6),),
        "other-master-power": (Loss(API, 0.2, 70),),
        "data-node-power": (Loss((*DATA, *PAGES, *EDITORS), 0.2, 5, how="wait"),),
        "sql-power": (Loss((*DATA, *PAGES, *EDITORS), 0.2, 18),),
        "file-server-power": (Loss((*FILES, *SITE), 0.2, 36), Loss(EDITORS, 0.2, 36, how="wait")),
        "connector-power": (Loss(("public", "page/public"), 0.2, 17),),
        "kubernetes-off": (Loss((*SITE, *EDITORS, *API), 0.2, 65),),
        "everything-off": (Loss(tuple(INTERVALS_S), 0.2, 61),),
    }
}
HEALTHY["ha"] = HEALTHY["lab"] | {
    "worker-power": (Loss((*SITE, *EDITORS), 0.2, 9, (1, 3)),),
    "other-master-power": (Loss(API, 0.2, 2),),
    "sql-power": (Loss(DATA, 0.2, 3),),
    "connector-power": (),
}
HEALTHY["cached"] = HEALTHY["ha"] | {
    "worker-power": (Loss(("origin",), 0.2, 9, (1, 3)), Loss(SITE, 0, 0.1)),
    "announcer-power": (Loss(("origin",), 0.2, 6),),
    "file-server-power": (*HEALTHY["ha"]["file-server-power"], Loss(("origin",), 0.2, 36)),
    "connector-power": (Loss((*SITE, *READERS, *EDITORS), 0.2, 2.6, how="wait"),),
    "kubernetes-off": (Loss((*SITE, *EDITORS, *API, "origin"), 0.2, 65),),
    "everything-off": (Loss(tuple(WITH_CACHE_S), 0.2, 61),),
}
HEALTHY["cluster"] = HEALTHY["cached"] | {
    "hypervisor-lost": (
        Loss((*FILES, *SITE, "origin"), 0.2, 190, number=2),
        Loss(EDITORS, 0.2, 190, how="wait", number=2),
        Loss(("origin",), 0.2, 35, (1, 3)),
        Loss((*DATA, *API), 0.2, 6, how="wait"),
    )
}
HEALTHY["nas"] = HEALTHY["cluster"] | {
    "file-server-power": (),
    "hypervisor-lost": HEALTHY["cluster"]["hypervisor-lost"][2:],
}


@cache
def load(env):
    return load_environment(find_environment(env))


@cache
def read_target(env):
    """The environment, the roles of its healthy target, and its timers."""
    environment = load(env)
    first = {machine.role: machine.name for machine in reversed(environment.machines)}
    is_redundant = len(environment.with_role(Role.NDB_SQL)) > 1
    roles = RoleSnapshot(
        environment.machines,
        endpoint=first[Role.CONTROL_PLANE],
        holders={role: first[role] for role in (Role.CONTROL_PLANE, Role.NDB_SQL) if is_redundant},
        announcer=first[Role.CONTROL_PLANE],
        arbitrator=first[Role.NDB_MANAGEMENT],
        replicas={machine.name: 1 for machine in environment.with_role(Role.WORKER)},
        caches=environment.cache_machines,
        has_nas=bool(environment.nfs.server),
    ).placed(environment, place_machines(environment))
    kubernetes = {"node_grace_s": 16, "node_monitor_s": 2, "heartbeat_s": 4} if is_redundant else {}
    timers = Timers(ndb_heartbeat_s=environment.ndb.heartbeat_interval_ms / 1000, nfs_grace_s=20, **kubernetes)
    return environment, roles, timers


@cache
def plan(name, env, promised_s=()):
    """The drill as it runs on a healthy target, the faults of its rounds, and its limits; raises TargetUnavailable.

    Of a drill about every machine, only the first round is planned.
    """
    (environment, roles, timers), drill = read_target(env), DRILLS[name]

    def select(drill):
        rounds = [select_targets(drill, roles, SEED, number) for number in range(drill.rounds or 1)]
        return rounds, BudgetContext(timers, roles, list_targets(rounds), drill.hold_s)

    if drill.steps[0].selector == HOST and roles.hosts:
        with mock.patch.object(type(get_kind(drill.steps[0].fault)), "unsupported_reason", return_value=""):
            _, rounds = plan_drill(SimpleNamespace(environment=environment), drill, roles, timers, SEED)
        contexts = [BudgetContext(timers, roles, fault.machines, fault.end_s) for (fault,) in rounds]
        limits = [
            limit.model_copy(update={"machine": context.targets[0].name})
            for context in contexts
            for limit in compute_time_limits(environment, drill, context, dict(promised_s))
        ]
        return drill, rounds, limits
    drill = outlast_takeovers(drill, select(drill)[1])
    rounds, context = select(drill)
    return drill, rounds, compute_time_limits(environment, drill, context, dict(promised_s))


def create_requests(service, interval_s, losses, faults_s, end_s):
    """The probes or writes of a service; of losses that overlap, the first counts."""
    spans = [
        (at + loss.after_s, loss)
        for loss in losses
        for number, at in enumerate(faults_s)
        if service in loss.services and loss.number in (None, number)
    ]
    is_write, free_s = service.startswith("write/"), 0.0
    for number in range(int(end_s / interval_s) + 1):
        at_s = number * interval_s
        since_s, loss = next(((s, loss) for s, loss in spans if s <= at_s < s + loss.length_s), (0.0, None))
        how = loss.how if loss and number % loss.share[1] < loss.share[0] else ""
        if how == "not sent" or (is_write and at_s < free_s):  # a writer sends one request at a time
            continue
        answered_s = since_s + loss.length_s if how in ("wait", "late") else at_s + (loss.delay_s if how else 0)
        free_s, error = answered_s + 0.01, loss.error if how == "fail" else ""
        started_s = answered_s if how == "late" else at_s
        request = {"intended_s": at_s, "started_s": started_s, "ended_s": free_s, "error": error}
        if how == "like":
            request |= loss.like.model_dump(exclude={"service", "intended_s", "started_s", "ended_s"})
        if not is_write:
            yield ProbeResult(service=service, **request)
            continue
        item = {"item_type": service.removeprefix("write/"), "name": f"{number:x}", "digest": "d"}
        yield WriteResult(**item, **request)
        if not error and how != "lost":
            yield StoredItem(**item)


def create_record(name, losses=(), env="lab", promised_s=(), services=(), round_s=0.0, *, is_old=False):
    """The record of a complete drill that probes `services`; each round lasts `round_s`, or until all is well.

    `is_old`: as a version wrote it that excused lost writes.
    """
    drill, rounds, limits = plan(name, env, promised_s)
    services = services or tuple(WITH_CACHE_S if load(env).page_cache else INTERVALS_S)
    events = [
        DrillHeader(
            drill=name,
            environment=env,
            seed=SEED,
            command="",
            at_s=0.0,
            loss_window_s=drill.loss_window_s if is_old else 0.0,
            intervals_s={service: WITH_CACHE_S[service] for service in services},
            roles={machine.name: machine.role for machine in load(env).machines},
        ),
        *(limit for limit in limits if limit.service in services),
        Phase(name="steady", at_s=0.0),
        ProbeResult(service="other", intended_s=0, started_s=0, ended_s=0),  # a record of writes alone is incomplete
    ]
    faults_s, end_s = [], STEADY_S
    for number, faults in enumerate(rounds):
        ends_s = [one.after_s + one.length_s for one in losses if one.length_s < inf and one.number in (None, number)]
        began_s, healed_s = end_s, max(fault.end_s for fault in faults)
        faults_s.append(began_s)
        end_s += round_s or 20 + max([healed_s, *ends_s])
        for phase, at_s in (("fault", began_s), ("redundancy", began_s + healed_s + 1), ("afterwards", end_s - 3)):
            events.append(Phase(name=phase, at_s=at_s))
        for fault in faults:
            names, hold_s = tuple(machine.name for machine in fault.machines), fault.step.hold_s
            fields = {"name": fault.kind.name, "targets": names, "may_lose_data": is_old and fault.step.may_lose_data}
            fields["host"] = fault.kind.host
            for step, after_s in (("inject", 0), ("injected", 0.2), ("heal", hold_s), ("healed", hold_s + 1)):
                events.append(FaultEvent(step=step, at_s=began_s + fault.step.after_s + after_s, **fields))
    for service in services:
        events += create_requests(service, WITH_CACHE_S[service], losses, faults_s, end_s)
    return History([*events, Phase(name="verification", at_s=end_s), Phase(name="end", at_s=end_s + 1)])


def create_verdict(**fields):
    """The verdict of a drill that passed, with the keys that all versions wrote, and with `fields`."""
    least = {"drill": "one", "environment": "lab", "command": "", "verdict": "proven", "reason": ""}
    return DrillVerdict.model_validate(least | {"redundant_s": None, "faults": [], "layers": {}} | fields)


def evaluate(history):
    """The judge's result; an error of the judge fails the test, instead of making the drill inconclusive."""
    result = evaluate_record(history)
    assert result.services, result.finding.reason
    return result


def run_scenario(template, name, result):
    """Call the When and Then steps of a drill's scenario; without a `result`, the drill cannot be run."""
    try:
        if result is None:
            raise NotTested("no machine has this role now")
        fixtures = {
            "drills": DrillRunner(None, "", SEED, Path("unused"), lambda _: None, {name: result}),
            "request": SimpleNamespace(node=SimpleNamespace(user_properties=[])),
        }
        for step in template.steps:
            if step.type != "given" and step.name not in OF_NODES:
                context = find_step(step.type, step.name)
                arguments = {name: fixtures[name] for name in inspect.signature(context.step_func).parameters}
                fixtures[context.target_fixture] = context.step_func(**arguments)
    except (AssertionError, Inconclusive, NotTested) as error:
        return classify_error(error, during_steps=True)
    return Finding(Verdict.PROVEN)


@cache
def find_step(kind, sentence):
    contexts = step_function_context_registry.values()
    return next(context for context in contexts if context.type == kind and context.parser.is_matching(sentence))


def create_scenario_record(template, finding):
    tags, ids = get_tags(template), {promise.id for promise in read_promises()}
    return ScenarioRecord(
        feature=template.feature.rel_filename,
        name=template.name,
        text=template.name,
        promises=tuple(sorted(tags & ids)),
        tags=tuple(sorted(tags - ids)),
        verdict=finding.verdict,
        reason=finding.reason,
        gap=finding.gap,
        duration_s=0,
    )


@cache
def read_promises():
    return read(FEATURES / "promises.toml")


@cache
def run_healthy_scenarios(env):
    """Each scenario with its drill, if it has one, and its record in the certification of a healthy target."""
    results = {name: evaluate(create_record(name, losses, env)) for name, losses in HEALTHY[env].items()}
    scenarios = []
    for template in list_scenarios(FEATURES):
        steps = {step.name for step in template.steps}
        if "the site's files on the file server" in steps if load(env).nfs.server else needs_nas(template):
            continue
        name = next((drill.name for drill in DRILLS.values() if drill.when in steps), None)
        finding = NOT_SELECTED if name else Finding(Verdict.PROVEN)
        if name in results:
            finding = run_scenario(template, name, results[name])
        scenarios.append((template, name, create_scenario_record(template, finding)))
    return scenarios


def certify(env, results):
    """A whole certification in which the core drills are healthy, apart from `results`, by the drill's name."""
    scenarios = [
        create_scenario_record(template, run_scenario(template, name, results[name])) if name in results else healthy
        for template, name, healthy in run_healthy_scenarios(env)
    ]
    limits = {promise: limit.reason for promise, limit in find_design_limits(load(env)).items()}
    rows = [
        PromiseRecord(promise=promise, verdict=Verdict.INCONCLUSIVE, reason="", limit=limits.get(promise.id, ""))
        for promise in mark_unbuilt(read_promises(), load(env))
    ]
    return Record.model_construct(promises=tuple(rows), scenarios=tuple(scenarios)).with_computed_verdicts()
