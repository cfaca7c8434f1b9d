"""Rejects edits of the environment file that an existing target cannot follow, before anything changes."""

import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Any
from urllib.parse import unquote

from clients.proxmox import Vm, parse_cards
from common.command import spell
from common.errors import ActionFailed
from environments.model import Environment, Machine
from environments.roles import Role
from provisioning.action import Interruption
from provisioning.actions.machines import size_gib
from provisioning.target.disks import find_missing_disks, find_undescribed_disks, format_disk, parse_disks
from provisioning.target.record import create_record
from provisioning.target.releases import (
    CONTROL_PLANE,
    KUBELET,
    explain_obstacles,
    find_following,
    list_behind,
    read_containerd,
)
from provisioning.target.releases import GUIDE as VERSIONS_GUIDE
from provisioning.target.survey import Survey

# A data node opens its files with these values only (`ndb_config --configinfo --xml`: initial="true").
FILE_PARAMETERS = (
    "Diskless",
    "EncryptedFileSystem",
    "FileSystemPath",
    "FragmentLogFileSize",
    "NoOfFragmentLogFiles",
    "NoOfFragmentLogParts",
)
# Nodes with the old and the new interval run together for a while: a larger step makes them declare each other dead
# (MySQL manual, HeartbeatIntervalDbDb).
HEARTBEAT_FACTOR_MAX = 2
MEMORY_USE_MAX = 0.8  # the part of a smaller DataMemory that existing tables may fill
DISK_USE_MAX = 0.9  # the part of a new disk that the files of its directory may fill
GUIDE = "docs/edits.md"
FIRST_KUBERNETES = "1.30"  # of the baseline design; it runs with Debian's containerd
RELEASE_IN_URL = r"[/-]v(\d+\.\d+\.\d+)"
# What stays as it is after an edit, by the key of the former value in the target's record.
REMARKS = {
    "engine": "existing tables keep the engine {}",
    "image": "the new image changes PHP and Apache only: WordPress's files on the volume stay",
    "storage": "existing disks stay on the storage {}: move them in Proxmox VE",
    "resource pool": "existing machines stay in the resource pool {}: move them in Proxmox VE",
    "packages": "installed packages keep their version: only new machines install those of the new apt repository",
    "advertisement": "the former L2Advertisement stays: kubectl --namespace metallb-system delete l2advertisement {}",
}


@dataclass(frozen=True)
class RejectedEdit:
    """A rejected edit: its key in the file, its effect on the target, and what to do instead."""

    key: str
    effect: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.key}: {self.effect}.\n    {self.remedy}."


@dataclass(frozen=True)
class EditsChecked:
    """Checks that the target can follow the file without losing data; with `remarks`, also lists side effects."""

    survey: Survey
    name: str
    remarks: bool = False

    def pending(self) -> Sequence[str]:
        """Side effects of edits, a line each; raises ActionFailed with edits that the target cannot follow."""
        environment, survey = self.survey.environment, self.survey
        survey.running()  # updates `survey.vms`
        rejected = [edit for rule in VM_RULES for edit in rule(environment, survey.vms, survey)]
        if not rejected:
            survey.read()
            check_restore(survey)
            rejected = [edit for check in DISK_RULES for edit in check(environment, survey)]
        if rejected:
            listed = "\n".join(f"  - {edit}" for edit in rejected)
            raise ActionFailed(
                f"the target cannot follow these edits of the file; nothing was changed (see {GUIDE}):\n{listed}"
            )
        survey.node_ids()  # raises ActionFailed if two data nodes have the same id
        return list(list_side_effects(environment, survey)) if self.remarks else []

    def apply(self) -> None:
        """Do nothing: the other actions apply the edits."""


def check_restore(survey: Survey) -> None:
    """Raises ActionFailed if a restore would replace a site, or if an ordinary build would ignore an unfinished one."""
    unfinished = survey.find_restore("restoring")
    if unfinished and not survey.restoring:
        raise ActionFailed(
            f"the site is incomplete, because the restore of {unfinished} was interrupted; nothing was changed. Run "
            "the same `haproof restore` again"
        )
    restored = survey.find_restore("restored")
    begun = unfinished or restored
    uploads = any(disk.first("upload") for disk in survey.contents_by_role(Role.NFS).values())
    if survey.restoring and (survey.site or (not begun and (uploads or survey.has_live_site()))):
        raise ActionFailed(
            "the target has a site, and nothing is restored over it; nothing was changed. Without --restore, the same "
            "command continues a build whose site is restored already"
        )
    if survey.restoring and restored not in ("", survey.restoring):
        raise ActionFailed(
            f"the target already has the site of an earlier restore, from {restored}; {survey.restoring} was not "
            "restored, and nothing was changed. To keep that site, run the same command without --restore. To replace "
            f"it, first remove the target: {spell('haproof remove')}"
        )


def list_side_effects(environment: Environment, survey: Survey) -> Iterator[str]:
    """What an edit does not change on the target, and addresses that stop working."""
    current = create_record(environment)
    edited = {key: former for key in current for former in survey.recorded(key) if former not in current[key]}
    # The first source is that of Kubernetes, whose packages an upgrade does replace.
    if survey.recorded("packages")[1:] == current["packages"][1:] and list_behind(
        environment, survey.contents, KUBELET
    ):
        edited.pop("packages", None)
    if vip := edited.get("vip"):
        yield Interruption(f"leave the virtual address {vip}", "links to it in posts stop working")
    yield from (remark.format(edited[key]) for key, remark in REMARKS.items() if key in edited)
    template = environment.hypervisor.template
    if "template image" in edited and template.vmid in survey.vms:
        yield f"new machines have the former image: delete the template {template.name} in Proxmox VE and build again"
    for machine in environment.machines:
        for gib in survey.recorded(f"disk of {machine.name}"):
            if int(gib) > machine.disk_gib:
                yield f"the disk of {machine.name} keeps its {gib} GiB: disks cannot shrink"
    if "cloudflare" in edited:
        effect = "no public host for visitors until their DNS caches expire; tunnel and records of the old account stay"
        yield Interruption("use another Cloudflare account", effect)
    for host in (*survey.recorded("host"), *survey.recorded("former host")):
        if host not in (*current["host"], *current["former host"]):
            yield Interruption(f"give up the public host {host}", "it returns 404 from then on")


# -- rules that need only the hypervisor's data


def check_names(environment: Environment, vms: Mapping[int, Vm], _: Survey) -> Iterator[RejectedEdit]:
    """Renamed machines, swapped VM ids, and another node of the hypervisor."""
    for machine in environment.machines:
        vm = vms.get(machine.vmid)
        if vm is None:
            continue
        key = f"machines.{machine.name}"
        if vm.name != machine.name and environment.tag in vm.tags:
            remedy = f"Restore name and vmid in the file, or rename VM {machine.vmid} in Proxmox VE"
            yield RejectedEdit(key, f"VM {machine.vmid} is {vm.name}", remedy)
        elif vm.name == machine.name and not vm.on_node:
            remedy = "Restore it; to move a machine, migrate it in Proxmox VE, then edit the file"
            yield RejectedEdit("hypervisor.node", f"VM {machine.vmid} is not on {environment.hypervisor.node}", remedy)


def given_addresses(config: Mapping[str, Any]) -> set[tuple[str, str]]:
    """Bridge and address of each network card in a VM's configuration."""
    return {
        (card.bridge, address[1])
        for index, card in parse_cards(config).items()
        if (address := re.search(r"ip=([^,]+)", str(config.get(f"ipconfig{index}"))))
    }


def declared_addresses(environment: Environment, machine: Machine) -> set[tuple[str, str]]:
    """Bridge and address of each network card of a machine, as declared."""
    return {
        (environment.networks[network].bridge, str(interface))
        for network, interface in zip(machine.addresses, environment.interfaces(machine), strict=True)
    }


def format_addresses(addresses: set[tuple[str, str]]) -> str:
    """Bridges and addresses for an error message."""
    return " and ".join(f"{address} on {bridge}" for bridge, address in sorted(addresses)) or "no address"


def check_addresses(environment: Environment, vms: Mapping[int, Vm], survey: Survey) -> Iterator[RejectedEdit]:
    """Changed bridges and addresses of existing machines: a bridge changes at once, an address at the next boot."""
    for machine in environment.machines:
        if machine.vmid not in vms or not (present := given_addresses(survey.config(machine.vmid))):
            continue
        if declared_addresses(environment, machine) == present:
            continue
        remedy = (
            "Restore it, or build a worker under another name at the new address and remove this one"
            if machine.role is Role.WORKER
            else f"Restore it; {GUIDE} says how to move a machine"
        )
        yield RejectedEdit(
            f"machines.{machine.name}.addresses", f"VM {machine.vmid} has {format_addresses(present)}", remedy
        )


def check_gateways(environment: Environment, vms: Mapping[int, Vm], survey: Survey) -> Iterator[RejectedEdit]:
    """Changed gateways of networks with machines: these would use them from their next boot on."""
    rejected: dict[str, RejectedEdit] = {}  # one for each network
    for machine in environment.machines:
        config = survey.config(machine.vmid) if machine.vmid in vms else {}
        if "ipconfig0" not in config:
            continue
        name = next(iter(machine.addresses))
        gateway = re.search(r"gw=([^,]+)", str(config["ipconfig0"]))
        present = gateway[1] if gateway else "no gateway"
        if present != str(environment.networks[name].gateway or "no gateway"):
            key, effect = f"networks.{name}.gateway", f"VM {machine.vmid} ({machine.name}) has {present}"
            rejected.setdefault(key, RejectedEdit(key, effect, f"Restore it; {GUIDE} says how to change it"))
    yield from rejected.values()


def check_disks(environment: Environment, vms: Mapping[int, Vm], survey: Survey) -> Iterator[RejectedEdit]:
    """Disks that are smaller in the file, at another directory, or no longer in it; and disks that a machine lost."""
    for machine in environment.machines:
        config = survey.config(machine.vmid) if machine.vmid in vms else {}
        for directory, name in parse_disks(config).items():
            key, gib = f"machines.{machine.name}.disks_gib", size_gib(str(config.get(name, "")))
            declared = machine.disks_gib.get(directory)
            if name not in config:
                remedy = f"Attach it again in Proxmox VE as {name}; it may be listed there as an unused disk"
                yield RejectedEdit(key, f"VM {machine.vmid} no longer has the disk of {directory}", remedy)
            elif declared is None:
                effect = f"{directory} is on a disk of its own, and the machine would not find its files"
                yield RejectedEdit(key, effect, f'Restore "{directory}" = {gib:g}')
            elif declared < gib:
                effect = f"the disk of {directory} has {gib:g} GiB, and disks cannot shrink"
                yield RejectedEdit(key, effect, f'Restore "{directory}" = {gib:g}, or choose more')


def check_logins(environment: Environment, vms: Mapping[int, Vm], survey: Survey) -> Iterator[RejectedEdit]:
    """Another SSH user or key: cloud-init sets it at the next boot, and until then no login works."""
    key = survey.shell.public_key().strip()
    for machine in environment.machines:
        if machine.vmid not in vms or vms[machine.vmid].status != "running":
            continue
        config = survey.config(machine.vmid)
        known = (str(config.get("ciuser", "")), unquote(str(config.get("sshkeys", ""))).strip())
        if not known[1] or known == (environment.ssh.user, key):
            continue
        try:
            survey.shell.check(machine, "true", timeout_s=10)
        except ActionFailed:
            remedy = (
                "Restore it, add the new key to ~/.ssh/authorized_keys on every machine with the old one, "
                "and change the file then"
            )
            yield RejectedEdit("ssh", f"{machine.name} accepts only {known[0]} with another key", remedy)
            return


# -- rules that need data from the machines' disks


def check_lost_data(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """Machines that had data of a live site and are missing or empty: a new one would hide the loss."""
    if not survey.had_site:
        return
    engine = environment.ndb.default_storage_engine
    data = environment.with_role(Role.NDB_DATA)
    # A single lost data node gets its data from another one.
    all_lost = all(survey.lacks(machine, lambda disk: disk.file_systems) for machine in data)
    empty = dict.fromkeys(data if all_lost else (), "the database")
    is_on_nas = survey.recorded("files") or (environment.nfs.server and not survey.site)
    for machine in () if is_on_nas else environment.with_role(Role.NFS):
        if survey.lacks(machine, lambda disk: disk.first("export") or disk.first("move to")) or survey.replaced(
            machine
        ):
            empty[machine] = "the site's uploads"
    for machine in environment.with_role(Role.NDB_SQL):
        if engine == "InnoDB" and survey.lacks(machine, lambda disk: disk.schemas):
            empty[machine] = "the database"
    for machine, what in empty.items():
        if machine.name not in survey.given_up:
            remedy = (
                f"Restore VM {machine.vmid} from a backup; to give up {what} for good, "
                f"build with --give-up {machine.name}"
            )
            yield RejectedEdit(f"machines.{machine.name}", f"it had {what}, and would be rebuilt empty", remedy)


def check_mounts(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """New disks for directories that have, or may have, another one: the new disk would hide its files.

    The other disk was mounted manually, or its line in the VM's notes was removed.
    """
    for machine in environment.machines:
        config = survey.config(machine.vmid) if machine.vmid in survey.vms and machine.disks_gib else {}
        contents, key = survey.contents.get(machine), f"machines.{machine.name}.disks_gib"
        for directory, gib in find_missing_disks(machine, config).items() if config else ():
            if contents and directory in contents.mounted_gib:
                line = format_disk("scsiN", directory)
                remedy = (
                    "Remove it from the file; or, if a build made that disk, restore the line "
                    f"“{line}” with its number in the notes of VM {machine.vmid}"
                )
                yield RejectedEdit(key, f"{directory} has another disk", remedy)
            elif contents and (used_gib := survey.used_gib(machine, directory)) > gib * DISK_USE_MAX:
                effect = f"{directory} has {used_gib:.1f} GiB of files, which would not fit on a disk of {gib} GiB"
                yield RejectedEdit(key, effect, f"Choose at least {math.ceil(used_gib / DISK_USE_MAX)}")
            elif contents is None and (others := find_undescribed_disks(config)):
                effect = f"{', '.join(others)} may be its disk of {directory}, and the machine does not respond"
                yield RejectedEdit(key, effect, f"Start VM {machine.vmid} first, so that a build can look")


def check_address_conflicts(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """Machines whose address another one still has: changes in Proxmox VE take effect at the next boot."""
    for machine, contents in survey.contents.items():
        name = contents.first("hostname").partition(".")[0]
        if name and name != machine.name:
            effect = f"{name} has its address {environment.address(machine)}"
            yield RejectedEdit(
                f"machines.{machine.name}", effect, f"Restart VM {machine.vmid}, and {name} if it moved too"
            )


def check_roles(_: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """Changed roles: a machine keeps the role that it was built for."""
    for machine, contents in survey.contents.items():
        if contents.roles and machine.role not in contents.roles:
            present = ", ".join(sorted(contents.roles))
            remedy = "Restore the role, and declare a new machine for the new role"
            yield RejectedEdit(f"machines.{machine.name}.role", f"it was built as {present}", remedy)


def check_schema_and_export(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """Another schema or export: the site would be empty."""
    wanted = environment.wordpress.database
    for machine, contents in survey.contents_by_role(Role.NDB_SQL).items():
        schemas = {survey.site} if survey.site else contents.schemas
        if schemas and wanted not in schemas:
            name = " or ".join(sorted(schemas))
            effect = f"the site is in the schema {name} on {machine.name}; visitors would get an empty one"
            yield RejectedEdit("wordpress.database", effect, f'Restore database = "{name}"')
    for machine, contents in survey.contents_by_role(Role.NFS).items():
        export = contents.first("export")
        if export and export != environment.nfs.export:
            effect = f"the site's files are in {export} on {machine.name}; visitors would get none"
            yield RejectedEdit("nfs.export", effect, f'Restore export = "{export}"; {GUIDE} says how to move files')


def check_public_host(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """A removed public host that is not in `former_hosts`, unless the site returns to a former host."""
    if environment.edge is None and survey.recorded("host"):
        effect = "the site would stay public, because a build does not remove its tunnel"
        yield RejectedEdit("edge", effect, "Restore [edge]")
        return
    current = create_record(environment)
    hosts = (*current["host"], *current["former host"])
    back = set(current["host"]) & set(survey.recorded("former host"))
    for host in survey.recorded("host"):
        if host not in hosts and not back:
            effect = f"{host} would return 404, and posts link to it"
            remedy = f'Add former_hosts = ["{host}"] to [edge]; you can remove it again after that build'
            yield RejectedEdit("edge.public_host", effect, remedy)


def check_address_pool(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """A renamed pool, or a range without an address that is in use: MetalLB rejects both."""
    for name in survey.recorded("pool"):
        if name != environment.metallb.pool:
            yield RejectedEdit("metallb.pool", f"MetalLB's pool is {name}", f'Restore pool = "{name}"')
    for vip in survey.recorded("vip"):
        if IPv4Address(vip) not in environment.metallb.range:
            remedy = "Declare a range with both addresses; narrow it after the site has moved"
            yield RejectedEdit("metallb.range", f"the site is at {vip}", remedy)


def check_cluster(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """Settings that cannot change in an existing Kubernetes cluster, and lost control-plane nodes."""
    kubernetes = environment.kubernetes
    members = survey.contents_by_role(Role.CONTROL_PLANE, Role.WORKER)
    joined = {machine: disk.first("endpoint") for machine, disk in members.items() if disk.first("endpoint")}
    # A build moves the endpoint from a machine's name to a virtual address (see `actions.control_plane`), not back.
    movable = environment.with_role(Role.CONTROL_PLANE) if kubernetes.virtual_address else ()
    # Later versions of kubeadm let the kubelet of a control-plane node use its own API server.
    shared = (endpoint for machine, endpoint in joined.items() if endpoint != str(environment.address(machine)))
    fixed = (endpoint for endpoint in shared if endpoint not in {machine.name for machine in movable})
    endpoint = next(fixed, kubernetes.control_plane_endpoint)
    if endpoint != kubernetes.control_plane_endpoint:
        effect = f"every node reaches the API by the name {endpoint}"
        remedy = f'Restore control_plane_endpoint = "{endpoint}", and that machine'
        yield RejectedEdit("kubernetes.control_plane_endpoint", effect, remedy)
        return
    for machine in environment.with_role(Role.CONTROL_PLANE):
        gone = survey.lacks(machine, lambda disk: disk.first("endpoint"))
        first = machine.name == kubernetes.control_plane_endpoint
        lost = machine.name in survey.recorded("machine") and machine.name not in survey.given_up
        if joined and gone and (first or lost):
            effect = "the machine is lost, and its cluster still exists; a new one would " + (
                "start a second cluster" if first else "not be able to join"
            )
            remedy = f"Restore VM {machine.vmid} from a backup; without one, see {GUIDE}"
            if not first and len(environment.with_role(Role.CONTROL_PLANE)) > 2:
                # The leader remembers how much this member had of etcd's log. With less of it, etcd does not start.
                remedy = f"Do not restore a backup of it, with which etcd would not start: see {GUIDE}"
            yield RejectedEdit(f"machines.{machine.name}", effect, remedy)
    for contents in members.values():
        for key, wanted in (
            ("pod subnet", str(kubernetes.pod_subnet)),
            ("service subnet", str(kubernetes.service_subnet)),
        ):
            if (present := contents.first(key)) and present != wanted:
                name = key.replace(" ", "_")
                remedy = f'Restore {name} = "{present}"'
                yield RejectedEdit(f"kubernetes.{name}", f"the cluster has {present}", remedy)
        if contents.first("version"):
            return  # this was a control-plane node, which has both settings


def check_version(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """Versions of Kubernetes that no upgrade reaches, and new nodes, which must not be newer than an API server."""
    for effect, remedy in explain_obstacles(environment, survey.contents):
        yield RejectedEdit("kubernetes.version", effect, remedy)
        return
    for machine in environment.cluster_machines if list_behind(environment, survey.contents, CONTROL_PLANE) else ():
        if survey.lacks(machine, lambda disk: disk.first("endpoint")):
            effect = f"it cannot join before the control plane has {environment.kubernetes.version}"
            yield RejectedEdit(
                f"machines.{machine.name}", effect, "Upgrade without this machine, and add it afterwards"
            )


def check_sources(environment: Environment, _: Survey) -> Iterator[RejectedEdit]:
    """Addresses that name another version than the file declares: machines would get that one."""
    kubernetes, metallb = environment.kubernetes, environment.metallb
    for table, key, version, url, pattern in (
        ("kubernetes", "packages", kubernetes.version, kubernetes.packages.url, r":/v(1\.\d+)/"),
        ("kubernetes.cni", "manifest", kubernetes.cni.version, kubernetes.cni.manifest.url, RELEASE_IN_URL),
        ("metallb", "manifest", metallb.version, metallb.manifest.url, RELEASE_IN_URL),
    ):
        named = re.findall(pattern, url.path or "")
        if named and version.removeprefix("v") not in named:
            effect = f"its url has {named[0]}, and version is {version}"
            yield RejectedEdit(f"{table}.{key}", effect, "Let both name the same version")


def check_runtime(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """Another containerd for existing nodes than the next minor version: its makers support no other step."""
    runtime = environment.kubernetes.containerd
    wanted = runtime.version if runtime else ""
    masters = survey.contents_by_role(Role.CONTROL_PLANE).values()
    if not wanted and all(disk.first("version") in ("", FIRST_KUBERNETES) for disk in masters):
        return
    for machine, disk in survey.contents_by_role(Role.CONTROL_PLANE, Role.WORKER).items():
        if not disk.first("endpoint") or (present := read_containerd(survey.shell, machine)) == wanted:
            continue
        remedy = f"Restore it, or restore a backup of the site on a new target\n    (see {VERSIONS_GUIDE})"
        if present and wanted:
            if wanted == find_following(present):
                continue
            remedy = f'Set version = "{present}" or "{find_following(present)}": there is no way back, and no skipping'
        effect = f"{machine.name} has " + (f"containerd.io {present}" if present else "Debian's containerd")
        yield RejectedEdit("kubernetes.containerd", effect, remedy)
        return


def check_data_nodes(environment: Environment, survey: Survey) -> Iterator[RejectedEdit]:
    """Changes to the number of data nodes, their node ids, and the settings of their file systems."""
    contents = survey.contents_by_role(Role.NDB_DATA)
    if not any(disk.file_systems for disk in contents.values()):
        return
    running = [machine.name for machine, disk in contents.items() if disk.first("runs")]
    for machine, disk in contents.items():
        if machine.node_id in (None, disk.node_id):
            continue
        if machine.node_id not in disk.file_systems:
            there = ", ".join(map(str, sorted(disk.file_systems)))
            effect = f"{machine.name} has no data of node {machine.node_id}, and would start empty"
            yield RejectedEdit(f"machines.{machine.name}.node_id", effect, f"Use one that it has: {there}")
        elif running:
            effect = f"node ids can change only while all data nodes are stopped; running: {', '.join(running)}"
            remedy = "Stop them first, on each: systemctl stop ndbmtd"
            yield RejectedEdit(f"machines.{machine.name}.node_id", effect, remedy)
    present = survey.ndb
    hosts = present.members.get("ndbd", {})
    declared = {
        str(address) for machine in environment.with_role(Role.NDB_DATA) for address in machine.addresses.values()
    }
    if hosts and (len(hosts) != len(environment.with_role(Role.NDB_DATA)) or not declared >= set(hosts)):
        remedy = f"Restore them; {GUIDE} says how to get more or fewer data nodes"
        yield RejectedEdit("machines", f"the database is on the data nodes at {', '.join(sorted(hosts))}", remedy)
    yield from check_ndb_settings(environment, survey, present.defaults)


def check_ndb_settings(environment: Environment, survey: Survey, present: Mapping[str, str]) -> Iterator[RejectedEdit]:
    """Settings that a rolling restart of the data nodes cannot change."""
    ndb = environment.ndb
    if not present:
        return
    if present.get("NoOfReplicas") != str(ndb.replicas):
        remedy = f"Restore replicas = {present.get('NoOfReplicas')}; {GUIDE} says how to change it"
        yield RejectedEdit("ndb.replicas", f"the database has {present.get('NoOfReplicas')} copies of each row", remedy)
    for name in FILE_PARAMETERS:
        if present.get(name) != ndb.parameters.get(name):
            effect = f"data nodes cannot use their tables and their redo log with another {name}"
            remedy = f"Restore it ({present.get(name) or 'absent'}); {GUIDE} says how to change it"
            yield RejectedEdit("ndb.parameters", effect, remedy)
    for name, value in ndb.parameters.items():
        if present.get(name) != value and (refusal := survey.refused_parameter(name, value)):
            effect = f"the management server does not start with {name}={value} ({refusal})"
            yield RejectedEdit("ndb.parameters", effect, "Correct the parameter's name or value")
    heartbeat = int(present.get("HeartbeatIntervalDbDb", ndb.heartbeat_interval_ms))
    steps = sorted((heartbeat, ndb.heartbeat_interval_ms))
    if steps[1] > steps[0] * HEARTBEAT_FACTOR_MAX:
        larger = ndb.heartbeat_interval_ms > heartbeat
        # Towards the declared value by the largest factor; rounded up.
        step = heartbeat * HEARTBEAT_FACTOR_MAX if larger else -(-heartbeat // HEARTBEAT_FACTOR_MAX)
        effect = f"data nodes with the old interval of {heartbeat} ms would declare those with the new one dead"
        yield RejectedEdit("ndb.heartbeat_interval_ms", effect, f"Change it in steps, with a build each: first {step}")
    memory_mib = int(present.get("DataMemory", "0M").rstrip("M"))
    if (
        ndb.data_memory_mib < memory_mib
        and (used_mib := survey.data_memory_used_mib()) > ndb.data_memory_mib * MEMORY_USE_MAX
    ):
        effect = f"the tables take {used_mib:.0f} MiB of {memory_mib}; a data node with less would not start"
        yield RejectedEdit("ndb.data_memory_mib", effect, f"Choose at least {used_mib / MEMORY_USE_MAX:.0f}")


VmRule = Callable[[Environment, Mapping[int, Vm], Survey], Iterator[RejectedEdit]]
DiskRule = Callable[[Environment, Survey], Iterator[RejectedEdit]]
VM_RULES: tuple[VmRule, ...] = (check_names, check_addresses, check_gateways, check_disks, check_logins)
DISK_RULES: tuple[DiskRule, ...] = (
    check_address_conflicts,
    check_mounts,
    check_lost_data,
    check_roles,
    check_schema_and_export,
    check_public_host,
    check_address_pool,
    check_cluster,
    check_version,
    check_sources,
    check_runtime,
    check_data_nodes,
)
