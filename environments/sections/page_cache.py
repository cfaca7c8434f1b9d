"""The table `[page_cache]` of environment files."""

import re
from ipaddress import IPv4Address
from typing import Annotated

from pydantic import AfterValidator, Field

from environments.sections.base import Section


def _check_name(name: str) -> str:
    if not re.fullmatch(r"[A-Za-z0-9_.-]{1,100}\*?", name):
        raise ValueError("expected a name of letters, digits, _, . and -, which may end with *")
    return name


def _check_path(path: str) -> str:
    if not re.fullmatch(r"(/[^/?#*\s]+)+/?", path):
        raise ValueError("expected a path below the front page, such as /staff/, without ?, #, * or spaces")
    return path


_Names = tuple[Annotated[str, AfterValidator(_check_name)], ...]
_Paths = tuple[Annotated[str, AfterValidator(_check_path)], ...]


class PageCache(Section):
    """Varnish on each tunnel machine: it caches public pages, and chooses a replica that works (page-cache.md)."""

    origin: Annotated[
        IPv4Address,
        Field(
            description="address from `metallb.range` at which WordPress responds uncached. MetalLB announces this "
            "address, and a tunnel machine takes over `wordpress.vip`",
            examples=["172.31.0.110"],
        ),
    ]
    memory_mib: Annotated[
        int,
        Field(
            ge=16,
            description="memory for pages in each cache; at most half of the tunnel machine's memory",
            examples=[512],
        ),
    ] = 256
    ignored_cookies: Annotated[
        _Names,
        Field(
            description="cookies that change no page, so their visitors get cached pages", examples=[["cookieyes-*"]]
        ),
    ] = ()
    private_cookies: Annotated[
        _Names,
        Field(
            description="cookies of a login or a cart: their visitors never get a cached page",
            examples=[["members_area"]],
        ),
    ] = ()
    ignored_query_keys: Annotated[
        _Names, Field(description="query keys that change no page, such as those of campaigns", examples=[["partner"]])
    ] = ()
    page_query_keys: Annotated[
        _Names,
        Field(
            description="query keys that select a public page; the cache keeps a copy for each value",
            examples=[["lang"]],
        ),
    ] = ()
    private_query_keys: Annotated[
        _Names, Field(description="query keys whose requests never get a cached page", examples=[["voucher"]])
    ] = ()
    private_paths: Annotated[
        _Paths, Field(description="paths that are never cached, with all paths below them", examples=[["/staff/"]])
    ] = ()
