"""What both kinds of environment file have: that of a target that haproof builds, and that of an existing site."""

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address
from typing import Protocol

from environments.model import Backup, Chaos, Machine, Nightly, Ssh
from environments.sections.hypervisor import ClusterHost
from environments.sections.storage import Nfs


class Hosts(Protocol):
    """What both kinds of [hypervisor] say about the hosts of Proxmox VE."""

    @property
    def hosts(self) -> Mapping[str, ClusterHost]:
        """Those that drills may hit, by their names."""

    @property
    def shared_storage(self) -> str | None:
        """None if haproof has given no machine to Proxmox HA."""


class Target(Protocol):
    """An `Environment` or an `ExistingSite`. For code that serves both, mypy checks what that code reads."""

    @property
    def name(self) -> str:
        """What `--chaos` must repeat."""

    @property
    def machines(self) -> Sequence[Machine]:
        """Declared or discovered."""

    @property
    def chaos(self) -> Chaos:
        """The limits of drills."""

    @property
    def nightly(self) -> Nightly:
        """The settings of nights."""

    @property
    def backup(self) -> Backup | None:
        """None if haproof makes no backups of it."""

    @property
    def nfs(self) -> Nfs | None:
        """None if haproof has not placed the site's files."""

    @property
    def hypervisor(self) -> Hosts | None:
        """None if haproof cannot reach one."""

    @property
    def ssh(self) -> Ssh | None:
        """None if haproof cannot log in to its machines."""

    @property
    def edge(self) -> object:
        """None if it has no public visitors."""

    @property
    def tag(self) -> str:
        """The tag of its VMs."""

    def address(self, machine: Machine) -> IPv4Address:
        """The address at which this computer reaches a machine."""


def get_hosts(target: Target) -> Mapping[str, ClusterHost]:
    """The hosts that its file declares."""
    return target.hypervisor.hosts if target.hypervisor else {}
