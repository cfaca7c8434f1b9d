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
        "Visitors do not notice the loss of a machine that runs nothing which the site may need.",
        DRILL,
        "the long test `predictions`",
    )
    ENDPOINTS = (
        "stale endpoints",
        "A Service sends requests to the Pods of a lost node until the node is NotReady.",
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
        "A Pod with a volume on its node's disk stays down until that node is back.",
        DRILL,
        "the long test `home`",
    )
    ATTACHED = (
        "attached volume",
        "A ReadWriteOnce volume stays attached to a lost node. Kubernetes detaches the volume by force six minutes "
        "after the old Pod is gone, so never while that Pod is `Terminating`.",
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
        "A service that clients reach at a machine's own address is down while that machine is down.",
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
        "A Pod does not move if it is bound to its node, tolerates the node's loss forever, or fits no other node.",
        DRILL,
        SCHEDULER_TEST,
    )
    NO_ROOM = (
        "no room",
        "New Pods compete for resources, host ports and topology domains. A Pod that fits nowhere stays Pending.",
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
        "A new Pod has to pass the current quotas, limit ranges and Pod Security level. Its PriorityClass, "
        "RuntimeClass and ServiceAccount must exist.",
        DRILL,
        SCHEDULER_TEST,
    )
    UNREADY = (
        "unready endpoints",
        "A Service with `publishNotReadyAddresses` sends requests to the Pods of a lost node until the node is back.",
        DRILL,
        SCHEDULER_TEST,
    )
    REGISTRY = (
        "registry",
        "A new Pod does not start while the registry of its image is down, unless it may use its node's cached image.",
        DOCUMENTS,
        "Kubernetes: Images",
    )
    MANY_NODES = (
        "many nodes",
        "Kubernetes stops evictions in a zone of up to 50 nodes if at least 3 nodes and at least 55 % of the nodes are "
        "down. Evictions go on if the whole zone is down.",
        DOCUMENTS,
        "Kubernetes: Nodes, rate limits on eviction",
    )
    WEBHOOK = (
        "admission webhook",
        "No Pod is created while a webhook with `failurePolicy: Fail` is down, not even the webhook's own Pod.",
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
        "A newly elected controller manager restarts the grace period of each node.",
        DOCUMENTS,
        "the source of the node lifecycle controller",
    )
    DNS = (
        "DNS",
        "A request fails if the site cannot resolve the name of a service that it needs.",
        DOCUMENTS,
        "k3s-io/k3s#3092",
    )
    LEASE = (
        "address lease",
        "Cilium and kube-vip move an address when its lease expires. Without the API, they give the address up.",
        DOCUMENTS,
        "cilium/cilium#40735; kube-vip's leader election",
    )
    TUNNEL = (
        "tunnel",
        "The tunnel's provider switches to the remaining connections within seconds.",
        DOCUMENTS,
        "the lab's emulation",
    )
    LONGHORN_POLICY = (
        "Longhorn policy",
        "If its Pod deletion policy is set, Longhorn deletes an evicted Pod, and moves the volume in 1 to 2 minutes.",
        DOCUMENTS,
        "longhorn/longhorn#2178, #2947",
    )
    SHARE_MANAGER = (
        "share-manager",
        "Longhorn replaces the NFS server of a shared volume itself. Clients then wait for the NFS grace period.",
        DOCUMENTS,
        "Longhorn's design of `rwx-volume-fast-failover`",
    )
    PIRAEUS = (
        "Piraeus",
        "The HA controller of Piraeus evicts a Pod about 10 s after DRBD has lost the Pod's node.",
        DOCUMENTS,
        "the README of piraeus-ha-controller",
    )
    CNPG = (
        "CloudNativePG",
        "The operator promotes a standby when the primary's node is NotReady.",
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
        "All requests depend on one primary, Pod or address. haproof cannot tell whether or when that part fails over.",
        DOCUMENTS,
        "mariadb-operator/mariadb-operator#1409; kube-vip/kube-vip#997",
    )
    PROXMOX_HA = (
        "Proxmox HA",
        "Proxmox HA starts a managed machine on another host when the lost host's lock has expired.",
        DOCUMENTS,
        "the source of pve-ha-manager",
    )
