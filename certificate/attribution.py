"""Which promises a failed drill breaks: those that its broken rules are about."""

from collections.abc import Collection

from certificate.limits import AVAILABILITY
from certificate.verdict import DURABILITY
from results.impact import READERS_AT

# Cached pages must be served whatever fails behind a cache. These promises are about them or their machines.
ABOUT_CACHES = frozenset({AVAILABILITY, "P9", "P12", "M1"})


def list_broken_promises(promises: Collection[str], broken: Collection[str]) -> set[str]:
    """For the scenario of these `promises`. `broken` is from the drill's `verdict.json`: the services that failed.

    A lost write breaks DURABILITY in any drill, and nothing else does (`ScenarioRecord.for_promise`).
    """
    general = set(promises) - {DURABILITY} or set(promises)
    about_caches = general & ABOUT_CACHES or {AVAILABILITY}
    return {promise for name in broken for promise in (about_caches if name in READERS_AT.values() else general)}
