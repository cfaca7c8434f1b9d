"""`Environment`: a whole environment file, as a frozen Pydantic model.

Its tables, with the checks of single values, are in `environments.sections`; checks across values are in
`environments.validation`. Names of sizes end in their unit.
"""
# ruff: noqa: PLC0414 - other packages import tables from here

from ipaddress import IPv4Address, IPv4Interface
from typing import Annotated

from pydantic import Field, PrivateAttr, field_validator

from common.formats import FORMAT
from environments.roles import NAS_UNIT, ROLES, Role
from environments.sections.backup import Backup as Backup
from environments.sections.backup import MachineBackups as MachineBackups
from environments.sections.backup import Period as Period
from environments.sections.base import Section as Section
from environments.sections.chaos import Chaos as Chaos
from environments.sections.cluster import AddressRange as AddressRange
from environments.sections.cluster import Cni as Cni
from environments.sections.cluster import Helm, Kubernetes, MetalLb
from environments.sections.downloads import AptSource as AptSource
from environments.sections.downloads import Manifest as Manifest
from environments.sections.edge import NO_EDGE as NO_EDGE
from environments.sections.edge import Edge as Edge
from environments.sections.edge import Imap as Imap
from environments.sections.edge import OutsideHost as OutsideHost
from environments.sections.hypervisor import Bmc as Bmc
from environments.sections.hypervisor import Hypervisor as Hypervisor
from environments.sections.load import Contact as Contact
from environments.sections.load import Load as Load
from environments.sections.load import Objective as Objective
from environments.sections.load import Visit as Visit
from environments.sections.machines import Machine as Machine
from environments.sections.machines import Network as Network
from environments.sections.machines import Ssh as Ssh
from environments.sections.nightly import Nightly as Nightly
from environments.sections.page_cache import PageCache
from environments.sections.storage import Ndb, Nfs
from environments.sections.values import Name as Name
from environments.sections.values import Url as Url
from environments.sections.wordpress import Mail, WordPress


class Environment(Section):
    """A target: everything that one environment file describes."""

    format: Annotated[
        int,
        Field(
            ge=1,
            description="version of the file's format; haproof refuses a format that is newer than it knows",
            examples=[3],
        ),
    ] = FORMAT
    extends: Annotated[
        tuple[str, ...],
        Field(
            description="files whose settings this file inherits: names of environments, or paths that end in "
            "`.toml`. A later file overrides an earlier file. Tables are merged, and so are machines "
            "with the same name",
            examples=[["seed"]],
        ),
    ] = ()
    without: Annotated[
        tuple[str, ...],
        Field(
            description="inherited tables and machines to leave out. To run a site without backups, list `backup`, "
            "even if no inherited file has that table",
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
    nfs: Annotated[Nfs, Field(description="the site's files")]
    wordpress: Annotated[WordPress, Field(description="the site")]
    page_cache: Annotated[
        PageCache | None, Field(description="if absent, WordPress renders each page for each request")
    ] = None
    mail: Annotated[Mail | None, Field(description="if absent, the site sends no e-mail without a plugin")] = None
    backup: Annotated[
        Backup | None, Field(description="backups; if absent, `haproof check` fails, unless `without` lists `backup`")
    ] = None
    machine_backups: Annotated[
        MachineBackups | None, Field(description="if absent, Proxmox VE makes no backups of the machines")
    ] = None
    helm: Annotated[Helm | None, Field(description="if absent, Helm is not installed")] = None
    edge: Annotated[
        Edge | None, Field(description="Cloudflare; if absent, the site is reachable only at its virtual address")
    ] = None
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
            if self.nfs.server:
                sentences.append("The NAS is NFS-Ganesha on the same computer.")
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
    def nfs_address(self) -> IPv4Address:
        """The address from which the replicas mount the site's files."""
        return self.nfs.server or self.address_from(self.with_role(Role.WORKER)[0], self.with_role(Role.NFS)[0])

    def list_units(self, role: Role) -> tuple[tuple[str, ...], ...]:
        """`RoleSpec.units`; beside a NAS, the file server only mounts that."""
        return ((NAS_UNIT,),) if role is Role.NFS and self.nfs.server else ROLES[role].units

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
