"""/nodes/{node}/storage: storages and their volumes.

`lab.api.app` has checked the rights that depend on the path alone.
"""

import re
from typing import Annotated

from fastapi import FastAPI
from pydantic import Field

from lab.api import serializers
from lab.api.parameters import NodeParameters, Parameters, Read, StorageParameters, one_of
from lab.api.responses import Data
from lab.api.rights import READ_STORAGE, CalledNode, CallerName, CallerRights
from lab.api.routes import API_PATH, NODE_PATH, STORAGE_PATH
from lab.pve.errors import parameter_error
from lab.pve.hypervisor import EmulatedHypervisor
from lab.pve.storage import DownloadRequest
from lab.pve.tasks import Log


class ContentParameters(StorageParameters):
    """GET /nodes/{node}/storage/{storage}/content."""

    content: str | None = None


class DeleteVolumeParameters(StorageParameters):
    """DELETE /nodes/{node}/storage/{storage}/content/{volume}."""

    volume: str

    @property
    def volid(self) -> str:
        """The volume's full id; raises PVE's 400 when it names another storage."""
        name, colon, _ = self.volume.partition(":")
        if not colon:
            return f"{self.storage}:{self.volume}"
        if name != self.storage:
            raise parameter_error({"volume": f"storage ID mismatch ({self.storage} != {name})\n"})
        return self.volume


class DownloadParameters(StorageParameters):
    """POST /nodes/{node}/storage/{storage}/download-url."""

    content: Annotated[str, one_of("iso", "vztmpl", "import")]
    filename: Annotated[str, Field(max_length=255)]
    url: Annotated[str, Field(pattern=r"^https?://.*$")]
    checksum: str | None = None
    checksum_algorithm: Annotated[str, one_of(*["md5", "sha1", "sha224", "sha256", "sha384", "sha512"])] | None = Field(
        default=None, alias="checksum-algorithm"
    )


def add_calls(app: FastAPI, hypervisor: EmulatedHypervisor) -> None:
    """Add these calls to `app`."""
    storage = hypervisor.storage

    @app.get(f"{NODE_PATH}/storage")
    def storages(_: Read[NodeParameters], rights: CallerRights) -> Data:
        usage = storage.usage()
        return Data(
            [
                serializers.storage_list_item(definition, usage, storage.is_active(definition.name))
                for definition in storage.definitions.values()
                if rights.may(f"/storage/{definition.name}", *READ_STORAGE, any_of=True)
            ]
        )

    @app.get(f"{API_PATH}/storage")
    def configurations(_: Read[Parameters], rights: CallerRights) -> Data:
        return Data(
            [
                serializers.storage_config(definition)
                for definition in storage.definitions.values()
                if rights.may(f"/storage/{definition.name}", *READ_STORAGE, any_of=True)
            ]
        )

    @app.get(f"{STORAGE_PATH}/status")
    def status(parameters: Read[StorageParameters]) -> Data:
        name = parameters.storage
        row = serializers.storage_list_item(storage.get_definition(name), storage.usage(), storage.is_active(name))
        return Data({key: value for key, value in row.items() if key not in ("storage", "used_fraction")})

    @app.get(f"{STORAGE_PATH}/content")
    def content(parameters: Read[ContentParameters], rights: CallerRights, node: CalledNode) -> Data:
        storage.check_active(parameters.storage)
        return Data(
            [
                serializers.volume(volume)
                for volume in storage.volumes(parameters.storage, node)
                if parameters.content in (None, volume.content) and rights.may_use(volume)
            ]
        )

    @app.delete(f"{STORAGE_PATH}/content/{{volume:path}}")
    def delete_volume(
        parameters: Read[DeleteVolumeParameters], caller: CallerName, rights: CallerRights, node: CalledNode
    ) -> Data:
        if backup := re.search(r":backup/vzdump-qemu-(\d+)-", parameters.volid):
            rights.require(f"/storage/{parameters.storage}", "Datastore.AllocateSpace")
            rights.require(f"/vms/{backup[1]}", "VM.Backup")
        else:
            rights.require(f"/storage/{parameters.storage}", "Datastore.Allocate")
        storage.check_removal(parameters.volid)

        def work(log: Log) -> None:
            storage.remove(parameters.volid, node)
            log(f"Removed volume '{parameters.volid}'")

        return Data(hypervisor.tasks.start("imgdel", f"@{parameters.storage}", caller, work, node))

    @app.post(f"{STORAGE_PATH}/download-url")
    def download(parameters: Read[DownloadParameters], caller: CallerName, node: CalledNode) -> Data:
        if (parameters.checksum is None) != (parameters.checksum_algorithm is None):
            names = ["checksum", "checksum-algorithm"]
            present, missing = names if parameters.checksum else reversed(names)
            raise parameter_error({missing: f"missing property required by '{present}'"})
        request = DownloadRequest(
            parameters.url,
            parameters.filename,
            parameters.content,
            parameters.checksum,
            parameters.checksum_algorithm,
        )
        storage.check_download(parameters.storage, request)

        def work(log: Log) -> None:
            storage.download(request, log, parameters.storage, node)

        return Data(hypervisor.tasks.start("download", request.filename, caller, work, node))
