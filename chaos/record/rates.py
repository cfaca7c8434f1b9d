"""How often a drill probes and writes. On a computer that also runs the target, these requests take its CPU time."""

import os
import statistics
import time
from dataclasses import dataclass

from chaos.record.pressure import Reading, is_one_kernel, read_this_computer
from common.core_speed import measure_core_speed
from environments.roles import Role
from provisioning.action import ActionFailed
from provisioning.session import Session

RATES = "rates"  # subject of the reason for a drill's rates
SAMPLES, SAMPLE_INTERVAL_S = 5, 0.3
# Probes a second, by the reference cores that must be spare before the first of them.
PROBES_BY_RESERVE = {3.0: 20, 1.0: 10, 0.0: 5}
# A drill of a test shop needs two to three times the CPU time: besides the orders, each request loads WooCommerce.
SHOP_FACTOR = 3
# For slower editors: two writes still fit into the steady phase.
COARSE_INTERVAL_S = 2.5


@dataclass(frozen=True)
class Rates:
    """`editor_interval_s` is the least time between two requests of an editor. `reason` is empty for the file's."""

    probes_per_second: int
    editor_interval_s: float = 0.0
    reason: str = ""

    @classmethod
    def within(cls, reserve: float, *, has_shop: bool = False) -> "Rates":
        """For a computer that has so many reference cores to spare."""
        factor = SHOP_FACTOR if has_shop else 1
        needed, probes = next(level for level in PROBES_BY_RESERVE.items() if reserve >= factor * level[0])
        # In a shop, the editors cost more than the probes.
        slows_editors = needed < max(PROBES_BY_RESERVE) if has_shop else not needed
        what = f"{probes} probes a second{', and slower editors' if slows_editors else ''}"
        target = "the target and its test shop" if has_shop else "the target"
        reason = f"{what}: this computer runs {target} too, and has {reserve:.1f} reference cores to spare"
        return cls(probes, COARSE_INTERVAL_S if slows_editors else 0.0, reason)


def choose_rates(session: Session, *, lowest: bool = False) -> Rates:
    """Those of the file, unless it names none and the target shares this computer's processors."""
    chaos = session.environment.chaos
    if "probes_per_second" in chaos.model_fields_set or not _shares_kernel(session):
        return Rates(chaos.probes_per_second)
    if lowest:
        probes = min(PROBES_BY_RESERVE.values())
        return Rates(probes, COARSE_INTERVAL_S, f"{probes} probes a second, and slower editors: the drill is repeated")
    return Rates.within(measure_reserve(), has_shop=session.environment.wordpress.test_shop)


def _shares_kernel(session: Session) -> bool:
    before = read_this_computer()
    try:
        text = session.shell.run(session.environment.with_role(Role.WORKER)[-1], "grep ctxt /proc/stat").stdout
    except ActionFailed:
        return False
    return is_one_kernel(before, Reading.parse(text, time.monotonic()), read_this_computer())


def measure_reserve() -> float:
    """The idle cores of this computer, in reference cores. Medians, so that a short task changes nothing."""
    idle, speeds = [], []
    for _ in range(SAMPLES):
        speeds.append(measure_core_speed())
        before = read_this_computer()
        time.sleep(SAMPLE_INTERVAL_S)
        idle.append(1 - (read_this_computer().since(before).busy_percent or 0) / 100)
    return (os.cpu_count() or 1) * statistics.median(idle) * statistics.median(speeds)
