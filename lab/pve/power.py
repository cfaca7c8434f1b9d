"""Starts, stops and suspends VMs."""

import math
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from lab.pve import host_shutdown, vmconfig
from lab.pve.driver import DriverError, GuestStatus
from lab.pve.errors import PveError
from lab.pve.hypervisor import ROOT
from lab.pve.inventory import VmRecord
from lab.pve.operations import Operations
from lab.pve.tasks import Log

SHUTDOWN_TIMEOUT_S = 60.0  # PVE's default


class Power(Operations):
    """Methods raise PveError."""

    def autostart(self, selects: Callable[[VmRecord], bool] = lambda _: True) -> dict[int, str]:
        """Start the selected VMs with `onboot`, by their `startup` order, then by id; returns the exit statuses."""
        exit_statuses = {}
        for machine in sorted(filter(selects, self._inventory), key=lambda vm: vm.startup.get("order", math.inf)):
            if machine.config.get("onboot") and not machine.is_template and not self._hypervisor.closing.is_set():
                task = self._tasks.wait(self.start(machine.vmid, ROOT))
                exit_statuses[machine.vmid] = task.exitstatus or ""
                self._hosts.clock.wait(machine.startup.get("up", 0))
        return exit_statuses

    def stop_all(
        self, selects: Callable[[VmRecord], bool], user: str, node: str, timeout_s: float, workers: int
    ) -> str:
        """Stop the selected VMs of a host as before its reboot; one that takes too long loses its power."""

        def work(log: Log) -> None:
            def stop(vmid: int, vm_timeout_s: float) -> None:
                with suppress(PveError):  # it does not run, or is locked
                    upid = self.shutdown(vmid, vm_timeout_s, True, user)
                    log(f"Stopping VM {vmid} (timeout = {vm_timeout_s:.0f} seconds)")
                    self._tasks.wait(upid)

            machines = [machine for machine in self._inventory if machine.node == node and selects(machine)]
            host_shutdown.stop_in_order(machines, stop, timeout_s, workers)

        return self._tasks.start("stopall", "", user, work, node)

    def start(self, vmid: int, user: str) -> str:
        """Boot a guest with its next configuration."""
        self._inventory.get(vmid)
        return self._start_unless_locked("qmstart", vmid, user, self._start_guest)

    def stop(self, vmid: int, user: str) -> str:
        """Cut a guest's power."""
        self._inventory.get(vmid).check_lock()
        return self._start_unless_locked("qmstop", vmid, user, lambda *_: self._driver.stop(vmid))

    def shutdown(self, vmid: int, timeout_s: float | None, force_stop: bool, user: str) -> str:
        """Ask a guest to power off; with `force_stop`, cut its power if it does not."""
        if self._require_running(vmid).state == "paused" and not force_stop:
            raise PveError(500, "VM is paused - cannot shutdown")
        return self._start_unless_locked("qmshutdown", vmid, user, partial(self._power_down, timeout_s, force_stop))

    def reboot(self, vmid: int, user: str) -> str:
        """Shut a guest down; a second task, by root, then starts it, as qmeventd does."""
        self._require_running(vmid)
        upid = self._start_unless_locked("qmreboot", vmid, user, partial(self._power_down, None, False))

        def start_again() -> None:
            if self._tasks.wait(upid).exitstatus == "OK":
                with suppress(PveError):  # the lab is stopping, or the VM was deleted
                    self.start(vmid, ROOT)

        threading.Thread(target=start_again, name=f"qmeventd {vmid}", daemon=True).start()
        return upid

    def reset(self, vmid: int, user: str) -> str:
        """Cut a guest's power and boot it with its current configuration."""
        self._require_running(vmid)

        def work(machine: VmRecord, _: Log) -> None:
            self._driver.stop(vmid)
            self._boot(machine)

        return self._start_unless_locked("qmreset", vmid, user, work)

    def suspend(self, vmid: int, user: str) -> str:
        """Suspend a guest."""
        self._require_running(vmid)
        return self._start_unless_locked("qmsuspend", vmid, user, lambda *_: self._driver.suspend(vmid))

    def resume(self, vmid: int, user: str) -> str:
        """Resume a suspended guest."""
        self._require_running(vmid)

        def work(_: Log) -> None:
            with self._hypervisor.config_locks.hold(vmid):
                self._driver.resume(vmid)

        return self._tasks.start("qmresume", str(vmid), user, work)

    def _require_running(self, vmid: int) -> GuestStatus:
        """Return a guest's status; raises PveError if it is stopped or locked."""
        machine = self._inventory.get(vmid)
        status = self._hypervisor.status(machine)
        if status.state == "stopped":
            raise PveError(500, f"VM {vmid} not running")
        machine.check_lock()
        return status

    def _start_guest(self, machine: VmRecord, _: Log) -> None:
        if machine.is_template:
            raise PveError(500, "you can't start a vm if it's a template")
        if self._is_running(machine):
            raise PveError(500, f"VM {machine.vmid} already running")
        if vmconfig.cores(machine.next_config) > (max_cores := os.cpu_count() or 1):
            raise PveError(500, f"MAX {max_cores} vcpus allowed per VM on this node")
        if machine.pending:
            machine = replace(machine, config=machine.next_config, pending={})
            self._inventory.put(machine)
        self._boot(machine)

    def _boot(self, machine: VmRecord) -> None:
        if vmconfig.root_drive(machine.config) is None:
            raise PveError(500, f"VM {machine.vmid} has no root disk: a lab guest cannot start without one")
        try:
            spec = vmconfig.guest_spec(machine.vmid, machine.config)
        except ValueError as error:
            raise PveError(500, str(error).strip()) from error
        bridges = {bridge.name for bridge in self._hypervisor.bridges}
        for nic in spec.nics:
            if nic.bridge not in bridges:
                raise PveError(500, f"bridge '{nic.bridge}' does not exist")
        for _, drive in vmconfig.drives(machine.config):
            self._storage.check_present(machine, drive)
        self._hosts.check_up(machine.node)
        self._driver.start(replace(spec, host=machine.node) if self._hosts.is_cluster else spec)
        if not self._hosts.get(machine.node).is_up:  # it has lost its power by now
            self._driver.stop(machine.vmid)

    def _power_down(self, timeout_s: float | None, force_stop: bool, machine: VmRecord, log: Log) -> None:
        vmid = machine.vmid
        if self._hypervisor.status(machine).state == "paused":
            if not force_stop:
                raise PveError(500, "VM is paused - cannot shutdown")
            log("VM is paused - stop instead of shutdown")
            self._driver.stop(vmid)
            return
        try:
            self._driver.shutdown(vmid, SHUTDOWN_TIMEOUT_S if timeout_s is None else timeout_s)
        except DriverError as error:
            if not force_stop:
                raise PveError(500, f"VM quit/powerdown failed - {error}") from error
            log(f"VM still running - terminating now: {error}")
            self._driver.stop(vmid)
