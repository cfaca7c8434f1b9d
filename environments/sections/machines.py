"""`[[machines]]`, their `[networks]`, and the login by `[ssh]`."""

from ipaddress import IPv4Address, IPv4Network
from typing import Annotated

from pydantic import Field, field_validator

from environments.roles import Role
from environments.secret import SecretRef
from environments.sections.base import Section
from environments.sections.values import Name, require_file

# No disk can be mounted at other directories: the system needs them before it mounts disks, or they belong to packages.
DiskDirectory = Annotated[str, Field(pattern=r"^/(var|srv|mnt|opt|home)(/[\w.-]+)*$")]


class Ssh(Section):
    """The SSH login to machines. In a build, cloud-init authorises the public key of `private_key` for `user`."""

    user: Annotated[Name, Field(description="login name on all machines")]
    private_key: Annotated[SecretRef, Field(description="private key; only the form `file:PATH` is accepted here")]

    @field_validator("private_key")
    @classmethod
    def _is_a_file(cls, value: SecretRef) -> SecretRef:
        return require_file(value)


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
            description="DNS servers of machines whose lowest address is in this network; if empty, they use the "
            "hypervisor's DNS servers",
            examples=[["172.31.0.1"]],
        ),
    ] = ()


class Machine(Section):
    """One virtual machine."""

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
            description="share of CPU time on a busy host, relative to other machines; if absent, Proxmox VE uses 100",
        ),
    ] = None
    memory_mib: Annotated[int, Field(ge=256, description="memory")] = 4096
    disk_gib: Annotated[int, Field(ge=2, description="size of the disk", examples=[40])] = 20
    disks_gib: Annotated[
        dict[DiskDirectory, Annotated[int, Field(ge=1)]],
        Field(
            description="sizes of additional disks, by mount point; a disk can only grow",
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
