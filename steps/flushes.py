"""Settings of virtual disks, file systems, exports and data nodes with which a flush saves nothing."""

import re
from collections.abc import Iterator, Mapping
from typing import Any

from pytest_bdd import then

from clients.proxmox import ProxmoxClient
from common.quotes import group_by_kind
from common.scripts import read_script
from environments.model import Machine
from provisioning.actions.ndb import NdbCluster
from provisioning.actions.sql_node import Database
from provisioning.session import Session
from steps.assertions import assert_in_parallel, assert_no_failures
from steps.machines import DISK
from steps.site.database import read_parameter

# Options of a drive, and QEMU's own in `args`. With a snapshot, the drive's changes end with the QEMU process.
UNSAFE_DRIVE = re.compile(r"\bcache=unsafe\b|\b(?:no-flush|snapshot)[\"':= ]+(?:1|on|true|yes)\b|(?<!\S)-snapshot\b")
UNSAFE_MOUNT = {"nobarrier", "barrier=0", "barrier=none", "fsync_mode=nobarrier", "nostrictsync"}
# The parameters of data nodes that must be 0, with the consequence of another value.
UNSAFE_PARAMETERS = {
    "Diskless": "it writes nothing to disk",
    "ODirectSyncFlag": "it does not flush its redo log",
    "StartPartitionedTimeout": "after a power cut, it may start alone with older data",
}
READ_SETTINGS = read_script(__file__, "flushes.sh")


def check_drives(config: Mapping[str, Any]) -> list[str]:
    """Failures for the drives in a VM's configuration."""
    return [
        f"expected {key} to pass flushes on, found {unsafe[0]}"
        for key, value in sorted(config.items())
        if (key == "args" or (DISK.match(key) and "media=cdrom" not in value))
        and (unsafe := UNSAFE_DRIVE.search(value))
    ]


def check_guest(output: str) -> list[str]:
    """Failures for what READ_SETTINGS has printed."""
    rows = group_by_kind(output.splitlines())

    def list_failures() -> Iterator[str]:
        for kind, when_ in (("now", ""), ("boot", " in /etc/fstab")):
            for _, target, _, options, *_ in (row for line in rows.get(kind, ()) if len(row := line.split()) > 3):
                if "ro" not in (names := options.split(",")) and (unsafe := UNSAFE_MOUNT.intersection(names)):
                    yield f"expected {target} to send flushes, found {min(unsafe)}{when_}"
        for line in rows.get("export", ()):
            if re.search(r"[(,]async[,)]", line):
                yield f"expected {line.split()[0]} exported with sync, found async"
        for disk in rows.get("unflushed", ()):
            yield f"expected flushes of the write cache of {disk}, found “write through” in its queue/write_cache"

    return list(dict.fromkeys(list_failures()))


@then("the virtual disks of each of them pass flushes on")
def drives_flush(machines: tuple[Machine, ...], hypervisor: ProxmoxClient) -> None:
    """Reads the configuration with which each VM runs, and that of its next start."""
    failures = {}
    for machine in machines:
        running = hypervisor.call("get", f"qemu/{machine.vmid}/config", current=1)
        failures[machine.name] = sorted({*check_drives(running), *check_drives(hypervisor.config(machine.vmid))})
    assert_no_failures(failures)


@then("the file systems and exports of each of them send flushes")
def guests_flush(machines: tuple[Machine, ...], target: Session) -> None:
    """Reads the guests."""
    assert_in_parallel(machines, lambda one: check_guest(target.shell.check(one, READ_SETTINGS, timeout_s=30)))


@then("no setting of a data node defeats its checkpoints")
def data_nodes_flush(ndb: NdbCluster, database: Database) -> None:
    """The values in use; a data node that reports none is not known to be safe."""
    ids = {machine.name: ndb.node_id(machine) for machine in ndb.data}
    failures: dict[str, list[str]] = {name: [] for name in ids}
    for parameter, consequence in UNSAFE_PARAMETERS.items():
        values = read_parameter(database, parameter)
        for name, node in ids.items():
            if node not in values:
                failures[name].append(f"expected {parameter} = 0, found no value")
            elif values[node]:
                failures[name].append(f"expected {parameter} = 0, found {values[node]}: {consequence}")
    assert_no_failures(failures)
