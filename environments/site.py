"""The second kind of environment file: a site that exists already. The key `kubeconfig` makes a file one."""

import hashlib
import os
import re
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, ClassVar, Literal, Self
from urllib.parse import urlsplit

from pydantic import Field, HttpUrl, PrivateAttr, field_validator, model_validator

from common.formats import FORMAT
from environments.model import Chaos, Hypervisor, Load, Machine, Name, Nightly, Section, Ssh, Url
from environments.roles import Role
from environments.secret import SecretRef
from environments.sections.hypervisor import ApiUrl, ClusterHost

KEY = "kubeconfig"
OTHER: Literal["other"] = "other"  # the role of a machine that Kubernetes does not know
SSH_PORT = 22
NEVER_BUILT = (
    "makes this the file of a site that exists already: this command is only for targets that haproof builds. "
    "Use `haproof check` or `haproof certify`"
)
VolumeName = Annotated[str, Field(pattern=r"^[\w-]+/[\w.-]+/[\w.-]+$")]
ServiceName = Annotated[str, Field(pattern=r"^[\w-]+/[\w.-]+$")]


class Site(Section):
    """Where visitors reach the site, and the user who writes during drills."""

    url: Annotated[Url, Field(description="address of the front page")]
    ca: Annotated[str | None, Field(description="CA file for the site's certificate; the system's CAs if absent")] = (
        None
    )
    user: Annotated[str | None, Field(min_length=1, description="a WordPress author made for drills")] = None
    application_password: Annotated[SecretRef | None, Field(description="an application password of `user`")] = None
    password: Annotated[
        SecretRef | None, Field(description="the login password of `user`, for a site without HTTPS")
    ] = None
    workload: Annotated[
        str | None,
        Field(description="the site's workload as `NAMESPACE/deployment/NAME`, if haproof cannot find it from `url`"),
    ] = None
    database: Annotated[
        str | None, Field(pattern=r"^[\w.:\[\]-]+$", description="host of the database, if the Pods do not show it")
    ] = None
    probe: Annotated[
        str | None,
        Field(
            pattern=r"^/[!-~]*$",
            description="for applications other than WordPress: a path to request instead of pages",
        ),
    ] = None

    @field_validator("url", mode="before")
    @classmethod
    def _has_a_scheme(cls, value: object) -> object:
        if isinstance(value, str) and re.fullmatch(r"[\w.-]+(:\d+)?(/[\w./-]*)?", value):
            raise ValueError(f"has no scheme; write https://{value}")
        return value

    @field_validator("url")
    @classmethod
    def _is_plain(cls, value: HttpUrl) -> HttpUrl:
        if value.username or value.password or value.query or value.fragment:
            raise ValueError("expected the address of the front page, without a login or a query")
        return value

    @field_validator("workload")
    @classmethod
    def _names_a_workload(cls, value: str) -> str:
        if value.count("/") != 2 or value.split("/")[1] not in ("deployment", "statefulset"):
            raise ValueError("expected NAMESPACE/deployment/NAME or NAMESPACE/statefulset/NAME")
        return value

    @model_validator(mode="after")
    def _has_a_whole_login(self) -> Self:
        if bool(self.user) != bool(self.application_password) + bool(self.password):
            raise ValueError("expected user with either application_password or password, or none of them")
        if self.application_password and self.url.scheme != "https":
            raise ValueError("WordPress accepts application passwords over HTTPS only; use password instead")
        if self.user and self.probe:
            raise ValueError("probe is for other applications than WordPress, and user for WordPress; remove one")
        return self

    @property
    def base(self) -> str:
        """`url` without a slash at its end."""
        return str(self.url).rstrip("/")

    @property
    def origin(self) -> str:
        """Scheme, host and port of `url`."""
        return urlsplit(self.base)._replace(path="").geturl()


class SiteHypervisor(Section):
    """The Proxmox VE that runs the machines; for power cuts."""

    api_url: Annotated[ApiUrl, Field(description="address of the API; without a port, 8006 is used")]
    token_id: Annotated[str, Field(pattern=r"^[^@!\s]+@[^@!\s]+![^@!\s]+$", description="`USER@REALM!NAME`")]
    token: Annotated[SecretRef, Field(description="the API token's value")]
    ca: Annotated[str | None, Field(description="CA file for the API's certificate")] = None
    tag: Annotated[
        str | None,
        Field(
            pattern=r"^haproof-[a-z0-9_.-]+$",
            description="tag that a VM needs before drills may hit it; `haproof-NAME` if absent",
        ),
    ] = None
    provider: Annotated[str | None, Field(description="Python package that starts the hypervisor")] = None
    provider_options: Annotated[dict[str, str], Field(description="options of the provider")] = {}  # noqa: RUF012
    hosts: Annotated[dict[str, ClusterHost], Field(description="hosts whose power drills may cut")] = {}  # noqa: RUF012
    shared_storage: ClassVar[None] = None

    def describe(self, node: str) -> Hypervisor:
        """What a client of the API needs; requests that are about no guest go to `node`."""
        return Hypervisor.model_construct(  # the other keys are for builds
            api_url=self.api_url, token_id=self.token_id, token=self.token, ca=self.ca, node=node, hosts=self.hosts
        )


class SiteChaos(Chaos):
    """The limits of drills, and how to tell that databases and storage are healthy."""

    accepted_risks: Annotated[
        tuple[str, ...], Field(description="risks that drills may take; a refused drill prints the names")
    ] = ()
    health_command: Annotated[
        str | None,
        Field(
            pattern=r"^\s*[^\s\x00][^\x00]*$",
            description="shell command that succeeds while all databases and storage are healthy",
        ),
    ] = None
    settle_s: Annotated[
        float | None,
        Field(gt=0, le=86400, description="least time between two drills, so that databases and storage can catch up"),
    ] = None
    drain: Annotated[bool, Field(description="whether certifications and nightly runs also drain each node")] = False
    drain_timeout_s: Annotated[float, Field(ge=1, le=3600, description="a drain that takes longer has failed")] = 180

    @field_validator("accepted_risks")
    @classmethod
    def _name_risks(cls, values: tuple[str, ...]) -> tuple[str, ...]:
        if not all(re.fullmatch(r"(data|degraded|runner):[\w./-]+", value) for value in values):
            raise ValueError("expected risks as a refused drill names them, such as data:blog/db")
        return values


class SiteMachine(Machine):
    """A machine that was discovered. `vmid` is 0 unless drills may cut its power; `no_vm` then says why.

    While it runs, it accepts or refuses connections at `port`. `is_barred`: a VM that drills must leave alone.
    """

    name: str
    vmid: int = 0
    role: Role | Literal["other"]  # type: ignore[assignment]
    port: int = SSH_PORT
    no_vm: str = ""
    is_barred: bool = False

    def __hash__(self) -> int:
        return hash(self.name)


class ExistingSite(Section):
    """A site that haproof did not build. Its `machines` are empty until they are discovered."""

    format: Annotated[int, Field(ge=1, description="version of the file's format")] = FORMAT
    extends: Annotated[tuple[str, ...], Field(description="files whose settings this file inherits")] = ()
    without: Annotated[tuple[str, ...], Field(description="inherited tables to leave out")] = ()
    name: Annotated[Name, Field(description="name of the environment; `--chaos` must repeat it")]
    kubeconfig: Annotated[str, Field(pattern=r"^[^\x00]+$", description="file with the login to the cluster")]
    context: Annotated[str | None, Field(description="context in the kubeconfig; the current context if absent")] = None
    site: Annotated[Site, Field(description="the site")]
    other_machines: Annotated[
        dict[Name, IPv4Address],
        Field(description="machines outside Kubernetes that the site needs, as `NAME = ADDRESS`"),
    ] = {}  # noqa: RUF012 - Pydantic copies it
    virtual_addresses: Annotated[
        tuple[str, ...],
        Field(
            description="virtual addresses or names of the database or of NFS, which move between the site's machines"
        ),
    ] = ()
    shared_volumes: Annotated[
        tuple[str, ...], Field(description="the site's hostPath volumes that are the same network mount on all nodes")
    ] = ()
    disposable_volumes: Annotated[
        tuple[VolumeName, ...], Field(description="volumes whose content may be lost, as `NAMESPACE/WORKLOAD/VOLUME`")
    ] = ()
    multi_writer_volumes: Annotated[
        tuple[VolumeName, ...], Field(description="volumes that several Pods may write, as `NAMESPACE/WORKLOAD/VOLUME`")
    ] = ()
    optional_services: Annotated[
        tuple[ServiceName, ...],
        Field(description="Services or workloads that the site does not need, as `NAMESPACE/NAME`"),
    ] = ()
    watch: Annotated[
        tuple[Url, ...], Field(max_length=20, description="other applications, whose outages drills also measure")
    ] = ()
    hypervisor: Annotated[SiteHypervisor | None, Field(description="Proxmox VE, for power cuts")] = None
    ssh: Annotated[Ssh | None, Field(description="SSH login, for cutting machines off the network")] = None
    chaos: Annotated[SiteChaos, Field(description="limits of drills")] = SiteChaos()
    load: Annotated[Load, Field(description="traffic and objective of load tests")] = Load()
    nightly: Annotated[Nightly, Field(description="nightly tests and their messages")] = Nightly()
    backup: ClassVar[None] = None
    nfs: ClassVar[None] = None
    _machines: tuple[SiteMachine, ...] = PrivateAttr(())

    @field_validator("watch")
    @classmethod
    def _have_no_secret(cls, urls: tuple[HttpUrl, ...]) -> tuple[HttpUrl, ...]:
        if any(url.username or url.password or url.query for url in urls):
            raise ValueError("expected addresses without a login or a query: reports show them")
        return tuple(dict.fromkeys(urls))

    def with_machines(self, machines: tuple[SiteMachine, ...]) -> Self:
        """The same site, with the machines that were discovered."""
        copy = self.model_copy()
        copy._machines = machines
        return copy

    @property
    def machines(self) -> tuple[SiteMachine, ...]:
        """Control-plane nodes, workers, and `other_machines`."""
        return self._machines

    @property
    def edge(self) -> Site:
        """The way of public visitors to the site."""
        return self.site

    @property
    def tag(self) -> str:
        """Drills cut the power of VMs with this tag only."""
        return (self.hypervisor.tag if self.hypervisor else None) or f"haproof-{self.name}"

    @property
    def kubeconfig_file(self) -> Path:
        """`kubeconfig` as an absolute path."""
        return Path(os.path.expanduser(self.kubeconfig)).absolute()

    @property
    def place(self) -> str:
        """A short digest by which the runner remembers the site while its cluster does not respond."""
        return hashlib.sha256(f"{self.name} {self.site.url} {self.context}".encode()).hexdigest()[:12]

    @property
    def emulated_components(self) -> tuple[str, ...]:
        """The emulated components, a sentence each, for the certificate."""
        provider = self.hypervisor.provider if self.hypervisor else None
        return (f"Proxmox VE is emulated by “{provider}”.",) if provider else ()

    def address(self, machine: Machine) -> IPv4Address:
        """The address at which the runner reaches `machine`."""
        return next(iter(machine.addresses.values()))
