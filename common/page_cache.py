"""What a response says about the page cache that it came through, and how a request gets past cached pages."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from types import MappingProxyType

RESULT_HEADER, NAME_HEADER, AGE_HEADER = "X-Cache", "X-Cache-Name", "Age"
# Only a slow page has it: how much longer than for a fast page its visitors wait if WordPress hangs.
EXTRA_WAIT_HEADER = "X-Cache-Extra-Wait"
REPLICA_HEADER = "X-Replica"  # the worker whose replica has made a response; only visitors inside get it
# With this cookie, WordPress itself responds, also in an outage. Without a cache it has no effect.
BYPASS_COOKIE_NAME, BYPASS_COOKIE_VALUE = "haproof_bypass", "1"
BYPASS_HEADERS: Mapping[str, str] = MappingProxyType({"Cookie": f"{BYPASS_COOKIE_NAME}={BYPASS_COOKIE_VALUE}"})
# A page is fresh for LIFETIME_S. For GRACE_S more, readers get it while the cache fetches it again; up to
# OUTAGE_GRACE_S only if WordPress fails. WordPress's nonces last at least 12 hours, and a page must not outlive them.
LIFETIME_S, GRACE_S, OUTAGE_GRACE_S = 10, 10, 6 * 3600


class CacheResult(StrEnum):
    """Where a response came from."""

    HIT = "hit"  # a cached page within its lifetime
    STALE = "stale"  # an older one
    MISS = "miss"  # from WordPress, for a request whose response may be stored
    BYPASS = "bypass"  # from WordPress, for any other request


@dataclass(frozen=True)
class CacheLabel:
    """The cache's headers in one response."""

    result: CacheResult
    machine: str
    age_s: int
    extra_wait_s: float = 0.0

    @property
    def is_stored(self) -> bool:
        """Whether the response says nothing about WordPress's present state."""
        return self.result in (CacheResult.HIT, CacheResult.STALE)


def read_cache_label(headers: Mapping[str, str]) -> CacheLabel | None:
    """The label in a response's headers, in any case of their names; None if it came through no cache of haproof."""
    values = {name.lower(): value.strip() for name, value in headers.items()}
    result, machine, age = (values.get(name.lower(), "") for name in (RESULT_HEADER, NAME_HEADER, AGE_HEADER))
    if not machine or result not in tuple(CacheResult):
        return None
    extra = values.get(EXTRA_WAIT_HEADER.lower(), "")
    extra_wait_s = float(extra) if re.fullmatch(r"\d{1,9}\.\d+", extra) else 0.0
    return CacheLabel(CacheResult(result), machine, int(age) if age.isdecimal() else 0, extra_wait_s)
