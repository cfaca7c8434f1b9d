"""The three kinds of traffic whose capacity differs if a site has a page cache."""

from enum import StrEnum
from typing import TYPE_CHECKING

from environments.sections.load import Visit
from load.capacity.search import RATE_MAX
from load.results.objective import LoadSummary

if TYPE_CHECKING:  # a plan needs the HTTP client, which reports and comparisons do not
    from load.plan import Plan

STORED_SHARE_MIN = 0.9  # of the successful requests for stored pages; those that fill a cache are none
STORED_START_FACTOR = 64  # six doublings that no cache fails


class Traffic(StrEnum):
    """What a search sends."""

    MIX = "the owner's mix"
    WORDPRESS = "WordPress itself"
    STORED = "stored pages"

    def adapt(self, plan: "Plan") -> "Plan":
        """The plan for this traffic, from that of the owner's mix."""
        if self is Traffic.STORED:
            # With a new connection for each, one address would run out of ports at 500 requests per second.
            only_front_page = {"weights": {Visit.PAGE: 1.0}, "locustfile": None, "replay": None, "editor": None}
            return plan.model_copy(update={**only_front_page, "keep_connections": True})
        return plan.model_copy(update={"bypass_cache": self is Traffic.WORDPRESS})

    def scale_start(self, start: float) -> float:
        """The first rate of its search, if that of the owner's mix is `start`."""
        return min(start * STORED_START_FACTOR, RATE_MAX) if self is Traffic.STORED else start

    def explain_wrong_source(self, summary: LoadSummary) -> str:
        """Why a trial has not measured this traffic; empty if it has."""
        stored, served = summary.stored or 0, summary.requests - summary.failed
        if self is Traffic.WORDPRESS and stored:
            return f"the page cache has answered {stored} requests that were for WordPress"
        if self is Traffic.STORED and stored < STORED_SHARE_MIN * served:
            return f"the page cache had stored only {stored} of {served} front pages"
        return ""
