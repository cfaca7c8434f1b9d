"""The warning of `haproof check` about prices that depend on the visitor's country."""

from itertools import count
from unittest import mock

import pytest

from certificate.outlook import Outlook
from clients.wordpress import WordPressClient
from steps.site import country_prices
from tests.support.cached_site import Page, run_sites


@pytest.fixture(scope="module")
def create_site():
    with run_sites(lifetime_s=600) as create:
        yield create


def list_warnings(site, reason=""):
    outlook, reader = Outlook(), WordPressClient(f"http://127.0.0.1:{site.varnish.inside}", site.host)
    with mock.patch.object(country_prices, "connect_reader", return_value=reader):
        country_prices.compare_prices(None, {"/plums/": reason}, outlook)
    return [warning.text for warning in outlook.warnings]


def show_price(request, **headers):
    price = "<bdi>11,90&nbsp;<i>&euro;</i></bdi>" if request.headers["CF-IPCountry"] == "DE" else "<i>&#36;</i>10.00"
    return Page(price, headers=headers)


def test_cached_page_with_other_prices_in_another_country_is_named(create_site):
    site = create_site()
    site.wordpress = show_price
    (warning,) = list_warnings(site)
    assert "/plums/ has other prices in DE than in US" in warning
    assert list_warnings(site, "defines DONOTCACHEPAGE") == []


def test_prices_that_vary_properly_or_not_by_country_are_no_reason_to_warn(create_site):
    site, numbers = create_site(), count()
    for wordpress in (
        lambda request: show_price(request, Vary="CF-IPCountry"),
        lambda request: Page(f"10 EUR in {request.headers['CF-IPCountry']} <script>${next(numbers)}</script>"),
        lambda _: Page(f"Offer of the moment: ${next(numbers)}"),
    ):
        site.wordpress = wordpress
        assert list_warnings(site) == []
