"""The timers of a target's components, and how long an outage may last because of these timers.

The defaults come from Kubernetes 1.30, MetalLB 0.13 and NDB 8; other settings are read from the target.
"""

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace

from common.duration import parse_duration_s

FAULT_DURATION = "duration of the fault"  # the name of this part in a budget
EDITOR_TIMEOUT_S = 60.0  # browsers wait longer than probes, and a write that waits is not lost
TIMERS = "timers"  # the subject under which a drill records the timers
# The components' own names for the timers that haproof reads.
SETTINGS = {
    "node_grace": "node-monitor-grace-period",
    "node_monitor": "node-monitor-period",
    "heartbeat": "nodeStatusUpdateFrequency",
    "ndb_heartbeat": "HeartbeatIntervalDbDb",
    "arbitration": "ArbitrationTimeout",
    "nfs_grace": "grace period of NFS",
    "tunnel_failover": "edge.failover_s",
}


@dataclass(frozen=True)
class Timers:
    """Timers of a target's components, in seconds."""

    # kube-controller-manager, --node-monitor-grace-period and --node-monitor-period
    node_grace_s: float = 40.0
    node_monitor_s: float = 5.0
    # kubelet: nodeStatusUpdateFrequency, and the interval of its eviction manager
    heartbeat_s: float = 10.0
    eviction_check_s: float = 10.0
    # etcd, --election-timeout
    etcd_election_s: float = 1.0
    # hashicorp/memberlist's LAN defaults, which MetalLB's speakers use to detect dead peers
    probe_s: float = 1.0
    probe_timeout_s: float = 0.5
    suspicion_multiplier: int = 4
    # NDB, HeartbeatIntervalDbDb and ArbitrationTimeout
    ndb_heartbeat_s: float = 5.0
    arbitration_s: float = 7.5
    # RestartSec of MySQL Server's systemd unit; kubelet's first delay before it restarts a container
    restart_s: float = 2.0
    crash_backoff_s: float = 10.0
    # A file server grants no new locks before its grace period is over (kernel's default; NFS-Ganesha's setting)
    nfs_grace_s: float = 90.0
    # keepalived, advert_int; NDB, HeartbeatIntervalDbApi
    advertisement_s: float = 0.5
    ndb_api_heartbeat_s: float = 1.5
    # firmware, kernel, systemd, sshd
    boot_s: float = 60.0
    # MetalLB's documentation: a takeover that takes longer is a bug
    takeover_s: float = 10.0
    # Cloudflare publishes no such time: `edge.failover_s` of the environment
    tunnel_failover_s: float = 14.0
    # kube-controller-manager, --leader-elect-lease-duration and --leader-elect-retry-period
    leader_lease_s: float = 15.0
    leader_retry_s: float = 2.0
    # Proxmox HA: a round of its managers, the delay before it fences a host, and the life of a lock (pve-ha-manager)
    ha_round_s: float = 10.0
    ha_fence_delay_s: float = 60.0
    ha_lock_s: float = 120.0
    # a server's firmware, Proxmox VE, and the start of its guests
    host_boot_s: float = 300.0

    def __str__(self) -> str:
        return ", ".join(f"{name.removesuffix('_s')} {value:g}" for name, value in asdict(self).items())


@dataclass(frozen=True)
class Budget:
    """How long an outage may last: a sum of parts, each a timer or a figure with its source.

    `full_outage` limits the time in which all requests fail; None: the whole budget applies to full outages, too.
    `second_outage` allows another outage after the fault is undone; None: the budget without the fault's duration
    applies then, and the total does not grow.
    `pending_s` is added for requests that were sent within the parts, and hang. `takeover`: another machine must serve
    while the fault lasts. `failing_share` limits the share of requests that fail, apart from `share_exempt_s` seconds.
    `only_in_flight`: no request may fail that is sent after the fault has its effect. `down_again` limits the time
    in which all requests fail in outages that begin after the repair. `is_remote`: requests cross a network that
    is not the target's.
    """

    parts: Mapping[str, float]
    full_outage: "Budget | None" = None
    second_outage: "Budget | None" = None
    pending_s: float = 0.0
    takeover: bool = False
    failing_share: float | None = None
    share_exempt_s: float = 0.0
    only_in_flight: bool = False
    down_again: "Budget | None" = None
    is_remote: bool = False

    @property
    def total_s(self) -> float:
        """The sum of all parts, and of the time for pending requests."""
        return sum(self.parts.values()) + self.pending_s

    @property
    def during_fault_s(self) -> float:
        """The part that passes while the fault lasts."""
        return self.parts.get(FAULT_DURATION, 0.0)

    def __str__(self) -> str:
        formula = " + ".join(f"{name} {seconds:g} s" for name, seconds in self.parts.items()) or "no outage is allowed"
        details = (
            f" + a pending request {self.pending_s:g} s" if self.pending_s else "",
            "" if self.failing_share is None else f"; up to {100 * self.failing_share:.0f} % of requests",
            "; only requests in flight may fail" if self.only_in_flight else "",
            f"; full outage: {self.full_outage}" if self.full_outage else "",
            f"; after the repair: {self.second_outage}" if self.second_outage else "",
            f"; full outage after the repair: {self.down_again}" if self.down_again else "",
        )
        return formula + "".join(details)

    def with_pending(self, pending_s: float) -> "Budget":
        """The budget of slow requests that need the same parts, and may hang for `pending_s`.

        Such requests are rare, so several failures in a row look like a full outage, which gets no separate limit.
        """
        if not self.parts:
            return self
        second_outage = self.second_outage and self.second_outage.with_pending(pending_s)
        down_again = self.down_again and self.down_again.with_pending(pending_s)
        return replace(self, pending_s=pending_s, full_outage=None, second_outage=second_outage, down_again=down_again)


def _budget(**parts: float) -> Budget:
    """A budget with these parts, in seconds. Reports show their names, with spaces for underscores."""
    return Budget({name.replace("_", " "): seconds for name, seconds in parts.items()})


def _takeover(**parts: float) -> Budget:
    """A budget in which another machine takes over."""
    return replace(_budget(**parts), takeover=True)


def parse_flag_s(command: Sequence[str], flag: str, default_s: float) -> float:
    """The duration that `flag` has on a command line, in seconds."""
    values = [word.partition("=")[2] for word in command if word.startswith(f"--{flag}=")]
    return parse_duration_s(values[-1]) if values else default_s


def default_node_grace_s(version: str) -> float:
    """The grace period of kube-controller-manager without its flag: 50 s since 1.32 (kubernetes/kubernetes#126287)."""
    return 50.0 if int(version.partition(".")[2]) >= 32 else Timers.node_grace_s


def parse_heartbeat_s(configuration: str) -> float:
    """How often kubelet reports its node's status, by its configuration; kubeadm writes 0s for the default."""
    frequency = re.search(r"^nodeStatusUpdateFrequency:\s*(\S+)", configuration, re.MULTILINE)
    return (parse_duration_s(frequency[1].strip("'\"")) if frequency else 0) or Timers.heartbeat_s


def suspicion_s(timers: Timers, speakers: int) -> float:
    """Seconds until a speaker that does not respond is declared dead, and another node takes over its address.

    memberlist, suspicionTimeout: multiplier x log10(max(10, n)) x probe interval.
    """
    scale = max(1.0, math.log10(max(1, speakers)))
    return timers.suspicion_multiplier * scale * timers.probe_s


def address_takeover(timers: Timers, speakers: int) -> Budget:
    """The node that announces the virtual address is down: its peers suspect it, declare it dead, and one takes over.

    In the worst case the node is probed last. The gratuitous ARP that follows takes no time.
    """
    return _takeover(
        probing_all_peers=max(1, speakers - 1) * timers.probe_s,
        probe_timeout=timers.probe_timeout_s,
        suspicion=suspicion_s(timers, speakers),
        retransmission=1.0,
    )


def endpoints_dropped(timers: Timers) -> Budget:
    """A node is down: its Pods are removed from their Services as soon as the node is NotReady."""
    return _takeover(
        node_grace_period=timers.node_grace_s,
        controller_interval=timers.node_monitor_s,
        rules_updated=2.0,
    )


def etcd_election(timers: Timers) -> Budget:
    """A member of etcd is lost: the others elect a leader, and API servers reconnect.

    etcd's tuning guide: an election starts after one to two election timeouts without a heartbeat.
    """
    return _takeover(leader_missed=2 * timers.etcd_election_s, API_servers_reconnect=5.0)


def virtual_address_moved(timers: Timers) -> Budget:
    """The machine with a virtual address is down: after three missed advertisements, keepalived moves the address.

    RFC 5798, section 6.1: with a priority of 150, the backup waits 0.4 intervals more. Linux repeats the first
    packet of a new connection after one and three seconds.
    """
    return _takeover(missed_advertisements=4 * timers.advertisement_s, connecting_again=3.0)


def page_cache_lost(timers: Timers) -> Budget:
    """The page cache with the site's address is down: keepalived moves the address, and the next cache has the pages.

    The outage itself has a stricter limit than its end, which counts from the request to the hypervisor.
    """
    outage = _budget(missed_advertisements=4 * timers.advertisement_s, connecting_again=1.0)
    return replace(virtual_address_moved(timers), full_outage=outage)


def api_node_lost(timers: Timers) -> Budget:
    """The control-plane node at which the API is reached is down: its address moves, and etcd may need a new leader."""
    return Budget({**virtual_address_moved(timers).parts, **etcd_election(timers).parts}, takeover=True)


def api_not_hit(timers: Timers, hold_s: float) -> Budget:
    """No control-plane node is hit. At any time, the API may lose no more than the loss of such a node costs."""
    lost = api_node_lost(timers)
    parts = {FAULT_DURATION: hold_s, **lost.parts}
    return Budget(parts, full_outage=lost, second_outage=lost, failing_share=0.0, share_exempt_s=lost.total_s)


def api_server_frozen(timers: Timers) -> Budget:
    """The API server at the virtual address is frozen: after three failed checks of 4 s each, the address moves."""
    noticed = _budget(next_check=2.0, three_failed_checks=12.0)
    return Budget({**noticed.parts, **virtual_address_moved(timers).parts}, takeover=True)


def api_server_resumed(hold_s: float) -> Budget:
    """An API server without a replacement is frozen for `hold_s`, and then serves the queued requests."""
    return outage_until_restart(hold_s, catching_up=15.0)


def after_liveness_probes(budget: Budget) -> Budget:
    """`budget` of a frozen API server, and its restart if the outage can outlast its liveness probes.

    kubeadm's manifest allows eight failed probes, 10 s apart. The server then keeps its watches open until kubelet
    kills it, at the end of the Pod's grace period.
    """
    if budget.takeover or budget.total_s <= 8 * 10.0:
        return budget
    return replace(budget, parts={**budget.parts, **_budget(termination_grace_period=30.0, start=15.0).parts})


def sql_node_lost(timers: Timers) -> Budget:
    """The SQL node that the site uses is down, and another SQL node gets its address.

    Rows stay locked until the data nodes miss four heartbeats of the lost node (NDB's manual, HeartbeatIntervalDbApi).
    """
    locked = _budget(four_missed_heartbeats=4 * timers.ndb_api_heartbeat_s, current_interval=timers.ndb_api_heartbeat_s)
    return Budget({**virtual_address_moved(timers).parts, **locked.parts}, takeover=True)


def controllers_moved(timers: Timers) -> Budget:
    """A control-plane node is down: once the API is back, another controller manager gets the lease."""
    lease = _budget(leader_lease=timers.leader_lease_s, next_election=timers.leader_retry_s)
    return Budget({**api_node_lost(timers).parts, **lease.parts}, takeover=True)


def restarted_by_ha(timers: Timers, **afterwards: float) -> Budget:
    """A host is down, and Proxmox HA starts its machine on another host.

    The restart takes longest if the host was the HA master: the next master waits for the lock and the fence delay.
    Six rounds pass in between: two for each lock that is taken over, one for the recovery, and one for the start.
    """
    return _takeover(
        Proxmox_HA_lock=timers.ha_lock_s,
        Proxmox_HA_fence_delay=timers.ha_fence_delay_s,
        Proxmox_HA_rounds=6 * timers.ha_round_s,
        boot=timers.boot_s,
        **afterwards,
    )


def after_host_boot(timers: Timers, budget: Budget) -> Budget:
    """`budget`, for machines that start when their host has booted."""
    return replace(budget, parts={**budget.parts, "boot of the host": timers.host_boot_s})


def in_sequence(*budgets: Budget) -> Budget:
    """The budget of takeovers that may run one after another; parts with the same name run concurrently."""
    names = dict.fromkeys(name for budget in budgets for name in budget.parts)
    parts = {name: max(budget.parts.get(name, 0.0) for budget in budgets) for name in names}
    return Budget(parts, takeover=bool(parts))


def tunnel_client_lost(timers: Timers | None = None) -> Budget:
    """A tunnel machine is down, and others serve. Cloudflare sends requests to the machine until it notices."""
    return _takeover(lost_connections_noticed=(timers or Timers()).tunnel_failover_s)


def link_repaired(timers: Timers, hold_s: float) -> Budget:
    """Requests that need a bad link fail until the link is repaired, and until the peers have noticed the repair.

    TCP backs off exponentially, so a connection can stay silent for as long again (RFC 6298, section 5.5). A node that
    was NotReady becomes Ready with its next status.
    """
    afterwards = {"next_retransmission": hold_s, "two_heartbeats": 2 * timers.heartbeat_s}
    return Budget({**outage_until_restart(hold_s, **afterwards).parts, **virtual_address_moved(timers).parts})


def address_contested(timers: Timers) -> Budget:
    """The standby does not hear the holder of an address, and takes it too. Each announcement resets connections.

    keepalived repeats its announcement after 5 s (vrrp_garp_master_delay). After the repair, one machine yields.
    """
    moved = virtual_address_moved(timers)
    return Budget({**moved.parts, "repeated announcement": 5.0}, second_outage=moved, takeover=True)


def disk_full_eviction(timers: Timers) -> Budget:
    """A node's disk is full: kubelet evicts replicas at once, as a hard threshold has no grace period.

    Kubernetes, node-pressure eviction: kubelet checks every 10 s, by measurements that may be as old, and evicts one
    Pod at a time. Some requests go to a replica that is gone until every node has updated its rules.
    """
    budget = _takeover(
        age_of_the_measurement=timers.eviction_check_s,
        next_check=timers.eviction_check_s,
        another_Pod_evicted_first=timers.eviction_check_s,
        rules_updated=2.0,
    )
    return replace(budget, full_outage=_budget(rules_updated=2.0))


def data_node_unreachable(timers: Timers) -> Budget:
    """An NDB data node is down or hangs: four heartbeats are missed, then the arbitrator decides.

    NDB's manual, HeartbeatIntervalDbDb: a node is declared dead after the fourth missed heartbeat.
    """
    return _takeover(
        four_missed_heartbeats=4 * timers.ndb_heartbeat_s,
        current_interval=timers.ndb_heartbeat_s,
        arbitration=timers.arbitration_s,
    )


def data_node_killed(timers: Timers) -> Budget:
    """The process of an NDB data node is killed: its sockets close, so its peers know at once (measured: 0.41 s).

    When the node rejoins, a few statements fail with a temporary error (1204, distribution changed), which NDB's manual
    says to retry. A full outage must be shorter than the restart: otherwise the other data node did not take over.
    """
    budget = _takeover(takeover=2.0, restart_delay=timers.restart_s, rejoining=10.0)
    return replace(budget, full_outage=_budget(takeover=2.0, distribution_changed=5.0))


def data_node_disk_full(timers: Timers, hold_s: float) -> Budget:
    """An NDB data node that cannot write exits, also after each restart while the disk is full; then it joins again."""
    killed = data_node_killed(timers)
    return replace(killed, parts={FAULT_DURATION: hold_s, **killed.parts})


def outage_until_restart(hold_s: float, **afterwards: float) -> Budget:
    """A part without a replacement is down for `hold_s`, and until it runs again."""
    return Budget({FAULT_DURATION: hold_s, **_budget(**afterwards).parts})


def machine_restart(timers: Timers, hold_s: float, **afterwards: float) -> Budget:
    """A machine without a replacement is down, boots, and starts its service."""
    return outage_until_restart(hold_s, boot=timers.boot_s, **afterwards)


def node_start_times(timers: Timers) -> Mapping[str, float]:
    """The time from a node's boot until it serves requests.

    Containers that start too early are restarted after 10, 20 and 40 s. A node that was NotReady becomes Ready with its
    next status.
    """
    return {
        "restart_back_off": 7 * timers.crash_backoff_s,
        "node_grace_period": timers.node_grace_s,
        "two_heartbeats": 2 * timers.heartbeat_s,
        "address_takeover": timers.takeover_s,
    }


def full_recovery(timers: Timers) -> Budget:
    """How long a target may take to be healthy again after all faults are undone."""
    return _budget(boot=timers.boot_s, **node_start_times(timers), file_server_grace_period=timers.nfs_grace_s)


def longest(*budgets: Budget) -> Budget:
    """The longest of several budgets that apply at the same time."""
    return max(budgets, key=lambda budget: budget.total_s)


def service_restart(timers: Timers, start_s: float) -> Budget:
    """A service that systemd restarts: the delay before the restart, and the start itself."""
    return _budget(restart_delay=timers.restart_s, start=start_s)


NO_OUTAGE = Budget({})
