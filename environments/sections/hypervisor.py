"""`[hypervisor]`: Proxmox VE, its hosts, and the template of machines."""

import re
from typing import Annotated, Any
from urllib.parse import urlsplit

from pydantic import BeforeValidator, Field, HttpUrl, field_validator

from environments.secret import SecretRef
from environments.sections.base import Section
from environments.sections.values import Name, Url

NODE_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9-]{0,61}[A-Za-z0-9])?")  # of Proxmox VE
API_PORT = 8006  # of Proxmox VE


class Template(Section):
    """The VM template that machines are cloned from; the build creates it from `image_url`."""

    vmid: Annotated[int, Field(ge=100, le=999_999_999, description="VM id of the template")]
    name: Annotated[Name, Field(description="name of the template")]
    debian: Annotated[
        int,
        Field(
            ge=12,
            description="release of Debian in the image; a test checks that the nodes run this release",
            examples=[13],
        ),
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
            description="address of the controller; if it manages several systems, add the path of this host's system",
            examples=["https://192.0.2.21"],
        ),
    ]
    user: Annotated[str, Field(min_length=1, description="user that may switch the power", examples=["haproof"])]
    password: Annotated[SecretRef, Field(description="password of that user", examples=["env:BMC_PASSWORD"])]
    ca: Annotated[
        str | None,
        Field(
            description="file with the controller's certificate or CA; the system's CAs if absent", examples=["bmc.pem"]
        ),
    ] = None
    fingerprint: Annotated[
        str | None,
        Field(
            pattern=r"^([0-9a-fA-F]{2}:?){31}[0-9a-fA-F]{2}$",
            description="SHA-256 of the controller's certificate. haproof then accepts only that certificate, and "
            "ignores its name and `ca`",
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
    bmc: Annotated[
        Bmc | None, Field(description="management controller; if absent, only a person can cut the host's power")
    ] = None


class Hypervisor(Section):
    """The Proxmox VE node or cluster that runs the machines, and how to reach its API."""

    api_url: Annotated[ApiUrl, Field(description="address of the Proxmox VE API; without a port, 8006 is used")]
    node: Annotated[
        str,
        Field(
            min_length=1,
            description="name of the Proxmox VE node that has the template; without `hosts`, this node runs all "
            "machines",
        ),
    ]
    hosts: Annotated[
        dict[str, ClusterHost],
        Field(
            description="hosts of one cluster that run the machines, by node name; they must include `node` (hosts.md)"
        ),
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
