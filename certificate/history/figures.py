"""The figures that are compared between runs; smaller is better for all of them."""

import json
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from certificate.record import ScenarioRecord
from common.verdict import Verdict
from results.drill_verdict import DrillVerdict

FRONT_PAGE = "front page at the virtual address, median, ms"
RESTORE_FILE = "restore.json"  # evidence of the scenario that restores a backup
RECOVERY_POINT = "age of the restored backup (RPO), s"
RECOVERY_TIME = "site restored on a new machine (RTO), s"
SCENARIO_DURATION = ": took, s"  # after the name of a scenario


def read_drills(scenarios: Iterable[ScenarioRecord], folder: Path) -> dict[str, DrillVerdict]:
    """The verdicts of the scenarios' drills, by their paths below `folder`."""
    drills = {}
    for name in dict.fromkeys(name for scenario in scenarios for name in scenario.list_evidence()):
        with suppress(ValueError):  # `certificate.run.scenarios` has given the damage as the scenario's result
            drills[name] = DrillVerdict.read(folder / name)
    return drills


def collect_scenario_figures(scenarios: Iterable[ScenarioRecord], folder: Path) -> dict[str, float]:
    """The figures of the scenarios that passed, by name; others may have stopped early, at a failure or a timeout.

    With drills: the longest outage of each service, and the time to full redundancy. Without: the scenario's duration.
    """
    figures: dict[str, float] = {}
    for scenario in scenarios:
        if scenario.verdict is Verdict.PROVEN:
            for name in scenario.list_evidence(RESTORE_FILE):
                restored = json.loads((folder / name).read_text())
                figures |= {RECOVERY_POINT: restored["age_s"], RECOVERY_TIME: restored["took_s"]}
            for drill in read_drills([scenario], folder).values():
                figures |= collect_drill_figures(drill)
            if not scenario.list_evidence():
                figures[f"{scenario.name}{SCENARIO_DURATION}"] = scenario.duration_s
    return figures


def find_longest_outage_s(scenarios: Iterable[ScenarioRecord], folder: Path, service: str) -> float | None:
    """The longest outage of a service in the drills of these scenarios, seconds; None where no drill probed it."""
    probed = [drill.layers[service] for drill in read_drills(scenarios, folder).values() if service in drill.layers]
    return max((outage.length_s for layer in probed for outage in layer.outages), default=None)


def collect_drill_figures(verdict: DrillVerdict) -> Iterator[tuple[str, float]]:
    """What visitors lost, the longest outage of each service with a limit (“away”), and the time to full redundancy.

    In seconds. The history has these names, so they do not change; `results.names.name_figure` translates “away”.
    """
    drill, impact = verdict.drill, verdict.visitors
    if impact and (losses := [loss for loss in (impact.public, impact.inside) if loss]):
        yield f"{drill}: site down, s", max(loss.down_s for loss in losses)
        yield f"{drill}: site down or with errors, s", max(loss.down_s + loss.partial_s for loss in losses)
    for name, layer in verdict.layers.items():
        if layer.allowed_s is not None:
            # As in the drill's own table, short delays alone are no outage.
            is_spared = layer.unavailable_s == layer.partial_s == 0
            lengths = [] if is_spared else [outage.length_s for outage in layer.outages]
            yield f"{drill}: {name} away, s", max(lengths, default=0.0)
    if verdict.redundant_s is not None:
        yield f"{drill}: whole again, s", verdict.redundant_s
