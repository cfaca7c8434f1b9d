"""The hosts as a whole: their number, their power, and the timers of boots, watchdogs and HA."""

import threading
from collections.abc import Callable
from contextlib import suppress

from lab.pve import storage, vmconfig
from lab.pve.backups import JOBS_FILE, BackupJobs
from lab.pve.driver import DriverError
from lab.pve.errors import PveError
from lab.pve.ha_config import HA_FILE, HaConfig
from lab.pve.ha_manager import HaManager
from lab.pve.hosts import NAMES, NODE, Host
from lab.pve.hypervisor import RESOURCES_REFRESH_S, EmulatedHypervisor
from lab.pve.migration import Migrations
from lab.pve.power import Power

# The releases whose API the lab implements; clients branch on them (PVE 9: HA rules instead of groups).
VERSIONS = {"9.1": "9.1.3", "8.4": "8.4.14"}
RELEASE = "9.1"
BOOT_S = 30.0
WATCHDOG_S = 60.0


class Wiring:
    """The hosts' cables and API servers. This one has none; `lab.daemon.wiring` has the real ones."""

    def plug(self, host: Host) -> None:
        """Connect a host of a cluster that has booted."""

    def unplug(self, host: Host) -> None:
        """Silence a host of a cluster."""

    def rewire(self, move_guests: Callable[[], None]) -> None:
        """Set up what the present number of hosts needs, call `move_guests`, then remove the rest."""
        move_guests()


class Cluster:
    """One host or three. The owner calls `tick` every second, and may replace `wiring`."""

    def __init__(self, hypervisor: EmulatedHypervisor, release: str = RELEASE) -> None:
        self.hypervisor = hypervisor
        self.hosts = hypervisor.hosts
        self.release = release
        self.major_release = int(release.partition(".")[0])
        self.migrations = Migrations(hypervisor, self.major_release)
        self.ha = HaManager(hypervisor, HaConfig(hypervisor.state / HA_FILE, self.hosts), self.migrations)
        self.backup_jobs = BackupJobs(hypervisor.state / JOBS_FILE)
        self.wiring = Wiring()
        self.autostarts: dict[str, threading.Thread] = {}
        self._guard = threading.RLock()
        self._awaiting_quorum: set[str] = set()
        self._refreshed_s = self._quorate_s = self.hosts.clock.now_s()

    def autostart(self, node: str | None = None) -> dict[int, str]:
        """Start the VMs with `onboot` of one host or of all, except those under HA; returns the exit statuses."""
        return Power(self.hypervisor).autostart(lambda vm: node in (None, vm.node) and not self.ha.is_managed(vm.vmid))

    def resize(self, count: int) -> None:
        """Have one host or three; guests go on running. Raises PveError if something would be lost."""
        with self._guard:
            if count == len(self.hosts):
                return
            if count not in (1, len(NAMES)):
                raise PveError(400, f"the lab has 1 or {len(NAMES)} hosts, not {count}")
            if count == 1:
                self._check_first_host_suffices()
                self.ha.clear()
                self.switch_nas(on=True)
            with self.hypervisor.placement_lock:
                self.hosts.set_count(count)
                self.wiring.rewire(self._reconnect_guests)

    def power_off(self, name: str) -> None:
        """Cut a host's power: it falls silent, then its guests die. Raises PveError for an unknown host."""
        with self._guard, self.hypervisor.placement_lock:
            host = self.hosts.get(name)
            was_up, host.power = host.is_up, "off"
            if not was_up:
                return
            host.cut_s = self.hosts.clock.now_s()
            self._awaiting_quorum.discard(name)
            self.wiring.unplug(host)
            guests = [machine for machine in self.hypervisor.inventory if machine.node == name]
            threads = [threading.Thread(target=self.hypervisor.driver.stop, args=(vm.vmid,)) for vm in guests]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()

    def power_on(self, name: str) -> None:
        """Let a host that is off boot. Raises PveError for an unknown host."""
        with self._guard:
            host = self.hosts.get(name)
            if host.power == "off":
                host.power, host.booted_s = "booting", self.hosts.clock.now_s() + BOOT_S

    def switch_nas(self, on: bool) -> None:
        """Take the NAS away, or bring it back. Guests with a disk on it hang while it is away, and count as running."""
        hypervisor = self.hypervisor
        with self._guard:
            hypervisor.storage.is_nas_away = not on
            for machine in hypervisor.inventory:
                storages = {drive.storage for _, drive in vmconfig.drives(machine.config) if not drive.is_cloudinit}
                with suppress(DriverError):  # it has stopped
                    if on and machine.vmid in hypervisor.hanging:
                        if hypervisor.driver.status(machine.vmid).state == "paused":
                            hypervisor.driver.resume(machine.vmid)
                    elif not on and storage.NAS_STORAGE in storages and hypervisor.status(machine).state == "running":
                        hypervisor.hanging.add(machine.vmid)
                        hypervisor.driver.freeze(machine.vmid)
            if on:
                hypervisor.hanging.clear()

    def tick(self) -> None:
        """Do what is due."""
        with self._guard:
            now_s = self.hosts.clock.now_s()
            for host in self.hosts:
                if host.power == "booting" and now_s >= host.booted_s:
                    self.wiring.plug(host)
                    host.power = "on"
                    self._awaiting_quorum.add(host.name)
            if self.hosts.is_quorate:
                self._quorate_s = now_s
                while self._awaiting_quorum:
                    name = self._awaiting_quorum.pop()
                    self.autostarts[name] = threading.Thread(target=self.autostart, args=(name,), daemon=True)
                    self.autostarts[name].start()
            elif now_s >= self._quorate_s + WATCHDOG_S:
                self._reset_by_watchdogs()
            with suppress(PveError, DriverError):  # a VM was deleted or has stopped in the middle of the round
                self.ha.tick()
            if now_s >= self._refreshed_s + RESOURCES_REFRESH_S:
                self._refreshed_s = now_s
                self.hypervisor.refresh_resources()

    def _reset_by_watchdogs(self) -> None:
        for host in self.hosts:
            # A host that has booted without quorum has not armed its watchdog.
            if host.is_up and host.name not in self._awaiting_quorum and self.ha.has_watchdog(host.name):
                self.power_off(host.name)
                self.power_on(host.name)

    def _reconnect_guests(self) -> None:
        for machine in self.hypervisor.inventory:
            with suppress(DriverError):  # it does not run
                self.hypervisor.driver.connect_to(machine.vmid, machine.node if self.hosts.is_cluster else None)

    def _check_first_host_suffices(self) -> None:
        obstacles = [
            f"{machine.name} is on {machine.disk_node or machine.node}"
            for machine in self.hypervisor.inventory
            if machine.node != NODE or machine.disk_node
        ]
        obstacles += [f"{volume.volid} exists" for volume in self.hypervisor.storage.volumes(storage.NAS_STORAGE)]
        if not self.hosts.get(NODE).is_up:
            obstacles.append(f"{NODE} is not up")
        if obstacles:
            more = f" and {len(obstacles) - 3} more" if len(obstacles) > 3 else ""
            raise PveError(
                500,
                f"the lab has three hosts and cannot go back to one: {', '.join(obstacles[:3])}{more}; "
                'use an environment with the provider option hosts = "3", or `haproof lab down --delete`',
            )
