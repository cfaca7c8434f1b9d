"""Measures how long the front page takes."""

import statistics
from collections.abc import Mapping

import requests

from certificate.history.figures import FRONT_PAGE

FRONT_PAGES = 20  # requests, of which the median counts
VISIT_TIMEOUT_S = 10


def measure_front_page(url: str, headers: Mapping[str, str] | None = None) -> dict[str, float]:
    """The median time of a page without other load, in milliseconds; empty if a request fails."""
    took_ms = []
    for _ in range(FRONT_PAGES):
        with requests.Session() as session:  # a new connection for each request: a kept one may be closing
            session.trust_env = False
            try:
                reply = session.get(url, headers=headers, timeout=VISIT_TIMEOUT_S)
            except requests.RequestException:
                return {}
        if not reply.ok:
            return {}
        took_ms.append(reply.elapsed.total_seconds() * 1000)
    return {FRONT_PAGE: statistics.median(took_ms)}
