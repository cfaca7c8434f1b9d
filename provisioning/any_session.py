"""What the sessions of both kinds of target have. Importing this module loads no client."""

from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import Field
from typing import TYPE_CHECKING, Any, ClassVar, Protocol

if TYPE_CHECKING:
    from clients.kubeconfig import ClusterWriter, Item
    from clients.local_state import State
    from clients.proxmox import ProxmoxClient
    from clients.ssh import Shell
    from environments.model import Environment
    from environments.site import ExistingSite
    from environments.target import Target
    from provisioning.session import Session

ONLY_BUILT = "this fault is only for targets that haproof builds"


class AnySession(Protocol):
    """A `Session` or a `SiteSession`. `dataclasses.replace` can set `limit_s` and `read_only` of both."""

    __dataclass_fields__: ClassVar[dict[str, Field[Any]]]

    @property
    def environment(self) -> "Environment | ExistingSite":
        """The target's file."""

    @property
    def state(self) -> "State":
        """What this computer stores about the target."""

    @property
    def shell(self) -> "Shell[Target]":
        """Commands on the machines; raises Unreachable if the file has no login."""

    @property
    def hypervisor(self) -> "ProxmoxClient":
        """A client of the Proxmox VE API; raises HypervisorError if the file names none."""

    @property
    def writer(self) -> "ClusterWriter":
        """The client for drains; raises ActionFailed and ClusterUnreadable."""

    @property
    def drain_timeout_s(self) -> float:
        """A drain that takes longer has failed."""

    @property
    def discovered_versions(self) -> Mapping[str, str]:
        """By component; empty for a built target, whose versions must be read from its machines."""

    def list_drainable_nodes(self) -> "Sequence[Item]":
        """The nodes that may have the mark of a drain; raises ClusterUnreadable."""

    def require_built(self) -> "Session":
        """The same session, with the clients that only a built target has; raises ActionFailed for an existing site."""

    def locked(self, doing: str, *, writes: bool = True, force: bool = False) -> AbstractContextManager[bool]:
        """Lock out other runs; yields False if another run has the lock. Raises EnvironmentLocked."""
