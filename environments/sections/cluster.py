"""`[kubernetes]`, `[metallb]` and `[helm]`."""

from ipaddress import IPv4Address, IPv4Network
from typing import Annotated, Any, Literal

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, JsonValue, field_validator

from environments.sections.base import Section
from environments.sections.downloads import AptSource, Manifest
from environments.sections.values import Name, Url

NameOrAddress = Annotated[str, Field(pattern=r"^([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?|\d{1,3}(\.\d{1,3}){3})$")]


class Cni(Section):
    """The Pod network plugin."""

    name: Annotated[Literal["flannel"], Field(description="name of the plugin")]
    version: Annotated[
        str, Field(description="version of the plugin; only `manifest` decides which version is installed")
    ]
    manifest: Annotated[Manifest, Field(description="manifest of that version")]


class Containerd(Section):
    """The container runtime as the package `containerd.io`, in place of Debian's own."""

    version: Annotated[
        str, Field(pattern=r"^2\.\d+$", description="minor version; apt is held to this version", examples=["2.3"])
    ]
    packages: Annotated[AptSource, Field(description="apt repository of `containerd.io`")]


class Kubernetes(Section):
    """The kubeadm cluster."""

    version: Annotated[str, Field(pattern=r"^1\.\d+$", description="minor version of Kubernetes")]
    control_plane_endpoint: Annotated[
        NameOrAddress,
        Field(
            description="where all nodes reach the Kubernetes API: the name of a control-plane node, or an unused "
            "address, which then moves between the control-plane nodes"
        ),
    ]
    pod_subnet: Annotated[IPv4Network, Field(description="addresses of Pods")]
    service_subnet: Annotated[IPv4Network, Field(description="addresses of Services")]
    packages: Annotated[AptSource, Field(description="apt repository of kubeadm, kubelet and kubectl")]
    containerd: Annotated[Containerd | None, Field(description="container runtime; Debian's own if absent")] = None
    image_tags: Annotated[
        dict[Literal["etcd", "dns"], Annotated[str, Field(pattern=r"^\w[\w.-]*$")]],
        Field(
            description="image tags of etcd and CoreDNS for a new cluster; if kubeadm's default tags are newer, the "
            "build uses the defaults",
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
            description="more kernel settings for all nodes; removing a setting here does not remove it from the nodes",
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


class MetalLb(Section):
    """MetalLB and its address pool."""

    version: Annotated[str, Field(description="version of MetalLB; only `manifest` decides which version is installed")]
    manifest: Annotated[Manifest, Field(description="manifest of that version")]
    pool: Annotated[Name, Field(description="name of the IPAddressPool")]
    range: Annotated[Range, Field(description="addresses that MetalLB can assign, `FIRST-LAST`")]
    advertisement: Annotated[Name, Field(description="name of the L2Advertisement")]


class Helm(Section):
    """Helm on the first control-plane node, and its chart repositories."""

    packages: Annotated[AptSource, Field(description="apt repository of Helm")]
    repositories: Annotated[dict[Name, Url], Field(description="addresses of chart repositories, by name")]
