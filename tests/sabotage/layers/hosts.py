"""Mutations of a target on several hosts. `make hosts` builds one, and runs them."""

from collections.abc import Iterator
from contextlib import contextmanager

from environments.roles import Role
from tests.sabotage.harness import MutationHarness
from tests.sabotage.mutation import Mutation


@contextmanager
def join_data_nodes(harness: MutationHarness) -> Iterator[None]:
    """Migrate one data node to the host of the other."""
    hypervisor = harness.session.hypervisor
    first, second = (harness.with_role(Role.NDB_DATA, at).vmid for at in (0, 1))
    home = hypervisor.host_of(second)
    try:
        hypervisor.migrate(second, hypervisor.host_of(first))
        yield
    finally:
        hypervisor.migrate(second, home)


@contextmanager
def move_disk_to_host(harness: MutationHarness) -> Iterator[None]:
    """Move the first disk of the file server to local storage."""
    hypervisor, description = harness.session.hypervisor, harness.environment.hypervisor
    path = f"qemu/{harness.with_role(Role.NFS).vmid}/move_disk"
    hypervisor.task("post", path, disk="scsi0", storage=description.storage, delete=1)
    try:
        yield
    finally:
        hypervisor.task("post", path, disk="scsi0", storage=description.shared_storage, delete=1)


@contextmanager
def ignore_file_server(harness: MutationHarness) -> Iterator[None]:
    """Let Proxmox HA ignore the file server, which goes on running."""
    hypervisor, path = harness.session.hypervisor, f"ha/resources/vm:{harness.with_role(Role.NFS).vmid}"
    try:
        hypervisor.change_cluster("put", path, state="ignored")
        yield
    finally:
        hypervisor.change_cluster("put", path, state="started")


MUTATIONS = (
    Mutation(
        "both-data-nodes-on-one-host",
        ("Machines are spread over the hosts",),
        "has every copy of the database's data",
        join_data_nodes,
    ),
    Mutation(
        "ha-machine-with-a-local-disk",
        ("Machines under Proxmox HA have no local drive",),
        "is under Proxmox HA, and its drive scsi0 is on local-lvm",
        move_disk_to_host,
    ),
    Mutation(
        "ha-off-for-the-file-server",
        ("Proxmox HA keeps the file server running",),
        "expected Proxmox HA to restart it, found ignored",
        ignore_file_server,
    ),
)
