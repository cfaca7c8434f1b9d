"""Mutations of the virtual addresses: MetalLB's pool, its announcements, ARP."""

import json
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from common.poll import poll
from environments.layout import NAME, NAMESPACE
from environments.roles import Role
from health.built import TargetState
from provisioning.actions.addons import PoolDeclared
from tests.sabotage.harness import MutationHarness
from tests.sabotage.layers.cluster import patch_object, run_kubectl
from tests.sabotage.mutation import Mutation, TargetChange, run_on, select

METALLB = "-n metallb-system"
ANNOUNCED_TIMEOUT_S = 30


def set_pool(*ranges: str) -> TargetChange:
    """Set the pool to the site's address and these ranges; undone by the build's action."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        pool, vip = harness.environment.metallb.pool, harness.environment.wordpress.vip
        addresses = ", ".join(f'"{address}"' for address in (f"{vip}/32", *ranges))
        patch = f'{{"spec": {{"addresses": [{addresses}]}}}}'
        try:
            harness.kubectl(f"{METALLB} patch ipaddresspool {pool} --type=merge -p '{patch}'")
            yield
        finally:
            PoolDeclared(harness.cluster).apply()

    return apply


def extend_pool(count: int) -> TargetChange:
    """Set the pool to the site's address and the next `count` addresses."""

    def apply(harness: MutationHarness) -> AbstractContextManager[None]:
        vip = harness.environment.wordpress.vip
        return set_pool(f"{vip + 1}-{vip + count}")(harness)

    return apply


@contextmanager
def delete_advertisement(harness: MutationHarness) -> Iterator[None]:
    """Delete the L2Advertisement: no node announces virtual addresses."""
    try:
        harness.kubectl(f"{METALLB} delete l2advertisement {harness.environment.metallb.advertisement}")
        yield
    finally:
        PoolDeclared(harness.cluster).apply()


@contextmanager
def announce_from_one_node_only(harness: MutationHarness) -> Iterator[None]:
    """Let only the first control-plane node announce, and wait until it does; undone by the build's action."""
    name, state = harness.with_role(Role.CONTROL_PLANE).name, TargetState(harness.session)
    patch = json.dumps({"spec": {"nodeSelectors": [{"matchLabels": {"kubernetes.io/hostname": name}}]}})

    def is_announcer() -> bool:
        return state.announcer_and_leader()["announcer"] == name

    try:
        harness.kubectl(
            f"{METALLB} patch l2advertisement {harness.environment.metallb.advertisement} --type=merge -p '{patch}'"
        )
        poll(f"{name} announces", is_announcer, timeout_s=ANNOUNCED_TIMEOUT_S, interval_s=0.5)
        yield
    finally:
        PoolDeclared(harness.cluster).apply()


def duplicate_virtual_address(harness: MutationHarness) -> AbstractContextManager[None]:
    """Add the site's virtual address to the file server, which then answers ARP requests for it."""
    vip = harness.environment.wordpress.vip
    return run_on(select(Role.NFS), f"ip addr add {vip}/32 dev lo", f"ip addr del {vip}/32 dev lo || true")(harness)


SERVICE = f"-n {NAMESPACE} service {NAME}"
MUTATIONS = (
    Mutation(
        "strict-arp-off",
        ("kube-proxy leaves ARP to the announcer",),
        "expected ipvs.strictARP true, found False",
        run_kubectl(
            "-n kube-system get cm kube-proxy -o json > /run/sabotage.json && "
            "sed 's/strictARP: true/strictARP: false/' /run/sabotage.json | kubectl replace -f -",
            "-n kube-system get cm kube-proxy -o json | "
            "sed 's/strictARP: false/strictARP: true/' | kubectl replace -f -",
        ),
    ),
    Mutation(
        "pool-outside-the-network",
        ("A Service gets an address of the pool",),
        "expected an address of",
        set_pool("172.31.9.1-172.31.9.9"),
    ),
    Mutation("pool-of-one-address", ("Two Services get two addresses",), "found none", extend_pool(1)),
    Mutation(
        "pool-larger-than-declared",
        ("A full pool leaves assigned addresses alone",),
        "expected no address for a Service beyond the pool",
        extend_pool(19),
    ),
    Mutation(
        "address-announced-by-one-master",
        ("The Kubernetes API is back as soon as its endpoint is, and the site is up",),
        "site, public: (unavailable for|back after)",  # of several services, a drill names the public host first
        announce_from_one_node_only,
        may=("P3", "P4", "P7", "P9", "P10"),
    ),
    Mutation(
        "one-node-can-announce",
        ("Another node can take the address over", "The load balancer is configured as declared"),
        "expected several nodes that can announce|L2Advertisement .*: spec.nodeSelectors",
        announce_from_one_node_only,
    ),
    Mutation(
        "visitors-of-one-address-to-one-replica",
        ("Traffic reaches every replica",),
        "expected 10 or more of 90 visits here, found 0",
        patch_object(SERVICE, {"sessionAffinity": "ClientIP"}, {"sessionAffinity": "None"}),
        may=("P3", "P7"),  # their scenarios compare the same object
    ),
    Mutation(
        "all-visitors-to-the-announcers-replica",
        ("Traffic reaches every replica",),
        "expected 10 or more of 90 visits here, found 0",
        patch_object(SERVICE, {"externalTrafficPolicy": "Local"}, {"externalTrafficPolicy": "Cluster"}),
        may=("P3", "P7"),
    ),
    Mutation(
        "two-answers-to-arp",
        ("One node answers ARP",),
        "expected one node of the cluster to answer, found .*,",
        duplicate_virtual_address,
        may=("P3", "P7", "P8", "P9", "P10"),  # some requests reach the file server
    ),
    Mutation(
        "nobody-announces",
        ("One node answers ARP",),
        "expected one node of the cluster to answer, found none",
        delete_advertisement,
        may=("P3", "P7", "P9", "P10"),
    ),
)
