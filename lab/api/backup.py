"""/cluster/backup and /nodes/{node}/vzdump: periodic backup jobs, and backups that are made now.

The lab backs up listed VMs, in mode snapshot and compressed by zstd.
"""

import re
import uuid
from collections.abc import Mapping
from typing import Annotated, Any

from fastapi import FastAPI
from pydantic import AfterValidator, Field

from lab.api.parameters import Boolean, ConfigId, NodeParameters, Parameters, Read, StorageName, one_of
from lab.api.responses import Data, to_pve_values
from lab.api.rights import CalledNode, CallerName, CallerRights, Rights
from lab.api.routes import CLUSTER_PATH, JOB_PATH, NODE_PATH
from lab.pve import vmconfig
from lab.pve.backups import Backups
from lab.pve.cluster import Cluster
from lab.pve.errors import parameter_error
from lab.pve.vmconfig import PropertyError

KEEP = re.compile(r"keep-(all|last|hourly|daily|weekly|monthly|yearly)")
WEEKDAYS = r"(mon|tue|wed|thu|fri|sat|sun)((,|\.\.)(mon|tue|wed|thu|fri|sat|sun))*"
TIME = r"(\*|\d{1,2}|(\*|\d{1,2})/\d{1,2})(:(\d{1,2}|\*(/\d{1,2})?))?"
SCHEDULE = re.compile(rf"hourly|daily|weekly|monthly|yearly|{WEEKDAYS}|({WEEKDAYS} )?{TIME}")
FILE_STORAGE = "local"  # where a job without a storage saves


def _check_pruning(text: str) -> str:
    for key, value in vmconfig.split_properties(text).items():
        if not KEEP.fullmatch(key) or not value.isdecimal():
            raise PropertyError(key, f"type check ('integer') failed - got '{value}'")
    return text


def _check_schedule(text: str) -> str:
    if not SCHEDULE.fullmatch(text):
        raise ValueError("invalid format - value does not look like a valid calendar event\n")
    return text


def _check_vmids(text: str) -> str:
    for vmid in vmconfig.split_list(text):
        if not re.fullmatch(r"[1-9]\d{2,8}", vmid):
            raise ValueError("invalid format - value does not look like a valid VM ID\n")
    return text


JobId = Annotated[str, Field(max_length=50, pattern=r"^\S+$")]
Compression = Annotated[str, one_of("0", "1", "gzip", "lzo", "zstd")]
Mode = Annotated[str, one_of("snapshot", "suspend", "stop")]
VmidList = Annotated[str, AfterValidator(_check_vmids)]


class JobOptionParameters(Parameters):
    """The options of a job that the lab stores."""

    comment: Annotated[str, Field(max_length=512)] | None = None
    compress: Compression | None = None
    enabled: Boolean | None = None
    mode: Mode | None = None
    notes_template: Annotated[str, Field(max_length=1024)] | None = Field(default=None, alias="notes-template")
    prune_backups: Annotated[str, AfterValidator(_check_pruning)] | None = Field(default=None, alias="prune-backups")
    schedule: Annotated[str, Field(max_length=128), AfterValidator(_check_schedule)] | None = None
    storage: StorageName | None = None
    vmid: VmidList | None = None

    def options(self) -> dict[str, Any]:
        """The options that were sent, as the API returns them: `prune-backups` is an object, with text as values."""
        if self.notes_template is not None and self.storage is None:
            raise parameter_error({"storage": "missing property required by 'notes-template'"})
        options = to_pve_values(self.model_dump(by_alias=True, include=set(JobOptionParameters.model_fields)))
        if self.prune_backups is not None:
            options["prune-backups"] = vmconfig.split_properties(self.prune_backups)
        return options


class CreateJobParameters(JobOptionParameters):
    """POST /cluster/backup."""

    id: ConfigId | None = None


class JobParameters(Parameters):
    """GET and DELETE /cluster/backup/{id}."""

    id: JobId


class UpdateJobParameters(JobOptionParameters):
    """PUT /cluster/backup/{id}."""

    id: JobId


class VzdumpParameters(NodeParameters):
    """POST /nodes/{node}/vzdump."""

    compress: Compression = "0"
    mode: Mode = "snapshot"
    storage: StorageName | None = None
    vmid: VmidList | None = None


def _require_storage_privilege(rights: Rights, job: Mapping[str, Any]) -> None:
    rights.require(f"/storage/{job.get('storage', FILE_STORAGE)}", "Datastore.Allocate")


def add_calls(app: FastAPI, cluster: Cluster) -> None:
    """Add these calls to `app`."""
    hypervisor, jobs = cluster.hypervisor, cluster.backup_jobs

    @app.get(f"{CLUSTER_PATH}/backup")
    def list_jobs(_: Read[Parameters]) -> Data:
        return Data([{**job, "id": name, "type": "vzdump"} for name, job in jobs.read().items()])

    @app.get(JOB_PATH)
    def get_job(parameters: Read[JobParameters]) -> Data:
        return Data({**jobs.get(parameters.id), "id": parameters.id, "type": "vzdump"})

    @app.post(f"{CLUSTER_PATH}/backup")
    def create_job(parameters: Read[CreateJobParameters], rights: CallerRights) -> Data:
        job = {"enabled": 1, **parameters.options()}
        _require_storage_privilege(rights, job)
        if "schedule" not in job:
            raise parameter_error({"schedule": "neither 'starttime' nor 'schedule' were set"})
        if not job.get("vmid"):
            raise parameter_error({"vmid": "property is missing"})
        jobs.create(parameters.id or str(uuid.uuid4()), job)
        return Data(None)  # PVE does not return the id

    @app.put(JOB_PATH)
    def update_job(parameters: Read[UpdateJobParameters], rights: CallerRights) -> Data:
        changes = parameters.options()
        # The user needs the privilege on the job's new storage and on its old one.
        for job in (changes if "storage" in changes else None, jobs.read().get(parameters.id)):
            if job is not None:
                _require_storage_privilege(rights, job)
        jobs.update(parameters.id, changes)
        return Data(None)

    @app.delete(JOB_PATH)
    def delete_job(parameters: Read[JobParameters]) -> Data:
        jobs.delete(parameters.id)
        return Data(None)

    @app.post(f"{NODE_PATH}/vzdump")
    def vzdump(parameters: Read[VzdumpParameters], caller: CallerName, node: CalledNode, rights: CallerRights) -> Data:
        if not parameters.vmid:
            raise parameter_error({"vmid": "property is missing"})
        for name, only in (("mode", "snapshot"), ("compress", "zstd")):
            if getattr(parameters, name) != only:
                raise parameter_error({name: f"the lab makes backups with {name} {only} only"})
        storage = parameters.storage or FILE_STORAGE
        rights.require(f"/storage/{storage}", "Datastore.AllocateSpace")

        def check(vmid: int) -> None:
            rights.require(f"/vms/{vmid}", "VM.Backup")

        vmids = sorted(int(vmid) for vmid in vmconfig.split_list(parameters.vmid))
        elsewhere = {machine.vmid for machine in hypervisor.inventory if machine.node != node}
        vmids = [vmid for vmid in vmids if vmid not in elsewhere]
        # Without a task, and without an error.
        return Data(Backups(hypervisor).back_up(vmids, storage, caller, check, node) if vmids else "OK")
