"""Warns if a plugin has prices by country and does not say so. Its cached pages show the default prices to all."""

import html
import re
from collections.abc import Iterable, Mapping
from itertools import islice

from pytest_bdd import when

from certificate.outlook import Outlook
from clients.wordpress import WordPressClient
from common.page_cache import BYPASS_HEADERS
from environments.model import Environment
from health.page_cache import connect_reader
from provisioning.page_cache.crawler import CRAWL_HEADER

COUNTRY_HEADER = "CF-IPCountry"
COUNTRIES = ("US", "DE", "GB", "JP")
COMPARED_PAGES_MAX = 3
SUBJECT = "prices by country"
_CURRENCY = r"(?:[$€£¥₹]|\b(?:USD|EUR|GBP|JPY|CHF|CAD|AUD|SEK|NOK|DKK|PLN|CZK|kr|zł|Kč)\b)"
_PRICE = re.compile(rf"{_CURRENCY}\s?\d[\d.,]*|(?<![\d.,])\d[\d.,]*\s?{_CURRENCY}")
_MARKUP = re.compile(r"<(script|style)\b.*?</\1>|<[^>]*>", re.IGNORECASE | re.DOTALL)


def list_prices(page: str) -> list[str]:
    """The amounts with a currency in a page's text, sorted: a shop may shuffle its products."""
    return sorted(_PRICE.findall(html.unescape(_MARKUP.sub("", page))))


def read_prices(reader: WordPressClient, path: str, country: str) -> list[str]:
    """Those that WordPress shows in a country."""
    reader.session.cookies.clear()  # a plugin may remember the first country
    reply = reader.request("GET", path, headers={**BYPASS_HEADERS, COUNTRY_HEADER: country})
    return list_prices(reply.text) if reply.ok else []


def is_shared(reader: WordPressClient, path: str) -> bool:
    """Whether all countries get one copy. Only a response that may be stored has the Vary that haproof adds."""
    reader.session.cookies.clear()
    reply = reader.request("GET", path, headers={CRAWL_HEADER: "1"})
    return COUNTRY_HEADER.lower() not in reply.headers.get("Vary", "").lower()


def explain_country_prices(reader: WordPressClient, paths: Iterable[str]) -> str:
    """Which of the first pages with prices has others in another country; empty if none has."""
    first, *others = COUNTRIES
    priced = (
        (path, prices) for path in paths if is_shared(reader, path) and (prices := read_prices(reader, path, first))
    )
    for path, prices in islice(priced, COMPARED_PAGES_MAX):
        for country in others:
            differing = read_prices(reader, path, country)
            # A page may also show other products each time.
            if differing and differing != prices:
                if [read_prices(reader, path, each) for each in (first, country)] == [prices, differing]:
                    return f"{path} has other prices in {country} than in {first}"
                break
    return ""


@when("the shop's prices are compared between countries")
def compare_prices(environment: Environment, uncached_reasons: Mapping[str, str], outlook: Outlook) -> None:
    """On the pages of the sample that are cached."""
    cached = [path for path, reason in uncached_reasons.items() if not reason]
    if cause := explain_country_prices(connect_reader(environment), cached):
        remedy = f"let such pages send Vary: {COUNTRY_HEADER}, or list them in page_cache.private_paths"
        outlook.warn(SUBJECT, f"cached pages show the default prices to all visitors: {cause}; {remedy}")
