"""The actions of a build, in their order."""

from collections.abc import Collection
from functools import partial

from clients.cloudflare import Account
from clients.kubernetes import Cluster
from clients.local_state import State
from clients.proxmox import ProxmoxClient
from clients.public import PublicHost
from clients.ssh import Shell
from environments.model import Environment
from environments.roles import Role
from provisioning.action import Action
from provisioning.actions.addons import (
    ApiReady,
    ClusterReady,
    DnsSpread,
    ManifestApplied,
    PoolDeclared,
    StrictArp,
    WorkersLabelled,
    configure_flannel,
    keep_address_steady,
)
from provisioning.actions.checkpoint import Saved
from provisioning.actions.containerd import ContainerdUpgraded
from provisioning.actions.control_plane import ControlPlaneConfigured
from provisioning.actions.drain import NodesUncordoned, has_one_worker
from provisioning.actions.indexes import IndexesAdded
from provisioning.actions.kubeadm import ControlPlaneInitialised, Kubeadm, NodesJoined, Progress
from provisioning.actions.kubelet import KubeletsConfigured
from provisioning.actions.machines import MachineContext, TemplateMade, list_creation_actions
from provisioning.actions.metallb_key import SpeakersShareKey
from provisioning.actions.name_servers import NameServersApplied
from provisioning.actions.ndb import NdbCluster, NdbStarted
from provisioning.actions.package_keys import PackageKeysChecked
from provisioning.actions.preparation import FormerAddressRemoved, NodesPrepared
from provisioning.actions.proxmox_ha import MachinesManaged
from provisioning.actions.restarts import MachinesRestarted
from provisioning.actions.retired import MachinesRemoved
from provisioning.actions.rolling import UNWATCHED, CommandsEnded, Rollout, Watch
from provisioning.actions.settings import SiteSettings
from provisioning.actions.site import SiteDeclared, SiteInstalled, SiteRunning
from provisioning.actions.sql_node import AccountsTidied, Database, DatabaseDeclared, SqlNodesRestarted
from provisioning.actions.system_updates import MachinesUpdated
from provisioning.actions.updates import SitePatched
from provisioning.actions.upgrade import KubernetesUpgraded
from provisioning.backup.declared import BackupsDeclared, BackupsStopped
from provisioning.backup.machines import MachineBackupsDeclared
from provisioning.backup.precaution import EndpointMoveBackedUp, FormerNodesBackedUp, Precaution
from provisioning.backup.rebuild import LocalTablesListed, RestoreBegun, RestoreRecord, SiteRestored, SiteSource
from provisioning.edge.connector import Connector
from provisioning.edge.detour import TunnelDetoured
from provisioning.edge.forms import FormsClosed, FormsOpened
from provisioning.edge.publish import AccessDeclared, ConnectorRunning, HostNamed, PublicHostReady, TunnelDeclared
from provisioning.images.repair import ImagesRepaired
from provisioning.nas.move import FilesPlaced
from provisioning.page_cache.address import AddressAtCaches, AddressAtMetalLb, CacheServiceDeclared
from provisioning.page_cache.leftovers import CachesRemoved
from provisioning.remote.needs import list_remote_errors
from provisioning.target.edits import EditsChecked
from provisioning.target.first_build import SiteBegun, SiteFinished
from provisioning.target.preflight import HypervisorFit
from provisioning.target.record import TargetRecorded
from provisioning.target.survey import Survey


class ClusterExists:
    """Whether the Kubernetes cluster exists; checked until it does, then cached."""

    def __init__(self, kubeadm: Kubeadm) -> None:
        self._kubeadm = kubeadm
        self._exists = False

    def __call__(self) -> bool:
        """True after `kubeadm init` has finished."""
        self._exists = self._exists or self._kubeadm.progress(self._kubeadm.first) is Progress.FINISHED
        return self._exists


def create_actions(
    environment: Environment,
    state: State,
    given_up: Collection[str] = (),
    restored: SiteSource | None = None,
    *,
    update: bool = False,
    watch: Watch = UNWATCHED,
) -> list[Action]:
    """All actions of a build; machines named in `given_up` may be rebuilt without their data.

    With `restored`, the new target gets that site instead of a new WordPress. With `update`, machines get the
    updates of their packages. `watch` follows the steps of these updates and of an upgrade.
    """
    hypervisor = ProxmoxClient(environment.hypervisor)
    shell = Shell(environment, state)
    machines = MachineContext(environment, environment.machines, hypervisor, shell)
    survey = Survey(environment, hypervisor, shell, frozenset(given_up), str(restored or ""))
    prepared = NodesPrepared(survey, environment.machines)
    kubeadm, database = Kubeadm(environment, shell), Database(environment, shell)
    cluster = Cluster(environment, shell, ClusterExists(kubeadm))
    account = Account(environment) if environment.edge else None
    ndb_cluster = NdbCluster(environment, shell)
    ndb = NdbStarted(ndb_cluster, survey.running, prepared.ndb_digest)
    api, ready, site = ApiReady(cluster), ClusterReady(cluster), SiteRunning(cluster)
    public: list[Action] = []
    if account:
        connectors = [Connector(shell, machine) for machine in environment.with_role(Role.TUNNEL)]
        public = [
            ConnectorRunning(account, connectors, survey.running),
            PublicHostReady(account, PublicHost.of(environment.public_side), cluster.exists),
        ]
    # These machines' configurations contain the addresses of removed machines until those have stopped. Then
    # MachinesRemoved applies this action, which deletes the addresses.
    cache_roles = (Role.TUNNEL, Role.WORKER) if environment.page_cache else ()
    guarded = (Role.NFS, Role.NDB_MANAGEMENT, Role.NDB_DATA)
    address_cleanup = NodesPrepared(
        survey, environment.with_role(*guarded, *environment.virtual_addresses, *cache_roles)
    )
    restore = RestoreRecord(restored, survey) if restored else None
    rollout = Rollout(survey, cluster, (ndb, api, ready, DnsSpread(cluster), ready, site, *public), watch)
    return [
        HypervisorFit(machines, list_other_errors=list_remote_errors),
        EditsChecked(survey, "file compared with the target", remarks=True),
        CommandsEnded(survey),
        PackageKeysChecked(prepared),
        TemplateMade(machines),
        *list_creation_actions(machines),
        # Again: a build has started all machines by now, so that it can also read their disks.
        EditsChecked(survey, "file compared with the disks"),
        NameServersApplied(survey),
        *((RestoreBegun(restore),) if restore else ()),
        prepared,
        FormerNodesBackedUp(survey),
        ImagesRepaired(survey),
        ndb,
        Saved(DatabaseDeclared(database, survey.running), database),
        ControlPlaneInitialised(kubeadm),
        api,
        EndpointMoveBackedUp(survey),
        ControlPlaneConfigured(kubeadm, cluster, survey.recorded),
        ManifestApplied(
            cluster,
            environment.kubernetes.cni.manifest,
            "pod network",
            partial(configure_flannel, pod_subnet=environment.kubernetes.pod_subnet),
        ),
        StrictArp(cluster),
        KubeletsConfigured(cluster, kubeadm, survey.recorded),
        NodesJoined(kubeadm, Role.CONTROL_PLANE, "control planes joined"),
        NodesJoined(kubeadm, Role.WORKER, "workers joined"),
        WorkersLabelled(cluster),
        MachinesRemoved(survey, cluster, (site,), address_cleanup),
        # The following actions wait for Pods that no other node can take.
        *((NodesUncordoned(cluster),) if has_one_worker(environment) else ()),
        DnsSpread(cluster),
        ManifestApplied(
            cluster,
            environment.metallb.manifest,
            "MetalLB",
            partial(keep_address_steady, cni=environment.kubernetes.cni),
        ),
        PoolDeclared(cluster),
        SpeakersShareKey(cluster),
        ready,
        *((TunnelDetoured(account, cluster),) if account else ()),
        FilesPlaced(survey, cluster, NodesPrepared(survey, environment.with_role(Role.NFS))),
        SiteBegun(survey),
        *((SiteRestored(restore, database), LocalTablesListed(restore, database)) if restore else ()),
        *((HostNamed(account), FormsClosed(account)) if account else ()),
        *(
            (CacheServiceDeclared(cluster), AddressAtCaches(survey, cluster), PoolDeclared(cluster, "pool narrowed"))
            if environment.page_cache
            else (AddressAtMetalLb(survey, cluster),)
        ),
        SiteDeclared(cluster, find_name_server=survey.find_name_server),
        site,
        SqlNodesRestarted(database, ndb_cluster, survey.running, prepared.ndb_digest),
        Saved(AccountsTidied(database, survey.running, lambda: survey.recorded("account")), database),
        Saved(SiteInstalled(cluster, database, find_site_evidence=survey.find_site_evidence), database),
        Saved(SiteSettings(environment, database, cluster.exists, survey.recorded), database),
        SitePatched(cluster, Precaution(survey)),
        SiteFinished(survey),
        *((AccessDeclared(account, state), FormsOpened(account), TunnelDeclared(account)) if account else ()),
        *(() if environment.page_cache else (CachesRemoved(survey, cluster),)),
        *public,
        BackupsDeclared(environment, environment.backup, shell, survey.running)
        if environment.backup
        else BackupsStopped(environment, shell, survey.running),
        MachineBackupsDeclared(environment, hypervisor),
        FormerAddressRemoved(survey),
        Saved(IndexesAdded(database, survey.running), database),
        MachinesRestarted(survey, cluster, rollout.recoveries),
        ContainerdUpgraded(rollout),
        KubernetesUpgraded(rollout, overwritten=(StrictArp(cluster),)),
        *((MachinesUpdated(rollout),) if update else ()),
        # Only now: Proxmox HA would start a machine that is half made.
        *((MachinesManaged(environment, hypervisor),) if environment.hypervisor.hosts else ()),
        TargetRecorded(survey),
    ]
