"""The schema of environment files, as frozen Pydantic models.

Names of sizes end in their unit. Checks of one value are here; checks across values are in `environments.validation`.
"""

import logging
import re
from datetime import time
from enum import StrEnum
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Annotated, Any, Literal, Self
from urllib.parse import urlsplit

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    HttpUrl,
    JsonValue,
    PlainSerializer,
    PrivateAttr,
    field_validator,
    model_validator,
)

from common.formats import FORMAT
from environments import hours
from environments.page_cache import PageCache as PageCache  # noqa: PLC0414 - its former place
from environments.roles import Role
from environments.secret import SecretRef
from environments.section import Section as Section  # noqa: PLC0414 - its former place

LOG = logging.getLogger(__name__)
Name = Annotated[str, Field(pattern=r"^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$")]
NameOrAddress = Annotated[str, Field(pattern=r"^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?|\d{1,3}(\.\d{1,3}){3})$")]
Sha256 = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
Email = Annotated[str, Field(pattern=r"^[^@\s]+@[^@\s]+\.[^@\s]+$")]
HostName = Annotated[str, Field(pattern=r"^[a-z0-9-]+(\.[a-z0-9-]+)+$")]
Url = Annotated[HttpUrl, PlainSerializer(str)]
# No disk can be mounted at other directories: the system needs them before it mounts disks, or they belong to packages.
DiskDirectory = Annotated[str, Field(pattern=r"^/(var|srv|mnt|opt|home)(/[\w.-]+)*$")]
Contact = Annotated[str, Field(pattern=r"^[!-~]*$")]
Host = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9.:-]*$")]  # a name or an address
Port = Annotated[int, Field(ge=1, le=65535)]
NODE_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")  # of Proxmox VE
HOST_KEY = r"^[a-z][\w@.-]+ [A-Za-z0-9+/]+=*$"
WEEKDAY = "(mon|tue|wed|thu|fri|sat|sun)"
API_PORT = 8006  # of Proxmox VE
MYSQL_SCHEMAS = ("information_schema", "mysql", "ndbinfo", "performance_schema", "sys")


class AddressRange(BaseModel):
    """`FIRST-LAST`, both included."""

    model_config = ConfigDict(frozen=True)
    first: IPv4Address
    last: IPv4Address

    def __str__(self) -> str:
        return f"{self.first}-{self.last}"

    def __contains__(self, address: IPv4Address) -> bool:
        return self.first <= address <= self.last

    def __len__(self) -> int:
        return int(self.last) - int(self.first) + 1


def _split_range(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    first, dash, last = value.partition("-")
    if not dash:
        raise ValueError("expected FIRST-LAST, two addresses with a dash between them")
    if IPv4Address(first.strip()) > IPv4Address(last.strip()):
        raise ValueError("expected FIRST-LAST, where FIRST is not higher than LAST")
    return {"first": first.strip(), "last": last.strip()}


Range = Annotated[AddressRange, BeforeValidator(_split_range)]


def _require_file(private_key: SecretRef) -> SecretRef:
    if private_key.path is None:
        raise ValueError("expected file:PATH: ssh reads the key from a file")
    return private_key


class Template(Section):
    """The VM template that machines are cloned from; the build creates it from `image_url`."""

    vmid: Annotated[int, Field(ge=100, le=999_999_999, description="VM id of the template")]
    name: Annotated[Name, Field(description="name of the template")]
    debian: Annotated[
        int, Field(ge=12, description="release of Debian in the image; a test compares nodes with it", examples=[13])
    ] = 12
    image_url: Annotated[Url, Field(description="cloud image of Debian that the template is made from")]
    image_checksum: Annotated[
        str,
        Field(
            pattern=r"^(sha256|sha512):([0-9a-f]{64}|[0-9a-f]{128})$|^url:https?://.+$",
            description="`sha256:` or `sha512:` and the image's checksum, or `url:` and the URL of a SHA512SUMS file",
        ),
    ]


def _add_api_port(value: Any) -> Any:
    """Add the default port of Proxmox VE: a parsed URL does not say whether `:443` was in the file."""
    url = urlsplit(value) if isinstance(value, str) else None
    if url is None or not url.netloc or url.port is not None:
        return value
    return url._replace(netloc=f"{url.netloc.rstrip(':')}:{API_PORT}").geturl()


ApiUrl = Annotated[Url, BeforeValidator(_add_api_port)]


class Bmc(Section):
    """The management controller of a host; drills cut the host's power through its Redfish API."""

    url: Annotated[
        Url,
        Field(
            description="address of the controller; with the path of a system, if it has several",
            examples=["https://192.0.2.21"],
        ),
    ]
    user: Annotated[str, Field(min_length=1, description="user that may switch the power", examples=["haproof"])]
    password: Annotated[SecretRef, Field(description="password of that user", examples=["env:BMC_PASSWORD"])]
    ca: Annotated[
        str | None,
        Field(description="file with its certificate or with its CA; the system's CAs if absent", examples=["bmc.pem"]),
    ] = None
    fingerprint: Annotated[
        str | None,
        Field(
            pattern=r"^([0-9a-fA-F]{2}:?){31}[0-9a-fA-F]{2}$",
            description="SHA-256 of the only certificate that is accepted, whatever its name; it overrides `ca`",
            examples=["0123456789abcdef" * 4],
        ),
    ] = None

    @field_validator("url")
    @classmethod
    def _is_encrypted(cls, value: HttpUrl) -> HttpUrl:
        if value.scheme != "https" or value.username:
            raise ValueError("expected an https URL without a login: every request contains the password")
        return value


class ClusterHost(Section):
    """One host of a Proxmox VE cluster."""

    api_url: Annotated[ApiUrl, Field(description="address of the API on this host", examples=["https://192.0.2.11"])]
    bmc: Annotated[Bmc | None, Field(description="if absent, only a person can cut the host's power")] = None


class Hypervisor(Section):
    """The Proxmox VE node or cluster that runs the machines, and how to reach its API."""

    api_url: Annotated[ApiUrl, Field(description="address of the Proxmox VE API; without a port, 8006 is used")]
    node: Annotated[
        str,
        Field(
            min_length=1,
            description="name of the Proxmox VE node that has the template; without `hosts`, it runs all machines",
        ),
    ]
    hosts: Annotated[
        dict[str, ClusterHost],
        Field(description="hosts of one cluster that run the machines, by node name; `node` is one of them (hosts.md)"),
    ] = {}
    token_id: Annotated[
        str, Field(pattern=r"^[^@!\s]+@[^@!\s]+![^@!\s]+$", description="name of the API token, `USER@REALM!NAME`")
    ]
    token: Annotated[SecretRef, Field(description="the API token's value")]
    ca: Annotated[str | None, Field(description="CA file for the API's certificate; the system's CAs if absent")] = None
    storage: Annotated[str, Field(description="storage for the disks of machines")]
    shared_storage: Annotated[
        str | None,
        Field(
            description="storage that all `hosts` share, for the disks of machines that Proxmox HA restarts",
            examples=["nas"],
        ),
    ] = None
    import_storage: Annotated[
        str, Field(description="storage for the cloud image; its content types must include `import`")
    ]
    pool: Annotated[str | None, Field(description="resource pool for all machines")] = None
    template: Annotated[Template, Field(description="template of the machines")]
    provider: Annotated[
        str | None, Field(description="Python package whose `provider` module starts the hypervisor")
    ] = None
    provider_options: Annotated[dict[str, str], Field(description="options of the provider")] = {}

    @field_validator("hosts")
    @classmethod
    def _have_names_of_nodes(cls, value: dict[str, ClusterHost]) -> dict[str, ClusterHost]:
        if not all(map(NODE_NAME.fullmatch, value)):
            raise ValueError("expected names as Proxmox VE shows them: letters, digits and dashes, without a domain")
        return value

    @property
    def host_names(self) -> tuple[str, ...]:
        """The nodes that run machines: `node`, then the others by name."""
        return (self.node, *sorted(self.hosts.keys() - {self.node}))

    @property
    def api_urls(self) -> tuple[HttpUrl, ...]:
        """All addresses of the API; `api_url` is the first."""
        return tuple(dict.fromkeys((self.api_url, *(host.api_url for _, host in sorted(self.hosts.items())))))


class Ssh(Section):
    """The SSH login to machines; cloud-init authorises the public key of `private_key` for `user`."""

    user: Annotated[Name, Field(description="login name on all machines")]
    private_key: Annotated[SecretRef, Field(description="private key, always as `file:PATH`")]

    @field_validator("private_key")
    @classmethod
    def _is_a_file(cls, value: SecretRef) -> SecretRef:
        return _require_file(value)


class Network(Section):
    """A bridge of the hypervisor, and the addresses on it."""

    cidr: Annotated[IPv4Network, Field(description="addresses of the network")]
    bridge: Annotated[str, Field(description="bridge of the hypervisor")]
    gateway: Annotated[
        IPv4Address | None, Field(description="default gateway of machines whose lowest address is in this network")
    ] = None
    nameservers: Annotated[
        tuple[IPv4Address, ...],
        Field(
            description="DNS servers of machines whose lowest address is in this network; the hypervisor's if empty",
            examples=[["172.31.0.1"]],
        ),
    ] = ()


class Machine(Section):
    """One virtual machine; `addresses` maps network names to addresses; the lowest address is net0's."""

    name: Annotated[Name, Field(description="host name, and name of the VM")]
    vmid: Annotated[int, Field(ge=100, le=999_999_999, description="VM id")]
    role: Annotated[Role, Field(description="purpose of the machine")]
    host: Annotated[
        str | None, Field(description="one of `hypervisor.hosts`; haproof chooses one if absent", examples=["pve2"])
    ] = None
    cores: Annotated[int, Field(ge=1, description="CPU cores; Proxmox VE allows no more than the host has")] = 4
    cpu_units: Annotated[
        int | None,
        Field(
            ge=1,
            le=10_000,
            description="share of CPU time on a busy host, relative to other machines; Proxmox VE's 100 if absent",
        ),
    ] = None
    memory_mib: Annotated[int, Field(ge=256, description="memory")] = 4096
    disk_gib: Annotated[int, Field(ge=2, description="size of the disk", examples=[40])] = 20
    disks_gib: Annotated[
        dict[DiskDirectory, Annotated[int, Field(ge=1)]],
        Field(
            description="sizes of more disks, by the directory that each one is mounted at; they can only grow",
            examples=[{"/var/log": 2}],
        ),
    ] = {}
    addresses: Annotated[
        dict[str, IPv4Address],
        Field(min_length=1, description="address in each network; the lowest one belongs to the first network card"),
    ]
    node_id: Annotated[
        int | None, Field(ge=1, le=255, description="NDB node id; the build chooses one if absent", examples=[3])
    ] = None

    @field_validator("addresses")
    @classmethod
    def _in_one_order(cls, value: dict[str, IPv4Address]) -> dict[str, IPv4Address]:
        """Sort by address: the order of keys has no meaning, and formatters change it."""
        return dict(sorted(value.items(), key=lambda item: item[1]))

    def __hash__(self) -> int:
        return hash(self.name)  # the dict of addresses cannot be hashed


class AptSource(Section):
    """An apt repository and its signing key; a flat repository if it has no `suite` and `components`."""

    url: Annotated[Url, Field(description="address of the repository")]
    key_url: Annotated[Url, Field(description="address of the repository's signing key")]
    key_sha256: Annotated[
        str | None,
        Field(
            pattern=r"^([0-9a-f]{64}|file:/.+)$",
            description="SHA-256 of the key, or file:PATH of a list of them; if absent, the first build pins the key",
        ),
    ] = None
    suite: Annotated[str, Field(description="suite; `/` for a flat repository")] = "/"
    components: Annotated[
        tuple[str, ...], Field(description="components of the suite; none for a flat repository")
    ] = ()

    @property
    def index_url(self) -> str:
        """The address of the folder with `InRelease`, without a final slash (sources.list(5))."""
        folder = self.suite.removeprefix("./") if self.suite.endswith("/") else f"dists/{self.suite}"
        return f"{str(self.url).rstrip('/')}/{folder.strip('/')}".rstrip("/")

    @model_validator(mode="after")
    def _is_protected(self) -> Self:
        """Root installs these packages: an attacker who replaces the key on its way controls the machines."""
        if self.key_url.scheme == "http" and self.key_sha256 is None:
            raise ValueError(
                'expected an https URL as key_url, or key_sha256 = "DIGEST" beside it: over http, the key can be '
                "replaced on its way. `curl KEY_URL | sha256sum` prints the digest"
            )
        return self


class Manifest(Section):
    """A Kubernetes manifest; the build rejects one with another digest."""

    url: Annotated[Url, Field(description="address of the manifest")]
    sha256: Annotated[Sha256, Field(description="SHA-256 of the manifest")]


class Cni(Section):
    """The Pod network plugin; the design document names none."""

    name: Annotated[Literal["flannel"], Field(description="name of the plugin")]
    version: Annotated[str, Field(description="version of the plugin; `manifest` decides which one is installed")]
    manifest: Annotated[Manifest, Field(description="manifest of that version")]


class Containerd(Section):
    """The container runtime as the package `containerd.io`, in place of Debian's own."""

    version: Annotated[
        str, Field(pattern=r"^2\.\d+$", description="minor version; apt installs no other one", examples=["2.3"])
    ]
    packages: Annotated[AptSource, Field(description="apt repository of `containerd.io`")]


class Kubernetes(Section):
    """The kubeadm cluster."""

    version: Annotated[str, Field(pattern=r"^1\.\d+$", description="minor version of Kubernetes")]
    control_plane_endpoint: Annotated[
        NameOrAddress,
        Field(
            description="where all nodes reach the Kubernetes API: the name of a control-plane node, or a free address "
            "that one of the control-plane nodes has at a time"
        ),
    ]
    pod_subnet: Annotated[IPv4Network, Field(description="addresses of Pods")]
    service_subnet: Annotated[IPv4Network, Field(description="addresses of Services")]
    packages: Annotated[AptSource, Field(description="apt repository of kubeadm, kubelet and kubectl")]
    containerd: Annotated[Containerd | None, Field(description="container runtime; Debian's own if absent")] = None
    image_tags: Annotated[
        dict[Literal["etcd", "dns"], Annotated[str, Field(pattern=r"^\w[\w.-]*$")]],
        Field(
            description="tags of the images of etcd and CoreDNS in a new cluster; kubeadm's own if those are newer",
            examples=[{"etcd": "3.6.17-0"}],
        ),
    ] = {}
    registry_mirror: Annotated[
        Url | None, Field(description="registry that nodes pull all images from; the images' own registries if absent")
    ] = None
    ignored_preflight_checks: Annotated[
        tuple[str, ...], Field(description="checks of `kubeadm` whose errors are ignored")
    ] = ()
    kubelet: Annotated[dict[str, JsonValue], Field(description="more fields of KubeletConfiguration")] = {}
    controller_manager: Annotated[
        dict[Annotated[str, Field(pattern=r"^[a-z]+(-[a-z]+)*$")], str],
        Field(
            description="more flags of kube-controller-manager, without the dashes in front",
            examples=[{"node-monitor-grace-period": "16s"}],
        ),
    ] = {}
    sysctls: Annotated[
        dict[Annotated[str, Field(pattern=r"^[a-z]+(\.[a-z0-9_-]+)+$")], int],
        Field(
            description="more kernel settings of all nodes; after a setting is removed here, it stays on the nodes",
            examples=[{"net.netfilter.nf_conntrack_tcp_timeout_syn_sent": 3}],
        ),
    ] = {}
    cni: Annotated[Cni, Field(description="Pod network plugin")]

    @property
    def virtual_address(self) -> IPv4Address | None:
        """The endpoint, if it is an address and no machine's name."""
        return IPv4Address(self.control_plane_endpoint) if "." in self.control_plane_endpoint else None

    @field_validator("control_plane_endpoint")
    @classmethod
    def _is_an_address_where_it_has_dots(cls, value: str) -> str:
        if "." in value:
            IPv4Address(value)
        return value


class MetalLb(Section):
    """MetalLB and its address pool."""

    version: Annotated[str, Field(description="version of MetalLB; `manifest` decides which one is installed")]
    manifest: Annotated[Manifest, Field(description="manifest of that version")]
    pool: Annotated[Name, Field(description="name of the IPAddressPool")]
    range: Annotated[Range, Field(description="addresses that MetalLB can assign, `FIRST-LAST`")]
    advertisement: Annotated[Name, Field(description="name of the L2Advertisement")]


class Ndb(Section):
    """MySQL NDB Cluster."""

    packages: Annotated[AptSource, Field(description="apt repository of MySQL NDB Cluster")]
    sql_address: Annotated[
        IPv4Address | None,
        Field(
            description="free address at which the site reaches the database; one of the SQL nodes has it at a time. "
            "Needed for more than one SQL node",
            examples=["172.31.0.119"],
        ),
    ] = None
    default_storage_engine: Annotated[
        Literal["ndbcluster", "InnoDB"], Field(description="engine of tables that name none, such as WordPress's")
    ]
    replicas: Annotated[
        int, Field(ge=1, le=4, description="copies of all data; the number of data nodes must be a multiple of it")
    ]
    data_memory_mib: Annotated[int, Field(ge=64, description="memory for data on each data node (`DataMemory`)")]
    heartbeat_interval_ms: Annotated[
        int,
        Field(
            ge=100,
            description="interval of heartbeats between data nodes; after four missed ones, a node counts as failed",
        ),
    ]
    parameters: Annotated[
        dict[Annotated[str, Field(pattern=r"^[A-Z][A-Za-z]+$")], str],
        Field(description="more parameters of [ndbd default]"),
    ] = {}


class Nfs(Section):
    """The export of the file server, for the Kubernetes nodes and `clients`."""

    export: Annotated[str, Field(pattern=r"^(/[\w.-]+)+$", description="exported directory")]
    clients: Annotated[
        tuple[IPv4Network, ...],
        Field(description="more clients besides the Kubernetes nodes", examples=[["172.31.0.9/32"]]),
    ] = ()
    root_squash: Annotated[
        bool,
        Field(
            description="whether the server treats root of a client as the user `nobody`; set `false` for the official "
            "image of WordPress, which copies its files as root"
        ),
    ] = True

    @field_validator("clients", mode="before")
    @classmethod
    def _is_a_list(cls, value: Any) -> Any:
        """Earlier versions expected one network, and exported to all machines in it."""
        if isinstance(value, str):
            LOG.warning(
                "nfs.clients should be a list; Kubernetes nodes are clients anyway, so you can remove this line"
            )
            return [value]
        return value


class WordPress(Section):
    """The WordPress site, its database account and its administrator."""

    replicas: Annotated[int, Field(ge=1, description="number of WordPress Pods")]
    image: Annotated[str, Field(description="container image of WordPress")]
    database: Annotated[str, Field(pattern=r"^[\w$-]{1,64}$", description="name of the database")]
    database_user: Annotated[str, Field(description="MySQL user of the site")]
    database_clients: Annotated[
        str,
        Field(description="hosts from which that user can log in, as MySQL writes them: `172.31.0.%`, or a network"),
    ]
    database_password: Annotated[SecretRef, Field(description="password of that user")]
    vip: Annotated[IPv4Address, Field(description="virtual IP address of the site (VIP), from `metallb.range`")]
    vip_clients: Annotated[
        tuple[IPv4Network, ...],
        Field(description="networks that can reach the VIP; all if empty", examples=[["172.31.0.0/24"]]),
    ] = ()
    internet_access: Annotated[
        bool,
        Field(
            description="whether the site can reach the Internet, such as api.wordpress.org for updates",
            examples=[False],
        ),
    ] = True
    title: Annotated[str, Field(min_length=1, description="title of the site")]
    admin_user: Annotated[str, Field(pattern=r"^[A-Za-z0-9_.@-]{1,60}$", description="login name of the administrator")]
    admin_email: Annotated[Email, Field(description="the administrator's e-mail address")]
    admin_password: Annotated[SecretRef, Field(description="the administrator's password")]

    @field_validator("database")
    @classmethod
    def _is_not_a_schema_of_mysql(cls, value: str) -> str:
        if value.lower() in MYSQL_SCHEMAS:
            raise ValueError("is a schema of MySQL itself; expected another name")
        return value

    @field_validator("database_user")
    @classmethod
    def _is_not_an_account_of_mysql(cls, value: str) -> str:
        """A build drops the user's accounts for other hosts. An empty name is MySQL's anonymous account."""
        if value in ("root", "") or value.startswith("mysql."):
            raise ValueError("is an account of MySQL itself; expected another name")
        return value

    @field_validator("database_clients")
    @classmethod
    def _is_a_network_where_it_has_a_mask(cls, value: str) -> str:
        if "/" in value:
            IPv4Network(value)
        return value


class Mail(Section):
    """The SMTP server through which the site sends e-mail."""

    host: Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9.-]*$", description="its name or IPv4 address")]
    port: Annotated[Port, Field(description="its port; usually 465 with `tls`", examples=[465])] = 587
    security: Annotated[
        Literal["starttls", "tls", "none"],
        Field(description="how the connection is encrypted; the certificate is always verified", examples=["tls"]),
    ] = "starttls"
    user: Annotated[str | None, Field(min_length=1, description="login name; no login if absent")] = None
    password: Annotated[SecretRef | None, Field(description="its password, or an app password")] = None
    sender: Annotated[Email, Field(description="address that e-mails come from; the server must permit it")]
    ca: Annotated[str | None, Field(description="CA file for the server's certificate; the image's CAs if absent")] = (
        None
    )

    @model_validator(mode="after")
    def _has_a_safe_login(self) -> Self:
        if (self.user is None) is not (self.password is None):
            raise ValueError("expected both user and password, or neither")
        if self.password and self.security == "none":
            raise ValueError('the password would travel unencrypted; set security to "starttls" or "tls"')
        return self


class Period(StrEnum):
    """How often backups are made, and how old ones are thinned out."""

    HOURLY = "hourly"
    DAILY = "daily"
    WEEKLY = "weekly"
    MONTHLY = "monthly"


Keep = Annotated[
    dict[Period, Annotated[int, Field(ge=1)]],
    Field(
        min_length=1,
        description="how many backups are kept: the last one of so many days, weeks and so on",
        examples=[{"daily": 30}],
    ),
]


class Backup(Section):
    """Backups of the site's database and files, encrypted by restic, on a machine outside of the target."""

    repository: Annotated[
        str,
        Field(
            pattern=r"^\S+$",
            description="restic's repository, such as `s3:https://HOST/BUCKET`, `sftp:USER@HOST:/FOLDER`",
        ),
    ]
    password: Annotated[
        SecretRef, Field(description="password that encrypts the backups; they are lost without it, so keep a copy")
    ]
    variables: Annotated[
        dict[Annotated[str, Field(pattern=r"^[A-Z][A-Z0-9_]*$")], SecretRef],
        Field(
            description="restic's environment variables for the login to the repository",
            examples=[{"AWS_ACCESS_KEY_ID": "env:BACKUP_KEY_ID", "AWS_SECRET_ACCESS_KEY": "env:BACKUP_KEY"}],
        ),
    ] = {}
    private_key: Annotated[
        SecretRef | None,
        Field(description="SSH key for the login to an `sftp:` repository", examples=["file:~/.ssh/backup"]),
    ] = None
    host_key: Annotated[
        str | None,
        Field(
            pattern=HOST_KEY,
            description="host key of an `sftp:` repository's machine: type and key, as `ssh-keyscan -t ed25519 HOST` "
            "prints them after the name",
            examples=["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"],
        ),
    ] = None
    every: Annotated[Period, Field(description="how often a backup is made", examples=["hourly"])] = Period.DAILY
    keep: Keep = {Period.DAILY: 7, Period.WEEKLY: 4, Period.MONTHLY: 12}

    @field_validator("repository")
    @classmethod
    def _has_no_password(cls, value: str) -> str:
        if re.search(r"://[^/@]*:[^/]*@", value):
            raise ValueError(
                "has a password, which certificates and errors would show; remove USER:PASSWORD@ here, and set "
                "backup.variables.RESTIC_REPOSITORY to env:NAME or file:PATH with the whole address"
            )
        return value

    @model_validator(mode="after")
    def _has_keys_for_sftp(self) -> Self:
        is_sftp = self.repository.startswith("sftp:")
        if any((key is not None) is not is_sftp for key in (self.private_key, self.host_key)):
            raise ValueError("expected private_key and host_key for an sftp: repository, and neither for another one")
        return self


class MachineBackups(Section):
    """Backups of whole machines, made by a job of Proxmox VE."""

    storage: Annotated[
        str,
        Field(
            pattern=r"^[A-Za-z][\w.-]*$",
            description="storage for backups, away from the machines' disks; its content types must include `backup`",
        ),
    ]
    schedule: Annotated[
        str,
        Field(
            pattern=rf"^({WEEKDAY}((,|\.\.){WEEKDAY})* )?([01]?\d|2[0-3]):[0-5]\d$",
            description="time of the backups on the host's clock, after the days of the week if not every day",
            examples=["mon..fri 22:00"],
        ),
    ] = "02:30"
    keep: Keep = {Period.DAILY: 7, Period.WEEKLY: 4}


class Helm(Section):
    """Helm on the first control-plane node, and its chart repositories."""

    packages: Annotated[AptSource, Field(description="apt repository of Helm")]
    repositories: Annotated[dict[Name, Url], Field(description="addresses of chart repositories, by name")]


class Google(Section):
    """Google as a second login method: an OAuth client from the Google Cloud console.

    Cloudflare's API returns no secrets, so a build does not notice a new secret alone: create a new client with it.
    """

    client_id: Annotated[
        str, Field(min_length=1, description="ID of the OAuth client", examples=["1234.apps.googleusercontent.com"])
    ]
    client_secret: Annotated[
        SecretRef, Field(description="secret of the OAuth client", examples=["env:HAPROOF_GOOGLE_SECRET"])
    ]


class OtpInbox(Section):
    """A test inbox: `GET URL/ADDRESS` with the bearer token returns the e-mails to that address."""

    url: Annotated[Url, Field(description="address of the test inbox")]
    token: Annotated[SecretRef, Field(description="bearer token for it")]
    ages: Annotated[
        bool,
        Field(description="whether `POST URL/ADDRESS` with `older_s` makes its PINs older; an emulated service only"),
    ] = False


class Imap(Section):
    """A mailbox that receives the PINs. haproof reads it over TLS, and changes nothing in it."""

    host: Annotated[Host, Field(description="IMAP server", examples=["imap.example.org"])]
    port: Annotated[Port, Field(description="its port for IMAP over TLS; STARTTLS is not used", examples=[993])] = 993
    user: Annotated[str, Field(min_length=1, description="login name", examples=["editor@example.org"])]
    password: Annotated[
        SecretRef, Field(description="its password, or an app password", examples=["env:HAPROOF_IMAP_PASSWORD"])
    ]
    ca: Annotated[
        str | None,
        Field(description="CA file for the server's certificate; the system's CAs if absent", examples=["mail-ca.pem"]),
    ] = None
    folders: Annotated[
        tuple[Annotated[str, Field(pattern=r"^[^\x00-\x1f]+$")], ...],
        Field(min_length=1, description="folders in which Cloudflare's e-mails arrive", examples=[["INBOX", "Junk"]]),
    ] = ("INBOX",)


class OutsideHost(Section):
    """An SSH server of yours outside the target's networks; it must allow TCP forwarding. No command runs on it."""

    host: Annotated[Host, Field(description="name or address of the server", examples=["vps.example.org"])]
    port: Annotated[Port, Field(description="its SSH port", examples=[22])] = 22
    user: Annotated[str, Field(pattern=r"^\w[\w.@-]*$", description="login name", examples=["debian"])]
    private_key: Annotated[
        SecretRef, Field(description="private key, always as `file:PATH`", examples=["file:~/.ssh/id_ed25519"])
    ]
    host_key: Annotated[
        str,
        Field(
            pattern=HOST_KEY,
            description="type and key, as `ssh-keyscan -t ed25519 HOST` prints them after the name",
            examples=["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl"],
        ),
    ]

    @field_validator("private_key")
    @classmethod
    def _is_a_file(cls, value: SecretRef) -> SecretRef:
        return _require_file(value)


class Edge(Section):
    """The public host, its Cloudflare tunnel to the VIP, and who can log in to the administration."""

    public_host: Annotated[HostName, Field(description="host name of the site on the Internet")]
    former_hosts: Annotated[
        tuple[HostName, ...],
        Field(description="earlier names of the site that still work", examples=[["old.example.org"]]),
    ] = ()
    account_id: Annotated[str, Field(pattern=r"^[0-9a-f]{32}$", description="ID of the Cloudflare account")]
    zone_id: Annotated[str, Field(pattern=r"^[0-9a-f]{32}$", description="ID of the domain's zone at Cloudflare")]
    api_token: Annotated[SecretRef, Field(description="API token for Cloudflare")]
    api_url: Annotated[Url | None, Field(description="Cloudflare's API, with /client/v4; the real one if absent")] = (
        None
    )
    ca: Annotated[str | None, Field(description="CA file for the API and the public host")] = None
    resolve: Annotated[IPv4Address | None, Field(description="address of the public hosts, as in curl's --resolve")] = (
        None
    )
    proxy: Annotated[
        Url | None,
        Field(description="HTTP proxy outside the target's networks, through which tests reach the public host"),
    ] = None
    outside: Annotated[
        OutsideHost | None,
        Field(description="where tests look for a way round the tunnel from; from `proxy` if absent"),
    ] = None
    router_addresses: Annotated[
        tuple[IPv4Address, ...],
        Field(
            description="public addresses of the router before the machines; no service may respond there",
            examples=[["203.0.113.7"]],
        ),
    ] = ()
    failover_s: Annotated[
        float,
        Field(
            gt=0,
            allow_inf_nan=False,
            description="how long Cloudflare may still send requests to a lost tunnel machine; it documents no limit",
            examples=[30],
        ),
    ] = 14
    packages: Annotated[AptSource, Field(description="apt repository of cloudflared")]
    admin_emails: Annotated[
        tuple[Email, ...], Field(description="e-mail addresses that can open the administration")
    ] = ()
    admin_domains: Annotated[
        tuple[HostName, ...],
        Field(description="e-mail domains whose users can open the administration", examples=[["example.org"]]),
    ] = ()
    session_duration: Annotated[
        str,
        Field(
            pattern=r"^[1-9]\d*[mh]$",
            description="time until an administrator must log in again, in minutes (`30m`) or hours (`24h`)",
        ),
    ] = "24h"
    public_forms: Annotated[
        bool,
        Field(description="whether visitors reach the paths below /wp-admin that public forms use (hosting.md)"),
    ] = False
    google: Annotated[Google | None, Field(description="login with Google; only logins by PIN if absent")] = None
    imap: Annotated[
        Imap | None, Field(description="mailbox of the first of `admin_emails`, from which tests read PINs")
    ] = None
    typed_pins: Annotated[
        bool, Field(description="whether a person types the PINs at the terminal, if `imap` is absent", examples=[True])
    ] = False
    mailbox: Annotated[
        OtpInbox | None, Field(description="test inbox for PINs, if neither `imap` nor `typed_pins` is set")
    ] = None
    unauthorised_email: Annotated[
        Email | None,
        Field(
            description="another address of yours that is not authorised, and whose e-mails arrive in the same mailbox"
        ),
    ] = None


NO_EDGE = "the environment has no [edge], so the site has no public host"


class Chaos(Section):
    """Whether drills may reboot, stop or break machines of this target, and their limits."""

    allowed: Annotated[bool, Field(description="whether drills and other disruptive tests may run at all")] = False
    machines_down_max: Annotated[
        int, Field(ge=0, description="how many machines a drill may take down at the same time")
    ] = 1
    stop_after_s: Annotated[float, Field(gt=0, description="a drill stops when the site is down for longer")] = 60
    shared_hosts: Annotated[
        tuple[str, ...],
        Field(
            description="hosts that drills may switch off or empty although they have guests of others, or run haproof",
            examples=[["pve3"]],
        ),
    ] = ()
    manual_power: Annotated[
        bool,
        Field(description="whether a person at the terminal cuts the power of hosts without a `bmc`", examples=[True]),
    ] = False
    probes_per_second: Annotated[
        int,
        Field(
            ge=5,
            le=20,
            description="how often a drill requests the site; fewer probes leave a small host more processor time, and "
            "measure outages less precisely",
            examples=[10],
        ),
    ] = 20
    promises_s: Annotated[
        dict[str, dict[str, Annotated[float, Field(ge=0)]]],
        Field(
            description="stricter limits for downtime, by drill and service", examples=[{"worker-power": {"vip": 30}}]
        ),
    ] = {}


class Nightly(Section):
    """What `haproof night` does, and whom it tells. Times are those of the computer that runs it."""

    at: Annotated[str, Field(pattern=rf"^{hours.TIME}$", description="when each night starts", examples=["04:15"])] = (
        "03:00"
    )
    drill_hours: Annotated[
        str | None,
        Field(
            pattern=hours.PATTERN,
            description="when a night may run a drill, after the days if not every day; no drills if absent",
            examples=["sat,sun 02:00-05:00"],
        ),
    ] = None
    notify: Annotated[
        dict[Name, SecretRef],
        Field(description="Apprise URLs of receivers, by names of your choice", examples=[{"mail": "env:NOTIFY_URL"}]),
    ] = {}
    heartbeat: Annotated[
        SecretRef | None, Field(description="URL that each finished night requests", examples=["env:HEARTBEAT_URL"])
    ] = None
    metrics_file: Annotated[
        str | None,
        Field(
            pattern=r"^[/~].*\.prom$",
            description="file for the text collector of node_exporter",
            examples=["/var/lib/prometheus/node-exporter/haproof.prom"],
        ),
    ] = None
    keep_days: Annotated[
        int, Field(ge=1, le=3650, description="days for which all results of nights are kept", examples=[30])
    ] = 14

    @model_validator(mode="after")
    def _starts_within_its_hours(self) -> Self:
        if self.drill_hours and not hours.Hours.parse(self.drill_hours).includes(time.fromisoformat(self.at)):
            raise ValueError(f"nights start at {self.at}, outside drill_hours; expected `at` within them")
        return self


class Visit(StrEnum):
    """A visitor's journey; the last three need a login. `page` is one page without its images, scripts and styles."""

    PAGE = "page"
    READ = "read"
    SEARCH = "search"
    COMMENT = "comment"
    EDIT = "edit"
    PUBLISH = "publish"
    UPLOAD = "upload"


class Objective(Section):
    """The service level objective: the 95th percentile of response times, and the share of failed requests."""

    p95_ms: Annotated[float, Field(gt=0, description="95th percentile of response times")]
    failed_max: Annotated[float, Field(ge=0, lt=1, description="share of requests that may fail, from 0 to 1")] = 0.01


class Load(Section):
    """The traffic of load tests: the mix of visits, the think time between pages, and the objective."""

    objective: Annotated[
        Objective | None, Field(description="service level objective; if absent, load tests measure and do not judge")
    ] = None
    weights: Annotated[
        dict[Visit, Annotated[float, Field(ge=0)]],
        Field(min_length=1, description="how often each kind of visit happens, relative to the others"),
    ] = {Visit.READ: 1.0}
    think_s: Annotated[float, Field(ge=0, description="time that a visitor spends on a page")] = 0.0
    contact: Annotated[
        Contact,
        Field(
            description="e-mail address or URL in the User-Agent of load tests; wordpress.admin_email if empty",
            examples=["you@example.org"],
        ),
    ] = ""

    @field_validator("weights")
    @classmethod
    def _sends_somebody(cls, value: dict[Visit, float]) -> dict[Visit, float]:
        if not any(value.values()):
            raise ValueError("expected at least one weight above 0")
        return value


class Environment(Section):
    """A target: everything that one environment file describes."""

    format: Annotated[
        int,
        Field(ge=1, description="version of the file's format; haproof refuses a newer one than its own", examples=[3]),
    ] = FORMAT
    extends: Annotated[
        tuple[str, ...],
        Field(
            description="files whose settings this one changes: names of environments, or paths that end in `.toml`. A "
            "later one overrides an earlier one. Tables are merged, and machines with the same name",
            examples=[["seed"]],
        ),
    ] = ()
    without: Annotated[
        tuple[str, ...],
        Field(
            description="tables and machines of those files that this one leaves out",
            examples=[["edge", "srv-tunnel01"]],
        ),
    ] = ()
    name: Annotated[Name, Field(description="name of the environment; `--chaos` must repeat it")]
    hypervisor: Annotated[Hypervisor, Field(description="Proxmox VE")]
    ssh: Annotated[Ssh, Field(description="login to machines")]
    networks: Annotated[dict[str, Network], Field(min_length=1, description="networks of the machines, by name")]
    machines: Annotated[tuple[Machine, ...], Field(min_length=1, description="all machines")]
    kubernetes: Annotated[Kubernetes, Field(description="Kubernetes")]
    metallb: Annotated[MetalLb, Field(description="load balancer")]
    ndb: Annotated[Ndb, Field(description="database")]
    nfs: Annotated[Nfs, Field(description="file server")]
    wordpress: Annotated[WordPress, Field(description="the site")]
    page_cache: Annotated[
        PageCache | None, Field(description="if absent, WordPress renders each page for each request")
    ] = None
    mail: Annotated[Mail | None, Field(description="if absent, the site sends no e-mail without a plugin")] = None
    backup: Annotated[Backup | None, Field(description="if absent, no backups of the site are made")] = None
    machine_backups: Annotated[
        MachineBackups | None, Field(description="if absent, Proxmox VE makes no backups of the machines")
    ] = None
    helm: Annotated[Helm | None, Field(description="if absent, Helm is not installed")] = None
    edge: Annotated[Edge | None, Field(description="if absent, the site is only at its virtual address")] = None
    chaos: Annotated[Chaos, Field(description="limits of drills")] = Chaos()
    nightly: Annotated[Nightly, Field(description="nightly tests and their messages")] = Nightly()
    load: Annotated[Load, Field(description="traffic of load tests")] = Load()

    @field_validator("machines")
    @classmethod
    def _in_one_order(cls, value: tuple[Machine, ...]) -> tuple[Machine, ...]:
        """Sort by VM id: the order in the file has no meaning."""
        return tuple(sorted(value, key=lambda machine: machine.vmid))

    @property
    def public_side(self) -> Edge:
        """`edge`, for code that needs one; raises ValueError if there is none."""
        if self.edge is None:
            raise ValueError(NO_EDGE)
        return self.edge

    @property
    def emulated_components(self) -> tuple[str, ...]:
        """The emulated components, a sentence each, for the certificate."""
        sentences = []
        if self.hypervisor.provider:
            sentences.append(f"Proxmox VE is emulated by “{self.hypervisor.provider}”.")
            if self.hypervisor.hosts:
                sentences.append("So are its hosts, their power and storage, and the timers of Proxmox HA.")
            if self.wordpress.internet_access:
                sentences.append("wordpress.org and its updates are emulated.")
        if self.edge and self.edge.api_url:
            sentences.append("Cloudflare is emulated.")
            if len(self.with_role(Role.TUNNEL)) > 1:
                sentences.append("The failover time between tunnel machines is the emulator's, not Cloudflare's.")
        return tuple(sentences)

    _identity: str = PrivateAttr("")
    _former: bool = PrivateAttr(False)

    def identified(self, identity: str, *, former: bool = False) -> "Environment":
        """The same environment, with the id of its target (see `provisioning.target.identity`).

        `former`: an earlier version built the target, and tagged its objects with the environment's name.
        """
        copy = self.model_copy()
        copy._identity, copy._former = identity, former
        return copy

    @property
    def identity(self) -> str:
        """The id of the target; the environment's name until `identified`."""
        return self._identity or self.name

    @property
    def tag(self) -> str:
        """Marks all objects of this target: a tag of machines, a part of the name of objects at Cloudflare."""
        return f"haproof-{self.identity}"

    @property
    def former_tag(self) -> str:
        """The tag that an earlier version gave to objects of this target; otherwise the same as `tag`."""
        return f"haproof-{self.name}" if self._former else self.tag

    def with_role(self, *roles: Role) -> tuple[Machine, ...]:
        """Machines of any of `roles`, by VM id."""
        return tuple(machine for machine in self.machines if machine.role in roles)

    @property
    def virtual_addresses(self) -> dict[Role, IPv4Address]:
        """Addresses that one machine of a role has at a time; keepalived moves them if it fails."""
        addresses = {Role.CONTROL_PLANE: self.kubernetes.virtual_address, Role.NDB_SQL: self.ndb.sql_address}
        return {role: address for role, address in addresses.items() if address}

    @property
    def service_address(self) -> IPv4Address:
        """The address that MetalLB announces. No page cache is between it and WordPress."""
        return self.page_cache.origin if self.page_cache else self.wordpress.vip

    @property
    def cache_machines(self) -> tuple[Machine, ...]:
        """The machines with a page cache. One of them has `wordpress.vip` at a time; keepalived moves it."""
        return self.with_role(Role.TUNNEL) if self.page_cache else ()

    @property
    def first_control_plane(self) -> Machine:
        """The control-plane node that the endpoint names; if the endpoint is an address, the first one."""
        nodes = self.with_role(Role.CONTROL_PLANE)
        return next((node for node in nodes if node.name == self.kubernetes.control_plane_endpoint), nodes[0])

    @property
    def api_address(self) -> IPv4Address:
        """The address at which nodes and the runner (the computer that runs haproof) reach the Kubernetes API."""
        return self.kubernetes.virtual_address or self.address(self.first_control_plane)

    @property
    def sql_address(self) -> IPv4Address:
        """The address at which the site reaches its database."""
        worker, node = self.with_role(Role.WORKER)[0], self.with_role(Role.NDB_SQL)[0]
        return self.ndb.sql_address or self.address_from(worker, node)

    def address_from(self, machine: Machine, other: Machine) -> IPv4Address:
        """The address at which `machine` reaches `other`: in a shared network, else the first one of `other`."""
        shared = [address for network, address in other.addresses.items() if network in machine.addresses]
        return shared[0] if shared else self.address(other)

    @property
    def cluster_machines(self) -> tuple[Machine, ...]:
        """The Kubernetes nodes, control planes first."""
        return self.with_role(Role.CONTROL_PLANE) + self.with_role(Role.WORKER)

    def machine(self, name: str) -> Machine:
        """The machine called `name`; raises KeyError."""
        return {machine.name: machine for machine in self.machines}[name]

    def address(self, machine: Machine) -> IPv4Address:
        """The first address of `machine`, at which the runner and other nodes reach it."""
        return next(iter(machine.addresses.values()))

    def interfaces(self, machine: Machine) -> tuple[IPv4Interface, ...]:
        """The addresses of `machine` with their prefix lengths, net0 first."""
        return tuple(
            IPv4Interface(f"{address}/{self.networks[network].cidr.prefixlen}")
            for network, address in machine.addresses.items()
        )
