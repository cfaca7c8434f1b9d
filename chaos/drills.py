"""The drills: which faults hit which machines, for how long, and which of `chaos.budgets` apply."""

from collections.abc import Mapping
from dataclasses import dataclass

from chaos.budgets import (
    REPLICA_START_S,
    TUNNEL_CONNECT_S,
    BudgetContext,
    BudgetFunction,
    allow_data_node_failover,
    allow_no_outage,
    allow_tunnel_failover,
    apply_to_site,
    arbitrator_budgets,
    cold_start_budgets,
    complete_budgets,
    compute_database_restart,
    compute_node_restart,
    contested_sql_budgets,
    control_plane_budgets,
    data_disk_full_budgets,
    file_server_budgets,
    frozen_api_budgets,
    host_budgets,
    long_timeout_budgets,
    lossy_worker_budgets,
    machine_budgets,
    nas_budgets,
    spared_api_budgets,
    split_host_budgets,
    sql_node_budgets,
    tunnel_machine_budgets,
    visitor_budgets,
    worker_disk_full_budgets,
)
from chaos.faults.selection import HOST
from results.services import API, DATA, PAGES, VISITORS, WRITES
from results.timers import Budget, data_node_killed, data_node_unreachable, outage_until_restart, service_restart

RUNS = 3  # of each drill, before a change and after the change

# By default, NDB saves so often what it has confirmed from memory (its manual, TimeBetweenGlobalCheckpoints).
CHECKPOINT_S = 2.0


@dataclass(frozen=True)
class FaultStep:
    """A fault on the machines that `selector` selects, `after_s` into the drill, for `hold_s`.

    `fault` is a name in `chaos.faults.kinds.KINDS`. `selector` is a key of `chaos.faults.selection.CANDIDATES`, or a
    machine's name. `count` is the number of machines to select, or -1 for all; it is ignored for a name, and for groups
    such as “everything” (`GROUPS` in the same module), which always mean all of their machines. `peers` selects the
    machines that a partition cuts them off from. `may_lose_data`: the fault stops all data nodes, so a target
    that does not wait for its disks loses its newest writes.
    """

    fault: str
    selector: str
    hold_s: float = 30.0
    after_s: float = 0.0
    count: int = 1
    peers: str = ""
    may_lose_data: bool = False


@dataclass(frozen=True)
class Drill:
    """Faults, and how long each service may fail.

    The faults are injected `rounds` times, each time into other machines, with a recovery in between. With 0 rounds,
    every machine or host has a round, and `budgets` is called for each round.
    `description` is also the step that runs the drill in a scenario.
    `core`: one of the few drills that together test every promise about failures, and show what the loss of each
    machine of the baseline design costs visitors. A certification needs all of these.
    `own_step`: the drill's scenario runs it by a step that also looks at the target, instead of by `description`.
    `owners_step`: its scenario names the fault as an owner's does, instead of by `description`.
    `scenario`: the text of an owner's drill, whose fault lasts exactly as long as it says. `limits_s` are its limits
    for all outages of a service together. `limits_api`: the Kubernetes API has a limit unless its nodes are hit.
    `avoids`: what a real failure would meet and this drill does not, for its result. `splits`: its machines keep
    running with a bad link, so it looks for two owners of an address, and writes at each SQL node.
    """

    name: str
    description: str
    steps: tuple[FaultStep, ...]
    budgets: BudgetFunction
    rounds: int = 1
    core: bool = False
    own_step: bool = False
    scenario: str = ""
    limits_s: tuple[tuple[str, float], ...] = ()
    owners_step: bool = False
    limits_api: bool = True
    avoids: str = ""
    splits: bool = False

    @property
    def when(self) -> str:
        """The step that runs the drill in a built-in scenario."""
        if not self.owners_step:
            return self.description
        (step,) = self.steps
        if step.fault == "power cut":
            return f'the power of "{step.selector}" is cut for {step.hold_s:g} seconds'
        return f'"{step.selector}" has the fault "{step.fault}" for {step.hold_s:g} seconds'

    @property
    def loss_window_s(self) -> float:
        """The seconds of writes that it costs a target which does not wait for its disks. That fails the drill."""
        return CHECKPOINT_S if any(step.may_lose_data for step in self.steps) else 0.0

    @property
    def hold_s(self) -> float:
        """Seconds from the first fault until the last one is undone."""
        return max(step.after_s + step.hold_s for step in self.steps)

    def compute_budgets(self, context: BudgetContext) -> Mapping[str, Budget]:
        """`budgets`, with those of editors, of the Kubernetes API, and those that a page cache adds."""
        budgets = complete_budgets(self.budgets, context)
        # A site that haproof did not build has no virtual address, and other probes of its API.
        return {**spared_api_budgets(context), **budgets} if self.limits_api and "page/vip" in budgets else budgets


DRILLS: Mapping[str, Drill] = {
    drill.name: drill
    for drill in (
        # Workers
        Drill(
            "worker-power",
            "a worker that serves visitors loses its power",
            (FaultStep("power cut", "worker with a replica that does not announce", 60),),
            visitor_budgets,
            core=True,
        ),
        Drill(
            "announcer-power",
            "the node that announces the virtual address loses its power",
            (FaultStep("power cut", "announcer", 60),),
            visitor_budgets,
            core=True,
        ),
        # For longer than Kubernetes takes to drop the replica of a dead node: later requests must not fail.
        Drill(
            "public-worker-power",
            "a worker that public requests have used before is without power for 90 s",
            (FaultStep("power cut", "worker with a replica that does not announce", 90),),
            long_timeout_budgets,
        ),
        Drill(
            "public-announcer-power",
            "the node that announces the virtual address is without power for 90 s",
            (FaultStep("power cut", "announcer", 90),),
            long_timeout_budgets,
        ),
        Drill(
            "two-workers-power",
            "two of the workers lose their power",
            (FaultStep("power cut", "worker", 60, count=2),),
            visitor_budgets,
        ),
        Drill(
            "announcer-network",
            "the node that announces the virtual address loses its network",
            (FaultStep("network down", "announcer", 30),),
            visitor_budgets,
        ),
        Drill(
            "kubelet-stopped",
            "a worker's kubelet stops",
            (FaultStep("kubelet stopped", "worker with a replica", 30),),
            allow_no_outage(*VISITORS, *WRITES),
            owners_step=True,
        ),
        Drill(
            "containerd-stopped",
            "a worker's container runtime stops",
            (FaultStep("containerd stopped", "worker with a replica", 20),),
            allow_no_outage(*VISITORS, *WRITES),
            owners_step=True,
        ),
        # Control-plane nodes
        Drill(
            "endpoint-master-power",
            "the master that is the API's endpoint loses its power",
            (FaultStep("power cut", "API endpoint", 30),),
            control_plane_budgets,
        ),
        Drill(
            "other-master-power",
            "the master that is not the API's endpoint loses its power",
            (FaultStep("power cut", "other master", 30),),
            control_plane_budgets,
            core=True,
        ),
        Drill(
            "endpoint-announcer-power",
            "the master that is the API's endpoint and announces the virtual address loses its power",
            (FaultStep("power cut", "API endpoint that announces", 30),),
            control_plane_budgets,
        ),
        Drill(
            "endpoint-api-frozen",
            "the API server at the API's endpoint freezes",
            # The freeze outlasts an election of controller managers and the nodes' grace period together. kubelet is
            # stopped at first, or else its eighth failed liveness probe would coincide with the end of the freeze.
            (FaultStep("kubelet stopped", "API endpoint", 40), FaultStep("kube-apiserver frozen", "API endpoint", 90)),
            frozen_api_budgets,
            avoids="haproof stopped kubelet at first; in a real freeze, kubelet restarts the API server",
        ),
        # Reboots
        Drill(
            "worker-reboot",
            "a worker is rebooted",
            (FaultStep("reboot", "worker", 30),),
            visitor_budgets,
        ),
        Drill(
            "connector-reboot",
            "the connector's machine is rebooted",
            (FaultStep("reboot", "connector", 15),),
            tunnel_machine_budgets,
        ),
        # Pods
        Drill(
            "replica-deleted",
            "a replica is deleted",
            (FaultStep("replica deleted", "worker with a replica", 20),),
            allow_no_outage(*VISITORS),
            owners_step=True,
        ),
        Drill(
            "all-replicas-deleted",
            "all replicas are deleted at once",
            (FaultStep("replica force-deleted", "worker with a replica", 5, count=-1),),
            lambda context: {
                **apply_to_site(context, Budget({"replicas start": REPLICA_START_S})),
                **allow_no_outage(*DATA)(context),
            },
            own_step=True,
        ),
        Drill(
            "rolling-restart",
            "the replicas are restarted one after another",
            (FaultStep("rolling restart", "API endpoint", 40),),
            allow_no_outage(*VISITORS),
            owners_step=True,
        ),
        # The database
        Drill(
            "data-node-killed",
            "each data node in turn is killed",
            (FaultStep("ndbmtd killed", "data node", 10),),
            allow_data_node_failover(data_node_killed),
            rounds=2,
        ),
        Drill(
            "data-node-stopped",
            "each data node in turn is stopped",
            (FaultStep("ndbmtd stopped", "data node", 10),),
            allow_data_node_failover(data_node_killed),
            rounds=2,
            own_step=True,
        ),
        Drill(
            "data-node-power",
            "each data node in turn loses its power",
            (FaultStep("power cut", "data node", 20),),
            allow_data_node_failover(data_node_unreachable),
            rounds=2,
            core=True,
        ),
        Drill(
            "data-node-hang",
            "each data node in turn hangs",
            (FaultStep("hang", "data node", 20),),
            allow_data_node_failover(data_node_unreachable),
            rounds=2,
        ),
        Drill(
            "data-node-partition",
            "the data nodes are cut off from each other",
            (FaultStep("partition", "data node", 20, peers="data node"),),
            allow_data_node_failover(data_node_unreachable),
            rounds=2,
        ),
        Drill(
            "management-power",
            "the management node loses its power while it is in use",
            (FaultStep("power cut", "management node", 20),),
            allow_no_outage(*DATA, *VISITORS),
            owners_step=True,
        ),
        Drill(
            "arbitrator-trap",
            "the management node and then a data node lose their power",
            (
                FaultStep("power cut", "management node", 40),
                FaultStep("power cut", "data node", 25, after_s=15, may_lose_data=True),
            ),
            arbitrator_budgets,
        ),
        Drill(
            "sql-power",
            "the SQL node loses its power while it is in use",
            (FaultStep("power cut", "SQL node in use", 15),),
            sql_node_budgets,
            core=True,
        ),
        # Files and the edge
        Drill(
            "file-server-power",
            "the file server loses its power for half a minute",
            (FaultStep("power cut", "file server", 30),),
            file_server_budgets,
            core=True,
        ),
        Drill(
            "nas-unreachable",
            "the workers cannot reach the NAS for half a minute",
            (FaultStep("NAS partition", "worker", 30, count=-1),),
            nas_budgets,
        ),
        Drill(
            "connector-power",
            "the connector of the tunnel loses its power",
            (FaultStep("power cut", "connector", 15),),
            tunnel_machine_budgets,
            core=True,
        ),
        Drill(
            "connector-killed",
            "the connector of the tunnel is killed",
            (FaultStep("connector killed", "connector", 15),),
            allow_tunnel_failover(lambda context: service_restart(context.timers, TUNNEL_CONNECT_S)),
        ),
        # Disks
        Drill(
            "worker-disk-full",
            "a worker's disk is full",
            (FaultStep("/var full", "worker with a replica that does not announce", 40),),
            worker_disk_full_budgets,
        ),
        Drill(
            "data-node-disk-full",
            "a data node's disk is full",
            (FaultStep("database directory full", "data node", 30),),
            data_disk_full_budgets,
        ),
        Drill(
            "export-full",
            "the file server's disk is full",
            (FaultStep("export full", "file server", 20),),
            lambda context: {
                **allow_no_outage(*VISITORS, *DATA)(context),
                "write/upload": outage_until_restart(context.hold_s, detection=10),
            },
            owners_step=True,
        ),
        Drill(
            "logs-full",
            "the log disk of one machine of each role is full",
            (FaultStep("/var/log full", "a log disk of each role", 30),),
            allow_no_outage(*VISITORS, *DATA, *WRITES, *API),
        ),
        # Several machines
        Drill(
            "each-machine",
            "each machine in turn loses its power",
            (FaultStep("power cut", "machine", 60),),
            machine_budgets,
            rounds=0,
        ),
        Drill(
            "kubernetes-off",
            "the whole of Kubernetes loses its power",
            (FaultStep("power cut", "kubernetes", 20),),
            lambda context: {
                **allow_no_outage(*DATA)(context),
                **dict.fromkeys(VISITORS, compute_node_restart(context)),
            },
            core=True,
        ),
        Drill(
            "database-off",
            "the whole of the database loses its power",
            (FaultStep("power cut", "database", 15, may_lose_data=True),),
            lambda context: dict.fromkeys((*DATA, "write/post", *PAGES), compute_database_restart(context)),
        ),
        Drill(
            "everything-off",
            "everything loses its power at once",
            (FaultStep("power cut", "everything", 10, may_lose_data=True),),
            cold_start_budgets,
            core=True,
        ),
        # Hosts
        Drill(
            "hypervisor-lost",
            "one of several hypervisors is lost",
            (FaultStep("hypervisor lost", HOST, 60),),
            host_budgets,
            rounds=0,
            core=True,
        ),
        Drill(
            "hypervisor-emptied",
            "each hypervisor in turn is emptied by migration",
            (FaultStep("hypervisor emptied", HOST, 30),),
            allow_no_outage(*VISITORS, *DATA, *WRITES),
            rounds=0,
        ),
        # Links that half work
        Drill(
            "hypervisor-partition",
            "the machines of one hypervisor cannot reach those of the others",
            (FaultStep("partition", HOST, 60, peers="machine"),),
            split_host_budgets,
            splits=True,
        ),
        Drill(
            "sql-one-way-partition",
            "the standby SQL node gets no packets from the one in use",
            (FaultStep("one-way partition", "standby SQL node", 30, peers="SQL node in use"),),
            contested_sql_budgets,
            splits=True,
        ),
        Drill(
            "worker-packet-loss",
            "a worker loses a fifth of the packets that are sent to it",
            (FaultStep("packet loss", "worker with a replica that does not announce", 60),),
            lossy_worker_budgets,
            splits=True,
        ),
    )
}
