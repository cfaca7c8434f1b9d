"""How old a cached page may be: older than the cache's manual promises only while WordPress fails or hangs."""

from collections.abc import Iterable, Sequence

from chaos.evaluation.doubt import Doubt, merge
from chaos.record.history import History, ProbeResult
from common.page_cache import GRACE_S, LIFETIME_S, OUTAGE_GRACE_S
from results.services import READERS, VISITORS
from results.tolerances import HANGING_S, RESPONSE_MAX_S

FRESH_S = LIFETIME_S + GRACE_S


def list_old_pages(history: History, reads: Iterable[ProbeResult]) -> list[ProbeResult]:
    """Those of `reads` whose page was too old. After trouble, a cache has FRESH_S to fetch its pages again."""
    old = [one for one in reads if one.ok and one.age_s > FRESH_S + RESPONSE_MAX_S]
    trouble = _list_trouble(history) if old else ()
    return [
        one
        for one in old
        if one.age_s > LIFETIME_S + OUTAGE_GRACE_S + RESPONSE_MAX_S
        or not any(span.overlap_s(one.intended_s - FRESH_S, one.ended_s + RESPONSE_MAX_S) >= 0 for span in trouble)
    ]


def _list_trouble(history: History) -> Sequence[Doubt]:
    """When a request failed, or waited for as long as a cache waits for WordPress."""
    spans = (
        Doubt(one.intended_s, one.ended_s, one.error)
        for one in history.select(ProbeResult)
        if one.service in (*VISITORS, *READERS) and (not one.ok or one.ended_s - one.intended_s >= HANGING_S)
    )
    return merge(spans, FRESH_S)
