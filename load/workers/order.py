"""A customer's visit to a test shop, from the product's page to the confirmation of the order."""

import json
import secrets
from dataclasses import dataclass, field
from http import HTTPStatus
from urllib.parse import urlsplit

from chaos.record.checkout import CUSTOMER, FORM_NONCE, NotOrdered, Step, fill_cart
from load.brake import RATE_LIMIT
from load.plan import ShopPlan
from load.workers.visit import CART, CONFIRMATION, PRODUCT, Browser, find_assets, load_assets, path_of

# The Store API explains a refusal in the body of these responses. Any other status is an error by itself.
STATUSES = (HTTPStatus.OK, HTTPStatus.CREATED, HTTPStatus.BAD_REQUEST, HTTPStatus.CONFLICT)
THROTTLED = '"rate_limit_exceeded"'  # its rate limit has this code, and the status 400


@dataclass
class Customer:
    """One guest. The browser loads each style, script and image once. Methods raise the errors of `Browser.send`."""

    browser: Browser
    shop: ShopPlan
    _loaded: set[str] = field(default_factory=set, init=False)
    _reply: str = field(default="", init=False)  # to the latest POST

    def order(self) -> None:
        """Order one item. A reply that is no confirmation makes its request a failed one."""
        self._open_page(PRODUCT, self.shop.product_page)
        self.browser.think()
        email = f"{self.shop.prefix}{secrets.token_hex(8)}@{self.shop.mail_domain}"
        billing = {**CUSTOMER, **self.shop.address, "email": email}
        try:
            checkout = fill_cart(self._send, self.shop.product, self.shop.checkout_page)
            if not FORM_NONCE.search(checkout.page):
                checkout.call_api("address", "cart/update-customer", billing_address=billing)
            self.browser.think()
            checkout.submit(billing)
            reply = json.loads(self._reply)
            confirmation = path_of(urlsplit(reply.get("redirect") or reply["payment_result"]["redirect_url"]))
        except NotOrdered as error:
            raise self.browser.reject(RATE_LIMIT if THROTTLED in self._reply else f"refused: {error}") from error
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            raise self.browser.reject("a response that is not from WooCommerce") from error
        self._open_page(CONFIRMATION, confirmation)

    def _send(self, step: Step) -> bytes:
        if step.method == "POST":
            self._reply = self.browser.send(
                step.name, step.method, step.path, body=step.body, headers=step.headers, expected=STATUSES
            )
            return self._reply.encode()
        if self.shop.cart_page:  # the way to the checkout leads through the cart
            self._open_page(CART, self.shop.cart_page)
            self.browser.think()
        return self._open_page(step.name, step.path).encode()

    def _open_page(self, name: str, path: str) -> str:
        page = self.browser.send(name, "GET", path)
        assets = [asset for asset in find_assets(page, self.browser.host) if asset not in self._loaded]
        self._loaded.update(assets)
        load_assets(self.browser, assets)
        return page
