"""Customers of a WooCommerce shop, who order one item with cash on delivery."""

import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from urllib.parse import urlsplit

from chaos.record.checkout import NotOrdered, fill_cart
from chaos.record.shoppers import send_step
from common.poll import poll
from load.workers.visit import path_of

ADDRESS = {"country": "DE", "state": "", "postcode": "10115"}
TIMEOUT_S = 100  # as Cloudflare's


@dataclass(frozen=True)
class Product:
    id: int
    checkout: str

    @classmethod
    def create(cls, site, stock: int) -> "Product":
        product, checkout = site.run("woocommerce", stock)
        return cls(product, path_of(urlsplit(checkout)))

    def read_stock(self, site) -> float:
        [[left]] = site.query(f"SELECT meta_value FROM wp_postmeta WHERE post_id = {self.id} AND meta_key = '_stock'")
        return float(left)


@dataclass
class Customer:
    """Methods raise NotOrdered and requests.RequestException."""

    site: object
    product: Product
    email: str = field(default_factory=lambda: f"{secrets.token_hex(8)}@example.org")

    def fill_cart(self) -> None:
        self.browser = self.site.open_browser()
        send = partial(send_step, self.browser, self.site.url)
        self.checkout = fill_cart(send, self.product.id, self.product.checkout)

    def order(self, cookies=None, **fields) -> int:
        """Returns the number of the order that the shop has confirmed. `cookies` control the tests' plugins."""
        with self.browser:
            self.browser.cookies.update({name: str(value) for name, value in (cookies or {}).items()})
            return self.checkout.submit(ADDRESS | {"email": self.email}, payment_method="cod", **fields)


def fill_carts(site, product: Product, count: int) -> list[Customer]:
    """New customers, each with the product in their cart."""
    customers = [Customer(site, product) for _ in range(count)]
    for customer in customers:
        customer.fill_cart()
    return customers


def order_at_once(customers: list[Customer]) -> list[int]:
    """The customers order at the same moment, which needs barrier.php. Returns the confirmed orders."""
    site, product, count = customers[0].site, customers[0].product, len(customers)
    arrivals = f"SELECT 1 FROM wp_options WHERE option_name LIKE 'barrier\\_{product.id}\\_%'"
    orders = []

    def has_arrived() -> bool:
        is_done, is_there = orders[-1].done(), len(site.query(arrivals)) == len(orders)
        assert is_there or not is_done, f"an order has ended before its reservation: {orders[-1].result()}"
        return is_there

    with ThreadPoolExecutor(count) as pool:
        # One after the other: else one process of PHP's web server may accept two of them.
        for customer in customers:
            orders.append(pool.submit(customer.order, {"round": product.id, "customers": count}))
            poll("an order", has_arrived, timeout_s=50, interval_s=0.3)
    return [order.result() for order in orders if not isinstance(order.exception(), NotOrdered)]


@contextmanager
def hold_order(customer: Customer, hook: str, priority: int):
    """The customer's order waits at a hook of WooCommerce, which needs barrier.php. Yields the future of its number."""
    held = "FROM wp_options WHERE option_name = 'held_order'"
    with ThreadPoolExecutor() as pool:
        order = pool.submit(customer.order, {"hold_at": hook, "priority": priority})
        try:
            poll("a held order", lambda: bool(customer.site.query(f"SELECT 1 {held}")), timeout_s=50, interval_s=0.3)
            yield order
        finally:
            customer.site.query(f"DELETE {held}")


def list_orders(site, product: Product) -> list[tuple[int, str]]:
    """Number and address of each order that waits for its delivery, once for each of its lines with the product."""
    rows = site.run("orders", product.id)
    return sorted((int(number), email) for number, email in rows)
