"""The operations for each role."""

from collections.abc import Callable

from environments.roles import Role
from provisioning.nodes import common, keepalived, kubernetes, ndb, nfs, nfs_client, page_cache, tunnel
from provisioning.nodes.job import Job, NodeJob

Prepare = Callable[[Job, NodeJob], None]
PREPARATIONS: dict[Role, Prepare] = {
    Role.CONTROL_PLANE: kubernetes.prepare,
    Role.WORKER: kubernetes.prepare,
    Role.NDB_MANAGEMENT: ndb.prepare_management,
    Role.NDB_DATA: ndb.prepare_data,
    Role.NDB_SQL: ndb.prepare_sql,
    Role.NFS: nfs.prepare,
    Role.TUNNEL: tunnel.prepare,
}


def prepare(job: Job, node: NodeJob) -> None:
    """Plan the operations of one machine: the common ones, then those of its role and of its virtual address."""
    common.prepare(node)
    nfs_client.prepare(node)
    PREPARATIONS[node.role](job, node)
    page_cache.prepare(job, node)
    keepalived.prepare(job, node)
