"""/nodes/{node}/qemu: the VMs.

`lab.api.app` has checked the rights that depend on the path alone; these functions check those that depend on
parameters.
"""

from typing import Annotated

from fastapi import FastAPI
from pydantic import Field

from lab.api import agent, serializers
from lab.api.parameters import (
    Boolean,
    Count,
    Digest,
    DiskFormat,
    DnsName,
    DriveKey,
    NodeName,
    NodeParameters,
    PoolName,
    Read,
    SnapshotParameters,
    StorageName,
    Vmid,
    VmOptionParameters,
    VmParameters,
)
from lab.api.responses import Data
from lab.api.rights import CalledNode, CallerName, CallerRights, Rights
from lab.api.routes import NODE_PATH, SNAPSHOT_PATH, VM_PATH
from lab.pve import host_shutdown, vmconfig
from lab.pve.cluster import Cluster
from lab.pve.configuration import Configuration
from lab.pve.creation import Creation
from lab.pve.errors import PveError, parameter_error
from lab.pve.ha_config import to_sid
from lab.pve.ha_manager import HaManager
from lab.pve.hypervisor import EmulatedHypervisor
from lab.pve.power import Power
from lab.pve.snapshots import Snapshots
from lab.pve.storage import DISK_STORAGE


class VmListParameters(NodeParameters):
    """GET /nodes/{node}/qemu."""

    full: Boolean = False


class CreateParameters(VmOptionParameters):
    """POST /nodes/{node}/qemu. The lab uses storage and unique for a restore from `archive` only."""

    archive: Annotated[str, Field(max_length=255)] | None = None
    pool: PoolName | None = None
    storage: StorageName | None = None
    unique: Boolean = False


class UpdateParameters(VmOptionParameters):
    """PUT /nodes/{node}/qemu/{vmid}/config."""

    delete: str = ""
    digest: Digest | None = None

    @property
    def deletes(self) -> tuple[str, ...]:
        """The keys to delete."""
        return vmconfig.split_list(self.delete)


class ConfigParameters(VmParameters):
    """GET /nodes/{node}/qemu/{vmid}/config."""

    current: Boolean = False


class CloneParameters(VmParameters):
    """POST /nodes/{node}/qemu/{vmid}/clone."""

    newid: Vmid
    description: str | None = None
    format: DiskFormat | None = None
    full: Boolean | None = None
    name: DnsName | None = None
    pool: PoolName | None = None
    storage: StorageName | None = None
    target: NodeName | None = None


class DestroyParameters(VmParameters):
    """DELETE /nodes/{node}/qemu/{vmid}."""

    purge: Boolean = False


class ResizeParameters(VmParameters):
    """PUT /nodes/{node}/qemu/{vmid}/resize."""

    disk: DriveKey
    size: Annotated[str, Field(pattern=r"^\+?\d+(\.\d+)?[KMGT]?$")]


class ShutdownParameters(VmParameters):
    """POST …/status/shutdown."""

    force_stop: Boolean = Field(default=False, alias="forceStop")
    timeout: Count | None = None


class StopAllParameters(NodeParameters):
    """POST /nodes/{node}/stopall."""

    max_workers: Annotated[int, Field(ge=1, le=64)] = Field(default=host_shutdown.WORKERS_MAX, alias="max-workers")
    timeout_s: Annotated[int, Field(ge=0, le=7200)] = Field(default=host_shutdown.TIMEOUT_S, alias="timeout")


def add_calls(app: FastAPI, cluster: Cluster) -> None:
    """Add these calls to `app`."""
    hypervisor, ha = cluster.hypervisor, cluster.ha
    _add_status_calls(app, hypervisor, ha)
    _add_create_and_delete_calls(app, cluster)
    _add_config_calls(app, hypervisor)
    _add_power_calls(app, Power(hypervisor), ha)
    _add_snapshot_calls(app, hypervisor)
    agent.add_calls(app, hypervisor)


def _add_status_calls(app: FastAPI, hypervisor: EmulatedHypervisor, ha: HaManager) -> None:
    @app.get(f"{NODE_PATH}/qemu")
    def vms(parameters: Read[VmListParameters], rights: CallerRights, node: CalledNode) -> Data:
        return Data(
            [
                serializers.vm_list_item(machine, hypervisor.status(machine), full=parameters.full)
                for machine in rights.visible(hypervisor.inventory)
                if machine.node == node
            ]
        )

    @app.get(f"{VM_PATH}/status/current")
    def current(parameters: Read[VmParameters]) -> Data:
        machine = hypervisor.inventory.get(parameters.vmid)
        status = hypervisor.status(machine)
        return Data(serializers.vm_status(machine, status, ha.is_managed(machine.vmid), ha.get_state(machine.vmid)))


def _add_create_and_delete_calls(app: FastAPI, cluster: Cluster) -> None:
    hypervisor, ha, creation = cluster.hypervisor, cluster.ha, Creation(cluster.hypervisor)

    @app.post(f"{NODE_PATH}/qemu")
    def create(parameters: Read[CreateParameters], caller: CallerName, rights: CallerRights, node: CalledNode) -> Data:
        hypervisor.check_pool(parameters.pool)
        rights.check_new(parameters.vmid, parameters.options(), parameters.pool)
        if parameters.archive is not None:
            return Data(_restore(hypervisor, parameters, parameters.archive, caller, rights, node))
        if "unique" in parameters.model_fields_set:
            raise parameter_error({"archive": "missing property required by 'unique'"})
        return Data(creation.create(parameters.vmid, parameters.options(), caller, parameters.pool, node))

    @app.delete(VM_PATH)
    def destroy(parameters: Read[DestroyParameters], caller: CallerName) -> Data:
        vmid, sid = parameters.vmid, to_sid(parameters.vmid)
        if sid in ha.config.read("resources") and not parameters.purge:
            raise PveError(500, f"unable to remove VM {vmid} - used in HA resources and purge parameter not set.")

        def purge() -> None:
            cluster.backup_jobs.remove_vm(vmid)
            if sid in ha.config.read("resources"):
                ha.config.delete("resources", sid, purge=True)

        return Data(creation.destroy(vmid, caller, purge if parameters.purge else None))

    @app.post(f"{VM_PATH}/clone")
    def clone(parameters: Read[CloneParameters], caller: CallerName, rights: CallerRights) -> Data:
        hypervisor.check_pool(parameters.pool)
        source = hypervisor.inventory.get(parameters.vmid)
        for net in vmconfig.nets(source.config).values():
            rights.require_bridge(net)
        root = vmconfig.root_drive(source.config)
        to_storage = parameters.storage or (root[1].storage if root else DISK_STORAGE)
        rights.require(f"/storage/{to_storage}", "Datastore.AllocateSpace")
        full = not source.is_template if parameters.full is None else parameters.full
        if parameters.storage is not None:
            hypervisor.storage.check_exists(parameters.storage)
            hypervisor.storage.check_accepts_disks(parameters.storage)
            if not full:
                raise PveError(500, "parameter 'storage' not allowed for linked clones")
        if parameters.format is not None and not full:
            raise PveError(500, "parameter 'format' not allowed for linked clones")
        upid = creation.clone(
            parameters.vmid,
            parameters.newid,
            name=parameters.name,
            full=full,
            description=parameters.description,
            pool=parameters.pool,
            user=caller,
            to_storage=parameters.storage,
            file_format=parameters.format,
            target=parameters.target,
        )
        return Data(upid)

    @app.post(f"{VM_PATH}/template")
    def template(parameters: Read[VmParameters], caller: CallerName) -> Data:
        return Data(creation.make_template(parameters.vmid, caller))


def _restore(
    hypervisor: EmulatedHypervisor, parameters: CreateParameters, archive: str, caller: str, rights: Rights, node: str
) -> str:
    """Start the task that restores a VM; raises PveError."""
    for name in parameters.options():
        if vmconfig.DRIVE_KEY.fullmatch(name):
            raise parameter_error({name: "option conflicts with option 'archive'"})
    hypervisor.storage.check_exists(parameters.storage or DISK_STORAGE)
    hypervisor.storage.check_accepts_disks(parameters.storage or DISK_STORAGE)
    rights.require(f"/storage/{parameters.storage or DISK_STORAGE}", "Datastore.AllocateSpace")
    rights.require_volume(hypervisor.storage.volume(archive))
    return Creation(hypervisor).restore(
        parameters.vmid,
        archive,
        parameters.options(),
        unique=parameters.unique,
        user=caller,
        pool=parameters.pool,
        node=node,
        to_storage=parameters.storage,
    )


def _add_config_calls(app: FastAPI, hypervisor: EmulatedHypervisor) -> None:
    configuration = Configuration(hypervisor)

    @app.get(f"{VM_PATH}/config")
    def config(parameters: Read[ConfigParameters]) -> Data:
        machine = hypervisor.inventory.get(parameters.vmid)
        return Data(
            serializers.vm_config(machine.current_config if parameters.current else machine.next_config, machine.digest)
        )

    def check_update(parameters: UpdateParameters, rights: Rights) -> None:
        deleted = {
            key: value
            for key, value in hypervisor.inventory.get(parameters.vmid).config.items()
            if key in parameters.deletes
        }
        rights.check_options(parameters.vmid, {**parameters.options(), **deleted})
        if not (parameters.options() or parameters.deletes):
            raise PveError(500, "no options specified")

    @app.put(f"{VM_PATH}/config")
    def update(parameters: Read[UpdateParameters], rights: CallerRights) -> Data:
        check_update(parameters, rights)
        configuration.configure(
            parameters.vmid, parameters.options(), deletes=parameters.deletes, digest=parameters.digest
        )
        return Data()

    @app.post(f"{VM_PATH}/config")
    def update_task(parameters: Read[UpdateParameters], caller: CallerName, rights: CallerRights) -> Data:
        check_update(parameters, rights)
        upid = configuration.configure_task(
            parameters.vmid, parameters.options(), deletes=parameters.deletes, digest=parameters.digest, user=caller
        )
        return Data(upid)

    @app.put(f"{VM_PATH}/resize")
    def resize(parameters: Read[ResizeParameters], caller: CallerName) -> Data:
        return Data(configuration.resize(parameters.vmid, parameters.disk, parameters.size, caller))

    @app.get(f"{VM_PATH}/pending")
    def pending(parameters: Read[VmParameters]) -> Data:
        return Data(serializers.pending(hypervisor.inventory.get(parameters.vmid)))

    @app.get(f"{VM_PATH}/cloudinit")
    def cloud_init(parameters: Read[VmParameters]) -> Data:
        return Data(serializers.cloud_init(hypervisor.inventory.get(parameters.vmid)))


def _add_power_calls(app: FastAPI, power: Power, ha: HaManager) -> None:
    @app.post(f"{NODE_PATH}/stopall")
    def stop_all(
        parameters: Read[StopAllParameters], caller: CallerName, rights: CallerRights, node: CalledNode
    ) -> Data:
        rights.require("/", "VM.PowerMgmt")
        limits = parameters.timeout_s, parameters.max_workers
        return Data(power.stop_all(lambda vm: not ha.is_managed(vm.vmid), caller, node, *limits))

    @app.post(f"{VM_PATH}/status/start")
    def start(parameters: Read[VmParameters], caller: CallerName) -> Data:
        if ha.is_managed(parameters.vmid):
            return Data(ha.request_power(parameters.vmid, "started", caller))
        return Data(power.start(parameters.vmid, caller))

    @app.post(f"{VM_PATH}/status/stop")
    def stop(parameters: Read[VmParameters], caller: CallerName) -> Data:
        if ha.is_managed(parameters.vmid):
            return Data(ha.request_power(parameters.vmid, "stopped", caller, timeout_s=0))
        return Data(power.stop(parameters.vmid, caller))

    @app.post(f"{VM_PATH}/status/shutdown")
    def shutdown(parameters: Read[ShutdownParameters], caller: CallerName) -> Data:
        if ha.is_managed(parameters.vmid):
            return Data(ha.request_power(parameters.vmid, "stopped", caller, parameters.timeout))
        return Data(power.shutdown(parameters.vmid, parameters.timeout, parameters.force_stop, caller))

    @app.post(f"{VM_PATH}/status/reboot")
    def reboot(parameters: Read[VmParameters], caller: CallerName) -> Data:
        return Data(power.reboot(parameters.vmid, caller))

    @app.post(f"{VM_PATH}/status/reset")
    def reset(parameters: Read[VmParameters], caller: CallerName) -> Data:
        return Data(power.reset(parameters.vmid, caller))

    @app.post(f"{VM_PATH}/status/suspend")
    def suspend(parameters: Read[VmParameters], caller: CallerName) -> Data:
        return Data(power.suspend(parameters.vmid, caller))

    @app.post(f"{VM_PATH}/status/resume")
    def resume(parameters: Read[VmParameters], caller: CallerName) -> Data:
        return Data(power.resume(parameters.vmid, caller))


def _add_snapshot_calls(app: FastAPI, hypervisor: EmulatedHypervisor) -> None:
    @app.get(f"{VM_PATH}/snapshot")
    def snapshots(parameters: Read[VmParameters]) -> Data:
        machine = hypervisor.inventory.get(parameters.vmid)
        return Data(serializers.snapshots(machine, hypervisor.status(machine).state != "stopped"))

    @app.post(f"{VM_PATH}/snapshot")
    def snapshot(parameters: Read[SnapshotParameters], caller: CallerName) -> Data:
        return Data(Snapshots(hypervisor).take(parameters.vmid, parameters.snapname, caller))

    @app.delete(SNAPSHOT_PATH)
    def delete_snapshot(parameters: Read[SnapshotParameters], caller: CallerName) -> Data:
        return Data(Snapshots(hypervisor).delete(parameters.vmid, parameters.snapname, caller))

    @app.post(f"{SNAPSHOT_PATH}/rollback")
    def rollback(parameters: Read[SnapshotParameters], caller: CallerName) -> Data:
        return Data(Snapshots(hypervisor).roll_back(parameters.vmid, parameters.snapname, caller))
