"""Shoppers order in WooCommerce during a drill. Each submission has an e-mail address of its own, which names it."""

import hashlib
import json
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from http import HTTPStatus
from urllib.parse import urlsplit

import requests
from pydantic import BaseModel, ConfigDict

from chaos.record.browser import HEADERS, list_files
from chaos.record.checkout import NotOrdered, Step, fill_cart
from chaos.record.editor_ports import use_editor_ports
from chaos.record.history import ORDER, SCARCE, SCARCE_STOCK, WriteResult
from clients.public import PublicHost
from results.timers import EDITOR_TIMEOUT_S

SHOPPERS = 3
ORDER_INTERVAL_S, RETRY_AFTER_S = 6.0, 1.0
INJECTION_MAX_S = 20.0  # a longer injection, such as a migration, gets only the orders of the others
WARM_UP_ORDERS, WARM_UP_MAX_S = 12, 60.0
MAIL_DOMAIN = "example.org"  # it accepts no mail (RFC 7505)


def digest_order(number: int, lines: Sequence[Sequence[int]], *, is_paid: bool = True) -> str:
    """Of an order with its products and their quantities."""
    return hashlib.sha256(json.dumps([number, lines, is_paid]).encode()).hexdigest()


def send_step(browser: requests.Session, url: str, step: Step) -> bytes:
    """The `Send` of a browser, which also loads the first files of a page. Raises RequestException."""
    address = f"{url}{step.path}"
    response = browser.request(step.method, address, data=step.body, headers=step.headers, timeout=EDITOR_TIMEOUT_S)
    if step.method == "GET" or response.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR:
        response.raise_for_status()
        for file in list_files(urlsplit(url).netloc, step.path, response.content):
            browser.get(f"{url}{file}", timeout=EDITOR_TIMEOUT_S).raise_for_status()
    return response.content


class Shoppers(BaseModel):
    """They come through the public host, if there is one; `resolve` and `ca` are as in `[edge]`."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    url: str
    resolve: str | None = None
    ca: str | None = None
    checkout: str
    product: int
    scarce_product: int
    address: dict[str, str]
    prefix: str
    interval_s: float = ORDER_INTERVAL_S

    def shop(self, number: int, record: Callable[[WriteResult], None], stop: threading.Event) -> None:
        """Order once per interval until `stop`, and again soon after an error.

        Shoppers take turns. Only an outage makes them order at the same time, so they then want the scarce product.
        After it, each returns to their own turn: otherwise the next fault could pass unseen for a whole interval.
        """
        now_s = time.monotonic()
        first_s = due_s = now_s + (number * self.interval_s / SHOPPERS - now_s) % self.interval_s
        wants_scarce, is_sold_out = number < SCARCE_STOCK - 1, False
        while not stop.wait(max(0.0, due_s - time.monotonic())):
            order, is_refused = self._order(f"shopper {number + 1}", due_s, is_scarce=wants_scarce)
            record(order)
            if wants_scarce and is_refused:
                is_sold_out, due_s = True, order.ended_s
            elif order.error:
                due_s = order.ended_s + RETRY_AFTER_S
            else:
                due_s = order.ended_s + (first_s - order.ended_s) % self.interval_s
            wants_scarce = bool(order.error) and not is_sold_out

    def meet_faults(
        self, is_injecting: threading.Event, record: Callable[[WriteResult], None], stop: threading.Event
    ) -> None:
        """Order without a pause while a fault is injected, and after an error until an order is confirmed.

        A management controller cuts the power seconds after the request. So only this shopper surely meets the fault.
        """
        while not stop.is_set():
            if not is_injecting.wait(RETRY_AFTER_S):
                continue
            until_s = time.monotonic() + INJECTION_MAX_S
            while True:
                order, _ = self._order(f"shopper {SHOPPERS + 1}", time.monotonic(), is_scarce=False)
                record(order)
                has_met = not order.error and (not is_injecting.is_set() or order.ended_s > until_s)
                if has_met or stop.wait(RETRY_AFTER_S if order.error else 0.0):
                    break
            if order.ended_s > until_s:
                is_injecting.clear()

    def try_order(self) -> str:
        """Why the shop takes no order even now; empty if it has taken one."""
        return self._order("", time.monotonic(), is_scarce=False)[0].error

    def warm_up(self) -> str:
        """Order in a row, so that each replica compiles the shop's code once; returns the first error, if any.

        Concurrent requests would each compile it, and leave a backlog that takes minutes on a small computer.
        """
        deadline_s = time.monotonic() + WARM_UP_MAX_S
        for _ in range(WARM_UP_ORDERS):
            if (error := self.try_order()) or time.monotonic() > deadline_s:  # a slow shop is tested too
                return error
        return ""

    def _open_browser(self) -> requests.Session:
        if self.url.startswith("https:"):
            browser = PublicHost(urlsplit(self.url).netloc, self.resolve, self.ca).session()
        else:
            browser = requests.Session()
            browser.trust_env = False
            use_editor_ports(browser)
        browser.headers.update(HEADERS)
        return browser

    def _order(self, shopper: str, due_s: float, *, is_scarce: bool) -> tuple[WriteResult, bool]:
        """The result, and whether the shop has refused the order."""
        name, product = SCARCE * is_scarce + secrets.token_hex(8), self.scarce_product if is_scarce else self.product
        digest, failure, started_s = "", None, time.monotonic()
        steps_s: dict[str, float] = {}

        def send(step: Step) -> bytes:
            steps_s[step.name] = time.monotonic()
            return send_step(browser, self.url, step)

        try:
            with self._open_browser() as browser:
                checkout = fill_cart(send, product, self.checkout)
                billing = {**self.address, "email": f"{self.prefix}{name}@{MAIL_DOMAIN}"}
                digest = digest_order(checkout.submit(billing), [[product, 1]])
        except Exception as error:  # noqa: BLE001 - any error is a failed order, and is recorded
            failure = error
        result = WriteResult(
            item_type=ORDER,
            name=name,
            digest=digest,
            intended_s=due_s,
            started_s=started_s,
            ended_s=time.monotonic(),
            error=f"{type(failure).__name__}: {failure}" if failure else "",
            shopper=shopper,
            steps_s=steps_s,
        )
        return result, isinstance(failure, NotOrdered)
