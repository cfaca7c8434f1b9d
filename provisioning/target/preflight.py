"""Checks the requirements on the Proxmox VE hosts before a build changes anything."""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from clients.proxmox import locate_machines
from clients.proxmox_transport import PARSE_ERRORS, HypervisorError
from common.errors import ActionFailed
from environments.model import Machine
from environments.placement import place_machines
from provisioning.actions.machines import MachineContext, find_conflicts, list_vms
from provisioning.target.cluster_preflight import (
    check_cluster,
    check_groups_migrated,
    check_managed_drives,
    check_shared_storages,
    check_spanning_networks,
)
from provisioning.target.name_servers import check_inherited_name_servers
from provisioning.target.releases import parse_version

LOG = logging.getLogger(__name__)
OLDEST = (8, 4)  # the first release that can import qcow2 files from a storage
GIB = 2**30
MACHINE_PRIVILEGES = (
    "VM.Allocate VM.Audit VM.Clone VM.Config.CPU VM.Config.Cloudinit VM.Config.Disk VM.Config.HWType VM.Config.Memory "
    "VM.Config.Network VM.Config.Options VM.PowerMgmt"
)


@dataclass(frozen=True)
class HypervisorFit:
    """Checks the hypervisor's version, storages, bridges, name servers and size, and the token's privileges.

    The errors of `list_other_errors` come in the same message, so that one run shows all.
    """

    context: MachineContext
    name: str = "hypervisor checked"
    list_other_errors: Callable[[MachineContext], Sequence[str]] = lambda _: ()

    def pending(self) -> Sequence[str]:
        """No lines; raises ActionFailed with all missing requirements, and logs warnings if resources are short."""
        found = {
            f"{self.context.environment.hypervisor.api_url} is not ready": list(dict.fromkeys(self._missing())),
            "the build cannot get all that it needs": self.list_other_errors(self.context),
        }
        lists = ["\n- ".join([f"{what}, and nothing was changed:", *lines]) for what, lines in found.items() if lines]
        if lists:
            raise ActionFailed("\n".join(lists))
        return []

    def apply(self) -> None:
        """Do nothing: there are no pending lines."""

    def _missing(self) -> Iterator[str]:
        hypervisor, environment, machines = self.context.hypervisor, self.context.environment, self.context.machines
        version = hypervisor.version()
        if parse_version(version) < OLDEST:
            yield f"Proxmox VE {version} is too old, 8.4 is needed: apt update && apt dist-upgrade"
        yield from self._rights()
        if "Sys.Audit" not in hypervisor.permissions(f"/nodes/{environment.hypervisor.node}"):
            user, _, token = environment.hypervisor.token_id.partition("!")
            yield (
                f"if {user} has these privileges, its token is separated from it and has none: "
                f"pveum user token modify {user} {token} --privsep 0"
            )
            return  # the API would refuse the checks below, or hide storages from them
        vms = hypervisor.vms()
        placement = {**place_machines(environment), **locate_machines(environment, vms)}
        hosts: Sequence[str] = environment.hypervisor.host_names
        if environment.hypervisor.hosts:
            if problems := list(check_cluster(environment, hypervisor, placement)):
                yield from problems
                return  # the checks below need the hosts
            hosts = [host for host in hypervisor.nodes() if host in hosts]
        yield from find_conflicts(environment, machines, list_vms(environment, machines, hypervisor))
        new = [machine for machine in machines if machine.vmid not in vms]
        for machine in new:
            try:
                hypervisor.cluster("nextid", vmid=machine.vmid)
            except HypervisorError as error:
                yield f"VM id {machine.vmid}, meant for {machine.name}, is not free: choose another ({error})"
        try:
            for host in hosts:
                here = [machine for machine in machines if placement[machine] == host]
                yield from self._bridges(host)
                new_here = [machine for machine in here if machine in new]
                yield from self._storages(host, new_here)
                yield from check_inherited_name_servers(environment, hypervisor, host, new_here)
                off = [m for m in here if m.vmid not in vms or vms[m.vmid].status == "stopped"]
                yield from self._node(host, off)
            if environment.hypervisor.hosts:
                yield from check_spanning_networks(environment, hypervisor, hosts)
                yield from check_shared_storages(environment, hypervisor, hosts)
                yield from check_managed_drives(environment, hypervisor)
                yield from check_groups_migrated(environment, hypervisor)
        except PARSE_ERRORS as error:
            raise HypervisorError(
                f"{environment.hypervisor.api_url} returned an unexpected description of its node; check "
                "hypervisor.api_url, and any proxy in between"
            ) from error

    def _rights(self) -> Iterator[str]:
        """Missing privileges of the token, with the path where they are needed."""
        description, networks = self.context.environment.hypervisor, self.context.environment.networks.values()
        needed = {
            f"/pool/{description.pool}" if description.pool else "/vms": MACHINE_PRIVILEGES,
            f"/storage/{description.storage}": "Datastore.AllocateSpace Datastore.Audit",
            f"/storage/{description.import_storage}": "Datastore.AllocateTemplate Datastore.Audit",
            f"/nodes/{description.node}": "Sys.AccessNetwork Sys.Audit",
            **{f"/sdn/zones/localnetwork/{network.bridge}": "SDN.Use" for network in networks},
        }
        yield from self._lacking(needed, "--roles Haproof")
        if description.hosts:
            yield from self._cluster_rights(next(iter(needed)))
        if backups := self.context.environment.machine_backups:
            comment = "  # docs/backups.md has the role"
            yield from self._lacking({"/": "Sys.Modify"}, f"--roles HaproofJobs --propagate 0{comment}")
            storage = {f"/storage/{backups.storage}": "Datastore.Allocate Datastore.AllocateSpace Datastore.Audit"}
            yield from self._lacking(storage, f"--roles HaproofBackup{comment}")

    def _cluster_rights(self, machines_path: str) -> Iterator[str]:
        description, comment = self.context.environment.hypervisor, "  # docs/hosts.md has the role"
        needed = {machines_path: "VM.Migrate"} | {f"/nodes/{host}": "Sys.Audit" for host in description.hosts}
        if description.shared_storage:
            needed[f"/storage/{description.shared_storage}"] = "Datastore.AllocateSpace Datastore.Audit"
        yield from self._lacking(needed, f"--roles Haproof{comment}")
        yield from self._lacking({"/": "Sys.Audit"}, "--roles PVEAuditor")
        if description.shared_storage:
            yield from self._lacking({"/": "Sys.Console"}, f"--roles HaproofHa --propagate 0{comment}")

    def _lacking(self, needed: Mapping[str, str], grant: str) -> Iterator[str]:
        """Missing privileges by path; `grant` are the options of `pveum acl modify` that grant them."""
        user = self.context.environment.hypervisor.token_id.partition("!")[0]
        for path, privileges in needed.items():
            held = self.context.hypervisor.permissions(path)
            if lacking := [privilege for privilege in privileges.split() if privilege not in held]:
                yield (
                    f"the token lacks {', '.join(lacking)} on {path}: pveum acl modify {path} --users {user} {grant}"
                )

    def _bridges(self, node: str) -> Iterator[str]:
        environment = self.context.environment
        there = {row["iface"] for row in self.context.hypervisor.on(node).call("get", "network", type="any_bridge")}
        guide = "docs/hosts.md" if environment.hypervisor.hosts else "step 2 of docs/proxmox.md"
        for network in environment.networks.values():
            if network.bridge not in there:
                yield f"{node} has no bridge {network.bridge}: add it as in {guide}, with its way to the Internet"

    def _storages(self, node: str, new: Sequence[Machine]) -> Iterator[str]:
        description, backups = self.context.environment.hypervisor, self.context.environment.machine_backups
        contents = [(name, "images") for name in (description.storage, description.shared_storage) if name]
        contents += [(description.import_storage, "import")] if node == description.node else []
        contents += [(backups.storage, "backup")] if backups else []
        rows = self.context.hypervisor.on(node).call("get", "storage")
        storages: dict[str, Any] = {row["storage"]: row for row in rows}
        for name, content in contents:
            if name not in storages:
                yield f"{node} has no storage {name}: choose one of {', '.join(sorted(storages)) or 'none'}"
            elif content not in (types := storages[name]["content"].split(",")):
                yield (
                    f"storage {name} does not accept {content}: "
                    f"pvesm set {name} --content {','.join([*types, content])}"
                )
        disks = sum(machine.disk_gib + sum(machine.disks_gib.values()) for machine in new)
        free = storages.get(description.storage, {}).get("avail", 0) // GIB
        if disks > free:
            LOG.warning("%s has %d GiB free, and the disks may grow to %d GiB", description.storage, free, disks)

    def _node(self, node: str, off: Sequence[Machine]) -> Iterator[str]:
        status = self.context.hypervisor.on(node).call("get", "status")
        cores = int(status["cpuinfo"]["cpus"])
        for machine in self.context.machines:  # each may move to this host
            if machine.cores > cores:
                yield f"{node} has {cores} cores, and {machine.name} needs {machine.cores}: declare fewer"
        memory = sum(machine.memory_mib for machine in off) // 1024
        free = (int(status["memory"]["total"]) - int(status["memory"]["used"])) // GIB
        if memory > free:
            LOG.warning("%s has %d GiB of memory free, and the machines may take %d GiB", node, free, memory)
