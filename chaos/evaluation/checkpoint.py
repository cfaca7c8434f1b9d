"""The lost writes that old records excuse, so that these keep their verdicts. A new record has no loss window.

Before sites waited for their disks, writes since the last checkpoint were excused if all data nodes were seen to stop.
"""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence

from chaos.evaluation.effect import SILENCING_FAULTS, has_answered
from chaos.evaluation.injected import InjectedFault
from chaos.evaluation.outages import Outage
from chaos.evaluation.service import Measurements
from chaos.record.history import ProbeResult, WriteResult
from environments.roles import Role
from results.services import DATA
from results.tolerances import RESPONSE_MAX_S

ENDING_FAULTS = ("ndbmtd killed", "ndbmtd stopped")
MEMBER = "ndb/"  # prefix of the services that ask a management node whether a data node is started


def create_excuse(measured: Measurements) -> Callable[[WriteResult], bool]:
    """Whether the record excuses the loss of a write. Uploads are on the file server, whatever the database loses."""
    windows = list(_find_loss_windows(measured))
    return lambda write: (
        write.item_type != "upload"
        and any(since_s <= write.ended_s and write.started_s <= until_s for since_s, until_s in windows)
    )


def _find_loss_windows(measured: Measurements) -> Iterator[tuple[float, float]]:
    """From a checkpoint's interval before the data nodes stopped until nothing could be written.

    They stopped at an unknown moment of the injection, or that much before the last write. A fault whose injection did
    not finish may have hit at any time.
    """
    window_s, ended_s = measured.history.header.loss_window_s, measured.history.ended_s
    for fault in measured.faults:
        if not (window_s and fault.may_lose_data and _have_all_stopped(measured, fault)):
            continue
        injected_s = ended_s if fault.inject_ended_s is None else fault.inject_ended_s
        # Remaining data nodes may have accepted writes until they shut down.
        write_outages_s = [
            outage.began_s + outage.error_s
            for outage in measured.outages.get("write/row", ())
            if outage.total and outage.began_s < _get_heal_s(fault, ended_s) and outage.end_s(ended_s) >= injected_s
        ]
        later_s = max(0.0, min(write_outages_s, default=injected_s) - injected_s)
        yield fault.inject_began_s + later_s - window_s, injected_s + later_s


def _have_all_stopped(measured: Measurements, fault: InjectedFault) -> bool:
    """Faults have hit all data nodes, or the database was down until a repair and no data node was seen running.

    The oldest records do not name the data nodes; there, the drill's expectation decides.
    """
    history = measured.history
    nodes = {name for name, role in history.header.roles.items() if role == Role.NDB_DATA}
    if not nodes:
        return True
    together = [
        other
        for other in measured.faults
        if other.inject_began_s < _get_heal_s(fault) and fault.inject_began_s < _get_heal_s(other)
    ]
    hit = {
        name
        for other in together
        for name in other.targets
        if other.name in ENDING_FAULTS or (other.name in SILENCING_FAULTS and not has_answered(history, other, name))
    }
    if nodes <= hit and any(other.name in ENDING_FAULTS for other in together):
        return _has_restarted(measured, fault)
    if nodes <= hit:
        return not _has_served(measured, together)
    return any(_is_down_until(measured, nodes - hit, _get_heal_s(one, history.ended_s)) for one in together)


def _has_restarted(measured: Measurements, fault: InjectedFault) -> bool:
    """Whether the database was down during a fault. systemd may have restarted one data node before the next ended."""
    return any(
        outage.total and outage.failed and outage.length_s(math.inf) >= RESPONSE_MAX_S
        for outage in measured.outages.get("write/row", ())
        if fault.inject_began_s < outage.end_s(math.inf) and outage.began_s < _get_heal_s(fault)
    )


def _has_served(measured: Measurements, faults: Sequence[InjectedFault]) -> bool:
    """Whether a row was written while all of these faults lasted, and not just after they began."""
    since_s = max(math.inf if one.inject_ended_s is None else one.inject_ended_s for one in faults) + RESPONSE_MAX_S
    until_s = min(map(_get_heal_s, faults))
    rows = measured.probes.get("write/row", ())
    return any(one.ok and since_s < one.started_s < one.ended_s < until_s for one in rows)


def _is_down_until(measured: Measurements, others: set[str], heal_s: float) -> bool:
    """Whether no statement was answered when a repair began, and none of the data nodes `others` was started."""
    outages = [measured.outages[name] for name in DATA if name in measured.outages]
    is_started = any(_was_ok(measured.probes, f"{MEMBER}{name}", heal_s) for name in others)
    return bool(outages) and not is_started and all(any(_covers(one, heal_s) for one in found) for found in outages)


def _covers(outage: Outage, at_s: float) -> bool:
    return outage.total and outage.began_s < at_s <= outage.end_s(math.inf) + outage.error_s


def _was_ok(probes: Mapping[str, Sequence[ProbeResult]], service: str, at_s: float) -> bool:
    earlier = [one for one in probes.get(service, ()) if one.ended_s <= at_s]
    return bool(earlier) and max(earlier, key=lambda one: one.ended_s).ok


def _get_heal_s(fault: InjectedFault, never_s: float = math.inf) -> float:
    return never_s if fault.heal_began_s is None else fault.heal_began_s
