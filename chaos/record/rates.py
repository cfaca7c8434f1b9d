"""How often a drill probes and writes. On a computer that also runs the target, these requests take its CPU time."""

import os
import time
from dataclasses import dataclass

from chaos.record.pace import IDLE_CORES_BY_RATE, LOWEST_RATE, START_RATE, PacePlan
from chaos.record.pressure import Reading, is_one_kernel, read_this_computer
from chaos.record.shoppers import ORDER_INTERVAL_S, SHOPPERS
from common.errors import ActionFailed
from environments.roles import Role
from provisioning.session import Session

COARSE_INTERVAL_S = 2.5  # of editors; a longer one prolongs the steady phase
SITE_PAGES = 3  # take turns with the front page; few, so that one that fails is requested several times in a fault
# In WooCommerce, a page takes about five times the CPU time of a plain one, and an order takes that of six such pages.
SHOP_PAGE_INTERVAL_S, SHOP_EDITOR_INTERVAL_S, SHOP_ORDER_INTERVAL_S = 6.0, 9.0, 36.0
SHOP_SITE_PAGES = 1  # each page cache fetches each page that has readers again and again


@dataclass(frozen=True)
class Rates:
    """`editor_interval_s` is the least time between two requests of an editor. `reason` is empty for the file's.

    With a `pace`, the probes start lower than `probes_per_second`, and follow the load. `page_interval_s` is the least
    time between two probes of a whole page, and `order_interval_s` is the time between two orders of a shopper.
    """

    probes_per_second: float
    editor_interval_s: float = 0.0
    reason: str = ""
    pace: PacePlan | None = None
    page_interval_s: float = 0.0
    order_interval_s: float = ORDER_INTERVAL_S
    site_pages: int = SITE_PAGES

    @classmethod
    def on_shared_computer(cls, cores: int, *, lowest: bool = False, has_shop: bool = False) -> "Rates":
        """For a computer with so many cores that also runs the target."""
        most = LOWEST_RATE if lowest else max(rate for rate, idle in IDLE_CORES_BY_RATE.items() if idle < cores)
        start = min(START_RATE, most)
        why = "the drill is repeated" if lowest else "this computer runs the target too"
        pace = PacePlan(start=start, most=most)
        if not has_shop:
            return cls(most, COARSE_INTERVAL_S, f"{start:g} probes a second, and slower editors: {why}", pace)
        page_s, editor_s, order_s = SHOP_PAGE_INTERVAL_S, SHOP_EDITOR_INTERVAL_S, SHOP_ORDER_INTERVAL_S
        shop = f"a page every {page_s:g} s, an order every {order_s / SHOPPERS:g} s, and a post every {editor_s:g} s"
        return cls(most, editor_s, f"{start:g} probes a second, {shop}: {why}", pace, page_s, order_s, SHOP_SITE_PAGES)


def choose_rates(session: Session, *, lowest: bool = False) -> Rates:
    """Those of the file, unless it names none and the target shares this computer's processors."""
    chaos = session.environment.chaos
    if "probes_per_second" in chaos.model_fields_set or not _shares_kernel(session):
        return Rates(chaos.probes_per_second)
    has_shop = session.environment.wordpress.test_shop
    return Rates.on_shared_computer(os.cpu_count() or 1, lowest=lowest, has_shop=has_shop)


def _shares_kernel(session: Session) -> bool:
    before = read_this_computer()
    try:
        text = session.shell.run(session.environment.with_role(Role.WORKER)[-1], "grep ctxt /proc/stat").stdout
    except ActionFailed:
        return False
    return is_one_kernel(before, Reading.parse(text, time.monotonic()), read_this_computer())
