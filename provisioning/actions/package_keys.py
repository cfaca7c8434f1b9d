"""Warns of apt keys that expire soon, and stops a build that needs one that apt refuses before it creates machines."""

import logging
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial

import requests

from common.errors import ActionFailed
from environments.model import AptSource, Environment, Machine
from environments.roles import Role
from provisioning.actions.preparation import NodesPrepared
from provisioning.nodes.texts import UPDATE_PACKAGE_LIST
from provisioning.openpgp import explain_sqv_refusal, read_expiry, read_signing_time
from provisioning.target.survey import NDB_ROLES

LOG = logging.getLogger(__name__)
NOTICE = timedelta(days=30)
DEBIAN_WITH_SQV = 13  # from this release on, apt accepts what a key signed before it expired
WITHOUT_KEY = "without it, no machine can be added, replaced or restored; running ones go on"


@dataclass(frozen=True)
class UsedSource:
    """An apt source: its name in plans, its section in the environment file, and the machines that install from it."""

    name: str
    section: str
    source: AptSource
    machines: tuple[Machine, ...] = ()
    debian: int = 12  # the release on these machines

    def outlives(self, expiry: datetime) -> bool:
        """Whether apt accepts the source after its key's `expiry`. If this computer cannot read it, apt decides."""
        if self.debian < DEBIAN_WITH_SQV:
            return False
        signed = read_signing_time(self._download_index())
        return signed is None or signed < expiry

    def explain_refusal(self, key: str) -> str:
        """Why apt refuses the source with `key` whatever the date; empty if it does not, or if that is unknown."""
        reason = explain_sqv_refusal(self._download_index(), key) if self.debian >= DEBIAN_WITH_SQV else ""
        return reason and f"Debian {self.debian} refuses {self.source.index_url}: {reason}"

    def _download_index(self) -> str:
        try:
            return requests.get(f"{self.source.index_url}/InRelease", timeout=15).text
        except requests.RequestException:
            return ""

    def describe(self, expiry: datetime, now: datetime) -> str:
        """When the key expires."""
        return f"the apt key of {self.name} {'expired' if expiry <= now else 'expires'} on {expiry:%Y-%m-%d %H:%M} UTC"

    @property
    def remedy(self) -> str:
        """What the owner can do about an expiry."""
        digest = ", and set key_sha256 to its SHA-256" if self.source.key_sha256 else ""
        where = "it may be that of a newer release, or come to the same address"
        if self.debian >= DEBIAN_WITH_SQV:
            where = "it must have been renewed before the source was last signed"
        return (
            f"set {self.section}.packages.key_url to a renewed key from its publisher{digest}\n"
            f"  ({where})\n"
            f"  key_url: {self.source.key_url}"
        )

    def refuse(self, expiry: datetime, now: datetime, machines: Sequence[Machine]) -> ActionFailed:
        """The error for machines that cannot get their packages."""
        names = ", ".join(machine.name for machine in machines)
        return ActionFailed(
            f"{self.describe(expiry, now)}, and no machine was created\n"
            f"  its packages are needed on {names}\n  {self.remedy}"
        )

    def require_accepted(self, key: str, machines: Sequence[Machine]) -> None:
        """Raise ActionFailed if `machines` need the source, and `explain_refusal` has a reason."""
        if machines and (reason := self.explain_refusal(key)):
            names = ", ".join(machine.name for machine in machines)
            raise ActionFailed(
                f"{reason}\n  no machine was created; its packages are needed on {names}\n"
                f"  {self.section}.packages.key_url: {self.source.key_url}"
            )


def list_sources(environment: Environment) -> Iterator[UsedSource]:
    """The apt sources of the environment file."""
    used = partial(UsedSource, debian=environment.hypervisor.template.debian)
    yield used("Kubernetes", "kubernetes", environment.kubernetes.packages, tuple(environment.cluster_machines))
    if runtime := environment.kubernetes.containerd:
        yield used("containerd", "kubernetes.containerd", runtime.packages, tuple(environment.cluster_machines))
    roles = (*NDB_ROLES, Role.NFS) if environment.backup else NDB_ROLES  # the file server runs mysqldump
    yield used("MySQL", "ndb", environment.ndb.packages, environment.with_role(*roles))
    if environment.helm:
        yield used("Helm", "helm", environment.helm.packages, (environment.first_control_plane,))
    if environment.edge:
        yield used("cloudflared", "edge", environment.edge.packages, environment.with_role(Role.TUNNEL))


def require_valid_key(source: UsedSource, key: str, machine: Machine) -> None:
    """Raise ActionFailed if apt would refuse a source that a new machine needs because of its `key`."""
    source.require_accepted(key, [machine])
    expiry, now = read_expiry(key), datetime.now(UTC)
    if expiry and expiry <= now and not source.outlives(expiry):
        raise source.refuse(expiry, now, [machine])


@dataclass(frozen=True)
class PackageKeysChecked:
    """Checks the expiry dates of the keys that `prepared` gives to its machines.

    apt needs a key only to fetch the source's list of packages: a machine that has this list is not affected.
    """

    prepared: NodesPrepared
    read_clock: Callable[[], datetime] = lambda: datetime.now(UTC)
    name: str = "package keys checked"

    def pending(self) -> Sequence[str]:
        """No lines; raises ActionFailed if the build needs a key that apt refuses, and logs a warning for others."""
        now, keys = self.read_clock(), self.prepared.package_keys
        for source in list_sources(self.prepared.environment):
            key = keys[source.name.lower()]
            if reason := source.explain_refusal(key):
                source.require_accepted(key, self._list_blocked(source))
                LOG.warning("%s\n  %s", reason, WITHOUT_KEY)
            elif (expiry := read_expiry(key)) and expiry - now <= NOTICE:
                self._check_expiry(source, expiry, now)
        return []

    def _check_expiry(self, source: UsedSource, expiry: datetime, now: datetime) -> None:
        advice = f"{WITHOUT_KEY}\n  {source.remedy}"
        if source.debian >= DEBIAN_WITH_SQV and (now < expiry or source.outlives(expiry)):
            # No remedy: a key that was renewed after the last signature would break the source.
            advice = f"Debian {source.debian} still installs what was signed before, so keep this key"
        elif expiry <= now and (machines := self._list_blocked(source)):
            raise source.refuse(expiry, now, machines)
        LOG.warning("%s\n  %s", source.describe(expiry, now), advice)

    def apply(self) -> None:
        """Do nothing: there are no pending lines."""

    def _list_blocked(self, source: UsedSource) -> list[Machine]:
        """The machines that are new, or that would fetch the list of the source."""
        survey = self.prepared.survey
        survey.running()  # updates `vms`
        machines = [machine for machine in self.prepared.machines if machine in source.machines]
        if new := [machine for machine in machines if machine.vmid not in survey.vms]:
            return new
        plan, update = self.prepared.pending(), UPDATE_PACKAGE_LIST.format(source.name)
        return [machine for machine in machines if f"{machine.name}: {update}" in plan]
