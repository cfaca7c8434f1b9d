"""Reads a drill for a comparison."""

import gc
import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from certificate.history import setup
from certificate.history.figures import collect_drill_figures
from certificate.history.noise import ALL_ROUNDS, COUNT, INCIDENTS, SHOPPERS_WAIT, SLOWEST_PAGE
from certificate.history.setup import Setup
from certificate.verdict import TESTED
from chaos.record import history
from common.digests import find_damaged
from common.formats import explain_newer
from common.verdict import Verdict
from haproof.compare.runs import FAILED, OUTAGE, Gap, Run, RunsUnreadable
from results.drill_verdict import DrillVerdict
from results.names import VERDICT
from results.timers import SETTINGS, TIMERS
from results.waits import SHOPPERS


def read_drill(folder: Path) -> Run:
    """A drill that no certificate has, with its setup."""
    run, digests = read_result(folder)
    try:
        run.setup = Setup.model_validate_json((folder / setup.FILE).read_bytes())
    except FileNotFoundError:
        pass  # only `chaos run` writes it
    except ValueError:
        run.add_damage([setup.FILE])
    # Without `digests`, the figures are from the record, and not from the verdict.
    reports = {name: digest for name, digest in run.setup.files.items() if digests or name != VERDICT}
    run.add_damage(find_damaged(folder, {**digests, **reports}), VERDICT)
    return run


def read_result(folder: Path) -> tuple[Run, Mapping[str, str]]:
    """From the drill's verdict, with the digests of the record that this has. Without a verdict, from the record.

    Raises RunsUnreadable, and the errors of a damaged record.
    """
    file = folder / VERDICT
    if not file.exists():  # the drill was killed
        return _evaluate(folder), {}
    try:
        if why := explain_newer(json.loads(file.read_bytes()).get("format")):
            raise RunsUnreadable(f"{file} cannot be read: {why}")
        verdict = DrillVerdict.read(file)
        run, digests = _convert_verdict(folder, verdict), verdict.files
    except (ValueError, AttributeError):
        if not (folder / history.FILE).exists():
            raise
        run, digests = _evaluate(folder), {}
        run.gaps.append(Gap(f"{file} is damaged, so the figures are from the record; delete that file to accept them"))
    return run, digests


def _evaluate(folder: Path) -> Run:
    from chaos.evaluation.drill import COLLECT_AFTER, evaluate_record  # slower than most comparisons
    from chaos.evaluation.report import build_verdict

    gc.set_threshold(COLLECT_AFTER)
    record = history.History.read(folder)
    return _convert_verdict(folder, build_verdict(record, evaluate_record(record)))


def _convert_verdict(folder: Path, verdict: DrillVerdict) -> Run:
    drill, result = verdict.drill, verdict.verdict
    run = Run(folder, "drill", verdict.environment, timers=_read_timers(folder))
    figures = {f"{drill}: {FAILED}": float(result is Verdict.REFUTED)} if result in TESTED else {}
    if result is Verdict.PROVEN or verdict.redundant_s is not None:  # otherwise its outages are cut short
        layers = {
            name: layer
            for name, layer in verdict.layers.items()
            if layer.verdict in TESTED and all(outage.over for outage in layer.outages)
        }
        # What visitors noticed is known only if each of their services was measured.
        unknown = {} if result in TESTED else {"visitors": None, "redundant_s": None}
        figures |= collect_drill_figures(verdict.model_copy(update={"layers": layers, **unknown}))
        figures |= {} if unknown else {f"{drill}: {name}": value for name, value in _collect_delays(verdict)}
    writes = verdict.writes.values()
    is_checked = writes and all(result is Verdict.PROVEN if one.checked is None else one.checked for one in writes)
    for name, count in (
        (f"writes lost or damaged, {INCIDENTS}", verdict.wrong_writes),
        (f"writes lost after the last checkpoint, {COUNT}", sum(len(one.unsaved) for one in writes)),
    ):
        if count or is_checked:
            figures[f"{drill}: {name}"] = count
    conditions = {"scenario": verdict.scenario, "faults": sorted({one.fault for one in verdict.faults})}
    if drill.startswith("schedule-"):  # such a name has only the seed
        conditions["faults"] = verdict.command.partition("chaos ")[2].partition(" --env")[0]
    run.add(figures, conditions, drill)
    # Which services have a limit depends on the machine that the fault hits.
    run.exempt = {f"{drill}: {name}{OUTAGE}" for name, layer in verdict.layers.items() if layer.allowed_s is None}
    lost = verdict.lost_writes
    if result is Verdict.REFUTED or lost:
        run.failures.append(f"{drill} in {folder}: {lost or verdict.reason}")
    if result not in TESTED:
        run.gaps.append(Gap(f"{drill} in {folder} is {result}: {verdict.reason}", drill))
    return run


def _collect_delays(verdict: DrillVerdict) -> Iterator[tuple[str, float]]:
    """What the longest outage does not show: pages that load slowly, the other rounds, and the waits of shoppers."""
    if (impact := verdict.visitors) and impact.worst:
        yield SLOWEST_PAGE, max(loss.slow_s for loss in (impact.public, impact.inside) if loss)
    losses = [one.loss for one in verdict.rounds if one.loss]
    if len(losses) == len(verdict.rounds) > 1:
        yield ALL_ROUNDS, sum(loss.down_s + loss.partial_s for loss in losses)
    if waits_s := [wait.seconds for wait in verdict.waits if wait.people == SHOPPERS]:
        yield SHOPPERS_WAIT, max(waits_s)


def _read_timers(folder: Path) -> dict[str, str]:
    """By the names of their settings. The record's other lines are not parsed: it has tens of thousands."""
    if not (folder / history.FILE).exists():
        return {}
    with (folder / history.FILE).open("rb") as lines:
        line = next((line for line in lines if re.search(rf'"subject": ?"{TIMERS}"'.encode(), line)), None)
    pairs = re.findall(r"(\w+) ([\d.]+)", json.loads(line)["state"] if line else "")
    return {SETTINGS.get(name, name.replace("_", " ")): f"{value} s" for name, value in pairs}
