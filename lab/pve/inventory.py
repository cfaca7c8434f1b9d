"""The VMs and their configurations: one file per VM, like PVE's `qemu-server/100.conf`."""

import hashlib
import json
import threading
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Self

from common.atomic_file import sync_directory, write_json
from lab.pve import vmconfig
from lab.pve.errors import PveError
from lab.pve.hosts import NODE
from lab.pve.vmconfig import Config, Value


@dataclass(frozen=True)
class VmRecord:
    """A VM's configuration and pool; `pending` is applied at its next start (None deletes a key).

    `node` has the configuration. After HA's recovery, the local disks are still on `disk_node`. `orphans` are the hosts
    on which a former cloud-init drive was left.
    """

    vmid: int
    config: Config = field(default_factory=dict)
    pending: Mapping[str, Value | None] = field(default_factory=dict)
    snapshots: Mapping[str, Config] = field(default_factory=dict)
    pool: str | None = None
    node: str = NODE
    disk_node: str | None = None
    orphans: Sequence[str] = ()

    @property
    def name(self) -> str:
        """The name PVE shows."""
        return str(self.config.get("name") or f"VM {self.vmid}")

    @property
    def lock(self) -> str | None:
        """The operation that locks the VM, such as `clone` or `rollback`."""
        lock = self.config.get("lock")
        return None if lock is None else str(lock)

    @property
    def is_template(self) -> bool:
        """Whether it can be cloned but not started."""
        return bool(self.config.get("template"))

    @property
    def startup(self) -> dict[str, int]:
        """Its `order`, and its delays `up` and `down`, as far as it has them."""
        return vmconfig.parse_startup(str(self.config.get("startup", "")))

    @property
    def digest(self) -> str:
        """A SHA-1 that lets clients notice concurrent changes of the configuration or a snapshot."""
        content = json.dumps([self.config, self.snapshots], sort_keys=True)
        return hashlib.sha1(content.encode(), usedforsecurity=False).hexdigest()

    @property
    def next_config(self) -> dict[str, Value]:
        """The configuration that the next start will use."""
        merged: dict[str, Value | None] = {**self.config, **self.pending}
        return {key: value for key, value in merged.items() if value is not None}

    @property
    def current_config(self) -> dict[str, Value]:
        """What PVE calls current: it stores cloud-init's options at once, though they apply at the next start."""
        is_stored = vmconfig.CLOUD_INIT_OPTION.fullmatch
        return replace(self, pending={key: value for key, value in self.pending.items() if is_stored(key)}).next_config

    def with_lock(self, lock: str | None) -> Self:
        """The same VM with the lock set, or with none."""
        config = {key: value for key, value in self.config.items() if key != "lock"}
        return replace(self, config=config if lock is None else {**config, "lock": lock})

    def without_snapshot(self, name: str) -> Self:
        """The VM without a snapshot; the snapshot's children get its parent."""
        parent = self.snapshots[name].get("parent")

        def replace_parent(config: Config) -> Config:
            if config.get("parent") != name:
                return config
            rest = {key: value for key, value in config.items() if key != "parent"}
            return rest if parent is None else {**rest, "parent": parent}

        snapshots = {key: replace_parent(saved) for key, saved in self.snapshots.items() if key != name}
        return replace(self, config=replace_parent(self.config), snapshots=snapshots)

    def check_lock(self) -> None:
        """Raise PVE's error when the VM is locked."""
        if self.lock:
            raise PveError(500, f"VM is locked ({self.lock})")


class ConfigLocks:
    """A lock for each VM's configuration: one change at a time; others wait up to `timeout_s` (None: forever)."""

    def __init__(self, timeout_s: float | None) -> None:
        self._timeout_s = -1.0 if timeout_s is None else timeout_s
        self._guard = threading.Lock()
        self._locks: dict[int, threading.Lock] = defaultdict(threading.Lock)

    @contextmanager
    def hold(self, vmid: int) -> Iterator[None]:
        """Hold the lock while the block runs; raises PVE's error after the timeout."""
        with self._guard:
            lock = self._locks[vmid]
        if not lock.acquire(timeout=self._timeout_s):
            raise PveError(500, f"can't lock file '/var/lock/qemu-server/lock-{vmid}.conf' - got timeout")
        try:
            yield
        finally:
            lock.release()


class Inventory:
    """The VMs by id. A `VmRecord` is immutable: `put` replaces it."""

    def __init__(self, directory: Path, node: str) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = directory
        self._node = node
        self._guard = threading.Lock()
        self._machines = {
            int(path.stem): VmRecord(int(path.stem), **json.loads(path.read_text()))
            for path in directory.glob("*.json")
        }

    def __iter__(self) -> Iterator[VmRecord]:
        with self._guard:
            return iter(sorted(self._machines.values(), key=lambda machine: machine.vmid))

    def __contains__(self, vmid: object) -> bool:
        with self._guard:
            return vmid in self._machines

    def get(self, vmid: int, node: str | None = None) -> VmRecord:
        """Find a VM, on any host or on `node`; raises PVE's error when there is none."""
        with self._guard:
            machine = self._machines.get(vmid)
        if machine is None or node not in (None, machine.node):
            path = f"nodes/{node or self._node}/qemu-server/{vmid}.conf"
            raise PveError(500, f"Configuration file '{path}' does not exist")
        return machine

    def add(self, machine: VmRecord, exists_message: str) -> None:
        """Store a new VM; raises PveError with `exists_message` if its id is in use."""
        with self._guard:
            if machine.vmid in self._machines:
                raise PveError(500, exists_message)
            self._write(machine)

    def put(self, machine: VmRecord) -> None:
        """Store a VM's new state."""
        with self._guard:
            self._write(machine)

    def remove(self, vmid: int) -> None:
        """Remove a VM, if it exists."""
        with self._guard:
            self._path(vmid).unlink(missing_ok=True)
            sync_directory(self._directory)
            self._machines.pop(vmid, None)

    def next_id(self) -> int:
        """The lowest free id; PVE starts at 100."""
        with self._guard:
            return next(vmid for vmid in range(100, 1_000_000_000) if vmid not in self._machines)

    def macs(self) -> set[str]:
        """Every MAC address in use."""
        return {net.mac for machine in self for net in vmconfig.nets(machine.next_config).values() if net.mac}

    def _path(self, vmid: int) -> Path:
        return self._directory / f"{vmid}.json"

    def _write(self, machine: VmRecord) -> None:
        record = asdict(machine)
        del record["vmid"]
        if (machine.node, machine.disk_node) == (NODE, None) and not machine.orphans:  # as before there were clusters
            del record["node"], record["disk_node"], record["orphans"]
        write_json(self._path(machine.vmid), record)
        self._machines[machine.vmid] = machine


@contextmanager
def locked(inventory: Inventory, locks: ConfigLocks, vmid: int, lock: str) -> Iterator[VmRecord]:
    """Set the VM's `lock` option while the block runs: its configuration cannot change."""
    with locks.hold(vmid):
        machine = inventory.get(vmid)
        machine.check_lock()
        inventory.put(machine.with_lock(lock))
    try:
        yield machine
    finally:
        with locks.hold(vmid):
            inventory.put(inventory.get(vmid).with_lock(None))
