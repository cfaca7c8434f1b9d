"""Budgets: how long each service may fail in a drill. `results.timers` has the times that they consist of."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from environments.model import Machine
from environments.roles import Role
from health.roles import RoleSnapshot
from results.services import (
    ADDRESSES,
    API,
    DATA,
    EDITORS,
    FILES,
    ORIGIN,
    PAGES,
    PUBLIC_LONG_TIMEOUT,
    READER_OF,
    VISITORS,
)
from results.timers import (
    EDITOR_TIMEOUT_S,
    NO_OUTAGE,
    Budget,
    Timers,
    address_contested,
    address_takeover,
    after_host_boot,
    after_liveness_probes,
    api_node_lost,
    api_not_hit,
    api_server_frozen,
    api_server_resumed,
    controllers_moved,
    data_node_disk_full,
    data_node_killed,
    data_node_unreachable,
    disk_full_eviction,
    endpoints_dropped,
    etcd_election,
    in_sequence,
    link_repaired,
    longest,
    machine_restart,
    node_start_times,
    page_cache_lost,
    restarted_by_ha,
    sql_node_lost,
    tunnel_client_lost,
    virtual_address_moved,
)
from results.tolerances import PAGE_RESPONSE_MAX_S

# How long a SQL node takes to join the cluster, and the data nodes to read their log since the last checkpoint.
SQL_NODE_JOIN_S, DATABASE_RECOVERY_S = 30.0, 60.0
# How long a tunnel client takes to start and to connect to Cloudflare.
TUNNEL_CONNECT_S = 10.0
# How long Kubernetes takes to start new replicas from an image that is there, and MetalLB to announce them.
REPLICA_START_S = 60.0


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


def complete_budgets(function: BudgetFunction, context: BudgetContext) -> Mapping[str, Budget]:
    """The budgets of `function`, those that a page cache adds, and those of editors: they need what pages need.

    An editor sends one request at a time. One that hangs at a lost machine may outlast the fault, and shows nothing
    about a takeover; but each that is sent after the budget must succeed.
    """
    budgets = function(context)
    if context.roles.caches:
        budgets = {**_compute_cache_budgets(function, context, budgets), **budgets}
    if "page/vip" not in budgets:
        return budgets
    writing = replace(budgets["page/vip"].with_pending(EDITOR_TIMEOUT_S), takeover=False)
    return {**dict.fromkeys(EDITORS, writing), **budgets}


def spared_api_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """The Kubernetes API needs only control-plane nodes; no budget if one of them is hit."""
    is_hit = any(machine.role is Role.CONTROL_PLANE for machine in context.targets)
    return {} if is_hit else dict.fromkeys(API, api_not_hit(context.timers, context.hold_s))


def _compute_cache_budgets(
    function: BudgetFunction, context: BudgetContext, budgets: Mapping[str, Budget]
) -> Mapping[str, Budget]:
    """Those of readers, and for MetalLB's address the budget that the virtual address has without a cache."""
    takeovers = {"page/vip": page_cache_lost(context.timers), "page/public": tunnel_client_lost(context.timers)}
    readers = {
        reader: _compute_reader_budget(context, budgets.get(pages, NO_OUTAGE), takeovers[pages])
        for pages, reader in READER_OF.items()
    }
    without_cache = function(replace(context, roles=replace(context.roles, caches=())))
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


# Below, `…_budgets` are budget functions, `allow_…` return a budget function, and `compute_…` return one budget.


def allow_no_outage(*services: str) -> BudgetFunction:
    """None of `services` may fail."""
    return lambda _: dict.fromkeys(services, NO_OUTAGE)


def apply_to_site(context: BudgetContext, budget: Budget) -> Mapping[str, Budget]:
    """The budgets of the site's addresses and pages, if what they depend on may fail for `budget`."""
    return dict.fromkeys(ADDRESSES, budget) | dict.fromkeys(PAGES, context.page_budget(budget))


def visitor_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Visitors may notice a lost replica, and the move of the virtual address."""
    return apply_to_site(context, context.site_budget())


def long_timeout_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Those of visitors, also for public requests with a long timeout."""
    return {**visitor_budgets(context), PUBLIC_LONG_TIMEOUT: context.site_budget()}


def allow_data_node_failover(budget: Callable[[Timers], Budget]) -> BudgetFunction:
    """The other data node takes over: statements wait, and none is lost.

    Posts are too rare to distinguish a full outage from a partial one, so they have no separate limit for it.
    """
    return lambda context: {
        **dict.fromkeys(DATA, budget(context.timers)),
        "write/post": replace(budget(context.timers), full_outage=None),
        **apply_to_site(context, budget(context.timers)),
    }


def compute_node_restart(context: BudgetContext) -> Budget:
    """The time until a Kubernetes node works again after a power cut."""
    return machine_restart(context.timers, context.hold_s, **node_start_times(context.timers))


def compute_database_restart(context: BudgetContext) -> Budget:
    """The time until the database works again after all data nodes have stopped."""
    return machine_restart(
        context.timers, context.hold_s, database_recovery=DATABASE_RECOVERY_S, joining=SQL_NODE_JOIN_S
    )


def control_plane_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """The site needs no control-plane node. The API accepts writes while etcd has a majority and its endpoint is up."""
    nodes = context.roles.with_role(Role.CONTROL_PLANE)
    remaining = [machine for machine in nodes if machine not in context.targets]
    budget = etcd_election(context.timers)
    if context.roles.endpoint in {machine.name for machine in context.targets}:
        endpoint_moves = Role.CONTROL_PLANE in context.roles.holders  # the API has a virtual address
        budget = api_node_lost(context.timers) if endpoint_moves else compute_node_restart(context)
    if 2 * len(remaining) <= len(nodes):
        budget = compute_node_restart(context)
    return {**visitor_budgets(context), **dict.fromkeys(API, budget)}


def frozen_api_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """The site needs no API server. Another one takes over if the API has a virtual address."""
    moves = Role.CONTROL_PLANE in context.roles.holders
    budget = api_server_frozen(context.timers) if moves else api_server_resumed(context.hold_s)
    return dict.fromkeys(VISITORS, NO_OUTAGE) | dict.fromkeys(API, budget)


def probed_api_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """`frozen_api_budgets` while kubelet runs: it restarts a server that does not respond for too long."""
    budgets = frozen_api_budgets(context)
    return {**budgets, **{service: after_liveness_probes(budgets[service]) for service in API}}


def sql_node_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Another SQL node takes over; without one, the site has no database until it is back."""
    if context.has_substitute(Role.NDB_SQL):
        budget = sql_node_lost(context.timers)
        return dict.fromkeys((*DATA, "write/post"), budget) | dict.fromkeys(PAGES, context.page_budget(budget))
    budget = machine_restart(context.timers, context.hold_s, joining=SQL_NODE_JOIN_S)
    return dict.fromkeys((*DATA, "write/post", *PAGES), budget)


def arbitrator_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Without an arbitrator, the remaining data node stops too; another management node can take that role."""
    if context.has_substitute(Role.NDB_MANAGEMENT):
        return allow_data_node_failover(data_node_unreachable)(context)
    return dict.fromkeys((*DATA, *PAGES), compute_database_restart(context))


def cold_start_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """The site is down until the database and Kubernetes have started again."""
    budget = machine_restart(
        context.timers, context.hold_s, database_recovery=DATABASE_RECOVERY_S, **node_start_times(context.timers)
    )
    return dict.fromkeys((*VISITORS, *DATA, "write/post"), budget)


def data_disk_full_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Another data node takes over from the one whose disk is full."""
    return allow_data_node_failover(partial(data_node_disk_full, hold_s=context.hold_s))(context)


def worker_disk_full_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Visitors may notice that kubelet evicts the replicas of a worker whose disk is full."""
    budget = disk_full_eviction(context.timers)
    return apply_to_site(context, context.limit_share(budget, budget.full_outage.total_s if budget.full_outage else 0))


def file_server_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Hard mounts wait for the server. Its grace period delays locks, and so every client."""
    if context.roles.has_nas:
        return dict.fromkeys((*FILES, *VISITORS, *DATA), NO_OUTAGE)
    timers = context.timers
    start = {"start_by_Proxmox_HA": 2 * timers.ha_round_s} if context.roles.managed else {}
    budget = machine_restart(timers, context.hold_s, **start, grace_period=timers.nfs_grace_s)
    return dict.fromkeys((*FILES, *VISITORS, "write/upload"), budget) | dict.fromkeys(DATA, NO_OUTAGE)


def nas_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Hard mounts wait until the NAS can be reached again."""
    return {**apply_to_site(context, link_repaired(context.timers, context.hold_s)), **dict.fromkeys(DATA, NO_OUTAGE)}


def allow_tunnel_failover(without_substitute: Callable[[BudgetContext], Budget]) -> BudgetFunction:
    """Only the public host needs the tunnel. `without_substitute` is the budget if there is one tunnel machine."""

    def budgets(context: BudgetContext) -> Mapping[str, Budget]:
        budget = (
            tunnel_client_lost(context.timers) if context.has_substitute(Role.TUNNEL) else without_substitute(context)
        )
        return {
            "public": budget,
            "page/public": context.page_budget(budget),
            **allow_no_outage("vip", "page/vip")(context),
        }

    return budgets


def _compute_tunnel_restart(context: BudgetContext) -> Budget:
    return machine_restart(context.timers, context.hold_s, reconnecting=TUNNEL_CONNECT_S)


def tunnel_machine_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """With a page cache, the machine is taken to have the virtual address: visitors inside need it, too."""
    budgets = allow_tunnel_failover(_compute_tunnel_restart)(context)
    if not context.roles.caches:
        return budgets
    moves = context.has_substitute(Role.TUNNEL)
    inside = virtual_address_moved(context.timers) if moves else _compute_tunnel_restart(context)
    return {**budgets, "vip": inside, "page/vip": context.page_budget(inside)}


def machine_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """One machine is down, whichever it is.

    In earlier rounds, the virtual addresses of the site and the API may have moved to it. Only the budgets of
    Kubernetes nodes depend on that.
    """
    (machine,) = context.targets
    roles = replace(context.roles, announcer=machine.name)
    if Role.CONTROL_PLANE in roles.holders:  # the API has a virtual address
        roles = replace(roles, endpoint=machine.name)
    by_role: Mapping[Role, BudgetFunction] = {
        Role.CONTROL_PLANE: control_plane_budgets,
        Role.WORKER: visitor_budgets,
        Role.NDB_MANAGEMENT: allow_no_outage(*DATA, *VISITORS),
        Role.NDB_DATA: allow_data_node_failover(data_node_unreachable),
        Role.NDB_SQL: sql_node_budgets,
        Role.NFS: file_server_budgets,
        Role.TUNNEL: tunnel_machine_budgets,
    }
    return by_role[machine.role](replace(context, roles=roles))


def split_host_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Both sides take the addresses and keep their tunnels, so requests may reach the side without files and data.

    Readers of cached pages get them from either side.
    """
    until_repaired = link_repaired(context.timers, context.hold_s)
    budgets = {**dict.fromkeys(DATA, until_repaired), **apply_to_site(context, until_repaired)}
    readers = context.page_budget(address_contested(context.timers))
    return budgets | (dict.fromkeys(READER_OF.values(), readers) if context.roles.caches else {})


def contested_sql_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """Either SQL node can serve; only the moves of the address fail statements."""
    budget = address_contested(context.timers)
    return dict.fromkeys((*DATA, "write/post"), budget) | dict.fromkeys(PAGES, context.page_budget(budget))


def lossy_worker_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """The node stays Ready, so its share of requests may fail throughout; all, only while MetalLB moves its address."""
    takeover = address_takeover(context.timers, len(context.roles.with_role(Role.CONTROL_PLANE, Role.WORKER)))
    budget = replace(link_repaired(context.timers, context.hold_s), full_outage=takeover)
    return {**apply_to_site(context, context.limit_share(budget, 0.0)), **dict.fromkeys(DATA, NO_OUTAGE)}


def host_budgets(context: BudgetContext) -> Mapping[str, Budget]:
    """All machines of a host are down at once. Each is taken to have the virtual address of its role.

    Each part may fail once more when the host is back, and its machines join their peers.
    """
    timers, lost = context.timers, {machine.role for machine in context.targets}
    if context.roles.host_of(context.targets[0]) in context.roles.vital_hosts:
        budgets = cold_start_budgets(context)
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
    if not context.roles.has_nas and any(machine in context.roles.managed for machine in context.targets):
        restart = restarted_by_ha(timers, grace_period=timers.nfs_grace_s)
        restart = replace(restart, second_outage=budgets["vip"].second_outage, down_again=budgets["vip"].down_again)
        budgets |= {**dict.fromkeys(FILES, restart), **apply_to_site(context, restart)}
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
    # When the host is back, the addresses move again and a data node joins; nothing has to be declared dead.
    cache = virtual_address_moved(timers) if Role.TUNNEL in lost else NO_OUTAGE
    again = in_sequence(address, cache, data_node_killed(timers) if Role.NDB_DATA in lost else NO_OUTAGE)
    if not everybody.parts:
        return NO_OUTAGE
    controllers = controllers_moved(timers) if Role.CONTROL_PLANE in lost else NO_OUTAGE
    dropped = in_sequence(controllers, endpoints_dropped(timers)) if Role.WORKER in lost else NO_OUTAGE
    budget = replace(longest(everybody, dropped), full_outage=everybody, second_outage=everybody)
    budget = replace(budget, down_again=again if again.parts else None)
    return context.limit_share(budget, everybody.total_s)
