"""The most that the failure of one machine or host costs visitors, and all lost writes, for the line of the verdict."""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from certificate.history.figures import read_drills
from certificate.limits import describe_irreplaceable, list_irreplaceable
from certificate.record import ScenarioRecord
from environments.model import Environment
from environments.placement import select_managed
from results.drill_verdict import summarize_writes
from results.impact import VisitorLoss, format_seconds


class SingleLoss(NamedTuple):
    """A round of a drill in which one machine or one host, `name`, failed. `machines` are those that were hit."""

    name: str
    machines: Sequence[str]
    visitors: VisitorLoss


def describe_worst_loss(environment: Environment | None, scenarios: Iterable[ScenarioRecord], folder: Path) -> str:
    """In a few words; empty if no request failed. `environment` is None for a site that haproof did not build.

    A machine without a substitute comes first: its outage was short only because the drill brought it back.
    """
    losses = sorted(_read_losses(scenarios, folder), key=lambda loss: loss.visitors.lost, reverse=True)
    managed = (
        [machine.name for machine in select_managed(environment)] if environment and not environment.nfs.server else []
    )
    if environment and (names := list_irreplaceable(environment)):
        if worst := next((loss for loss in losses if loss.name in names and loss.visitors.down_s), None):
            line = f"{describe_irreplaceable([worst.name])} ({format_seconds(worst.visitors.down_s)} in the drill)"
        else:
            line = describe_irreplaceable(names)
        hosts = [loss for loss in losses if loss.name not in loss.machines]
        return f"{line}; {_describe(hosts[0], managed)}" if hosts else line
    return _describe(losses[0], managed) if losses else ""


def _describe(loss: SingleLoss, managed: Sequence[str]) -> str:
    """`managed` are the machines that Proxmox HA restarts."""
    name, machines, visitors = loss
    if not visitors.down_s:
        return f"without {name}, some requests fail for {format_seconds(visitors.partial_s)}"
    if visitors.until_repaired:
        return f"{describe_irreplaceable([name])} ({format_seconds(visitors.down_s)} in the drill)"
    moved = [machine for machine in managed if machine in machines and name not in machines]
    until = f", until Proxmox HA has restarted {' and '.join(moved)}" if moved else ""
    return f"without {name}, WordPress is down for {format_seconds(visitors.down_s)}{until}"


def describe_lost_writes(scenarios: Iterable[ScenarioRecord], folder: Path) -> str:
    """What all drills have lost, also the owner's."""
    return summarize_writes(drill for _, drill in sorted(read_drills(scenarios, folder).items()))


def _read_losses(scenarios: Iterable[ScenarioRecord], folder: Path) -> Iterator[SingleLoss]:
    """Those in which requests failed. The owner's drills are evidence for no promise, and are left out."""
    for _, drill in sorted(read_drills((one for one in scenarios if not one.is_own), folder).items()):
        for one in drill.rounds:
            if one.single and (loss := one.loss) and (loss.down_s or (loss.partial_s and not loss.only_forgiven)):
                yield SingleLoss(one.single, one.machines, loss)
