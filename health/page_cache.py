"""Clients for a site that may have a page cache: for WordPress itself, for MetalLB's address, and for each cache."""

from collections.abc import Mapping
from typing import Any

import requests

from clients.public import TIMEOUT_S, PublicHost, PublicResponse
from clients.wordpress import WordPressClient
from common.page_cache import BYPASS_COOKIE_NAME, BYPASS_COOKIE_VALUE, BYPASS_HEADERS, read_cache_label
from common.verdict import FailureSeen
from environments.model import Environment, Machine


class StoredResponse(requests.RequestException, FailureSeen):
    """A cache has answered a request that must reach WordPress."""


def refuse_stored(headers: Mapping[str, str]) -> None:
    """Raise StoredResponse for the headers of a response that WordPress has not made for this request."""
    if (label := read_cache_label(headers)) and label.is_stored:
        raise StoredResponse(f"a page from the cache on {label.machine} instead of WordPress's response")


def connect_to_wordpress(environment: Environment, cache: Machine | None = None) -> WordPressClient:
    """A visitor at the virtual address, or at `cache`, who bypasses the cache; a cached page raises StoredResponse."""
    client = connect_reader(environment, cache)
    if environment.page_cache:

        def check(response: requests.Response, **_: Any) -> None:
            refuse_stored(response.headers)

        client.session.cookies.set(BYPASS_COOKIE_NAME, BYPASS_COOKIE_VALUE)
        client.session.hooks["response"].append(check)
    return client


def connect_reader(environment: Environment, cache: Machine | None = None) -> WordPressClient:
    """A visitor without cookies at the virtual address, or at the own address of the machine `cache`."""
    vip = environment.wordpress.vip
    if cache is None:
        return WordPressClient(f"http://{vip}")
    network = next(name for name in cache.addresses if vip in environment.networks[name].cidr)
    return WordPressClient(f"http://{cache.addresses[network]}", str(vip))


def connect_to_service(environment: Environment) -> WordPressClient:
    """A visitor at the address that MetalLB announces, who asks for the site by its virtual address."""
    host = str(environment.wordpress.vip) if environment.page_cache else ""
    return WordPressClient(f"http://{environment.service_address}", host)


def get_from_wordpress(
    environment: Environment, public: PublicHost, path: str, timeout_s: float = TIMEOUT_S
) -> PublicResponse:
    """WordPress's own response at the public host; raises StoredResponse and other OSErrors."""
    if not environment.page_cache:
        return public.get(path, timeout_s=timeout_s)
    response = public.get(path, BYPASS_HEADERS, timeout_s=timeout_s)
    refuse_stored({name: response.header(name) for name in response.headers})
    return response
