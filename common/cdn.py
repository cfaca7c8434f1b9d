"""Whether a CDN or a caching proxy has answered a request in place of the site."""

import re
from collections.abc import Mapping

# Such as Cache-Status (RFC 9211), CF-Cache-Status, X-Cache, X-Cache-Status, X-Proxy-Cache and X-LiteSpeed-Cache.
_STATUS_HEADER = re.compile(r"(.*-)?cache(-status)?", re.IGNORECASE)
_STORED = re.compile(r"(?<![a-z])(hit|stale|updating)(?![a-z])", re.IGNORECASE)
AGE_MAX_S = 10  # a proxy may count the time in which it waited for the site (RFC 9111, section 4.2.3)


def explain_stored(headers: Mapping[str, str]) -> str:
    """The header that shows a stored response, with its value; empty if there is none."""
    for name, value in headers.items():
        if _STATUS_HEADER.fullmatch(name) and (found := _STORED.search(value)):
            return f"{name}: {found[0]}"
        if name.lower() == "age" and value.strip().isdecimal() and int(value) > AGE_MAX_S:
            return f"{name}: {int(value)}"
    return ""
