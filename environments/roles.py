"""The roles of machines: one table with everything that other parts need to know of a role.

The software of a role is in `provisioning/nodes/`.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum


class Role(StrEnum):
    """What a machine is for."""

    CONTROL_PLANE = "control-plane"
    WORKER = "worker"
    NDB_MANAGEMENT = "ndb-management"
    NDB_DATA = "ndb-data"
    NDB_SQL = "ndb-sql"
    NFS = "nfs"
    TUNNEL = "tunnel"


@dataclass(frozen=True)
class RoleSpec:
    """What other parts need to know of a role."""

    label: str  # on pages
    selector: str  # the word by which drills select its machines
    group: str  # the part of the target that it belongs to
    row: int  # its row in the picture of that part
    units: tuple[tuple[str, ...], ...]  # systemd units; of those in one tuple, one must run
    restart_effect: str  # what visitors notice when one of its machines restarts; the plan appends the duration
    restart_outage_s: int = 0  # how long visitors are interrupted
    programs: str = ""  # names of processes, separated by commas; load tests count their busy threads
    threads: str = ""  # what these threads serve, in load reports
    single: bool = False  # whether a second machine would not be used
    required: bool = False  # whether every environment needs such a machine
    # Lower ranks restart first: those that visitors do not notice. NDB's manual prescribes management, data, SQL.
    restart_rank: int = 0


NAS_UNIT = "haproof-nas"  # mounts the site's files on a file server that does not serve them
KUBERNETES_UNITS = (("containerd",), ("kubelet",))
# In the order of a visitor's request, as pages show them.
ROLES: Mapping[str, RoleSpec] = {
    Role.TUNNEL: RoleSpec(
        label="tunnel machine",
        selector="connector",
        group="Tunnel",
        row=0,
        units=(("cloudflared",),),
        restart_rank=5,
        restart_effect="no public host",
        restart_outage_s=30,
    ),
    Role.WORKER: RoleSpec(
        label="worker",
        selector="worker",
        group="Kubernetes",
        row=1,
        units=KUBERNETES_UNITS,
        restart_rank=1,
        restart_effect="its Pods move first",
        programs="apache2",
        threads="PHP",
        required=True,
    ),
    Role.CONTROL_PLANE: RoleSpec(
        label="control-plane node",
        selector="master",
        group="Kubernetes",
        row=0,
        units=KUBERNETES_UNITS,
        restart_rank=2,
        restart_effect="the site stays up",
        required=True,
    ),
    Role.NDB_MANAGEMENT: RoleSpec(
        label="NDB management node",
        selector="management node",
        group="Database",
        row=0,
        units=(("ndb_mgmd",),),
        restart_rank=3,
        restart_effect="the site stays up",
        required=True,
    ),
    Role.NDB_DATA: RoleSpec(
        label="NDB data node",
        selector="data node",
        group="Database",
        row=1,
        units=(("ndbmtd",),),
        restart_rank=4,
        restart_effect="the other data nodes serve",
        programs="ndbmtd",
        threads="data",
        required=True,
    ),
    Role.NDB_SQL: RoleSpec(
        label="SQL node",
        selector="SQL node",
        group="Database",
        row=0,
        units=(("mysql",),),
        restart_rank=6,
        restart_effect="no database",
        restart_outage_s=60,
        programs="mysqld",
        threads="SQL",
        required=True,
    ),
    Role.NFS: RoleSpec(
        label="file server",
        selector="file server",
        group="Files",
        row=0,
        units=(("nfs-server", "nfs-ganesha"),),  # the kernel's server, or one in user space
        restart_rank=7,
        restart_effect="no files, hence no site,",
        restart_outage_s=60,
        programs="ganesha.nfsd,nfsd",
        threads="NFS",
        single=True,
        required=True,
    ),
}
