"""Customers of a WooCommerce shop, who order one item with cash on delivery."""

import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from chaos.record.shoppers import NotOrdered, fill_cart, submit_order
from common.poll import poll
from load.workers.visit import path_of

ADDRESS = {"country": "DE", "postcode": "10115"}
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
        self.form = fill_cart(self.browser, self.site.url, self.product.id, self.product.checkout)

    def order(self, **fields) -> int:
        """Returns the number of the order that the shop has confirmed."""
        form = self.form | {"payment_method": "cod"} | fields
        with self.browser:
            return submit_order(self.browser, self.site.url, form, ADDRESS | {"email": self.email})


def fill_carts(site, product: Product, count: int) -> list[Customer]:
    """New customers, each with the product in their cart."""
    customers = [Customer(site, product) for _ in range(count)]
    for customer in customers:
        customer.fill_cart()
    return customers


def order_at_once(site, product: Product, count: int) -> list[int]:
    """`count` customers order at the same moment, which needs barrier.php. Returns the confirmed orders."""
    customers = fill_carts(site, product, count)
    arrivals = f"SELECT 1 FROM wp_options WHERE option_name LIKE 'barrier\\_{product.id}\\_%'"
    with ThreadPoolExecutor(count) as pool:
        orders = []
        # One after the other: else one process of PHP's web server may accept two of them.
        for customer in customers:
            orders.append(pool.submit(customer.order, round=product.id, customers=count))
            poll("an order", lambda: len(site.query(arrivals)) == len(orders), timeout_s=50, interval_s=0.3)
    return [order.result() for order in orders if not isinstance(order.exception(), NotOrdered)]


@contextmanager
def hold_order(customer: Customer, hook: str, priority: int):
    """The customer's order waits at a hook of WooCommerce, which needs barrier.php. Yields the future of its number."""
    held = "FROM wp_options WHERE option_name = 'held_order'"
    with ThreadPoolExecutor() as pool:
        order = pool.submit(customer.order, hold_at=hook, priority=priority)
        try:
            poll("a held order", lambda: bool(customer.site.query(f"SELECT 1 {held}")), timeout_s=50, interval_s=0.3)
            yield order
        finally:
            customer.site.query(f"DELETE {held}")


def list_orders(site, product: Product) -> list[tuple[int, str]]:
    """Number and address of each order that waits for its delivery, once for each of its lines with the product."""
    rows = site.query(f"""
        SELECT ID, email.meta_value FROM wp_posts
        JOIN wp_postmeta email ON email.post_id = ID AND email.meta_key = '_billing_email'
        JOIN wp_postmeta total ON total.post_id = ID AND total.meta_key = '_order_total' AND total.meta_value = 3
        JOIN wp_woocommerce_order_items ON order_id = ID
        JOIN wp_woocommerce_order_itemmeta item USING (order_item_id)
        WHERE post_status = 'wc-processing' AND item.meta_key = '_product_id' AND item.meta_value = '{product.id}'""")
    return sorted((int(number), email) for number, email in rows)
