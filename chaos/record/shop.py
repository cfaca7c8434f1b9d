"""haproof's products and orders in a test shop. WooCommerce itself reads and deletes them, wherever it stores them."""

import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from chaos.record.history import ORDER, SCARCE, SCARCE_STOCK, StoredItem
from chaos.record.shoppers import MAIL_DOMAIN, Shoppers, digest_order
from clients.pods import execute
from common.errors import ActionFailed
from environments.layout import NAMESPACE
from provisioning.actions.site import site_pods
from provisioning.nas.jobs import AS_SITE_ARGV
from provisioning.php import read_code
from provisioning.session import Session

SCRIPT = Path(__file__).with_name("shop.php")
RESULT = re.compile(r"^haproof result: (.*)$", re.MULTILINE)
TIMEOUT_S = 600
NAME = f"({SCARCE})?[0-9a-f]{{16}}"  # of a product or an order, after the prefix


@dataclass(frozen=True)
class ShopState:
    """Whether the site sends no e-mail for the orders of load tests, and whether guests get placeholders for pages."""

    withholds_mail: bool
    is_coming_soon: bool


def _strip_host(url: str) -> str:
    return urlsplit(url)._replace(scheme="", netloc="").geturl()


@dataclass(frozen=True)
class Shop:
    """The items whose names are `prefix`, a match of `run`, and NAME. Methods raise UNREACHABLE_ERRORS."""

    session: Session
    prefix: str
    run: str = ""

    def _call(self, action: str, *arguments: str) -> Any:
        environment, cluster = self.session.environment, self.session.cluster
        pods = (pod for pod in site_pods(cluster) if not pod.metadata.deletion_timestamp)
        ready = [pod.metadata.name for pod in pods if any(one.ready for one in pod.status.container_statuses or ())]
        if not ready:
            raise ActionFailed("no replica is Ready")
        host = environment.edge.public_host if environment.edge else str(environment.wordpress.vip)
        words = ["php", "-r", read_code(SCRIPT), "--", host, action, self.prefix, self.run + NAME, *arguments]
        done = execute(cluster.core, NAMESPACE, ready[0], [*AS_SITE_ARGV, *words], TIMEOUT_S)
        if not (found := RESULT.search(done.stdout)):
            raise ActionFailed(f"WooCommerce did not {action} the test shop's orders", output=done.stdout + done.stderr)
        if (result := json.loads(found[1])) is None:
            raise ActionFailed("wordpress.test_shop is set, and WooCommerce is not active")
        return result

    def inspect(self) -> ShopState:
        """Changes nothing."""
        return ShopState(**self._call("inspect"))

    def locate(self, product: int) -> tuple[str, str]:
        """The paths of a product's page and of the cart; the latter is empty if the shop has no such page."""
        product_page, cart_page = self._call("locate", str(product))
        return _strip_host(product_page), _strip_host(cart_page)

    def open(self) -> Shoppers:
        """Create the products, and place the first orders; returns the plan of the shoppers."""
        environment, shop = self.session.environment, self._call("open", str(SCARCE_STOCK))
        checkout, edge = _strip_host(shop.pop("checkout")), environment.edge
        shoppers = Shoppers(
            url=f"https://{edge.public_host}" if edge else f"http://{environment.wordpress.vip}",
            resolve=str(edge.resolve) if edge and edge.resolve else None,
            ca=edge.ca if edge else None,
            checkout=checkout,
            prefix=self.prefix,
            **shop,
        )
        if error := shoppers.warm_up():
            raise ActionFailed(f"the test shop takes no order of a guest: {error}")
        return shoppers

    def read(self) -> list[StoredItem]:
        """Each order that exists, also an incomplete one."""
        return [
            StoredItem(
                item_type=ORDER,
                name=email.removeprefix(self.prefix).removesuffix(f"@{MAIL_DOMAIN}"),
                digest=digest_order(number, lines, is_paid=is_paid),
            )
            for email, number, is_paid, lines in self._call("read")
        ]

    def delete(self) -> None:
        """Delete the products and the orders, in batches until none is left."""
        deleted: set[int] = set()
        while batch := self._call("delete"):
            if kept := deleted.intersection(batch):
                raise ActionFailed(f"WooCommerce did not delete the order {min(kept)}")
            deleted.update(batch)
