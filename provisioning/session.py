"""Opens an environment: reads the file, starts its hypervisor if that has a provider, and checks its secrets."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import ClassVar, NoReturn, Self

from kubernetes.client import V1Pod

from clients.kubernetes import Cluster
from clients.local_state import EnvironmentLocked, State
from clients.proxmox import ProxmoxClient
from clients.proxmox_transport import RetryPolicy
from clients.ssh import Shell
from common.errors import ActionFailed
from common.estimate import Durations
from common.provider_interface import ProviderError, import_provider
from common.statusline import LINE
from environments.load import EnvironmentInvalid, find_environment, load_environment, require_files
from environments.model import Environment, Machine
from provisioning.action import BuildFailed, NoConsent
from provisioning.actions.ndb import NdbCluster
from provisioning.actions.site import site_pods
from provisioning.actions.sql_node import Database
from provisioning.backup.rebuild import SiteSource, find_source
from provisioning.bringup import create_actions
from provisioning.build import BuildResult, Reporter, run_actions
from provisioning.consent import Ask, Consent, refuse
from provisioning.report import ProgressTracker
from provisioning.target.identity import identify_target
from provisioning.target.lock import TargetLock
from provisioning.target.survey import Survey

# Expected errors of a run; their messages say what to do.
EXPECTED_ERRORS = (
    EnvironmentInvalid,
    ActionFailed,
    BuildFailed,
    NoConsent,
    EnvironmentLocked,
    ProviderError,
    OSError,
)


@dataclass(frozen=True)
class Session:
    """An environment with clients for its parts.

    `limit_s` is the timeout of each command on a machine and each request to the hypervisor, without retries. With
    `read_only`, `hypervisor` refuses requests that change something. Builds restore the site `restored`.
    """

    environment: Environment
    state: State
    limit_s: float | None = None
    read_only: bool = False
    restored: SiteSource | None = None
    drain_timeout_s: ClassVar[float] = 0.0
    discovered_versions: ClassVar[Mapping[str, str]] = {}

    @property
    def shell(self) -> Shell:
        """Commands on its machines."""
        return Shell(self.environment, self.state, self.limit_s)

    @property
    def cluster(self) -> Cluster:
        """A client of its Kubernetes API."""
        return Cluster(self.environment, self.shell)

    @property
    def ndb(self) -> NdbCluster:
        """Its database cluster."""
        return NdbCluster(self.environment, self.shell)

    @property
    def database(self) -> Database:
        """Its SQL node."""
        return Database(self.environment, self.shell)

    @property
    def hypervisor(self) -> ProxmoxClient:
        """A client of its Proxmox VE API."""
        retry_policy = RetryPolicy(response_timeout_s=self.limit_s, retry_timeout_s=0) if self.limit_s else None
        return ProxmoxClient(self.environment.hypervisor, retry_policy, read_only=self.read_only)

    @property
    def writer(self) -> NoReturn:
        """Raises ActionFailed."""
        raise ActionFailed("a drain is only for existing sites; the drill `update` drains the nodes of other targets")

    def list_drainable_nodes(self) -> tuple[()]:
        """No fault drains a node of a built target."""
        return ()

    def require_built(self) -> Self:
        """The session itself."""
        return self

    def list_replicas(self, machine: Machine) -> list[V1Pod]:
        """The site's Pods on a machine; raises ApiException."""
        return [pod for pod in site_pods(self.cluster) if pod.spec.node_name == machine.name]

    @contextmanager
    def locked(self, doing: str, *, writes: bool = True, force: bool = False) -> Iterator[bool]:
        """Lock the target, for all users and machines; see `TargetLock.held` for the options.

        Yields False if another run has the lock, which only `force` allows.

        Raises EnvironmentLocked and HypervisorError.
        """
        with (
            self.state.locked(doing) as holder,
            TargetLock(self.environment, holder).held(writes=writes, force=force) as alone,
        ):
            yield alone

    def build(
        self,
        reporter: Reporter,
        *,
        plan: bool = False,
        given_up: Collection[str] = (),
        ask: Ask = refuse,
        update: bool = False,
    ) -> BuildResult:
        """Build the target, or with `plan` only report what would change.

        Machines named in `given_up` are rebuilt without their data. `ask` is called before steps that interrupt
        visitors of a live site. With `update`, machines also get the updates of their packages.
        Raises BuildFailed, ActionFailed or NoConsent.
        """
        create = partial(create_actions, self.environment, self.state, given_up, self.restored, update=update)

        def planned(listener: Reporter) -> BuildResult:
            # With new actions, because actions cache what they read, and the build must read it later again.
            return run_actions(create(), listener, plan=True)

        if plan:
            return planned(reporter)
        steps = create()
        consent = Consent(Survey(self.environment, self.hypervisor, self.shell).may_have_visitors, planned, ask)
        tracked = ProgressTracker(reporter, [step.name for step in steps], Durations(self.state.durations))
        with LINE.showing(tracked.status):
            return run_actions(steps, tracked, check=consent.check)


def open_session(name_or_file: str, *, start: bool = True, restore: str = "") -> Session:
    """Read the environment file, start its provider if it has one, and identify the target.

    `restore` selects the site that builds restore (see `find_source`).
    Without `start`, a provider is not started: raises ProviderDown if it does not run. Also raises EnvironmentInvalid,
    ProviderError, HypervisorError and ActionFailed.
    """
    path = find_environment(name_or_file)
    environment = load_environment(path)
    if environment.hypervisor.provider:
        package = import_provider(environment.hypervisor.provider)
        enter = package.enter if start else package.enter_running
        enter(**environment.hypervisor.provider_options)
    require_files(environment, path)
    restored = find_source(environment, restore) if restore else None
    return Session(*identify_target(environment, restored.identity if restored else ""), restored=restored)
