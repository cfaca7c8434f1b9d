"""The storages: each host's `local` (files) and `local-lvm` (disks), `backup`, and a cluster's `nas` (both)."""

import hashlib
import hmac
import os
import re
import shutil
import threading
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx

from common.atomic_file import sync_directory
from lab.pve import vmconfig
from lab.pve.errors import PveError, parameter_error
from lab.pve.hosts import NAMES, NODE, Hosts
from lab.pve.inventory import Inventory, VmRecord
from lab.pve.tasks import Log
from lab.pve.vmconfig import Drive

DISK_STORAGE = "local-lvm"
FILE_STORAGE = "local"
BACKUP_STORAGE = "backup"  # stands for a file server outside of the node
NAS_STORAGE = "nas"
NAS_SERVER, NAS_EXPORT = "172.31.9.30", "/export/pve"
NAS_LOCK_TIMEOUT_S = 10.0
NAS_ALLOCATION_S = 0.5  # an estimate, for one new file
RESIZE_TIMEOUT_S = 10.0  # of `qemu-img resize`
NAS_RESIZE_S = 3.0  # an estimate for one file: four at once have timed out (bpg/terraform-provider-proxmox#868)
BACKUP_FORMAT = "vma.zst"
CLOUD_INIT_BYTES = 4 * vmconfig.MIB  # what PVE gives the generated drive
CHUNK_BYTES = vmconfig.MIB


@dataclass(frozen=True)
class Volume:
    """A file or disk; `size` in bytes, `ctime` in seconds since 1970."""

    volid: str
    content: str
    format: str
    size: int
    ctime: int
    vmid: int | None = None


@dataclass(frozen=True)
class StorageDefinition:
    """A storage with PVE's names for its type and its content types."""

    name: str
    type: str
    content: tuple[str, ...]
    shared: bool = False


@dataclass(frozen=True)
class Usage:
    """Size of the file system that the storages are on, in bytes."""

    total: int
    used: int
    avail: int


@dataclass(frozen=True)
class DownloadRequest:
    """A file to download: its content type, its name, and the checksum that it must have, if any."""

    url: str
    filename: str
    content: str
    checksum: str | None = None
    algorithm: str | None = None


def get_format(volume: str) -> str:
    """The format of a VM's volume: only files have another than raw."""
    return Path(volume).suffix.removeprefix(".") or "raw"


def name_volume(storage: str | None, vmid: int, name: str, file_format: str | None, *, base: bool = False) -> str:
    """The id of a VM's volume `name`, such as `disk-0`; with `base`, of a template's."""
    volume = f"{'base' if base and name != 'cloudinit' else 'vm'}-{vmid}-{name}"
    return f"{storage}:{vmid}/{volume}.{file_format or 'raw'}" if storage == NAS_STORAGE else f"{storage}:{volume}"


def rename_volume(
    volume: str, vmid: int, storage: str | None = None, file_format: str | None = None, *, base: bool = False
) -> str:
    """The id of a copy of `volume` for VM `vmid`; storage and format stay unless others are given."""
    drive = Drive(volume, {})
    name = "cloudinit" if drive.is_cloudinit else vmconfig.disk_name(volume)
    return name_volume(storage or drive.storage, vmid, name, file_format or get_format(volume), base=base)


class Storage:
    """The storages, as host `node` sees them. They list the disks that configurations name; the driver has those."""

    def __init__(self, directory: Path, inventory: Inventory, hosts: Hosts | None = None) -> None:
        self._directory = directory
        self._hosts = hosts
        self.is_nas_away = False
        self.nas_lock = threading.Lock()  # of the whole cluster
        self._growing: set[str] = set()
        self._unrecorded_bytes: dict[str, int] = {}  # the sizes of files that have grown in spite of a timeout
        self._files = directory / FILE_STORAGE / "import"
        self.backup_directory = directory / BACKUP_STORAGE / "dump"
        self._inventory = inventory
        self.backup_directory.mkdir(parents=True, exist_ok=True)
        for leftover in self.backup_directory.glob("*.dat"):
            leftover.unlink()
        for folder in (self.get_folder(NAS_STORAGE), *(self.get_folder(FILE_STORAGE, node) for node in NAMES)):
            folder.mkdir(parents=True, exist_ok=True)
            for leftover in folder.glob(".*.part"):
                leftover.unlink()

    @property
    def definitions(self) -> dict[str, StorageDefinition]:
        """The storages by name."""
        is_cluster = self._hosts is not None and self._hosts.is_cluster
        definitions = (
            StorageDefinition(FILE_STORAGE, "dir", ("import",)),
            StorageDefinition(DISK_STORAGE, "lvmthin", ("images",)),
            StorageDefinition(BACKUP_STORAGE, "dir", ("backup",), shared=is_cluster),
            *([StorageDefinition(NAS_STORAGE, "nfs", ("images", "import"), shared=True)] if is_cluster else []),
        )
        return {definition.name: definition for definition in definitions}

    def get_folder(self, name: str, node: str = NODE) -> Path:
        """The folder with a storage's files to import."""
        return self._directory / (f"{name}@{node}" if name == FILE_STORAGE and node != NODE else name) / "import"

    def is_active(self, name: str | None) -> bool:
        """Whether a storage answers."""
        return not (name == NAS_STORAGE and self.is_nas_away)

    def check_active(self, name: str | None) -> None:
        """Raise PVE's error for a storage that does not answer."""
        if not self.is_active(name):
            raise PveError(500, f"storage '{name}' is not online")

    def allocate(self, drives: Iterable[tuple[str, Drive]]) -> None:
        """Take the time that new volumes need on the NAS, where one is made at a time; raises PveError."""
        for _, drive in drives:
            self._unrecorded_bytes.pop(drive.volume, None)
            if drive.storage == NAS_STORAGE and self._hosts is not None:
                self.check_active(NAS_STORAGE)
                if not self.nas_lock.acquire(timeout=NAS_LOCK_TIMEOUT_S):
                    raise PveError(500, f"cfs-lock 'storage-{NAS_STORAGE}' error: got lock request timeout")
                try:
                    self._hosts.clock.wait(NAS_ALLOCATION_S)
                finally:
                    self.nas_lock.release()

    def read_size(self, drive: Drive) -> int:
        """The bytes of a drive's volume, which can be more than its configuration says."""
        return max(drive.size_bytes, self._unrecorded_bytes.get(drive.volume, 0))

    def grow(self, drive: Drive, size_bytes: int) -> None:
        """Take the time that a file on the NAS needs to grow, which others prolong; raises PveError at the timeout."""
        if drive.storage != NAS_STORAGE or self._hosts is None:
            return
        self._growing.add(drive.volume)
        try:
            self._hosts.clock.wait(NAS_RESIZE_S)
            if len(self._growing) * NAS_RESIZE_S > RESIZE_TIMEOUT_S:
                self._unrecorded_bytes[drive.volume] = size_bytes
                file = f"/mnt/pve/{NAS_STORAGE}/images/{drive.volume.partition(':')[2]}"
                command = f"/usr/bin/qemu-img resize -f {get_format(drive.volume)} {file} {size_bytes}"
                raise PveError(500, f"command '{command}' failed: got timeout")
        finally:
            self._growing.discard(drive.volume)

    def check_present(self, machine: VmRecord, drive: Drive) -> None:
        """Raise PVE's error for a drive whose storage is away, or a local disk on another host than its VM."""
        if drive.storage:
            self.check_exists(drive.storage)
        self.check_active(drive.storage)
        if machine.disk_node and drive.storage == DISK_STORAGE and not drive.is_cloudinit:
            raise PveError(500, f"no such logical volume pve/{drive.volume.partition(':')[2]}")

    def check_exists(self, name: str) -> None:
        """Raise PVE's error if there is no storage of this name."""
        if name not in self.definitions:
            raise PveError(500, f"storage '{name}' does not exist")

    @staticmethod
    def check_accepts_disks(name: str | None) -> None:
        """Raise PVE's error if the storage cannot contain disks of VMs."""
        if name not in (DISK_STORAGE, NAS_STORAGE):
            raise parameter_error({"storage": f"storage '{name}' does not support vm images"})

    def get_definition(self, name: str) -> StorageDefinition:
        """The storage of this name; raises PVE's error when there is none."""
        self.check_exists(name)
        return self.definitions[name]

    def usage(self) -> Usage:
        """The file system's size; all storages share it."""
        usage = shutil.disk_usage(self._files)
        return Usage(usage.total, usage.used, usage.free)

    def volumes(self, name: str, node: str = NODE) -> Iterator[Volume]:
        """A storage's volumes, sorted by volume id."""
        self.check_exists(name)
        volumes = [*self._images(name, node), *self._file_volumes(name, node)]
        if name == BACKUP_STORAGE:
            volumes += self._backups()
        yield from sorted(volumes, key=lambda volume: volume.volid)

    def volume(self, volid: str, node: str = NODE) -> Volume:
        """Find a volume; raises PVE's error when there is none."""
        name, colon, _ = volid.partition(":")
        if not colon:
            raise parameter_error({"volume": f"unable to parse volume ID '{volid}'\n"})
        match = next((volume for volume in self.volumes(name, node) if volume.volid == volid), None)
        if match is None:
            raise PveError(500, f"volume_size_info on '{volid}' failed - no format")
        return match

    def path(self, volid: str, node: str = NODE) -> Path:
        """The path of a file or backup; raises PVE's error when there is none."""
        volume = self.volume(volid, node)
        folder = self.backup_directory if volume.content == "backup" else self.get_folder(volid.partition(":")[0], node)
        return folder / volid.partition("/")[2]

    def import_image(self, volid: str, node: str = NODE) -> Path:
        """The path of the raw image for `import-from=volid`; raises PveError."""
        volume = self.volume(volid, node)
        if volume.content != "import":
            raise PveError(500, f"unable to use volume {volid} - content type needs to be 'import'")
        if volume.format != "raw":
            raise PveError(500, f"cannot import {volid}: the lab imports raw images only")
        return self.path(volid, node)

    def check_download(self, name: str, request: DownloadRequest) -> None:
        """Raise PVE's error for a download that cannot succeed."""
        definition = self.get_definition(name)
        self.check_active(name)
        if definition.type not in ("dir", "nfs"):
            raise PveError(500, f"can't upload to storage type '{definition.type}', not a file based storage!")
        if request.content not in definition.content:
            raise PveError(500, f"storage '{name}' is not configured for content-type '{request.content}'")
        if not re.fullmatch(r"(?!\.)[\w.+=@ -]+\.(?:raw|qcow2|vmdk)", request.filename, re.ASCII):
            raise parameter_error({"filename": "invalid filename or wrong extension"})

    def download(self, request: DownloadRequest, log: Log, name: str = FILE_STORAGE, node: str = NODE) -> None:
        """Download a file into a storage. It appears there only when it is complete and its checksum matches.

        Raises PveError, OSError (disk full) or httpx.HTTPError.
        """
        target = self.get_folder(name, node) / request.filename
        if target.exists():
            self._accept_existing(target, request, log)
            return
        log(f"downloading {request.url} to {target}")
        partial = target.with_name(f".{target.name}.{os.urandom(4).hex()}.part")
        try:
            checksum = self._fetch(request, partial)
            if request.checksum:
                self._check_checksum(checksum, request.checksum, "checksum mismatch: ")
                log("checksum verified")
            partial.replace(target)
            sync_directory(target.parent)
        finally:
            partial.unlink(missing_ok=True)
        log(f"download of '{request.url}' to '{target}' finished: {target.stat().st_size} bytes")

    def remove(self, volid: str, node: str = NODE) -> None:
        """Delete a file or backup, if it exists, as PVE's task does."""
        files = self._file_volumes(volid.partition(":")[0], node)
        if any(volume.volid == volid for volume in (*files, *self._backups())):
            path = self.path(volid, node)
            for file in (path, *path.parent.glob(f"{path.name}.*")):  # a backup has its configuration beside it
                file.unlink()
            sync_directory(path.parent)

    def check_removal(self, volid: str) -> None:
        """Raise PVE's error when the volume is a disk of an existing VM."""
        name, _, volume = volid.partition(":")
        self.check_exists(name)
        owner = re.match(r"(?:\d+/)?(?:vm|base)-(\d+)-", volume)
        if name in (DISK_STORAGE, NAS_STORAGE) and owner and int(owner[1]) in self._inventory:
            raise PveError(500, f"Cannot remove image, a guest with VMID '{owner[1]}' exists!")

    def _accept_existing(self, target: Path, request: DownloadRequest, log: Log) -> None:
        if not request.checksum or not request.algorithm:
            raise PveError(500, f"refusing to override existing file '{target}'")
        log("calculating checksum of existing file...")
        with target.open("rb") as file:
            checksum = hashlib.file_digest(file, request.algorithm).hexdigest()
        self._check_checksum(checksum, request.checksum, "existing file: checksum mismatch: ")
        log("OK, got correct file already, no need to download")

    @staticmethod
    def _check_checksum(actual: str, expected: str, message: str) -> None:
        if not hmac.compare_digest(actual, expected.lower()):
            raise PveError(500, f"{message}got '{actual}' != expect '{expected}'")

    @staticmethod
    def _fetch(request: DownloadRequest, partial: Path) -> str:
        """Download to the file `partial` and return its checksum."""
        checksum = hashlib.new(request.algorithm or "sha256")
        with (
            httpx.Client(follow_redirects=True, trust_env=False) as client,
            client.stream("GET", request.url, timeout=60.0) as response,
            partial.open("xb") as file,
        ):
            if not response.is_success:
                raise PveError(500, f"download of '{request.url}' failed: HTTP status {response.status_code}")
            for chunk in response.iter_bytes(CHUNK_BYTES):
                checksum.update(chunk)
                file.write(chunk)
            file.flush()
            os.fsync(file.fileno())
        return checksum.hexdigest()

    def _file_volumes(self, name: str, node: str) -> Iterator[Volume]:
        for path in self.get_folder(name, node).glob("*"):
            if not path.name.startswith("."):
                status, kind = path.stat(), path.suffix.removeprefix(".")
                yield Volume(f"{name}:import/{path.name}", "import", kind, status.st_size, int(status.st_mtime))

    def _backups(self) -> Iterator[Volume]:
        for path in self.backup_directory.glob(f"*.{BACKUP_FORMAT}"):
            _, _, vmid, day, time_of_day = path.name.partition(".")[0].split("-")
            made = time.mktime(time.strptime(f"{day} {time_of_day}", "%Y_%m_%d %H_%M_%S"))
            yield Volume(
                f"{BACKUP_STORAGE}:backup/{path.name}",
                "backup",
                BACKUP_FORMAT,
                path.stat().st_size,
                int(made),
                int(vmid),
            )

    def _images(self, name: str, node: str) -> Iterator[Volume]:
        for machine in self._inventory:
            made = re.search(r"ctime=(\d+)", str(machine.config.get("meta", "")))
            drives = [
                drive
                for _, drive in vmconfig.drives(machine.config)
                if name == NAS_STORAGE or node == ((not drive.is_cloudinit and machine.disk_node) or machine.node)
            ]
            if node in machine.orphans:
                drives.append(Drive(name_volume(DISK_STORAGE, machine.vmid, "cloudinit", None), {}))
            for volume, drive in {drive.volume: drive for drive in drives if drive.storage == name}.items():
                size = CLOUD_INIT_BYTES if drive.is_cloudinit else drive.size_bytes
                yield Volume(volume, "images", get_format(volume), size, int(made[1]) if made else 0, machine.vmid)
