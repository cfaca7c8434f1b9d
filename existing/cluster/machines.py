"""The machines of a site: the nodes of its cluster, and the VM that each of them is."""

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from uuid import UUID

from clients.kubeconfig import Item
from clients.proxmox import ProxmoxClient, Vm
from clients.proxmox_ha import STARTED, HaManager
from clients.proxmox_transport import HypervisorError
from environments.roles import Role
from environments.site import OTHER, ExistingSite, SiteMachine
from existing.cluster.objects import CONTROL_PLANE_LABELS, get_labels

SMBIOS_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
KUBELET_PORT = 10250


class SiteUnclear(Exception):
    """The cluster does not show what the site is; `key` of the file settles that, by one of `lines`."""

    def __init__(self, key: str, message: str, lines: Sequence[str] = ()) -> None:
        super().__init__(" ".join([message, " or ".join(lines)]).strip())
        self.key, self.message, self.lines = key, message, tuple(lines)


def list_machines(site: ExistingSite, nodes: Sequence[Item], *, needs_addresses: bool = True) -> list[SiteMachine]:
    """Control-plane nodes, workers, and `other_machines`; raises SiteUnclear."""
    machines = []
    for node in nodes:
        name, status = node["metadata"]["name"], node["status"]
        internal = [entry["address"] for entry in status.get("addresses", []) if entry["type"] == "InternalIP"]
        addresses = next(({"node": IPv4Address(one)} for one in internal if ":" not in one), {})
        if needs_addresses and not addresses:
            raise SiteUnclear("kubeconfig", f"the node {name} has no internal IPv4 address; haproof needs one")
        role = Role.CONTROL_PLANE if CONTROL_PLANE_LABELS & {*get_labels(node)} else Role.WORKER
        port = status.get("daemonEndpoints", {}).get("kubeletEndpoint", {}).get("Port") or KUBELET_PORT
        machines.append(SiteMachine.model_construct(name=name, role=role, addresses=addresses, port=int(port)))
    if not machines:
        raise SiteUnclear("kubeconfig", "its cluster has no node")
    machines.sort(key=lambda machine: (machine.role, machine.name))
    for name, other in site.other_machines.items():
        if twin := next((m for m in machines if m.name == name or other in m.addresses.values()), None):
            raise SiteUnclear(f"other_machines.{name}", f"has the name or the address of {twin.name}; remove it")
        machines.append(SiteMachine(name=name, role=OTHER, addresses={OTHER: other}))
    return machines


def match_vms(
    site: ExistingSite, machines: Sequence[SiteMachine], uuids: Mapping[str, str], hypervisor: ProxmoxClient
) -> list[SiteMachine]:
    """A machine is the VM with its SMBIOS UUID; without a UUID, the one with its name. Only VMs with the tag count.

    Raises SiteUnclear and HypervisorError.
    """
    guests = [vm for vm in hypervisor.vms().values() if not vm.template]
    vms = [vm for vm in guests if not vm.container_on_node]
    tagged = [vm for vm in vms if site.tag in vm.tags]
    smbios = {vm: str(hypervisor.config(vm.vmid).get("smbios1", "")).lower() for vm in tagged if vm.on_node}

    def match(machine: SiteMachine) -> SiteMachine:
        uuid = uuids.get(machine.name, "").lower()
        is_unique = [one.lower() for one in uuids.values()].count(uuid) == 1  # containers show that of their host
        # Without SMBIOS, the kubelet reports /etc/machine-id, which has no hyphens. Old firmware swaps bytes.
        forms = {uuid, str(UUID(bytes_le=UUID(uuid).bytes))} if is_unique and SMBIOS_UUID.fullmatch(uuid) else set()
        by_uuid = [vm for vm, text in smbios.items() if any(f"uuid={form}" in text.split(",") for form in forms)]
        namesakes = [vm for vm in guests if vm.name.lower() in (machine.name, machine.name.partition(".")[0])]
        named = [vm for vm in namesakes if vm in vms]
        found = by_uuid or [vm for vm in named if vm in tagged]
        if len(found) == 1 and forms and not by_uuid and "uuid=" in smbios.get(found[0], ""):
            reason = f"VM {found[0].vmid} has its name, but not its UUID; give the tag {site.tag} to the VM with {uuid}"
            return machine.model_copy(update={"no_vm": reason, "is_barred": True})
        if len(found) == 1:
            return machine.model_copy(update={"vmid": found[0].vmid, "host": found[0].host})
        candidates = found or named
        if len(namesakes) == 1:  # drills leave it alone, but its host is known
            machine = machine.model_copy(update={"host": namesakes[0].host})
        return machine.model_copy(update={"no_vm": _explain_no_vm(site.tag, candidates), "is_barred": bool(candidates)})

    matched = list(map(match, machines))
    vmids = [machine.vmid for machine in matched if machine.vmid]
    if twice := next((vmid for vmid in vmids if vmids.count(vmid) > 1), None):
        raise SiteUnclear("hypervisor", f"VM {twice} matches two machines; give each VM the name of its machine")
    return matched


def _explain_no_vm(tag: str, candidates: Sequence[Vm]) -> str:
    if len(candidates) > 1:
        return f"several VMs match it; give the tag {tag} to only one"
    if not candidates:
        return f"no VM with the tag {tag} has its UUID or its name"
    (vm,) = candidates
    return f"VM {vm.vmid} has no tag {tag}; to allow it: qm set {vm.vmid} --tags '{';'.join([*sorted(vm.tags), tag])}'"


def list_managed(machines: Sequence[SiteMachine], hypervisor: ProxmoxClient) -> tuple[str, ...]:
    """The machines that Proxmox HA restarts; none if the token may not read that."""
    with suppress(HypervisorError):
        resources = HaManager(hypervisor).read_resources() if len(hypervisor.nodes()) > 1 else {}
        return tuple(m.name for m in machines if resources.get(m.vmid, {}).get("state") == STARTED)
    return ()
