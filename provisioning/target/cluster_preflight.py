"""What several hosts need beyond one: a quorum, networks and storages that span them, and no local drive under HA.

Each check yields what is missing, with the remedy, and raises HypervisorError.
"""

from collections.abc import Iterator, Sequence

from clients.proxmox import ProxmoxClient
from clients.proxmox_ha import HaManager
from environments.model import Environment
from environments.placement import Placement
from provisioning.actions.hosts import find_local_drives

GUIDE = "docs/hosts.md"


def check_cluster(environment: Environment, hypervisor: ProxmoxClient, placement: Placement) -> Iterator[str]:
    """All hosts are nodes of one cluster with a quorum, and those that have or get machines are online."""
    rows = hypervisor.cluster("status")
    online = {row.get("name"): bool(row.get("online")) for row in rows if row.get("type") == "node"}
    for host in environment.hypervisor.host_names:
        if host not in online:
            nodes = ", ".join(sorted(map(str, online)))
            yield f"{host} is no node of this cluster, which has {nodes}: correct its name, or join it with `pvecm add`"
    if any(row.get("type") == "cluster" and not row.get("quorate") for row in rows):
        yield "the cluster has no quorum, so nothing can be changed: start its other hosts, see `pvecm status`"
    for host in (host for host, is_online in online.items() if not is_online):
        if names := [machine.name for machine, its_host in placement.items() if its_host == host]:
            yield f"{host} is offline, with {', '.join(names)}: start it; if it is lost for good, see {GUIDE}"


def check_spanning_networks(environment: Environment, hypervisor: ProxmoxClient, hosts: Sequence[str]) -> Iterator[str]:
    """Each bridge leads to the other hosts, and no gateway is lost with a host."""
    for host in hosts:
        interfaces = {row["iface"]: row for row in hypervisor.on(host).call("get", "network")}
        for name, network in environment.networks.items():
            # A VNet of Proxmox VE's SDN is not in this list; its zone connects the hosts.
            bridge = interfaces.get(network.bridge)
            if bridge and str(bridge.get("bridge_ports") or bridge.get("ovs_ports") or "none").strip() == "none":
                yield f"{network.bridge} of {host} has no port, so it reaches no other host: add one, see {GUIDE}"
            for interface, row in interfaces.items():
                if str(row.get("cidr") or row.get("address")).partition("/")[0] == str(network.gateway):
                    yield (
                        f"the gateway {network.gateway} of the network {name} is on {interface} of {host}, and would "
                        f"be lost with it: move that address to a router, see {GUIDE}"
                    )


def check_shared_storages(environment: Environment, hypervisor: ProxmoxClient, hosts: Sequence[str]) -> Iterator[str]:
    """The storages for machines under Proxmox HA and for backups are shared, and each host has mounted them."""
    backups = environment.machine_backups
    needed = {
        environment.hypervisor.shared_storage: "hypervisor.shared_storage",
        backups.storage if backups else None: "machine_backups.storage",
    }
    for host in hosts:
        for row in hypervisor.on(host).call("get", "storage"):
            if (name := row["storage"]) in needed and not row.get("shared"):
                yield f"the storage {name} is not shared: set {needed[name]} to one on a NAS, or to Ceph"
            elif name in needed and not row.get("active"):
                yield f"the storage {name} is not active on {host}: see `pvesm status` there"


def check_managed_drives(environment: Environment, hypervisor: ProxmoxClient) -> Iterator[str]:
    """No machine under Proxmox HA has a local drive: it would be moved without it, and not start."""
    resources, shared = HaManager(hypervisor).read_resources(), environment.hypervisor.shared_storage
    for machine in (machine for machine in environment.machines if machine.vmid in resources):
        for key, storage in find_local_drives(hypervisor, machine).items():
            remove = f"ha-manager remove vm:{machine.vmid}"
            remedy = f"qm disk move {machine.vmid} {key} {shared} --delete" if shared and storage else remove
            yield f"{machine.name} is under Proxmox HA, and its drive {key} is on {storage or 'its host'}: {remedy}"


def check_groups_migrated(environment: Environment, hypervisor: ProxmoxClient) -> Iterator[str]:
    """Proxmox HA accepts the rule that the build's last step writes."""
    if environment.hypervisor.shared_storage and (groups := HaManager(hypervisor).list_unmigrated_groups()):
        yield (
            f"Proxmox HA accepts no rule until it has migrated its groups ({', '.join(groups)}): upgrade all hosts "
            "to Proxmox VE 9, and see `journalctl -u pve-ha-crm`"
        )
