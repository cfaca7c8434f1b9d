"""Mutations that the site survives until its next restart or disaster."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

from environments.roles import Role
from tests.sabotage.harness import KUBECTL, MutationHarness
from tests.sabotage.layers.cluster import first_control_plane, run_kubectl
from tests.sabotage.layers.database import run_sql
from tests.sabotage.mutation import Mutation, TargetChange, combine_changes, render_edit, run_on, select

worker, file_server = select(Role.WORKER, 1), select(Role.NFS)
KUBELET_FLAGS, KUBELET_CONFIG = "/etc/default/kubelet", "/var/lib/kubelet/config.yaml"
RESTART_KUBELET = "systemctl restart kubelet; until ss -Hltn sport = 10250 | grep -q .; do sleep 0.2; done"
SET_LOGGING = "SET sql_mode = ''; ALTER TABLE wordpress.wp_comments ALGORITHM=COPY, COMMENT='NDB_TABLE=NOLOGGING={}'"
LIMITS = {
    "apiVersion": "v1",
    "kind": "LimitRange",
    "metadata": {"name": "sabotage"},
    "spec": {"limits": [{"type": "Container", "default": {"memory": "16Mi"}}]},
}


def edit_file(path: str, expression: str) -> TargetChange:
    return run_on(worker, render_edit(path, expression), f"test ! -e {path}.sabotage || mv {path}.sabotage {path}")


@contextmanager
def use_up_ids(harness: MutationHarness) -> Iterator[None]:
    """A plugin's table whose key has reached its highest value."""
    database = harness.session.database
    try:
        database.as_site("CREATE TABLE wp_sabotage (id TINYINT AUTO_INCREMENT PRIMARY KEY)")
        database.as_site("INSERT INTO wp_sabotage VALUES (127)")
        yield
    finally:
        database.as_site("DROP TABLE IF EXISTS wp_sabotage")


BROKEN_VIEW = (
    "mysql --user=root -e 'CREATE OR REPLACE DEFINER = staging@localhost VIEW wordpress.wp_report AS "
    "SELECT ID FROM wordpress.wp_posts'",
    "mysql --user=root -e 'DROP VIEW IF EXISTS wordpress.wp_report'",
)
MUTATIONS = (
    Mutation(
        "kubelet-with-a-removed-flag",
        ("Every service would start again",),
        f"srvk8s-worker02: expected kubelet to start again .*{KUBELET_FLAGS}.*unknown flag: --container-runtime",
        edit_file(KUBELET_FLAGS, "$a KUBELET_EXTRA_ARGS=--container-runtime=remote"),
    ),
    Mutation(
        "kubelet-with-an-unknown-feature",
        ("Every service would start again",),
        f"expected kubelet to start again .*{KUBELET_CONFIG}.*NoSuchFeature",
        edit_file(KUBELET_CONFIG, "1i featureGates: {NoSuchFeature: true}"),
        may=("P2", "P3"),
    ),
    Mutation(
        "fstab-with-a-lost-disk",
        ("Every machine would find its data after a reboot",),
        "/etc/fstab: .*/dev/sabotage",
        run_on(worker, "echo '/dev/sabotage /mnt ext4 defaults 0 2' >> /etc/fstab", "sed -i /sabotage/d /etc/fstab"),
    ),
    Mutation(
        "new-connections-of-a-data-node-dropped",
        ("Every part could connect again",),
        "^srvdbm02: expected a new connection to NDB's management server on srvdbm-mgm01 .*no response$",
        run_on(
            select(Role.NDB_DATA, 1),
            "nft add table inet sabotage; nft add chain inet sabotage out '{ type filter hook output priority 0; }'; "
            "nft add rule inet sabotage out 'tcp dport 1186 tcp flags & (syn | ack) == syn drop'",
            "nft add table inet sabotage; nft delete table inet sabotage",
        ),
        may=("P5", "P12", "M3"),
    ),
    Mutation(
        "timer-of-one-kubelet",
        ("Peers run with the same settings",),
        "srvk8s-worker02: expected kubelet nodeLeaseDurationSeconds = .* as on srvk8s-worker01 .*, found 44",
        combine_changes(
            run_on(worker, "true", RESTART_KUBELET),
            edit_file(KUBELET_CONFIG, "/^nodeLeaseDurationSeconds:/d; 1i nodeLeaseDurationSeconds: 44"),
            run_on(worker, RESTART_KUBELET, "true"),
        ),
        may=("P2", "P3", "P4", "P7", "P9", "P10", "P12", "P13"),  # its Pods are not Ready for a moment
    ),
    Mutation(
        "no-room-for-a-replica",
        ("A new replica would be like the others",),
        "expected a new replica to be accepted, found: .*quota",
        run_kubectl("create quota sabotage --hard=pods=1", "delete quota sabotage --ignore-not-found"),
    ),
    Mutation(
        "small-limit-for-new-replicas",
        ("A new replica would be like the others",),
        "resources.limits.* changed by a LimitRange",
        run_on(
            first_control_plane,
            f"{KUBECTL}echo '{json.dumps(LIMITS)}' | kubectl create -f -",
            f"{KUBECTL}kubectl delete limitrange sabotage --ignore-not-found",
        ),
    ),
    Mutation(
        "comments-in-memory-only",
        ("The site's tables are written to disk",),
        "wp_comments: expected its rows on disk, found NOLOGGING",
        run_sql(SET_LOGGING.format(1), SET_LOGGING.format(0)),
    ),
    Mutation(
        "few-connections-after-a-restart",
        ("The database runs with the settings of its next start",),
        "expected max_connections = 1000, found 5 by SET PERSIST",
        run_sql("SET PERSIST_ONLY max_connections = 5", "RESET PERSIST IF EXISTS max_connections"),
    ),
    Mutation(
        "autoscaler-of-the-site",
        ("Nothing undeclared changes the site's replicas",),
        "HorizontalPodAutoscaler wordpress",
        run_kubectl("autoscale deployment wordpress --min=1 --max=9", "delete hpa wordpress --ignore-not-found"),
    ),
    Mutation(
        "event-that-deletes-comments",
        ("Nothing undeclared changes the site's data",),
        "found the event sabotage of root@localhost",
        run_sql(
            "CREATE EVENT wordpress.sabotage ON SCHEDULE AT NOW() + INTERVAL 1 YEAR DO DELETE FROM wp_comments",
            "DROP EVENT IF EXISTS wordpress.sabotage",
        ),
    ),
    Mutation("ids-used-up", ("Nothing has run out",), "ids of wp_sabotage: expected room, found 100%", use_up_ids),
    Mutation(
        "view-that-fails-each-backup",
        ("The last backup has succeeded",),
        r"mysqldump: Got error: .*LOCK TABLES.*the last good one is \d+ h old",
        combine_changes(
            # On each SQL node: a backup goes on with any node that it can read.
            *(run_on(select(Role.NDB_SQL, at), *BROKEN_VIEW) for at in (0, -1)),
            run_on(file_server, "systemctl start haproof-backup || true", "systemctl reset-failed haproof-backup"),
        ),
    ),
    Mutation(
        "database-read-only",
        ("Visitors and editors are served",),
        "read_only is ON in the database on srvdbm-sql01",
        run_sql("SET GLOBAL read_only = ON", "SET GLOBAL read_only = OFF"),
        may=("P5", "P9", "P10", "P11", "P12"),
    ),
)
