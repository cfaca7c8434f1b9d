"""The rules that predictions rest on, each with its evidence. The manual's table is generated from them."""

from enum import StrEnum
from typing import Self

DRILL, DOCUMENTS = True, False
SCHEDULER_TEST = "the long test `scheduler`, without containers"


class Rule(StrEnum):
    """A rule `is_confirmed` if a drill of this project has measured it on the real software.

    Then `evidence` names that test; otherwise the documents or reports that the rule is from.
    """

    statement: str
    is_confirmed: bool
    evidence: str

    def __new__(cls, name: str, statement: str = "", is_confirmed: bool = False, evidence: str = "") -> Self:
        """The name is the value, and is what reports print."""
        rule = str.__new__(cls, name)
        rule._value_, rule.statement, rule.is_confirmed, rule.evidence = name, statement, is_confirmed, evidence
        return rule

    @property
    def basis(self) -> str:
        """For a report."""
        return "confirmed by a drill" if self.is_confirmed else "documents only"

    NO_PART = (
        "no part",
        "A machine without any part that the site may need is lost unnoticed.",
        DRILL,
        "the long test `predictions`",
    )
    ENDPOINTS = (
        "stale endpoints",
        "A Service sends requests to the Pods of a lost node until that is NotReady.",
        DRILL,
        "the long test `predictions`",
    )
    EVICTION = (
        "eviction delay",
        "A Pod is replaced when its node has been NotReady for its `tolerationSeconds`.",
        DRILL,
        "the long test `remedies`",
    )
    LOCAL_DISK = (
        "local disk",
        "A Pod with a volume on its node's disk waits for that node.",
        DRILL,
        "the long test `home`",
    )
    ATTACHED = (
        "attached volume",
        "An attached ReadWriteOnce volume stays with a lost node. The forced detach after six minutes does not begin "
        "while the old Pod is `Terminating`.",
        DRILL,
        "the long test `volumes`, with a stub CSI driver",
    )
    OUT_OF_SERVICE = (
        "out of service",
        "The taint `out-of-service` deletes the Pods of a lost node, and detaches their volumes.",
        DRILL,
        "the long test `volumes`",
    )
    ONE_ADDRESS = (
        "one address",
        "What is reached at a machine's own address is down with that machine.",
        DRILL,
        "the long test `predictions`",
    )
    METALLB = (
        "MetalLB",
        "Another speaker announces the address within seconds.",
        DRILL,
        "the drill `announcer-power`",
    )
    KEEPALIVED = ("keepalived", "A virtual address moves after three missed advertisements.", DOCUMENTS, "RFC 5798")
    STATEFULSET = (
        "StatefulSet",
        "A StatefulSet does not replace a Pod whose node is unreachable.",
        DRILL,
        SCHEDULER_TEST,
    )
    BOUND = (
        "bound to node",
        "A Pod stays if it is bound to its node, tolerates its loss forever, or is accepted by no other node.",
        DRILL,
        SCHEDULER_TEST,
    )
    NO_ROOM = (
        "no room",
        "New Pods compete for resources, host ports and domains. A Pod that fits nowhere stays Pending.",
        DRILL,
        SCHEDULER_TEST,
    )
    PREEMPTION = (
        "preemption",
        "A new Pod that fits nowhere deletes Pods of lower priority, also on nodes that are not lost.",
        DRILL,
        SCHEDULER_TEST,
    )
    ADMISSION = (
        "admission",
        "A new Pod has to pass today's quotas, limit ranges and Pod security. Its classes and its account must exist.",
        DRILL,
        SCHEDULER_TEST,
    )
    UNREADY = (
        "unready endpoints",
        "A Service with `publishNotReadyAddresses` sends requests to the Pods of a lost node until that is back.",
        DRILL,
        SCHEDULER_TEST,
    )
    REGISTRY = (
        "registry",
        "A new Pod does not start while the registry of its image is down, unless its node may use a copy.",
        DOCUMENTS,
        "Kubernetes: Images",
    )
    MANY_NODES = (
        "many nodes",
        "In a zone of up to 50 nodes, no Pod is evicted while at least 3 and 55 % of them are down, but not all.",
        DOCUMENTS,
        "Kubernetes: Nodes, rate limits on eviction",
    )
    WEBHOOK = (
        "admission webhook",
        "No Pod is created while a webhook with `failurePolicy: Fail` is down, not even that webhook's own.",
        DOCUMENTS,
        "kyverno/kyverno#4686",
    )
    MEMBERS = (
        "too few members",
        "A store stops without its last copy, or without the majority of its members.",
        DOCUMENTS,
        "Galera: Weighted Quorum; Ceph: Monitor Quorum",
    )
    NO_CONTROL_PLANE = (
        "no control plane",
        "Without the API, no Pod moves, and lost Pods stay in their Services.",
        DOCUMENTS,
        "k3s-io/k3s#5299",
    )
    ELECTION = (
        "leader election",
        "A new leader of the controllers starts the grace period again.",
        DOCUMENTS,
        "the source of the node lifecycle controller",
    )
    DNS = (
        "DNS",
        "A request fails if the name of something that it needs is not resolved.",
        DOCUMENTS,
        "k3s-io/k3s#3092",
    )
    LEASE = (
        "address lease",
        "Cilium and kube-vip move an address when its lease expires, and give it up without the API.",
        DOCUMENTS,
        "cilium/cilium#40735; kube-vip's leader election",
    )
    TUNNEL = (
        "tunnel",
        "The provider uses the other connections of a tunnel after seconds.",
        DOCUMENTS,
        "the lab's emulation",
    )
    LONGHORN_POLICY = (
        "Longhorn policy",
        "With its deletion policy, Longhorn deletes an evicted Pod, and needs one or two minutes to move its volume.",
        DOCUMENTS,
        "longhorn/longhorn#2178, #2947",
    )
    SHARE_MANAGER = (
        "share-manager",
        "Longhorn replaces the NFS server of a shared volume itself. Clients then wait for its grace period.",
        DOCUMENTS,
        "Longhorn's design of `rwx-volume-fast-failover`",
    )
    PIRAEUS = (
        "Piraeus",
        "Its HA controller evicts a Pod about 10 s after DRBD has lost its node.",
        DOCUMENTS,
        "the README of piraeus-ha-controller",
    )
    CNPG = (
        "CloudNativePG",
        "Its operator promotes a standby when the primary's node is NotReady.",
        DOCUMENTS,
        "cloudnative-pg/cloudnative-pg#6154",
    )
    PATRONI = (
        "Patroni",
        "A standby takes over when the leader's lock expires. Without the API, the primary demotes itself.",
        DOCUMENTS,
        "Patroni: Dynamic Configuration; DCS Failsafe Mode",
    )
    NO_TIME = (
        "failover unknown",
        "All requests need one primary, Pod or address. Whether and when its controller moves that is unknown.",
        DOCUMENTS,
        "mariadb-operator/mariadb-operator#1409; kube-vip/kube-vip#997",
    )
    PROXMOX_HA = (
        "Proxmox HA",
        "Proxmox HA starts a managed machine on another host when the lost host's lock has expired.",
        DOCUMENTS,
        "the source of pve-ha-manager",
    )
