"""All mutations in the order in which they run: those that only a snapshot can undo come last."""

from tests.sabotage.layers import (
    cluster,
    database,
    durability,
    edge,
    forms,
    hosting,
    hypervisor,
    load_balancer,
    nodes,
    outlook,
    site,
    storage,
    suite,
)

ALL_MUTATIONS = tuple(
    sorted(
        (
            *hypervisor.MUTATIONS,
            *nodes.MUTATIONS,
            *cluster.MUTATIONS,
            *load_balancer.MUTATIONS,
            *database.MUTATIONS,
            *durability.MUTATIONS,
            *storage.MUTATIONS,
            *site.MUTATIONS,
            *hosting.MUTATIONS,
            *edge.MUTATIONS,
            *forms.MUTATIONS,
            *outlook.MUTATIONS,
            *suite.MUTATIONS,
        ),
        key=lambda mutation: mutation.rollback,
    )
)
