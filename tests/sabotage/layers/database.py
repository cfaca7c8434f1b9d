"""Mutations of the database: storage engines, members of the NDB cluster, accounts."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from common.parallel import in_parallel
from environments.roles import Role
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.actions.sql_node import RESERVED_IDS, quote_sql
from provisioning.nodes.ndb import CONFIG, SQL_CONFIG
from tests.sabotage.harness import MutationHarness
from tests.sabotage.layers.cluster import run_kubectl
from tests.sabotage.layers.site import install_plugin
from tests.sabotage.mutation import Mutation, TargetChange, combine_changes, disable_unit, render_edit, run_on, select

SCHEMA_TABLE = "wordpress.wp_termmeta"
SEARCH_WITH_MATCH = """add_filter("posts_search", fn($sql) => $sql ? " AND MATCH (post_title) AGAINST ('a')" : "");"""
FORWARDING = "/etc/sysctl.d/sabotage.conf"
sql_node, management_node, last_data_node = select(Role.NDB_SQL), select(Role.NDB_MANAGEMENT), select(Role.NDB_DATA, -1)


def run_sql(change: str, undo: str) -> TargetChange:
    """Run one SQL statement as root and undo it with another; `@@` stands for the site's password."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        database = harness.session.database
        password = quote_sql(harness.environment.wordpress.database_password.reveal())
        try:
            database.query(change.replace("@@", password))
            yield
        finally:
            database.query(undo)

    return apply


@contextmanager
def stop_data_node(harness: MutationHarness) -> Iterator[None]:
    """Stop the last data node."""
    ndb, machine = harness.session.ndb, last_data_node(harness)
    try:
        ndb.stop(machine)
        yield
    finally:
        ndb.restart(machine)
        ndb.await_members(ndb.members)


def edit_ndb_configuration(edit: str) -> TargetChange:
    """Edit the NDB cluster's configuration with sed, and restart all its nodes."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        try:
            harness.run(management_node(harness), f"cp -p {CONFIG} {CONFIG}.sabotage; sed -i '{edit}' {CONFIG}")
            restart_data_nodes(harness)
            yield
        finally:
            harness.run(management_node(harness), f"mv {CONFIG}.sabotage {CONFIG}")
            restart_data_nodes(harness)

    return apply


def restart_data_nodes(harness: MutationHarness) -> None:
    """Restart all data nodes at once: with very different heartbeat intervals they declare each other dead."""
    ndb = harness.session.ndb
    in_parallel(ndb.data, ndb.stop)
    for machine in (*ndb.management, *ndb.data):
        ndb.restart(machine)
    ndb.await_members(ndb.members)


def recreate_ndb_cluster(edit: str) -> TargetChange:
    """Create an empty NDB cluster with an edited configuration; only a snapshot restores the former one."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        ndb = harness.session.ndb
        for machine in ndb.data:
            ndb.stop(machine)
            harness.run(machine, f"rm -rf {DATA_DIRECTORY}/ndb_*_fs")
        harness.run(management_node(harness), f"sed -i '{edit}' {CONFIG}")
        for machine in (*ndb.management, *ndb.data):
            ndb.restart(machine)
        ndb.restart(sql_node(harness))
        harness.session.database.await_ready()
        yield

    return apply


def route_through_management_node(harness: MutationHarness) -> AbstractContextManager[None]:
    """Route packets from the SQL node to the data nodes through the management node."""
    ndb = harness.session.ndb
    gateway = next(iter(management_node(harness).addresses.values()))
    data_addresses = [next(iter(machine.addresses.values())) for machine in ndb.data]
    settings = "/proc/sys/net/ipv4/conf/*/send_redirects"
    copy = "/run/sabotage.redirects"
    enable_routing = (
        f'for f in {settings}; do echo "echo $(cat $f) > $f"; done > {copy}; '
        f"echo net.ipv4.ip_forward=1 > {FORWARDING}; sysctl -q -p {FORWARDING}; "  # also after a power cut
        f"for f in {settings}; do echo 0 > $f; done"  # else the SQL node learns the direct route
    )
    add_routes = "; ".join(f"ip route add {address} via {gateway}" for address in data_addresses)
    delete_routes = "; ".join(f"ip route del {address} via {gateway} || true" for address in data_addresses)
    disable_routing = (
        f"rm -f {FORWARDING}; echo 0 > /proc/sys/net/ipv4/ip_forward; test ! -e {copy} || sh {copy}; rm -f {copy}"
    )
    change = combine_changes(
        run_on(management_node, enable_routing, disable_routing), run_on(sql_node, add_routes, delete_routes)
    )
    return change(harness)


def remove_cluster_address(harness: MutationHarness) -> AbstractContextManager[None]:
    """Remove the SQL node's address in the cluster's network."""
    database = harness.session.database
    interface = next(i for i in harness.environment.interfaces(database.machine) if i.ip == database.address)
    device = "$(cat /run/sabotage.dev)"
    find_device = (
        f"ip -o -4 addr show | sed -n 's/^[0-9]*: \\([^ ]*\\) .*{interface.ip}\\/.*/\\1/p' > /run/sabotage.dev"
    )
    remove, add = (
        f"{find_device}; ip addr del {interface} dev {device}",
        f"ip addr add {interface} dev {device} || true",
    )
    return run_on(sql_node, remove, add)(harness)


def create_kubernetes_node(harness: MutationHarness) -> AbstractContextManager[None]:
    """Create a Kubernetes node object with the SQL node's name."""
    name = sql_node(harness).name
    node = (
        f'{{"apiVersion": "v1", "kind": "Node", "metadata": {{"name": "{name}"}}, "spec": {{"unschedulable": true}}}}'
    )
    return run_kubectl(f"create -f - <<'END'\n{node}\nEND", f"delete node {name} --ignore-not-found")(harness)


CONVERT_TABLE_TO_INNODB = run_sql(
    f"ALTER TABLE {SCHEMA_TABLE} ENGINE=InnoDB", f"ALTER TABLE {SCHEMA_TABLE} ENGINE=ndbcluster"
)
MUTATIONS = (
    Mutation(
        "site-table-in-innodb",
        ("The site's tables are replicated",),
        "wp_termmeta: expected it in the NDB cluster, found it in InnoDB",
        CONVERT_TABLE_TO_INNODB,
    ),
    Mutation(
        "a-backup-that-lacks-a-table",
        ("A backup taken while the database is at work restores into an empty cluster",),
        "wp_termmeta: .*no such table",
        CONVERT_TABLE_TO_INNODB,
    ),
    Mutation(
        "later-tables-in-innodb",
        ("A table that is made later is replicated too",),
        "expected it in the NDB cluster, found it in InnoDB",
        run_sql("SET GLOBAL default_storage_engine=InnoDB", "SET GLOBAL default_storage_engine=ndbcluster"),
    ),
    Mutation(
        "ids-reserved-in-advance",
        ("Ids do not fall after a failover",),
        "expected rising ids|expected ndb_autoincrement_prefetch_sz = 1",
        run_sql(f"SET GLOBAL {RESERVED_IDS} = 512", f"SET GLOBAL {RESERVED_IDS} = 1"),
        may=("P11",),  # the database is not as declared
    ),
    Mutation(
        "search-with-match",
        ("The database can run the site's searches",),
        "the mu-plugin sabotage.php uses MATCH on the table wp_posts",
        combine_changes(
            run_sql("DO 0", "DELETE FROM wordpress.wp_options WHERE option_name LIKE 'haproof_ndb_%'"),
            install_plugin(SEARCH_WITH_MATCH),
        ),
    ),
    Mutation(
        "data-node-stopped",
        ("Every member of the cluster is connected",),
        "expected node 3 connected",
        stop_data_node,
        may=("P12",),
    ),
    Mutation(
        "heartbeat-of-an-hour",
        ("A data node that falls silent is missed as soon as declared",),
        "expected a heartbeat every 1500 ms, found 3600000",
        edit_ndb_configuration("s/^HeartbeatIntervalDbDb=.*/HeartbeatIntervalDbDb=3600000/"),
        may=("P12",),
    ),
    Mutation(
        "one-replica-of-the-data",
        ("The data nodes are replicas of each other",),
        "expected 2 data nodes, found|expected .* read",
        recreate_ndb_cluster("s/^NoOfReplicas=.*/NoOfReplicas=1/"),
        rollback=True,
        may=("P3", "P4", "P7", "P9", "P10", "P11", "P12"),
    ),
    Mutation(
        "data-node-out-of-its-group",
        ("The data nodes are replicas of each other",),
        "expected a node group for|expected 2 data nodes",
        recreate_ndb_cluster("s/^NoOfReplicas=.*/NoOfReplicas=1/; /^NodeId=3/a NodeGroup=65536"),
        rollback=True,
        may=("P3", "P4", "P7", "P9", "P10", "P11", "P12"),
    ),
    Mutation(
        "later-tables-in-innodb-after-a-reboot",
        ("Packages, files and services are as declared",),
        "srvdbm-sql01: write the SQL node's configuration",
        run_on(
            sql_node,
            render_edit(SQL_CONFIG, "s/^default_storage_engine=.*/default_storage_engine=InnoDB/"),
            f"mv {SQL_CONFIG}.sabotage {SQL_CONFIG}",
        ),
    ),
    Mutation(
        "later-tables-keep-nothing",
        ("Each data node in turn is stopped",),
        r"writes \(row\) acknowledged and lost",
        run_sql("SET GLOBAL default_storage_engine=BLACKHOLE", "SET GLOBAL default_storage_engine=ndbcluster"),
    ),
    Mutation(
        "database-among-kubernetes-nodes",
        ("The database's machines are no part of the Kubernetes cluster",),
        "expected no Kubernetes node with",
        create_kubernetes_node,
        may=("P2",),
    ),
    Mutation(
        "data-node-not-at-boot",
        ("Every member starts with its machine",),
        "expected ndbmtd active and enabled, found active and disabled",
        disable_unit(last_data_node, "ndbmtd"),
    ),
    Mutation(
        "data-node-stays-away-after-a-power-cut",
        ("All machines of the database lose their power at once",),
        "expected a healthy target within .*ndb|srvdbm02",
        disable_unit(last_data_node, "ndbmtd"),
        may=("P12",),
    ),
    Mutation(
        "grants-too-wide",
        ("The user may use its own schema and nothing else", "The database is configured as declared"),
        "expected .*, found .*GRANT SELECT ON|found: limit .* to its schema",
        run_sql(
            "GRANT SELECT ON *.* TO 'wordpress'@'172.31.0.%'", "REVOKE SELECT ON *.* FROM 'wordpress'@'172.31.0.%'"
        ),
    ),
    Mutation(
        "user-from-anywhere",
        ("The user is known from the cluster's network only",),
        "expected the site's user for .*, found it for .*'%'|expected the server to refuse the user",
        run_sql("CREATE USER 'wordpress'@'%' IDENTIFIED BY @@", "DROP USER 'wordpress'@'%'"),
    ),
    Mutation(
        "root-from-anywhere",
        ("The database's root logs in only from its own machine",),
        "expected .*, found .*root.*%",
        run_sql("CREATE USER 'root'@'%' IDENTIFIED BY @@", "DROP USER 'root'@'%'"),
    ),
    Mutation(
        "user-locked-out",
        ("The user is let in from the cluster's network",),
        "expected the site's user to log in",
        run_sql(
            "ALTER USER 'wordpress'@'172.31.0.%' ACCOUNT LOCK", "ALTER USER 'wordpress'@'172.31.0.%' ACCOUNT UNLOCK"
        ),
        may=("P3", "P4", "P5", "P7", "P9", "P10"),
    ),
    Mutation(
        "user-let-in-from-the-databases-network",
        ("The user is turned away from another network",),
        "expected the server to refuse the user",
        run_sql("CREATE USER 'wordpress'@'10.20.20.%' IDENTIFIED BY @@", "DROP USER 'wordpress'@'10.20.20.%'"),
    ),
    Mutation(
        "sql-node-on-one-network",
        ("Machines have their declared addresses and no others",),
        "expected 172.31.0.120/24 on vmbr1, found no such address",
        remove_cluster_address,
        may=("P3", "P4", "P5", "P7", "P9", "P10", "P11"),
    ),
    Mutation(
        "sql-node-stays-away",
        ("The site is back as soon as an SQL node serves, and nothing is lost",),
        "(pages, (inside|public)|database reads): .*back after|expected a healthy target within",
        disable_unit(sql_node, "mysql"),
        may=("P12",),
    ),
    Mutation(
        "data-by-way-of-the-management-node",
        ("Losing the management node leaves the site up",),
        "pages, (inside|public): (unavailable for|.*back after|failing)",
        route_through_management_node,
    ),
)
