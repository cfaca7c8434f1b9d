"""Finishes what a killed daemon left half done. Tasks use the same steps."""

from contextlib import suppress
from dataclasses import replace

from lab.pve.driver import Driver, DriverError
from lab.pve.inventory import Inventory, VmRecord

BACKUP_SNAPSHOT = "vzdump.tmp"  # no snapshot of a user has a dot in its name


def recover(inventory: Inventory, driver: Driver) -> None:
    """Clean up VMs that a killed daemon left locked: delete half-made ones and finish rollbacks."""
    for machine in inventory:
        if machine.lock in ("create", "clone", "destroyed"):
            delete_unfinished(inventory, driver, machine.vmid)
        elif machine.lock == "backup":  # as PVE does when its node boots
            with suppress(DriverError):  # the copy may not exist
                driver.delete_snapshot(machine.vmid, BACKUP_SNAPSHOT)
            inventory.put(machine.with_lock(None))
        elif machine.lock == "migrate":
            inventory.put(machine.with_lock(None))
        for name, saved in machine.snapshots.items():
            if saved.get("snapstate") == "rollback":
                _finish_rollback(inventory, driver, machine.with_lock(None), name)
            elif "snapstate" in saved:
                with suppress(DriverError):  # the copy may not exist
                    driver.delete_snapshot(machine.vmid, name)
                inventory.put(machine.with_lock(None).without_snapshot(name))


def delete_unfinished(inventory: Inventory, driver: Driver, vmid: int) -> None:
    """Delete a VM whose creation or deletion has not ended."""
    with suppress(DriverError):  # the disk may not exist
        driver.delete_disk(vmid)
    inventory.remove(vmid)


def roll_back(inventory: Inventory, driver: Driver, machine: VmRecord, name: str) -> None:
    """Cut the power of a VM, and give it the disk and configuration of a snapshot; raises DriverError."""
    driver.stop(machine.vmid)
    driver.rollback(machine.vmid, name)
    config = {key: value for key, value in machine.snapshots[name].items() if key not in ("snaptime", "description")}
    config["parent"] = name
    if "description" in machine.config:
        config["description"] = machine.config["description"]
    inventory.put(replace(machine, config=config, pending={}))


def _finish_rollback(inventory: Inventory, driver: Driver, machine: VmRecord, name: str) -> None:
    saved = {key: value for key, value in machine.snapshots[name].items() if key != "snapstate"}
    machine = replace(machine, snapshots={**machine.snapshots, name: saved})
    with suppress(DriverError):  # the VM stays locked, as on PVE; the next daemon tries again
        roll_back(inventory, driver, machine, name)
