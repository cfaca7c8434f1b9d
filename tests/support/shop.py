"""Customers of a WooCommerce shop, who order one item with cash on delivery."""

import re
import secrets
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from common.poll import poll
from load.workers.visit import path_of

ADDRESS = {"first_name": "A", "last_name": "B", "country": "DE", "address_1": "C 1", "postcode": "10115", "city": "D"}
NONCE = re.compile(r'name="(woocommerce-process-checkout-nonce)" value="(\w+)"')
TIMEOUT_S = 100  # as Cloudflare's


class NotOrdered(Exception):
    """The shop has shown an error."""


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
        self.browser.post(f"{self.site.url}/?wc-ajax=add_to_cart", {"product_id": self.product.id}, timeout=TIMEOUT_S)
        page = self.browser.get(f"{self.site.url}{self.product.checkout}", timeout=TIMEOUT_S)
        if not (nonce := NONCE.search(page.text)):
            raise NotOrdered(f"no checkout form: HTTP {page.status_code}")
        billing = ADDRESS | {"phone": "030 1", "email": self.email}
        self.form = {f"billing_{name}": value for name, value in billing.items()}
        self.form |= {nonce[1]: nonce[2], "payment_method": "cod"}

    def order(self, **fields) -> int:
        """Returns the number of the order that the shop has confirmed."""
        with self.browser:
            response = self.browser.post(f"{self.site.url}/?wc-ajax=checkout", self.form | fields, timeout=TIMEOUT_S)
        response.raise_for_status()
        if response.json()["result"] != "success":
            raise NotOrdered(" ".join(re.sub("<[^>]+>", "", response.json().get("messages", "")).split()))
        return response.json()["order_id"]


def order_at_once(site, product: Product, count: int) -> list[int]:
    """`count` customers order at the same moment, which needs barrier.php. Returns the confirmed orders."""
    customers = [Customer(site, product) for _ in range(count)]
    for customer in customers:
        customer.fill_cart()
    arrivals = f"SELECT 1 FROM wp_options WHERE option_name LIKE 'barrier\\_{product.id}\\_%'"
    with ThreadPoolExecutor(count) as pool:
        orders = []
        # One after the other: else one process of PHP's web server may accept two of them.
        for customer in customers:
            orders.append(pool.submit(customer.order, round=product.id, customers=count))
            poll("an order", lambda: len(site.query(arrivals)) == len(orders), timeout_s=50, interval_s=0.3)
    return [order.result() for order in orders if not isinstance(order.exception(), NotOrdered)]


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
