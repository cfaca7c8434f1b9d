"""Real plugins work on the lab's `ha`, and their shop keeps every confirmed order through power cuts and a restore.

`make shop PLUGINS=FOLDER` runs these tests. They leave the plugins on the target, so it deletes the lab's machines.
"""

import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass

import pytest
import requests

from chaos.record.services import create_visitor_probes, learn_content
from common.poll import poll
from load.disruptions import MachineOutage, keep_outage
from provisioning.session import open_session
from tests.plugins.test_real_plugins import FOLDER, UsesOfPlugins, list_plugins, require_plugin
from tests.support.lab_plugins import TIMEOUT_S, LabSite
from tests.support.live_lab import wait_until_healthy
from tests.support.shop import Customer, NotOrdered, Product, list_orders
from tests.target.test_owner import run
from tests.target.test_rebuild import back_up, delete_target

pytestmark = [
    pytest.mark.lab,
    pytest.mark.shop,
    pytest.mark.skipif(not FOLDER, reason="needs a folder: make shop PLUGINS=FOLDER"),
]
ENV = "ha"
CUSTOMERS = 3  # at the same time, so that a power cut meets an order
ORDERS_PER_PHASE, PHASE_TIMEOUT_S = 6, 300
STOCK = 10_000


@dataclass(frozen=True)
class Attempt:
    """`number` is that of the confirmed order; without one, `error` is what the customer saw."""

    email: str
    began_s: float
    number: int | None = None
    error: str = ""


@contextmanager
def keep_ordering(site, product):
    """Customers order until the block ends; yields the growing list of their attempts."""
    attempts, stop = [], threading.Event()

    def order_repeatedly():
        while not stop.is_set():
            customer, began_s = Customer(site, product), time.monotonic()
            try:
                customer.fill_cart()
                attempts.append(Attempt(customer.email, began_s, customer.order()))
            except (NotOrdered, requests.RequestException) as error:
                attempts.append(Attempt(customer.email, began_s, error=str(error)[:100]))
                stop.wait(1)

    with ThreadPoolExecutor(CUSTOMERS) as pool:
        customers = [pool.submit(order_repeatedly) for _ in range(CUSTOMERS)]
        try:
            yield attempts
        finally:
            stop.set()
    for customer in customers:
        customer.result()


def wait_for_orders(attempts, phase, say):
    since_s = time.monotonic()

    def are_confirmed():
        return sum(bool(attempt.number) for attempt in attempts if attempt.began_s > since_s) >= ORDERS_PER_PHASE

    poll(f"confirmed orders {phase}", are_confirmed, timeout_s=PHASE_TIMEOUT_S, interval_s=0.5)
    say(f"{ORDERS_PER_PHASE} new customers have ordered {phase}, in {time.monotonic() - since_s:.0f} s")


@pytest.fixture(scope="module")
def site(say):
    assert run(say, "provisioning", "--env", ENV, "--yes")[0] == 0
    site = LabSite(open_session(ENV))
    site.install(list_plugins())
    site.run("permalinks", "/%postname%/")
    administrator = site.log_in(requests.Session())
    # This page writes .htaccess.
    assert administrator.request("GET", "/wp-admin/options-permalink.php", timeout_s=TIMEOUT_S).status_code == 200
    return site


class TestOnLab(UsesOfPlugins):
    pass


def test_drills_visit_the_sites_own_pages(site, say):
    for probe in create_visitor_probes(site.session.environment):
        if probe.whole_page:
            pages = learn_content(probe).other_pages
            say(f"{probe.service}: {', '.join(pages)}")
            assert len(pages) >= 2
            assert all(pages.values())


@pytest.fixture(scope="module")
def sale(site, say):
    """The product, and the attempts to order it while a data node and then an SQL node lost their power."""
    require_plugin("woocommerce")
    product = Product.create(site, STOCK)
    wait_until_healthy(site.session)
    with site.session.locked("a test of the shop"), keep_ordering(site, product) as attempts:
        wait_for_orders(attempts, "before any fault", say)
        for machine in ("data node", "SQL node in use"):
            with keep_outage(site.session, ENV, MachineOutage(machine, settled_s=0), seed=0):
                wait_for_orders(attempts, f"while the {machine} has no power", say)
        wait_for_orders(attempts, "afterwards", say)
    for result, count in Counter(attempt.error or "confirmed" for attempt in attempts).most_common():
        say(f"{count} of {len(attempts)} attempts: {result}")
    say(f"{len(list_orders(site, product))} orders are stored; the stock fell by {STOCK - product.read_stock(site):g}")
    return product, attempts


def assert_confirmed_orders_are_stored_once(site, product, attempts):
    """An order that the customer got no confirmation of may be there, too, but not twice."""
    stored = list_orders(site, product)
    confirmed = sorted((attempt.number, attempt.email) for attempt in attempts if attempt.number)
    assert [order for order in confirmed if order not in stored] == []
    assert [email for email, count in Counter(email for _, email in stored).items() if count > 1] == []


def test_confirmed_orders_survive_the_loss_of_a_data_node_and_an_sql_node(site, sale):
    assert_confirmed_orders_are_stored_once(site, *sale)


def test_confirmed_orders_are_in_the_restored_backup(site, sale, say):
    product, attempts = sale
    orders, engines = list_orders(site, product), site.list_engines()
    backup = back_up(site.session)
    delete_target(site.session)
    assert run(say, "haproof", "restore", backup, "--env", ENV)[0] == 0

    restored = LabSite(open_session(ENV))
    assert_confirmed_orders_are_stored_once(restored, product, attempts)
    assert (list_orders(restored, product), restored.list_engines()) == (orders, engines)
    customer = Customer(restored, product)
    customer.fill_cart()
    assert (customer.order(), customer.email) in list_orders(restored, product)
