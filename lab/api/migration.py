"""/nodes/{node}/qemu/{vmid}/migrate and move_disk."""

from typing import Annotated

from fastapi import FastAPI
from pydantic import Field

from lab.api.parameters import Boolean, DiskFormat, NodeName, Read, StorageName, VmParameters
from lab.api.responses import Data
from lab.api.rights import CallerName, CallerRights
from lab.api.routes import VM_PATH
from lab.pve.cluster import Cluster
from lab.pve.errors import parameter_error


class MigrateParameters(VmParameters):
    """POST /nodes/{node}/qemu/{vmid}/migrate. `targetstorage` is one storage for all local volumes, or 1: their own."""

    target: NodeName
    online: Boolean = False
    targetstorage: str = "1"
    with_local_disks: Boolean = Field(default=False, alias="with-local-disks")


class MoveDiskParameters(VmParameters):
    """POST /nodes/{node}/qemu/{vmid}/move_disk."""

    disk: Annotated[str, Field(pattern=r"^((ide|sata|scsi|virtio|unused)\d+|efidisk0|tpmstate0)$")]
    delete: Boolean = False
    format: DiskFormat | None = None
    storage: StorageName | None = None


def add_calls(app: FastAPI, cluster: Cluster) -> None:
    """Add these calls to `app`."""
    migrations, storage = cluster.migrations, cluster.hypervisor.storage

    @app.post(f"{VM_PATH}/migrate")
    def migrate(parameters: Read[MigrateParameters], caller: CallerName, rights: CallerRights) -> Data:
        vmid, target = parameters.vmid, parameters.target
        migrations.check(vmid, target, online=parameters.online)
        to_storage = None if parameters.targetstorage == "1" else parameters.targetstorage
        if to_storage is not None:
            rights.require(f"/vms/{vmid}", "VM.Config.Disk")
            storage.check_exists(to_storage)
            rights.require(f"/storage/{to_storage}", "Datastore.AllocateSpace")
            storage.check_accepts_disks(to_storage)
        if cluster.ha.is_managed(vmid):
            return Data(cluster.ha.start_migration_request(vmid, target, caller))
        with_local_disks = parameters.with_local_disks
        return Data(migrations.migrate(vmid, target, caller, with_local_disks=with_local_disks, to_storage=to_storage))

    @app.post(f"{VM_PATH}/move_disk")
    def move_disk(parameters: Read[MoveDiskParameters], caller: CallerName, rights: CallerRights) -> Data:
        if parameters.storage is None:
            raise parameter_error(dict.fromkeys(("storage", "target-vmid"), "either set 'storage' or 'target-vmid'"))
        rights.require(f"/storage/{parameters.storage}", "Datastore.AllocateSpace")
        upid = migrations.move_disk(
            parameters.vmid,
            parameters.disk,
            parameters.storage,
            parameters.format,
            delete=parameters.delete,
            user=caller,
        )
        return Data(upid)
