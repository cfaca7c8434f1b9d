"""The action that installs and configures the software of machines, in the process `provisioning.nodes`."""

import hashlib
import json
import logging
import os
import subprocess
import sys
import threading
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from types import MappingProxyType

import requests

from clients.local_state import State
from clients.ssh import Shell
from common.atomic_file import write_json
from common.errors import ActionFailed, explain_request_error
from common.parallel import in_parallel
from environments.layout import PROBE_PATH
from environments.model import AptSource, Environment, Machine
from environments.placement import select_arbitrators
from environments.roles import Role
from provisioning.action import Interruption
from provisioning.actions.addons import name_flannel_image
from provisioning.actions.guest_agent import wait_for_agent
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.nodes.job import (
    AptSourceJob,
    ContainerdJob,
    HelmJob,
    Job,
    KubernetesJob,
    NdbJob,
    NdbMember,
    NfsJob,
    NodeJob,
    PageCacheJob,
    PreparationResult,
    VirtualAddressJob,
)
from provisioning.nodes.texts import START_GUEST_AGENT, digest, ndb_config
from provisioning.openpgp import armor_key, identify_key
from provisioning.target.disks import parse_disks
from provisioning.target.survey import NDB_ROLES, Survey

LOG = logging.getLogger(__name__)
TIMEOUT_S = 1200
SAVED_KEYS_LOCK = threading.RLock()  # keys are downloaded in parallel, and saved in one file
# Operations that interrupt visitors, with the operation that installs the package, the effect, and its seconds. If the
# same plan installs the package, nothing is interrupted.
RESTARTS = {
    "update the connector": ("install the connector", "no public host", 10),
    "write the unit of the connector": ("install the connector", "no public host", 10),
    "restart the connector": ("install the connector", "no public host", 10),
    "write the unit of the page cache": ("install the page cache", "no site", 15),
    "restart the page cache": ("install the page cache", "no site", 15),
}


def format_plan_lines(machine: str, changes: Sequence[str]) -> list[str]:
    """The plan lines for the operations that would change a machine."""
    plan = []
    for change in changes:
        installation, effect, seconds = RESTARTS.get(change, ("", "", 0))
        line = f"{machine}: {change}"
        plan.append(Interruption(line, effect, seconds) if installation and installation not in changes else line)
    return plan


@dataclass(frozen=True)
class NodesPrepared:
    """Installs the packages, files and systemd units of each machine's role.

    With `keeps_former_addresses`, SQL nodes also keep virtual addresses that are no longer in the file: replicas of the
    site use them until they are replaced.
    """

    survey: Survey
    machines: tuple[Machine, ...]
    keeps_former_addresses: bool = True
    name: str = "machines prepared"

    @property
    def environment(self) -> Environment:
        """The environment of the machines."""
        return self.survey.environment

    @property
    def shell(self) -> Shell:
        """Runs commands on the machines."""
        return self.survey.shell

    def pending(self) -> Sequence[str]:
        """A line for each operation and machine that would change something."""
        running = self.survey.running()
        there = [machine for machine in self.machines if machine in running]
        answer = self._run(there, apply=False) if there else PreparationResult(nodes={})
        changes = [line for name, node in answer.nodes.items() for line in format_plan_lines(name, node.changes)]
        return changes + [f"prepare {machine.name}" for machine in self.machines if machine not in running]

    def ndb_digest(self, machine: Machine) -> str:
        """The digest of the declared configuration of an NDB cluster member."""
        return digest(ndb_config(self._ndb, machine.role, machine.name))

    def apply(self) -> None:
        """Prepare all machines in parallel; raises ActionFailed for the first one that failed."""
        result = self._run(self.machines, apply=True)
        # pyinfra has its own connections. Any command of the shell syncs, while an action is applied.
        in_parallel(self.machines, lambda machine: self.shell.check(machine, "true"))
        for machine in self.machines:
            if (node := result.nodes.get(machine.name)) and START_GUEST_AGENT in node.changes:
                wait_for_agent(self.survey.hypervisor, self.shell, machine)

    @cached_property
    def _sources(self) -> dict[str, AptSourceJob]:
        environment = self.environment
        sections = {
            "kubernetes": environment.kubernetes,
            "containerd": environment.kubernetes.containerd,
            "mysql": environment.ndb,
            "helm": environment.helm,
            "cloudflared": environment.edge,
        }
        state = self.shell.state
        return {name: apt_source(name, section.packages, state) for name, section in sections.items() if section}

    @property
    def package_keys(self) -> dict[str, str]:
        """The armored key of each apt source, by its name. Downloads them once; raises ActionFailed."""
        return {name: source.key for name, source in self._sources.items()}

    @cached_property
    def _kubernetes(self) -> KubernetesJob:
        kubernetes = self.environment.kubernetes
        runtime = kubernetes.containerd
        return KubernetesJob(
            containerd=ContainerdJob(source=self._sources["containerd"], version=runtime.version) if runtime else None,
            cni_registry=name_flannel_image(kubernetes.cni).partition("/")[0],
            source=self._sources["kubernetes"],
            registry_mirror=str(kubernetes.registry_mirror) if kubernetes.registry_mirror else None,
            removes_mirror=not kubernetes.registry_mirror and bool(self.survey.recorded("registry mirror")),
            sysctls=dict(kubernetes.sysctls),
            pool=str(self.environment.metallb.range),
        )

    @cached_property
    def _ndb(self) -> NdbJob:
        ndb = self.environment.ndb
        management, data, sql = ndb_members(self.environment, self.survey.node_ids())
        return NdbJob(
            source=self._sources["mysql"],
            replicas=ndb.replicas,
            data_memory_mib=ndb.data_memory_mib,
            heartbeat_interval_ms=ndb.heartbeat_interval_ms,
            parameters=dict(ndb.parameters),
            default_storage_engine=ndb.default_storage_engine,
            data_directory=DATA_DIRECTORY,
            management=management,
            data=data,
            sql=sql,
        )

    @cached_property
    def _helm(self) -> HelmJob | None:
        helm = self.environment.helm
        if helm is None:
            return None
        return HelmJob(
            source=self._sources["helm"],
            machine=self.environment.first_control_plane.name,
            repositories={name: str(url).rstrip("/") for name, url in helm.repositories.items()},
        )

    def _disks(self, machine: Machine) -> dict[str, str]:
        """The key of each declared disk that the machine has, by directory."""
        present = parse_disks(self.survey.config(machine.vmid)) if machine.disks_gib else {}
        return {directory: key for directory, key in present.items() if directory in machine.disks_gib}

    def _describe_files(self) -> dict[str, bool]:
        """The fields of NfsJob that depend on where the site's files are now."""
        self.survey.read()
        serves = self.survey.serves_files
        return {
            "serves": serves,
            "mounts": bool(self.environment.nfs.server or self.survey.recorded("files") or not serves),
        }

    def _run(self, machines: Sequence[Machine], *, apply: bool) -> PreparationResult:
        former = self.survey.former_sql_addresses() if self.keeps_former_addresses else ()
        leaving = self.survey.removed_addresses()
        job = Job(
            apply=apply,
            nodes=tuple(create_node_job(self.environment, machine, self._disks(machine)) for machine in machines),
            user=self.environment.ssh.user,
            key=str(self.shell.key),
            known_hosts=str(self.shell.state.known_hosts),
            kubernetes=self._kubernetes,
            ndb=self._ndb.model_copy(update={"other_addresses": list_ndb_clients(self.environment, leaving)}),
            helm=self._helm,
            tunnel=self._sources.get("cloudflared"),
            nfs=nfs_job(self.environment, leaving).model_copy(update=self._describe_files()),
            virtual_addresses=virtual_address_jobs(self.environment, leaving, former),
            page_cache=create_page_cache_job(self.environment, leaving),
        )
        answer = run_job(job)
        for name, node in answer.nodes.items():
            if node.failed:
                raise ActionFailed("preparing a machine failed", machine=name, command=node.failed, output=node.output)
        return answer


@dataclass(frozen=True)
class FormerAddressRemoved:
    """Removes former virtual addresses from SQL nodes; run it when nothing uses them any more."""

    survey: Survey
    name: str = "former address of the database"

    def pending(self) -> Sequence[str]:
        """A line for each address."""
        addresses = self.survey.former_sql_addresses()
        return [f"remove the former address {address} of the database" for address in addresses]

    def apply(self) -> None:
        """Let keepalived keep the declared address only, or stop it if there is none; raises ActionFailed."""
        nodes = self.survey.environment.with_role(Role.NDB_SQL)
        if self.survey.environment.ndb.sql_address:
            NodesPrepared(self.survey, nodes, keeps_former_addresses=False).apply()
        else:  # several SQL nodes need an address, so this is the only one
            script = "systemctl disable --now keepalived && rm /etc/keepalived/keepalived.conf"
            self.survey.shell.check(nodes[0], script)


def run_job(job: Job) -> PreparationResult:
    """Prepare machines in a separate process; raises ActionFailed if it returns no answer."""
    # The new process exits when the write end is closed, which also happens if this process is killed.
    lifeline, write_end = os.pipe()
    try:
        done = subprocess.run(
            [sys.executable, "-m", "provisioning.nodes", str(lifeline)],
            input=job.model_dump_json(),
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
            pass_fds=[lifeline],
        )
    except subprocess.TimeoutExpired as error:
        raise ActionFailed(f"preparing the machines took longer than {TIMEOUT_S} s") from error
    finally:
        os.close(lifeline)
        os.close(write_end)
    if done.returncode:
        raise ActionFailed("the process that prepares machines failed", output=done.stdout + done.stderr)
    return PreparationResult.model_validate_json(done.stdout.strip().splitlines()[-1])


def create_node_job(
    environment: Environment, machine: Machine, disks: Mapping[str, str] = MappingProxyType({})
) -> NodeJob:
    """The part of the job for `machine`; `disks` has the key of each data disk by its directory."""
    hosts = {other.name: str(environment.address_from(machine, other)) for other in environment.machines}
    address = str(environment.address(machine))
    own = tuple(map(str, machine.addresses.values()))
    # Linux takes 63 characters, and sends them in clear text.
    nfs_id = hashlib.sha256(f"{environment.identity}/{machine.name}".encode()).hexdigest()[:32]
    return NodeJob(
        name=machine.name,
        address=address,
        role=machine.role,
        hosts=hosts,
        disks=dict(disks),
        addresses=own,
        nfs_id=nfs_id,
    )


def virtual_address_jobs(
    environment: Environment, leaving: Iterable[str] = (), former: Iterable[str] = ()
) -> tuple[VirtualAddressJob, ...]:
    """The virtual addresses of the environment and `former` ones of SQL nodes, with the machines that can have them.

    `leaving` has the addresses of all machines that this build removes.
    """
    jobs = []
    former_addresses = ((Role.NDB_SQL, IPv4Address(address)) for address in former)
    of_caches = [(Role.TUNNEL, environment.wordpress.vip)] if environment.page_cache else []
    for role, address in (*environment.virtual_addresses.items(), *of_caches, *former_addresses):
        name, network = next((name, net) for name, net in environment.networks.items() if address in net.cidr)
        machines = [machine for machine in environment.with_role(role) if name in machine.addresses]
        members = {machine.name: str(machine.addresses[name]) for machine in machines}
        leaving_here = tuple(sorted(other for other in leaving if IPv4Address(other) in network.cidr))
        virtual = f"{address}/{network.cidr.prefixlen}"
        jobs.append(VirtualAddressJob(role=role, address=virtual, members=members, leaving=leaving_here))
    return tuple(jobs)


def create_page_cache_job(environment: Environment, leaving: Iterable[str] = ()) -> PageCacheJob | None:
    """Settings for the page cache, if there is one.

    `leaving` has the addresses of all machines that this build removes: a cache or a replica may be there until then.
    """
    if environment.page_cache is None:
        return None
    site, caches, workers = environment.wordpress, environment.cache_machines, environment.with_role(Role.WORKER)
    sources = [str(address) for cache in caches for address in cache.addresses.values()]
    return PageCacheJob(
        vip=str(site.vip),
        public_host=environment.edge.public_host if environment.edge else "",
        probe_path=PROBE_PATH,
        addresses={machine.name: tuple(map(str, machine.addresses.values())) for machine in (*caches, *workers)},
        workers=(*(str(environment.address_from(caches[0], worker)) for worker in workers), *leaving),
        caches=(*sources, *leaving),
        clients=(*map(str, site.vip_clients), "127.0.0.1") if site.vip_clients else (),  # the crawler too
        **environment.page_cache.model_dump(exclude={"origin"}),
    )


def signing_key(source: AptSource, state: State) -> str:
    """Download the signing key of an apt source, as armored text; raises ActionFailed if it is not the expected one.

    The environment file has the expected digest, or `file:PATH` of a list of digests. If it has neither, the key of the
    first build counts. `state` keeps the accepted key, for builds while its publisher does not respond.
    """
    url = str(source.key_url)
    saved = _read_saved_keys(state)
    try:
        reply = requests.get(url, timeout=30)
        reply.raise_for_status()
    except requests.RequestException as error:
        message = f"the key of an apt source cannot be downloaded from {url}: {explain_request_error(error)}"
        if not saved.get(url, "").startswith("-----BEGIN"):  # earlier versions saved the digest of its file only
            raise ActionFailed(message) from error
        LOG.warning("%s; the key of an earlier build is used", message)
        return str(saved[url])
    digest_, key = hashlib.sha256(reply.content).hexdigest(), armor_key(reply.content)
    expected = source.key_sha256 or saved.get(url, "")
    if expected.startswith("file:"):
        expected = Path(expected.removeprefix("file:")).read_text()
    if not expected:
        LOG.warning("first use of the key at %s: later builds accept only this one, with the SHA-256 %s", url, digest_)
    elif digest_ not in expected.split() and identify_key(key) != identify_key(expected):
        raise ActionFailed(
            f"the key at {url} has changed, and nothing was installed: its SHA-256 is {digest_}, expected "
            f"{source.key_sha256 or 'the key of the first build'}; if its publisher announced a new key, "
            f'set key_sha256 = "{digest_}" beside key_url'
        )
    if saved.get(url) != key:
        with SAVED_KEYS_LOCK:
            write_json(state.package_keys, {**_read_saved_keys(state), url: key})
    return key


def _read_saved_keys(state: State) -> dict[str, str]:
    with SAVED_KEYS_LOCK:
        return json.loads(state.package_keys.read_text()) if state.package_keys.exists() else {}


def apt_source(name: str, source: AptSource, state: State) -> AptSourceJob:
    """An apt source with its downloaded key; raises ActionFailed."""
    return AptSourceJob(
        name=name,
        # The URL of a flat repository must end in a slash.
        url=str(source.url).rstrip("/") + "/",
        suite=source.suite,
        components=source.components,
        key=signing_key(source, state),
    )


def nfs_job(environment: Environment, former: Iterable[str] = ()) -> NfsJob:
    """Settings for the file server; `former` has the addresses of nodes that this build removes.

    Control-plane nodes can mount the files too: root there can replace the site's Pods in any case.
    """
    nfs, server = environment.nfs, environment.with_role(Role.NFS)[0]
    nodes = (str(environment.address_from(server, node)) for node in environment.cluster_machines)
    others = (str(client) for client in nfs.clients)
    clients = sorted({*nodes, *others, *former}, key=IPv4Network)  # a stable order, so that the file does not change
    return NfsJob(
        directory=nfs.export,
        clients=tuple(clients),
        root_squash=nfs.root_squash,
        backups=environment.backup is not None,
    )


def list_ndb_clients(environment: Environment, leaving: Iterable[str] = ()) -> tuple[str, ...]:
    """The addresses that may reach NDB's ports; `leaving` has those of all machines that this build removes.

    A removed machine in the data nodes' networks may be an SQL node that serves the site until it stops.
    """
    members = {address for machine in environment.with_role(*NDB_ROLES) for address in machine.addresses.values()}
    cards = [card for machine in environment.with_role(Role.NDB_DATA) for card in environment.interfaces(machine)]
    members |= {address for address in map(IPv4Address, leaving) if any(address in card.network for card in cards)}
    return tuple(map(str, sorted(members)))


def ndb_members(
    environment: Environment, ids: Mapping[str, int]
) -> tuple[tuple[NdbMember, ...], tuple[NdbMember, ...], tuple[NdbMember, ...]]:
    """Management, data and SQL nodes with their node ids and their addresses in the data network."""
    groups = [environment.with_role(role) for role in NDB_ROLES]
    first = next(machine for group in groups for machine in group)
    barred = {*environment.with_role(Role.NDB_MANAGEMENT)} - {*select_arbitrators(environment)}

    def describe(machine: Machine) -> NdbMember:
        name, address = machine.name, str(environment.address_from(first, machine))
        return NdbMember(node_id=ids[name], name=name, address=address, may_arbitrate=machine not in barred)

    management, data, sql = (tuple(map(describe, group)) for group in groups)
    return management, data, sql
