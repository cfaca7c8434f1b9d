"""An example certificate of the lab's target, with drills whose outages are within their budgets."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from certificate.features import get_tags, list_scenarios
from certificate.limits import find_design_limits, mark_unbuilt
from certificate.promises import read
from certificate.record import EarlierResult, MachineRecord, PromiseRecord, Record, ScenarioRecord, Software
from certificate.verdict import Outcome
from certificate.worst_loss import describe_lost_writes, describe_worst_loss
from chaos.drills import DRILLS, Drill
from chaos.evaluation import report
from chaos.limits import build_time_limit
from chaos.planning import select_targets
from chaos.record.history import (
    FILE,
    DrillHeader,
    Event,
    FaultEvent,
    Phase,
    ProbeResult,
    StateChange,
    StoredItem,
    WriteResult,
)
from common.verdict import Finding, Gap, Verdict
from tests.chaos.test_chaos_fault import ENVIRONMENT, choose_roles, compute_budgets
from tests.sabotage.features import FEATURES

START = datetime(2026, 12, 17, 11, 5, tzinfo=UTC)
FAULT_AT_S = 8.0  # after the start of the drill
INTERVALS_S = {
    "vip": 0.1,
    "public": 0.1,
    "page/vip": 1.0,
    "page/public": 1.0,
    "sql": 0.2,
    "write/row": 0.2,
} | dict.fromkeys(("api/read", "api/write", "nfs", "nfs/read", "nfs/write", "dns"), 0.5)


@dataclass(frozen=True)
class ServiceLoss:
    """Services that fail every `share`-th request, from `after_s` after the fault for `length_s` seconds."""

    services: Sequence[str]
    after_s: float
    length_s: float
    share: int = 1


SITE, PAGES, DATA, API = ("vip", "public"), ("page/vip", "page/public"), ("sql", "write/row"), ("api/read", "api/write")
LOST: Mapping[str, Sequence[ServiceLoss]] = {  # failures in each core drill
    "worker-power": (ServiceLoss((*SITE, *PAGES), 0.2, 40.1, 3),),
    "announcer-power": (ServiceLoss((*SITE, *PAGES), 0.2, 6.0), ServiceLoss((*SITE, *PAGES), 6.3, 34.0, 3)),
    "other-master-power": (ServiceLoss(API, 0.2, 62.0),),
    "data-node-power": (ServiceLoss(DATA, 0.4, 2.4),),
    "sql-power": (ServiceLoss((*DATA, *PAGES), 0.2, 38.0),),
    "file-server-power": (ServiceLoss(("nfs", "nfs/read", "nfs/write", *SITE, *PAGES), 0.4, 43.0),),
    "connector-power": (ServiceLoss(("public", "page/public"), 0.2, 26.0),),
    "kubernetes-off": (ServiceLoss((*SITE, *PAGES, *API, "dns"), 0.1, 58.0),),
    "everything-off": (ServiceLoss(tuple(INTERVALS_S), 0.1, 71.0),),
}


def events(drill: Drill, lost: Sequence[ServiceLoss]) -> Iterator[Event]:
    """Yield the history of a complete drill with these failures."""
    healed_at_s = FAULT_AT_S + drill.hold_s
    end_s = max([healed_at_s, *(FAULT_AT_S + loss.after_s + loss.length_s for loss in lost)]) + 12
    yield DrillHeader(
        drill=drill.name,
        environment=ENVIRONMENT.name,
        seed=7,
        command=f"python -m chaos run {drill.name} --env {ENVIRONMENT.name} --chaos {ENVIRONMENT.name} --seed 7",
        began=START,
        at_s=0.0,
        intervals_s=INTERVALS_S,
        roles={machine.name: machine.role for machine in ENVIRONMENT.machines},
    )
    yield StateChange(subject="announcer", state=str(choose_roles(drill).announcer), at_s=1.0)
    yield from (
        build_time_limit(service, budget)
        for service, budget in compute_budgets(drill).items()
        if service in INTERVALS_S
    )
    for name, at_s in (
        ("steady", 0.0),
        ("fault", FAULT_AT_S - 1),
        ("redundancy", healed_at_s),
        ("afterwards", end_s - 4),
    ):
        yield Phase.model_validate({"name": name, "at_s": at_s})
    for fault in select_targets(drill, choose_roles(drill), seed=7):
        names = tuple(machine.name for machine in fault.machines)
        for step, at_s in (
            ("inject", FAULT_AT_S),
            ("injected", FAULT_AT_S + 0.2),
            ("heal", healed_at_s),
            ("healed", healed_at_s + 1),
        ):
            yield FaultEvent.model_validate({"step": step, "name": fault.kind.name, "targets": names, "at_s": at_s})
    for service, interval_s in INTERVALS_S.items():
        losses = [loss for loss in lost if service in loss.services]
        for number in range(int(end_s / interval_s)):
            at_s = number * interval_s
            has_failed = any(
                loss.after_s <= at_s - FAULT_AT_S < loss.after_s + loss.length_s and number % loss.share == 0
                for loss in losses
            )
            times: dict[str, Any] = {
                "intended_s": at_s,
                "started_s": at_s,
                "ended_s": at_s + interval_s / (9 + number % 7),
            }
            error = "TimeoutError" if has_failed else ""
            if service == "write/row":
                item = {"item_type": "row", "name": f"row-{number}", "digest": ""}
                yield WriteResult.model_validate(item | times | {"error": error})
                if not has_failed:
                    yield StoredItem.model_validate(item)
            else:
                yield ProbeResult(service=service, error=error, **times)
    yield Phase(name="verification", at_s=end_s - 1)
    yield Phase(name="end", at_s=end_s)


def write_drill(folder: Path, name: str) -> Path:
    """Write the history and the report of a drill; returns `folder`."""
    folder.mkdir(parents=True, exist_ok=True)
    lines = (f"{event.model_dump_json()}\n" for event in events(DRILLS[name], LOST[name]))
    (folder / FILE).write_text("".join(lines))
    report.write_report(folder)
    return folder


def create_scenario_records(folder: Path) -> Iterator[ScenarioRecord]:
    """Yield a record for each scenario: checks passed, the drills in `LOST` ran, other drills were not selected."""
    drill_names = {drill.when: drill.name for drill in DRILLS.values()}
    for number, template in enumerate(list_scenarios(FEATURES)):
        tags = get_tags(template)
        drill = next((drill_names[step.name] for step in template.steps if step.name in drill_names), "")
        finding, evidence = Finding(Verdict.PROVEN), [f"logs/{number:03d}.txt"]
        if drill in LOST:
            drill_folder = folder / "drills" / drill
            if not drill_folder.exists():
                write_drill(drill_folder, drill)
            files = sorted(drill_folder.iterdir())
            evidence += [f"drills/{drill}/{file.name}" for file in files]
        elif drill:
            finding, evidence = Finding(Verdict.NOT_TESTED, "not selected in this run", Gap.LEFT_OUT), []
        if evidence:
            (folder / "logs").mkdir(exist_ok=True)
            (folder / evidence[0]).write_text(f"srvk8s-worker01: checked {template.name}\n" * 20)
        lines = [f"Scenario: {template.name}", *(f"  {step.keyword} {step.name}" for step in template.steps)]
        yield ScenarioRecord(
            feature=Path(template.feature.filename).relative_to(FEATURES.parent).as_posix(),
            name=template.name,
            text="\n".join(lines),
            promises=tuple(sorted(tag for tag in tags if tag[0] in "PM" and tag[1:].isdigit())),
            tags=tuple(sorted(tags)),
            verdict=finding.verdict,
            reason=finding.reason,
            gap=finding.gap,
            duration_s=3.5,
            evidence=tuple(evidence),
            command="" if finding.gap else f"pytest --env lab --no-build -k '{template.name}'",
            earlier=EarlierResult(began=START - timedelta(days=number), verdict=Verdict.PROVEN) if number % 3 else None,
        )


def write_run(folder: Path) -> Record:
    """Return the record of the run, and write its evidence to `folder`."""
    scenario_records, limits = tuple(create_scenario_records(folder)), find_design_limits(ENVIRONMENT)
    promises = [
        PromiseRecord(
            promise=promise,
            verdict=Verdict.INCONCLUSIVE,
            reason="",
            limit=limits[promise.id].reason if promise.id in limits else "",
            outage_s=62.0 if promise.id == "P1" else None,
            service=limits[promise.id].service if promise.id in limits else "",
            tested=START if promise.built else None,
        )
        for promise in mark_unbuilt(read(FEATURES / "promises.toml"), ENVIRONMENT)
    ]
    return Record(
        environment=ENVIRONMENT.name,
        sha256="0" * 64,
        began=START,
        ended=START + timedelta(minutes=23),
        command="pytest --chaos lab",
        software=Software(commit="a" * 40, changed=False, python="3.11.2 on linux"),
        versions={"Proxmox VE": "8.2", "Kubernetes": "1.30.4", "MySQL NDB Cluster": "8.0.41"},
        emulated=ENVIRONMENT.emulated_components,
        outcome=Outcome.INCONCLUSIVE,
        reasons=(),
        promises=tuple(promises),
        scenarios=scenario_records,
        machines=tuple(
            MachineRecord(
                name=machine.name,
                role=machine.role,
                addresses={network: str(address) for network, address in machine.addresses.items()},
                state="running",
            )
            for machine in ENVIRONMENT.machines
        ),
        worst_loss=describe_worst_loss(ENVIRONMENT, scenario_records, folder),
        writes=describe_lost_writes(scenario_records, folder),
        changes=("changed since 2026-12-10: P3 was refuted, is proven",),
    ).with_computed_verdicts()
