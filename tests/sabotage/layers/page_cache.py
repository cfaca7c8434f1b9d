"""Mutations of a target with a page cache. They need the environment `cached`: see `test_page_cache_mutations`."""

from collections.abc import Iterator
from contextlib import contextmanager

from common.poll import poll
from environments.roles import Role
from health.built import TargetState
from provisioning.actions.site import site_pods
from provisioning.page_cache import layout
from steps.site.page_cache import Caches, await_stored, check_each_cache, check_stored_front_page
from steps.site.wordpress import scale, wait_for_replicas
from tests.sabotage.harness import MutationHarness
from tests.sabotage.mutation import Mutation, TargetChange, render_edit, run_on, select

STOPPED_TIMEOUT_S = 120


@contextmanager
def stop_replicas_behind_full_caches(harness: MutationHarness) -> Iterator[None]:
    """Readers go on getting the front page; otherwise a failure would not show that the judge looks past the cache."""
    caches, count = Caches(harness.environment), harness.environment.wordpress.replicas
    check_each_cache(caches, lambda reader: await_stored(reader, "/"))
    for _ in range(10 * len(harness.environment.cache_machines)):  # Cloudflare chooses the cache
        TargetState(harness.session).readers()
    try:
        scale(harness.cluster, 0)
        poll("no replica", lambda: not site_pods(harness.cluster), timeout_s=STOPPED_TIMEOUT_S, interval_s=1)
        check_each_cache(caches, check_stored_front_page)
        yield
    finally:
        scale(harness.cluster, count)
        wait_for_replicas(harness.cluster, count)


ALL_REPLICAS_STOPPED = Mutation(
    "all-replicas-stopped-behind-full-caches",
    ("The public host serves the site without a login", "Visitors and editors are served"),
    r"(status|HTTP) 503|objects differ from the environment file",
    stop_replicas_behind_full_caches,
)


def edit_rules(expression: str) -> TargetChange:
    """Change the rules of the last cache with sed."""
    reload = f"systemctl reload {layout.UNIT}"
    undo = f"mv {layout.CONFIG}.sabotage {layout.CONFIG}"
    return run_on(select(Role.TUNNEL, -1), f"{render_edit(layout.CONFIG, expression)}; {reload}", f"{undo}; {reload}")


FIRST_VISITOR = "A stored page says nothing about its first visitor"
WRONG_RULES = (
    Mutation(
        "cache-fetches-with-unknown-headers",
        (FIRST_VISITOR,),
        r"expected no header of the first visitor, found .*X-",
        edit_rules(r"s/(?!(Accept-Encoding|Connection|/&X-[0-9a-f]+|/"),
    ),
    Mutation(
        "cache-fetches-with-an-address-of-the-lan",
        (FIRST_VISITOR,),
        r"expected the address 192\.0\.2\.1, found (10|172)\.",
        edit_rules("/set bereq.http.X-Forwarded-For/d"),
    ),
    Mutation(
        "cache-ignores-vary",
        ("A page that differs by country and device fits each visitor",),
        "expected the page for a phone in DE, found another",
        edit_rules("s/^sub choose_variant {/& return;/"),
    ),
    Mutation(
        "cache-fetches-with-the-address-of-a-visitor",
        ("A file for the office reaches only the office",),
        "expected status 403 for an outsider, found status 200, hit",
        edit_rules("/set bereq.http.X-Forwarded-For/d; s/(?!(Accept-Encoding|Connection|/&X-Forwarded-For|/"),
    ),
)
