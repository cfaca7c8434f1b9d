"""The requests with which a browser orders in WooCommerce: by the Store API of the block, or by the classic form."""

import html
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode, urlsplit

CUSTOMER = {"first_name": "Drill", "last_name": "haproof", "address_1": "Test 1", "city": "Test", "phone": "030 1"}
FORM_NONCE = re.compile(rb'name="woocommerce-process-checkout-nonce" value="(\w+)"')
API_NONCE = re.compile(rb"storeApiNonce: '(\w+)'")
API_ROOT = re.compile(rb'createRootURLMiddleware\( *("[^"]+")')


class NotOrdered(Exception):
    """The shop has refused, and says why."""


@dataclass(frozen=True)
class Step:
    """A request of a customer. `name` is the same in each order."""

    name: str
    method: str
    path: str
    body: bytes = b""
    headers: Mapping[str, str] = field(default_factory=dict)


# Sends a request with the customer's cookies. Returns the body for a status of 2xx or 4xx, and else raises an error.
Send = Callable[[Step], bytes]


@dataclass(frozen=True)
class Checkout:
    """A customer's checkout `page`. Methods raise NotOrdered, errors of `send`, and ValueError for other replies."""

    send: Send
    page: bytes

    def submit(self, billing: Mapping[str, str], **fields: object) -> int:
        """Returns the number of the order that the shop has confirmed."""
        if nonce := FORM_NONCE.search(self.page):
            return self._submit_form(nonce[1].decode(), {**CUSTOMER, **billing}, fields)
        order = self.call_api("place order", "checkout", billing_address={**CUSTOMER, **billing}, **fields)
        if (status := order["payment_result"]["payment_status"]) != "success":
            raise NotOrdered(f"the payment has the status {status!r}")
        return int(order["order_id"])

    def call_api(self, name: str, route: str, **fields: object) -> Any:
        """Post to a route of the Store API, as the page's scripts do."""
        nonce, root = API_NONCE.search(self.page), API_ROOT.search(self.page)
        if not (nonce and root):
            raise NotOrdered("the checkout page has neither the checkout block nor a form")
        path = urlsplit(f"{json.loads(root[1])}wc/store/v1/{route}")._replace(scheme="", netloc="").geturl()
        headers = {"Content-Type": "application/json", "Accept": "application/json", "Nonce": nonce[1].decode()}
        result = _call(self.send, Step(name, "POST", path, json.dumps(fields).encode(), headers))
        if "code" in result:
            reasons = (result.get("data") or {}).get("params")  # of an invalid address
            details = reasons.values() if isinstance(reasons, dict) else ()
            raise NotOrdered(_remove_markup("; ".join([result["message"], *details])))
        return result

    def _submit_form(self, nonce: str, billing: Mapping[str, str], fields: Mapping[str, object]) -> int:
        form = {"woocommerce-process-checkout-nonce": nonce, "terms-field": "1", "terms": "on", **fields}
        form |= {f"billing_{name}": value for name, value in billing.items()}
        result = _post_form(self.send, "place order", "checkout", form)
        if result["result"] != "success":
            raise NotOrdered(_remove_markup(result.get("messages", "")))
        # An order without payment has its number only in the address of the confirmation.
        return int(result.get("order_id") or re.findall(r"(\d+)/?[?&]key=", result["redirect"])[0])


def fill_cart(send: Send, product: int, checkout_path: str) -> Checkout:
    """Add a product to the cart, and load the checkout. Raises what the methods of `Checkout` do."""
    if _post_form(send, "add to cart", "add_to_cart", {"product_id": product}).get("error"):
        raise NotOrdered("the product cannot be added to the cart")
    return Checkout(send, send(Step("checkout", "GET", checkout_path)))


def _post_form(send: Send, name: str, action: str, form: Mapping[str, object]) -> Any:
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    return _call(send, Step(name, "POST", f"/?wc-ajax={action}", urlencode(form).encode(), headers))


def _call(send: Send, step: Step) -> Any:
    body = send(step)
    try:
        return json.loads(body)
    except ValueError:
        start = _remove_markup(body.decode(errors="replace"))[:80]
        raise ValueError(f"the response to {step.path} is not from WooCommerce: {start!r}") from None


def _remove_markup(text: str) -> str:
    return " ".join(html.unescape(re.sub("<[^>]+>", "", text)).split())
