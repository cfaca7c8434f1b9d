"""Input and output of the process that prepares machines."""

from pydantic import BaseModel, ConfigDict

from environments.roles import Role

# The kernel settings that the Pod network needs.
SYSCTLS = {
    "net.bridge.bridge-nf-call-iptables": 1,
    "net.bridge.bridge-nf-call-ip6tables": 1,
    "net.ipv4.ip_forward": 1,
}
SPEAKER_PORT = 7946  # at which MetalLB's speakers talk to each other
SITE_OWNER = "www-data"  # of the site's files


class JobPart(BaseModel):
    """A part of the job; contains no secrets, only their paths."""

    model_config = ConfigDict(frozen=True)


class NodeJob(JobPart):
    """A machine to prepare; `hosts` has the addresses at which it reaches all machines, by name.

    `disks` has the key of the disk in the VM's configuration for each directory with a disk of its own.
    `addresses` are those of all its network cards. `nfs_id` tells it from a machine of that name in another target.
    """

    name: str
    address: str
    role: Role
    hosts: dict[str, str]
    disks: dict[str, str] = {}
    addresses: tuple[str, ...] = ()
    nfs_id: str


class AptSourceJob(JobPart):
    """An apt source: `name` is used for its files on the machine, `key` is the armored signing key."""

    name: str
    url: str
    suite: str
    components: tuple[str, ...]
    key: str


class ContainerdJob(JobPart):
    """The minor version of the package `containerd.io`, and its source."""

    source: AptSourceJob
    version: str


class KubernetesJob(JobPart):
    """Settings for Kubernetes nodes; `removes_mirror`: the last build set a mirror, and the file has none now.

    Without `containerd`, nodes get Debian's. `cni_registry` has the images of the Pod network.
    `pool` is MetalLB's range of addresses, as `FIRST-LAST`.
    """

    source: AptSourceJob
    registry_mirror: str | None
    removes_mirror: bool = False
    sysctls: dict[str, int]
    containerd: ContainerdJob | None = None
    cni_registry: str = "docker.io"
    pool: str = ""


class NdbMember(JobPart):
    """A node of the NDB cluster, with the address at which the others reach it.

    `may_arbitrate` is False for a management node that shares its host with half of the database.
    """

    node_id: int
    name: str
    address: str
    may_arbitrate: bool = True


class NdbJob(JobPart):
    """Settings for the machines of the NDB cluster.

    `other_addresses` may reach NDB's ports too: those of members' further cards, and of members that are leaving.
    """

    source: AptSourceJob
    replicas: int
    data_memory_mib: int
    heartbeat_interval_ms: int
    parameters: dict[str, str]
    default_storage_engine: str
    data_directory: str
    management: tuple[NdbMember, ...]
    data: tuple[NdbMember, ...]
    sql: tuple[NdbMember, ...]
    other_addresses: tuple[str, ...] = ()


class NfsJob(JobPart):
    """Settings for the file server; `backups`: it also backs up the site.

    It `serves` the directory unless the files are on a NAS. It `mounts` one if they are there, or are about to move.
    """

    directory: str
    clients: tuple[str, ...]
    root_squash: bool
    backups: bool = False
    serves: bool = True
    mounts: bool = False


class HelmJob(JobPart):
    """Settings for Helm: the machine's name, and the chart repositories by name."""

    source: AptSourceJob
    machine: str
    repositories: dict[str, str]


class VirtualAddressJob(JobPart):
    """An address that one machine of a role has at a time; `members` has their own addresses there, by name.

    `leaving` has those of machines that this build removes: until they stop, they must hear who has the address.
    """

    role: Role
    address: str
    members: dict[str, str]
    leaving: tuple[str, ...] = ()


class PageCacheJob(JobPart):
    """Settings for the page cache; `addresses` has all addresses of each worker and tunnel machine, by name.

    `caches` are the addresses that may reach the node port of `workers`. `clients` may reach the caches; all if empty.
    """

    vip: str
    public_host: str
    memory_mib: int
    probe_path: str
    addresses: dict[str, tuple[str, ...]]
    workers: tuple[str, ...]
    caches: tuple[str, ...]
    clients: tuple[str, ...]
    ignored_cookies: tuple[str, ...] = ()
    private_cookies: tuple[str, ...] = ()
    ignored_query_keys: tuple[str, ...] = ()
    page_query_keys: tuple[str, ...] = ()
    private_query_keys: tuple[str, ...] = ()
    private_paths: tuple[str, ...] = ()


class Job(JobPart):
    """The machines to prepare and their settings; without `apply`, only plan.

    `user` logs in by SSH. `key` and `known_hosts` are paths of files on the runner. `tunnel` is the source of the
    connector's package.
    """

    apply: bool
    nodes: tuple[NodeJob, ...]
    user: str
    key: str
    known_hosts: str
    kubernetes: KubernetesJob
    ndb: NdbJob
    nfs: NfsJob
    helm: HelmJob | None
    tunnel: AptSourceJob | None
    virtual_addresses: tuple[VirtualAddressJob, ...] = ()
    page_cache: PageCacheJob | None = None


class NodeResult(BaseModel):
    """The operations that changed or would change a machine; the failed operation and its last output."""

    changes: list[str] = []
    failed: str | None = None
    output: str = ""


class PreparationResult(BaseModel):
    """The result for each machine, by name."""

    nodes: dict[str, NodeResult]
