"""The requests of an order, for both checkouts. tests/plugins/test_real_plugins.py sends them to WooCommerce itself."""

import json
from urllib.parse import parse_qs

import pytest

from chaos.record.checkout import NotOrdered, fill_cart

BLOCK = r"""wp.apiFetch.use( wp.apiFetch.createRootURLMiddleware( "%s" ) ); storeApiNonce: 'a1',"""
PRETTY = BLOCK % r"https:\/\/shop.example.org\/wp-json\/"
FORM = '<input name="woocommerce-process-checkout-nonce" value="b2">'
PAID = {"order_id": 7, "payment_result": {"payment_status": "success"}}


def order(page, result, steps=None):
    steps, replies = [] if steps is None else steps, iter([{"cart_hash": "c"}, page, result])

    def send(step):
        steps.append(step)
        reply = next(replies)
        return (reply if isinstance(reply, str) else json.dumps(reply)).encode()

    return fill_cart(send, 5, "/checkout/").submit({"email": "a@example.org"}, payment_method="cod")


@pytest.mark.parametrize(
    ("page", "path"),
    [
        (PRETTY, "/wp-json/wc/store/v1/checkout"),
        (BLOCK % "http://shop.example.org/index.php?rest_route=/", "/index.php?rest_route=/wc/store/v1/checkout"),
    ],
)
def test_block_orders_through_the_store_api_that_the_page_names(page, path):
    steps = []
    assert order(page, PAID, steps) == 7
    assert [(step.method, step.path) for step in steps[1:]] == [("GET", "/checkout/"), ("POST", path)]
    fields = json.loads(steps[-1].body)
    assert (steps[-1].headers["Nonce"], fields["payment_method"]) == ("a1", "cod")
    assert fields["billing_address"]["email"] == "a@example.org"


def test_classic_form_is_used_although_the_page_has_a_block_for_the_cart():
    steps = []
    assert order(PRETTY + FORM, {"result": "success", "order_id": 8}, steps) == 8
    assert parse_qs(steps[-1].body.decode())["woocommerce-process-checkout-nonce"] == ["b2"]


@pytest.mark.parametrize(
    ("page", "result", "error", "message"),
    [
        (PRETTY, {"code": "no_stock", "message": "&quot;Plums&quot; is gone"}, NotOrdered, '^"Plums" is gone$'),
        (PRETTY, {"code": "x", "message": "Invalid", "data": {"params": {"a": "No ZIP"}}}, NotOrdered, "d; No ZIP"),
        (PRETTY, PAID | {"payment_result": {"payment_status": "failure"}}, NotOrdered, "status 'failure'"),
        (FORM, {"result": "failure", "messages": "<li>No\n stock</li>"}, NotOrdered, "^No stock$"),
        ("Coming soon", PAID, NotOrdered, "neither the checkout block nor a form"),
        (PRETTY, "<h1>Access denied</h1>", ValueError, "not from WooCommerce: 'Access denied'"),
    ],
)
def test_only_a_confirmation_counts_as_an_order(page, result, error, message):
    with pytest.raises(error, match=message):
        order(page, result)
