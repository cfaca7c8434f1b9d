"""Made-up records of drills whose rounds a test changes, also of updates, of owners and of existing sites."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from certificate.existing_site import find_site_limits, read_site_promises
from certificate.record import PromiseRecord, Record, ScenarioRecord
from certificate.verdict import classify_error
from chaos.budgets import BudgetContext
from chaos.drills import DRILLS
from chaos.evaluation.visitors import measure_impact
from chaos.existing.drills import create_machine_drills
from chaos.faults.kinds import HostFault
from chaos.limits import compute_time_limits
from chaos.maintenance import MAINTENANCE
from chaos.own.drills import read_own_drills
from chaos.planning import list_targets
from chaos.record.history import LINE, History, StoredItem
from chaos.runner import plan_drill
from common.formats import FORMAT
from common.verdict import Finding, Inconclusive, NotTested, Verdict
from environments.roles import Role
from existing.cluster.session import open_site
from health.roles import RoleSnapshot
from results.timers import Timers
from steps.drills import DrillRunner
from steps.existing_site import ROWS, list_site_scenarios
from tests.sabotage.features import FEATURES
from tests.support import existing_site
from tests.support.drill_records import (
    INTERVALS_S,
    SEED,
    STEADY_S,
    WITH_CACHE_S,
    Loss,
    create_requests,
    evaluate,
    read_target,
)

EXISTING = {"public": 0.2, "page/public": 1.0, "api/read": 0.8, "write/post": 1.5, "write/upload": 2.0}
WORDS = {"proven": "passed", "refuted": "failed"}


@dataclass(frozen=True)
class Round:
    """A fault is undone after `hold_s`, which takes `heal_s`; `recovery_s` later the target is healthy.

    `down_s`: how long the monitor sees the machines down; by default until they are repaired.
    """

    fault: str
    targets: tuple[str, ...]
    hold_s: float
    host: str = ""
    may_lose_data: bool = False
    heal_s: float = 1.0
    recovery_s: float = 20.0
    down_s: float | None = None


@dataclass(frozen=True)
class Plan:
    """What a drill writes before its first fault. `lead_s` pass between the steady phase and that fault.

    `edit` changes the events of the finished record, other than its requests.
    """

    drill: object
    env: str
    roles: dict
    intervals_s: dict
    limits: Sequence
    rounds: Sequence[Round]
    lead_s: float = 0.0
    loss_window_s: float = 0.0  # as in old records
    edit: Callable[[list[dict]], list[dict]] = list

    def changed(self, **changes) -> "Plan":
        return replace(self, rounds=[replace(one, **changes) for one in self.rounds])


def judge(plan: Plan, *losses: Loss, stop: tuple[float, str] | None = None):
    """Judge the record of a drill. `stop`: so many seconds after the first fault, a guard stops it."""
    drill = plan.drill
    header = {"kind": "header", "format": FORMAT, "drill": drill.name, "environment": plan.env, "seed": SEED}
    header |= {"command": "", "at_s": 0.0, "loss_window_s": plan.loss_window_s}
    events = [header | {"intervals_s": plan.intervals_s, "roles": plan.roles}]
    events += [limit.model_dump() for limit in plan.limits if limit.service in plan.intervals_s]

    def phase(name, at_s):
        events.append({"kind": "phase", "name": name, "at_s": at_s})

    def seen(subject, state, at_s):
        events.append({"kind": "seen", "subject": subject, "state": state, "at_s": at_s})

    if drill.scenario:
        seen("scenario", drill.scenario, 0.0)
    phase("steady", 0.0)
    for subject, state in (("machines", "healthy"), ("nodes", "healthy"), ("CPU time", "available")):
        seen(subject, state, 2.0)
    faults_s, end_s = [], STEADY_S
    for one in plan.rounds[:1] if stop else plan.rounds:
        phase("fault", end_s)
        at_s, hold_s = end_s + (0 if faults_s else plan.lead_s), stop[0] if stop else one.hold_s
        faults_s.append(at_s)
        fault = {"kind": "fault", "name": one.fault, "targets": one.targets, "host": one.host}
        for step, after_s in (("inject", 0), ("injected", 0.2), ("heal", hold_s), ("healed", hold_s + one.heal_s)):
            events.append(fault | {"may_lose_data": one.may_lose_data, "step": step, "at_s": at_s + after_s})
        end_s = at_s + hold_s + one.heal_s
        if one.down_s != 0:
            seen("machines", f"down: {', '.join(one.targets)}", at_s + 1)
            seen("machines", "healthy", at_s + one.down_s if one.down_s else end_s)
            if (one.down_s or hold_s) > 50:
                seen("nodes", f"{one.targets[0]} not Ready", at_s + 45)
                seen("nodes", "healthy", end_s)
        if not stop:
            phase("redundancy", end_s)
            phase("afterwards", end_s + one.recovery_s)
            end_s += one.recovery_s + 4
    if stop:
        events.append({"kind": "aborted", "reason": stop[1], "at_s": end_s})
    else:
        phase("verification", end_s)
        phase("end", end_s + 1)
    events = [LINE.validate_python(event) for event in plan.edit(events)]
    for service, interval_s in plan.intervals_s.items():
        requests = create_requests(service, interval_s, losses, faults_s, end_s)
        events += (one for one in requests if not (stop and isinstance(one, StoredItem)))
    result = evaluate(history := History(events))
    text = f"{result.finding.reason} | {measure_impact(history, result).sentence}"
    word = WORDS.get(result.finding.verdict, result.finding.verdict)
    return SimpleNamespace(word=word, text=text, result=result, history=history)


def create_plan(env, drill, limits, rounds) -> Plan:
    environment = read_target(env)[0]
    roles = {machine.name: str(machine.role) for machine in environment.machines}
    return Plan(drill, env, roles, WITH_CACHE_S if environment.page_cache else INTERVALS_S, limits, rounds)


def limit_round(env, drill, machines, hold_s) -> list:
    environment, roles, timers = read_target(env)
    limits = compute_time_limits(environment, drill, BudgetContext(timers, roles, machines, hold_s), {})
    return [limit.model_copy(update={"machine": machines[0].name}) for limit in limits]


def built(env: str, drill) -> Plan:
    """A drill with one fault in each round, as the runner plans it."""
    environment, roles, timers = read_target(env)
    with mock.patch.object(HostFault, "unsupported_reason", return_value=""):
        drill, rounds = plan_drill(
            SimpleNamespace(environment=environment), DRILLS.get(drill, drill), roles, timers, SEED
        )
    if drill.rounds:
        context = BudgetContext(timers, roles, list_targets(rounds), drill.hold_s)
        limits = compute_time_limits(environment, drill, context, {})
    else:
        limits = [limit for (one,) in rounds for limit in limit_round(env, drill, one.machines, one.end_s)]
    planned = [
        Round(one.kind.name, tuple(m.name for m in one.machines), one.end_s, one.kind.host, one.step.may_lose_data)
        for (one,) in rounds
    ]
    return create_plan(env, drill, limits, planned)


def maintenance(env: str, name: str, role: Role, *steps: tuple[str, float, float], lead_s: float = 5.0) -> Plan:
    """The steps (name, seconds, recovery) of `update` or `upgrade` on the first machine of a role."""
    environment, drill = read_target(env)[0], MAINTENANCE[name]
    limits = [limit for machine in environment.machines for limit in limit_round(env, drill, (machine,), drill.hold_s)]
    machine = environment.with_role(role)[0].name
    rounds = [Round(step, (machine,), seconds, heal_s=0.01, recovery_s=later_s) for step, seconds, later_s in steps]
    return replace(create_plan(env, drill, limits, rounds), lead_s=lead_s)


def write_feature(*steps: str) -> Path:
    (file := Path.cwd() / "mine.feature").write_text("\n    ".join(["Feature: Mine\n  Scenario: Mine", *steps, ""]))
    return file


def owners(env: str, *steps: str) -> Plan:
    (own,) = read_own_drills([write_feature(*steps)], read_target(env)[0])
    return built(env, own.drill)


def attempt(work: Callable[[], object]) -> Finding:
    try:
        work()
    except (AssertionError, Inconclusive, NotTested) as error:
        return classify_error(error, during_steps=True)
    return Finding(Verdict.PROVEN)


def decide(promises, limits, scenarios) -> Record:
    """`scenarios` are names, tags and findings."""
    ids = {promise.id for promise in promises}
    records = [
        ScenarioRecord(
            feature="",
            name=name,
            text=name,
            duration_s=0,
            promises=tuple(sorted(tags & ids)),
            tags=tuple(sorted(tags - ids)),
            verdict=finding.verdict,
            reason=finding.reason,
            gap=finding.gap,
        )
        for name, tags, finding in scenarios
    ]
    reasons = {promise: limit.reason for promise, limit in limits.items()}
    rows = [
        PromiseRecord(promise=p, verdict=Verdict.INCONCLUSIVE, reason="", limit=reasons.get(p.id, "")) for p in promises
    ]
    return Record.model_construct(promises=tuple(rows), scenarios=tuple(records)).with_computed_verdicts()


@contextmanager
def existing(more: str = "", **objects) -> Iterator:
    """The discovered site: three nodes, with the only database on node2."""
    with existing_site.serve_site(Path.cwd()) as site:
        site.objects = existing_site.make_objects(site.port, **objects)
        yield open_site(site.write_file(f"{more}\n[chaos]\nallowed = true\nstop_after_s = 700", user=True))


def site_plan(session, drill, machine: str, **changes) -> Plan:
    facts = session.facts
    targets = [one for one in facts.machines if one.name == machine]
    context = BudgetContext(
        Timers(node_grace_s=facts.node_grace_s), RoleSnapshot(facts.machines, ""), targets, drill.hold_s
    )
    limits = compute_time_limits(session.environment, drill, context, {})
    one = replace(Round("power cut", (machine,), drill.hold_s if drill.scenario else 90), **changes)
    one = replace(one, hold_s=min(one.hold_s, drill.hold_s))  # `inf`: the site never did without it
    return Plan(drill, "home", {m.name: str(m.role) for m in facts.machines}, EXISTING, limits, [one])


def certify_site(*losses: Loss, skipped="", more="", objects=None, **changes) -> tuple[str, str]:
    """A certification in which nothing fails but in the last node's drill, which has `losses` and `changes`."""
    with existing(more, **objects or {}) as session:
        judged = {}
        for machine, drill in create_machine_drills(session.facts).items():
            if machine.name == "node3":
                judged[drill.name] = last = judge(site_plan(session, drill, machine.name, **changes), *losses)
            else:
                judged[drill.name] = judge(site_plan(session, drill, machine.name))
        done = {name: one.result for name, one in judged.items() if name != f"machine-{skipped}"}
        runner, stash = DrillRunner(session, "home", SEED, Path.cwd(), lambda _: None, done), pytest.Stash()
        stash[ROWS] = {}
        request = SimpleNamespace(getfixturevalue=lambda _: runner, config=SimpleNamespace(stash=stash))
        request.node = SimpleNamespace(user_properties=[])
        scenarios = []
        for one in list_site_scenarios(session):
            finding = Finding(Verdict.PROVEN)
            if one.name == f"machine-{skipped}":
                finding = classify_error(NotTested("its VM has no tag"), during_steps=True)
            elif "drill" in one.tags:
                finding = attempt(partial(one.run, session, request))
            scenarios.append((one.title, frozenset(one.tags), finding))
        promises = read_site_promises(FEATURES / "promises.toml", session.facts)
        record = decide(promises, find_site_limits(session.facts), scenarios)
    return SimpleNamespace(word=record.outcome, text=f"{record.summary} | {last.text}")
