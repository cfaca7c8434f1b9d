"""The table `[page_cache]` of environment files."""

from ipaddress import IPv4Address
from typing import Annotated

from pydantic import Field

from environments.section import Section


class PageCache(Section):
    """Varnish on each tunnel machine: it stores public pages, and chooses a replica that works (page-cache.md)."""

    origin: Annotated[
        IPv4Address,
        Field(
            description="address from `metallb.range` that MetalLB announces in place of `wordpress.vip`, which one of "
            "the tunnel machines then has",
            examples=["172.31.0.110"],
        ),
    ]
    memory_mib: Annotated[
        int,
        Field(ge=16, description="memory for pages in each cache; at most half of its machine's", examples=[512]),
    ] = 256
