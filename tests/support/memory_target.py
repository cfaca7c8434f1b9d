"""A target in memory. The real actions of a build run against it.

It models everything that an edit of the environment file can damage: addresses, bridges, NDB's file systems, exported
files, membership of clusters, the API's objects and the tunnel's rules. Comments name the source of each behaviour.
Waiting takes no time: `poll` fails at once if its condition is false.
"""

import base64
import copy
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest import mock

import requests
import yaml
from kubernetes.client.exceptions import ApiException

from clients.cloudflare import ORIGIN_TIMEOUTS, IngressRule, Record, Tunnel
from clients.local_state import State
from clients.proxmox import Vm
from clients.proxmox_transport import HypervisorError
from clients.ssh import CommandResult, Unreachable
from clients.wordpress import NO_DATABASE, WordPressError
from common.errors import ActionFailed
from common.poll import DeadlineExceeded, NotYet
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning import bringup
from provisioning.action import Action
from provisioning.actions.machines import REMOVED_TAG
from provisioning.actions.ndb import DATA_DIRECTORY
from provisioning.actions.settings import password_digest
from provisioning.actions.sql_node import FURTHER_GRANTS
from provisioning.backup.rebuild import STAGING, SiteSource
from provisioning.build import Reporter, run_actions
from provisioning.consent import Ask, Consent, accept
from provisioning.nodes.job import Job, NdbJob, NodeResult, PreparationResult
from provisioning.nodes.texts import digest, ndb_config
from provisioning.target.survey import Survey
from tests.support.leases import create_coordination

# Actions for parts that this target does not have.
OMITTED_ACTIONS = frozenset(
    {
        "images repaired",
        "indexes of plugins",
        "pod network",
        "strictARP",
        "kubelet settings",
        "worker labels",
        "cluster DNS spread",
        "MetalLB",
        "administration guarded",
        "public forms closed",
        "public forms opened",
        "backups declared",
        "machine backups declared",
        "removed SQL nodes backed up",
        "site backed up",
    }
)
# Actions that wait for such parts: here they never have anything to do.
UNCHANGED = (
    "target.preflight.HypervisorFit",
    "actions.addons.ApiReady",
    "actions.addons.ClusterReady",
    "actions.addons.DnsSpread",
    "actions.metallb_key.SpeakersShareKey",
    "edge.publish.ConnectorRunning",
    "edge.publish.PublicHostReady",
)
# The network behind each bridge of the hypervisor.
SEGMENTS = {"vmbr1": "172.31.0.", "vmbr2": "10.20.20."}
NODE_PORT = 30080
HOST = "www.example.org"  # the site's public host
UNITS = {Role.NDB_MANAGEMENT: "ndb_mgmd", Role.NDB_DATA: "ndbmtd", Role.NDB_SQL: "mysql"}
PROGRAMS = {"ndb_mgmd": "ndb_mgmd(MGM)", "ndbmtd": "ndbd(NDB)", "mysql": "mysqld(API)"}
# A data node cannot open a redo log that was created with other values (`ndb_config --configinfo`: initial="true").
INITIAL_ONLY = ("FragmentLogFileSize", "NoOfFragmentLogFiles", "NoOfFragmentLogParts")


@dataclass
class Site:
    """Content of one database schema: posts, and the password hashes of administrators."""

    posts: set[str] = field(default_factory=set)
    title: str = ""
    administrators: dict[str, str] = field(default_factory=dict)


@dataclass
class Store:
    """Content of an NDB cluster by schema; a schema without tables has no site."""

    schemas: dict[str, Site | None] = field(default_factory=dict)
    has_clock: bool = False
    has_sessions: bool = False


@dataclass
class Unit:
    """A database service: the values in its unit file, and those with which its process started."""

    node_id: int
    config: str
    running_id: int | None = None
    running_config: str = ""
    servers: tuple[str, ...] = ()  # the management servers in its configuration when it started


@dataclass
class Disk:
    """What survives a power cut of a machine."""

    hosts: dict[str, str] = field(default_factory=dict)
    units: dict[str, Unit] = field(default_factory=dict)
    ndb_config: NdbJob | None = None
    file_systems: dict[int, tuple[Store, dict[str, str]]] = field(default_factory=dict)
    directories: dict[str, set[str]] = field(default_factory=dict)
    export: str = ""
    clients: tuple[str, ...] = ()
    cluster: int | None = None
    etcd_address: str = ""
    endpoint: str = ""
    controller_flags: dict[str, str] = field(default_factory=dict)
    certificate_names: set[str] = field(default_factory=set)
    accounts: dict[str, list[str]] = field(default_factory=dict)
    grants: dict[str, str] = field(default_factory=dict)
    marks: dict[str, str] = field(default_factory=dict)
    shared_accounts: set[str] = field(default_factory=set)
    further_grants: dict[str, set[str]] = field(default_factory=dict)
    virtual_addresses: tuple[str, ...] = ()
    target_record: str = ""
    restored: str = ""
    is_unfinished: bool = False
    staged_files: set[str] = field(default_factory=set)
    local_tables: set[str] = field(default_factory=set)  # of the SQL node: tables that are not in NDB
    # By directory: the disk that the machine mounts there at boot, and the volume that is mounted now.
    mounts: dict[str, str] = field(default_factory=dict)
    volumes: dict[str, str] = field(default_factory=dict)

    def declare_mounts(self, mounts: dict[str, str], config: dict[str, str]) -> None:
        """Mount disks at each boot; a machine without a role mounts them immediately as well."""
        self.mounts = {**mounts}
        if not self.units and not self.export and self.cluster is None:
            self.mount(config)

    def mount(self, config: dict[str, str]) -> None:
        """Mount the data disks. A new disk gets the directory's content; another disk hides it."""
        for directory, key in self.mounts.items():
            volume = config[key].partition(",")[0]
            if self.volumes.setdefault(directory, volume) != volume:
                self.volumes[directory] = volume
                self.directories.pop(directory, None)
                if directory == DATA_DIRECTORY:
                    self.file_systems.clear()


@dataclass
class Guest:
    """A virtual machine: `config` is its configuration in the API; `addresses` and `hardware` date from its boot."""

    vmid: int
    name: str
    tags: set[str]
    config: dict[str, str] = field(default_factory=dict)
    status: str = "stopped"
    template: bool = False
    addresses: dict[str, str] = field(default_factory=dict)
    hardware: dict[str, str] = field(default_factory=dict)
    disk: Disk = field(default_factory=Disk)
    kubelet_works: bool = False

    def boot(self) -> None:
        """Boot: cloud-init applies the configured addresses."""
        self.status = "running"
        self.addresses = {
            key.replace("ipconfig", "net"): value.removeprefix("ip=").partition("/")[0]
            for key, value in self.config.items()
            if key.startswith("ipconfig")
        }
        self.hardware = {key: value for key, value in self.config.items() if re.match("cores|memory|scsi", key)}
        self.disk.mount(self.config)

    def list_addresses(self) -> set[str]:
        """Return the reachable addresses: Proxmox VE moves a network card to another bridge while the machine runs."""
        reachable = set()
        for card, address in self.addresses.items():
            bridge = re.search(r"bridge=([^,]+)", self.config.get(card, ""))
            segment = SEGMENTS.get(bridge[1]) if bridge else None
            if self.status == "running" and segment and address.startswith(segment):
                reachable.add(address)
        return reachable


@dataclass
class KubeCluster:
    """A Kubernetes cluster: its control-plane machines, and the API's objects by kind and name."""

    number: int
    endpoint: str
    subnets: tuple[str, str]
    controller_flags: dict[str, str]  # for nodes that join
    members: set[int] = field(default_factory=set)
    nodes: set[str] = field(default_factory=set)
    cordoned: set[str] = field(default_factory=set)
    objects: dict[tuple[str, str], dict[str, Any]] = field(default_factory=dict)
    version: int = 0


class MemoryTarget:
    """The target; `store` is the content of the running NDB cluster, `outages` collects what visitors missed."""

    def __init__(self) -> None:
        self.guests: dict[int, Guest] = {9000: Guest(9000, "debian-12-haproof", {"haproof-template"}, template=True)}
        self.clusters: list[KubeCluster] = []
        self.store: Store | None = None
        self.rules: list[IngressRule] | None = None
        self.hosts: set[str] = set()
        self.outages: set[str] = set()
        self.volumes = 0

    def copy(self) -> "MemoryTarget":
        """Return an independent copy."""
        return copy.deepcopy(self)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MemoryTarget) and vars(self) == vars(other)

    __hash__ = None  # type: ignore[assignment]

    # -- machines

    def find_guest(self, address: str) -> Guest | None:
        """Return the machine at `address`. Keepalived assigns a virtual address to a working machine if it can."""
        own = next((guest for guest in self.guests.values() if address in guest.list_addresses()), None)
        candidates = [g for g in self.guests.values() if address in g.disk.virtual_addresses and g.status == "running"]
        return own or next((guest for guest in candidates if self.is_serving(guest)), next(iter(candidates), None))

    def is_serving(self, guest: Guest) -> bool:
        """Return whether the SQL server or the Kubernetes API of a machine works."""
        if unit := guest.disk.units.get("mysql"):
            return unit.running_id is not None
        cluster = self.get_cluster(guest)
        return cluster is not None and guest.vmid in cluster.members and self.has_quorum(cluster)

    def list_guests_with(self, unit: str) -> list[Guest]:
        return [g for g in self.guests.values() if unit in g.disk.units]

    def boot(self, guest: Guest) -> None:
        """Start a machine with its enabled services."""
        guest.boot()
        for name in guest.disk.units:
            self.start(guest, name)
        cluster = self.get_cluster(guest)
        if cluster:
            # Kubelet resolves the endpoint's name with /etc/hosts.
            server = self.find_guest(guest.disk.hosts.get(guest.disk.endpoint, guest.disk.endpoint))
            guest.kubelet_works = server is not None and server.vmid in cluster.members
            if guest.kubelet_works:
                cluster.nodes.add(guest.name)  # kubelet registers its node if it is missing

    def power_cycle(self) -> None:
        """Cut the power of all machines, and start them."""
        for guest in self.guests.values():
            guest.status = "stopped"
            guest.kubelet_works = False
            for unit in guest.disk.units.values():
                unit.running_id = None
        self.store = None
        started = [guest for guest in self.guests.values() if not guest.template]
        for guest in started:
            guest.boot()
        for guest in started:
            self.boot(guest)

    # -- NDB

    def get_ndb_config(self) -> NdbJob | None:
        """Return the configuration that the management server read when it started."""
        for guest in self.list_guests_with("ndb_mgmd"):
            if guest.status == "running" and guest.disk.units["ndb_mgmd"].running_id:
                return guest.disk.ndb_config
        return None

    def data_nodes(self) -> list[Guest]:
        """Return the data nodes that run."""
        return [
            g
            for g in self.list_guests_with("ndbmtd")
            if g.status == "running" and g.disk.units["ndbmtd"].running_id is not None
        ]

    def start(self, guest: Guest, name: str) -> None:
        """Start or restart a service with its current unit file."""
        unit = guest.disk.units[name]
        unit.running_id, unit.running_config = unit.node_id, unit.config
        if name == "ndbmtd":
            job = self.get_ndb_config()
            unit.servers = tuple(member.address for member in job.management) if job else ()
            self._start_data_node(guest, unit)

    def _start_data_node(self, guest: Guest, unit: Unit) -> None:
        """Start a data node with its `ndb_<id>_fs`. Without one, it copies a running data node, or starts empty.

        The management server accepts each node ID from one host only. A rejected node is restarted by its unit.
        """
        job = self.get_ndb_config()
        parameters = {key: value for key, value in (job.parameters if job else {}).items() if key in INITIAL_ONLY}
        file_system = guest.disk.file_systems.get(unit.node_id)
        if file_system and file_system[1] != parameters:
            unit.running_id = None  # it exits with "Initial start needs to be performed"
            return
        other_nodes = [other for other in self.data_nodes() if other is not guest]
        for other in other_nodes:
            if other.disk.units["ndbmtd"].running_id == unit.node_id:
                other.disk.units["ndbmtd"].running_id = None
                self.start(other, "ndbmtd")
        partners = [
            other
            for other in self.data_nodes()
            if other is not guest and other.disk.units["ndbmtd"].running_id in other.disk.file_systems
        ]
        if not partners:
            self.store = file_system[0] if file_system else Store()
        assert self.store is not None
        guest.disk.file_systems[unit.node_id] = (self.store, parameters)

    def show_ndb_nodes(self, server: Guest) -> str:
        """Return the output of `ndb_mgm -e show` on a management server. Data nodes connect only if they know it."""
        job = self.get_ndb_config()
        lines = []
        for name, section in PROGRAMS.items():
            lines.append(f"[{section}] n node(s)")
            declared = {"ndb_mgmd": job.management, "ndbmtd": job.data, "mysql": job.sql}[name] if job else ()
            for member in declared:
                guest = self.find_guest(member.address)
                unit = guest.disk.units.get(name) if guest else None
                is_connected = unit is not None and unit.running_id == member.node_id
                if unit and name == "ndbmtd":
                    is_connected = is_connected and bool({*unit.servers} & {*server.addresses.values()})
                connected = f"@{member.address}  (mysql-8, Nodegroup: 0)"
                disconnected = f"(not connected, accepting connect from {member.address})"
                lines.append(f"id={member.node_id} {connected if is_connected else disconnected}")
        return "\n".join(lines)

    # -- Kubernetes

    def get_cluster(self, guest: Guest) -> KubeCluster | None:
        number = guest.disk.cluster
        return None if number is None else self.clusters[number]

    def has_quorum(self, cluster: KubeCluster) -> bool:
        """Return whether a majority of etcd's members is reachable at the addresses with which they joined."""
        members = [self.guests.get(vmid) for vmid in cluster.members]
        present = [guest for guest in members if guest and guest.disk.cluster == cluster.number]
        reachable = [guest for guest in present if guest.disk.etcd_address in guest.list_addresses()]
        return len(reachable) * 2 > len(members)

    def find_cluster(self, address: str) -> KubeCluster:
        """Return the cluster whose API is at `address`; raises ActionFailed."""
        guest = self.find_guest(address)
        cluster = self.get_cluster(guest) if guest else None
        if guest and address in guest.disk.virtual_addresses and address not in guest.disk.certificate_names:
            raise ActionFailed(f"the certificate at {address} is for other addresses")
        if guest is None or cluster is None or guest.vmid not in cluster.members or not self.has_quorum(cluster):
            raise ActionFailed(f"no Kubernetes API answers at {address}")
        return cluster

    def are_replicas_ready(self, cluster: KubeCluster) -> bool:
        """Return whether replicas can start: the file server must export their volume to all workers."""
        volume = cluster.objects.get(("PersistentVolume", "wp-pv"))
        running = [g for g in self.list_workers(cluster) if g.kubelet_works and g.status == "running"]
        workers = [g for g in running if REMOVED_TAG not in g.tags]
        if volume is None or not workers:
            return False
        source = volume["spec"]["nfs"]
        server = self.find_guest(source["server"])
        if server is None or server.disk.export != source["path"]:
            return False
        return all(guest.list_addresses() & set(server.disk.clients) for guest in workers)

    def list_workers(self, cluster: KubeCluster) -> list[Guest]:
        return [g for g in self.guests.values() if g.disk.cluster == cluster.number and g.vmid not in cluster.members]

    # -- the site

    def open_site(self, vip: str) -> tuple[KubeCluster, Store, str]:
        """Return the cluster, database and schema of the site at `vip`.

        Raises ConnectionError, or WordPressError if the site cannot connect to its database.
        """
        for cluster in self.clusters:
            service = cluster.objects.get(("Service", "wordpress"))
            if service and service["spec"]["loadBalancerIP"] == vip and self.are_replicas_ready(cluster):
                break
        else:
            raise requests.ConnectionError(f"nothing answers at {vip}")
        deployment = cluster.objects["Deployment", "wordpress"]
        variables = {
            row["name"]: row.get("value", "") for row in deployment["spec"]["template"]["spec"]["containers"][0]["env"]
        }
        server = self.find_guest(variables["WORDPRESS_DB_HOST"].partition(":")[0])
        unit = server.disk.units.get("mysql") if server else None
        user, schema = variables["WORDPRESS_DB_USER"], variables["WORDPRESS_DB_NAME"]
        password = base64.b64decode(cluster.objects["Secret", "wordpress-db"]["data"]["password"]).decode()
        if (
            server is None
            or unit is None
            or unit.running_id is None
            or self.store is None
            or not self.data_nodes()
            or password not in server.disk.accounts.get(user, [])
            or server.disk.grants.get(user) != schema
            or schema not in self.store.schemas
        ):
            raise WordPressError(NO_DATABASE)
        return cluster, self.store, schema

    def seen(self) -> tuple[set[str], set[str]]:
        """Return the posts and uploads that visitors see now, at any virtual address of a site."""
        for cluster in self.clusters:
            service = cluster.objects.get(("Service", "wordpress"))
            if service is None:
                continue
            try:
                _, store, schema = self.open_site(service["spec"]["loadBalancerIP"])
            except (requests.ConnectionError, WordPressError):
                continue
            site = store.schemas[schema]
            source = cluster.objects["PersistentVolume", "wp-pv"]["spec"]["nfs"]
            server = self.find_guest(source["server"])
            assert server is not None
            return (site.posts if site else set()), server.disk.directories[source["path"]]
        return set(), set()

    def is_public_host_up(self, host: str) -> bool:
        """Return whether the tunnel connects a public host to a working site."""
        service = next((rule.service for rule in self.rules or () if rule.host == host), "")
        if host not in self.hosts or not service:
            return False
        if service.endswith(f":{NODE_PORT}"):
            return any(self.are_replicas_ready(cluster) for cluster in self.clusters)
        try:
            self.open_site(service.removeprefix("http://"))
        except (requests.ConnectionError, WordPressError):
            return False
        return True

    def publish(self, count: int) -> None:
        """Add posts and uploads."""
        posts, uploads = self.seen()
        posts.update(f"post {number}" for number in range(count))
        uploads.update(f"image {number}" for number in range(count))


class FakeHypervisor:
    """The part of the Proxmox VE API that builds use."""

    def __init__(self, target: MemoryTarget) -> None:
        self.target = target

    def vms(self) -> dict[int, Vm]:
        return {
            g.vmid: Vm(g.vmid, g.name, g.status, frozenset(g.tags), g.template, on_node=True)
            for g in self.target.guests.values()
        }

    def config(self, vmid: int) -> dict[str, Any]:
        if vmid not in self.target.guests:
            raise HypervisorError(f"there is no VM {vmid}")
        return {**self.target.guests[vmid].config}

    def call(self, method: str, path: str, **parameters: Any) -> Any:
        vmid = int(path.split("/")[1])
        guest = self.target.guests[vmid]
        if path.endswith("/pending"):
            running = guest.hardware if guest.status == "running" else {}
            return [
                {"key": key, "value": running.get(key, value)}
                | ({"pending": value} if running.get(key, value) != value else {})
                for key, value in guest.config.items()
            ]
        if path.endswith("/cloudinit"):
            return [{"key": "nameserver", "value": guest.config["nameserver"]}] if "nameserver" in guest.config else []
        assert (method, path) == ("put", f"qemu/{vmid}/config")
        tags = parameters.pop("tags", None)
        if tags is not None:
            guest.tags, guest.config["tags"] = set(tags.split(";")), tags
        for key, value in parameters.items():
            card = f"virtio=BC:24:11:00:{key[-1]}0:{vmid % 256:02X},"
            guest.config[key] = str(value).replace("virtio,", card)
        return None

    def task(self, method: str, path: str, **parameters: Any) -> None:
        if path.endswith("/clone"):
            vmid = int(parameters["newid"])
            self.target.guests[vmid] = Guest(vmid, parameters["name"], {"haproof-template"}, {"scsi0": "x,size=3G"})
            return
        config = self.target.guests[int(path.split("/")[1])].config
        if path.endswith("/resize"):
            config[parameters["disk"]] = f"{config[parameters['disk']].partition(',')[0]},size={parameters['size']}"
        elif (method, path.rpartition("/")[2]) == ("post", "config"):
            config["description"] = parameters["description"]
            for key in parameters.keys() - {"description", "digest"}:
                # Each size creates a new volume.
                self.target.volumes += 1
                gib = parameters[key].partition(":")[2].partition(",")[0]
                config[key] = f"volume-{self.target.volumes},size={gib}G"
        else:
            raise AssertionError(f"{method} {path}")

    def start(self, vmid: int) -> None:
        self.target.boot(self.target.guests[vmid])

    def shutdown(self, vmid: int) -> None:
        guest, served = self.target.guests[vmid], any(self.target.seen())
        guest.status, guest.kubelet_works = "stopped", False
        for unit in guest.disk.units.values():
            unit.running_id = None
        if served and not any(self.target.seen()):
            self.target.outages |= {"no database"} if "mysql" in guest.disk.units else set()
            self.target.outages |= {"no files"} if guest.disk.export else set()

    def reboot(self, vmid: int) -> None:
        self.shutdown(vmid)
        self.start(vmid)

    def resume(self, vmid: int) -> None:
        raise AssertionError("no machine is paused")


class FakeShell:
    """Runs commands on the machine that has the address."""

    def __init__(self, target: MemoryTarget, environment: Environment) -> None:
        self.target = target
        self.environment = environment
        self.state = State(Path("/nonexistent"))
        self.key = Path("/nonexistent/key")

    def public_key(self) -> str:
        return "ssh-ed25519 AAAA"

    def forget(self, machine: Machine) -> None:
        """Do nothing: there are no host keys."""

    def wait(self, machine: Machine, timeout_s: float) -> None:
        self.run(machine, "true")

    def run(self, machine: Machine, script: str, *, stdin: str = "", timeout_s: float = 300) -> CommandResult:
        address = str(self.environment.address(machine))
        guest = self.target.find_guest(address)
        if guest is None:
            raise Unreachable(f"SSH to {machine.name} ({address}) failed", machine=machine.name)
        return Commands(self.target, guest).run(script, stdin)

    def check(self, machine: Machine, script: str, *, stdin: str = "", timeout_s: float = 300) -> str:
        result = self.run(machine, script, stdin=stdin)
        if result.exit_code:
            raise ActionFailed("a command failed", machine=machine.name, command=script, output=result.stderr)
        return result.stdout

    def pipe(self, source: Sequence[str], machine: Machine, script: str, *, timeout_s: float) -> None:
        """Import a `SavedSite`, one post after another."""
        assert self.target.store is not None
        schema = script.split("DROP DATABASE IF EXISTS `")[1].partition("`")[0]
        site = self.target.store.schemas[schema] = Site()
        for post in source:
            self.run(machine, "import a post")
            site.posts.add(post)


@dataclass(frozen=True)
class SavedSite:
    """The content of a site, as a backup has it."""

    posts: set[str]
    uploads: set[str]
    identity: str = ""
    remarks: tuple[str, ...] = ()

    def copy_files(self, shell: Any, machine: Machine, folder: str) -> str:
        shell.run(machine, "copy files", stdin="\n".join(self.uploads))
        return f"{folder}/site"

    def create_dump_command(self, *_: Any) -> Sequence[str]:
        return sorted(self.posts)


def parse_cluster_configuration(documents: str) -> dict[str, Any]:
    return next(document for document in yaml.safe_load_all(documents) if document["kind"] == "ClusterConfiguration")


def parse_controller_flags(documents: str) -> dict[str, str]:
    return parse_cluster_configuration(documents).get("controllerManager", {}).get("extraArgs", {})


@dataclass
class Commands:
    """Runs the commands of a build on one machine."""

    target: MemoryTarget
    guest: Guest

    def run(self, script: str, stdin: str) -> CommandResult:
        for words, command in self.list_commands().items():
            if words in script:
                output = command(script, stdin)
                return output if isinstance(output, CommandResult) else CommandResult(0, output or "", "")
        raise AssertionError(f"unknown command: {script}")

    def list_commands(self) -> dict[str, Callable[[str, str], str | CommandResult | None]]:
        """Return the commands by a text that their scripts contain; the first match runs."""
        return {
            "kubeadm init phase certs apiserver": self.renew_certificate,
            "cloud-init": lambda *_: "",
            "row hostname": self.survey_machine,
            "journalctl": lambda *_: "",
            "cat > /var/lib/haproof/target.new": self.write_record,
            "cat > /var/lib/haproof/restored.new": self.write_restore_record,
            "site-unfinished": self.mark_site,
            "copy files": self.stage_files,
            "-exec rm -rf": self.delete_files,
            "mv -t": self.move_files,
            f"/{STAGING}": lambda *_: "",
            "! -name lost+found -print": lambda *_: next(
                iter(self.guest.disk.directories.get(self.guest.disk.export, ())), ""
            ),
            "import a post": lambda *_: "",
            "systemctl show -p MainPID": self.read_environment,
            "systemctl show -p NRestarts": lambda *_: "0",
            "sed -i 's|https://": self.change_endpoint,
            "systemctl restart ": self.restart_service,
            "systemctl stop ": self.stop_service,
            "systemctl start keepalived": lambda *_: "",
            "systemctl disable --now keepalived": self.remove_virtual_addresses,
            "ndb_mgmd --print-full-config": self.check_ndb_config,
            "du -sxm": lambda *_: "6144\t/mnt/shared/wordpress",
            "ndb_mgm ": lambda *_: self.target.show_ndb_nodes(self.guest),
            "mysql --user=root": self.run_root_sql,
            "mysql --defaults-extra-file": self.check_login,
            "ls -d /var/lib/haproof/kubeadm-unfinished": self.read_progress,
            "kubeadm version": lambda *_: "v1.30.4",
            "kubeadm token create": lambda *_: "abc.def",
            "openssl x509": lambda *_: "0" * 64,
            "kubeadm init phase control-plane": self.set_controller_flags,
            "kubeadm init phase upload-config kubeadm": self.record_controller_flags,
            "kubeadm init phase": lambda *_: "",
            "sed -n 's|^ *server": self.read_settings,
            "kubeadm token delete": lambda *_: "",
            "kubeadm init": self.create_cluster,
            "kubeadm join": self.join_cluster,
            "flock --wait": lambda *_: "",  # resets an interrupted kubeadm; here, each one finishes
            "kubeadm reset": self.leave_cluster,
            "kubectl patch --subresource status": lambda *_: "",
            "true": lambda *_: "",
        }

    def survey_machine(self, *_: str) -> str:
        """Return the output of the survey's script (`provisioning.target.survey`)."""
        disk = self.guest.disk
        mounted = {"/": "scsi0"} | {directory: disk.mounts[directory] for directory in disk.volumes}
        rows = [
            f"disk\t/dev/{key} {int(size[1]) * 1000} {directory}"
            for directory, key in mounted.items()
            if (size := re.search(r"size=(\d+)G", self.guest.hardware.get(key, self.guest.config[key])))
        ]
        rows += [f"hostname\t{self.guest.name}", disk.target_record, disk.restored]
        rows += [f"virtual address\t{address}" for address in disk.virtual_addresses]
        rows += [f"unit\t{name}\nnode id\t{unit.node_id}" for name, unit in disk.units.items()]
        rows += [f"file system\tndb_{number}_fs" for number in disk.file_systems]
        if "ndbmtd" in disk.units and disk.units["ndbmtd"].running_id is not None:
            rows.append("runs\tndbmtd")
        if job := disk.ndb_config:
            settings = {"NoOfReplicas": job.replicas, "DataMemory": f"{job.data_memory_mib}M"}
            settings |= {"HeartbeatIntervalDbDb": job.heartbeat_interval_ms, **job.parameters}
            rows += ["ndb\t[ndbd default]", *(f"ndb\t{name}={value}" for name, value in settings.items())]
            for section, members in (("ndb_mgmd", job.management), ("ndbd", job.data), ("mysqld", job.sql)):
                rows += [f"ndb\t[{section}]\nndb\tNodeId={m.node_id}\nndb\tHostName={m.address}" for m in members]
        if "mysql" in disk.units and self.target.store:
            rows += [f"schema\t{name}" for name in ("mysql", *self.target.store.schemas)]
        if disk.is_unfinished:
            rows.append("unfinished\tyes")
        if disk.export:
            rows.append(f"export\t{disk.export}")
        rows += ["upload\tone" for files in disk.directories.values() if files]
        if cluster := self.target.get_cluster(self.guest):
            rows.append(f"endpoint\t{disk.endpoint}")
            if self.guest.vmid in cluster.members:
                rows += [f"version\t1.30\npod subnet\t{cluster.subnets[0]}\nservice subnet\t{cluster.subnets[1]}"]
        return "\n".join(rows)

    @staticmethod
    def check_ndb_config(_: str, config: str) -> str:
        """Return the errors of ndb_mgmd, which rejects unknown parameters."""
        is_valid = "Memori" not in config
        return "" if is_valid else "ERROR    -- at line 3: Could not parse\nERROR    -- Could not load configuration"

    def write_record(self, _: str, text: str) -> None:
        self.guest.disk.target_record = text

    def write_restore_record(self, _: str, text: str) -> None:
        self.guest.disk.restored = text

    def mark_site(self, script: str, _: str) -> None:
        self.guest.disk.is_unfinished = script.startswith("install")

    def stage_files(self, _: str, names: str) -> None:
        disk = self.guest.disk
        assert not disk.directories.get(disk.export), "two copies of the site need twice the space"
        disk.staged_files = set(names.split("\n"))

    def delete_files(self, *_: str) -> None:
        self.guest.disk.directories[self.guest.disk.export] = set()

    def move_files(self, *_: str) -> None:
        disk = self.guest.disk
        disk.directories[disk.export], disk.staged_files = disk.staged_files, set()

    def find_unit(self, script: str) -> Unit | None:
        name = next(name for name in UNITS.values() if re.search(rf"\b{name}\b", script))
        return self.guest.disk.units.get(name)

    def read_environment(self, script: str, _: str) -> str:
        unit = self.find_unit(script)
        return unit.running_config if unit and unit.running_id is not None else ""

    def restart_service(self, script: str, _: str) -> None:
        name = script.rsplit(maxsplit=1)[-1]
        served = any(self.target.seen())
        self.guest.disk.units[name].running_id = None
        if name == "mysql" and served and not any(self.target.seen()):
            self.target.outages.add("no database")
        self.target.start(self.guest, name)

    def stop_service(self, script: str, _: str) -> None:
        if "keepalived" not in script:  # `find_guest` assigns virtual addresses
            self.guest.disk.units[script.rsplit(maxsplit=1)[-1]].running_id = None

    def remove_virtual_addresses(self, *_: str) -> None:
        self.guest.disk.virtual_addresses = ()

    def read_progress(self, *_: str) -> str:
        return "" if self.guest.disk.cluster is None else "/etc/kubernetes/kubelet.conf"

    def create_cluster(self, _: str, stdin: str) -> None:
        """Create a new cluster on this machine, even if there is another one."""
        documents = {document["kind"]: document for document in yaml.safe_load_all(stdin)}
        configuration = documents["ClusterConfiguration"]
        networking = configuration["networking"]
        endpoint = configuration["controlPlaneEndpoint"].partition(":")[0]
        subnets = (networking["podSubnet"], networking["serviceSubnet"])
        cluster = KubeCluster(len(self.target.clusters), endpoint, subnets, parse_controller_flags(stdin))
        self.target.clusters.append(cluster)
        self._add_machine(cluster, endpoint, documents["InitConfiguration"]["localAPIEndpoint"]["advertiseAddress"])

    def join_cluster(self, _: str, stdin: str) -> str | CommandResult:
        document = yaml.safe_load(stdin)
        name = document["discovery"]["bootstrapToken"]["apiServerEndpoint"].partition(":")[0]
        try:
            cluster = self.target.find_cluster(self.guest.disk.hosts.get(name, name))
        except ActionFailed as error:
            return CommandResult(1, "", str(error))
        address = document.get("controlPlane", {}).get("localAPIEndpoint", {}).get("advertiseAddress")
        self._add_machine(cluster, name, address)
        return ""

    def read_settings(self, *_: str) -> str:
        disk = self.guest.disk
        flags = (f"flag {name}={value}" for name, value in disk.controller_flags.items())
        return "\n".join((f"endpoint {disk.endpoint}", *flags))

    def set_controller_flags(self, _: str, stdin: str) -> None:
        self.guest.disk.controller_flags = parse_controller_flags(stdin)

    def record_controller_flags(self, _: str, stdin: str) -> None:
        self.target.get_cluster(self.guest).controller_flags = parse_controller_flags(stdin)

    def renew_certificate(self, _: str, stdin: str) -> None:
        """Add the endpoint to the names in the API server's certificate."""
        configuration = parse_cluster_configuration(stdin)
        self.guest.disk.certificate_names.add(configuration["controlPlaneEndpoint"].partition(":")[0])

    def change_endpoint(self, script: str, _: str) -> None:
        """Change the endpoint that kubelet and the administrator's kubeconfig use."""
        old, new = re.findall(r"https://([^:]+):6443", script)[-2:]
        assert self.guest.disk.endpoint == old
        self.guest.disk.endpoint = new
        server = self.target.find_guest(self.guest.disk.hosts.get(new, new))
        own_cluster = self.target.get_cluster(self.guest)
        self.guest.kubelet_works = server is not None and self.target.find_cluster(new) is own_cluster

    def leave_cluster(self, *_: str) -> None:
        """Run `kubeadm reset`, which also removes this machine from etcd."""
        if cluster := self.target.get_cluster(self.guest):
            cluster.members.discard(self.guest.vmid)
        self.guest.disk.cluster, self.guest.kubelet_works = None, False

    def _add_machine(self, cluster: KubeCluster, endpoint: str, etcd_address: str | None) -> None:
        disk = self.guest.disk
        disk.endpoint = endpoint
        disk.certificate_names.add(endpoint)
        disk.cluster, self.guest.kubelet_works = cluster.number, True
        cluster.nodes.add(self.guest.name)
        if etcd_address:
            disk.etcd_address, disk.controller_flags = etcd_address, cluster.controller_flags
            cluster.members.add(self.guest.vmid)

    def run_root_sql(self, _: str, sql: str) -> str | CommandResult:
        """Run the statements of a build on an SQL node, and return their rows."""
        unit, store, disk = self.guest.disk.units.get("mysql"), self.target.store, self.guest.disk
        if unit is None or unit.running_id is None:
            return CommandResult(1, "", "ERROR 2002")
        rows: list[str] = []
        for statement in filter(None, (part.strip() for part in sql.split(";\n"))):
            rows += self._run_statement(statement, store if self.target.data_nodes() else None, disk)
            self._share_account(disk, user[1] if (user := re.search(r"'([^']+)'@'", statement)) else "")
        return "\n".join(rows)

    def _share_account(self, disk: Disk, user: str) -> None:
        """Copy an account to the other SQL nodes if it has the privilege NDB_STORED_USER (see the MySQL manual)."""
        if user not in disk.shared_accounts:
            return
        for other in (guest.disk for guest in self.target.list_guests_with("mysql") if guest.disk is not disk):
            for attribute in ("accounts", "grants", "further_grants", "marks"):
                own_values, other_values = getattr(disk, attribute), getattr(other, attribute)
                other_values.pop(user, None)
                if user in own_values:
                    other_values[user] = copy.copy(own_values[user])
            other.shared_accounts.add(user)

    def _run_statement(  # noqa: PLR0911, PLR0912, PLR0915 - one case for each statement
        self, statement: str, store: Store | None, disk: Disk
    ) -> list[str]:
        user = re.search(r"'([^']+)'@'([^']+)'", statement)
        name = user[1] if user else ""
        match statement.split():
            case ["SHOW", "STATUS", *_]:
                return [f"Ndb_number_of_ready_data_nodes\t{len(self.target.data_nodes())}"]
            case ["SELECT", "MAX(used)", *_]:
                return ["12.5"]
            case ["SELECT", expression, *_] if expression.startswith("IF(user_attributes"):
                condition = re.search(r"user = '([^']+)'", statement)
                assert condition
                passwords = disk.accounts.get(condition[1], [])
                return [f"{int(len(passwords) > 1)}\t{disk.marks.get(condition[1], '')}"]
            case ["SELECT", "user,", "host,", *_]:
                account_rows = (f"{account}\t172.31.0.%\tcaching_sha2_password" for account in disk.accounts)
                return ["root\tlocalhost\tauth_socket", *account_rows]
            case ["SELECT", "table_comment", *_]:
                return ["NDB_TABLE=NOLOGGING=1"] if store and store.has_clock else []
            case ["CREATE", "DATABASE", *_, "`haproof_clock`"]:
                assert store is not None
                store.has_clock = True
            case ["SELECT", "engine", *_]:
                return ["ndbcluster"] if store and store.has_sessions else []
            case ["CREATE", "DATABASE", *_, "`haproof_sessions`"]:
                assert store is not None
                store.has_sessions = True
            case ["GRANT", "SELECT,", *_]:
                disk.further_grants.setdefault(name, set()).add(statement.strip().partition(" TO ")[0])
            case ["SELECT", "table_name", *_] if "engine <> 'ndbcluster'" in statement:
                return sorted(disk.local_tables)
            case ["SELECT", "table_name", *_]:
                return [name for name, site in (store.schemas.items() if store else ()) if site]
            case ["SELECT", "1", "FROM", "information_schema.tables", *_]:
                return ["1" for site in (store.schemas.values() if store else ()) if site]
            case ["SELECT", "1", "FROM", "mysql.user", *_]:
                return ["1" for account in disk.accounts if f"user = '{account}'" in statement]
            case ["UPDATE", *_]:
                assert store is not None
                self._update_site(statement, store)
            case ["DROP", "USER", *_]:
                disk.accounts.pop(name, None)
            case ["SELECT", "1", *_]:
                condition = re.search(r"schema_name = '([^']+)'", statement)
                return ["1"] if store and condition and condition[1] in store.schemas else []
            case ["SHOW", "GRANTS", *_]:
                schema = disk.grants.get(name, "")
                grants = [f"GRANT USAGE ON *.* TO {name}@172.31.0.%"]
                grants += [f"GRANT NDB_STORED_USER ON *.* TO {name}@172.31.0.%"] if name in disk.shared_accounts else []
                further = disk.further_grants.get(name, ())
                grants += [f"{grant} TO {name}@172.31.0.%" for grant in FURTHER_GRANTS.values() if grant in further]
                return [*grants, f"GRANT ALL PRIVILEGES ON {schema}.* TO {name}@172.31.0.%"] if schema else grants
            case ["CREATE", "DATABASE", *_]:
                schema = statement.split("`")[1]
                assert store is not None
                store.schemas.setdefault(schema, None)
            case ["CREATE", "USER", *_]:
                disk.accounts.setdefault(name, [shlex.split(statement)[-1]])
            case ["ALTER", "USER", *_] if name and name != "root":
                self._change_passwords(statement, disk.accounts[name])
                if mark := re.search(r'"haproof": "(\w+)"', statement):
                    disk.marks[name] = mark[1]
            case ["REVOKE", *_]:
                disk.grants.pop(name, None)
                disk.shared_accounts.discard(name)
                disk.further_grants.pop(name, None)
            case ["GRANT", "NDB_STORED_USER", *_]:
                disk.shared_accounts.add(name)
            case ["GRANT", *_]:
                disk.grants[name] = statement.split("`")[1].replace("\\", "")
        return []

    @staticmethod
    def _update_site(statement: str, store: Store) -> None:
        """Change the title or an administrator in WordPress's tables."""
        schema, (value, where) = statement.split("`")[1], re.findall(r"'([^']*)'", statement)
        site = store.schemas[schema]
        assert site is not None
        if "'blogname'" in statement:
            site.title = value
        elif "SET user_login" in statement and where in site.administrators:
            site.administrators[value] = site.administrators.pop(where)
        elif "SET user_pass" in statement:
            site.administrators[where] = value

    @staticmethod
    def _change_passwords(statement: str, passwords: list[str]) -> None:
        """An account has at most two passwords (MySQL manual, “Dual Password Support”)."""
        if "DISCARD OLD PASSWORD" in statement:
            del passwords[1:]
            return
        new_password = re.search(r"IDENTIFIED BY '([^']*)'", statement)
        assert new_password
        if "RETAIN CURRENT PASSWORD" in statement:
            passwords[:] = [new_password[1], passwords[0]]
        else:
            passwords[0] = new_password[1]

    def check_login(self, _: str, stdin: str) -> str | CommandResult:
        user = re.search(r"^user=(.*)$", stdin, re.MULTILINE)
        password = re.search(r'^password="(.*)"$', stdin, re.MULTILINE)
        assert user
        assert password
        is_accepted = password[1] in self.guest.disk.accounts.get(user[1], [])
        return "1" if is_accepted else CommandResult(1, "", "ERROR 1045 (28000): Access denied")


class FakeCluster:
    """The Kubernetes API at the endpoint."""

    def __init__(self, target: MemoryTarget, environment: Environment, exists: Callable[[], bool]) -> None:
        self.target = target
        self.environment = environment
        self.exists = exists
        self.coordination = create_coordination()
        self.shell = None

    def list_manual_settings(self, _: object) -> list[str]:
        return []

    @property
    def _cluster(self) -> KubeCluster:
        """The cluster in the kubeconfig of the first control-plane node that has one."""
        nodes = [self.environment.address(machine) for machine in self.environment.with_role(Role.CONTROL_PLANE)]
        guests = [guest for address in nodes if (guest := self.target.find_guest(str(address)))]
        disk = next((guest.disk for guest in guests if guest.disk.cluster is not None), Disk())
        return self.target.find_cluster(disk.hosts.get(disk.endpoint, disk.endpoint))

    def differing(self, documents: list[dict[str, Any]]) -> list[str]:
        objects = self._cluster.objects
        names = [(document["kind"], document["metadata"]["name"]) for document in documents]
        different = (name for name, document in zip(names, documents, strict=True) if objects.get(name) != document)
        return [f"apply {kind} {name}" for kind, name in different]

    def apply(self, documents: list[dict[str, Any]]) -> None:
        """Apply objects; the source of a volume cannot change (ValidatePersistentVolumeUpdate in Kubernetes)."""
        cluster = self._cluster
        for document in documents:
            key = (document["kind"], document["metadata"]["name"])
            current = cluster.objects.get(key)
            if current and key[0] == "PersistentVolume" and current["spec"]["nfs"] != document["spec"]["nfs"]:
                raise ActionFailed(f"the API rejects {key[0]} {key[1]}: spec.persistentvolumesource is immutable")
            cluster.version += current != document
            cluster.objects[key] = copy.deepcopy(document)

    def _create_node(self, name: str) -> Any:
        guest = next((guest for guest in self.target.guests.values() if guest.name == name), None)
        is_ready = guest is not None and guest.kubelet_works
        control_plane = guest is not None and guest.vmid in self._cluster.members
        addresses = [SimpleNamespace(type="InternalIP", address=a) for a in (guest.addresses.values() if guest else ())]
        return SimpleNamespace(
            metadata=SimpleNamespace(
                name=name,
                labels={"node-role.kubernetes.io/control-plane": ""} if control_plane else {},
                annotations={"haproof/cordoned": "yes"} if name in self._cluster.cordoned else None,
            ),
            spec=SimpleNamespace(unschedulable=name in self._cluster.cordoned),
            status=SimpleNamespace(
                conditions=[SimpleNamespace(type="Ready", status=str(is_ready))], addresses=addresses
            ),
        )

    @property
    def core(self) -> Any:
        def read_secret(name: str, *_: Any, **__: Any) -> Any:
            if ("Secret", name) not in self._cluster.objects:
                raise ApiException(404)
            return SimpleNamespace(
                metadata=SimpleNamespace(uid="u", resource_version=str(self._cluster.objects["Secret", name]))
            )

        def read_service(*_: Any, **__: Any) -> Any:
            if ("Service", "wordpress") not in self._cluster.objects:
                raise ApiException(404)
            spec = self._cluster.objects["Service", "wordpress"]["spec"]
            ports = [SimpleNamespace(node_port=NODE_PORT)]
            return SimpleNamespace(spec=SimpleNamespace(load_balancer_ip=spec["loadBalancerIP"], ports=ports))

        def list_services(**_: Any) -> Any:
            service = self._cluster.objects.get(("Service", "wordpress"))
            ingress = [SimpleNamespace(ip=service["spec"]["loadBalancerIP"])] if service else []
            status = SimpleNamespace(load_balancer=SimpleNamespace(ingress=ingress))
            return SimpleNamespace(items=[SimpleNamespace(metadata=SimpleNamespace(name="wordpress"), status=status)])

        def read_volume(name: str, **_: Any) -> Any:
            if not (volume := self._cluster.objects.get(("PersistentVolume", name))):
                raise ApiException(404)
            source, options = SimpleNamespace(**volume["spec"]["nfs"]), volume["spec"]["mountOptions"]
            return SimpleNamespace(spec=SimpleNamespace(nfs=source, mount_options=options))

        def delete_node(name: str, **_: Any) -> None:
            self._cluster.nodes.remove(name)

        def patch_node(name: str, body: dict[str, Any], **_: Any) -> None:
            cluster = self._cluster
            cordoned = cluster.cordoned
            cluster.cordoned = cordoned | {name} if body["spec"]["unschedulable"] else cordoned - {name}

        kubeconfigs = dict.fromkeys(("kubeconfig", "kubeconfig.conf"), "")
        return SimpleNamespace(
            read_namespaced_config_map=lambda *_, **__: SimpleNamespace(data=kubeconfigs),
            patch_namespaced_config_map=lambda *_, **__: None,
            list_namespaced_config_map=lambda *_, **__: SimpleNamespace(items=[]),
            read_namespaced_secret=read_secret,
            read_namespaced_service=read_service,
            read_persistent_volume=read_volume,
            list_service_for_all_namespaces=list_services,
            list_node=lambda **_: SimpleNamespace(
                items=[self._create_node(name) for name in sorted(self._cluster.nodes)]
            ),
            list_pod_for_all_namespaces=lambda **_: SimpleNamespace(items=[]),
            read_node=lambda name, **_: self._create_node(name),
            delete_node=delete_node,
            patch_node=patch_node,
            list_namespaced_event=lambda *_, **__: SimpleNamespace(items=[]),
            list_namespaced_pod=lambda *_, **__: SimpleNamespace(items=[]),
        )

    @property
    def apps(self) -> Any:
        def read_deployment(*_: Any, **__: Any) -> Any:
            if ("Deployment", "wordpress") not in self._cluster.objects:
                raise ApiException(404)
            replicas = self._cluster.objects["Deployment", "wordpress"]["spec"]["replicas"]
            ready = replicas if self.target.are_replicas_ready(self._cluster) else 0
            counts: dict[str, Any] = {"ready_replicas": ready, "updated_replicas": replicas, "replicas": replicas}
            return SimpleNamespace(
                metadata=SimpleNamespace(generation=1, annotations=None),
                spec=SimpleNamespace(
                    replicas=replicas, template=SimpleNamespace(spec=SimpleNamespace(dns_config=None))
                ),
                status=SimpleNamespace(observed_generation=1, conditions=[], **counts),
            )

        return SimpleNamespace(
            read_namespaced_deployment=read_deployment,
            list_namespaced_replica_set=lambda *_, **__: SimpleNamespace(items=[]),
            patch_namespaced_daemon_set=lambda *_, **__: None,
        )


class FakeWordPress:
    """The site at the virtual address."""

    def __init__(self, target: MemoryTarget, url: str) -> None:
        self.target = target
        self.vip = url.removeprefix("http://")

    def installed(self) -> bool:
        _, store, schema = self.target.open_site(self.vip)
        return store.schemas[schema] is not None

    def install(self, title: str, user: str, password: str, email: str) -> None:
        _, store, schema = self.target.open_site(self.vip)
        store.schemas[schema] = Site({"Hello world!"}, title, {user: password_digest(password)})

    def log_in(self, user: str, password: str) -> None:
        _, store, schema = self.target.open_site(self.vip)
        site = store.schemas[schema]
        password_hash = site.administrators.get(user, "") if site else ""
        if not password_hash or password_digest(password, password_hash[4:12]) != password_hash:
            raise WordPressError("the login returned 200: The password is incorrect")


class FakeAccount:
    """A Cloudflare account with one tunnel."""

    def __init__(self, target: MemoryTarget, environment: Environment) -> None:
        self.target = target
        self.environment = environment

    def tunnels(self) -> list[Tunnel]:
        return [] if self.target.rules is None else [Tunnel("t", self.environment.tag, connected=True)]

    def tunnel(self) -> Tunnel | None:
        return next(iter(self.tunnels()), None)

    def make_tunnel(self) -> Tunnel:
        self.target.rules = []
        return Tunnel("t", self.environment.tag, connected=False)

    def ingress(self, _: Tunnel) -> list[IngressRule]:
        return self.target.rules or []

    def origin_timeouts(self, _: Tunnel) -> dict[str, int]:
        return ORIGIN_TIMEOUTS

    def set_ingress(self, _: Tunnel, rules: Sequence[IngressRule]) -> None:
        self.target.rules = list(rules)

    def records(self) -> list[Record]:
        has_record = self.environment.public_side.public_host in self.target.hosts
        return [Record("r", "CNAME", "t.cfargotunnel.com", proxied=True)] if has_record else []

    def set_record(self, *_: Any) -> None:
        self.target.hosts.add(self.environment.public_side.public_host)


def prepare(target: MemoryTarget, job: Job) -> PreparationResult:  # noqa: PLR0912 - one case for each kind of file
    """Do the work of the process `provisioning.nodes` on each machine; without `job.apply`, only list the changes."""
    result = PreparationResult(nodes={node.name: NodeResult() for node in job.nodes})
    for node in job.nodes:
        guest = target.find_guest(node.address)
        if guest is None:
            result.nodes[node.name].failed = "connecting by SSH"
            continue
        disk, changes = guest.disk, result.nodes[node.name].changes
        virtual_addresses = tuple(
            shared.address.partition("/")[0] for shared in job.virtual_addresses if node.name in shared.members
        )
        if virtual_addresses and disk.virtual_addresses != virtual_addresses:
            changes.append("keepalived")
            disk.virtual_addresses = virtual_addresses if job.apply else disk.virtual_addresses
        if disk.hosts != node.hosts:
            changes.append("write /etc/hosts")
        if disk.mounts != node.disks:
            changes.append("mount disks at boot")
            if job.apply:
                disk.declare_mounts(node.disks, guest.config)
        if name := UNITS.get(node.role):
            members = (*job.ndb.management, *job.ndb.data, *job.ndb.sql)
            member = next(member for member in members if member.name == node.name)
            config = digest(ndb_config(job.ndb, node.role, node.name))
            unit = disk.units.get(name)
            if unit is None or (unit.node_id, unit.config) != (member.node_id, config):
                changes.append(f"unit {name}")
                if job.apply:
                    running = (unit.running_id, unit.running_config, unit.servers) if unit else ()
                    disk.units[name] = Unit(member.node_id, config, *running)
            if node.role is Role.NDB_MANAGEMENT and job.apply:
                disk.ndb_config = job.ndb
        if node.role is Role.NFS and (disk.export, disk.clients) != (job.nfs.directory, job.nfs.clients):
            changes.append("exports")
            if job.apply:
                disk.directories.setdefault(job.nfs.directory, set())
                disk.export, disk.clients = job.nfs.directory, job.nfs.clients
        if job.apply:
            disk.hosts = {**node.hosts}
    return result


def poll_once(what: str, probe: Callable[[], Any], **_: Any) -> Any:
    """Replace `poll`: fail at once if the condition is false."""
    last = "nothing"
    for _attempt in range(2):
        try:
            if value := probe():
                return value
        except NotYet as error:
            last = str(error)
    raise DeadlineExceeded(what, 0, last)


def run_serially(items: Sequence[Any], work: Callable[[Any], Any]) -> None:
    """Replace `in_parallel`, without threads."""
    for item in items:
        work(item)


class FakeProofs:
    """Replaces `HostProofs`: in this target, no other host can respond at the address of a machine."""

    def __init__(self, _: Path) -> None:
        """Ignore the folder."""

    def create_hash(self, _: Machine) -> str:
        return "$6$salt$digest"

    def is_pending(self, _: Machine) -> bool:
        return False

    def check(self, _: FakeShell, __: Machine) -> None:
        """Accept every machine."""


@contextmanager
def patch_builds(target: MemoryTarget) -> Iterator[None]:
    """Run all builds inside the block against `target`."""

    def is_responding(address: str, *_: Any, **__: Any) -> bool:
        return target.find_guest(address) is not None

    secret = "environments.secret.SecretRef.reveal"
    replacements: dict[str, Any] = {
        "provisioning.bringup.ProxmoxClient": lambda _: FakeHypervisor(target),
        "provisioning.bringup.Shell": lambda environment, _: FakeShell(target, environment),
        "provisioning.bringup.Cluster": lambda environment, _, exists: FakeCluster(target, environment, exists),
        "provisioning.bringup.Account": lambda environment: FakeAccount(target, environment),
        "provisioning.actions.site.create_private_route": lambda _: None,
        "provisioning.actions.settings.create_private_route": lambda _: None,
        "provisioning.actions.site.WordPressClient": lambda url, _, route=None: FakeWordPress(target, url),
        "provisioning.actions.settings.WordPressClient": lambda url, _, route=None: FakeWordPress(target, url),
        "provisioning.actions.settings.ROUNDS_LOG2": 1,
        "provisioning.actions.preparation.run_job": lambda job: prepare(target, job),
        "provisioning.actions.preparation.signing_key": lambda *_: "key",
        "provisioning.actions.package_keys.UsedSource._download_index": lambda _: "",
        "provisioning.actions.machines.HostProofs": FakeProofs,
        "provisioning.actions.machines.is_responding": is_responding,
        "provisioning.actions.kubeadm.is_responding": is_responding,
        "provisioning.actions.machines.in_parallel": run_serially,
        "provisioning.actions.kubeadm.in_parallel": run_serially,
        "provisioning.target.survey.in_parallel": run_serially,
        "provisioning.actions.preparation.in_parallel": run_serially,
        "provisioning.actions.checkpoint.await_saved": lambda _: None,  # its database has no checkpoints
        "provisioning.actions.ndb.poll": poll_once,
        "provisioning.actions.site.read_mail_secrets": lambda _: {},
        "provisioning.actions.site.poll": poll_once,
        "provisioning.actions.addons.poll": poll_once,
        "provisioning.actions.rolling.Rollout._require_node": lambda *_: None,  # it has no kubelets
        **{f"provisioning.{action}.pending": lambda _: () for action in UNCHANGED},
        secret: lambda reference: str(reference).rpartition("/")[2],
    }
    with ExitStack() as patches:
        for name, replacement in replacements.items():
            patches.enter_context(mock.patch(name, replacement))
        yield


@dataclass
class Visitor:
    """A reporter that visits the site after each action, and records outages."""

    target: MemoryTarget
    host: str
    content: tuple[set[str], set[str]] = field(init=False)
    is_public: bool = field(init=False)

    def __post_init__(self) -> None:
        self.content, self.is_public = copy.deepcopy(self.target.seen()), self.target.is_public_host_up(self.host)

    def begin(self, action: str) -> None:
        """Do nothing before an action."""

    def end(self, action: str, changes: Sequence[str], elapsed_s: float) -> None:
        """Visit the site at its virtual address and its public host."""
        if any(self.content) and self.target.seen() != self.content:
            self.target.outages.add("no site")
        if self.is_public and not self.target.is_public_host_up(self.host):
            self.target.outages.add("no public host")


class BuildKilled(Exception):
    """The build's process was killed."""


@dataclass
class KilledAction:
    """An action after which the build is killed."""

    action: Action

    @property
    def name(self) -> str:
        return self.action.name

    def pending(self) -> Sequence[str]:
        return self.action.pending() or ["kill the build"]

    def apply(self) -> None:
        if self.action.pending():
            self.action.apply()
        raise BuildKilled


def build(
    target: MemoryTarget,
    environment: Environment,
    *,
    until: int | str | None = None,
    plan: bool = False,
    given_up: Collection[str] = (),
    ask: Ask = accept,
    restored: SiteSource | None = None,
) -> list[str]:
    """Run the real actions against `target`, and return the changes; raises the same errors as a build.

    `until` is the number or the name of an action after which the build is killed (BuildKilled).
    """

    def list_actions() -> list[Action]:
        all_actions = bringup.create_actions(environment, State(Path("/nonexistent")), given_up, restored)
        return [action for action in all_actions if action.name not in OMITTED_ACTIONS]

    def plan_build(reporter: Reporter) -> None:
        run_actions(list_actions(), reporter, plan=True)

    with patch_builds(target):
        hypervisor, shell = cast("Any", FakeHypervisor(target)), cast("Any", FakeShell(target, environment))
        consent = Consent(Survey(environment, hypervisor, shell).may_have_visitors, plan_build, ask)
        actions = list_actions()
        if isinstance(until, str):
            until = [step.name for step in actions].index(until)
        if until is not None and until < len(actions):
            actions[until] = KilledAction(actions[until])
        result = run_actions(actions, Visitor(target, HOST), plan=plan, check=consent.check)
    return [line for lines in result.changes.values() for line in lines]
