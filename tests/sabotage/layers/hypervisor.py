"""Mutations of machines on the hypervisor, and of their networks."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager

from environments.roles import Role
from provisioning.nodes import ndb_firewall
from provisioning.nodes.texts import MOUNT_DISKS
from tests.sabotage.harness import MutationHarness
from tests.sabotage.mutation import Mutation, TargetChange, combine_changes, disable_unit, run_on, select

UNRELATED_VMID, UNRELATED_NAME = 999, "stranger"


def set_configuration(role: Role, **values: str) -> TargetChange:
    """Set values of a virtual machine's configuration."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        hypervisor, machine = harness.session.hypervisor, harness.with_role(role)
        before = hypervisor.config(machine.vmid)
        path = f"qemu/{machine.vmid}/config"
        try:
            hypervisor.call("put", path, **values)
            yield
        finally:
            hypervisor.call("put", path, **{key: str(before[key]) for key in values})

    return apply


def halve_disk(harness: MutationHarness) -> AbstractContextManager[None]:
    """Halve the disk size in the configuration of cloudflared's machine."""
    disk = str(harness.session.hypervisor.config(harness.with_role(Role.TUNNEL).vmid)["scsi0"])
    return set_configuration(Role.TUNNEL, scsi0=disk.replace("size=20G", "size=10G"))(harness)


def create_unrelated_vm(**values: str) -> TargetChange:
    """Create a virtual machine that does not belong to the target; it is never started."""

    @contextmanager
    def apply(harness: MutationHarness) -> Iterator[None]:
        hypervisor, template = harness.session.hypervisor, harness.environment.hypervisor.template
        hypervisor.task("post", f"qemu/{template.vmid}/clone", newid=UNRELATED_VMID, name=UNRELATED_NAME)
        try:  # after a failed clone, the VM with this id is not ours to delete
            hypervisor.call("put", f"qemu/{UNRELATED_VMID}/config", **{"tags": "", **values})
            yield
        finally:
            hypervisor.task("delete", f"qemu/{UNRELATED_VMID}")

    return apply


def create_vm_with_target_tag(harness: MutationHarness) -> AbstractContextManager[None]:
    """Create an unrelated virtual machine with the target's tag."""
    return create_unrelated_vm(tags=harness.environment.tag)(harness)


def create_vm_in_cluster_network(harness: MutationHarness) -> AbstractContextManager[None]:
    """Create an unrelated virtual machine with a network card in the cluster's network."""
    network = next(iter(harness.with_role(Role.WORKER).addresses))
    return create_unrelated_vm(net0=f"virtio,bridge={harness.environment.networks[network].bridge}")(harness)


@contextmanager
def exclude_file_server_from_backups(harness: MutationHarness) -> Iterator[None]:
    """Remove the file server from the backup job."""
    hypervisor, job = harness.session.hypervisor, f"backup/{harness.environment.tag}"
    before = hypervisor.cluster(job)["vmid"].split(",")
    others = [vmid for vmid in before if vmid != str(harness.with_role(Role.NFS).vmid)]
    try:
        hypervisor.change_cluster("put", job, vmid=",".join(others))
        yield
    finally:
        hypervisor.change_cluster("put", job, vmid=",".join(before))


def unmount_logs(role: Role) -> TargetChange:
    """Unmount the log disk of a machine, so that logs go to the disk of its root directory."""
    return run_on(
        select(role),
        "umount --lazy /var/log; systemctl restart systemd-journald",
        f"{MOUNT_DISKS}; systemctl restart systemd-journald",
    )


@contextmanager
def stop_management_node(harness: MutationHarness) -> Iterator[None]:
    machine = harness.with_role(Role.NDB_MANAGEMENT)
    try:
        harness.session.hypervisor.stop(machine.vmid)
        yield
    finally:
        harness.session.hypervisor.start(machine.vmid)


def duplicate_address(harness: MutationHarness) -> AbstractContextManager[None]:
    """Add the address of cloudflared's machine to the file server."""
    address = harness.environment.address(harness.with_role(Role.TUNNEL))
    gateway = harness.environment.networks["cluster"].gateway
    device = f"$(ip -o -4 route get {gateway} | sed -n 's/.* dev \\([^ ]*\\).*/\\1/p')"
    change = run_on(
        select(Role.NFS), f"ip addr add {address}/32 dev {device}", f"ip addr del {address}/32 dev {device}"
    )
    return change(harness)


def route_between_networks(harness: MutationHarness) -> AbstractContextManager[None]:
    """Let the SQL node, which is in both networks, route from the database's network into the cluster's."""
    sql_node, management_node = harness.with_role(Role.NDB_SQL), harness.with_role(Role.NDB_MANAGEMENT)
    gateway = harness.environment.address_from(management_node, sql_node)
    enable_routing = (
        "echo 1 > /proc/sys/net/ipv4/ip_forward; nft add table ip sabotage; "
        "nft 'add chain ip sabotage way { type nat hook postrouting priority 100; }'; "
        "nft add rule ip sabotage way masquerade"
    )
    disable_routing = "echo 0 > /proc/sys/net/ipv4/ip_forward; nft delete table ip sabotage || true"
    networks = {
        str(harness.environment.networks[name].cidr)
        for name in sql_node.addresses
        if name not in management_node.addresses
    }
    add_routes = "; ".join(f"ip route add {cidr} via {gateway}" for cidr in networks)
    delete_routes = "; ".join(f"ip route del {cidr} via {gateway} || true" for cidr in networks)
    change = combine_changes(
        run_on(select(Role.NDB_SQL), enable_routing, disable_routing),
        run_on(select(Role.NDB_MANAGEMENT), add_routes, delete_routes),
    )
    return change(harness)


RESOURCES = ("Machines are given what was declared",)
MUTATIONS = (
    Mutation("wrong-cores", RESOURCES, "expected 2 cores, found 1", set_configuration(Role.TUNNEL, cores="1")),
    Mutation(
        "wrong-weight", RESOURCES, "expected 400 CPU units, found 200", set_configuration(Role.TUNNEL, cpuunits="200")
    ),
    Mutation("wrong-memory", RESOURCES, "expected 4096 MiB, found 2048", set_configuration(Role.TUNNEL, memory="2048")),
    Mutation("wrong-disk", RESOURCES, "expected a disk of 20 GiB, found 10", halve_disk),
    Mutation(
        "not-started-at-boot",
        ("Machines start when the hypervisor boots",),
        "expected onboot 1, found 0",
        set_configuration(Role.TUNNEL, onboot="0"),
    ),
    Mutation(
        "another-address-at-the-next-boot",
        ("Machines are configured as declared",),
        "at its next boot, found .*172.31.0.251",
        set_configuration(Role.TUNNEL, ipconfig0="ip=172.31.0.251/24"),
    ),
    Mutation(
        "untagged",
        ("The environment's tag marks its machines and nothing else",),
        "expected the tag",
        set_configuration(Role.TUNNEL, tags="other"),
    ),
    Mutation(
        "tagged-stranger",
        ("The environment's tag marks its machines and nothing else",),
        f"found it on VM {UNRELATED_VMID}",
        create_vm_with_target_tag,
    ),
    Mutation(
        "stranger-in-the-network",
        ("No undeclared machine is in these networks",),
        f"expected no card of VM {UNRELATED_VMID}",
        create_vm_in_cluster_network,
    ),
    Mutation(
        "another-name",
        ("Every node is a running machine",),
        "to have this name",
        set_configuration(Role.TUNNEL, name="srv-other01"),
    ),
    Mutation(
        "not-backed-up",
        ("Every machine has a backup job",),
        "expected an enabled backup job, found none",
        exclude_file_server_from_backups,
    ),
    Mutation(
        "backed-up-without-a-freeze",
        ("A machine boots from its backup",),
        "expected a freeze by the guest agent, found: .* disabled in VM options",
        set_configuration(Role.NDB_MANAGEMENT, agent="0"),
    ),
    Mutation(
        "guest-agent-stopped",
        ("A machine boots from its backup", "Packages, files and services are as declared"),
        r"agent configured but not running\?|start the guest agent",
        run_on(select(Role.NDB_MANAGEMENT), "systemctl stop qemu-guest-agent", "systemctl start qemu-guest-agent"),
    ),
    Mutation(
        "switched-off",
        ("Every node is a running machine",),
        "found stopped",
        stop_management_node,
        may=("P8", "P12", "M4"),
    ),
    Mutation(
        "duplicate-address",
        ("Machines have their declared addresses and no others",),
        "found 172.31.0.250/32 on",
        duplicate_address,
        may=("P9", "P12"),
    ),
    Mutation(
        "routed-networks",
        (
            "Machines of other networks are out of reach",
            "Machines of the database's network do not reach the NFS server",
        ),
        "expected no answer|expected no connection",
        route_between_networks,
    ),
    Mutation(
        "ndb-firewall-flushed",
        ("NDB's ports are closed to other computers", "Packages, files and services are as declared"),
        ":11860 to accept only members, found it open|reload NDB's firewall",
        run_on(
            select(Role.NDB_DATA),
            f"nft delete table inet {ndb_firewall.TABLE}",
            f"systemctl reload {ndb_firewall.UNIT}",
        ),
    ),
    Mutation(
        "logs-on-the-root-disk",
        ("Declared disks are mounted, now and at the next boot",),
        "expected a disk of 2 GiB at /var/log, found none",
        unmount_logs(Role.TUNNEL),
    ),
    Mutation(
        "disks-not-mounted-at-boot",
        ("Declared disks are mounted, now and at the next boot",),
        "expected /var/log to be mounted at boot",
        disable_unit(select(Role.WORKER), "haproof-disks"),
        may=("P12", "P13"),
    ),
    Mutation(
        "full-logs-fill-the-export",
        ("The log disk of one machine of each role is full",),
        "uploads by editors: ",
        unmount_logs(Role.NFS),
    ),
)
