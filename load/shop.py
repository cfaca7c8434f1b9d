"""Prepares a test shop for the visit `order`. `load.leftovers` removes its product and its orders."""

from collections.abc import Iterator
from contextlib import contextmanager

from chaos.record.shop import Shop
from chaos.record.shoppers import MAIL_DOMAIN
from common.errors import describe_error
from common.interrupts import raising_discarded_interrupts
from health.built import UNREACHABLE_ERRORS
from load.plan import LoadNotStarted, ShopPlan
from provisioning.session import Session


@contextmanager
def _before_load() -> Iterator[None]:
    try:
        with raising_discarded_interrupts():
            yield
    except UNREACHABLE_ERRORS as error:
        raise LoadNotStarted(f"no load was sent: {describe_error(error)}") from error


def check_shop(session: Session, mark: str) -> None:
    """Raises LoadNotStarted unless orders can be measured without harm. Changes nothing."""
    with _before_load():
        state = Shop(session, mark).inspect()
    if not state.withholds_mail:
        raise LoadNotStarted("no load was sent: the site would send e-mails for each order; run `haproof build` first")
    if state.is_coming_soon:
        raise LoadNotStarted(
            "no load was sent: guests get “Coming soon” in place of the shop's pages; choose “Live” in WooCommerce > "
            "Settings > Site visibility"
        )


def open_shop(session: Session, mark: str) -> ShopPlan:
    """Create the product, and warm the shop up with a few orders; raises LoadNotStarted."""
    shop = Shop(session, mark)
    with _before_load():
        shoppers = shop.open()
        product_page, cart_page = shop.locate(shoppers.product)
    return ShopPlan(
        product=shoppers.product,
        product_page=product_page,
        cart_page=cart_page,
        checkout_page=shoppers.checkout,
        address=shoppers.address,
        prefix=shoppers.prefix,
        mail_domain=MAIL_DOMAIN,
    )
