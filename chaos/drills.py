"""The drills: which faults hit which machines, for how long, and how long each service may fail."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from certificate.impact import READERS_AT
from certificate.tolerances import PAGE_RESPONSE_MAX_S
from chaos.faults.selection import HOST, RoleSnapshot
from chaos.timers import (
    EDITOR_TIMEOUT_S,
    NO_OUTAGE,
    Budget,
    Timers,
    address_takeover,
    after_host_boot,
    api_node_lost,
    api_server_frozen,
    controllers_moved,
    data_node_disk_full,
    data_node_killed,
    data_node_unreachable,
    disk_full_eviction,
    endpoints_dropped,
    etcd_election,
    in_sequence,
    longest,
    machine_restart,
    node_start_times,
    outage_until_restart,
    page_cache_lost,
    restarted_by_ha,
    service_restart,
    sql_node_lost,
    tunnel_client_lost,
    virtual_address_moved,
)
from environments.model import Machine
from environments.roles import Role

# Ids of probed services; `certificate.names` has their readable names.
EDITORS = ("write/post", "write/upload")
WRITES = ("write/row", *EDITORS)
# A small file that needs no database, and complete pages, which do: at the virtual address and at the public host.
ADDRESSES, PAGES = ("vip", "public"), ("page/vip", "page/public")
VISITORS = (*ADDRESSES, *PAGES)
PUBLIC_LONG_TIMEOUT = "public/patient"  # the public host, probed with a timeout of 20 s instead of 4 s
# With a page cache, these get no stored page. Then there are also readers of stored pages, by the service whose pages
# they read, and the small file at MetalLB's own address.
READER_OF: Mapping[str, str] = {"page/vip": READERS_AT["inside"], "page/public": READERS_AT["public"]}
READERS, ORIGIN = tuple(READER_OF.values()), "origin"
# Not probed if the environment has no public host.
PUBLIC = ("public", "page/public", PUBLIC_LONG_TIMEOUT, READERS_AT["public"])
API = ("api/read", "api/write")
DATA = ("sql", "write/row")
FILES = ("nfs", "nfs/read", "nfs/write")
# How long a SQL node takes to join the cluster, and the data nodes to read their log since the last checkpoint.
SQL_NODE_JOIN_S, DATABASE_RECOVERY_S = 30.0, 60.0
# How long a tunnel client takes to start and to connect to Cloudflare.
TUNNEL_CONNECT_S = 10.0
# How long Kubernetes takes to start new replicas from an image that is there, and MetalLB to announce them.
REPLICA_START_S = 60.0
# Writes of the last two seconds may be in no data node's log yet (NDB's manual, TimeBetweenGlobalCheckpoints).
CHECKPOINT_S = 2.0


@dataclass(frozen=True)
class FaultStep:
    """A fault on the machines that `selector` selects, `after_s` into the drill, for `hold_s`.

    `fault` is a name in `chaos.faults.kinds.KINDS`. `selector` is a key of `chaos.faults.selection.CANDIDATES`, or a
    machine's name. `count` is the number of machines to select; it is ignored for a name, and for groups such as
    “everything” (`GROUPS` in the same module), which always mean all of their machines. `peers` selects the machines
    that a partition cuts them off from. `may_lose_data`: the fault stops all data nodes at the same time, so the newest
    writes may be lost.
    """

    fault: str
    selector: str
    hold_s: float = 30.0
    after_s: float = 0.0
    count: int = 1
    peers: str = ""
    may_lose_data: bool = False


@dataclass(frozen=True)
class BudgetContext:
    """What budgets depend on: the target's timers, the roles of its machines, and the targeted machines."""

    timers: Timers
    roles: RoleSnapshot
    targets: Sequence[Machine]
    hold_s: float

    def has_substitute(self, role: Role) -> bool:
        """Whether a machine of `role` is not targeted, and takes over."""
        return any(machine not in self.targets for machine in self.roles.with_role(role))

    def site_budget(self) -> Budget:
        """How long visitors may notice that the targeted machines are down.

        Until the node is NotReady, some requests go to a replica that is gone. All requests fail only until another
        node has the virtual address. The address moves once more when its node is back.

        A full outage is limited even if no targeted machine announces the address. The limit is shorter than any fault,
        so a target without redundancy cannot pass.

        A page cache needs neither of these: it sends a request that a node does not accept to the next one.
        """
        takeover = address_takeover(self.timers, len(self.roles.with_role(Role.CONTROL_PLANE, Role.WORKER)))
        announcing = any(machine.name == self.roles.announcer for machine in self.targets)
        serving = any(self.roles.replicas.get(machine.name) for machine in self.targets)
        dropped = endpoints_dropped(self.timers) if serving else NO_OUTAGE
        budget = longest(takeover if announcing else NO_OUTAGE, dropped)
        if not budget.parts:
            return NO_OUTAGE
        budget = replace(budget, full_outage=takeover, second_outage=takeover if announcing else None)
        budget = replace(budget, only_in_flight=bool(self.roles.caches))
        return self.limit_share(budget, takeover.total_s if announcing else 0.0) if serving else budget

    def limit_share(self, budget: Budget, exempt_s: float) -> Budget:
        """A budget in which only the requests to the targeted machines' replicas may fail, and all for `exempt_s`."""
        lost = sum(self.roles.replicas.get(machine.name, 0) for machine in self.targets)
        return replace(budget, failing_share=lost / max(1, sum(self.roles.replicas.values())), share_exempt_s=exempt_s)

    def page_budget(self, budget: Budget) -> Budget:
        """How long complete pages may fail, if what they depend on may fail for `budget`."""
        return budget.with_pending(PAGE_RESPONSE_MAX_S)


# Computes how long each service may fail, by the service's id. Editors get the limit of pages unless it names them.
# Other services that it leaves out have no time limit: they explain outages, and must work again at the end.
BudgetFunction = Callable[[BudgetContext], Mapping[str, Budget]]


@dataclass(frozen=True)
class Drill:
    """Faults, and how long each service may fail.

    The faults are injected `rounds` times, each time into other machines, with a recovery in between. With 0 rounds,
    every machine or host has a round, and `budgets` is called for each round.
    `description` is also the step that runs the drill in a scenario. `loss_window_s`: if a fault `may_lose_data`,
    writes that were acknowledged up to so many seconds before it may be lost.
    `core`: one of the few drills that together test every promise about failures, and show what the loss of each
    machine in the design document costs visitors. A certification needs all of these.
    `own_step`: the drill's scenario runs it by a step that also looks at the target, instead of by `description`.
    `owners_step`: its scenario names the fault as an owner's does, instead of by `description`.
    `scenario`: the text of an owner's drill, whose fault lasts exactly as long as it says. `limits_s` are its limits
    for all outages of a service together.
    """

    name: str
    description: str
    steps: tuple[FaultStep, ...]
    budgets: BudgetFunction
    rounds: int = 1
    loss_window_s: float = 0.0
    core: bool = False
    own_step: bool = False
    scenario: str = ""
    limits_s: tuple[tuple[str, float], ...] = ()
    owners_step: bool = False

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
    def hold_s(self) -> float:
        """Seconds from the first fault until the last one is undone."""
        return max(step.after_s + step.hold_s for step in self.steps)

    def compute_budgets(self, context: BudgetContext) -> Mapping[str, Budget]:
        """`budgets`, those that a page cache adds, and those of editors: they need what pages need.

        An editor sends one request at a time. One that hangs at a lost machine may outlast the fault, and shows nothing
        about a takeover or a share; but each that is sent after the budget must succeed.
        """
        budgets = self.budgets(context)
        if context.roles.caches:
            budgets = {**self._compute_cache_budgets(context, budgets), **budgets}
        if "page/vip" not in budgets:
            return budgets
        writing = replace(budgets["page/vip"].with_pending(EDITOR_TIMEOUT_S), takeover=False, failing_share=None)
        return {**dict.fromkeys(EDITORS, writing), **budgets}

    def _compute_cache_budgets(self, context: BudgetContext, budgets: Mapping[str, Budget]) -> Mapping[str, Budget]:
        """Those of readers, and for MetalLB's address the budget that the virtual address has without a cache."""
        takeovers = {"page/vip": page_cache_lost(context.timers), "page/public": tunnel_client_lost(context.timers)}
        readers = {
            reader: _compute_reader_budget(context, budgets.get(pages, NO_OUTAGE), takeovers[pages])
            for pages, reader in READER_OF.items()
        }
        without_cache = self.budgets(replace(context, roles=replace(context.roles, caches=())))
        return readers | ({ORIGIN: without_cache["vip"]} if "vip" in without_cache else {})


def _compute_reader_budget(context: BudgetContext, pages: Budget, takeover: Budget) -> Budget:
    """Readers notice only a fault of a cache's own machine. `pages` is the budget of WordPress on the same way.

    Without a takeover they wait for WordPress, as a cache is empty after a boot. If more than caches are lost, the next
    cache may wait for WordPress before it serves an old page.
    """
    is_cache = [machine in context.roles.caches for machine in context.targets]
    if not (any(is_cache) and pages.parts):
        return NO_OUTAGE
    if not (pages.takeover and context.has_substitute(Role.TUNNEL)):
        return pages
    return takeover if all(is_cache) else context.page_budget(takeover)


# Functions named `_…_budgets` are budget functions, for DRILLS. Those named `_allow_…` return a budget function.


def _allow_no_outage(*services: str) -> BudgetFunction:
    return lambda _: dict.fromkeys(services, NO_OUTAGE)


def _apply_to_site(context: BudgetContext, budget: Budget) -> Mapping[str, Budget]:
    """The budgets of the site's addresses and pages, if what they depend on may fail for `budget`."""
    return dict.fromkeys(ADDRESSES, budget) | dict.fromkeys(PAGES, context.page_budget(budget))


def _visitor_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    return _apply_to_site(context, context.site_budget())


def _long_timeout_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    return {**_visitor_budgets(context), PUBLIC_LONG_TIMEOUT: context.site_budget()}


def _allow_data_node_failover(budget: Callable[[Timers], Budget]) -> BudgetFunction:
    """The other data node takes over: statements wait, and none is lost.

    Posts are too rare to distinguish a full outage from a partial one, so they have no separate limit for it.
    """
    return lambda context: {
        **dict.fromkeys(DATA, budget(context.timers)),
        "write/post": replace(budget(context.timers), full_outage=None),
        **_apply_to_site(context, budget(context.timers)),
    }


def _compute_node_restart(context: BudgetContext) -> Budget:
    return machine_restart(context.timers, context.hold_s, **node_start_times(context.timers))


def _compute_database_restart(context: BudgetContext) -> Budget:
    return machine_restart(
        context.timers, context.hold_s, database_recovery=DATABASE_RECOVERY_S, joining=SQL_NODE_JOIN_S
    )


def _control_plane_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """The site needs no control-plane node. The API accepts writes while etcd has a majority and its endpoint is up."""
    nodes = context.roles.with_role(Role.CONTROL_PLANE)
    remaining = [machine for machine in nodes if machine not in context.targets]
    budget = etcd_election(context.timers)
    if context.roles.endpoint in {machine.name for machine in context.targets}:
        endpoint_moves = Role.CONTROL_PLANE in context.roles.holders  # the API has a virtual address
        budget = api_node_lost(context.timers) if endpoint_moves else _compute_node_restart(context)
    if 2 * len(remaining) <= len(nodes):
        budget = _compute_node_restart(context)
    return {**_visitor_budgets(context), **dict.fromkeys(API, budget)}


def _frozen_api_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """The site needs no API server. Another one takes over if the API has a virtual address."""
    moves = Role.CONTROL_PLANE in context.roles.holders
    budget = api_server_frozen(context.timers) if moves else outage_until_restart(context.hold_s, catching_up=15.0)
    return dict.fromkeys(VISITORS, NO_OUTAGE) | dict.fromkeys(API, budget)


def _sql_node_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Another SQL node takes over; without one, the site has no database until it is back."""
    if context.has_substitute(Role.NDB_SQL):
        budget = sql_node_lost(context.timers)
        return dict.fromkeys((*DATA, "write/post"), budget) | dict.fromkeys(PAGES, context.page_budget(budget))
    budget = machine_restart(context.timers, context.hold_s, joining=SQL_NODE_JOIN_S)
    return dict.fromkeys((*DATA, "write/post", *PAGES), budget)


def _arbitrator_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Without an arbitrator, the remaining data node stops too; another management node can take that role."""
    if context.has_substitute(Role.NDB_MANAGEMENT):
        return _allow_data_node_failover(data_node_unreachable)(context)
    return dict.fromkeys((*DATA, *PAGES), _compute_database_restart(context))


def _cold_start_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    budget = machine_restart(
        context.timers, context.hold_s, database_recovery=DATABASE_RECOVERY_S, **node_start_times(context.timers)
    )
    return dict.fromkeys((*VISITORS, *DATA, "write/post"), budget)


def _data_disk_full_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    return _allow_data_node_failover(partial(data_node_disk_full, hold_s=context.hold_s))(context)


def _worker_disk_full_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    budget = disk_full_eviction(context.timers)
    return _apply_to_site(context, context.limit_share(budget, budget.full_outage.total_s if budget.full_outage else 0))


def _file_server_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Hard mounts wait for the server. Its grace period delays locks, and so every client."""
    timers = context.timers
    start = {"start_by_Proxmox_HA": 2 * timers.ha_round_s} if context.roles.managed else {}
    budget = machine_restart(timers, context.hold_s, **start, grace_period=timers.nfs_grace_s)
    return dict.fromkeys((*FILES, *VISITORS, "write/upload"), budget) | dict.fromkeys(DATA, NO_OUTAGE)


def _allow_tunnel_failover(without_substitute: Callable[[BudgetContext], Budget]) -> BudgetFunction:
    """Only the public host needs the tunnel. `without_substitute` is the budget if there is one tunnel machine."""

    def budgets(context: BudgetContext) -> Mapping[str, Budget]:
        budget = (
            tunnel_client_lost(context.timers) if context.has_substitute(Role.TUNNEL) else without_substitute(context)
        )
        return {
            "public": budget,
            "page/public": context.page_budget(budget),
            **_allow_no_outage("vip", "page/vip")(context),
        }

    return budgets


def _compute_tunnel_restart(context: BudgetContext) -> Budget:
    return machine_restart(context.timers, context.hold_s, reconnecting=TUNNEL_CONNECT_S)


def _tunnel_machine_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """With a page cache, the machine is taken to have the virtual address: visitors inside need it, too."""
    budgets = _allow_tunnel_failover(_compute_tunnel_restart)(context)
    if not context.roles.caches:
        return budgets
    moves = context.has_substitute(Role.TUNNEL)
    inside = virtual_address_moved(context.timers) if moves else _compute_tunnel_restart(context)
    return {**budgets, "vip": inside, "page/vip": context.page_budget(inside)}


def _machine_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """One machine is down, whichever it is.

    In earlier rounds, the virtual addresses of the site and the API may have moved to it. Only the budgets of
    Kubernetes nodes depend on that.
    """
    (machine,) = context.targets
    roles = replace(context.roles, announcer=machine.name)
    if Role.CONTROL_PLANE in roles.holders:  # the API has a virtual address
        roles = replace(roles, endpoint=machine.name)
    by_role: Mapping[Role, BudgetFunction] = {
        Role.CONTROL_PLANE: _control_plane_budgets,
        Role.WORKER: _visitor_budgets,
        Role.NDB_MANAGEMENT: _allow_no_outage(*DATA, *VISITORS),
        Role.NDB_DATA: _allow_data_node_failover(data_node_unreachable),
        Role.NDB_SQL: _sql_node_budgets,
        Role.NFS: _file_server_budgets,
        Role.TUNNEL: _tunnel_machine_budgets,
    }
    return by_role[machine.role](replace(context, roles=roles))


def _host_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """All machines of a host are down at once. Each is taken to have the virtual address of its role.

    Each part may fail once more when the host is back, and its machines join their peers.
    """
    timers, lost = context.timers, {machine.role for machine in context.targets}
    if context.roles.host_of(context.targets[0]) in context.roles.vital_hosts:
        budgets = _cold_start_budgets(context)
        return {service: after_host_boot(timers, budget) for service, budget in budgets.items()}

    def if_lost(role: Role, budget: Callable[[Timers], Budget]) -> Budget:
        return budget(timers) if role in lost else NO_OUTAGE

    api = if_lost(Role.CONTROL_PLANE, api_node_lost)
    data = in_sequence(if_lost(Role.NDB_DATA, data_node_unreachable), if_lost(Role.NDB_SQL, sql_node_lost))
    tunnel = if_lost(Role.TUNNEL, tunnel_client_lost)
    cache = if_lost(Role.TUNNEL, virtual_address_moved) if context.roles.caches else NO_OUTAGE
    budgets = {
        **dict.fromkeys(API, replace(api, second_outage=api if api.parts else None)),
        **dict.fromkeys(DATA, replace(data, second_outage=data_node_killed(timers) if data.parts else None)),
        "vip": _compute_host_outage(context, cache),
        "public": _compute_host_outage(context, tunnel),
        "page/vip": context.page_budget(_compute_host_outage(context, data, cache)),
        "page/public": context.page_budget(_compute_host_outage(context, data, tunnel)),
    }
    if any(machine in context.roles.managed for machine in context.targets):
        restart = restarted_by_ha(timers, grace_period=timers.nfs_grace_s)
        restart = replace(restart, second_outage=budgets["vip"].second_outage)
        budgets |= {**dict.fromkeys(FILES, restart), **_apply_to_site(context, restart)}
    return budgets


def _compute_host_outage(context: BudgetContext, *others: Budget) -> Budget:
    """What visitors may notice of a lost host, if they also need parts that may fail for `others`.

    All requests may fail while the site's address moves and these parts take over. Those to a lost replica may fail
    until its node is NotReady, which only a running controller manager notices.
    """
    timers, lost = context.timers, {machine.role for machine in context.targets}
    nodes = context.roles.with_role(Role.CONTROL_PLANE, Role.WORKER)
    address = address_takeover(timers, len(nodes)) if lost & {Role.CONTROL_PLANE, Role.WORKER} else NO_OUTAGE
    everybody = in_sequence(address, *others)
    if not everybody.parts:
        return NO_OUTAGE
    controllers = controllers_moved(timers) if Role.CONTROL_PLANE in lost else NO_OUTAGE
    dropped = in_sequence(controllers, endpoints_dropped(timers)) if Role.WORKER in lost else NO_OUTAGE
    budget = replace(longest(everybody, dropped), full_outage=everybody, second_outage=everybody)
    return context.limit_share(budget, everybody.total_s)


DRILLS: Mapping[str, Drill] = {
    drill.name: drill
    for drill in (
        # Workers
        Drill(
            "worker-power",
            "a worker that serves visitors loses its power",
            (FaultStep("power cut", "worker with a replica that does not announce", 60),),
            _visitor_budgets,
            core=True,
        ),
        Drill(
            "announcer-power",
            "the node that announces the virtual address loses its power",
            (FaultStep("power cut", "announcer", 60),),
            _visitor_budgets,
            core=True,
        ),
        # For longer than Kubernetes takes to drop the replica of a dead node: later requests must not fail.
        Drill(
            "public-worker-power",
            "a worker that public requests have used before is without power for 90 s",
            (FaultStep("power cut", "worker with a replica that does not announce", 90),),
            _long_timeout_budgets,
        ),
        Drill(
            "public-announcer-power",
            "the node that announces the virtual address is without power for 90 s",
            (FaultStep("power cut", "announcer", 90),),
            _long_timeout_budgets,
        ),
        Drill(
            "two-workers-power",
            "two of the workers lose their power",
            (FaultStep("power cut", "worker", 60, count=2),),
            _visitor_budgets,
        ),
        Drill(
            "announcer-network",
            "the node that announces the virtual address loses its network",
            (FaultStep("network down", "announcer", 30),),
            _visitor_budgets,
        ),
        Drill(
            "kubelet-stopped",
            "a worker's kubelet stops",
            (FaultStep("kubelet stopped", "worker with a replica", 30),),
            _allow_no_outage(*VISITORS, *WRITES),
            owners_step=True,
        ),
        Drill(
            "containerd-stopped",
            "a worker's container runtime stops",
            (FaultStep("containerd stopped", "worker with a replica", 20),),
            _allow_no_outage(*VISITORS, *WRITES),
            owners_step=True,
        ),
        # Control-plane nodes
        Drill(
            "endpoint-master-power",
            "the master that is the API's endpoint loses its power",
            (FaultStep("power cut", "API endpoint", 30),),
            _control_plane_budgets,
        ),
        Drill(
            "other-master-power",
            "the master that is not the API's endpoint loses its power",
            (FaultStep("power cut", "other master", 30),),
            _control_plane_budgets,
            core=True,
        ),
        Drill(
            "endpoint-announcer-power",
            "the master that is the API's endpoint and announces the virtual address loses its power",
            (FaultStep("power cut", "API endpoint that announces", 30),),
            _control_plane_budgets,
        ),
        Drill(
            "endpoint-api-frozen",
            "the API server at the API's endpoint freezes",
            (FaultStep("kube-apiserver frozen", "API endpoint", 35),),
            _frozen_api_budgets,
        ),
        # Reboots
        Drill(
            "worker-reboot",
            "a worker is rebooted",
            (FaultStep("reboot", "worker", 30),),
            _visitor_budgets,
        ),
        Drill(
            "connector-reboot",
            "the connector's machine is rebooted",
            (FaultStep("reboot", "connector", 15),),
            _tunnel_machine_budgets,
        ),
        # Pods
        Drill(
            "replica-deleted",
            "a replica is deleted",
            (FaultStep("replica deleted", "worker with a replica", 20),),
            _allow_no_outage(*VISITORS),
            owners_step=True,
        ),
        Drill(
            "all-replicas-deleted",
            "all replicas are deleted at once",
            (FaultStep("replica force-deleted", "worker with a replica", 5, count=-1),),
            lambda context: {
                **_apply_to_site(context, Budget({"replicas start": REPLICA_START_S})),
                **_allow_no_outage(*DATA)(context),
            },
            own_step=True,
        ),
        Drill(
            "rolling-restart",
            "the replicas are restarted one after another",
            (FaultStep("rolling restart", "API endpoint", 40),),
            _allow_no_outage(*VISITORS),
            owners_step=True,
        ),
        # The database
        Drill(
            "data-node-killed",
            "each data node in turn is killed",
            (FaultStep("ndbmtd killed", "data node", 10),),
            _allow_data_node_failover(data_node_killed),
            rounds=2,
        ),
        Drill(
            "data-node-stopped",
            "each data node in turn is stopped",
            (FaultStep("ndbmtd stopped", "data node", 10),),
            _allow_data_node_failover(data_node_killed),
            rounds=2,
            own_step=True,
        ),
        Drill(
            "data-node-power",
            "each data node in turn loses its power",
            (FaultStep("power cut", "data node", 20),),
            _allow_data_node_failover(data_node_unreachable),
            rounds=2,
            core=True,
        ),
        Drill(
            "data-node-hang",
            "each data node in turn hangs",
            (FaultStep("hang", "data node", 20),),
            _allow_data_node_failover(data_node_unreachable),
            rounds=2,
        ),
        Drill(
            "data-node-partition",
            "the data nodes are cut off from each other",
            (FaultStep("partition", "data node", 20, peers="data node"),),
            _allow_data_node_failover(data_node_unreachable),
            rounds=2,
        ),
        Drill(
            "management-power",
            "the management node loses its power while it is in use",
            (FaultStep("power cut", "management node", 20),),
            _allow_no_outage(*DATA, *VISITORS),
            owners_step=True,
        ),
        Drill(
            "arbitrator-trap",
            "the management node and then a data node lose their power",
            (
                FaultStep("power cut", "management node", 40),
                FaultStep("power cut", "data node", 25, after_s=15, may_lose_data=True),
            ),
            _arbitrator_budgets,
            loss_window_s=CHECKPOINT_S,
        ),
        Drill(
            "sql-power",
            "the SQL node loses its power while it is in use",
            (FaultStep("power cut", "SQL node in use", 15),),
            _sql_node_budgets,
            core=True,
        ),
        # Files and the edge
        Drill(
            "file-server-power",
            "the file server loses its power for half a minute",
            (FaultStep("power cut", "file server", 30),),
            _file_server_budgets,
            core=True,
        ),
        Drill(
            "connector-power",
            "the connector of the tunnel loses its power",
            (FaultStep("power cut", "connector", 15),),
            _tunnel_machine_budgets,
            core=True,
        ),
        Drill(
            "connector-killed",
            "the connector of the tunnel is killed",
            (FaultStep("connector killed", "connector", 15),),
            _allow_tunnel_failover(lambda context: service_restart(context.timers, TUNNEL_CONNECT_S)),
        ),
        # Disks
        Drill(
            "worker-disk-full",
            "a worker's disk is full",
            (FaultStep("/var full", "worker with a replica that does not announce", 40),),
            _worker_disk_full_budgets,
        ),
        Drill(
            "data-node-disk-full",
            "a data node's disk is full",
            (FaultStep("database directory full", "data node", 30),),
            _data_disk_full_budgets,
        ),
        Drill(
            "export-full",
            "the file server's disk is full",
            (FaultStep("export full", "file server", 20),),
            lambda context: {
                **_allow_no_outage(*VISITORS, *DATA)(context),
                "write/upload": outage_until_restart(context.hold_s, detection=10),
            },
            owners_step=True,
        ),
        Drill(
            "logs-full",
            "the log disk of one machine of each role is full",
            (FaultStep("/var/log full", "a log disk of each role", 30),),
            _allow_no_outage(*VISITORS, *DATA, *WRITES, *API),
        ),
        # Several machines
        Drill(
            "each-machine",
            "each machine in turn loses its power",
            (FaultStep("power cut", "machine", 60),),
            _machine_budgets,
            rounds=0,
        ),
        Drill(
            "kubernetes-off",
            "the whole of Kubernetes loses its power",
            (FaultStep("power cut", "kubernetes", 20),),
            lambda context: {
                **_allow_no_outage(*DATA)(context),
                **dict.fromkeys(VISITORS, _compute_node_restart(context)),
            },
            core=True,
        ),
        Drill(
            "database-off",
            "the whole of the database loses its power",
            (FaultStep("power cut", "database", 15, may_lose_data=True),),
            lambda context: dict.fromkeys((*DATA, "write/post", *PAGES), _compute_database_restart(context)),
            loss_window_s=CHECKPOINT_S,
        ),
        Drill(
            "everything-off",
            "everything loses its power at once",
            (FaultStep("power cut", "everything", 10, may_lose_data=True),),
            _cold_start_budgets,
            loss_window_s=CHECKPOINT_S,
            core=True,
        ),
        # Hosts
        Drill(
            "hypervisor-lost",
            "one of several hypervisors is lost",
            (FaultStep("hypervisor lost", HOST, 60),),
            _host_budgets,
            rounds=0,
            core=True,
        ),
        Drill(
            "hypervisor-emptied",
            "each hypervisor in turn is emptied by migration",
            (FaultStep("hypervisor emptied", HOST, 30),),
            _allow_no_outage(*VISITORS, *DATA, *WRITES),
            rounds=0,
        ),
    )
}
