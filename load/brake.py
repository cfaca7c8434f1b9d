"""When a run stops by itself: the site asks it to slow down, stays down, or can no longer meet its objective."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from http import HTTPStatus

RATE_LIMIT, BOT_CHECK = f"HTTP {HTTPStatus.TOO_MANY_REQUESTS.value}", "a bot check"  # types of errors
CHALLENGE_HEADER = "cf-mitigated"  # Cloudflare's
CHALLENGE_TITLE = re.compile(
    rb"<title\b[^<]*(just a moment|checking your browser|not a (ro)?bot|are human|captcha)", re.IGNORECASE
)
# How long a site may be down: under a light load, under one that may be the reason, and during haproof's own fault.
PATIENCE_S, OVERLOAD_PATIENCE_S, FAULT_PATIENCE_S = 10.0, 60.0, 600.0
DOWN_SHARE = 0.9  # of the requests fail; a cache may serve the others
# A run is hopeless when this share of all its requests of one kind are too slow: the 5 % that a p95 allows, and a
# margin because their number is estimated. It must have run long enough for samples of the CPU, and have more than a
# few slow requests.
HOPELESS_SHARE, HOPELESS_AFTER_S, HOPELESS_REQUESTS = 0.06, 10.0, 5


def name_refusal(error: str, body: bytes, *, has_challenge_header: bool) -> str:
    """The type of a failed response: BOT_CHECK if it is a challenge, else `error`."""
    return BOT_CHECK if has_challenge_header or CHALLENGE_TITLE.search(body) else error


def explain_throttling(errors: Iterable[str]) -> str:
    """Which of these types of errors asks the generator to slow down, and what to do; empty if none does."""
    seen = set(errors)
    if not seen & {RATE_LIMIT, BOT_CHECK}:
        return ""
    what = BOT_CHECK if BOT_CHECK in seen else f"a rate limit ({RATE_LIMIT})"
    return f"{what} has refused requests, which says nothing about the site's capacity; let this computer pass"


def compute_hopeless_percentile(requests: int, elapsed_s: float, duration_s: float) -> float | None:
    """The percentile of the `requests` so far at which a latency above the limit decides the run; None if none does."""
    if not requests or not HOPELESS_AFTER_S <= elapsed_s < duration_s:
        return None
    share = max(HOPELESS_SHARE * duration_s / elapsed_s, HOPELESS_REQUESTS / requests)
    return 100 * (1 - share) if share < 1 else None


@dataclass
class Brake:
    """Watches the totals of a run for a site that stays down."""

    patience_s: float
    _requests: int = 0
    _failed: int = 0
    _down_since_s: float | None = None

    def explain_stop(self, now_s: float, requests: int, failed: int) -> str:
        """Why the run must stop, given the totals of the requests that have ended; empty if it may go on."""
        new_requests, new_failed = requests - self._requests, failed - self._failed
        self._requests, self._failed = requests, failed
        if not new_requests:
            return ""
        if new_failed < DOWN_SHARE * new_requests:
            self._down_since_s = None
        elif self._down_since_s is None:
            self._down_since_s = now_s
        elif now_s - self._down_since_s >= self.patience_s:
            return f"the site was down for {self.patience_s:g} s, so the load was stopped"
        return ""
