"""Opens a site that exists already: reads its file, and discovers its parts or recalls them."""

import hashlib
import os
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NoReturn

from pydantic import ValidationError

from clients.kubeconfig import SYSTEM_NAMESPACE, ClusterReader, ClusterUnreadable, ClusterWriter, Item
from clients.local_state import State, base
from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import HypervisorError, RetryPolicy
from clients.ssh import NO_LOGIN, Shell, Unreachable
from common import atomic_file
from common.command import spell
from common.errors import ActionFailed, naming_path
from common.provider_interface import import_provider
from environments.load import EnvironmentInvalid, find_environment, is_existing_site, load_site, require_site_files
from environments.site import KEY, ExistingSite
from environments.validation import InvalidSetting
from existing.cluster.discovery import discover
from existing.cluster.facts import SiteFacts
from existing.cluster.machines import SiteUnclear
from provisioning.any_session import ONLY_BUILT
from provisioning.session import Session, open_session

DISCOVERY_TIMEOUT_S = 15.0  # of each request
ORIGIN = "origin"  # a file in the state of a cluster, with its context and server
MALFORMED = (LookupError, TypeError, ValueError, AttributeError)  # of objects that are not as their schemas say


@dataclass(frozen=True)
class SiteSession:
    """A site with clients for its parts; the first five fields are those of a `Session`.

    `drilled` has the machines that faults of this run have hit. If the cluster is not the recorded one,
    `mismatch` says so, and nothing may be changed. A measurement turns `repeats_reads` off.
    """

    environment: ExistingSite
    state: State
    limit_s: float | None = None
    read_only: bool = False
    restored: None = None
    site: ExistingSite = field(kw_only=True)
    facts: SiteFacts = field(kw_only=True)
    drilled: set[str] = field(default_factory=set, kw_only=True, compare=False)
    mismatch: str = field(default="", kw_only=True)
    repeats_reads: bool = field(default=True, kw_only=True)

    @classmethod
    def of(cls, site: ExistingSite, facts: SiteFacts) -> "SiteSession":
        """The session of a site with these parts."""
        site = site.with_machines(facts.machines)
        if not (facts.is_wordpress or site.site.probe):  # any status 200 is then a response of the application
            site = site.model_copy(update={"site": site.site.model_copy(update={"probe": "/"})})
        return cls(site, _get_state(facts.identity), site=site, facts=facts)

    @property
    def reader(self) -> ClusterReader:
        """Reads its Kubernetes API, by the context in which it was discovered."""
        timeout_s = self.limit_s or DISCOVERY_TIMEOUT_S
        return _connect(self.facts.pin_context(self.site), timeout_s, repeats=self.repeats_reads)

    @property
    def writer(self) -> ClusterWriter:
        """Changes its cluster; raises ClusterUnreadable with `read_only`, and for another cluster."""
        if self.read_only:
            raise ClusterUnreadable("this run may only read the cluster")
        self.require_same_cluster()
        reader = self.reader
        return ClusterWriter(reader.kubeconfig, reader.context, reader.folder, reader.timeout_s, reader.repeats)

    @property
    def drain_timeout_s(self) -> float:
        """As the file sets it."""
        return self.site.chaos.drain_timeout_s

    @property
    def discovered_versions(self) -> Mapping[str, str]:
        """Those of Kubernetes and of the site's image."""
        return {self.facts.distribution: self.facts.version, "image of the site": self.facts.image}

    def list_drainable_nodes(self) -> Sequence[Item]:
        """All nodes; raises ClusterUnreadable."""
        return self.reader.list_all("nodes")

    def require_built(self) -> NoReturn:
        """Raises ActionFailed."""
        raise ActionFailed(ONLY_BUILT)

    def require_same_cluster(self) -> None:
        """Raise ClusterUnreadable unless the kubeconfig leads to the recorded cluster now."""
        if self.mismatch:
            raise ClusterUnreadable(self.mismatch)
        if (reader := self.reader).read(SYSTEM_NAMESPACE)["metadata"]["uid"] != self.facts.identity:
            raise ClusterUnreadable(f"the API at {reader.server} is no longer that of the cluster {self.facts.origin}")

    def read_facts(self) -> SiteFacts:
        """`facts`, with the parts and timers of this moment: each drill moves Pods. Raises ClusterUnreadable."""
        try:
            now = discover(self.site, self.reader, None)
        except SiteUnclear as error:
            raise ClusterUnreadable(str(error)) from error
        moving = ("parts", "timers", "announcements", "unknowns", "possible_needs", "registries", "down", "scheduler")
        return self.facts.model_copy(update={name: getattr(now, name) for name in moving})

    @property
    def shell(self) -> Shell[ExistingSite]:
        """Commands on its machines; raises Unreachable without [ssh]."""
        if not self.site.ssh:
            raise Unreachable(NO_LOGIN)
        return Shell(self.site, self.state, self.limit_s)

    @property
    def hypervisor(self) -> ProxmoxClient:
        """A client of its Proxmox VE API; raises HypervisorError without [hypervisor]."""
        if not self.site.hypervisor:
            raise HypervisorError("the environment file has no [hypervisor]")
        node = self.facts.hypervisor_node
        policy = RetryPolicy(response_timeout_s=self.limit_s, retry_timeout_s=0) if self.limit_s else None
        client = ProxmoxClient(self.site.hypervisor.describe(node), policy, read_only=self.read_only)
        if remote_vmid := next((m.vmid for m in self.facts.machines if m.vmid and m.host != node), None):
            client.host_of(remote_vmid)  # now it knows the host of each VM
        return client

    @contextmanager
    def locked(self, doing: str, *, writes: bool = True, force: bool = False) -> Iterator[bool]:
        """Lock out this user's runs on this computer; nothing is written to the site. Raises EnvironmentLocked."""
        with self.state.locked(doing):
            yield True


def recall_any(name_or_file: str) -> Session | SiteSession:
    """Open either kind of target for undoing its faults, without asking its Kubernetes API."""
    return open_site(name_or_file, recall=True) if is_existing_site(name_or_file) else open_session(name_or_file)


def open_site(
    name_or_file: str,
    *,
    start: bool = True,
    recall: bool = False,
    timeout_s: float = DISCOVERY_TIMEOUT_S,
    only_recorded: bool = False,
) -> SiteSession:
    """Read the file and discover the site; raises EnvironmentInvalid and ProviderError.

    With `recall`, and while a fault is pending, what the last run stored is used, and the cluster is not asked. The
    first cluster is recorded. Another one is an error with `only_recorded`, and otherwise a session with a `mismatch`.
    """
    path, site = _load(name_or_file, start=start)
    if (known := recall_site(site)) and (recall or known.state.journal_file.exists()):
        return known
    with _report_errors(path):
        reader = _connect(site, timeout_s)
        mismatch = _explain_mismatch(site, path, name_or_file, reader)
    if mismatch and only_recorded:
        raise EnvironmentInvalid(path, [InvalidSetting(KEY, mismatch)])
    try:
        session = SiteSession.of(site, _discover(site, path, reader))
    except EnvironmentInvalid as error:
        if mismatch:  # that is why the site is not there
            raise EnvironmentInvalid(path, [InvalidSetting(KEY, mismatch)]) from error
        raise
    if not mismatch:
        _record(session, path)
    return replace(session, mismatch=mismatch)


def accept_cluster(name_or_file: str) -> SiteSession:
    """Record the cluster to which the kubeconfig leads now; raises EnvironmentInvalid and ProviderError."""
    if not is_existing_site(str(path := find_environment(name_or_file))):
        raise EnvironmentInvalid(path, [InvalidSetting(KEY, "missing; this command is only for existing sites")])
    path, site = _load(name_or_file, start=True)
    session = SiteSession.of(site, _discover(site, path, _connect(site, DISCOVERY_TIMEOUT_S)))
    for identity in _list_recorded(site, path) - {session.facts.identity}:
        if _get_state(identity).journal_file.exists():
            heal = spell(f"haproof heal --env {shlex.quote(name_or_file)}")
            message = f"a drill has left a fault in the recorded cluster; first undo it: {heal}"
            raise EnvironmentInvalid(path, [InvalidSetting(KEY, message)])
    _record(session, path)
    return session


def _load(name_or_file: str, *, start: bool) -> tuple[Path, ExistingSite]:
    path = find_environment(name_or_file)
    site = load_site(path)
    if site.hypervisor and site.hypervisor.provider:
        package = import_provider(site.hypervisor.provider)
        (package.enter if start else package.enter_running)(**site.hypervisor.provider_options)
    require_site_files(site, path)
    return path, site


def _list_places(site: ExistingSite, path: Path) -> tuple[str, str]:
    """A cluster is recorded for the site, and for its file: an edit of that does not accept another cluster."""
    return site.place, hashlib.sha256(os.fsencode(path.resolve())).hexdigest()[:12]


def _list_recorded(site: ExistingSite, path: Path) -> set[str]:
    return set(map(State.identity_at, _list_places(site, path))) - {""}


def _record(session: SiteSession, path: Path) -> None:
    file, facts = _get_facts_file(session.site, session.state), session.facts.model_dump_json()
    with naming_path(session.state.folder):
        atomic_file.write_bytes(file, facts.encode(), 0o600, is_shared=True)
    (session.state.folder / ORIGIN).write_text(session.facts.origin, encoding="utf-8")
    for place in _list_places(session.site, path):
        State.keep_identity(place, session.facts.identity)


def _explain_mismatch(site: ExistingSite, path: Path, name_or_file: str, reader: ClusterReader) -> str:
    """Empty if the reader's cluster is the recorded one, or if none is recorded."""
    if not (others := _list_recorded(site, path) - {reader.read(SYSTEM_NAMESPACE)["metadata"]["uid"]}):
        return ""
    file = _get_state(min(others)).folder / ORIGIN
    recorded = f" ({file.read_text(encoding='utf-8')})" if file.exists() else ""
    return (
        f"it leads to another cluster ({reader.context_name} at {reader.server}) than the recorded one{recorded}. "
        f"Set `context` in the file, or accept this cluster: "
        f"{spell(f'haproof accept-cluster --env {shlex.quote(name_or_file)}')}"
    )


def recall_site(site: ExistingSite) -> SiteSession | None:
    """The site as the last run has discovered it; None if none has."""
    if not (identity := State.identity_at(site.place)):
        return None
    try:
        stored = _get_facts_file(site, _get_state(identity)).read_bytes()
        return SiteSession.of(site, SiteFacts.model_validate_json(stored))
    except (FileNotFoundError, ValidationError):
        return None


def _get_state(identity: str) -> State:
    return State.of(f"site-{identity}")


def _get_facts_file(site: ExistingSite, state: State) -> Path:
    return state.folder / f"facts-{site.place}.json"


def _connect(site: ExistingSite, timeout_s: float, *, repeats: bool = True) -> ClusterReader:
    folder = base() / "keys"
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    for copy in filter(Path.is_file, folder.iterdir()):  # earlier versions left keys here
        copy.unlink(missing_ok=True)
    return ClusterReader(site.kubeconfig_file, site.context, folder, timeout_s, repeats)


def _connect_hypervisor(site: ExistingSite, path: Path, timeout_s: float) -> ProxmoxClient | None:
    if not site.hypervisor:
        return None
    policy = RetryPolicy(response_timeout_s=timeout_s, retry_timeout_s=0)
    with _report_errors(path):
        node = next(iter(ProxmoxClient(site.hypervisor.describe(""), policy).nodes()), "")
        return ProxmoxClient(site.hypervisor.describe(node), policy, read_only=True)


def _discover(site: ExistingSite, path: Path, reader: ClusterReader) -> SiteFacts:
    hypervisor = _connect_hypervisor(site, path, reader.timeout_s)
    with _report_errors(path):
        return discover(site.model_copy(update={"context": reader.context_name}), reader, hypervisor)


@contextmanager
def _report_errors(path: Path) -> Iterator[None]:
    """As errors of the file, each at the key that leads there."""
    try:
        yield
    except SiteUnclear as error:
        raise EnvironmentInvalid(path, [InvalidSetting(error.key, error.message, error.lines)]) from error
    except (ClusterUnreadable, HypervisorError) as error:
        key = KEY if isinstance(error, OSError) else "hypervisor"
        raise EnvironmentInvalid(path, [InvalidSetting(key, str(error))]) from error
    except MALFORMED as error:
        raise EnvironmentInvalid(path, [InvalidSetting(KEY, explain_malformed(error))]) from error


def explain_malformed(error: Exception) -> str:
    """For one of MALFORMED."""
    return f"its API returned something that haproof cannot read ({type(error).__name__}: {error})"
